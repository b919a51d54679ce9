//! Random messages of every kind, for tests and as a seed corpus for fuzzing.

use super::{ShardMessage, encode, kind};
use bytes::Bytes;
use kvorum_catalog::ShardId;
use kvorum_sync::{
    Adopt, Applied, AskRead, BasisItem, Digest, Epoch, Fetch, Gather, Hello, Item, KeyHash, KeyState, Keys,
    Members, Membership, Message, Moment, OpId, Piece, Promise, Promised, ReadAnswer, ReadScope,
    ReplicaState, ShortList, StoreId, TransferId, TransferKind, Want,
};

/// The first shard of the group that the messages are for.
const SHARD: ShardId = ShardId { namespace: 0, index: 7 };

/// A generator of random messages and their fields.
pub(super) struct Draw(pub(super) fastrand::Rng);

impl Draw {
    /// Returns a list of up to four elements, each drawn by `one`.
    fn some<T>(&mut self, mut one: impl FnMut(&mut Self) -> T) -> Vec<T> {
        let count = self.0.usize(0..5);
        (0..count).map(|_| one(self)).collect()
    }

    /// Returns a number with a random bit length, so that varints of all sizes occur.
    fn u64(&mut self) -> u64 {
        self.0.u64(..) >> self.0.u32(0..64)
    }

    fn epoch(&mut self) -> Epoch {
        Epoch::new(self.0.u32(..1 << 24)).unwrap_or(Epoch::ZERO)
    }

    fn op(&mut self) -> OpId {
        OpId::from_version(self.u64())
    }

    fn ops(&mut self) -> Vec<OpId> {
        self.some(Self::op)
    }

    fn store(&mut self) -> StoreId {
        StoreId(self.0.u64(..))
    }

    fn stores(&mut self) -> ShortList<StoreId> {
        ShortList::of(&self.some(Self::store))
    }

    fn promise(&mut self) -> Promise {
        Promise { epoch: self.epoch(), manager: self.store(), nonce: self.u64() }
    }

    fn members(&mut self) -> Members {
        let mut list = self.some(Self::store);
        list.push(self.store());
        Members::of(&list)
    }

    fn applied(&mut self) -> Applied {
        Applied { op: self.op(), digest: Digest(self.u64()), time: self.u64() }
    }

    fn replica_state(&mut self) -> ReplicaState {
        if self.0.bool() { ReplicaState::Complete } else { ReplicaState::Rebuilding { until: self.op() } }
    }

    fn transfer(&mut self) -> TransferId {
        TransferId { nonce: self.u64(), number: self.u64() }
    }

    fn hashes(&mut self) -> ShortList<KeyHash> {
        ShortList::of(&self.some(|draw| KeyHash(draw.u64())))
    }

    fn item(&mut self) -> Item {
        let keys = if self.0.bool() { Keys::All } else { Keys::Of(self.hashes()) };
        let reads = ShortList::of(&self.ops());
        Item { op: self.op(), time: self.u64(), digest: Digest(self.u64()), keys, reads }
    }

    fn basis(&mut self) -> BasisItem {
        BasisItem { item: self.item(), holders: self.stores(), completed: self.0.bool() }
    }

    fn bytes(&mut self) -> std::sync::Arc<[u8]> {
        self.some(|draw| draw.0.u8(..)).into()
    }

    fn transfer_kind(&mut self) -> TransferKind {
        [TransferKind::Items, TransferKind::Delta, TransferKind::Files][self.0.usize(..3)]
    }

