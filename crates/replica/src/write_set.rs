//! The writes of one item: their encoding as a message payload, their conversion into a batch, and their
//! digest.
//!
//! ```text
//! flags │ [cleared shards: count, each a varint] │ write │ write │ …
//! flags = 1: the first shard is cleared first · 2: read back from a tree · 4: the listed shards are cleared first
//! write = kind (1 put, 2 delete; +16: expires; +32: has a shard) · tag · [shard varint] · [expiry varint]
//!         · length · key · [length · value]
//! ```
//!
//! A shard is given as its offset within the replica group, and offset 0 is left out. So a group of one shard
//! uses only the encoding that releases without replica groups know.

use crate::bytes_in::{Expected, Reader, put_counted, put_varint};
use crate::group::Trees;
use bytes::Bytes;
use kvorum_catalog::keys::KeyKind;
use kvorum_engine::{Attributes, Batch};
use kvorum_history::ChangedKeys;
use kvorum_sync::{Digest, KeyHash, Keys, OpId, ShortList};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

const CLEARS: u8 = 1;
const READ_BACK: u8 = 2;
const LISTS_CLEARS: u8 = 4;
const FLAGS: u8 = CLEARS | READ_BACK | LISTS_CLEARS;

const PUT: u8 = 1;
const DELETE: u8 = 2;
const EXPIRES: u8 = 16;
const HAS_SHARD: u8 = 32;

/// A larger item gets no element records, because with them it might not fit into a message.
const ELEMENTS_RECORDED_BYTES_MAX: usize = 12 << 20;

/// Returns the hash by which the log identifies a tree key.
pub fn key_hash(tree_key: &[u8]) -> KeyHash {
    KeyHash(xxh3_64(tree_key))
}

/// A builder for the writes of an item. No key may be written twice.
#[derive(Debug, Clone)]
pub struct WriteSet {
    bytes: Vec<u8>,
    hashes: Vec<KeyHash>,
    key_bytes: usize,
    /// The offset within the group of the shard that the next write or clear applies to.
    shard: u16,
    /// The highest offset, within the replica group, of any shard that was selected for writing.
    last_shard: u16,
    /// The shards whose whole contents the log item deletes, as offsets within the replica group.
    cleared: Vec<u16>,
}

impl Default for WriteSet {
    fn default() -> Self {
        WriteSet::with_capacity(0, 0)
    }
}

impl WriteSet {
    /// Creates an empty set. An item without writes only advances the group's time.
    pub fn new() -> WriteSet {
        WriteSet::default()
    }

    /// Creates an empty set with room for `keys` keys that take `bytes` bytes together with their values.
    pub fn with_capacity(keys: usize, bytes: usize) -> WriteSet {
        // The encoding begins with a byte of flags.
        let mut bytes = Vec::with_capacity(1 + bytes);
        bytes.push(0);
        WriteSet {
            bytes,
            hashes: Vec::with_capacity(keys),
            key_bytes: 0,
            shard: 0,
            last_shard: 0,
            cleared: Vec::new(),
        }
    }

    /// Selects the shard for the following writes and clears, by its offset within the replica group. At
    /// first the group's first shard is selected.
    pub fn in_shard(&mut self, offset: u16) -> &mut WriteSet {
        self.shard = offset;
        self.last_shard = self.last_shard.max(offset);
        self
    }

    /// Adds a value under a key of the tree.
    pub fn put(&mut self, tree_key: &[u8], value: &[u8], attributes: Attributes) {
        self.begin_write(PUT, tree_key, attributes);
        put_counted(&mut self.bytes, value);
    }

    /// Adds a deletion.
    pub fn delete(&mut self, tree_key: &[u8], attributes: Attributes) {
        self.begin_write(DELETE, tree_key, attributes);
    }

    /// Makes the item delete everything in the selected shard before its other writes.
    pub fn clear(&mut self) {
        if !self.cleared.contains(&self.shard) {
            self.cleared.push(self.shard);
        }
    }

    /// Returns whether the set contains neither a write nor a clear.
    pub fn is_empty(&self) -> bool {
        self.bytes == [0] && self.cleared.is_empty()
    }

    /// Returns the encoded size in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the number of keys written.
    pub fn len(&self) -> usize {
        self.hashes.len()
    }

