//! Encoding of messages.

use super::kind;
use crate::bytes_in::{put_counted, put_u64, put_varint};
use kvorum_sync::{
    Adopt, Applied, BasisItem, Epoch, Fetch, Gather, Hello, Item, KeyState, Keys, Members, Membership,
    Message, OpId, Piece, Promise, Promised, ReadScope, ReplicaState, StoreId, TransferId, TransferKind,
    Want,
};

/// Appends a message's kind and fields, without its payload. The remaining kinds are passed on to `rare_message`.
pub(super) fn message(out: &mut Vec<u8>, message: &Message) {
    match message {
        Message::Gather(gather) => put_gather(out, gather),
        Message::Promised(promised) => put_promised(out, promised),
        Message::Refused { epoch, promised } => {
            put_kind_and_epoch(out, kind::REFUSED, *epoch);
            put_epoch(out, *promised);
        }
        Message::Adopt(adopt) => put_adopt(out, adopt),
        Message::Adopted { epoch, applied, replica_state } => {
            put_kind_and_epoch(out, kind::ADOPTED, *epoch);
            put_op(out, *applied);
            put_replica_state(out, *replica_state);
        }
        Message::Write { epoch, item, commit_index } => {
            put_kind_and_epoch(out, kind::WRITE, *epoch);
            put_item(out, item);
            put_op(out, *commit_index);
        }
        Message::Ack { epoch, first, last, applied } => {
            put_kind_and_epoch(out, kind::ACK, *epoch);
            put_varint(out, *first);
            put_varint(out, *last);
            put_op(out, *applied);
        }
        Message::CommitIndex { epoch, commit_index, digest, head } => {
            put_kind_and_epoch(out, kind::COMMIT_INDEX, *epoch);
            put_op(out, *commit_index);
            put_u64(out, digest.0);
            put_varint(out, *head);
        }
        Message::Reached { epoch, commit_index, digest } => {
            put_kind_and_epoch(out, kind::REACHED, *epoch);
            put_op(out, *commit_index);
            put_u64(out, digest.0);
        }
        Message::Missing { epoch, first, last } => {
            put_kind_and_epoch(out, kind::MISSING, *epoch);
            put_varint(out, *first);
            put_varint(out, *last);
        }
        other => rare_message(out, other),
    }
}

/// Appends the kind and fields of a message that `message` does not encode itself.
fn rare_message(out: &mut Vec<u8>, message: &Message) {
    match message {
        Message::Announce { promise } => {
            out.push(kind::ANNOUNCE);
            put_promise(out, promise);
        }
        Message::Hello(hello) => put_hello(out, hello),
        Message::Resume { epoch, upto, sources } => {
            put_kind_and_epoch(out, kind::RESUME, *epoch);
            put_applied(out, upto);
            put_stores(out, sources.as_slice());
        }
        Message::Fetch(fetch) => put_fetch(out, fetch),
        Message::Piece(piece) => put_piece(out, piece),
        Message::Preparing { transfer } => put_preparing(out, *transfer),
        Message::CannotServe { transfer } => {
            out.push(kind::CANNOT_SERVE);
            put_transfer(out, *transfer);
        }
        Message::AskRead(ask) => {
            put_kind_and_epoch(out, kind::ASK_READ, ask.epoch);
            put_varint(out, ask.id);
            put_op(out, ask.applied);
            put_read_scope(out, &ask.what);
        }
        Message::ReadAnswer(answer) => {
            put_kind_and_epoch(out, kind::READ_ANSWER, answer.epoch);
            put_varint(out, answer.id);
            put_varint(out, answer.keys.as_slice().len() as u64);
            for state in answer.keys.as_slice() {
                put_key_state(out, state);
            }
        }
        Message::AskCommitIndex { epoch, sent } => {
            put_kind_and_epoch(out, kind::ASK_COMMIT_INDEX, *epoch);
            put_u64(out, sent.0);
        }
        Message::CommitIndexAt { epoch, sent, committed } => {
            put_kind_and_epoch(out, kind::COMMIT_INDEX_AT, *epoch);
            put_u64(out, sent.0);
            put_op(out, *committed);
        }
        Message::Quarantine { epoch, commit_index } => {
            put_kind_and_epoch(out, kind::QUARANTINE, *epoch);
            put_op(out, *commit_index);
        }
        Message::Ping { epoch, round } => {
            put_kind_and_epoch(out, kind::PING, *epoch);
            put_varint(out, *round);
        }
        Message::Pong { epoch, round } => {
            put_kind_and_epoch(out, kind::PONG, *epoch);
            put_varint(out, *round);
        }
        // The remaining, frequent kinds of message are encoded by the function `message`.
        _ => {}
    }
}

