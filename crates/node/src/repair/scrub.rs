//! The background scrub: reads all files at a limited rate, so that damage is found while other copies are still good.

use kvorum_catalog::operations::{OperationKind, Operations, pause_after};
use kvorum_engine::{Clock, Store};
use kvorum_execute::settings::NodeSettings;
use kvorum_execute::worker::Pause;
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
    operations: Arc<Operations>,
    every: Duration,
    due: Duration,
}

impl Scrubber {
    pub(crate) fn new(
        clock: &Arc<dyn Clock>,
        settings: &NodeSettings,
        operations: Arc<Operations>,
    ) -> Scrubber {
        let every = if settings.stress { EVERY_UNDER_STRESS } else { EVERY };
        let due = clock.monotonic() + FIRST_AFTER.min(every);
        Scrubber { clock: Arc::clone(clock), operations, every, due }
    }

    /// Reads all files of the store at a limited rate to find damage, if that is due or `is_requested`. A rate of 0
    /// turns scrubbing off. Blocks until it is done or cancelled, or the node stops, which `pause` reports.
    pub(crate) fn run_if_due(&mut self, store: &Store, pause: &Pause, is_requested: bool) {
        if self.operations.rates().scrub == 0 || !is_requested && self.clock.monotonic() < self.due {
            return;
        }

        let operation = self.operations.begin(OperationKind::Scrub, "all files");
        let stats = store.stats();
        let mut done_bytes = 0;
        store.scrub(&mut |bytes| {
            done_bytes += bytes;
            operation.show(done_bytes, stats.table_bytes + stats.blob_bytes);
            let rate = self.operations.rates().scrub;
            let continues = rate > 0 && !operation.is_cancelled() && pause.wait(pause_after(bytes, rate));
            if continues { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });

        self.due = self.clock.monotonic() + self.every;
    }
}
