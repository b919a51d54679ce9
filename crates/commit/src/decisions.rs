//! The identity and the outcome of a batch. `S` identifies a shard, and `R` is the content of a stored record.

use crate::locks::GrantId;
use kvorum_sync::{Moment, OpId};

/// How long a leader keeps a decision record that the coordinator has not told it to forget. A forgotten batch
/// looks aborted, so a coordinator may trust that answer only within this time of sending its decision.
pub const DECISION_KEPT_MICROS: u64 = 10_000_000;

/// Identifies a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BatchId<S> {
    /// The shard that stores the decision record.
    pub home: S,
    /// The batch's lock in the group of that shard.
    pub grant: GrantId,
}

/// The outcome of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The batch has taken effect.
    Committed,
    /// The batch will never take effect.
    Aborted,
    /// The outcome is not known.
    Unknown,
}

/// The decision record of a batch. An aborted batch has none.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Decision<S, R> {
    /// The number under which the record is stored in its shard. Numbers are reused, so that records leave few
    /// tombstones.
    pub slot: u16,
    /// The batch.
    pub batch: BatchId<S>,
    /// The record, which names the groups that have prepared the batch and their locks.
    pub content: R,
    /// The item that stores the record, until it is committed.
    pub pending: Option<OpId>,
    /// When this leader proposed or found the record.
    pub since: Moment,
}
