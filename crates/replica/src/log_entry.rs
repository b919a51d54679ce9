//! The encoding of an item in the log index, as the note of the batch that stores its values. The note lists
//! the item's tree keys, so that the item can be retracted or read back given only its op id.
//!
//! ```text
//! format 1 · kind · time varint · digest u64 · clears · reads (count, op ids) · keys (count, each length-prefixed)
//! format 2   the same, but `clears` is a list of shards, and each key is preceded by its shard
//! ```
//!
//! Format 2 is used only if the item touches a shard other than the first one of its group.

use crate::bytes_in::{Expected, Reader, put_counted, put_u64, put_varint};
use crate::group::Trees;
use crate::write_set::{Payload, WriteSet, key_hash, keys_of, put_shards, read_shard};
use bytes::Bytes;
use kvorum_engine::{Attributes, Batch, FoundKind, Snapshot, Tree, View};
use kvorum_sync::{Digest, Item, KeyHash, OpId, ShortList};
use std::collections::{BTreeMap, BTreeSet};

const FORMAT: u8 = 1;
const FORMAT_WITH_SHARDS: u8 = 2;

/// The number of bytes that nearly always suffices for an encoded log entry, excluding its keys.
const NOTE_BYTES: usize = 40;

/// The way in which an item reached this replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The item is part of the replica's own log.
    Own = 0,
    /// The item arrived in a catch-up transfer of committed data. It is not one of the replica's own log
    /// entries, even while it is above the applied index.
    Shipped = 1,
}

/// A decoded log entry. It is stored as opaque metadata (a note) of the write batch that holds the entry's
/// values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LogEntry {
    pub(super) item: Item,
    pub(super) origin: Origin,
    /// The offsets within the group of the shards that the item clears.
    pub(super) cleared: Vec<u16>,
    /// The keys that the item writes, as they are stored in the trees, each with the offset of its shard.
    pub(super) keys: Vec<(u16, Bytes)>,
}

/// Encodes the log entry for `item`, whose writes are `payload`.
pub(super) fn encode(item: &Item, origin: Origin, payload: &Payload) -> Bytes {
    let mut out = Vec::with_capacity(NOTE_BYTES + payload.key_bytes + 3 * payload.count);
    // The shorter format names no shards, and serves items that touch only the first shard of their group.
    let has_shards = !payload.fits(1);
    let format = if has_shards { FORMAT_WITH_SHARDS } else { FORMAT };
    out.extend_from_slice(&[format, origin as u8]);
    put_varint(&mut out, item.time);
    put_u64(&mut out, item.digest.0);

    if has_shards {
        put_shards(&mut out, payload.cleared());
    } else {
        out.push(u8::from(payload.clears()));
    }

    let reads = item.reads.as_slice();
    put_varint(&mut out, reads.len() as u64);
    for read in reads {
        put_u64(&mut out, read.version());
    }

    put_varint(&mut out, payload.count as u64);
    for write in payload.writes() {
        if has_shards {
            put_varint(&mut out, u64::from(write.shard));
        }
        put_counted(&mut out, write.key);
    }
    out.into()
}

/// Returns a copy of the encoded log entry `note` with its origin replaced.
pub(super) fn with_origin(note: &Bytes, origin: Origin) -> Bytes {
    let mut out = note.to_vec();
    if let Some(kind) = out.get_mut(1) {
        *kind = origin as u8;
    }
    out.into()
}

