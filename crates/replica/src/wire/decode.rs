//! Decoding of messages.

use super::kind;
use crate::bytes_in::{Expected, Reader};
use kvorum_sync::{
    Adopt, Applied, AskRead, BasisItem, Digest, Epoch, Fetch, Gather, Hello, Item, KeyHash, KeyState, Keys,
    MEMBERS_MAX, Members, Membership, Message, Moment, OpId, Piece, Promise, Promised, ReadAnswer, ReadScope,
    ReplicaState, ShortList, StoreId, TransferId, TransferKind, Want,
};

type Read<T> = Result<T, Expected>;

/// The minimum encoded size of an item.
const ITEM_BYTES_MIN: usize = 19;

/// Decodes a message's kind and fields. The fields are read in the order in which they are written here, which is their
/// order on the wire. An error names what was expected. The kinds with larger fields are passed on to `large_message`.
pub(super) fn message(reader: &mut Reader<'_>) -> Read<Message> {
    let kind = reader.u8("a kind of message")?;
    match kind {
        kind::WRITE => {
            Ok(Message::Write { epoch: epoch(reader)?, item: item(reader)?, commit_index: op(reader)? })
        }
        kind::ACK => Ok(Message::Ack {
            epoch: epoch(reader)?,
            first: number(reader)?,
            last: number(reader)?,
            applied: op(reader)?,
        }),
        kind::COMMIT_INDEX => Ok(Message::CommitIndex {
            epoch: epoch(reader)?,
            commit_index: op(reader)?,
            digest: digest(reader)?,
            head: number(reader)?,
        }),
        kind::REACHED => {
            Ok(Message::Reached { epoch: epoch(reader)?, commit_index: op(reader)?, digest: digest(reader)? })
        }
        kind::MISSING => {
            Ok(Message::Missing { epoch: epoch(reader)?, first: number(reader)?, last: number(reader)? })
        }
        kind::PING => Ok(Message::Ping { epoch: epoch(reader)?, round: number(reader)? }),
        kind::PONG => Ok(Message::Pong { epoch: epoch(reader)?, round: number(reader)? }),
        kind::REFUSED => Ok(Message::Refused { epoch: epoch(reader)?, promised: epoch(reader)? }),
        kind::ADOPTED => Ok(Message::Adopted {
            epoch: epoch(reader)?,
            applied: op(reader)?,
            replica_state: replica_state(reader)?,
        }),
        kind::QUARANTINE => Ok(Message::Quarantine { epoch: epoch(reader)?, commit_index: op(reader)? }),
        kind::ANNOUNCE => Ok(Message::Announce { promise: promise(reader)? }),
        kind::CANNOT_SERVE => Ok(Message::CannotServe { transfer: transfer(reader)? }),
        kind::ASK_COMMIT_INDEX => {
            Ok(Message::AskCommitIndex { epoch: epoch(reader)?, sent: moment(reader)? })
        }
        kind::COMMIT_INDEX_AT => Ok(Message::CommitIndexAt {
            epoch: epoch(reader)?,
            sent: moment(reader)?,
            committed: op(reader)?,
        }),
        kind => large_message(kind, reader),
    }
}

/// Decodes the fields of a message whose `kind` has been read, for the kinds that `message` does not decode itself.
/// Fails for an unknown kind.
///
/// The first argument of `Reader::list` is the minimum encoded size of an element, with which it rejects a count that
/// the remaining bytes cannot hold.
fn large_message(kind: u8, reader: &mut Reader<'_>) -> Read<Message> {
    match kind {
        kind::GATHER => {
            let promise = promise(reader)?;
            let membership = membership(reader)?;
            Ok(Message::Gather(Box::new(Gather { promise, membership })))
        }
        kind::PROMISED => Ok(Message::Promised(Box::new(Promised {
            promise: promise(reader)?,
            epoch: epoch(reader)?,
            applied: applied(reader)?,
            tail: reader.list(ITEM_BYTES_MIN, "items", item)?,
            replica_state: replica_state(reader)?,
        }))),
        kind::ADOPT => adopt(reader),
        kind::HELLO => Ok(Message::Hello(Box::new(Hello {
            promised: epoch(reader)?,
            epoch: epoch(reader)?,
            applied: op(reader)?,
            held: reader.list(2, "ranges", |reader| Ok((number(reader)?, number(reader)?)))?,
            replica_state: replica_state(reader)?,
        }))),
        kind::RESUME => Ok(Message::Resume {
            epoch: epoch(reader)?,
            upto: applied(reader)?,
            sources: ShortList::of(&stores(reader)?),
        }),
        kind::FETCH => Ok(Message::Fetch(Box::new(Fetch {
            transfer: transfer(reader)?,
            epoch: epoch(reader)?,
            want: want(reader)?,
            next: number(reader)?,
            credit: number(reader)?,
            cursor: cursor(reader)?,
        }))),
        kind::PIECE => piece(reader),
        kind::ASK_READ => Ok(Message::AskRead(Box::new(AskRead {
            epoch: epoch(reader)?,
            id: number(reader)?,
            applied: op(reader)?,
            what: read_scope(reader)?,
        }))),
        kind::READ_ANSWER => {
            let epoch = epoch(reader)?;
            let id = number(reader)?;
            let keys = reader.list(24, "states of keys", |reader| {
                Ok(KeyState { committed: op(reader)?, pending: op(reader)?, wait: op(reader)? })
            })?;
            Ok(Message::ReadAnswer(Box::new(ReadAnswer { epoch, id, keys: ShortList::of(&keys) })))
        }
        _ => Err("a known kind of message"),
    }
}

