//! The clock for the server's timeouts and statistics. Stored data does not depend on it, because the node
//! has its own clock.

use std::time::{Duration, SystemTime};
use tokio::time::Instant;

/// Monotonic time.
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Returns the Unix time according to the system clock.
pub(crate) fn since_epoch() -> Duration {
    #[expect(clippy::disallowed_methods, reason = "the time is only reported; no decision depends on it")]
    let now = SystemTime::now();
    now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}
