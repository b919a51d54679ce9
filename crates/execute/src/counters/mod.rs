//! Counters and timings that are updated while commands run.

pub(crate) mod expired;
pub mod hot_keys;
pub mod lag;
pub mod measured_fs;
pub mod timings;
pub mod traffic;
pub mod transactions;