fn epoch(reader: &mut Reader<'_>) -> Read<Epoch> {
    Epoch::new(reader.u32("an epoch")?).ok_or("an epoch of 24 bits")
}

fn op(reader: &mut Reader<'_>) -> Read<OpId> {
    reader.op("an op id")
}

fn ops(reader: &mut Reader<'_>) -> Read<Vec<OpId>> {
    reader.list(8, "op ids", op)
}

fn number(reader: &mut Reader<'_>) -> Read<u64> {
    reader.varint("a number")
}

fn moment(reader: &mut Reader<'_>) -> Read<Moment> {
    reader.u64("a moment").map(Moment)
}

fn digest(reader: &mut Reader<'_>) -> Read<Digest> {
    reader.u64("a digest").map(Digest)
}

fn stores(reader: &mut Reader<'_>) -> Read<Vec<StoreId>> {
    reader.list(8, "stores", |reader| reader.u64("a store").map(StoreId))
}

fn promise(reader: &mut Reader<'_>) -> Read<Promise> {
    Ok(Promise {
        epoch: epoch(reader)?,
        manager: StoreId(reader.u64("a store")?),
        nonce: reader.u64("a nonce")?,
    })
}

fn applied(reader: &mut Reader<'_>) -> Read<Applied> {
    Ok(Applied { op: op(reader)?, digest: digest(reader)?, time: number(reader)? })
}

fn replica_state(reader: &mut Reader<'_>) -> Read<ReplicaState> {
    if reader.flag("a replica state")? {
        Ok(ReplicaState::Rebuilding { until: op(reader)? })
    } else {
        Ok(ReplicaState::Complete)
    }
}

fn transfer(reader: &mut Reader<'_>) -> Read<TransferId> {
    Ok(TransferId { nonce: reader.u64("a nonce")?, number: number(reader)? })
}

fn hashes(reader: &mut Reader<'_>) -> Read<ShortList<KeyHash>> {
    let keys = reader.list(8, "hashes of keys", |reader| reader.u64("a hash").map(KeyHash))?;
    Ok(ShortList::of(&keys))
}

/// Decodes the description of a log item, without its writes. A flag marks an item that affects all keys.
fn item(reader: &mut Reader<'_>) -> Read<Item> {
    let op = op(reader)?;
    let time = number(reader)?;
    let digest = digest(reader)?;
    let keys = if reader.flag("keys")? { Keys::All } else { Keys::Of(hashes(reader)?) };
    let reads = ShortList::of(&ops(reader)?);
    Ok(Item { op, time, digest, keys, reads })
}

fn members(reader: &mut Reader<'_>) -> Read<Members> {
    let list = stores(reader)?;
    if list.len() > MEMBERS_MAX {
        return Err("fewer members");
    }
    Ok(Members::of(&list))
}

/// Decodes the old and the new members of a group, neither of which may be empty.
fn membership(reader: &mut Reader<'_>) -> Read<Membership> {
    let old = members(reader)?;
    let new = members(reader)?;
    if old.as_slice().is_empty() || new.as_slice().is_empty() {
        return Err("at least one member");
    }
    Ok(Membership { old, new })
}

/// Decodes the fields of an `Adopt` message, whose kind has been read.
fn adopt(reader: &mut Reader<'_>) -> Read<Message> {
    let promise = promise(reader)?;
    let basis_epoch = epoch(reader)?;
    let applied = applied(reader)?;

    // Each element has at least an item, one byte for the count of its holders, and one for the flag.
    let basis = reader.list(ITEM_BYTES_MIN + 2, "items of the basis", |reader| {
        Ok(BasisItem {
            item: item(reader)?,
            holders: ShortList::of(&stores(reader)?),
            completed: reader.flag("the completed flag")?,
        })
    })?;

    let basis_end = op(reader)?;
    let sources = ShortList::of(&stores(reader)?);
    let head = op(reader)?;
    Ok(Message::Adopt(Box::new(Adopt { promise, basis_epoch, applied, basis, basis_end, sources, head })))
}

fn want(reader: &mut Reader<'_>) -> Read<Want> {
    if reader.flag("the kind of request")? {
        Ok(Want::Final { since: op(reader)?, upto: op(reader)?, doubtful: ops(reader)? })
    } else {
        Ok(Want::Items(ops(reader)?))
    }
}

fn cursor(reader: &mut Reader<'_>) -> Read<std::sync::Arc<[u8]>> {
    let length = reader.count(1, "a cursor")?;
    Ok(reader.slice(length, "a cursor")?.into())
}

/// Decodes the fields of a `Piece` message, one chunk of a transfer between replicas. Its kind has been read, and its
/// payload is left in the reader.
fn piece(reader: &mut Reader<'_>) -> Read<Message> {
    let transfer = transfer(reader)?;
    let epoch = epoch(reader)?;
    let number = number(reader)?;
    let transfer_kind = match reader.u8("a way")? {
        0 => TransferKind::Items,
        1 => TransferKind::Delta,
        2 => TransferKind::Files,
        _ => return Err("a known transfer kind"),
    };

    let items = ops(reader)?;
    let cursor = cursor(reader)?;
    let end = if reader.flag("the end flag")? { Some(ops(reader)?) } else { None };
    Ok(Message::Piece(Box::new(Piece { transfer, epoch, number, transfer_kind, items, cursor, end })))
}

fn read_scope(reader: &mut Reader<'_>) -> Read<ReadScope> {
    if reader.flag("the read scope")? { Ok(ReadScope::Range) } else { Ok(ReadScope::Keys(hashes(reader)?)) }
}
