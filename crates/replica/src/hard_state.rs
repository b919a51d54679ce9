//! The durable state of a replica, apart from its notes. It is one entry in the system tree, written in the
//! same batch as the changes that it describes.

use crate::bytes_in::{Expected, Reader, put_u64};
use bytes::Bytes;
use kvorum_catalog::system::System;
use kvorum_catalog::{Error, Result, ShardId};
use kvorum_engine::{Batch, Store, TreeId};
use kvorum_sync::{Applied, Digest, Durable, Epoch, OpId, Promise, Record, ReplicaState, StoreId};
use std::sync::Arc;

const FORMAT: u8 = 1;

/// The stored form of `kvorum_sync::Durable` without the tail, plus the replica's tree and GC watermarks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct HardState {
    pub(super) promise: Promise,
    pub(super) epoch: Epoch,
    pub(super) basis_end: OpId,
    pub(super) applied: Applied,
    pub(super) replica_state: ReplicaState,
    /// The tree that holds the replica's data. Other trees named after the shard are incomplete or obsolete.
    pub(super) tree: TreeId,
    /// Items at or below this op id were received without notes, or their notes may have been purged.
    pub(super) floor: OpId,
    /// Tombstones up to this op id may have been missing from transferred files.
    pub(super) gc_floor: OpId,
}

impl HardState {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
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
        out.extend_from_slice(&self.tree.to_le_bytes());
        put_u64(&mut out, self.floor.version());
        put_u64(&mut out, self.gc_floor.version());
        out
    }

    pub(super) fn decode(bytes: &Bytes) -> std::result::Result<HardState, Expected> {
        let mut reader = Reader::new(bytes);
        if reader.u8("the format of a shard's state")? != FORMAT {
            return Err("a known format of a shard's state");
        }
        let promise = Promise {
            epoch: epoch(&mut reader)?,
            manager: StoreId(reader.u64("a store")?),
            nonce: reader.u64("a nonce")?,
        };
        let epoch = epoch(&mut reader)?;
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
        let tree = reader.u32("a tree")?;
        let (floor, gc_floor) = (reader.op("a floor")?, reader.op("a floor")?);
        reader.end()?;
        Ok(HardState { promise, epoch, basis_end, applied, replica_state, tree, floor, gc_floor })
    }

    /// Applies `record` to this state, ignoring its changes to the tail.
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
            Record::Rebuild => {
                *self = HardState {
                    promise: self.promise,
                    replica_state: ReplicaState::Rebuilding { until: OpId::MAX },
                    ..HardState::default()
                };
            }
            Record::ReplicaState(replica_state) => self.replica_state = *replica_state,
        }
    }

    /// Returns the state from which the core recovers, without the tail, which is read from the notes.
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
        let Some(bytes) = self.0.shard(shard)? else { return Ok(None) };
        HardState::decode(&bytes).map(Some).map_err(|expected| {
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

fn epoch(reader: &mut Reader<'_>) -> std::result::Result<Epoch, Expected> {
    Epoch::new(reader.u32("an epoch")?).ok_or("an epoch of 24 bits")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_comes_back_from_its_bytes() {
        let epoch = Epoch::new(7).unwrap();
        let row = HardState {
            promise: Promise { epoch, manager: StoreId(u64::MAX), nonce: 3 },
            epoch,
            basis_end: OpId::new(epoch, 4),
            applied: Applied { op: OpId::new(epoch, 9), digest: Digest(11), time: 12 },
            replica_state: ReplicaState::Rebuilding { until: OpId::MAX },
            tree: 5,
            floor: OpId::from_version(6),
            gc_floor: OpId::from_version(7),
        };
        let bytes = Bytes::from(row.encode());
        assert_eq!(HardState::decode(&bytes), Ok(row));
        for length in 0..bytes.len() {
            assert!(HardState::decode(&bytes.slice(..length)).is_err(), "{length}");
        }
    }
}
