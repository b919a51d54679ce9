//! The messages between replicas. Any message may be lost, duplicated, delayed or reordered.

use std::sync::Arc;

use crate::item::Item;
use crate::membership::Membership;
use crate::short_list::ShortList;
use crate::types::{
    Applied, Digest, Epoch, KeyHash, Moment, OpId, Promise, ReplicaState, StoreId, TransferId,
};

/// A message between two replicas of one shard. Large, rare variants are boxed to keep the frequent ones
/// small.
///
/// The driver attaches data to two of them: the item's keys and values to [`Message::Write`], and the data
/// that the source's driver read to [`Message::Piece`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// Manager → member: requests a promise for this epoch, and the member's log tail.
    Gather(Box<Gather>),
    /// Member → manager: reports a durable promise, with the member's log tail.
    Promised(Box<Promised>),
    /// Member → manager or leader: the member has promised a higher epoch, or another manager of the same
    /// epoch.
    Refused {
        /// The epoch that was refused.
        epoch: Epoch,
        /// The epoch that the member has promised.
        promised: Epoch,
    },
    /// Manager or leader → member: asks the member to adopt this epoch.
    Adopt(Box<Adopt>),
    /// Member → manager or leader: the member has durably adopted the epoch.
    Adopted {
        /// The epoch.
        epoch: Epoch,
        /// The member's applied index.
        applied: OpId,
        /// Whether the member counts in majorities.
        replica_state: ReplicaState,
    },
    /// Leader → follower: asks the follower to store an item. Also carries the commit index.
    Write {
        /// The epoch.
        epoch: Epoch,
        /// The item. The driver sends its values along with the message.
        item: Item,
        /// Every item up to here is committed.
        commit_index: OpId,
    },
    /// Follower → leader: acknowledges that a range of serials is durable on the follower.
    Ack {
        /// The epoch.
        epoch: Epoch,
        /// First serial.
        first: u64,
        /// Last serial.
        last: u64,
        /// The follower's applied index.
        applied: OpId,
    },
    /// Leader → follower: the commit index, with the digest of everything up to it.
    CommitIndex {
        /// The epoch.
        epoch: Epoch,
        /// Every item up to here is committed.
        commit_index: OpId,
        /// The leader's digest at `commit_index`.
        digest: Digest,
        /// The leader's last serial. Any item up to it that the follower lacks is in flight or lost.
        head: u64,
    },
    /// Follower → leader: reports the follower's digest at the moment when its applied index equalled this
    /// commit index.
    Reached {
        /// The epoch.
        epoch: Epoch,
        /// The commit index that the follower reached.
        commit_index: OpId,
        /// The follower's digest at `commit_index`.
        digest: Digest,
    },
    /// Follower → leader: requests a range of serials that the follower lacks.
    Missing {
        /// The epoch.
        epoch: Epoch,
        /// First serial.
        first: u64,
        /// Last serial.
        last: u64,
    },
    /// Leader → newly connected member: announces the leader and requests a `Hello`.
    Announce {
        /// The epoch and its manager.
        promise: Promise,
    },
    /// Member → leader: reports what the member stores. This replaces what the leader assumed.
    Hello(Box<Hello>),
    /// Leader → follower in its epoch: asks the follower to fetch the committed data up to a target. Later
    /// items arrive as writes.
    Resume {
        /// The epoch.
        epoch: Epoch,
        /// The target, with the leader's digest and time at that op id.
        upto: Applied,
        /// The replicas that can serve the transfer, in order of preference.
        sources: ShortList<StoreId>,
    },
    /// Receiver → source: starts or continues a transfer.
    Fetch(Box<Fetch>),
    /// Source → receiver: one piece of a transfer. The driver sends its data along with the message.
    Piece(Box<Piece>),
    /// Source → receiver: the source cannot serve the transfer, so the receiver should try another one.
    CannotServe {
        /// The transfer.
        transfer: TransferId,
    },
    /// Source → receiver: the source has received the request and is still reading the next piece.
    Preparing {
        /// The transfer.
        transfer: TransferId,
    },
    /// Leader → member: asks whether the member still follows this leader. Rounds are numbered, so that a
    /// late reply counts only for its own round.
    Ping {
        /// The epoch.
        epoch: Epoch,
        /// The round.
        round: u64,
    },
    /// Member → leader: confirms that the member still follows this leader.
    Pong {
        /// The epoch.
        epoch: Epoch,
        /// The round.
        round: u64,
    },
    /// Follower → leader: requests the state of some keys, so that the follower can serve a read.
    AskRead(Box<AskRead>),
    /// Leader → follower: the reply to `AskRead`.
    ReadAnswer(Box<ReadAnswer>),
    /// Follower → leader: requests the commit index, to determine the age of stale reads.
    AskCommitIndex {
        /// The epoch.
        epoch: Epoch,
        /// The time of sending, on the follower's clock.
        sent: Moment,
    },
    /// Leader → follower: the reply to `AskCommitIndex`, confirmed by a quorum round that started after the
    /// request arrived.
    CommitIndexAt {
        /// The epoch.
        epoch: Epoch,
        /// The `sent` value of the request.
        sent: Moment,
        /// The highest committed op id.
        committed: OpId,
    },
    /// Leader → member: the member's digest differs from that of a majority, so it must rebuild.
    Quarantine {
        /// The epoch.
        epoch: Epoch,
        /// The commit index at which the digests differed.
        commit_index: OpId,
    },
}

