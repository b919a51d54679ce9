//! Converts a standalone node to replicated shards when a second node joins.

use super::Cluster;
use super::group_identity::group_of;
use kvorum_catalog::{Error, Mode, Result, reach};
use kvorum_control::{Map, Report};
use kvorum_engine::{Batch, Durability};
use kvorum_execute::LocalStore;
use kvorum_execute::namespaces::{Namespace, ReplicationMode};
use kvorum_replica::ShardReplica;
use kvorum_sync::{Epoch, OpId};
use std::collections::BTreeMap;
use std::sync::Arc;

impl Cluster {
    /// Applies the map on a standalone node. Returns `false`, and does nothing, if the map now has another
    /// node. Otherwise marks the active strong namespaces as in use, wakes the requests that wait for that, and reports
    /// that this node leads its groups.
    pub(super) fn run_standalone(&self, map: &Map) -> bool {
        if self.has_other_nodes(map) {
            return false;
        }

        let mut has_activated = false;
        for (id, row) in map.namespaces.iter().filter(|(_, row)| row.active && !row.dropped) {
            if row.settings.mode == Mode::Strong
                && let Some(namespace) = self.table.get(*id)
            {
                has_activated |= namespace.set_in_use();
            }
        }

        for (shard, row) in &map.groups {
            // Report the pending nomination as successful at once: this node is a majority by itself, so it
            // needs no other replica's promise.
            if let Some(nomination) = row.nomination.as_ref().filter(|nomination| !nomination.led) {
                self.control.report(&Report::Led { shard: *shard, epoch: nomination.epoch });
            }
        }

        if has_activated {
            self.signals.moved.notify_waiters();
        }
        true
    }

    /// Returns whether another node may ever have stored a shard. This includes nodes that have left.
    fn has_other_nodes(&self, map: &Map) -> bool {
        map.nodes.keys().any(|store| *store != self.me)
            || map.groups.values().any(|row| row.all_replicas() != [self.me])
    }

    /// Decides whether the node is standalone or replicated, and converts its shards to replicated ones if
    /// necessary. Returns the newest cluster map if the node is replicated, or `None` if it is standalone or
    /// has no map. Blocks.
    pub(super) fn map_if_replicated(&self, local: &LocalStore, map: &Map) -> Result<Option<Arc<Map>>> {
        match self.standalone.replication_mode() {
            ReplicationMode::Unknown if !map.is_founded() => return Ok(None),
            ReplicationMode::Unknown if !self.has_other_nodes(map) && !local.system.is_replicated()? => {
                self.standalone.begin();
                return Ok(None);
            }
            ReplicationMode::Standalone if !self.has_other_nodes(map) => return Ok(None),
            ReplicationMode::Unknown | ReplicationMode::Standalone => {
                self.standalone.end();
                self.signals.moved.notify_waiters();
            }
            ReplicationMode::Replicated => {}
        }

        // Reload the map, so that it has every shard that was written until standalone mode ended.
        let map = self.control.map();
        self.replicate_shards(local, &map)?;
        Ok(Some(map))
    }

    /// Converts all data written in standalone mode to replicated shards, atomically and durably, before any
    /// replica starts.
    fn replicate_shards(&self, local: &LocalStore, map: &Map) -> Result<()> {
        // This is set at the end of the conversion, which runs once in each process.
        if self.replicas.standalone_ends.get().is_some() {
            return Ok(());
        }
        reach!("join/becomes-replicated");

        let mut shards = BTreeMap::new();
        let mut batch = Batch::new();
        // The new epoch is above all op ids used so far. Their writes precede this batch in the log, so they
        // become durable with it.
        let epoch = local.system.next_epoch(&mut batch)?;
        let epoch = u32::try_from(epoch)
            .ok()
            .and_then(Epoch::new)
            .ok_or_else(|| Error::Storage(format!("epoch {epoch} is too high for replication")))?;

        for (shard, row) in &map.groups {
            // Only the sole member of a group may convert it, because the new replica knows nothing of other stores.
            if row.members().as_slice() != [self.me] {
                continue;
            }

            let group = group_of(*shard, row);
            // A leader's stamps begin above this time.
            let last_stamp = self.table.get(shard.namespace).map(Namespace::last_stamp).unwrap_or_default();
            let time_ms = local.time.now().max(last_stamp.time_ms());
            if let Some(op) = ShardReplica::convert(&self.parts(group), epoch, time_ms, &mut batch)? {
                shards.insert(*shard, op);
                self.note_tombstones_known_after(group.shards, OpId::ZERO);
            }
        }

        if !shards.is_empty() || !local.system.is_replicated()? {
            local.system.put_replicated(&mut batch);
            self.store.write_reserved(&batch, Durability::Synced)?.wait()?;
        }
        if !shards.is_empty() {
            tracing::info!(
                event = "became_replicated",
                shards = shards.len(),
                "the data written in standalone mode is now in replicated shards"
            );
        }

        let _ = self.replicas.standalone_ends.set(shards);
        self.signals.moved.notify_waiters();
        Ok(())
    }
}
