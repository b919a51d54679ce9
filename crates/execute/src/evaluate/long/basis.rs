//! The state on which a run is based: a snapshot and a time, taken under the latches together with the hold.

use crate::local_store::LocalStore;
use crate::namespaces::shard::{Latches, ShardSet, Writer};
use kvorum_catalog::{NamespaceId, ShardId, ShardRange};
use kvorum_commit::Locks;
use kvorum_engine::Snapshot;

pub(super) struct Basis {
    pub(super) snapshot: Snapshot,
    pub(super) now_ms: u64,
    /// In the order of their shards.
    pub(super) groups: Vec<GroupState>,
}

/// The shards under one latch, as they were at the snapshot.
pub(super) struct GroupState {
    pub(super) shards: ShardRange,
    pub(super) write_count: u64,
    /// The version that the unit's commands see for their own writes.
    pub(super) next_version: u64,
    /// Writes of a higher version may still be cancelled.
    pub(super) committed_version: u64,
    /// The locks of transactions across groups, unless there were none.
    pub(super) locks: Option<Locks>,
}

impl Basis {
    /// Takes the snapshot and the time for a run on the slow path, with the versions, write counts and locks of each
    /// latched group. The time is not earlier than that of any of their replicas. Without a replica, all writes count as
    /// committed.
    pub(super) fn take(local: &LocalStore, latches: &mut Latches<'_>) -> Basis {
        let mut now_ms = local.time.now();
        let mut groups = Vec::new();
        for (first, writer) in latches.iter_mut() {
            let replica = writer.replica.as_deref();
            now_ms = replica.map_or(now_ms, |replica| replica.time_ms(now_ms));

            let locks = replica.and_then(|replica| Some(&replica.transactions()?.locks));
            groups.push(GroupState {
                shards: writer.guards(first),
                write_count: writer.pending_reads.write_count(),
                next_version: next_version(writer),
                committed_version: replica.map_or(u64::MAX, |replica| replica.commit_index().version()),
                locks: locks.filter(|locks| !locks.is_empty()).cloned(),
            });
        }
        Basis { snapshot: local.store.snapshot(), now_ms, groups }
    }

    /// Returns `None` only if the groups were being split or merged.
    pub(super) fn group(&self, shard: ShardId) -> Option<&GroupState> {
        let index = self.groups.partition_point(|group| group.shards.first <= shard).checked_sub(1)?;
        self.groups.get(index).filter(|group| group.shards.contains(shard))
    }

    pub(super) fn has_locks(&self) -> bool {
        self.groups.iter().any(|group| group.locks.is_some())
    }
}

/// Returns the version of the next write under a latch.
pub(super) fn next_version(writer: &Writer) -> u64 {
    let next_op = writer.replica.as_deref().and_then(|replica| replica.next_op());
    next_op.map_or_else(|| writer.next(None), |op| op.version())
}

pub(super) fn latch_all<'l>(local: &'l LocalStore, ranges: &[ShardRange]) -> Latches<'l> {
    let mut shards = ShardSet::default();
    for range in ranges {
        for shard in range.iter() {
            shards.insert(shard);
        }
    }
    Latches::take(&local.namespaces, &shards)
}

impl LocalStore {
    /// Returns a snapshot and its time, for a read of many keys or elements on a standalone node.
    pub fn snapshot_for_scan(&self, namespace: NamespaceId) -> (Snapshot, u64) {
        let holds = &self.long_commands.holds;
        let shards = ShardRange::all_of(namespace);
        // A unit that has already been validated is then in the snapshot.
        let _latches = if holds.is_empty() { None } else { Some(latch_all(self, &[shards])) };

        // In this order, the time is not earlier than any write in the snapshot.
        let snapshot = self.store.snapshot();
        (snapshot, holds.time_for_scan(shards, self.expiry_now(namespace)))
    }
}
