//! The durable state of a replica apart from its log entries, like Raft's `HardState`. The state is one entry
//! in the store's system tree. It is written in the same batch as the changes that it describes, or after them.

use crate::bytes_in::{Expected, Reader, put_u64, put_varint};
use crate::group::Group;
use bytes::Bytes;
use kvorum_catalog::system::System;
use kvorum_catalog::{Error, Result, ShardId, ShardRange};
use kvorum_engine::{Batch, Store, TreeId};
use kvorum_sync::{Applied, Digest, Durable, Epoch, OpId, Promise, Record, ReplicaState, StoreId};
use std::sync::Arc;

const FORMAT: u8 = 1;

/// The format for a group that has several shards or came from a split or merge. The group's origin and its
/// further trees follow the fields of `FORMAT`.
const FORMAT_OF_GROUPS: u8 = 2;

/// The stored form of `kvorum_sync::Durable` without the items above the applied index, plus the id of the
/// replica's tree and its GC watermarks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct HardState {
    pub(super) promise: Promise,
    pub(super) epoch: Epoch,
    pub(super) basis_end: OpId,
    pub(super) applied: Applied,
    pub(super) replica_state: ReplicaState,
    /// The trees that hold the replica's data, one for each shard of its group. Other trees named after these
    /// shards are incomplete or obsolete.
    pub(super) trees: Vec<TreeId>,
    /// The epoch in which a split or merge created the group, or zero.
    pub(super) origin: Epoch,
    /// The history watermark. Items at or below this op id were received without their log entries (notes),
    /// or those entries may have been purged.
    pub(super) floor: OpId,
    /// The op id up to which the replica may lack tombstones, for example because they had been purged from
    /// the files that it received from another replica.
    pub(super) gc_floor: OpId,
}

impl HardState {
    /// Encodes the replica's durable state. A group with one shard that came from no split or merge uses the plain
    /// format. Any other appends its origin (the epoch of that split or merge) and the ids of its further trees.
    pub(super) fn encode(&self) -> Vec<u8> {
        let (first, others) = self.trees.split_first().unwrap_or((&0, &[]));
        let is_plain = others.is_empty() && self.origin == Epoch::ZERO;
        let mut out = vec![if is_plain { FORMAT } else { FORMAT_OF_GROUPS }];

        out.extend_from_slice(&self.promise.epoch.get().to_le_bytes());
        put_u64(&mut out, self.promise.manager.0);
        put_u64(&mut out, self.promise.nonce);

        out.extend_from_slice(&self.epoch.get().to_le_bytes());
        put_u64(&mut out, self.basis_end.version());
        put_u64(&mut out, self.applied.op.version());
        put_u64(&mut out, self.applied.digest.0);
        put_u64(&mut out, self.applied.time);

        match self.replica_state {
            ReplicaState::Complete => out.push(0),
            ReplicaState::Rebuilding { until } => {
                out.push(1);
                put_u64(&mut out, until.version());
            }
        }

        out.extend_from_slice(&first.to_le_bytes());
        put_u64(&mut out, self.floor.version());
        put_u64(&mut out, self.gc_floor.version());

        if !is_plain {
            out.extend_from_slice(&self.origin.get().to_le_bytes());
            put_varint(&mut out, others.len() as u64);
            for tree in others {
                out.extend_from_slice(&tree.to_le_bytes());
            }
        }
        out
    }

