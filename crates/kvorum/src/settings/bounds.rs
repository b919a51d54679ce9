//! The upper bounds of numeric settings.

use kvorum_server::ServerSettings;

pub(super) const THREADS_MAX: usize = 1024;
pub(super) const CLIENTS_MAX: usize = 1_000_000;
pub(super) const TIMEOUT_SECONDS_MAX: usize = ServerSettings::TIMEOUT_SECONDS_MAX as usize;
pub(super) const CLOCK_SKEW_MS_MAX: usize = 10_000;
