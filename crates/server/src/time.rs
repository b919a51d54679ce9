//! The server's clock. No data depends on it: the node has its own.

use std::time::{Duration, SystemTime};
use tokio::time::Instant;

/// Monotonic time.
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Returns the Unix time according to the system clock.
pub(crate) fn since_epoch() -> Duration {
    #[expect(
        clippy::disallowed_methods,
        reason = "what TIME and INFO tell is the machine's time; nothing decides by it"
    )]
    let now = SystemTime::now();
    now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}