/// Appends the kind of a message and the epoch that is its first field.
fn put_kind_and_epoch(out: &mut Vec<u8>, kind: u8, epoch: Epoch) {
    out.push(kind);
    put_epoch(out, epoch);
}

fn put_epoch(out: &mut Vec<u8>, epoch: Epoch) {
    out.extend_from_slice(&epoch.get().to_le_bytes());
}

fn put_op(out: &mut Vec<u8>, op: OpId) {
    put_u64(out, op.version());
}

fn put_ops(out: &mut Vec<u8>, ops: &[OpId]) {
    put_varint(out, ops.len() as u64);
    for op in ops {
        put_op(out, *op);
    }
}

fn put_stores(out: &mut Vec<u8>, stores: &[StoreId]) {
    put_varint(out, stores.len() as u64);
    for store in stores {
        put_u64(out, store.0);
    }
}

fn put_promise(out: &mut Vec<u8>, promise: &Promise) {
    put_epoch(out, promise.epoch);
    put_u64(out, promise.manager.0);
    put_u64(out, promise.nonce);
}

fn put_applied(out: &mut Vec<u8>, applied: &Applied) {
    put_op(out, applied.op);
    put_u64(out, applied.digest.0);
    put_varint(out, applied.time);
}

fn put_replica_state(out: &mut Vec<u8>, replica_state: ReplicaState) {
    match replica_state {
        ReplicaState::Complete => out.push(0),
        ReplicaState::Rebuilding { until } => {
            out.push(1);
            put_op(out, until);
        }
    }
}

fn put_transfer(out: &mut Vec<u8>, transfer: TransferId) {
    put_u64(out, transfer.nonce);
    put_varint(out, transfer.number);
}

/// Appends the description of a log item, without its writes. Its keys are the flag 1 for all keys, or else the flag 0
/// and a list of hashes.
fn put_item(out: &mut Vec<u8>, item: &Item) {
    put_op(out, item.op);
    put_varint(out, item.time);
    put_u64(out, item.digest.0);

    match &item.keys {
        Keys::All => out.push(1),
        Keys::Of(keys) => {
            out.push(0);
            put_varint(out, keys.as_slice().len() as u64);
            for key in keys.as_slice() {
                put_u64(out, key.0);
            }
        }
    }

    put_ops(out, item.reads.as_slice());
}

fn put_members(out: &mut Vec<u8>, members: &Members) {
    put_stores(out, members.as_slice());
}

fn put_membership(out: &mut Vec<u8>, membership: &Membership) {
    put_members(out, &membership.old);
    put_members(out, &membership.new);
}

fn put_gather(out: &mut Vec<u8>, gather: &Gather) {
    out.push(kind::GATHER);
    put_promise(out, &gather.promise);
    put_membership(out, &gather.membership);
}

/// Appends the kind and fields of a `Promised` message.
fn put_promised(out: &mut Vec<u8>, promised: &Promised) {
    out.push(kind::PROMISED);
    put_promise(out, &promised.promise);
    put_epoch(out, promised.epoch);
    put_applied(out, &promised.applied);

    put_varint(out, promised.tail.len() as u64);
    for item in &promised.tail {
        put_item(out, item);
    }

    put_replica_state(out, promised.replica_state);
}