/// Decodes the log entry stored under the op id `op`, which the engine calls a note. In the format without shards, all
/// keys and a clear belong to the first shard of the group.
pub(super) fn decode(op: OpId, bytes: &Bytes) -> Result<LogEntry, Expected> {
    let mut reader = Reader::new(bytes);
    let has_shards = match reader.u8("a note's format")? {
        FORMAT => false,
        FORMAT_WITH_SHARDS => true,
        _ => return Err("a known format of a note"),
    };

    let origin = if reader.flag("the item's origin")? { Origin::Shipped } else { Origin::Own };
    let time = reader.varint("a time")?;
    let digest = Digest(reader.u64("a digest")?);

    let cleared = if has_shards {
        reader.list(1, "cleared shards", read_shard)?
    } else if reader.flag("the clear flag")? {
        vec![0]
    } else {
        Vec::new()
    };
    let reads = reader.list(8, "op ids", |reader| reader.op("an op id"))?;
    let keys = reader.list(1, "keys", |reader| {
        let shard = if has_shards { read_shard(reader)? } else { 0 };
        Ok((shard, reader.counted("a key")?))
    })?;
    reader.end()?;

    let hashes: Vec<KeyHash> = keys.iter().map(|(_, key)| key_hash(key)).collect();
    let item =
        Item { op, time, digest, keys: keys_of(!cleared.is_empty(), &hashes), reads: ShortList::of(&reads) };
    Ok(LogEntry { item, origin, cleared, keys })
}

/// Returns the encoded log entries that the tree has for `ops`. May block on the disk.
pub(super) fn of_items(tree: &Tree, ops: &[OpId]) -> kvorum_engine::Result<BTreeMap<OpId, Bytes>> {
    let Some(first) = ops.iter().min() else { return Ok(BTreeMap::new()) };
    let last = ops.iter().max().unwrap_or(first);

    let wanted: BTreeSet<OpId> = ops.iter().copied().collect();
    let notes = tree.notes(first.version()..=last.version())?;
    let by_op = notes.into_iter().map(|(version, note)| (OpId::from_version(version), note));
    Ok(by_op.filter(|(op, _)| wanted.contains(op)).collect())
}

impl LogEntry {
    /// Adds operations to `batch` that undo this item: they remove the values, deletes and clears that it wrote at
    /// its version, and its stored log entry, which the engine calls a note. A replica does this when it enters a
    /// new epoch, for each of its unapplied items that is not known to be in that epoch's log.
    pub(super) fn retract(&self, batch: &mut Batch, trees: &Trees) {
        let version = self.item.op.version();
        for tree in self.cleared.iter().filter_map(|shard| trees.get(*shard)) {
            batch.retract_clear(tree, version);
        }
        for (shard, key) in &self.keys {
            if let Some(tree) = trees.get(*shard) {
                batch.retract(tree, key, version);
            }
        }
        batch.retract_note(trees.log(), version);
    }

    /// Reads the item's writes back from the tree, or returns `None` if one is missing. May block on the
    /// disk.
    pub(super) fn read_back(
        &self,
        trees: &Trees,
        snapshot: &Snapshot,
    ) -> kvorum_engine::Result<Option<Payload>> {
        let version = self.item.op.version();
        let view = View::at(version).of(snapshot);

        let mut writes = WriteSet::new();
        // A replica that receives writes with this mark keeps the item's digest instead of computing it from them.
        writes.mark_read_back();
        for shard in &self.cleared {
            writes.in_shard(*shard).clear();
        }

        for (shard, key) in &self.keys {
            let Some(tree) = trees.get(*shard) else { return Ok(None) };
            writes.in_shard(*shard);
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
    fn a_note_round_trips_with_the_keys_of_its_item() {
        for (shard, format) in [(0, FORMAT), (200, FORMAT_WITH_SHARDS)] {
            let mut writes = WriteSet::new();
            writes.in_shard(shard).put(b"\x10key", b"value", Attributes::default());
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
            assert_eq!(bytes[0], format);
            let note = decode(op, &bytes).unwrap();
            assert_eq!((&note.item, note.origin, &note.cleared[..]), (&item, Origin::Own, &[shard][..]));
            assert_eq!(note.keys, [(shard, Bytes::from_static(b"\x10key"))]);
            let shipped = decode(op, &with_origin(&bytes, Origin::Shipped)).unwrap();
            assert_eq!(shipped, LogEntry { origin: Origin::Shipped, ..note });
            for length in 0..bytes.len() {
                assert!(decode(op, &bytes.slice(..length)).is_err(), "{length}");
            }
        }
    }
}
