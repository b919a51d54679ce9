//! In-memory state that speeds up repeated reads: ranks of sorted sets, candidates for pops, scan cursors and numbers of keys.

pub(crate) mod candidates;
pub(crate) mod cursor;
pub(crate) mod key_counts;
pub(crate) mod memory_excess;
pub(crate) mod ranks;
