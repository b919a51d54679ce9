//! In-memory state that speeds up repeated reads: ranks of sorted sets, candidates for pops and scan cursors.

pub(crate) mod candidates;
pub(crate) mod cursor;
pub(crate) mod ranks;
