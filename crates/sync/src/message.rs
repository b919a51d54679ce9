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
    /// Manager (leader-elect) → member: requests the member's log tail and its promise to ignore lower
    /// epochs, like a Paxos prepare.
    Gather(Box<Gather>),
    /// Member → manager (leader-elect): reports a durable promise to ignore lower epochs, with the member's
    /// log tail.
    Promised(Box<Promised>),
    /// Member → leader or leader-elect: rejects a request, because the member has promised to follow a higher
    /// epoch, or another leader-elect of the same epoch.
    Refused {
        /// The epoch that was refused.
        epoch: Epoch,
        /// The epoch that the member has promised.
        promised: Epoch,
    },
    /// Leader or leader-elect → member: asks the member to enter (adopt) a new epoch, replacing its log tail
    /// with the log that the epoch starts with.
    Adopt(Box<Adopt>),
    /// Member → leader or leader-elect: the member has durably entered the new epoch and stores the log that
    /// it starts with.
    Adopted {
        /// The epoch that the member has entered.
        epoch: Epoch,
        /// The member's applied index.
        applied: OpId,
        /// Whether the member counts in majorities.
        replica_state: ReplicaState,
    },
    /// Leader → follower: asks the follower to store an item. Also carries the commit index.
    Write {
        /// The epoch of the leader that sends the item.
        epoch: Epoch,
        /// The item. The driver sends its values along with the message.
        item: Item,
        /// The leader's commit index: every log item up to this op id is committed.
        commit_index: OpId,
    },
    /// Follower → leader: acknowledges that a range of serials is durable on the follower.
    Ack {
        /// The epoch of the acknowledged log items.
        epoch: Epoch,
        /// The serial number of the first acknowledged log item within its epoch.
        first: u64,
        /// The serial number of the last acknowledged log item within its epoch (inclusive).
        last: u64,
        /// The follower's applied index.
        applied: OpId,
    },
    /// Leader → follower: the commit index, with the digest of everything up to it.
    CommitIndex {
        /// The epoch of the leader that announces the commit index.
        epoch: Epoch,
        /// The leader's commit index: every log item up to this op id is committed.
        commit_index: OpId,
        /// The leader's digest at `commit_index`.
        digest: Digest,
        /// The leader's last serial. Any item up to it that the follower lacks is in flight or lost.
        head: u64,
    },
    /// Follower → leader: reports the follower's digest at the moment when its applied index equalled this
    /// commit index.
    Reached {
        /// The epoch in which the follower reached the commit index.
        epoch: Epoch,
        /// The commit index that the follower reached.
        commit_index: OpId,
        /// The follower's digest at `commit_index`.
        digest: Digest,
    },
    /// Follower → leader: requests a range of serials that the follower lacks.
    Missing {
        /// The epoch of the log items that the follower lacks.
        epoch: Epoch,
        /// The serial number of the first missing log item within its epoch.
        first: u64,
        /// The serial number of the last missing log item within its epoch (inclusive).
        last: u64,
    },
    /// Leader → newly connected member: announces the leader and requests a `Hello`.
    Announce {
        /// The epoch and its leader.
        promise: Promise,
    },
    /// Member → leader: reports what the member stores. This replaces what the leader assumed.
    Hello(Box<Hello>),
    /// Leader → follower in its epoch: asks the follower to fetch the committed data up to a target. Later
    /// items arrive as writes.
    Resume {
        /// The epoch of the leader that asks the follower to catch up.
        epoch: Epoch,
        /// The applied index that the follower must catch up to, with the leader's data digest and the
        /// shard's time at that index.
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
        /// The id of the data transfer that the source cannot serve.
        transfer: TransferId,
    },
    /// Source → receiver: the source has received the request and is still reading the next piece.
    Preparing {
        /// The id of the data transfer whose next piece the source is still reading.
        transfer: TransferId,
    },
    /// Leader → member: asks whether the member still follows this leader. Rounds are numbered, so that a
    /// late reply counts only for its own round.
    Ping {
        /// The epoch whose leadership the sender wants confirmed.
        epoch: Epoch,
        /// The number of the quorum round in which the leader confirms its leadership for reads.
        round: u64,
    },
    /// Member → leader: confirms that the member still follows this leader.
    Pong {
        /// The epoch whose leader the member confirms that it still follows.
        epoch: Epoch,
        /// The number of the leadership confirmation round, copied from the `Ping` that this message replies
        /// to.
        round: u64,
    },
    /// Follower → leader: asks for the last committed and pending writes of some keys, so that the follower
    /// can serve a linearizable read of them.
    AskRead(Box<AskRead>),
    /// Leader → follower: the reply to `AskRead`, with the last committed and pending writes of the keys that
    /// the follower wants to read.
    ReadAnswer(Box<ReadAnswer>),
    /// Follower → leader: requests the commit index, to determine the age of stale reads.
    AskCommitIndex {
        /// The epoch of the follower that asks for the commit index.
        epoch: Epoch,
        /// The time of sending, on the follower's clock.
        sent: Moment,
    },
    /// Leader → follower: the reply to `AskCommitIndex`, confirmed by a quorum round that started after the
    /// request arrived.
    CommitIndexAt {
        /// The epoch of the leader that reports its commit index.
        epoch: Epoch,
        /// The time at which the follower sent its request for the commit index, by the follower's clock.
        sent: Moment,
        /// The highest committed op id.
        committed: OpId,
    },
    /// Leader → member: the member's digest differs from that of a majority, so it must rebuild.
    Quarantine {
        /// The epoch of the leader that orders the member to rebuild its data.
        epoch: Epoch,
        /// The commit index at which the digest of the member's data differed from the majority's.
        commit_index: OpId,
    },
}

