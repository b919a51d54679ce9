//! Per-thread batching of replica outputs. A batch covers one received frame, one group commit, or the
//! commands that were ready. Messages to other nodes are sent at the end of the batch, in one frame per lane,
//! and then local waiters are woken.

use super::Cluster;
use super::group_commit::CommitLeader;
use kvorum_catalog::ShardId;
use kvorum_engine::Sequence;
use kvorum_replica::{Done, Send, wire};
use kvorum_sync::{Lane, Message, StoreId, Token};
use kvorum_transport::{Channel, gather, own_lane};
use std::cell::RefCell;
use std::mem::discriminant;
use std::sync::Arc;
use tokio::runtime::Handle;

/// A frame is sent early once it reaches this size.
const FRAME_BYTES: usize = 256 << 10;

/// The outputs of replicas, such as messages to other nodes, that a thread collects in order to process them
/// together.
struct Outbound {
    /// The node whose replicas produced the outputs. Tests run several nodes on one thread.
    me: StoreId,
    /// Whether this thread carries data and commands, see [`Cluster::with_outbound_data`].
    with_data: bool,
    frames: Vec<Frame>,
    written: Vec<(ShardId, Sequence)>,
    done: Vec<(Token, Done)>,
    /// Whether a replica regained capacity, made more writes visible, or gained or lost leadership.
    moved: bool,
}

struct Frame {
    to: StoreId,
    lane: Lane,
    bytes: Vec<u8>,
}

thread_local! {
    static BATCH: RefCell<Option<Outbound>> = const { RefCell::new(None) };
}

/// Flushes the batch on drop, so that it also ends on a panic.
struct FlushGuard<'c>(&'c Arc<Cluster>);

impl Drop for FlushGuard<'_> {
    fn drop(&mut self) {
        if let Some(batch) = BATCH.take() {
            self.0.flush_outbound(batch);
        }
    }
}

impl Cluster {
    /// Runs `work` in this thread's current batch, or in a new one if there is none. `work` must not block.
    pub(crate) fn with_outbound<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> T {
        self.in_outbound_batch(false, work)
    }

    /// Like [`Cluster::with_outbound`], for a thread that executes commands and handles replicated data.
    /// Small messages use the peer connection for data (the data lane) instead of waking another thread, and
    /// this thread syncs the log afterwards, provided that syncs are fast.
    pub(crate) fn with_outbound_data<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> T {
        self.in_outbound_batch(true, work)
    }

    /// Runs `work` while this thread collects the outputs of replicas. If the thread had no batch yet, begins one with
    /// `with_data`, and processes the outputs when `work` ends.
    fn in_outbound_batch<T>(self: &Arc<Self>, with_data: bool, work: impl FnOnce() -> T) -> T {
        let is_outermost = BATCH.with_borrow_mut(|batch| {
            let is_outermost = batch.is_none();
            if is_outermost {
                *batch = Some(Outbound::new(self.me, with_data));
            }
            is_outermost
        });

        let _flush_guard = is_outermost.then(|| FlushGuard(self));
        work()
    }

    /// Adds a replica's outputs to this thread's current batch, or processes them immediately if there is
    /// none. These are its messages, the sequence of a log record that needs a sync, and the results for waiting
    /// requests. `moved` says that it has regained capacity, made more writes visible, or gained or lost leadership.
    pub(super) fn batch_outputs(
        self: &Arc<Self>,
        shard: ShardId,
        sends: &[Send],
        written: Option<Sequence>,
        done: Vec<(Token, Done)>,
        moved: bool,
    ) {
        if sends.is_empty() && written.is_none() && done.is_empty() && !moved {
            return;
        }

        self.with_outbound(|| {
            BATCH.with_borrow_mut(|batch| {
                // The thread's batch may belong to another node, whose outputs must not be mixed with these.
                let mut separate_batch = None;
                let batch = match batch {
                    Some(batch) if batch.me == self.me => batch,
                    _ => separate_batch.insert(Outbound::new(self.me, false)),
                };

                batch.send(self, shard, sends);
                batch.written.extend(written.map(|sequence| (shard, sequence)));
                batch.done.extend(done);
                batch.moved |= moved;

                if let Some(separate_batch) = separate_batch {
                    self.flush_outbound(separate_batch);
                }
            });
        });
    }

    /// Processes the collected outputs of replicas: sends their messages, arranges the sync of their log records, and
    /// wakes the requests that wait for them.
    fn flush_outbound(self: &Arc<Self>, batch: Outbound) {
        // Send first, because other nodes are waiting for the frames.
        for frame in batch.frames {
            self.send_frame(frame);
        }

        // A thread that handles data may sync the log itself. Any other leaves that to the log thread.
        if batch.with_data {
            if let Some(commit_leader) = self.group_commit.wrote_and_may_sync(&batch.written) {
                self.sync_soon(commit_leader);
            }
        } else {
            self.group_commit.wrote(&batch.written);
        }

        for (token, done) in batch.done {
            self.completions.complete(token, done);
        }
        if batch.moved {
            self.signals.moved.notify_waiters();
        }
    }