/// Appends the kind and fields of an `Adopt` message.
fn put_adopt(out: &mut Vec<u8>, adopt: &Adopt) {
    out.push(kind::ADOPT);
    put_promise(out, &adopt.promise);
    put_epoch(out, adopt.basis_epoch);
    put_applied(out, &adopt.applied);

    put_varint(out, adopt.basis.len() as u64);
    for BasisItem { item, holders, completed } in &adopt.basis {
        put_item(out, item);
        put_stores(out, holders.as_slice());
        out.push(u8::from(*completed));
    }

    put_op(out, adopt.basis_end);
    put_stores(out, adopt.sources.as_slice());
    put_op(out, adopt.head);
}

/// Appends the kind and fields of a `Hello` message.
fn put_hello(out: &mut Vec<u8>, hello: &Hello) {
    out.push(kind::HELLO);
    put_epoch(out, hello.promised);
    put_epoch(out, hello.epoch);
    put_op(out, hello.applied);

    put_varint(out, hello.held.len() as u64);
    for (first, last) in &hello.held {
        put_varint(out, *first);
        put_varint(out, *last);
    }

    put_replica_state(out, hello.replica_state);
}

/// Appends what a `Fetch` message asks for: a flag for the variant, and then its fields.
fn put_want(out: &mut Vec<u8>, want: &Want) {
    match want {
        Want::Items(ops) => {
            out.push(0);
            put_ops(out, ops);
        }
        Want::Final { since, upto, doubtful } => {
            out.push(1);
            put_op(out, *since);
            put_op(out, *upto);
            put_ops(out, doubtful);
        }
    }
}

fn put_fetch(out: &mut Vec<u8>, fetch: &Fetch) {
    out.push(kind::FETCH);
    put_transfer(out, fetch.transfer);
    put_epoch(out, fetch.epoch);
    put_want(out, &fetch.want);
    put_varint(out, fetch.next);
    put_varint(out, fetch.credit);
    put_counted(out, &fetch.cursor);
}

/// Encodes `Preparing` as an empty piece with a number that no receiver expects.
fn put_preparing(out: &mut Vec<u8>, transfer: TransferId) {
    let piece = Piece {
        transfer,
        epoch: Epoch::ZERO,
        number: super::PREPARING,
        transfer_kind: TransferKind::Items,
        items: Vec::new(),
        cursor: [].into(),
        end: None,
    };
    put_piece(out, &piece);

    // Append an empty piece payload, which consists of a zero flags byte.
    out.push(0);
}

/// Appends the kind and fields of a `Piece` message, one chunk of a transfer between replicas, without its payload.
fn put_piece(out: &mut Vec<u8>, piece: &Piece) {
    out.push(kind::PIECE);
    put_transfer(out, piece.transfer);
    put_epoch(out, piece.epoch);
    put_varint(out, piece.number);
    out.push(transfer_kind_number(piece.transfer_kind));
    put_ops(out, &piece.items);
    put_counted(out, &piece.cursor);

    match &piece.end {
        None => out.push(0),
        Some(confirmed) => {
            out.push(1);
            put_ops(out, confirmed);
        }
    }
}

fn transfer_kind_number(transfer_kind: TransferKind) -> u8 {
    match transfer_kind {
        TransferKind::Items => 0,
        TransferKind::Delta => 1,
        TransferKind::Files => 2,
    }
}

fn put_read_scope(out: &mut Vec<u8>, scope: &ReadScope) {
    match scope {
        ReadScope::Range => out.push(1),
        ReadScope::Keys(keys) => {
            out.push(0);
            put_varint(out, keys.as_slice().len() as u64);
            for key in keys.as_slice() {
                put_u64(out, key.0);
            }
        }
    }
}

fn put_key_state(out: &mut Vec<u8>, state: &KeyState) {
    put_op(out, state.committed);
    put_op(out, state.pending);
    put_op(out, state.wait);
}