/// See [`Message::Gather`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Gather {
    /// The promise that the manager requests.
    pub promise: Promise,
    /// The epoch's member lists.
    pub membership: Membership,
}

/// See [`Message::Promised`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Promised {
    /// The promise that the member made.
    pub promise: Promise,
    /// The last epoch that the member adopted.
    pub epoch: Epoch,
    /// The member's applied index.
    pub applied: Applied,
    /// The member's items above the applied index, sorted by op id. There may be gaps.
    pub tail: Vec<Item>,
    /// Whether the member counts in majorities.
    pub replica_state: ReplicaState,
}

/// See [`Message::Adopt`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Adopt {
    /// The promise for the epoch. A member that took no part in the gather makes this promise as part of the
    /// adoption.
    pub promise: Promise,
    /// The highest epoch among the gathered replicas. For members in that epoch, all local items up to S are
    /// committed by their position. A leader that brings in a late member sends its own epoch instead,
    /// because its S may lie above items that it skipped.
    pub basis_epoch: Epoch,
    /// S, the applied index that the epoch starts from. Everything up to it is committed.
    pub applied: Applied,
    /// T, the items of the basis above S, sorted by op id, each with the members that had it.
    pub basis: Vec<BasisItem>,
    /// The last op id of the basis, or S if that is higher.
    pub basis_end: OpId,
    /// The replicas that can serve the committed data up to S, in order of preference.
    pub sources: ShortList<StoreId>,
    /// The leader's current highest op id. A rebuilding member counts in majorities again once it has reached
    /// this op id.
    pub head: OpId,
}

/// An item of the basis.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct BasisItem {
    /// The item.
    pub item: Item,
    /// The gathered members that had the item.
    pub holders: ShortList<StoreId>,
    /// Whether all gathered members had the item. Otherwise the item is *interrupted*.
    pub completed: bool,
}

/// See [`Message::Hello`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Hello {
    /// The epoch that the member has promised.
    pub promised: Epoch,
    /// The epoch that the member has adopted.
    pub epoch: Epoch,
    /// The applied index.
    pub applied: OpId,
    /// Durable serials of the adopted epoch, as ranges.
    pub held: Vec<(u64, u64)>,
    /// Whether the member counts in majorities.
    pub replica_state: ReplicaState,
}

/// See [`Message::Fetch`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Fetch {
    /// The transfer.
    pub transfer: TransferId,
    /// The receiver's epoch. The receiver drops pieces of any other epoch.
    pub epoch: Epoch,
    /// The requested data.
    pub want: Want,
    /// The number of the first piece that the receiver has not accepted yet.
    pub next: u64,
    /// Pieces below this number may be sent.
    pub credit: u64,
    /// The position at which the last accepted piece ended, as encoded by the source's driver. A source that
    /// does not know the transfer starts after this position.
    pub cursor: Arc<[u8]>,
}

/// The data requested in a transfer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Want {
    /// The listed items with their values, for the staging buffer.
    Items(Vec<OpId>),
    /// The committed data above `since`, up to and including `upto`.
    Final {
        /// The op id up to which the receiver has all items.
        since: OpId,
        /// The target.
        upto: OpId,
        /// The receiver's items up to `upto` whose outcome it does not know. The source confirms those that
        /// are in its tree.
        doubtful: Vec<OpId>,
    },
}

/// See [`Message::Piece`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Piece {
    /// The transfer.
    pub transfer: TransferId,
    /// The receiver's epoch, as it was in the fetch.
    pub epoch: Epoch,
    /// The number of the piece, counted from 0 in each transfer.
    pub number: u64,
    /// The kind of transfer that the source chose.
    pub way: TransferKind,
    /// The items in this piece, if it carries whole items.
    pub items: Vec<OpId>,
    /// Identifies the serving of the transfer that the piece belongs to, and the position at which the piece
    /// ends.
    pub cursor: Arc<[u8]>,
    /// Set on the last piece: the receiver's `doubtful` items that are committed.
    pub end: Option<Vec<OpId>>,
}

/// How a transfer is served, chosen by the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TransferKind {
    /// Items with values read from the tree at their version.
    Items,
    /// The versions in the requested range that are still the newest of their keys, and the clears.
    Delta,
    /// Whole table and blob files. Entries above the ceiling are invisible and are dropped.
    Files,
}

/// See [`Message::AskRead`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AskRead {
    /// The epoch in which the follower asks.
    pub epoch: Epoch,
    /// The follower's id for the request.
    pub id: u64,
    /// The follower's applied index.
    pub applied: OpId,
    /// The keys that the read accesses.
    pub what: ReadScope,
}

/// The keys that a read accesses.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ReadScope {
    /// The keys with these hashes.
    Keys(ShortList<KeyHash>),
    /// A range of keys, or all keys.
    Range,
}

/// See [`Message::ReadAnswer`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReadAnswer {
    /// The epoch.
    pub epoch: Epoch,
    /// The id of the request.
    pub id: u64,
    /// One state for each requested key, or a single state for a range.
    pub keys: ShortList<KeyState>,
}

/// The leader's in-memory information about one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct KeyState {
    /// The highest committed op id above the follower's applied index that wrote the key, or zero if the key
    /// is unchanged since.
    pub committed: OpId,
    /// The highest op id in flight that writes the key, or zero if there is none.
    pub pending: OpId,
    /// The applied index that the follower must reach before this state is valid. Set for ranges, and for
    /// followers that lag further than the leader's memory reaches.
    pub wait: OpId,
}
