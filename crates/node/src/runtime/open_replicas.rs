//! Opens, closes and removes this node's replicas as the cluster map requires, and replaces them when their
//! groups are split or merged.

use super::Cluster;
use super::group_identity::group_of;
use kvorum_catalog::containment::contain;
use kvorum_catalog::{Error, Result, ShardId, ShardRange, boot_time};
use kvorum_control::{GroupRow, Map};
use kvorum_replica::{Group, MappedGroup, Outbox, ReplicaInput, ReplicaParts, ShardReplica};
use kvorum_sync::{OpId, StoreId};
use std::collections::BTreeSet;
use std::sync::Arc;

impl Cluster {
    /// Closes the replicas that `map` has dropped, moved away, split or merged, opens those that it places on this
    /// node, and removes the data of groups that are placed elsewhere. Tries all groups and then returns the first
    /// error. Blocks.
    pub(super) fn open_and_close(self: &Arc<Self>, map: &Map) -> Result<()> {
        let is_wanted = |row: &GroupRow| row.has_replica_on(self.me);
        let open: Vec<Group> = self.replicas.open.lock().values().copied().collect();
        for group in open {
            let first = group.shards.first;
            let mapped = map.group_of(first);
            let is_dropped = map.namespaces.get(&first.namespace).is_some_and(|row| row.dropped);
            let is_outdated = |(shards, row): (ShardRange, &GroupRow)| {
                group_of(shards.first, row) != group || !is_wanted(row)
            };
            if is_dropped || mapped.is_some_and(is_outdated) {
                self.close_replica(first);
            }
        }

        // A group needs no work if its replica is open, or if it is placed elsewhere and its local data has been removed.
        let is_done = |(first, row): &(&ShardId, &GroupRow)| {
            let group = group_of(**first, row);
            if is_wanted(row) {
                self.has_replica(group)
            } else {
                self.replicas.departed.lock().get(first) == Some(&group)
            }
        };
        let namespaces: BTreeSet<u16> =
            map.groups.iter().filter(|group| !is_done(group)).map(|(first, _)| first.namespace).collect();

        let mut outcome = Ok(());
        for namespace in namespaces {
            outcome = outcome.and(self.open_namespace(map, namespace));
        }
        outcome
    }

    /// Opens the replicas of a namespace that this node lacks, and removes those that it must not keep.
    fn open_namespace(self: &Arc<Self>, map: &Map, namespace: u16) -> Result<()> {
        let groups = || map.groups_of(namespace).map(|(shards, row)| (group_of(shards.first, row), row));

        // Keep the data if this node has been removed from the cluster: after a disaster recovery, a removed
        // node may have the only copy of some writes.
        if map.has_left(self.me) {
            self.replicas.departed.lock().extend(groups().map(|(group, _)| (group.shards.first, group)));
            return Ok(());
        }

        let is_busy = |group: Group| self.has_closed_jobs(group.shards);
        // The states of all replica groups that came from one split are written together, so wait while any
        // of them still has a disk job of a closed replica running.
        if groups().any(|(group, row)| row.origin.is_some() && is_busy(group)) {
            return Ok(());
        }

        let mapped = |(group, row): (Group, &GroupRow)| MappedGroup {
            group,
            sealed_in: row.origin.unwrap_or_default().sealed_in,
        };
        // Adapt the stored replicas to splits and merges. A group is outdated if the store already has its successors,
        // and must then be neither opened nor removed.
        let outdated =
            self.rows.regroup(&self.store, namespace, &groups().map(mapped).collect::<Vec<_>>())?;

        let mut outcome = Ok(());
        for (group, row) in groups().filter(|(group, _)| !outdated.contains(group) && !is_busy(*group)) {
            let done = match (row.has_replica_on(self.me), self.has_replica(group)) {
                (true, true) => Ok(()),
                // A replica that has failed an assertion is reopened only after a pause.
                (true, false) if self.paused_replicas().contains(&group.shards.first) => Ok(()),
                // Ignore the error if the replica is too damaged to be opened: it is then reported and
                // replaced like any other damaged replica.
                (true, false) => match self.open_replica(group, row) {
                    Err(_) if self.is_damaged(group.shards) => Ok(()),
                    opened => opened,
                },
                (false, _) => self.remove_local_data(group, row),
            };
            outcome = outcome.and(done);
        }
        outcome
    }