    /// Returns a message of this kind with random fields.
    pub(super) fn message(&mut self, kind: u8) -> Message {
        let epoch = self.epoch();
        match kind {
            kind::GATHER => {
                let membership = Membership { old: self.members(), new: self.members() };
                Message::Gather(Box::new(Gather { promise: self.promise(), membership }))
            }
            kind::PROMISED => Message::Promised(Box::new(Promised {
                promise: self.promise(),
                epoch,
                applied: self.applied(),
                tail: self.some(Self::item),
                replica_state: self.replica_state(),
            })),
            kind::REFUSED => Message::Refused { epoch, promised: self.epoch() },
            kind::ADOPT => Message::Adopt(Box::new(Adopt {
                promise: self.promise(),
                basis_epoch: epoch,
                applied: self.applied(),
                basis: self.some(Self::basis),
                basis_end: self.op(),
                sources: self.stores(),
                head: self.op(),
            })),
            kind::ADOPTED => {
                Message::Adopted { epoch, applied: self.op(), replica_state: self.replica_state() }
            }
            kind::WRITE => Message::Write { epoch, item: self.item(), commit_index: self.op() },
            kind::ACK => Message::Ack { epoch, first: self.u64(), last: self.u64(), applied: self.op() },
            kind::COMMIT_INDEX => Message::CommitIndex {
                epoch,
                commit_index: self.op(),
                digest: Digest(self.u64()),
                head: self.u64(),
            },
            kind::REACHED => Message::Reached { epoch, commit_index: self.op(), digest: Digest(self.u64()) },
            kind::MISSING => Message::Missing { epoch, first: self.u64(), last: self.u64() },
            kind::ANNOUNCE => Message::Announce { promise: self.promise() },
            kind::HELLO => Message::Hello(Box::new(Hello {
                promised: self.epoch(),
                epoch,
                applied: self.op(),
                held: self.some(|draw| (draw.u64(), draw.u64())),
                replica_state: self.replica_state(),
            })),
            kind => self.message_of_other_kind(kind, epoch),
        }
    }

    /// Returns a message with random fields, for the kinds that `message` does not handle itself. An unknown kind gives
    /// a `Quarantine` message.
    fn message_of_other_kind(&mut self, kind: u8, epoch: Epoch) -> Message {
        match kind {
            kind::RESUME => Message::Resume { epoch, upto: self.applied(), sources: self.stores() },
            kind::FETCH => {
                let want = if self.0.bool() {
                    Want::Items(self.ops())
                } else {
                    Want::Final { since: self.op(), upto: self.op(), doubtful: self.ops() }
                };
                Message::Fetch(Box::new(Fetch {
                    transfer: self.transfer(),
                    epoch,
                    want,
                    next: self.u64(),
                    credit: self.u64(),
                    cursor: self.bytes(),
                }))
            }
            kind::PIECE => Message::Piece(Box::new(Piece {
                transfer: self.transfer(),
                epoch,
                number: self.u64(),
                transfer_kind: self.transfer_kind(),
                items: self.ops(),
                cursor: self.bytes(),
                end: self.0.bool().then(|| self.ops()),
            })),
            kind::CANNOT_SERVE => Message::CannotServe { transfer: self.transfer() },
            kind::PING => Message::Ping { epoch, round: self.u64() },
            kind::PONG => Message::Pong { epoch, round: self.u64() },
            kind::ASK_READ => {
                let what = if self.0.bool() { ReadScope::Range } else { ReadScope::Keys(self.hashes()) };
                let ask = AskRead { epoch, id: self.u64(), applied: self.op(), what };
                Message::AskRead(Box::new(ask))
            }
            kind::READ_ANSWER => {
                let state =
                    |draw: &mut Self| KeyState { committed: draw.op(), pending: draw.op(), wait: draw.op() };
                let keys = ShortList::of(&self.some(state));
                Message::ReadAnswer(Box::new(ReadAnswer { epoch, id: self.u64(), keys }))
            }
            kind::ASK_COMMIT_INDEX => Message::AskCommitIndex { epoch, sent: Moment(self.u64()) },
            kind::COMMIT_INDEX_AT => {
                Message::CommitIndexAt { epoch, sent: Moment(self.u64()), committed: self.op() }
            }
            _ => Message::Quarantine { epoch, commit_index: self.op() },
        }
    }
}

pub(super) fn bytes_of(message: &ShardMessage) -> Bytes {
    let mut out = Vec::new();
    encode(SHARD, message, &mut out);
    out.into()
}

/// Returns the seed corpus for the decoder: one message of each kind.
pub(crate) fn corpus() -> Vec<(&'static str, String, Vec<u8>)> {
    let mut draw = Draw(fastrand::Rng::with_seed(14));
    let one = |kind| {
        let message = ShardMessage::of(draw.message(kind));
        ("shard_message", format!("kind-{kind:02}"), bytes_of(&message).to_vec())
    };
    (kind::GATHER..=kind::QUARANTINE).map(one).collect()
}
