//! Keeps the histories of the namespaces as long as their settings say.

use crate::node::Inner;
use kvorum_catalog::clock::TrustedTime;
use kvorum_catalog::{Result, ShardId, has_test_mutation};
use kvorum_execute::namespaces::Namespace;
use kvorum_history::may_have_history;
use kvorum_history::{Retention, WindowChange};
use kvorum_replica::{Draft, ShardReplica};

impl Inner {
    /// Updates the size of a namespace's history from the shards on this node. Blocks.
    pub(super) fn measure_history(&self, namespace: &Namespace) -> Result<()> {
        let trees: Vec<_> =
            self.trees(namespace.id()).map(|(_, tree)| tree).filter(|tree| may_have_history(tree)).collect();
        let mut meter = namespace.history_meter.lock();
        meter.update(&trees, namespace.id().shards(), &self.store.snapshot())?;
        *namespace.history_extent.lock() = meter.oldest_ms().map(|oldest_ms| (meter.bytes(), oldest_ms));
        Ok(())
    }

    /// Returns the version that decides what may be stored: that of the cluster, or else that of the store.
    pub(crate) fn cluster_version(&self) -> u16 {
        self.cluster.get().map_or_else(|| self.version(), |cluster| cluster.control.map().cluster_version())
    }

    /// Returns the length of the history that a namespace should record, in milliseconds.
    pub(crate) fn wanted_history_ms(&self, namespace: u16) -> u64 {
        // A node can begin to lead before it has stored the settings of the map that nominated it. It must not then
        // discard a history because of an older setting.
        let map = match self.cluster.get() {
            Some(cluster) if !has_test_mutation!("history-by-stored-setting") => Some(cluster.control.map()),
            _ => None,
        };
        let in_cluster_map = map.and_then(|map| Some(map.namespaces.get(&namespace)?.settings.history_ms));
        in_cluster_map.or_else(|| Some(self.namespaces.get(namespace)?.settings().history_ms)).unwrap_or(0)
    }

    /// Tells this node's replica of the group that begins with `first` which old versions its history of changes still
    /// needs. On the leader, also proposes to start, trim or stop that history if that is due at the time `passed`.
    /// Does nothing without a readable replica. Blocks.
    pub(super) fn upkeep_of_group_history(&self, first: ShardId, passed: TrustedTime) -> Result<()> {
        let Some(cluster) = self.cluster.get() else { return Ok(()) };
        let state = |replica: &ShardReplica| {
            (replica.shard() == first && replica.is_readable())
                .then(|| (replica.trees().clone(), replica.applied()))
        };
        let Some((trees, applied)) = self.namespaces.read_replica(first, state).flatten() else {
            return Ok(());
        };

        // Limit retention to the applied index even without a history, because an unapplied item may start one.
        let snapshot = self.store.snapshot();
        let version = applied.op.version();
        let mut retention = Retention { version, time_ms: applied.time };
        for tree in trees.as_slice() {
            retention = retention.and(Retention::of(tree, &snapshot, version)?);
        }

        let history_ms = self.wanted_history_ms(first.namespace);
        // If the history exceeds its size limit, this is the time from which it would fit.
        let fits_from_ms =
            self.namespaces.get(first.namespace).and_then(|known| known.history_fits_from_ms());

        cluster.with_replica(first, |replica, now, out| {
            // The retention was computed without the latch, so it applies only if the replica still has those trees.
            let current_ids = replica.trees().as_slice().iter().map(|tree| tree.id());
            let has_same_trees = current_ids.eq(trees.as_slice().iter().map(|tree| tree.id()));
            if has_same_trees {
                replica.retain_history(retention);
            }

            // The window is the stored extent of a shard's history. A change to it starts, trims or stops the history.
            let window = replica.history().and_then(|history| {
                WindowChange::due(history.windows(), history_ms, fits_from_ms, passed.without_margin_ms())
            });
            if window.is_some() {
                // A refused change is still due in the next round.
                _ = replica.propose_and_store(
                    now,
                    Draft { wall_ms: self.time.now(), window, ..Draft::default() },
                    out,
                );
            }
        });
        Ok(())
    }
}
