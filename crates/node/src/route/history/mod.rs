//! The gateway's side of the history: `HISTORY`, `ASOF` and `CHANGES`.
//!
//! Each begins by asking the groups for their [extents](kvorum_execute::history::Extent). The highest stamp in use
//! stands for the present. A group closes a stamp before it answers for it, so that the answers of all groups, and
//! of all their later leaders, describe the same state.

mod calls;
pub(crate) mod changes;
pub(crate) mod pages;
pub(crate) mod past_reads;
pub(crate) mod patches;
pub(crate) mod points;
pub(crate) mod tail;
