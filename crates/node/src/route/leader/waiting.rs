//! Queues the commands for this node's replicas until their thread has processed all ready input.

use crate::route::wire::forward_batch::ForwardBatch;
use crate::route::wire::forward_codec::ForwardReply;
use kvorum_catalog::ShardId;
use kvorum_replica::Group;
use kvorum_sync::{KeyHash, KeyState, Moment, OpId, ShortList, StoreId};
use parking_lot::Mutex;
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

/// The number of independent per-thread queues.
const STRIPES: usize = 64;

/// The queued commands of each thread.
pub(crate) struct Batcher {
    pub(crate) stripes: [Mutex<Stripe>; STRIPES],
}

#[derive(Default)]
pub(crate) struct Stripe {
    /// The command batches that wait to be executed. Their number is bounded by the connections and calls
    /// served concurrently.
    pub(crate) waiting: Vec<QueuedBatch>,
    /// The task that executes the queue once this thread has processed all ready input.
    pub(crate) executor: Option<JoinHandle<()>>,
    /// The questions to the leaders of groups that follower reads can still join.
    pub(crate) inquiries: Vec<(ShardId, mpsc::Sender<JoinedRead>)>,
}

/// A follower read that waits for the answer to another connection's question to the leader.
pub(crate) struct JoinedRead {
    pub(crate) keys: Vec<KeyHash>,
    pub(crate) answer: oneshot::Sender<Arc<KeyStates>>,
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
    pub(crate) fn of(&self, key: KeyHash) -> Option<KeyState> {
        self.states.as_slice().get(self.keys.binary_search(&key).ok()?).copied()
    }
}

/// One connection's batch, and the channel for its replies, one per group.
pub(crate) struct QueuedBatch {
    /// The connection's gateway node.
    pub(crate) from: StoreId,
    pub(crate) asks: ForwardBatch,
    pub(crate) until: Moment,
    pub(crate) answers: oneshot::Sender<BatchReplies>,
}

/// The replies to one connection's batch, and their wait times.
pub(crate) struct BatchReplies {
    /// One reply for each group's commands in the batch.
    pub(crate) all: Vec<ForwardReply>,
    /// When the commands that needed no disk read were executed, or `None` if none were.
    pub(crate) executed_at: Option<Moment>,
    /// The time that the batch's commands spent waiting for disk reads, in microseconds.
    pub(crate) read_micros: u64,
}

impl Default for Batcher {
    fn default() -> Batcher {
        Batcher { stripes: std::array::from_fn(|_| Mutex::default()) }
    }
}

thread_local! {
    static STRIPE: Cell<Option<usize>> = const { Cell::new(None) };
}

pub(crate) fn stripe() -> usize {
    static THREADS: AtomicUsize = AtomicUsize::new(0);
    STRIPE.get().unwrap_or_else(|| {
        let stripe = THREADS.fetch_add(1, Relaxed) % STRIPES;
        STRIPE.set(Some(stripe));
        stripe
    })
}
