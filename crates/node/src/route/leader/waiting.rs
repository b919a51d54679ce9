//! Queues the commands for this node's replicas until their thread has processed all ready input.

use super::cancellations::Cancellations;
use crate::route::calls::closed::ClosedCalls;
use crate::route::calls::slots::CallSlots;
use crate::route::gateway::retry::RetryReason;
use crate::route::gatherer::Gatherer;
use crate::route::wire::forward_batch::ForwardBatch;
use crate::route::wire::forward_codec::ForwardReply;
use bytes::Bytes;
use kvorum_catalog::{NamespaceId, ShardId};
use kvorum_execute::leader::Ops;
use kvorum_replica::Group;
use kvorum_sync::{Epoch, KeyHash, KeyState, Moment, OpId, ShortList, StoreId};
use std::sync::Arc;
use std::time::Duration;

/// The queued commands of each thread.
#[derive(Default)]
pub(crate) struct Batcher {
    /// The commands for this node's replicas.
    pub(crate) commands: Gatherer<(), QueuedBatch, BatchReplies>,
    /// The questions of follower reads to the leaders of their groups.
    pub(crate) inquiries: Gatherer<(NamespaceId, ShardId), Vec<KeyHash>, Arc<KeyStates>>,
    /// The confirmations of string reads at a leader, with the uncommitted entries that each has read.
    pub(crate) read_rounds: Gatherer<(NamespaceId, ShardId, (Epoch, u64)), Ops, ()>,
    /// The short commands that share a message to a leader.
    pub(crate) messages: Gatherer<Destination, SharedCommands, SharedOutcome>,
    pub(crate) slots: CallSlots,
    pub(super) closed: ClosedCalls,
    pub(super) cancellations: Cancellations,
}

/// The leader's report on the writes of some keys after a follower's applied index.
pub(crate) struct KeyStates {
    pub(crate) group: Group,
    pub(crate) applied: OpId,
    /// The keys in ascending order, which is also the order of `states`.
    pub(crate) keys: Vec<KeyHash>,
    pub(crate) states: ShortList<KeyState>,
}

impl KeyStates {
    /// Returns the state of a key, or `None` if the leader was not asked about it.
    pub(crate) fn of(&self, key: KeyHash) -> Option<KeyState> {
        let index = self.keys.binary_search(&key).ok()?;
        self.states.as_slice().get(index).copied()
    }
}

/// The leader and the group to which a message goes. Reads travel apart from writes, so that they wait for no commit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Destination {
    pub(crate) leader: StoreId,
    pub(crate) shard: ShardId,
    pub(crate) writes: bool,
}

/// One connection's part of a shared message.
pub(crate) struct SharedCommands {
    pub(crate) encoded: Bytes,
    pub(crate) count: usize,
    /// Whether the commands form one list with those of other connections.
    pub(crate) is_joined: bool,
}

/// One connection's part of the outcome of a shared message.
pub(crate) struct SharedOutcome {
    pub(crate) tried: Result<ForwardReply, RetryReason>,
    /// Whether the reply was lost, so that the call had to be closed.
    pub(crate) was_lost: bool,
}

/// One connection's batch of commands.
pub(crate) struct QueuedBatch {
    /// The connection's gateway node.
    pub(crate) from: StoreId,
    pub(crate) asks: ForwardBatch,
    pub(crate) until: Moment,
}

/// The replies to one connection's batch, and their wait times.
pub(crate) struct BatchReplies {
    /// One reply for each group's commands in the batch.
    pub(crate) all: Vec<ForwardReply>,
    /// When the commands that needed no disk read were executed, or `None` if none were.
    pub(crate) executed_at: Option<Moment>,
    /// The time that the batch's commands spent waiting for disk reads, in microseconds.
    pub(crate) read_micros: u64,
    /// The longest pause that the store asks of any of the batch's writers.
    pub(super) pause: Duration,
}