    /// Returns the user keys that are written and the shards that are cleared, by shard offset, for the change history.
    /// The set is the same afterwards: its buffer is only taken out while it is decoded.
    pub(super) fn changed_keys(&mut self) -> BTreeMap<u16, ChangedKeys> {
        let mut shards = BTreeMap::<u16, ChangedKeys>::new();
        for shard in &self.cleared {
            shards.entry(*shard).or_default().flush();
        }

        // The decoder needs `Bytes`. Converting the vector to it and back does not copy the buffer.
        let bytes = Bytes::from(std::mem::take(&mut self.bytes));
        for (_, write) in encoded_writes(&bytes) {
            let keys = shards.entry(write.shard).or_default();
            match write.key.strip_prefix(&[KeyKind::User as u8]) {
                Some(key) => keys.add_write(key, write.value.map(|value| (write.tag, value))),
                // Any other entry of the tree, such as an element of a collection.
                None => keys.add_entry(write.key, write.value.map_or(0, <[u8]>::len)),
            }
        }

        shards.retain(|_, keys| !keys.is_empty());
        // With records of its changed elements, a large item might not fit into a message.
        if bytes.len() > ELEMENTS_RECORDED_BYTES_MAX {
            for keys in shards.values_mut() {
                keys.omit_elements();
            }
        }

        self.bytes = bytes.into();
        shards
    }

    /// Marks the writes as read back from a tree. Compaction may have turned expired values into tombstones,
    /// so their digest may differ from that of the original writes.
    pub(super) fn mark_read_back(&mut self) {
        self.set_flag(READ_BACK);
    }

    fn set_flag(&mut self, flag: u8) {
        if let Some(flags) = self.bytes.first_mut() {
            *flags |= flag;
        }
    }

    fn begin_write(&mut self, kind: u8, tree_key: &[u8], Attributes { expires_at, tag }: Attributes) {
        push_head(&mut self.bytes, kind, self.shard, tree_key, expires_at, tag);
        self.hashes.push(key_hash(tree_key));
        self.key_bytes += tree_key.len();
    }

    /// Completes the encoding by adding the cleared shards to its head, and returns it as an item's payload.
    pub(super) fn finish(mut self) -> Payload {
        match self.cleared.as_slice() {
            [] => {}
            // A clear of only the group's first shard has a flag of its own and needs no list.
            [0] => self.set_flag(CLEARS),
            cleared => {
                let mut list = Vec::new();
                put_shards(&mut list, cleared);
                // The list goes between the byte of flags and the writes.
                self.bytes.splice(1..1, list);
                self.set_flag(LISTS_CLEARS);
            }
        }

        let keys = keys_of(!self.cleared.is_empty(), &self.hashes);
        let WriteSet { bytes, hashes, key_bytes, last_shard, cleared, .. } = self;
        Payload { bytes: bytes.into(), keys, count: hashes.len(), key_bytes, last_shard, cleared }
    }
}

/// Appends a list of offsets of shards within their group.
pub(super) fn put_shards(out: &mut Vec<u8>, shards: &[u16]) {
    put_varint(out, shards.len() as u64);
    for shard in shards {
        put_varint(out, u64::from(*shard));
    }
}

/// Reads the offset of a shard within its group.
pub(super) fn read_shard(reader: &mut Reader<'_>) -> Result<u16, Expected> {
    u16::try_from(reader.varint("a shard")?).map_err(|_| "a shard")
}

/// Reads the head of a payload, and returns the offsets of the shards that it clears.
fn read_head(reader: &mut Reader<'_>) -> Result<Vec<u16>, Expected> {
    match reader.u8("flags")? {
        flags if flags & !FLAGS != 0 => Err("known flags"),
        flags if flags & LISTS_CLEARS != 0 => reader.list(1, "cleared shards", read_shard),
        flags if flags & CLEARS != 0 => Ok(vec![0]),
        _ => Ok(Vec::new()),
    }
}

/// Appends the fields of a write that precede its value. A shard offset of 0 and an absent expiry time are left out,
/// and two bits of the first byte say which of them follow.
fn push_head(out: &mut Vec<u8>, kind: u8, shard: u16, tree_key: &[u8], expires_at: Option<u64>, tag: u8) {
    let kind = if shard > 0 { kind | HAS_SHARD } else { kind };
    out.push(if expires_at.is_some() { kind | EXPIRES } else { kind });
    out.push(tag);

    if shard > 0 {
        put_varint(out, u64::from(shard));
    }
    if let Some(expires_at) = expires_at {
        put_varint(out, expires_at);
    }
    put_counted(out, tree_key);
}

/// Appends one encoded write.
pub(super) fn push_write<B: AsRef<[u8]>>(out: &mut Vec<u8>, write: &Write<B>) {
    let kind = if write.value.is_some() { PUT } else { DELETE };
    push_head(out, kind, write.shard, write.key.as_ref(), write.expires_at, write.tag);
    if let Some(value) = &write.value {
        put_counted(out, value.as_ref());
    }
}

