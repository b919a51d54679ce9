//! Recovery from a clock that was ahead. Such a node has issued versions in the future, which other nodes
//! reject and which would win over all later writes. Once a majority of clocks agree with this node's, its
//! hybrid clock is set back and those versions are changed to roughly the time at which they were issued.

use super::host::Host;
use super::replica::{LeaderlessReplica, VersionShift};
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
        let replicas: Vec<_> = self.opened().into_iter().map(|(_, replica)| replica).collect();
        let remove_hints_above = |version| self.hints.lock().remove_above(version);
        correct_versions(host.hybrid_clock(), host.now_ms(), &replicas, remove_hints_above)?;

        // A restart resumes the hybrid clock at this durable bound, which is still ahead.
        host.lower_stamp_bound()
    }
}

/// Moves the future versions in `replicas` back, and `clock` with them. After an error the clock is still ahead, so that
/// the next check starts the correction again. Blocks on disk I/O.
fn correct_versions(
    clock: &HybridClock,
    now_ms: u64,
    replicas: &[Arc<LeaderlessReplica>],
    remove_hints_above: impl FnOnce(u64) -> Result<()>,
) -> Result<()> {
    let ahead_ms = clock.ahead_ms(now_ms);
    let shift =
        VersionShift { above: clock.floor(now_ms + CLOCK_AHEAD_MS_MAX), back: HybridClock::span(ahead_ms) };
    tracing::warn!(
        event = "clock_was_ahead",
        ahead_ms,
        "this node's clock was ahead: the versions that it issued in available namespaces are moved back"
    );

    let restamp = || -> Result<u64> {
        let mut highest = 0;
        for replica in replicas {
            highest = highest.max(replica.restamp(shift).map_err(refused)?);
        }
        Ok(highest)
    };

    // Correct most entries before the clock is set back, while new writes still get versions above all
    // those that the wrong clock issued.
    let highest = restamp()?;

    // Once the clock is set back, new writes get lower versions, and must still replace those that remain wrong.
    for replica in replicas {
        replica.set_wrong_above(shift.above);
    }
    let above_wrong_versions = clock.floor(clock.now_ms(now_ms) + 1);
    clock.go_back(highest, now_ms);

    // The second pass covers all writes so far, so their highest version is discarded. If the hybrid clock observed it
    // later, it would be ahead again, and the corrections would never end.
    for replica in replicas {
        replica.take_highest_written();
    }
    let second_pass = restamp().and_then(|_| remove_hints_above(shift.above));
    if second_pass.is_err() {
        clock.observe(above_wrong_versions);
    }

    // In both cases new writes now get the highest versions, so none has to count as wrong any longer.
    for replica in replicas {
        replica.set_wrong_above(u64::MAX);
    }
    second_pass
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: the clock stayed set back, so the versions and hints that were left over were never corrected.
    #[test]
    fn a_correction_that_fails_in_its_second_pass_is_repeated() {
        const NOW_MS: u64 = 1_800_000_000_000;
        let clock = HybridClock::new(1, 0);
        let wrong_version = clock.stamp(NOW_MS + 3_600_000);

        let store_is_busy = |_| Err(kvorum_engine::Error::Busy { retry_after: POLL_EVERY }.into());
        assert!(correct_versions(&clock, NOW_MS, &[], store_is_busy).is_err());
        assert!(clock.ahead_ms(NOW_MS) > CLOCK_AHEAD_MS_MAX);
        assert!(clock.stamp(NOW_MS) > wrong_version);

        correct_versions(&clock, NOW_MS, &[], |_| Ok(())).unwrap();
        assert_eq!(clock.ahead_ms(NOW_MS), 0);
    }
}
