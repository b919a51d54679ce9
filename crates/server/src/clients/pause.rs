//! `CLIENT PAUSE`: delays the commands of clients.

use kvorum_model::{CommandSpec, Run, SessionCommand};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// How often a delayed write checks whether the switch of its namespace has ended.
pub(crate) const SWITCH_CHECK_EVERY: Duration = Duration::from_millis(10);

/// The current pause, if any.
#[derive(Default)]
pub(crate) struct Pause {
    is_on: AtomicBool,
    held: Mutex<Option<ActivePause>>,
    ended: Notify,
}

#[derive(Clone, Copy)]
struct ActivePause {
    writes_until: Instant,
    /// The end of the delay for all other commands; never after `writes_until`.
    reads_until: Instant,
}

impl Pause {
    /// Starts a pause. A running pause can be extended, but not shortened or relaxed.
    pub(crate) fn begin(&self, length: Duration, only_writes: bool) {
        let now = crate::base::time::now();
        let mut held = self.held.lock();
        let pause = held.get_or_insert(ActivePause { writes_until: now, reads_until: now });
        pause.writes_until = pause.writes_until.max(now + length);
        if !only_writes {
            pause.reads_until = pause.reads_until.max(now + length);
        }
        self.is_on.store(true, Relaxed);
    }

    /// Ends the pause.
    pub(crate) fn end(&self) {
        self.end_locked(&mut self.held.lock());
    }

    /// Ends the pause while the caller holds the lock, so that a pause which begins meanwhile is not ended with it.
    fn end_locked(&self, held: &mut Option<ActivePause>) {
        *held = None;
        self.is_on.store(false, Relaxed);
        self.ended.notify_waiters();
    }

    /// Whether a pause is active.
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Returns the time until which a command is delayed, if it is. `writes` is whether the command may
    /// write. `CLIENT PAUSE` and `CLIENT UNPAUSE` are never delayed. A pause that has run out is ended here.
    pub(crate) fn holds(&self, spec: &CommandSpec, writes: bool) -> Option<Instant> {
        use SessionCommand::{ClientPause, ClientUnpause};
        if !self.is_on() || matches!(spec.run, Run::Session(ClientPause | ClientUnpause)) {
            return None;
        }

        let mut held = self.held.lock();
        let pause = (*held)?;
        let now = crate::base::time::now();
        // Reads are never delayed for longer than writes, so the whole pause is over.
        if pause.writes_until <= now {
            self.end_locked(&mut held);
            return None;
        }

        let until = if writes { pause.writes_until } else { pause.reads_until };
        (until > now).then_some(until)
    }

    /// Waits until `until` or until the pause ends, whichever comes first.
    pub(crate) async fn wait(&self, until: Instant) {
        let ended = self.ended.notified();
        // Without a pause, the command is a write that waits for a switch of its namespace, whose end must be polled, or
        // the pause has just ended.
        let until =
            if self.is_on() { until } else { until.min(crate::base::time::now() + SWITCH_CHECK_EVERY) };
        _ = timeout_at(until, ended).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Regression: the mode of the last pause replaced that of a running one.
    #[tokio::test(start_paused = true)]
    async fn a_pause_of_writes_does_not_relax_a_pause_of_all_commands() {
        let (pause, spec) = (Pause::default(), kvorum_model::lookup(b"GET").unwrap());
        let (now, second) = (crate::base::time::now(), Duration::from_secs(1));
        let ends = || [false, true].map(|writes| pause.holds(spec, writes));
        pause.begin(2 * second, false);
        pause.begin(second, true);
        assert_eq!(ends(), [Some(now + 2 * second); 2]);
        pause.begin(3 * second, true);
        tokio::time::advance(2 * second).await;
        assert_eq!(ends(), [None, Some(now + 3 * second)]);
    }

    // Regression: a command that had found a pause expired ended it without the lock, and so could end the next one.
    #[test]
    fn the_expiry_of_a_pause_does_not_end_the_next_one() {
        let pause = Pause::default();
        let spec = kvorum_model::lookup(b"SET").unwrap();
        let is_next_pause_kept = || {
            pause.end();
            pause.begin(Duration::ZERO, true);
            pause.begin(Duration::from_secs(3600), true);
            pause.holds(spec, true).is_some()
        };

        std::thread::scope(|scope| {
            let operator = scope.spawn(|| (0..300_000).all(|_| is_next_pause_kept()));
            while !operator.is_finished() {
                pause.holds(spec, true);
            }
            assert!(operator.join().unwrap());
        });
    }
}