/// Returns the keys that an item affects: all keys if it clears a shard, and otherwise those with these hashes.
pub(super) fn keys_of(clears: bool, hashes: &[KeyHash]) -> Keys {
    if clears { Keys::All } else { Keys::Of(ShortList::of(hashes)) }
}

/// A single put or delete. `B` is a borrowed or shared byte string.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Write<B = Bytes> {
    /// The offset of the key's shard within the replica group.
    pub(super) shard: u16,
    pub(super) key: B,
    /// The value, or `None` for a delete.
    pub(super) value: Option<B>,
    pub(super) expires_at: Option<u64>,
    pub(super) tag: u8,
}

impl<'b> Write<&'b [u8]> {
    /// Decodes a write that borrows from the reader's buffer.
    #[inline]
    pub(super) fn borrow(reader: &mut Reader<'b>) -> Result<Write<&'b [u8]>, Expected> {
        let kind = reader.u8("a write")?;
        let tag = reader.u8("a tag")?;
        let shard = if kind & HAS_SHARD == 0 { 0 } else { read_shard(reader)? };
        let expires_at = match kind & EXPIRES {
            0 => None,
            _ => Some(reader.varint("an expiry time")?),
        };

        let key = reader.counted_slice("a key")?;
        if key.len() > kvorum_engine::KEY_BYTES_MAX {
            return Err("a shorter key");
        }

        let value = match kind & !(EXPIRES | HAS_SHARD) {
            PUT => Some(reader.counted_slice("a value")?),
            DELETE => None,
            _ => return Err("a put or a delete"),
        };
        Ok(Write { shard, key, value, expires_at, tag })
    }
}

impl<B: AsRef<[u8]>> Write<B> {
    /// Adds this put or delete to `batch`, for the tree of its shard.
    pub(super) fn add_to(&self, batch: &mut Batch, trees: &Trees, version: u64) {
        // The shard's tree always exists, because the shard offsets of received writes are validated on
        // arrival.
        let Some(tree) = trees.get(self.shard) else { return };
        let attributes = Attributes { expires_at: self.expires_at, tag: self.tag };
        match &self.value {
            Some(value) => batch.put(tree, self.key.as_ref(), version, value.as_ref(), attributes),
            None => batch.delete(tree, self.key.as_ref(), version, attributes),
        }
    }
}

/// Returns each write of a valid payload together with its encoding.
fn encoded_writes(payload: &Bytes) -> impl Iterator<Item = (&[u8], Write<&[u8]>)> {
    let mut reader = Reader::new(payload);
    // Skip the flags and the list of cleared shards.
    let _cleared = read_head(&mut reader);

    // The payload was validated when it was created, so decoding stops only at its end.
    std::iter::from_fn(move || {
        if reader.is_done() {
            return None;
        }

        let start = payload.len() - reader.left();
        let write = Write::borrow(&mut reader).ok()?;
        let end = payload.len() - reader.left();
        Some((payload.get(start..end)?, write))
    })
}

/// The encoded and validated writes of one log item (a write transaction).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Payload {
    bytes: Bytes,
    keys: Keys,
    /// The number of writes.
    pub(super) count: usize,
    /// The total length of the written keys.
    pub(super) key_bytes: usize,
    /// An upper bound on the offsets, within the replica group, of the shards that are written or emptied.
    last_shard: u16,
    /// The shards that are emptied before the writes are applied, as offsets within the replica group.
    cleared: Vec<u16>,
}

impl Payload {
    /// Validates untrusted bytes as a payload by decoding every write, and collects the hashes and sizes of its keys.
    pub(super) fn parse(bytes: Bytes) -> Result<Payload, Expected> {
        let mut reader = Reader::new(&bytes);
        let cleared = read_head(&mut reader)?;

        let mut hashes = Vec::new();
        let mut last_shard = cleared.iter().copied().max().unwrap_or(0);
        let mut key_bytes = 0;
        while !reader.is_done() {
            let write = Write::borrow(&mut reader)?;
            key_bytes += write.key.len();
            hashes.push(key_hash(write.key));
            last_shard = last_shard.max(write.shard);
        }

        let keys = keys_of(!cleared.is_empty(), &hashes);
        Ok(Payload { bytes, keys, count: hashes.len(), key_bytes, last_shard, cleared })
    }

    /// Returns whether all writes and clears are within a group of `shards` shards.
    pub(super) fn fits(&self, shards: u16) -> bool {
        self.last_shard < shards
    }

