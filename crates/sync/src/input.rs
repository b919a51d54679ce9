//! Inputs: the events that the driver, the code that performs a replica's I/O, reports to the replication
//! state machine.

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
        /// The replica that sent the message.
        from: StoreId,
        /// The message received from another replica.
        message: Message,
    },
    /// Time has passed. Send a tick every few milliseconds while anything is in flight, and whenever
    /// [`crate::Replica::is_idle`] is false.
    Tick,
    /// Every record up to this one has reached its required durability, in the order of submission.
    Persisted {
        /// The id of the last submitted record that is now durable.
        upto: RecordId,
    },
    /// Proposes a write. Only the leader accepts it.
    Propose(Proposal),
    /// The control plane chose this store as the manager (leader-elect) of a new epoch.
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
        /// The store id of the node whose connection was established or lost.
        store: StoreId,
        /// Whether this node now has a connection to the other node.
        reachable: bool,
    },
    /// The leader has computed the reply to a command that wrote nothing. The reply reflects the newest
    /// state, may depend on uncommitted log items, and must wait until a quorum round has confirmed the
    /// leadership.
    Read {
        /// An id that the caller chooses for the read, and that is returned with the result.
        token: Token,
        /// The pending items that the read observed.
        depends_on: ShortList<OpId>,
    },
    /// A read arrived at a follower, and the driver asks whether it can be served locally.
    FollowerRead {
        /// An id that the caller chooses for the read, and that is returned with the result.
        token: Token,
        /// The keys that the read accesses.
        what: ReadScope,
        /// Whether this is a labelled read (`GETV`), which reports that a write of the key is in flight
        /// instead of waiting for that write.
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
    /// The driver has read the piece (one chunk of a data transfer to another replica) that
    /// [`crate::Effect::ReadPiece`] requested. The driver sends the data along with the [`Message::Piece`]
    /// that follows.
    PieceRead {
        /// The id of the outgoing data transfer for which a piece was read.
        transfer: TransferId,
        /// The number of the piece that was read, counted from 0 in each transfer.
        number: u64,
        /// The items in the piece, if it carries whole items.
        items: Vec<OpId>,
        /// The position at which the piece ends, so that the receiver can resume at another source.
        cursor: Arc<[u8]>,
        /// Set on the last piece: the items whose outcome the receiver asked about (`doubtful`) and whose
        /// values are in the pinned snapshot.
        end: Option<Vec<OpId>>,
    },
    /// The driver could not read the next piece of an outgoing data transfer, because the old versions were
    /// purged or the disk failed. Another source must serve the transfer.
    PieceFailed {
        /// The id of the outgoing data transfer for which a piece could not be read.
        transfer: TransferId,
    },
    /// A piece of some transfer, possibly of another group, is arriving from a node at this moment. The pieces that this
    /// replica awaits from that node are then probably queued behind it, and not lost. This holds for the next tick only.
    PieceArriving {
        /// The node that is sending the piece.
        from: StoreId,
    },
    /// The piece of an incoming data transfer that [`crate::Effect::Ingest`] asked to store is durable or, if
    /// it was only to be buffered (staged), is in the staging buffer.
    Ingested {
        /// The id of the incoming data transfer whose piece was stored.
        transfer: TransferId,
        /// The number of the piece that was stored, counted from 0 in each transfer.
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
