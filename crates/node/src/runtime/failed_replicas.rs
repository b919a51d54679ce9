//! Closes the replicas that have failed an assertion, and opens them again from the store after a pause.

use super::{Cluster, ReplicaFailure};
use kvorum_catalog::{Result, ShardId};
use kvorum_control::{GroupRow, Report};
use kvorum_engine::{Durability, Sequence};
use kvorum_sync::{Ask, StepDown};
use std::time::Duration;

/// The pause doubles with each failure, so that a replica which fails at once disturbs its group only rarely.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// How long a failure is listed as a problem, and prolongs the next pause.
const REMEMBERED_FOR: Duration = Duration::from_secs(3_600);

impl Cluster {
    /// Records that the replica of the group which begins with `first` has failed an assertion. It is not reopened
    /// before a pause, which doubles with each failure. `last_write` is its last batch in the write-ahead log, which
    /// must be synced before that.
    pub(super) fn note_failure(&self, first: ShardId, last_write: Sequence) {
        let mut failed = self.replicas.failed.lock();
        let failure = failed.entry(first).or_default();
        *failure = ReplicaFailure {
            time: self.clock.monotonic(),
            pause: (failure.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX),
            is_paused: true,
            last_write: failure.last_write.max(last_write),
        };
    }

    /// Returns the groups whose replicas must not be opened yet.
    pub(super) fn paused_replicas(&self) -> Vec<ShardId> {
        let failed = self.replicas.failed.lock();
        failed.iter().filter(|(_, failure)| failure.is_paused).map(|(first, _)| *first).collect()
    }

    /// Returns the names of the groups whose replicas have failed recently.
    pub(crate) fn failed_replicas(&self) -> Vec<String> {
        let groups: Vec<ShardId> = self.replicas.failed.lock().keys().copied().collect();
        groups.into_iter().map(|first| self.name_of_shard(first)).collect()
    }

    /// Syncs what the failed replicas have written, because a replica takes all that it finds to be durable. Blocks.
    pub(super) fn sync_failed_replicas(&self) -> Result<()> {
        let last_write = self.replicas.failed.lock().values().map(|failure| failure.last_write).max();
        if let Some(sequence) = last_write {
            self.store.commit_at(sequence, Durability::Synced).wait()?;
        }
        Ok(())
    }

    /// Closes the failed replicas, asks for other leaders on their behalf, and ends the pauses that are over.
    pub(super) fn check_failed_replicas(&self) {
        let now = self.clock.monotonic();
        for shard in self.paused_replicas() {
            self.close_replica(shard);

            // If this node is the nominated leader (manager), ask for a nomination in a later epoch than its own.
            if let Some((above, manager)) = self.control.map().groups.get(&shard).and_then(GroupRow::manager)
                && manager == self.me
            {
                self.control.report(&Report::Wants { shard, above, why: Ask::StepDown(StepDown::Poisoned) });
            }

            if let Some(failure) = self.replicas.failed.lock().get_mut(&shard)
                && now >= failure.time + failure.pause
            {
                failure.is_paused = false;
                self.signals.reconcile.notify_one();
            }
        }

        self.replicas.failed.lock().retain(|_, failure| now < failure.time + REMEMBERED_FOR);
    }
}