    /// Decodes a replica's durable state. The format for groups appends the origin (the epoch in which a split or merge
    /// created the group) and the ids of further trees. The error names what was expected.
    pub(super) fn decode(bytes: &Bytes) -> std::result::Result<HardState, Expected> {
        let mut reader = Reader::new(bytes);
        let format = reader.u8("the format of a shard's state")?;
        if ![FORMAT, FORMAT_OF_GROUPS].contains(&format) {
            return Err("a known format of a shard's state");
        }

        let promise = Promise {
            epoch: read_epoch(&mut reader)?,
            manager: StoreId(reader.u64("a store")?),
            nonce: reader.u64("a nonce")?,
        };

        let epoch = read_epoch(&mut reader)?;
        let basis_end = reader.op("an op id")?;
        let applied = Applied {
            op: reader.op("an op id")?,
            digest: Digest(reader.u64("a digest")?),
            time: reader.u64("a time")?,
        };

        let replica_state = match reader.u8("a replica state")? {
            0 => ReplicaState::Complete,
            1 => ReplicaState::Rebuilding { until: reader.op("an op id")? },
            _ => return Err("a replica state"),
        };

        let mut trees = vec![reader.u32("a tree")?];
        let floor = reader.op("a floor")?;
        let gc_floor = reader.op("a floor")?;

        let mut origin = Epoch::ZERO;
        if format == FORMAT_OF_GROUPS {
            origin = read_epoch(&mut reader)?;
            trees.extend(reader.list(4, "trees", |reader| reader.u32("a tree"))?);
        }

        reader.end()?;
        Ok(HardState { promise, epoch, basis_end, applied, replica_state, trees, origin, floor, gc_floor })
    }

    /// Returns the state of a replica whose trees hold data that is committed but has no log entries, as if
    /// `epoch` had begun with that data. `manager` (the nominated leader) and its boot `nonce` are recorded
    /// in the replica's promise, the equivalent of a Raft vote.
    pub(super) fn of_committed_data(epoch: Epoch, manager: StoreId, nonce: u64, time: u64) -> HardState {
        let op = OpId::new(epoch, 0);
        HardState {
            promise: Promise { epoch, manager, nonce },
            epoch,
            basis_end: op,
            applied: Applied { op, time, ..Applied::default() },
            // The data has neither log entries nor a complete set of tombstones up to `op`. Set both GC
            // watermarks to `op`, so that other replicas are sent the data as files instead of incrementally.
            floor: op,
            gc_floor: op,
            ..HardState::default()
        }
    }

    /// Returns the group of the replica whose state is stored under the shard `first`.
    pub(super) fn group(&self, first: ShardId) -> Group {
        let count = u16::try_from(self.trees.len()).unwrap_or(u16::MAX);
        Group { shards: ShardRange { first, count }, origin: self.origin }
    }

    /// Applies `record` to this state, ignoring its changes to the log entries above the applied index.
    pub(super) fn apply(&mut self, record: &Record) {
        match record {
            Record::Item(_) => {}
            Record::Promise(promise) => self.promise = *promise,
            Record::Adopt(adoption) => {
                self.promise = adoption.promise;
                self.epoch = adoption.promise.epoch;
                self.basis_end = adoption.basis_end;
                self.replica_state = adoption.replica_state;
                self.applied = adoption.applied;
            }
            Record::Applied(applied) => self.applied = *applied,
            // The replica discards its data, but must still keep its promise.
            Record::Rebuild => {
                *self = HardState {
                    promise: self.promise,
                    origin: self.origin,
                    replica_state: ReplicaState::Rebuilding { until: OpId::MAX },
                    ..HardState::default()
                };
            }
            Record::ReplicaState(replica_state) => self.replica_state = *replica_state,
        }
    }

    /// Panics if storing `record` would take back a promise, an epoch or a commit.
    pub(super) fn assert_advances(&self, record: &Record) {
        match record {
            Record::Promise(promise) => {
                assert!(promise.epoch >= self.promise.epoch, "the promised epoch never falls");
            }
            Record::Adopt(adoption) => {
                assert!(
                    adoption.promise.epoch >= self.promise.epoch,
                    "no epoch below the promise is adopted"
                );
                assert!(adoption.applied.op >= self.applied.op, "a new epoch keeps the applied index");
                assert!(
                    adoption.retract.iter().all(|op| *op > self.applied.op),
                    "no applied item is retracted"
                );
            }
            Record::Applied(applied) => {
                assert!(applied.op >= self.applied.op, "the applied index never falls");
            }
            Record::Item(_) | Record::Rebuild | Record::ReplicaState(_) => {}
        }
    }

