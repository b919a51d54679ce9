//! The encoding of an item in the log index, as the note of the batch that stores its values. The note lists
//! the item's tree keys, so that the item can be retracted or read back given only its op id.
//!
//! ```text
//! format 1 · kind · time varint · digest u64 · clears · reads (count, op ids) · keys (count, each counted)
//! ```

use crate::bytes_in::{Expected, Reader, put_counted, put_u64, put_varint};
use crate::write_set::{Payload, WriteSet, key_hash, keys_of};
use bytes::Bytes;
use kvorum_engine::{Attributes, Batch, FoundKind, Snapshot, Tree, View};
use kvorum_sync::{Digest, Item, KeyHash, OpId, ShortList};
use std::collections::{BTreeMap, BTreeSet};

const FORMAT: u8 = 1;

/// A size that covers a note without its keys in nearly all cases.
const NOTE_BYTES: usize = 40;

/// The way in which an item reached this replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The item is part of the replica's own log.
    Own = 0,
    /// The item arrived in a transfer of committed data. It is not part of the replica's tail, even while it
    /// is above the applied index.
    Shipped = 1,
}

/// A decoded note.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LogEntry {
    pub(super) item: Item,
    pub(super) origin: Origin,
    pub(super) clears: bool,
    /// The keys that the item writes, as they are stored in the tree.
    pub(super) keys: Vec<Bytes>,
}

/// Encodes the note for `item`, whose writes are `payload`.
pub(super) fn encode(item: &Item, origin: Origin, payload: &Payload) -> Bytes {
    let keys: usize = payload.writes().map(|write| write.key.len() + 2).sum();
    let mut out = Vec::with_capacity(NOTE_BYTES + keys);
    out.extend_from_slice(&[FORMAT, origin as u8]);
    put_varint(&mut out, item.time);
    put_u64(&mut out, item.digest.0);
    out.push(u8::from(payload.clears()));
    let reads = item.reads.as_slice();
    put_varint(&mut out, reads.len() as u64);
    reads.iter().for_each(|read| put_u64(&mut out, read.version()));
    put_varint(&mut out, payload.writes().count() as u64);
    payload.writes().for_each(|write| put_counted(&mut out, write.key));
    out.into()
}

/// Returns a copy of an encoded note with its origin replaced.
pub(super) fn with_origin(note: &Bytes, origin: Origin) -> Bytes {
    let mut out = note.to_vec();
    if let Some(kind) = out.get_mut(1) {
        *kind = origin as u8;
    }
    out.into()
}

/// Decodes the note stored under `op`.
pub(super) fn decode(op: OpId, bytes: &Bytes) -> Result<LogEntry, Expected> {
    let mut reader = Reader::new(bytes);
    if reader.u8("a note's format")? != FORMAT {
        return Err("a known format of a note");
    }
    let origin = if reader.flag("how an item came")? { Origin::Shipped } else { Origin::Own };
    let time = reader.varint("a time")?;
    let digest = Digest(reader.u64("a digest")?);
    let clears = reader.flag("whether all is cleared")?;
    let reads = reader.list(8, "op ids", |reader| reader.op("an op id"))?;
    let keys = reader.list(1, "keys", |reader| reader.counted("a key"))?;
    reader.end()?;
    let hashes: Vec<KeyHash> = keys.iter().map(|key| key_hash(key)).collect();
    let item = Item { op, time, digest, keys: keys_of(clears, &hashes), reads: ShortList::of(&reads) };
    Ok(LogEntry { item, origin, clears, keys })
}

/// Returns the notes that the tree has for `ops`. May block on the disk.
pub(super) fn of_items(tree: &Tree, ops: &[OpId]) -> kvorum_engine::Result<BTreeMap<OpId, Bytes>> {
    let (Some(first), Some(last)) = (ops.iter().min(), ops.iter().max()) else { return Ok(BTreeMap::new()) };
    let wanted: BTreeSet<OpId> = ops.iter().copied().collect();
    let notes = tree.notes(first.version()..=last.version())?;
    let named = notes.into_iter().map(|(version, note)| (OpId::from_version(version), note));
    Ok(named.filter(|(op, _)| wanted.contains(op)).collect())
}

impl LogEntry {
    /// Adds the retraction of the item's writes and note to `batch`.
    pub(super) fn retract(&self, batch: &mut Batch, tree: &Tree) {
        let version = self.item.op.version();
        if self.clears {
            batch.retract_clear(tree, version);
        }
        self.keys.iter().for_each(|key| batch.retract(tree, key, version));
        batch.retract_note(tree, version);
    }

    /// Reads the item's writes back from the tree, or returns `None` if one is missing. May block on the
    /// disk.
    pub(super) fn read_back(
        &self,
        tree: &Tree,
        snapshot: &Snapshot,
    ) -> kvorum_engine::Result<Option<Payload>> {
        let version = self.item.op.version();
        let view = View::at(version).of(snapshot);
        let mut writes = WriteSet::new();
        writes.mark_read_back();
        if self.clears {
            writes.clear();
        }
        for key in &self.keys {
            let found = tree.get(key, &view)?.filter(|found| found.version == version);
            let Some(found) = found else { return Ok(None) };
            let attributes = Attributes { expires_at: found.expires_at, tag: found.tag };
            match found.kind {
                FoundKind::Value => writes.put(key, &found.value, attributes),
                FoundKind::Tombstone => writes.delete(key, attributes),
            }
        }
        Ok(Some(writes.finish()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_names_what_its_item_wrote() {
        let mut writes = WriteSet::new();
        writes.put(b"\x10key", b"value", Attributes::default());
        writes.clear();
        let payload = writes.finish();
        let op = OpId::from_version(9);
        let item = Item {
            op,
            time: 1234,
            digest: payload.digest(op),
            keys: payload.keys().clone(),
            reads: ShortList::of(&[OpId::from_version(7), OpId::from_version(8)]),
        };
        let bytes = encode(&item, Origin::Own, &payload);
        let note = decode(op, &bytes).unwrap();
        assert_eq!((&note.item, note.origin, note.clears), (&item, Origin::Own, true));
        assert_eq!(note.keys, [&b"\x10key"[..]]);
        let shipped = decode(op, &with_origin(&bytes, Origin::Shipped)).unwrap();
        assert_eq!(shipped, LogEntry { origin: Origin::Shipped, ..note });
        for length in 0..bytes.len() {
            assert!(decode(op, &bytes.slice(..length)).is_err(), "{length}");
        }
    }
}
