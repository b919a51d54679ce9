//! Inputs and outputs of a replica.

use crate::jobs::{Job, JobDone};
use crate::wire::ShardMessage;
use kvorum_engine::{Sequence, Tree};
use kvorum_sync::{
    Alarm, Ask, Epoch, Holders, KeyState, Lane, Members, Membership, OpId, ReadScope, Refusal, ShortList,
    StepDown, StoreId, Token,
};

/// The token of an item that no caller waits for.
pub(super) const NO_TOKEN: Token = Token(u64::MAX);

/// An event for a replica to process.
#[derive(Debug)]
pub enum ReplicaInput {
    /// A message arrived from another member, which was identified in the connection's handshake.
    Message {
        /// The sender.
        from: StoreId,
        /// The message.
        message: ShardMessage,
    },
    /// Time has passed.
    Tick,
    /// Everything that the store wrote up to this sequence is durable.
    Durable(Sequence),
    /// The control plane nominated this store as the manager of a new epoch.
    Nominate {
        /// The epoch.
        epoch: Epoch,
        /// The epoch's member lists.
        membership: Membership,
    },
    /// The control plane's list of learners.
    Learners(Members),
    /// The connection to another node was established or lost.
    Peer {
        /// The other node's store.
        store: StoreId,
        /// Whether the store is reachable.
        reachable: bool,
    },
    /// A read is to be served by this follower, if possible.
    FollowerRead {
        /// The caller's token for the read.
        token: Token,
        /// The keys that the read accesses: hashes of tree keys ([`super::key_hash`]), or a range.
        what: ReadScope,
        /// Whether the read reports a write in flight as a label instead of waiting for it.
        labelled: bool,
    },
    /// A job has finished.
    JobDone(Box<JobDone>),
    /// This replica should give up leadership.
    StepDown(StepDown),
}

/// A message to send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Send {
    /// The recipient.
    pub to: StoreId,
    /// The connection to use.
    pub lane: Lane,
    /// The message.
    pub message: ShardMessage,
}

/// The result of the request that a token identifies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Done {
    /// The item and all its dependencies are committed, so the reply may be sent.
    Committed,
    /// The item was retracted and has definitely not been executed.
    Cancelled,
    /// This replica will never know the item's outcome.
    Unknown,
    /// Everything that the read observed is committed, so the reply may be sent.
    ReadReady,
    /// An item that the read observed is gone, or this replica is no longer the leader. Evaluate the read
    /// again.
    Again,
    /// The request was refused and has definitely not been executed.
    Refused(Refusal),
    /// The read may be served from [`super::ShardReplica::tree`]. Read each key at version `committed` if
    /// that is not zero, and otherwise at the applied index. If the entry found at `committed` has another
    /// version, forward the read to the leader. `pending` provides the label of a labelled read.
    ReadHere {
        /// The applied index to read at.
        applied: OpId,
        /// One state for each requested key.
        keys: ShortList<KeyState>,
    },
    /// The replicas that durably store the watched item.
    Held(Holders),
    /// The read must be forwarded to the leader.
    AtLeader(Option<StoreId>),
}

/// A report to the control plane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ControlReport {
    /// This replica has become the leader.
    Led {
        /// The epoch that it leads.
        epoch: Epoch,
    },
    /// This replica requests a nomination.
    Wants {
        /// The epoch that the new one must exceed.
        above: Epoch,
        /// The reason.
        why: Ask,
    },
    /// The leader is unreachable.
    LeaderMissing {
        /// The leader's epoch.
        epoch: Epoch,
        /// This replica's applied index.
        at: OpId,
    },
}

/// The output of a replica's steps, in order. The caller keeps and reuses it.
#[derive(Debug, Default)]
pub struct Outbox {
    /// The messages to send.
    pub sends: Vec<Send>,
    /// The results of completed requests.
    pub done: Vec<(Token, Done)>,
    /// Blocking disk work, whose results are passed back as [`ReplicaInput::JobDone`]. For a job that cannot
    /// be run now, pass back the result of [`Job::refuse`].
    pub jobs: Vec<Job>,
    /// The reports for the control plane.
    pub reports: Vec<ControlReport>,
    /// The alarms for the operator.
    pub alarms: Vec<Alarm>,
    /// The sequence up to which the caller must make the log durable soon, and then send
    /// [`ReplicaInput::Durable`].
    pub written: Option<Sequence>,
    /// There is capacity for proposals again.
    pub capacity: bool,
    /// The new applied index, if it advanced.
    pub visible: Option<OpId>,
    /// Whether the replica became the leader in this step.
    pub led: bool,
    /// Whether the replica was deposed. Callers that wait for its items get their results later.
    pub deposed: bool,
    /// The tree that holds the replica's data from now on, if it was replaced.
    pub tree: Option<Tree>,
    /// Set if the replica refused an epoch that lacks committed writes. Contains the op id of the last such
    /// write.
    pub forgotten: Option<OpId>,
    /// Set if the store rejected a record. The replica is halted, as if it had crashed, until it is reopened.
    pub halted: Option<kvorum_engine::Error>,
}

impl Outbox {
    /// Returns whether the outbox contains no work for the caller.
    pub fn is_empty(&self) -> bool {
        self.sends.is_empty()
            && self.done.is_empty()
            && self.jobs.is_empty()
            && self.reports.is_empty()
            && self.alarms.is_empty()
            && self.written.is_none()
            && self.forgotten.is_none()
            && self.halted.is_none()
    }

    pub(super) fn must_be_durable(&mut self, sequence: Sequence) {
        self.written = self.written.max(Some(sequence));
    }
}