    /// Returns the state from which the replication core recovers, without the log entries above the applied
    /// index, which are stored and read separately.
    pub(super) fn durable(&self) -> Durable {
        Durable {
            promise: self.promise,
            epoch: self.epoch,
            basis_end: self.basis_end,
            applied: self.applied,
            replica_state: self.replica_state,
            ..Durable::default()
        }
    }
}

/// The durable states of all replicas in a store. Cheap to clone.
#[derive(Clone)]
pub struct HardStates(Arc<System>);

impl HardStates {
    /// Opens the replica states of a store that is not opened as a node.
    ///
    /// # Errors
    /// Fails if the store's system tree cannot be read.
    pub fn open(store: &Store) -> Result<HardStates> {
        Ok(HardStates(Arc::new(System::open(store)?.0)))
    }

    /// Returns the replica states kept in the system tree `system`.
    pub fn of(system: &Arc<System>) -> HardStates {
        HardStates(Arc::clone(system))
    }

    pub(super) fn read(&self, shard: ShardId) -> Result<Option<HardState>> {
        self.0.shard(shard)?.map(|bytes| HardStates::decode(shard, &bytes)).transpose()
    }

    /// Returns the states of all replicas in a namespace with their groups, in the order of the shards.
    pub(super) fn read_all(&self, namespace: u16) -> Result<Vec<(Group, HardState)>> {
        let decode = |(shard, bytes)| HardStates::decode(shard, &bytes).map(|row| (row.group(shard), row));
        self.0.shards(namespace)?.into_iter().map(decode).collect()
    }

    pub(super) fn delete(&self, batch: &mut Batch, shard: ShardId) {
        self.0.delete_shard(batch, shard);
    }

    fn decode(shard: ShardId, bytes: &Bytes) -> Result<HardState> {
        HardState::decode(bytes).map_err(|expected| {
            let ShardId { namespace, index } = shard;
            Error::Storage(format!(
                "the state of shard {index} of namespace {namespace} lacks {expected}: {}",
                bytes.escape_ascii()
            ))
        })
    }

    pub(super) fn put(&self, batch: &mut Batch, shard: ShardId, row: &HardState) {
        self.0.put_shard(batch, shard, &row.encode());
    }
}

impl std::fmt::Debug for HardStates {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Rows").finish_non_exhaustive()
    }
}

/// Returns the promised epoch from a replica's encoded state, or `None` if the state cannot be decoded.
pub fn promised_epoch(state: &Bytes) -> Option<u64> {
    HardState::decode(state).ok().map(|row| row.promise.epoch.get().into())
}

fn read_epoch(reader: &mut Reader<'_>) -> std::result::Result<Epoch, Expected> {
    Epoch::new(reader.u32("an epoch")?).ok_or("an epoch of 24 bits")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hard_state_round_trips() {
        let epoch = Epoch::new(7).unwrap();
        let row = HardState {
            promise: Promise { epoch, manager: StoreId(u64::MAX), nonce: 3 },
            epoch,
            basis_end: OpId::new(epoch, 4),
            applied: Applied { op: OpId::new(epoch, 9), digest: Digest(11), time: 12 },
            replica_state: ReplicaState::Rebuilding { until: OpId::MAX },
            trees: vec![5],
            origin: Epoch::ZERO,
            floor: OpId::from_version(6),
            gc_floor: OpId::from_version(7),
        };
        assert_eq!(row.encode()[0], FORMAT, "releases without replica groups can read it");
        for row in [
            HardState { trees: vec![5, 9, 2], ..row.clone() },
            HardState { origin: epoch, ..row.clone() },
            row,
        ] {
            let bytes = Bytes::from(row.encode());
            assert_eq!(HardState::decode(&bytes), Ok(row));
            for length in 0..bytes.len() {
                assert!(HardState::decode(&bytes.slice(..length)).is_err(), "{length}");
            }
        }
    }
}
