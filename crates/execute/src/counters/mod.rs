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

pub use crate::base::durations::{DurationCounter, Durations};
pub use crate::base::paths::ExecutionPath;
pub use crate::base::waits::{Waited, Waits};
pub use attempts::Attempts;
pub use hot_keys::{AccessSampler, Counts};
pub use lag::LagSample;
pub use measured_fs::RunningSyncs;
pub use timings::Timings;
pub use traffic::{Traffic, Unit};
pub use transactions::TransactionCounters;
pub use work_timer::{REPORTED_WORK_MIN, WorkObserver};