/// A leader-elect's request for a member's log tail and its promise to ignore lower epochs. The payload of
/// [`Message::Gather`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Gather {
    /// The promise to follow the new epoch's leader-elect, which the recipient is asked to make.
    pub promise: Promise,
    /// The epoch's member lists.
    pub membership: Membership,
}

/// A member's promise to ignore lower epochs, with its log tail, as sent to a leader-elect. The payload of
/// [`Message::Promised`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Promised {
    /// The member's durable promise to follow this leader-elect and to ignore lower epochs.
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

/// A request to enter a new epoch, with the log that the epoch starts with. The payload of
/// [`Message::Adopt`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Adopt {
    /// The promise to follow the epoch's leader. A member that was not asked for its log tail earlier makes
    /// this promise when it adopts the epoch.
    pub promise: Promise,
    /// The highest epoch among the replicas whose log tails the leader-elect collected. Members in that epoch
    /// know that all their items up to `applied` are committed, without asking a source. A leader that brings
    /// in a late member sends its own epoch instead, because its `applied` may lie above items that it
    /// skipped.
    pub basis_epoch: Epoch,
    /// The applied index that the epoch starts from (S in `docs/internals/strong.md`). Everything up to it is
    /// committed.
    pub applied: Applied,
    /// The items above `applied` that the epoch starts with (T in `docs/internals/strong.md`), sorted by op id, each
    /// with the members that had it.
    pub basis: Vec<BasisItem>,
    /// The op id of the last log item that the new epoch inherits, or the applied index that the epoch starts
    /// from if that is higher.
    pub basis_end: OpId,
    /// The replicas that can serve the committed data up to the applied index that the new epoch starts from,
    /// in order of preference.
    pub sources: ShortList<StoreId>,
    /// The leader's current highest op id. A rebuilding member counts in majorities again once it has reached
    /// this op id.
    pub head: OpId,
}

/// A log item that a new epoch inherits from earlier epochs, with the members that store it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct BasisItem {
    /// The log item that the new epoch inherits.
    pub item: Item,
    /// The members whose reported log tails contained the item.
    pub holders: ShortList<StoreId>,
    /// Whether all members that reported their log tails had the item. Otherwise the item is called
    /// *interrupted*.
    pub completed: bool,
}

