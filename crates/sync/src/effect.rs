//! Effects: the actions that a replica asks its driver to perform, each with the condition that it must wait
//! for.

use crate::durable::Record;
use std::sync::Arc;

use crate::error::Refusal;
use crate::message::{KeyState, Message, TransferKind, Want};
use crate::short_list::ShortList;
use crate::types::{Applied, Epoch, OpId, RecordId, StoreId, Token, TransferId};

/// When an effect may be carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum After {
    /// The effect may be carried out immediately, without waiting for a disk write.
    Now,
    /// Once this record, and therefore every earlier record, is durable. If the replica stops before that,
    /// the effect is discarded.
    Durable(RecordId),
}

/// The connection over which a message is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Lane {
    /// The control connection, on which messages never queue behind data.
    Control,
    /// One of the data connections.
    Data(u8),
    /// The connection for transfers between replicas, which would delay the messages on any other.
    Bulk,
}

/// The outcome of an item that was still pending when its leader was deposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The item is committed, so the client can be sent its reply.
    Kept,
    /// The item was retracted and has definitely not been executed.
    Cancelled,
    /// This replica does not know the outcome and never will. The client receives an error code that client
    /// libraries do not retry automatically.
    Unknown,
}

/// The reason why a replica asks the control plane to nominate a leader for a new epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Ask {
    /// A replica has already promised to follow this epoch or a higher one, so the leader needs a higher
    /// epoch.
    StaleEpoch,
    /// The nominated replica did not become leader in time.
    NotLeading,
    /// The leader has pending items but is not committing any.
    NoCommit,
    /// The epoch is running out of serial numbers for its items.
    Serials,
    /// The digest of the leader's data differs from that of a majority of the replicas.
    DivergentDigest,
    /// The storage engine or an operator asked the leader to step down.
    StepDown(crate::input::StepDown),
    /// The member is being rebuilt and cannot become leader.
    Rebuilding,
}

/// A condition that must be reported to the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Alarm {
    /// The digests of the replicas' data differ at this commit index, and no majority agrees on one.
    Digests(OpId),
    /// The member's data differed from the majority's at this commit index, so the member is quarantined and
    /// will be rebuilt.
    Quarantined(StoreId, OpId),
    /// A transfer found no source that can serve it.
    NoSource,
}

