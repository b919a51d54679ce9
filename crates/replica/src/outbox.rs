//! Inputs and outputs of a replica.

use crate::group::Trees;
use crate::jobs::{Job, JobDone};
use crate::wire::ShardMessage;
use kvorum_engine::Sequence;
use kvorum_sync::{
    Alarm, Ask, Epoch, Holders, KeyState, Lane, Members, Membership, OpId, ReadScope, Refusal, ShortList,
    StepDown, StoreId, Token,
};

/// The token of a log entry whose outcome no caller waits for.
pub(super) const NO_TOKEN: Token = Token(u64::MAX);

/// An event for a replica to process.
#[derive(Debug)]
pub enum ReplicaInput {
    /// A message arrived from another member, which was identified in the connection's handshake.
    Message {
        /// The group member that sent the message.
        from: StoreId,
        /// The replication message, with its payload.
        message: ShardMessage,
    },
    /// Time has passed.
    Tick,
    /// Everything that the store wrote up to this position in its write-ahead log is durable.
    Durable(Sequence),
    /// The control plane chose this store as the manager (leader-elect) of a new epoch.
    Nominate {
        /// The new epoch (leader term) that this replica is to lead.
        epoch: Epoch,
        /// The group's member lists before and in the new epoch.
        membership: Membership,
    },
    /// The control plane's list of learners.
    Learners(Members),
    /// The connection to another node was established or lost.
    Peer {
        /// The store id of the node to which the connection was established or lost.
        store: StoreId,
        /// Whether this node now has a connection to the other node.
        reachable: bool,
    },
    /// See [`kvorum_sync::Input::PieceArriving`].
    PieceArriving {
        /// The node that is sending the piece.
        from: StoreId,
    },
    /// A read is to be served by this follower, if possible.
    FollowerRead {
        /// The caller's token for the read.
        token: Token,
        /// The keys that the read accesses: hashes of tree keys ([`super::key_hash`]), or a range.
        what: ReadScope,
        /// Whether this is a labelled read (`GETV`), which reports that a write of the key is in flight
        /// instead of waiting for that write.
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
    /// The store of the replica to which the message is sent.
    pub to: StoreId,
    /// The connection on which to send the message.
    pub lane: Lane,
    /// The replication message, with its payload.
    pub message: ShardMessage,
}

/// The result of the request that a token identifies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Done {
    /// The item and all its dependencies are committed, so the reply may be sent.
    Committed,
    /// The log entry was rolled back, so its writes have definitely not taken effect.
    Cancelled,
    /// This replica will never know the item's outcome.
    Unknown,
    /// Everything that the read observed is committed, so the reply may be sent.
    ReadReady,
    /// A log entry that the read observed was rolled back, or this replica is no longer the leader. Evaluate
    /// the read again.
    Again,
    /// The request was refused and has definitely not been executed.
    Refused(Refusal),
    /// The follower read may be served from [`super::ShardReplica::trees`]. Read each key at the version in
    /// its `KeyState::committed` if that is not zero, and otherwise at the applied index. If the entry found
    /// at `committed` has another version, forward the read to the leader. A labelled read (`GETV`) reports
    /// the write in flight from `KeyState::pending`.
    ReadHere {
        /// The applied index to read at.
        applied: OpId,
        /// For each key of the follower read, its committed and in-flight writes that this follower has not
        /// applied yet.
        keys: ShortList<KeyState>,
    },
    /// The result of a wait for acknowledgements: the replicas that durably store the log item in question.
    Held(Holders),
    /// The read must be forwarded to the leader.
    AtLeader(Option<StoreId>),
}

/// A report to the control plane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ControlReport {
    /// This replica has become the leader.
    Led {
        /// The epoch (leader term) that this replica now leads.
        epoch: Epoch,
    },
    /// This replica asks the control plane to nominate a leader for a new epoch.
    Wants {
        /// The epoch (leader term) that the requested new epoch must exceed.
        above: Epoch,
        /// The reason why the replica asks for a new epoch.
        why: Ask,
    },
    /// The leader is unreachable.
    LeaderMissing {
        /// The epoch of the unreachable leader.
        epoch: Epoch,
        /// This replica's applied index.
        at: OpId,
    },
    /// The group is sealed for a split or merge, and this replica has durably applied its whole log.
    Sealed {
        /// The epoch (leader term) in which this replica has applied the group's whole log.
        epoch: Epoch,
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
    /// The sequence up to which the caller must sync the write-ahead log soon, and then send
    /// [`ReplicaInput::Durable`].
    pub written: Option<Sequence>,
    /// Whether refused proposals may be retried, because the leader has capacity again or no longer blocks
    /// writes.
    pub capacity: bool,
    /// Whether a lock of a transaction across groups has been released or narrowed.
    pub unlocked: bool,
    /// The new applied index, if it advanced.
    pub visible: Option<OpId>,
    /// Whether the replica became the leader in this step.
    pub led: bool,
    /// Whether the replica was deposed. Callers that wait for its items get their results later.
    pub deposed: bool,
    /// The trees that hold the replica's data from now on, if they were replaced.
    pub trees: Option<Trees>,
    /// Set if the replica refused an epoch that lacks committed writes. Contains the op id of the last such
    /// write.
    pub forgotten: Option<OpId>,
    /// Set if the store rejected a record. The replica is halted, as if it had crashed, until it is reopened.
    pub halted: Option<kvorum_engine::Error>,
    /// Set if the replica has halted because it needs a new copy of this size, which does not fit beside its own.
    pub refused_copy_bytes: Option<u64>,
    /// Set if the replica has halted because an assertion failed. The write-ahead log must be durable up to this sequence
    /// before the replica is reopened.
    pub failed: Option<Sequence>,
}

impl Outbox {
    /// Returns whether the outbox contains no work for the caller. This ignores the reports of a changed state:
    /// `capacity`, `visible`, `led`, `deposed` and `trees`.
    pub fn is_empty(&self) -> bool {
        self.sends.is_empty()
            && self.done.is_empty()
            && self.jobs.is_empty()
            && self.reports.is_empty()
            && self.alarms.is_empty()
            && self.written.is_none()
            && self.forgotten.is_none()
            && self.halted.is_none()
            && self.failed.is_none()
            && !self.unlocked
    }

    pub(super) fn must_be_durable(&mut self, sequence: Sequence) {
        self.written = self.written.max(Some(sequence));
    }
}