/// A member's report to the leader of the log items that it stores. The payload of [`Message::Hello`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Hello {
    /// The epoch that the member has promised.
    pub promised: Epoch,
    /// The epoch that the member has adopted.
    pub epoch: Epoch,
    /// The applied index.
    pub applied: OpId,
    /// The serial numbers of the current epoch's log items that are durable on the member, as inclusive
    /// ranges.
    pub held: Vec<(u64, u64)>,
    /// Whether the member counts in majorities.
    pub replica_state: ReplicaState,
}

/// A receiver's request to start or continue a data transfer from another replica. The payload of
/// [`Message::Fetch`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Fetch {
    /// The id of the data transfer to start or continue.
    pub transfer: TransferId,
    /// The receiver's epoch. The receiver drops pieces of any other epoch.
    pub epoch: Epoch,
    /// The data that the receiver asks the source replica to send.
    pub want: Want,
    /// The number of the transfer's first piece (chunk of data) that the receiver has not accepted yet.
    pub next: u64,
    /// The flow-control limit of the transfer: the source may send the pieces numbered below this value.
    pub credit: u64,
    /// The position at which the last accepted piece ended, as encoded by the source's driver. A source that
    /// does not know the transfer starts after this position.
    pub cursor: Arc<[u8]>,
}

/// The data requested in a transfer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Want {
    /// A request for the log items with these ids, including their values. The receiver buffers them in
    /// memory until it has entered the new epoch, whose log begins with them.
    Items(Vec<OpId>),
    /// The committed data above `since`, up to and including `upto`.
    Final {
        /// The op id up to which the receiver has all items.
        since: OpId,
        /// The op id up to which, inclusively, the receiver requests the committed data.
        upto: OpId,
        /// The receiver's log items in the requested range for which it does not know whether they were
        /// committed. The source confirms those that it stores.
        doubtful: Vec<OpId>,
    },
}

/// One chunk of a data transfer between two replicas. The payload of [`Message::Piece`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Piece {
    /// The id of the data transfer that this piece belongs to.
    pub transfer: TransferId,
    /// The receiver's epoch, copied from its `Fetch` request for this transfer.
    pub epoch: Epoch,
    /// The number of the piece, counted from 0 in each transfer.
    pub number: u64,
    /// The kind of transfer that the source chose.
    pub transfer_kind: TransferKind,
    /// The items in this piece, if it carries whole items.
    pub items: Vec<OpId>,
    /// Identifies the source's attempt to serve the transfer (`ServingId`), and the position at which the
    /// piece ends.
    pub cursor: Arc<[u8]>,
    /// Set on the last piece: the items whose outcome the receiver asked about (`doubtful`) and that are
    /// committed.
    pub end: Option<Vec<OpId>>,
}

/// How a transfer is served, chosen by the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TransferKind {
    /// The source sends individual log items, with the values that each wrote, which it reads from its tree
    /// at the item's version.
    Items,
    /// The versions in the requested range that are still the newest of their keys, and the tombstones that
    /// clear the whole tree.
    Delta,
    /// Whole table and blob files. Entries above the transfer's target are invisible and are dropped.
    Files,
}

/// A follower's request for the last writes of the keys that it wants to read. The payload of
/// [`Message::AskRead`].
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

/// The leader's report of the last writes of the keys that a follower wants to read. The payload of
/// [`Message::ReadAnswer`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReadAnswer {
    /// The epoch of the leader that replies to the follower's read request.
    pub epoch: Epoch,
    /// The id that the follower gave its `AskRead` request.
    pub id: u64,
    /// The leader's information on the last writes of each key that the follower asked about, or a single
    /// element for a range read.
    pub keys: ShortList<KeyState>,
}

/// The last committed and pending writes of one key, as the leader reports them for a follower read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct KeyState {
    /// The highest committed op id above the follower's applied index that wrote the key, or zero if the key
    /// is unchanged since.
    pub committed: OpId,
    /// The highest op id in flight that writes the key, or zero if there is none.
    pub pending: OpId,
    /// The applied index that the follower must reach before it may serve the read. Set for range reads, and
    /// for followers that lag behind the oldest log item in the leader's memory.
    pub wait: OpId,
}
