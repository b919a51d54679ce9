//! Raises the epochs of a namespace, which are the high bits of its versions. A standby keeps its own above those of its
//! source, so that after a switch no version that a client has seen stands for another value.

use super::agreed_namespaces::agree;
use super::namespaces::Namespaces;
use crate::node::Inner;
use kvorum_catalog::op_id::EPOCH_MAX;
use kvorum_catalog::tasks::blocking;
use kvorum_catalog::{Error, NamespaceId, Result, ShardId};
use kvorum_control::{Change, GroupRow, LeaderChange, Map};
use kvorum_engine::{Batch, Durability};
use kvorum_sync::Epoch;
use std::time::Duration;

const LED_WITHIN: Duration = Duration::from_secs(2);

fn not_yet() -> Error {
    Error::TryAgain("the namespace is changing its leaders".to_owned())
}

impl Inner {
    /// Returns the epoch of each shard, or `None` unless the node is standalone.
    fn standalone_epochs(&self, id: NamespaceId) -> Option<Vec<u64>> {
        let _guard = self.standalone()?;
        let shards = ShardId::all_of(id).filter_map(|shard| self.namespaces.shard(shard));
        Some(shards.map(|shard| shard.latch().last_op().epoch().get().into()).collect())
    }

    /// Durably takes a new epoch higher than `above`, and makes all shards of the namespace continue in it. Fails if
    /// the node is no longer standalone. Blocks.
    fn raise_standalone_epochs(&self, id: NamespaceId, above: u64) -> Result<()> {
        let mut batch = Batch::new();
        self.system.skip_epochs_upto(above);
        let epoch = self.system.next_epoch(&mut batch)?;
        self.store.write_reserved(&batch, Durability::Synced)?.wait()?;

        let _guard = self.standalone().ok_or_else(not_yet)?;
        for shard in ShardId::all_of(id).filter_map(|shard| self.namespaces.shard(shard)) {
            shard.latch().skip_to_epoch(epoch);
        }
        Ok(())
    }
}

impl Namespaces {
    /// Returns the highest epoch of a strong namespace that this node knows of.
    pub fn highest_epoch(&self, id: NamespaceId) -> u64 {
        let inner = &self.node.inner;
        let in_map = || {
            let map = inner.cluster.get()?.control.map();
            map.groups_of(id.id()).map(|(_, row)| row.register.epoch().get().into()).max()
        };

        let highest = match inner.standalone_epochs(id) {
            Some(epochs) => epochs.into_iter().max(),
            None => in_map(),
        };
        highest.unwrap_or(0)
    }

    /// Makes all further writes of a namespace that is in use get epochs above `least`. An epoch that must rise for that
    /// rises by another `margin`. In a cluster, fails with `Error::TryAgain` unless all groups of the namespace have a
    /// leader in such an epoch within `LED_WITHIN`.
    pub async fn raise_epochs(&self, id: NamespaceId, least: u64, margin: u64) -> Result<()> {
        // The number comes from another cluster, and must not use up the epochs of this one.
        let above = u32::try_from(least.saturating_add(margin))
            .ok()
            .filter(|above| u64::from(*above) < EPOCH_MAX / 8 * 7);
        let above =
            above.and_then(Epoch::new).ok_or_else(|| Error::Invalid(format!("epoch {least} is too high")))?;

        let node = self.node.clone();
        match node.inner.standalone_epochs(id) {
            Some(epochs) if epochs.iter().all(|epoch| *epoch > least) => return Ok(()),
            Some(_) => {
                return blocking(move || node.inner.raise_standalone_epochs(id, above.get().into())).await;
            }
            None => {}
        }

        let control = &node.inner.cluster.get().ok_or_else(not_yet)?.control;
        let is_high = |row: &GroupRow| u64::from(row.register.epoch().get()) > least;
        // Nominating the current leader again makes it begin a new epoch.
        let nominate = |shard, row: &GroupRow| {
            let (last, manager) = row.manager()?;
            if !row.is_led() || is_high(row) {
                return None;
            }
            Some(Change::Nominate {
                shard,
                last,
                above,
                manager,
                members: row.members().clone(),
                why: LeaderChange::Transfer,
            })
        };

        let changes: Vec<_> = control
            .map()
            .groups_of(id.id())
            .filter_map(|(shards, row)| nominate(shards.first, row))
            .collect();
        for change in changes {
            agree(control, change).await?;
        }

        let is_done = |map: &Map| {
            // True if there is at least one group, and the condition holds for all.
            map.groups_of(id.id()).map(|(_, row)| row.is_led() && is_high(row)).min() == Some(true)
        };
        let mut maps = control.changes();
        let done = tokio::time::timeout(LED_WITHIN, maps.wait_for(|map| is_done(map))).await;
        if matches!(done, Ok(Ok(_))) { Ok(()) } else { Err(not_yet()) }
    }
}
