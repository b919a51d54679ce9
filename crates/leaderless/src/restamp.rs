//! Recovery from a clock that was ahead. Such a node has issued versions in the future, which other nodes
//! reject and which would win over all later writes. Once a majority of clocks agree with this node's, its
//! hybrid clock is set back and those versions are changed to roughly the time at which they were issued.

use super::host::Host;
use super::replica::VersionShift;
use super::service::{CLOCK_AHEAD_MS_MAX, LeaderlessService, refused};
use kvorum_catalog::Result;
use kvorum_catalog::clock::HybridClock;
use kvorum_catalog::reach;
use kvorum_catalog::tasks::blocking;
use std::sync::Arc;
use std::time::Duration;

/// The interval between checks for versions that were issued by a clock that was wrongly ahead.
const POLL_EVERY: Duration = Duration::from_secs(1);

impl LeaderlessService {
    /// Corrects versions issued by a wrong clock, until the node shuts down.
    pub async fn run_restamping(self: Arc<Self>) {
        loop {
            tokio::time::sleep(POLL_EVERY).await;
            let Some(host) = self.host() else { continue };

            // A version from the future may have been stored after the last correction had passed its key. Observing it
            // puts the hybrid clock ahead again, which starts another correction.
            for (_, replica) in self.opened() {
                host.hybrid_clock().observe(replica.take_highest_written());
            }

            if !self.has_wrong_stamps(&host) {
                continue;
            }
            let service = Arc::clone(&self);
            if let Err(error) = blocking(move || service.move_back(&host)).await {
                tracing::warn!("could not correct the versions issued by a wrong clock; will retry: {error}");
            }
        }
    }

    /// Returns whether the hybrid clock is further ahead than any correct clock could have advanced it. The
    /// local wall clock must be confirmed by at least one other node.
    fn has_wrong_stamps(&self, host: &Arc<dyn Host>) -> bool {
        let clocks = self.control.clocks();
        let is_sure = clocks.has_majority && !clocks.differ.contains(&self.me) && clocks.ahead_ms.len() > 1;
        is_sure && host.hybrid_clock().ahead_ms(host.now_ms()) > CLOCK_AHEAD_MS_MAX
    }

    /// Recovers from a clock that was ahead: moves the future versions in all open replicas back, sets the hybrid clock
    /// back, and drops the hints with such versions. Blocks on disk I/O.
    fn move_back(&self, host: &Arc<dyn Host>) -> Result<()> {
        reach!("available/versions-moved-back");
        let now_ms = host.now_ms();
        let ahead_ms = host.hybrid_clock().ahead_ms(now_ms);
        let shift = VersionShift {
            above: host.hybrid_clock().floor(now_ms + CLOCK_AHEAD_MS_MAX),
            back: HybridClock::span(ahead_ms),
        };
        tracing::warn!(
            event = "clock_was_ahead",
            ahead_ms,
            "this node's clock was ahead: the versions that it issued in available namespaces are moved back"
        );

        let replicas = self.opened();
        let restamp = || -> Result<u64> {
            let mut highest = 0;
            for (_, replica) in &replicas {
                highest = highest.max(replica.restamp(shift).map_err(refused)?);
            }
            Ok(highest)
        };

        // Correct most entries before the clock is set back, while new writes still get versions above all
        // those that the wrong clock issued.
        let highest = restamp()?;

        // Once the clock is set back, new writes get lower versions, and must still replace those that remain wrong.
        for (_, replica) in &replicas {
            replica.set_wrong_above(shift.above);
        }
        host.hybrid_clock().go_back(highest, now_ms);

        // The second pass covers all writes so far, so their highest version is discarded. If the hybrid clock observed it
        // later, it would be ahead again, and the corrections would never end.
        for (_, replica) in &replicas {
            replica.take_highest_written();
        }
        let second_pass = restamp().and_then(|_| self.hints.lock().remove_above(shift.above));

        // No version counts as wrong any longer, even if the second pass has failed.
        for (_, replica) in &replicas {
            replica.set_wrong_above(u64::MAX);
        }

        second_pass?;
        // A restart resumes the hybrid clock at this durable bound, which is still ahead.
        host.lower_stamp_bound()
    }
}