    /// Returns whether a job of a closed replica of any of these shards is still running. Such a job may yet
    /// create or rename trees and directories, so the shards are left alone until a health check finds that it
    /// has ended.
    fn has_closed_jobs(&self, shards: ShardRange) -> bool {
        self.replicas
            .closed_jobs
            .lock()
            .iter()
            .any(|(other, jobs)| other.overlaps(shards) && !jobs.have_ended())
    }

    /// Applies the cluster map again once a closed replica's last disk job has ended, because its shards
    /// could not be opened or removed until then.
    pub(super) fn check_closed_jobs(&self) {
        let ended = self.replicas.closed_jobs.lock().extract_if(.., |(_, jobs)| jobs.have_ended()).count();
        if ended > 0 {
            self.signals.reconcile.notify_one();
        }
    }

    /// Removes the local data of a group that is placed on other nodes. Each group is checked once per process, which
    /// `departed` records. After an error that record is removed, so that the next call tries again.
    fn remove_local_data(&self, group: Group, row: &GroupRow) -> Result<()> {
        let first = group.shards.first;
        let was_checked = self.replicas.departed.lock().insert(first, group) == Some(group);
        if was_checked || self.table.shard(first).is_none() {
            return Ok(());
        }

        let is_damaged = self.is_damaged(group.shards);
        let destroyed = ShardReplica::destroy(&self.parts(group), row.register.epoch());
        // `Ok(true)` means that there was data to remove.
        match &destroyed {
            // The repair can be so quick that the damage was never reported as a problem.
            Ok(true) if is_damaged => {
                let name = self.name_of_shard(first);
                tracing::warn!(
                    event = "replica_removed",
                    shard = name,
                    "removed the local data of the group {name}, which had a damaged file: check the device"
                );
            }
            Ok(true) => {
                let name = self.name_of_shard(first);
                tracing::info!(
                    event = "replica_removed",
                    shard = name,
                    "removed the local data of the group {name}: other nodes store it"
                );
            }
            Ok(false) => {}
            Err(_) => _ = self.replicas.departed.lock().remove(&first),
        }

        destroyed.map(drop)
    }

    pub(super) fn parts(&self, group: Group) -> ReplicaParts {
        ReplicaParts {
            store: self.store.clone(),
            fs: Arc::clone(&self.fs),
            rows: self.rows.clone(),
            group,
            me: self.me,
            // Unique per open rather than per process: a halted replica is reopened while messages to it are
            // still in flight.
            nonce: fastrand::u64(..),
            config: self.config.clone(),
        }
    }

    /// Opens this node's replica of `group` from the store, installs it under the latch of the group's first shard, and
    /// tells it which other replicas are reachable. A failed assertion while opening is no error: it is recorded, and
    /// the replica is tried again after a pause. Blocks.
    fn open_replica(self: &Arc<Self>, group: Group, row: &GroupRow) -> Result<()> {
        let first = group.shards.first;
        let shards: Option<Vec<_>> = group.shards.iter().map(|shard| self.table.shard(shard)).collect();
        let Some(shards @ [first_shard, ..]) = shards.as_deref() else {
            let namespace = first.namespace;
            let shards = group.shards;
            return Err(Error::Storage(format!(
                "this node has no namespace {namespace} with the shards {shards}"
            )));
        };

        self.sync_failed_replicas()?;
        self.replicas.departed.lock().remove(&first);

        let mut out = Outbox::default();
        let Ok(opened) = contain(|| ShardReplica::open(self.parts(group), boot_time::now(), &mut out)) else {
            self.note_failure(first, out.written.unwrap_or(0));
            return Ok(());
        };
        let mut replica = opened?;

        // Without what its predecessor knew of tombstones, it would abort each transaction that watches an absent key.
        if let Some(after) = self.take_tombstones_known_after(group.shards) {
            replica.know_tombstones_after(after);
        }
        self.publish_trees(first, replica.trees());
        for (offset, shard) in (0..).zip(shards) {
            shard.set_offset_in_group(offset);
        }

        first_shard.latch().replica = Some(Box::new(replica));
        self.replicas.open.lock().insert(first, group);

        self.execute_effects(first, out);
        for store in row.all_replicas().into_iter().filter(|store| *store != self.me) {
            self.notify_reachable(first, store);
        }
        Ok(())
    }

