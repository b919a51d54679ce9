//! The upper bounds of numeric settings.

pub(super) const THREADS_MAX: usize = 1024;
pub(super) const CLIENTS_MAX: usize = 1_000_000;
pub(super) const TIMEOUT_SECONDS_MAX: usize = 365 * 86_400;
pub(super) const CLOCK_SKEW_MS_MAX: usize = 10_000;
