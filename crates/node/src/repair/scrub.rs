//! The background scrub: reads all files at a limited rate, so that damage is found while other copies are still good.

use kvorum_engine::{Clock, Store};
use kvorum_execute::{NodeSettings, Pause};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

/// The delay before the first scrub. A node that has just started has more urgent reads.
const FIRST_AFTER: Duration = Duration::from_secs(30);
/// The time from the end of one scrub to the start of the next.
const EVERY: Duration = Duration::from_secs(24 * 3600);
const EVERY_UNDER_STRESS: Duration = Duration::from_secs(3);

pub(crate) struct Scrubber {
    clock: Arc<dyn Clock>,
    bytes_per_second: u64,
    every: Duration,
    due: Duration,
}

impl Scrubber {
    pub(crate) fn new(clock: &Arc<dyn Clock>, settings: &NodeSettings) -> Scrubber {
        let every = if settings.stress { EVERY_UNDER_STRESS } else { EVERY };
        let due = clock.monotonic() + FIRST_AFTER.min(every);
        Scrubber { clock: Arc::clone(clock), bytes_per_second: settings.scrub_bytes_per_second, every, due }
    }

    /// Scrubs the store if that is due. Blocks until it is done or the node stops.
    pub(crate) fn run_if_due(&mut self, store: &Store, pause: &Pause) {
        if self.bytes_per_second == 0 || self.clock.monotonic() < self.due {
            return;
        }
        store.scrub(&mut |bytes| {
            let goes_on = pause.wait(Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64));
            if goes_on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        self.due = self.clock.monotonic() + self.every;
    }
}
