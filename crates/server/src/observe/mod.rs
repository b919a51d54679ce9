//! Records of what the server does: command statistics, the slow log, latency events and the log.

pub(crate) mod batch_times;
pub(crate) mod command_stats;
pub(crate) mod latency;
pub(crate) mod log_level;
pub(crate) mod log_lines;
pub(crate) mod measured_work;
pub(crate) mod measurements;
pub(crate) mod pending_latencies;
pub(crate) mod slow_log;
pub(crate) mod unknown_outcomes;
