//! In-memory state that speeds up repeated reads: ranks of sorted sets, candidates for pops, scan cursors and numbers of keys.

pub(crate) mod candidates;
pub mod cursor;
pub mod key_counts;
pub mod ranks;
