//! Replies that depend on writes that are not durable yet. One thread writes and syncs the log for
//! all of them, and releases them group by group: while it syncs one group, the next one gathers.

use super::ReplicaResponse;
use kvorum_engine::{Durability, Sequence, Store};
use kvorum_sync::{Lane, StoreId};
use parking_lot::{Condvar, Mutex};

/// The maximum number of pending replies. This is far more than the coordinators of all nodes can be waiting
/// for.
const PENDING_MAX: usize = 256 << 10;

/// A reply, and the log sequence that must be durable before it is sent.
#[derive(Debug)]
pub(super) struct PendingReply {
    pub(super) sequence: Sequence,
    pub(super) durability: Durability,
    /// The id that the coordinating node gave the request that this reply belongs to.
    pub(super) number: u64,
    /// The coordinator's node and the connection to reply on, or `None` if this node is the coordinator.
    pub(super) to: Option<(StoreId, Lane)>,
    pub(super) answer: ReplicaResponse,
}

/// The queue of a node's replies that wait for their writes to become durable.
#[derive(Default)]
pub(super) struct DurableReplies {
    state: Mutex<State>,
    wanted: Condvar,
}

#[derive(Default)]
struct State {
    durable_replies: Vec<PendingReply>,
    /// Whether a commit has been requested for the pending replies.
    wanted: bool,
    stopped: bool,
}

impl DurableReplies {
    /// Queues a reply until it may be sent. Returns it as an error if the queue is full or stopped.
    pub(super) fn put(&self, reply: PendingReply) -> Result<(), PendingReply> {
        let mut state = self.state.lock();
        if state.durable_replies.len() >= PENDING_MAX || state.stopped {
            return Err(reply);
        }
        state.durable_replies.push(reply);
        Ok(())
    }

    /// Asks the commit thread to make the writes of all queued replies durable. Called at the end of a batch
    /// of requests.
    pub(super) fn flush(&self) {
        let mut state = self.state.lock();
        if state.durable_replies.is_empty() || state.wanted {
            return;
        }

        state.wanted = true;
        drop(state);
        self.wanted.notify_one();
    }

    /// Makes [`DurableReplies::run`] return.
    pub(super) fn stop(&self) {
        self.state.lock().stopped = true;
        self.wanted.notify_all();
    }

    /// Commits the writes that pending replies depend on, until stopped. `tell` receives the replies of each
    /// group, and a flag that is true if they may be sent and false if the log has failed.
    pub(super) fn run(&self, store: &Store, tell: &mut dyn FnMut(Vec<PendingReply>, bool)) {
        while let Some((sequence, durability)) = self.next() {
            // If the log has failed, every reply that depends on a write that is not yet durable fails.
            let failed = store.commit_at(sequence, durability).wait().is_err();
            let (done, lost) =
                self.take(|reply| store.acknowledged(reply.durability) >= reply.sequence, failed);

            if !done.is_empty() {
                tell(done, true);
            }
            if !lost.is_empty() {
                tell(lost, false);
            }
        }
    }

    /// Waits until a commit is requested for the queued replies, and returns the log sequence to commit and
    /// its durability class. Returns `None` once stopped.
    fn next(&self) -> Option<(Sequence, Durability)> {
        let mut state = self.state.lock();
        loop {
            if state.stopped {
                return None;
            }
            if std::mem::take(&mut state.wanted)
                && let Some(first) = state.durable_replies.first()
            {
                // One commit serves the class of the oldest reply. Replies that it leaves pending get the next one.
                let durability = first.durability;
                let of_class = state.durable_replies.iter().filter(|reply| reply.durability == durability);
                return Some((of_class.map(|reply| reply.sequence).max().unwrap_or_default(), durability));
            }
            self.wanted.wait(&mut state);
        }
    }

