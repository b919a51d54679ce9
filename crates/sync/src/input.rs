//! Inputs: the events that a driver reports to a replica.

use std::sync::Arc;

use crate::item::Proposal;
use crate::membership::{Members, Membership};
use crate::message::{Message, ReadScope};
use crate::short_list::ShortList;
use crate::types::{Epoch, OpId, RecordId, StoreId, Token, TransferId};

/// An event that [`crate::Replica::step`] turns into effects.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input {
    /// A message arrived from the store that was identified in the connection's handshake.
    Message {
        /// The sender.
        from: StoreId,
        /// The message.
        message: Message,
    },
    /// Time has passed. Send a tick every few milliseconds while anything is in flight, and whenever
    /// [`crate::Replica::is_idle`] is false.
    Tick,
    /// Every record up to this one has reached its required durability, in the order of submission.
    Persisted {
        /// The last durable record.
        upto: RecordId,
    },
    /// Proposes a write. Only the leader accepts it.
    Propose(Proposal),
    /// The control plane nominated this store as the manager of a new epoch.
    Nominate {
        /// The new epoch.
        epoch: Epoch,
        /// The epoch's member lists.
        membership: Membership,
    },
    /// The shard's learners according to the control plane (leader only). Learners are caught up and receive
    /// items, but count in no majority.
    Learners(Members),
    /// The connection to another node was established or lost.
    Peer {
        /// The other store.
        store: StoreId,
        /// Whether the store is reachable.
        reachable: bool,
    },
    /// A reply without effects is ready (leader only). It was computed from the newest state, may depend on
    /// pending items, and must wait for confirmation.
    Read {
        /// The driver's token for the read.
        token: Token,
        /// The pending items that the read observed.
        rests_on: ShortList<OpId>,
    },
    /// A read arrived at a follower, and the driver asks whether it can be served locally.
    FollowerRead {
        /// The driver's token for the read.
        token: Token,
        /// The keys that the read accesses.
        what: ReadScope,
        /// Whether the read is labelled: it reports a write in flight as a label instead of waiting for it.
        labelled: bool,
    },
    /// The tree's GC watermarks, which limit what this replica may serve as items or as a delta.
    ///
    /// Report them whenever they move, before any data is purged as a result. Also report them once at
    /// startup, after the effects of [`crate::Replica::recover`]. At startup, `floor` must be at least the
    /// durable applied index, because the last transfer may have brought incomplete items, and `gc_floor`
    /// must be at least the ceiling of the last ingested files.
    GcWatermarks {
        /// The version below which history has been purged.
        floor: OpId,
        /// The version of the highest purged tombstone.
        gc_floor: OpId,
    },
    /// The driver has read a piece that [`crate::Effect::ReadPiece`] requested. It sends the data along with
    /// the [`Message::Piece`] that follows.
    PieceRead {
        /// The transfer.
        transfer: TransferId,
        /// The number of the piece.
        number: u64,
        /// The items in the piece, if it carries whole items.
        items: Vec<OpId>,
        /// The position at which the piece ends, so that the receiver can resume at another source.
        cursor: Arc<[u8]>,
        /// Set on the last piece: the receiver's `doubtful` items whose values are in the pinned snapshot.
        end: Option<Vec<OpId>>,
    },
    /// The driver could not read the piece because the history is gone or the disk failed. Another source
    /// must serve the transfer.
    PieceFailed {
        /// The transfer.
        transfer: TransferId,
    },
    /// The piece of an [`crate::Effect::Ingest`] is durable or, if it was to be staged, is in the staging
    /// buffer.
    Ingested {
        /// The transfer.
        transfer: TransferId,
        /// The number of the piece.
        number: u64,
    },
    /// The storage engine or an operator asks this replica to give up leadership.
    StepDown(StepDown),
}

/// Why a leader should transfer its leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum StepDown {
    /// The store refuses writes after a failed write or fsync.
    Poisoned,
    /// The disk is full.
    DiskFull,
    /// This node's fsync is slow compared with that of the other members.
    SlowDisk,
    /// An operator is draining the node. The leader stops accepting proposals, waits for pending items to
    /// commit, and then requests a leadership transfer.
    Drain,
}
