//! Queues the commands for this node's replicas until their thread has processed all ready input.

use super::forward_batch::ForwardBatch;
use super::forward_codec::ForwardReply;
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
    pub(super) stripes: [Mutex<Stripe>; STRIPES],
}

#[derive(Default)]
pub(super) struct Stripe {
    /// Bounded by the number of connections and calls served concurrently.
    pub(super) waiting: Vec<Waiting>,
    /// The task that executes the queue once this thread has processed all ready input.
    pub(super) executor: Option<JoinHandle<()>>,
}

/// One connection's batch, and the channel for its replies, one per part.
pub(super) struct Waiting {
    /// The connection's gateway node.
    pub(super) from: StoreId,
    pub(super) asks: ForwardBatch,
    pub(super) until: Moment,
    pub(super) answers: oneshot::Sender<Answers>,
}

/// The replies to one connection's batch, and their wait times.
pub(super) struct Answers {
    /// One for each part.
    pub(super) all: Vec<ForwardReply>,
    /// When the commands that needed no disk read were executed, or `None` if none were.
    pub(super) executed_at: Option<Moment>,
    /// The time that the other commands spent on disk reads.
    pub(super) read_micros: u64,
}

impl Default for Batcher {
    fn default() -> Batcher {
        Batcher { stripes: std::array::from_fn(|_| Mutex::default()) }
    }
}

thread_local! {
    static STRIPE: Cell<Option<usize>> = const { Cell::new(None) };
}

pub(super) fn stripe() -> usize {
    static THREADS: AtomicUsize = AtomicUsize::new(0);
    STRIPE.get().unwrap_or_else(|| {
        let stripe = THREADS.fetch_add(1, Relaxed) % STRIPES;
        STRIPE.set(Some(stripe));
        stripe
    })
}