    /// Removes and returns two lists of replies: those whose writes are durable (`is_done`), and those that are lost,
    /// which are all the others if the log has `failed`. Requests another commit if any replies remain.
    fn take(
        &self,
        is_done: impl Fn(&PendingReply) -> bool,
        failed: bool,
    ) -> (Vec<PendingReply>, Vec<PendingReply>) {
        let mut state = self.state.lock();
        let (done, remaining): (Vec<_>, Vec<_>) =
            std::mem::take(&mut state.durable_replies).into_iter().partition(is_done);
        if failed {
            return (done, remaining);
        }

        state.wanted |= !remaining.is_empty();
        state.durable_replies = remaining;
        (done, Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_catalog::testing::store_on;
    use kvorum_engine::fs::sim::{Fault, Operation, SimFs};
    use kvorum_engine::{Attributes, Batch, Tree, TreeSettings};

    fn open(fs: &SimFs) -> (Store, Tree) {
        store_on(fs, TreeSettings::newest_only())
    }

    fn write(store: &Store, tree: &Tree, number: u64, durability: Durability) -> PendingReply {
        let mut batch = Batch::new();
        batch.put(tree, b"k", number, b"v", Attributes::default());
        let sequence = store.write(&batch, durability).unwrap().sequence();
        PendingReply { sequence, durability, number, to: None, answer: ReplicaResponse::PlacementMismatch }
    }

    /// Returns the request numbers of each released group, and whether its replies could be sent.
    fn run(
        durable_replies: &DurableReplies,
        store: &Store,
        groups: usize,
        mut more: impl FnMut(),
    ) -> Vec<(Vec<u64>, bool)> {
        let mut told = Vec::new();
        durable_replies.flush();
        durable_replies.run(store, &mut |replies, well| {
            told.push((replies.iter().map(|reply| reply.number).collect(), well));
            more();
            if told.len() == groups {
                durable_replies.stop();
            }
        });
        told
    }

    #[test]
    fn the_replies_of_a_batch_are_released_together_when_it_is_durable() {
        let (store, tree) = open(&SimFs::new(1));
        let durable_replies = DurableReplies::default();
        for number in [1, 2] {
            durable_replies.put(write(&store, &tree, number, Durability::Synced)).unwrap();
        }
        let mut later = Some(3);
        let told = run(&durable_replies, &store, 2, || {
            assert!(store.synced() >= store.visible());
            if let Some(number) = later.take() {
                durable_replies.put(write(&store, &tree, number, Durability::Synced)).unwrap();
                durable_replies.flush();
            }
        });
        assert_eq!(told, [(vec![1, 2], true), (vec![3], true)]);
    }

    #[test]
    fn each_reply_waits_for_its_own_durability_class() {
        let (store, tree) = open(&SimFs::new(2));
        let durable_replies = DurableReplies::default();
        durable_replies.put(write(&store, &tree, 1, Durability::Written)).unwrap();
        durable_replies.put(write(&store, &tree, 2, Durability::Written)).unwrap();
        let told = run(&durable_replies, &store, 1, || assert!(store.synced() < store.visible()));
        assert_eq!(told, [(vec![1, 2], true)]);
        let durable_replies = DurableReplies::default();
        let (first, second) =
            (write(&store, &tree, 3, Durability::Written), write(&store, &tree, 4, Durability::Synced));
        durable_replies.put(first).unwrap();
        durable_replies.put(second).unwrap();
        // The second reply needs a sync, so it may or may not be released together with the first.
        let told = run(&durable_replies, &store, 1, || {});
        assert!(told[0].0.starts_with(&[3]) && told[0].1);
    }

    #[test]
    fn a_failed_log_fails_all_replies_that_depend_on_it() {
        let fs = SimFs::new(3);
        let (store, tree) = open(&fs);
        fs.inject(Fault::once(Operation::Sync, "wal"));
        let durable_replies = DurableReplies::default();
        durable_replies.put(write(&store, &tree, 1, Durability::Synced)).unwrap();
        durable_replies.put(write(&store, &tree, 2, Durability::Synced)).unwrap();
        assert_eq!(run(&durable_replies, &store, 1, || {}), [(vec![1, 2], false)]);
    }

    #[test]
    fn no_reply_is_queued_after_stopping() {
        let (store, tree) = open(&SimFs::new(4));
        let durable_replies = DurableReplies::default();
        durable_replies.stop();
        assert!(durable_replies.put(write(&store, &tree, 1, Durability::Synced)).is_err());
        durable_replies.run(&store, &mut |_, _| panic!("nothing rests"));
    }
}
