//! The messages between the coordinator of a batch and the leaders of its groups. See [`kvorum_commit::Step`].

use bytes::{BufMut, Bytes, BytesMut};
use kvorum_catalog::{ShardId, ShardRange};
use kvorum_commit::{BatchId, GrantId, Scope};
use kvorum_execute::across::{Query, QueryResult, StoredEntry};
use kvorum_execute::codec::{DecodeError, Field, Reader, fields};
use kvorum_execute::commit_records::ShardChanges;
use kvorum_history::Stamp;
use kvorum_model::SpaceUse;
use kvorum_sync::OpId;

/// A request to the leader of a group.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum CommitRequest {
    Lock {
        request: LockRequest,
    },
    Renew {
        grant: GrantId,
    },
    /// Renews a lock, and promises that the batch's stamp will exceed `stamp`.
    RenewAbove {
        grant: GrantId,
        stamp: Stamp,
    },
    Release {
        grant: GrantId,
    },
    Query {
        grant: GrantId,
        query: Query,
    },
    /// `expired_ms` is the latest expiry time that the batch has treated as past.
    Confirm {
        grant: GrantId,
        expired_ms: u64,
    },
    Prepare {
        grant: GrantId,
        batch: BatchId<ShardId>,
        writes: GroupWrites,
    },
    Decide {
        batch: BatchId<ShardId>,
        writes: GroupWrites,
        prepared: Vec<(ShardRange, GrantId)>,
    },
    /// Asks whether a batch is committed. With `gives_up`, no decision is accepted afterwards.
    Inquire {
        batch: BatchId<ShardId>,
        gives_up: bool,
    },
    Resolve {
        grant: GrantId,
        batch: BatchId<ShardId>,
        shards: ShardRange,
        is_committed: bool,
    },
    Forget {
        batch: BatchId<ShardId>,
    },
}
fields!(enum CommitRequest {
    1 => Lock { request },
    2 => Renew { grant },
    3 => Release { grant },
    4 => Query { grant, query },
    5 => Confirm { grant, expired_ms },
    6 => Prepare { grant, batch, writes },
    7 => Decide { batch, writes, prepared },
    8 => Inquire { batch, gives_up },
    9 => Resolve { grant, batch, shards, is_committed },
    10 => Forget { batch },
    11 => RenewAbove { grant, stamp },
});

/// A request for a lock.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct LockRequest {
    /// The shards of the group, as the coordinator knows them.
    pub(crate) shards: ShardRange,
    pub(crate) scope: Scope,
    pub(crate) may_wait: bool,
    /// The tree keys whose entries should come with the lock.
    pub(crate) reads: Vec<(ShardId, Bytes)>,
}
fields!(struct LockRequest { shards, scope, may_wait, reads });

/// What a batch has done in one group.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct GroupWrites {
    pub(crate) shards: Vec<ShardChanges>,
    /// The time of the batch.
    pub(crate) time_ms: u64,
    pub(crate) space: SpaceClaim,
}
fields!(struct GroupWrites { shards, time_ms, space });

/// How the writes of a batch use the space of a group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum SpaceClaim {
    /// The writes are not charged to the namespace's `max-size`, and what they do is not stated.
    #[default]
    Unstated,
    /// The writes add data that the leader has yet to charge to the namespace's `max-size`.
    LeaderMustCharge,
    /// The writes are not charged, or the coordinator has charged them.
    Stated(SpaceUse),
}

impl SpaceClaim {
    /// The variants in the order of their codes.
    const ALL: [SpaceClaim; 5] = [
        SpaceClaim::Unstated,
        SpaceClaim::LeaderMustCharge,
        SpaceClaim::Stated(SpaceUse::Removes),
        SpaceClaim::Stated(SpaceUse::Moves),
        SpaceClaim::Stated(SpaceUse::Adds),
    ];

    /// Returns the claim for writes with this use of space. `is_charged` says that the coordinator has already counted
    /// them towards the namespace's `max-size`; otherwise the leader must, if they add data.
    pub(crate) fn new(space_use: SpaceUse, is_charged: bool) -> SpaceClaim {
        if space_use == SpaceUse::Adds && !is_charged {
            SpaceClaim::LeaderMustCharge
        } else {
            SpaceClaim::Stated(space_use)
        }
    }

    /// Returns the use of space by writes that store a value if `has_values` is set, and otherwise only delete.
    pub(crate) fn space_use(self, has_values: bool) -> SpaceUse {
        match self {
            _ if !has_values => SpaceUse::Removes,
            SpaceClaim::Unstated | SpaceClaim::LeaderMustCharge => SpaceUse::Adds,
            SpaceClaim::Stated(space_use) => space_use,
        }
    }
}

impl Field for SpaceClaim {
    fn put(&self, out: &mut BytesMut) {
        let code = (0_u8..).zip(SpaceClaim::ALL).find(|(_, claim)| claim == self);
        out.put_u8(code.map_or(0, |(code, _)| code));
    }

    fn get(from: &mut Reader) -> Result<SpaceClaim, DecodeError> {
        SpaceClaim::ALL.get(usize::from(from.byte()?)).copied().ok_or(DecodeError("a use of space"))
    }
}

/// A leader's reply.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum CommitReply {
    /// `op` is the item that the request has committed, or zero.
    Yes {
        op: OpId,
    },
    No,
    Unknown,
    /// The lock was not granted in time, because a long command or script has it.
    Occupied,
    /// `entries` corresponds to the request's `reads`, as far as they were in memory.
    Granted {
        grant: GrantId,
        time_ms: u64,
        /// A stamp that the batch must exceed.
        stamp: Stamp,
        entries: Vec<Option<StoredEntry>>,
    },
    Answered {
        result: QueryResult,
    },
}
fields!(enum CommitReply {
    1 => Yes { op },
    2 => No {},
    3 => Unknown {},
    4 => Occupied {},
    5 => Granted { grant, time_ms, stamp, entries },
    6 => Answered { result },
});

impl CommitReply {
    /// The reply to a request that has succeeded without an item.
    pub(crate) const DONE: CommitReply = CommitReply::Yes { op: OpId::ZERO };
}
