//! Removal of a replica after its store has left the shard's group. Only the promise is kept.

use crate::recovery::{ReplicaParts, own_tree};
use crate::replica::ShardReplica;
use crate::transfer::MADE;
use crate::transfer::clean_up;
use kvorum_catalog::Result;
use kvorum_catalog::keys::tree_name;
use kvorum_engine::{Batch, Durability, TreeSettings};
use kvorum_sync::{Epoch, OpId, Record, ReplicaState};

impl ShardReplica {
    /// Removes the data of a shard of which this store is no longer a member. Returns whether there was
    /// anything to remove.
    ///
    /// The promise is kept and the replica is marked as rebuilding, so that if the store becomes a member
    /// again, it counts in no majority until it has caught up. `known` is the last epoch in the cluster map
    /// that shows the removal. If the replica has promised a later epoch, the map is out of date and nothing
    /// is removed.
    ///
    /// The replica must not be open. This call blocks, and can be repeated if it is interrupted at any point.
    ///
    /// # Errors
    /// Returns any error from the store.
    pub fn destroy(parts: &ReplicaParts, known: Epoch) -> Result<bool> {
        let Some(mut row) = parts.rows.read(parts.shard)? else { return Ok(false) };
        if row.promise.epoch > known {
            return Ok(false);
        }
        let base = tree_name(parts.shard);
        let is_void = row.replica_state == ReplicaState::Rebuilding { until: OpId::MAX };
        let own = parts.store.find_tree(&base).filter(|tree| tree.id() == row.tree);
        if is_void && own.is_some_and(|tree| tree.stats().entries == 0) {
            return Ok(false);
        }
        clean_up(&*parts.fs, parts.store.path(), parts.shard)?;
        let name = format!("{base}{MADE}left");
        parts.store.drop_trees(&[&name])?;
        let empty = parts.store.tree(&name, TreeSettings::with_history())?;
        row.apply(&Record::Rebuild);
        row.tree = empty.id();
        let mut batch = Batch::new();
        parts.rows.put(&mut batch, parts.shard, &row);
        // Once this write is durable, the old tree belongs to no replica.
        parts.store.write_reserved(&batch, Durability::Synced)?.wait()?;
        own_tree(parts, Some(&row))?;
        Ok(true)
    }
}