/// An I/O request from the replication state machine to its driver, the code that owns the disk and network.
/// The driver performs effects in order, except that an effect waiting for its condition does not block later
/// ones.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// Store the record in one engine batch, after all earlier records. See [`Record`] for what must be
    /// atomic.
    Persist {
        /// The record's id, which [`crate::Input::Persisted`] reports once the record is durable.
        id: RecordId,
        /// The record to store.
        record: Record,
        /// The required durability. It is `Synced`, with two exceptions: the items of a single-member group
        /// use the shard's durability class, and applied indexes need no sync.
        durability: Durability,
    },
    /// Send a message.
    Send {
        /// The recipient.
        to: StoreId,
        /// The connection to use.
        lane: Lane,
        /// The message to send.
        message: Message,
        /// When the message may be sent: immediately, or once a given record is durable.
        after: After,
    },
    /// The proposal was accepted as an item. The effects that store and replicate it follow.
    Accepted {
        /// The id that the caller gave the write when it proposed it.
        token: Token,
        /// The op id assigned to the item.
        op: OpId,
    },
    /// The proposal or read was refused and has definitely not been executed.
    Refused {
        /// The id that the caller gave the refused write or read.
        token: Token,
        /// The reason for the refusal.
        why: Refusal,
    },
    /// The leader can accept proposals again, after it refused one with [`Refusal::Busy`].
    Capacity,
    /// These items and all their dependencies are committed. Reply to their clients.
    Committed {
        /// The op id of the first log item in the newly committed range.
        first: OpId,
        /// The op id of the last log item in the newly committed range, which lies within one epoch.
        last: OpId,
    },
    /// This replica no longer leads. Clients of its uncommitted items wait for [`Effect::Settled`].
    Deposed,
    /// Reports the outcome of a deposed leader's item.
    Settled {
        /// The item's op id.
        op: OpId,
        /// Whether the deposed leader's log item was committed or cancelled, or its fate is unknown.
        outcome: Outcome,
    },
    /// The applied index has advanced. Followers read at this index, but only while
    /// [`crate::Replica::is_readable`] is true. The GC watermarks may rise to
    /// [`crate::Replica::floor_limit`], which advances once the record with this index is durable.
    Visible {
        /// The applied index.
        applied: Applied,
    },
    /// The reply to the read may be sent.
    ReadReady {
        /// The id that the caller gave the read whose reply may now be sent.
        token: Token,
    },
    /// An item that the read depended on is gone, or this replica is no longer the leader. Evaluate the read
    /// again, here or at the new leader.
    ReadAgain {
        /// The id that the caller gave the read that must be evaluated again.
        token: Token,
    },
    /// Serve the follower read from the local store. Read each key at the version in its
    /// `KeyState::committed` if that is not zero, and otherwise at the applied index. If the entry found at
    /// `committed` has another version, two keys share a hash: forward the read to the leader.
    ReadHere {
        /// The id that the caller gave the read that this follower can now serve.
        token: Token,
        /// The applied index to read at.
        applied: OpId,
        /// The leader's report of the last writes of each key of the read. A read that also returns the key's
        /// version (`GETV`) reports the write in flight from `KeyState::pending`.
        keys: ShortList<KeyState>,
    },
    /// Forward the read to the leader.
    ReadAtLeader {
        /// The id that the caller gave the read that must be forwarded to the leader.
        token: Token,
        /// The leader, if known.
        leader: Option<StoreId>,
    },
    /// Read one piece (chunk of data) of a transfer, pinning a snapshot for the first piece. Respond with
    /// [`crate::Input::PieceRead`], or with [`crate::Input::PieceFailed`] if the history is gone.
    ///
    /// The tree's floor is the version below which its history may have been dropped. For committed data, the
    /// history is gone if the floor is above the transfer's target. For single items, it is gone if one of
    /// them is at or below both the floor and the local applied index. Items above the local applied index
    /// are sent with whatever values the tree still has, regardless of the floor, because a replica that
    /// adopts them serves no reads before it has applied all items that its new epoch inherits.
    ReadPiece {
        /// The id of the outgoing data transfer for which a piece is to be read.
        transfer: TransferId,
        /// The receiver of the transfer.
        to: StoreId,
        /// The number of the piece to read, counted from 0 in each transfer.
        number: u64,
        /// Whether the transfer sends log items, a delta of changed keys, or whole files.
        transfer_kind: TransferKind,
        /// The data that the receiver requested.
        want: Want,
        /// The position after which to start reading, or empty to start at the beginning. Set only for the
        /// first piece.
        cursor: Arc<[u8]>,
    },
    /// The transfer has ended. Release its snapshot.
    EndServing {
        /// The id of the outgoing data transfer whose snapshot is to be released.
        transfer: TransferId,
    },
    /// Store the data that arrived with a piece (one chunk of a transfer), and respond with
    /// [`crate::Input::Ingested`]. Committed data goes into the tree at its original versions, except for
    /// entries above `ceiling`, which are dropped. Other data stays in the staging buffer until a
    /// [`Record::Adopt`] refers to it.
    ///
    /// *Items and deltas* are added to the tree, except for entries at or below the tree's floor (the version
    /// below which its history may have been dropped), which it already reflects.
    ///
    /// *Files* are staged until the last piece arrives. They then atomically replace everything in the tree
    /// at or below the ceiling, so entries absent from them are gone. Local values above the ceiling are
    /// kept, as are the log entries of items above the applied index, which are stored apart from the values
    /// as engine notes. The same step sets the tree's floor to the ceiling and stores it as the minimum
    /// `gc_floor`, because the source may have purged tombstones up to there. The floor is therefore above
    /// the applied index until the next record is stored, possibly across a restart. Until then,
    /// [`crate::Replica::is_readable`] is false, and for items at or below the floor only the log entries are
    /// stored and retracted.
    Ingest {
        /// The id of the incoming data transfer that the piece to store belongs to.
        transfer: TransferId,
        /// The number of the piece to store, counted from 0 in each transfer.
        number: u64,
        /// The kind of transfer that the source chose.
        transfer_kind: TransferKind,
        /// The highest version to store if the data is committed, or `None` if the data must stay in the
        /// staging buffer until the replica enters the new epoch.
        ceiling: Option<OpId>,
    },
    /// The transfer is cancelled. Drop its staged and partly received data. None of its data may be stored
    /// after this effect, not even by a job that is already running.
    DropTransfer {
        /// The id of the cancelled incoming data transfer.
        transfer: TransferId,
    },
    /// This replica is now the leader. Report `led(epoch)` to the control plane, and retry until it is
    /// recorded there.
    Lead {
        /// The epoch that this replica now leads.
        epoch: Epoch,
    },
    /// The leader is unreachable. Notify the control plane.
    LeaderMissing {
        /// The epoch whose leader this replica cannot reach.
        epoch: Epoch,
    },
    /// Ask the control plane to nominate a leader for a new epoch, which must be higher than the epoch in
    /// `above`.
    Ask {
        /// The reason why this replica asks the control plane for a new epoch.
        why: Ask,
        /// The highest epoch that this replica knows of.
        above: Epoch,
    },
    /// Notify the operator.
    Alarm(Alarm),
}

/// The durability that a record needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Durability {
    /// The record must survive a power failure. Used for promises to follow an epoch, for the record that
    /// enters an epoch, and for the log items of a group with more than one member.
    Synced,
    /// The shard's configured durability class. Used for the items of a group of one.
    Class,
    /// The record may wait to be written with the next one. Used for applied indexes.
    Lazy,
}

/// The effects of a step, in order. The driver reuses the list, so that a step does not allocate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    list: Vec<Effect>,
}

impl Effects {
    /// Creates an empty list of effects.
    #[must_use]
    pub fn new() -> Effects {
        Effects::default()
    }

    /// Returns the effects of all steps since the last drain.
    #[must_use]
    pub fn as_slice(&self) -> &[Effect] {
        &self.list
    }

    /// Removes and returns the effects, keeping the allocated memory.
    pub fn drain(&mut self) -> std::vec::Drain<'_, Effect> {
        self.list.drain(..)
    }

    pub(crate) fn push(&mut self, effect: Effect) {
        self.list.push(effect);
    }

    pub(crate) fn send(&mut self, to: StoreId, message: Message) {
        self.list.push(Effect::Send { to, lane: Lane::Control, message, after: After::Now });
    }

    /// Reports `op` as committed, extending the preceding `Committed` range if `op` directly follows it.
    pub(crate) fn committed(&mut self, op: OpId) {
        if let Some(Effect::Committed { last, .. }) = self.list.last_mut()
            && op.version() == last.version().wrapping_add(1)
        {
            *last = op;
        } else {
            self.list.push(Effect::Committed { first: op, last: op });
        }
    }
}
