//! Waits for a condition without occupying a core, and names it if it never holds.

use std::io::Write;
use std::time::Duration;

/// The pause between checks begins short, because most conditions hold at once, and doubles up to its maximum.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// This only ends a hang.
const TIME_MAX: Duration = Duration::from_secs(180);

/// Returns the pauses of one wait, until its time is up.
#[expect(clippy::disallowed_methods, reason = "the deadline decides nothing in a test that passes")]
fn pauses() -> impl Iterator<Item = Duration> {
    let start = std::time::Instant::now();
    let pauses = std::iter::successors(Some(PAUSE_MIN), |pause| Some(PAUSE_MAX.min(*pause * 2)));
    pauses.take_while(move |_| start.elapsed() < TIME_MAX)
}

/// Repeats `attempt` until it returns a value. Panics after three minutes, naming `what` was awaited.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "the pause only keeps the loop from occupying a core")]
pub fn until_some<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    for pause in pauses() {
        if let Some(value) = attempt() {
            return value;
        }
        std::thread::sleep(pause);
    }

    // The test runner holds back the message of a panic until the test ends, which its scoped threads may prevent.
    _ = writeln!(std::io::stderr(), "timed out waiting until {what}");
    panic!("timed out waiting until {what}");
}

/// Like [`until_some`], for a condition.
#[track_caller]
pub fn until(what: &str, mut condition: impl FnMut() -> bool) {
    until_some(what, || condition().then_some(()));
}

/// Like [`until`], for a test that runs on Tokio.
pub async fn until_async(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    for pause in pauses() {
        if condition().await {
            return;
        }
        tokio::time::sleep(pause).await;
    }
    panic!("timed out waiting until {what}");
}