    /// Returns the shards that are emptied before the writes are applied, as offsets within the replica
    /// group.
    pub(super) fn cleared(&self) -> &[u16] {
        &self.cleared
    }

    pub(super) fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn keys(&self) -> &Keys {
        &self.keys
    }

    pub(super) fn clears(&self) -> bool {
        self.keys == Keys::All
    }

    pub(super) fn is_read_back(&self) -> bool {
        self.bytes.first().is_some_and(|flags| flags & READ_BACK != 0)
    }

    pub(super) fn writes(&self) -> impl Iterator<Item = Write<&[u8]>> {
        encoded_writes(&self.bytes).map(|(_, write)| write)
    }

    /// Returns the digest of these writes when they are stored under `op`.
    pub(super) fn digest(&self, op: OpId) -> Digest {
        let mut sum = Digest::default();
        for shard in &self.cleared {
            // The shard's offset goes into the top 16 bits, so that clears of different shards get different hashes.
            let seed = op.version() ^ u64::from(*shard).rotate_right(16);
            sum = sum.with(Digest(xxh3_64_with_seed(b"clear", seed)));
        }

        for (bytes, _) in encoded_writes(&self.bytes) {
            sum = sum.with(Digest(xxh3_64_with_seed(bytes, op.version())));
        }
        sum
    }

    /// Adds the clears and then the writes to `batch`, all with the version of `op`.
    pub(super) fn add_to(&self, batch: &mut Batch, trees: &Trees, op: OpId) {
        for tree in self.cleared.iter().filter_map(|shard| trees.get(*shard)) {
            batch.clear(tree, op.version());
        }
        for write in self.writes() {
            write.add_to(batch, trees, op.version());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn some() -> WriteSet {
        let mut writes = WriteSet::new();
        writes.put(b"\x10a", b"one", Attributes { expires_at: Some(77), tag: 3 });
        writes.delete(b"\x10b", Attributes::default());
        writes
    }

    #[test]
    fn a_write_set_round_trips() {
        let payload = some().finish();
        let again = Payload::parse(payload.bytes().clone()).unwrap();
        assert_eq!(again, payload);
        let list: Vec<Write<&[u8]>> = again.writes().collect();
        assert_eq!(list.len(), 2);
        assert_eq!((list[0].expires_at, list[0].tag), (Some(77), 3));
        assert_eq!(list[0].value, Some(&b"one"[..]));
        assert_eq!((list[1].key, list[1].value), (&b"\x10b"[..], None));
    }

    #[test]
    fn writes_and_clears_keep_their_shards() {
        let mut writes = some();
        writes.in_shard(300).put(b"\x10c", b"two", Attributes { expires_at: Some(5), tag: 1 });
        writes.in_shard(7).clear();
        let payload = writes.finish();
        assert_eq!(Payload::parse(payload.bytes().clone()), Ok(payload.clone()));
        assert_eq!(payload.writes().map(|write| write.shard).collect::<Vec<_>>(), [0, 0, 300]);
        assert_eq!((payload.cleared(), payload.keys()), (&[7][..], &Keys::All));
        assert!(payload.fits(301) && !payload.fits(300));
        let digest_of_clear = |shard| {
            let mut writes = WriteSet::new();
            writes.in_shard(shard).clear();
            writes.finish().digest(OpId::from_version(5))
        };
        assert_ne!(digest_of_clear(0), digest_of_clear(1));
    }

    #[test]
    fn the_digest_covers_op_id_keys_and_values_regardless_of_order() {
        let op = OpId::from_version(5);
        let digest = some().finish().digest(op);
        let mut turned = WriteSet::new();
        turned.delete(b"\x10b", Attributes::default());
        turned.put(b"\x10a", b"one", Attributes { expires_at: Some(77), tag: 3 });
        assert_eq!(turned.finish().digest(op), digest);
        let mut other = some();
        other.clear();
        assert_ne!(other.finish().digest(op), digest);
        assert_ne!(some().finish().digest(OpId::from_version(6)), digest);
        assert_eq!(WriteSet::new().finish().digest(op), Digest::default());
    }

    #[test]
    fn truncated_and_invalid_payloads_are_rejected() {
        let whole = some().finish().bytes().clone();
        for length in 0..whole.len() {
            let cut = Payload::parse(whole.slice(..length));
            assert!(cut.is_err() || cut.is_ok_and(|cut| cut.writes().count() < 2), "{length}");
        }
        assert_eq!(Payload::parse(Bytes::from_static(&[8])), Err("known flags"));
        assert_eq!(Payload::parse(Bytes::from_static(&[0, 9, 0, 0])), Err("a put or a delete"));
    }
}
