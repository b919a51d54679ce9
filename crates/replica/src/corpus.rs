//! The seed corpus for fuzzing this crate's decoders. Each entry consists of a target in `fuzz/`, a name and
//! the bytes.

use crate::hard_state::HardState;
use crate::write_set::{Payload, WriteSet};
use crate::{log_entry, transfer, wire};
use bytes::Bytes;
use kvorum_engine::Attributes;
use kvorum_sync::{
    Applied, Digest, Epoch, Item, OpId, Promise, ReplicaState, ShortList, StoreId, TransferKind,
};

const TRANSFER_KINDS: [(&str, TransferKind); 3] = [
    ("piece-items", TransferKind::Items),
    ("piece-delta", TransferKind::Delta),
    ("piece-files", TransferKind::Files),
];

/// Returns sample encodings of the messages, and of the data that is stored or attached to messages.
pub fn corpus() -> Vec<(&'static str, String, Vec<u8>)> {
    let mut writes = WriteSet::new();
    writes.put(b"\x10key", b"value", Attributes { expires_at: Some(1 << 40), tag: 3 });
    writes.delete(b"\x10other", Attributes::default());
    let payload = writes.finish();

    let op = OpId::new(Epoch::new(7).unwrap_or(Epoch::ZERO), 9);
    let digest = payload.digest(op);
    let keys = payload.keys().clone();
    let item = Item { op, time: 1234, digest, keys, reads: ShortList::of(&[OpId::from_version(8)]) };

    let row = HardState {
        promise: Promise { epoch: op.epoch(), manager: StoreId(u64::MAX), nonce: 3 },
        epoch: op.epoch(),
        basis_end: op,
        applied: Applied { op, digest: Digest(11), time: 12 },
        replica_state: ReplicaState::Rebuilding { until: OpId::MAX },
        trees: vec![5],
        origin: kvorum_sync::Epoch::ZERO,
        floor: OpId::from_version(6),
        gc_floor: OpId::from_version(7),
    };

    let data = |name: &str, bytes: &[u8]| ("shard_data", name.to_owned(), bytes.to_vec());
    let mut all = wire::examples::corpus();
    all.push(data("row", &row.encode()));
    all.push(data("row-of-group", &HardState { trees: vec![5, 6], ..row }.encode()));
    all.push(data("note", &log_entry::encode(&item, log_entry::Origin::Own, &payload)));
    all.push(data("writes", payload.bytes()));

    for (transfer_kind, piece) in transfer::one_of_each(&payload) {
        let name =
            TRANSFER_KINDS.iter().find(|(_, other)| *other == transfer_kind).map_or("", |(name, _)| name);
        all.push(data(name, &piece));
    }
    all
}

/// Returns whether `bytes` decode successfully as the kind of data that `name` denotes.
pub fn is_read(name: &str, bytes: &Bytes) -> bool {
    match name {
        "row" | "row-of-group" => HardState::decode(bytes).is_ok(),
        "note" => log_entry::decode(OpId::ZERO, bytes).is_ok(),
        "writes" => Payload::parse(bytes.clone()).is_ok_and(|payload| payload.writes().count() == 2),
        name => {
            let transfer_kind = TRANSFER_KINDS.iter().find(|(other, _)| *other == name);
            transfer_kind.is_some_and(|(_, transfer_kind)| {
                transfer::check_piece(*transfer_kind, bytes, u16::MAX).is_ok()
            })
        }
    }
}
