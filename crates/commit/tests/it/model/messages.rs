//! Requests to leaders, and their replies.

use super::data::{Command, Data, Read, Shard, Shards, Write};
use kvorum_commit::{BatchId, GrantId};

pub(crate) type Batch = BatchId<Shard>;
/// The shards that a group had when it granted a lock, and that lock.
pub(crate) type Held = (Shards, GrantId);

/// The result of a batch's evaluation. Each leader takes the part for its own shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Changes {
    pub(crate) client: usize,
    pub(crate) writes: Vec<Write>,
    pub(crate) is_late: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Request {
    Lock { client: usize, may_wait: bool },
    Release(GrantId),
    Confirm { grant: GrantId, saw_expiry: bool },
    Prepare(Batch, GrantId, Changes),
    Decide(Batch, Vec<Held>, Changes),
    Inquire { batch: Batch, gives_up: bool },
    Resolve { batch: Batch, grant: GrantId, is_committed: bool },
    Forget(Batch),
    Execute(Vec<Command>),
    FollowerRead(Vec<Command>),
    Pause,
    Mark(Vec<Command>),
}

impl Request {
    /// Returns whether the sender repeats the request while its result is unknown.
    pub(crate) fn is_retried(&self) -> bool {
        match self {
            Request::Inquire { .. } | Request::Resolve { .. } | Request::FollowerRead(_) => true,
            Request::Execute(commands) => !commands.iter().any(|(op, _)| op.is_write()),
            _ => false,
        }
    }

    /// Returns whether a deposed leader may answer. For the other requests it would only fail a read round or
    /// a commit, without a change to its locks.
    pub(crate) fn is_protocol_step(&self) -> bool {
        !matches!(self, Request::Execute(_) | Request::FollowerRead(_) | Request::Pause | Request::Mark(_))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Reply {
    Yes,
    No,
    Unknown,
    Granted(GrantId, Box<Data>),
    Values(Vec<Read>),
}

/// The progress of a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Stage {
    Sent,
    /// A lock request waits for its grant.
    Queued(GrantId),
    /// A command waits for locks, and has reserved its keys.
    Reserved(GrantId),
    /// The reply is sent when these items are committed, provided that the leader still leads.
    Waiting(Serials, Reply),
    Answered(Reply),
}

/// A set of log items, with one bit for each serial.
pub(crate) type Serials = u64;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Caller {
    /// A client, and the index of the request in its round.
    Client(usize, usize),
    /// The repair of a batch whose outcome is unknown in these shards.
    Unresolved(Batch, Shards),
    /// The repair of an abandoned decision, with the groups that it has yet to address.
    Abandoned(Batch, Vec<Held>),
    /// The sender has died or stopped waiting.
    Gone,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Call {
    pub(crate) caller: Caller,
    /// The request goes to a leader of the first of these shards.
    pub(crate) shards: Shards,
    pub(crate) request: Request,
    pub(crate) stage: Stage,
}

impl Call {
    pub(crate) fn new(caller: Caller, shards: Shards, request: Request) -> Call {
        Call { caller, shards, request, stage: Stage::Sent }
    }
}
