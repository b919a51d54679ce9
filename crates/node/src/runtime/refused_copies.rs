//! Replicas that have halted because they need a new copy of their group, which does not fit beside the outdated one. The
//! node's other replicas go on, and the planner replaces these if that is safe.

use super::Cluster;
use super::halt::RefusedCopy;
use kvorum_catalog::ShardId;
use std::time::Duration;

/// The pause before a replica asks again, in case the group has become smaller. Each attempt makes its source flush its
/// memtables, and keeps that source from freeing space for a while.
const RETRY_AFTER: Duration = Duration::from_secs(30);
/// The minimum pause before a retry, even if the disk has enough space by then.
const RETRY_AFTER_MIN: Duration = Duration::from_secs(2);

impl Cluster {
    pub(super) fn note_refused_copy(&self, shard: ShardId, bytes: u64, error: &kvorum_engine::Error) {
        let name = self.name_of_shard(shard);
        tracing::warn!(
            event = "replica_halted",
            shard = name,
            "the replica of the shard {name} needs a new copy of its data, which does not fit on this disk: {error}"
        );
        self.replicas.refused_copies.lock().insert(shard, RefusedCopy { bytes, at: self.clock.monotonic() });
    }

    /// Reopens the replicas that have halted because a new copy of their data did not fit on the disk, if it fits now
    /// or `RETRY_AFTER` has passed.
    pub(super) fn retry_refused_copies(&self) {
        let now = self.clock.monotonic();
        let refused = self.replicas.refused_copies.lock().clone();
        if refused.is_empty() {
            return;
        }

        // These claims last until the end of the loop, so that only as many are reopened as fit together.
        let mut claims = Vec::new();

        for (shard, copy) in refused.into_iter().filter(|(_, copy)| now >= copy.at + RETRY_AFTER_MIN) {
            let claim = self.store.claim_space(copy.bytes).ok();
            if claim.is_some() || now >= copy.at + RETRY_AFTER {
                claims.extend(claim);
                // Applying the cluster map, which is requested below, opens the replica again.
                self.close_replica(shard);
            }
        }

        drop(claims);
        self.signals.reconcile.notify_one();
    }

    /// Returns the first group whose copy does not fit, with the size of that copy.
    pub(crate) fn first_refused_copy(&self) -> Option<(ShardId, u64)> {
        self.replicas.refused_copies.lock().first_key_value().map(|(shard, copy)| (*shard, copy.bytes))
    }
}
