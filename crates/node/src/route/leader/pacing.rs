//! Slows down a leader's writers while its flushes or compactions are behind.

use crate::runtime::now;
use kvorum_sync::Moment;
use std::time::Duration;

/// Delays the reply to executed commands by `pause`, but leaves it time to arrive before the caller gives up at `until`.
pub(super) async fn delay_reply(pause: Duration, until: Moment) {
    if pause.is_zero() {
        return;
    }

    let left = Duration::from_micros(until.micros_since(now()));
    // The timer is boxed, because this future is part of every request.
    Box::pin(tokio::time::sleep(pause.min(left / 2))).await;
}