    /// Records, for the next replica of `shards`, that their trees lack no tombstone after `op` unless they
    /// report it themselves.
    pub(super) fn note_tombstones_known_after(&self, shards: ShardRange, op: OpId) {
        self.replicas.tombstones_known_after.lock().extend(shards.iter().map(|shard| (shard, op)));
    }

    /// Returns and forgets the highest op id that was recorded for `shards`, if there is one for each.
    fn take_tombstones_known_after(&self, shards: ShardRange) -> Option<OpId> {
        let mut known = self.replicas.tombstones_known_after.lock();
        let recorded: Vec<Option<OpId>> = shards.iter().map(|shard| known.remove(&shard)).collect();
        recorded.into_iter().try_fold(OpId::ZERO, |highest, op| Some(highest.max(op?)))
    }

    /// Informs a new leader of unreachable nodes. It assumes that all nodes are reachable, and would
    /// otherwise send to a dead node forever instead of becoming idle.
    pub(super) fn notify_unreachable(self: &Arc<Self>, shard: ShardId) {
        let map = self.control.map();
        let Some(row) = map.groups.get(&shard) else { return };
        for store in row.all_replicas() {
            if store != self.me && !self.transport.is_up(store) {
                self.notify_reachable(shard, store);
            }
        }
    }

    /// Informs a new replica whether another node is reachable. The replica may miss a concurrent change of
    /// the connection, so this repeats until the state is the same before and after the step.
    fn notify_reachable(self: &Arc<Self>, shard: ShardId, store: StoreId) {
        let mut reachable = self.transport.is_up(store);
        loop {
            self.step(shard, ReplicaInput::Peer { store, reachable });

            let reachable_after = self.transport.is_up(store);
            if reachable_after == reachable {
                return;
            }
            reachable = reachable_after;
        }
    }

    /// Closes the replica of the group that begins with `first`, either because the map has moved or replaced
    /// the group or in order to reopen it. Ends the requests that wait for it, and records what its successor needs to
    /// know: which tombstones the trees have, and which disk jobs are still running.
    pub(super) fn close_replica(&self, first: ShardId) {
        // Hold the lock of `follow_map`, which applies the cluster map, so that it cannot deliver to this replica
        // an update that is meant for the replica opened in its place.
        let _following = self.following.lock();

        self.replicas.open.lock().remove(&first);
        self.replicas.halted.lock().remove(&first);
        self.replicas.refused_copies.lock().remove(&first);

        // Drop the replica after the latch has been released.
        let replica = self.table.shard(first).and_then(|shard| shard.latch().replica.take());
        if let Some(mut replica) = replica {
            let mut out = Outbox::default();
            replica.abandon(&mut out);
            self.note_tombstones_known_after(replica.group().shards, replica.without_tombstones());
            self.replicas.closed_jobs.lock().push((replica.group().shards, replica.running_jobs()));
            for (token, done) in out.done {
                self.completions.complete(token, done);
            }
        }

        self.replicas.delivered.lock().forget(first);
    }
}