    /// Syncs the log on this thread after its other ready tasks have run, so that their writes join the same
    /// group. The task repeats this for as long as it remains the commit leader, the one thread that syncs for all.
    fn sync_soon(self: &Arc<Self>, commit_leader: CommitLeader) {
        // Outside an async runtime, return and drop `commit_leader`, which passes the duty to sync to the
        // dedicated log thread.
        let Ok(runtime) = Handle::try_current() else { return };

        let cluster = Arc::clone(self);
        runtime.spawn(async move {
            let mut commit_leader = Some(commit_leader);
            while let Some(leader) = commit_leader {
                gather(|| cluster.store.visible()).await;

                // While `gather` was yielding, the tasks that write to peer connections were collecting
                // messages too. Yield once more to let them send first, so that the followers sync in
                // parallel with this node.
                tokio::task::yield_now().await;
                commit_leader = leader.lead(&cluster.store, &mut |committed| cluster.committed(&committed));
            }
        });
    }

    /// Sends a frame. A failure is treated as packet loss, which the protocol handles by retransmitting.
    fn send_frame(&self, Frame { to, lane, bytes }: Frame) {
        let _ = self.transport.send(to, lane, Channel::Shard, bytes.into());
    }
}

impl Outbound {
    fn new(me: StoreId, with_data: bool) -> Outbound {
        Outbound { me, with_data, frames: Vec::new(), written: Vec::new(), done: Vec::new(), moved: false }
    }

    /// Encodes the messages into the frames for their nodes, and sends the frames that have become full.
    fn send(&mut self, cluster: &Cluster, shard: ShardId, sends: &[Send]) {
        // The previous message, the index of its frame, and its position in that frame.
        let mut previous: Option<(&Send, usize, std::ops::Range<usize>)> = None;
        for send in sends {
            cluster.exchanges.note_message(shard, &send.message.message);

            let frame_index = self.frame(send.to, self.lane(shard, send));
            let already_encoded = previous.take().filter(|(before, _, _)| is_same_write(before, send));
            let range = match already_encoded {
                // All followers get the same write, so encode it only once.
                Some((_, from, range)) => self.copy(from, range, frame_index),
                None => {
                    let Some(frame) = self.frames.get_mut(frame_index) else { return };
                    let start = frame.bytes.len();
                    wire::push(shard, &send.message, &mut frame.bytes);
                    start..frame.bytes.len()
                }
            };
            previous = Some((send, frame_index, range));

            if self.frames.get(frame_index).is_some_and(|frame| frame.bytes.len() >= FRAME_BYTES) {
                cluster.send_frame(self.frames.remove(frame_index));
                // The encoded message has left with its frame, so it cannot be copied any more.
                previous = None;
            }
        }
    }

    /// Returns the peer connection (lane) for a message. Acknowledgements and read confirmation rounds share
    /// the data lane, where they need no separate wakeup. Rounds that a timer repeats, and the replies to
    /// them, use the control lane, which is never congested.
    fn lane(&self, shard: ShardId, send: &Send) -> Lane {
        match (send.lane, &send.message.message) {
            (Lane::Control, Message::Ack { .. }) => data_lane(shard),
            (Lane::Control, Message::Ping { .. } | Message::Pong { .. }) if self.with_data => {
                data_lane(shard)
            }
            (Lane::Data(_), _) => own_lane().unwrap_or(send.lane),
            (Lane::Control | Lane::Bulk, _) => send.lane,
        }
    }

    /// Returns the index of the frame for a node, creating it if needed. All data that a batch sends to one
    /// node uses the lane of the first message.
    fn frame(&mut self, to: StoreId, lane: Lane) -> usize {
        let fits = |frame: &Frame| frame.to == to && discriminant(&frame.lane) == discriminant(&lane);
        if let Some(index) = self.frames.iter().position(fits) {
            return index;
        }

        self.frames.push(Frame { to, lane, bytes: Vec::new() });
        self.frames.len() - 1
    }

    /// Appends `range` of the frame `from` to the frame `to`, and returns its position there.
    fn copy(&mut self, from: usize, range: std::ops::Range<usize>, to: usize) -> std::ops::Range<usize> {
        let Ok([source, frame]) = self.frames.get_disjoint_mut([from, to]) else { return range };

        let encoded = source.bytes.get(range).expect("the message was encoded into this frame");
        let start = frame.bytes.len();
        frame.bytes.extend_from_slice(encoded);
        start..frame.bytes.len()
    }
}

/// Returns the peer connection (lane) for latency-sensitive messages of a replica group. This thread's own
/// lane is preferred, because the replies then arrive on this thread too.
pub(crate) fn data_lane(shard: ShardId) -> Lane {
    // A thread without a peer connection (lane) of its own spreads the replica groups over the data lanes.
    own_lane().unwrap_or(Lane::Data((shard.index % 64) as u8))
}

/// Returns whether two sends of one step carry the same write to different followers.
fn is_same_write(one: &Send, other: &Send) -> bool {
    let (
        Message::Write { item, commit_index, .. },
        Message::Write { item: other_item, commit_index: other_commit_index, .. },
    ) = (&one.message.message, &other.message.message)
    else {
        return false;
    };

    // Comparing op ids (epoch and serial number) suffices, because one is never reused for another log entry.
    let is_same_item = item.op == other_item.op && commit_index == other_commit_index && one.to != other.to;
    let payload = &one.message.payload;
    let other_payload = &other.message.payload;
    is_same_item
        && std::ptr::eq(payload.as_ptr(), other_payload.as_ptr())
        && payload.len() == other_payload.len()
}
