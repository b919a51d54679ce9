//! Queues the commands for this node's replicas until their thread has processed all ready input.

use crate::route::wire::forward_batch::ForwardBatch;
use crate::route::wire::forward_codec::ForwardReply;
use kvorum_sync::{Moment, StoreId};
use parking_lot::Mutex;
use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tokio::sync::oneshot;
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
