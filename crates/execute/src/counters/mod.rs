//! Counters and timings that are updated while commands run.

pub(crate) mod attempts;
pub(crate) mod expired;
pub(crate) mod hot_keys;
pub(crate) mod lag;
pub(crate) mod measured_fs;
pub(crate) mod timings;
pub(crate) mod traffic;
pub(crate) mod transactions;
pub(crate) mod work_timer;
pub(crate) mod write_sizes;
