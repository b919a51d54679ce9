//! Reads and writes of expanded collections, whose elements are stored under separate keys.

pub(super) mod candidates;
pub(crate) mod elements;
pub(super) mod front;
pub(super) mod rank_scan;
pub(super) mod ranks;
pub(super) mod read_ahead;
pub(super) mod tree_elements;
pub(super) mod window_scan;
