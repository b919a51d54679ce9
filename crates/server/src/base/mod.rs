//! Small types that the rest of the crate builds on.

pub(crate) mod counters;
pub(crate) mod endpoint;
pub(crate) mod key_event;
pub(crate) mod process;
pub(crate) mod protocol;
pub(crate) mod save_rules;
pub(crate) mod snapshots;
pub(crate) mod time;
