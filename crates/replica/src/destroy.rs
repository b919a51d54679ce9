//! Removal of a replica after its store has left the replica group. Only its promise, the durable commitment
//! to ignore lower epochs, is kept.

use crate::group::Trees;
use crate::recovery::{ReplicaParts, open_trees_and_drop_others};
use crate::replica::ShardReplica;
use crate::transfer::clean_up;
use kvorum_catalog::Result;
use kvorum_engine::{Batch, Durability};
use kvorum_sync::{Epoch, OpId, Record, ReplicaState};

impl ShardReplica {
    /// Removes the data of a group of which this store is no longer a member. Returns whether there was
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
        let Some(mut row) = parts.stored_state()? else { return Ok(false) };
        if row.promise.epoch > known {
            return Ok(false);
        }

        let shards = parts.group.shards;
        // Remove the files of unfinished transfers.
        clean_up(&*parts.fs, parts.store.path(), shards)?;

        // Looking up the replica's trees also drops obsolete ones, which completes an interrupted removal.
        // Ignore an error: a missing tree is no obstacle to removing the others.
        let trees = open_trees_and_drop_others(parts, Some(&row)).ok();
        let is_already_discarded = row.replica_state == ReplicaState::Rebuilding { until: OpId::MAX };
        if is_already_discarded
            && trees.is_some_and(|trees| trees.iter().all(|(_, tree)| tree.stats().entries == 0))
        {
            return Ok(false);
        }

        let empty = Trees::create(&parts.store, shards, "left")?;
        row.apply(&Record::Rebuild);
        row.trees = empty.ids();
        let mut batch = Batch::new();
        parts.rows.put(&mut batch, shards.first, &row);

        // Once the replica's state durably refers to the empty trees, its old trees are unused and can be
        // dropped.
        parts.store.write_reserved(&batch, Durability::Synced)?.wait()?;
        open_trees_and_drop_others(parts, Some(&row))?;
        Ok(true)
    }
}
