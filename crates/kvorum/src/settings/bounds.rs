//! The upper bounds of numeric settings.

use kvorum_server::ServerSettings;

/// The largest memory budget, 1 PiB. Larger values are clamped, because the engine multiplies the budget and would
/// overflow.
pub(super) const MEMORY_BYTES_MAX: u64 = 1 << 50;
pub(super) const THREADS_MAX: usize = 1024;
pub(super) const CLIENTS_MAX: usize = 1_000_000;
pub(super) const TIMEOUT_SECONDS_MAX: usize = ServerSettings::TIMEOUT_SECONDS_MAX as usize;
pub(super) const CLOCK_SKEW_MS_MAX: usize = 10_000;
