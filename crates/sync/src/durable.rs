//! The durable state of a member, and the records that change it.

use std::collections::BTreeMap;

use crate::item::Item;
use crate::types::{Applied, Epoch, OpId, Promise, ReplicaState};

/// A change to the durable state. The driver stores each record **atomically** (one engine batch, one log
/// record) and in the order given, together with the changes to the tree that the record implies.
/// [`Durable::apply`] defines the exact meaning of each record.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Record {
    /// Stores the item's values at `version = op`, and its log entry in the same engine batch. If transferred
    /// files have raised the tree's GC watermark above the applied index and the item is at or below that
    /// watermark, only the log entry is stored, because the files brought the values.
    Item(Item),
    /// Stores the replica's promise to follow the highest epoch that it has seen and to ignore lower ones,
    /// like a Raft vote.
    Promise(Promise),
    /// Enters a new epoch, and atomically replaces the replica's recent items with those that the epoch
    /// starts with.
    Adopt(Box<Adoption>),
    /// Stores the applied index. Once this record is durable, the stored log entries (notes) at or below the
    /// index may be released and the GC watermarks may be raised.
    Applied(Applied),
    /// Drops the tree's content, the log, the applied index and the adopted epoch, but keeps the promise to
    /// ignore lower epochs. The member then counts in no majority.
    Rebuild,
    /// Stores that the member counts in majorities again, or the op id that it must reach before it does.
    ReplicaState(ReplicaState),
}

/// The content of [`Record::Adopt`]. Within the one batch, the retracts come before the puts.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Adoption {
    /// The promise to follow the leader of the epoch that this record enters.
    pub promise: Promise,
    /// Local items that are not part of the new epoch. The driver removes exactly the versions that they
    /// wrote, using the keys listed in their log entries.
    pub retract: Vec<OpId>,
    /// The items to add, whose values were fetched into the staging buffer. The driver stores their values
    /// and log entries.
    pub put: Vec<Item>,
    /// The new applied index, which is never below the old one.
    pub applied: Applied,
    /// The op id of the last item that the new epoch inherits from earlier epochs.
    pub basis_end: OpId,
    /// Whether the member counts in majorities after the adoption.
    pub replica_state: ReplicaState,
}

/// The durable state of a member, which the driver reads at startup for [`crate::Replica::recover`] from the
/// stored hard state and the log entries above the applied index. A new store has the default value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Durable {
    /// The replica's latest promise to follow an epoch and ignore lower ones, like a Raft vote (`pre_epoch`
    /// in the published algorithm).
    pub promise: Promise,
    /// The adopted epoch.
    pub epoch: Epoch,
    /// The op id of the last item that the adopted epoch inherited from earlier epochs.
    pub basis_end: OpId,
    /// The applied index.
    pub applied: Applied,
    /// The items above the applied index.
    pub tail: BTreeMap<OpId, Item>,
    /// Whether the member counts in majorities.
    pub replica_state: ReplicaState,
}

impl Durable {
    /// Applies `record` to this state. This function defines the meaning of each record.
    pub fn apply(&mut self, record: &Record) {
        match record {
            Record::Item(item) => {
                self.tail.insert(item.op, item.clone());
            }
            Record::Promise(promise) => self.promise = *promise,
            Record::Adopt(adoption) => self.adopt(adoption),
            Record::Applied(applied) => self.advance(*applied),
            Record::Rebuild => {
                let promise = self.promise;
                *self = Durable {
                    promise,
                    replica_state: ReplicaState::Rebuilding { until: OpId::MAX },
                    ..Durable::default()
                };
            }
            Record::ReplicaState(replica_state) => self.replica_state = *replica_state,
        }
    }

    /// Enters a new epoch: takes over its promise and applied index, removes the items that it retracts, and adds
    /// the ones that it brings.
    fn adopt(&mut self, adoption: &Adoption) {
        self.promise = adoption.promise;
        self.epoch = adoption.promise.epoch;
        self.basis_end = adoption.basis_end;
        self.replica_state = adoption.replica_state;

        for op in &adoption.retract {
            self.tail.remove(op);
        }
        for item in &adoption.put {
            self.tail.insert(item.op, item.clone());
        }

        self.advance(adoption.applied);
    }

    fn advance(&mut self, applied: Applied) {
        self.applied = applied;
        self.tail = self.tail.split_off(&applied.op);
        self.tail.remove(&applied.op);
    }
}
