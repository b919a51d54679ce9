//! Change records. Numbers are big endian.
//!
//! ```text
//! key   = 0x60 · 1 · stamp 8 · op id 8 · part 4
//! value = flags 1 · version before 8 · [low 8 · high 8] · (length 2 · user key)…
//! flags = 1: the shard was flushed before the keys were written · 2: has low and high
//! tag   = in the first part: four times the binary logarithm of the bytes that the commit writes
//! ```
//!
//! A flush hides all earlier records, and a scan would have to pass over them to find it. So each flush also writes an
//! entry that a lookup finds:
//!
//! ```text
//! key   = 0x60 · 2
//! value = stamp 8 · version before 8
//! ```

use crate::element_record::ChangedElements;
use crate::stamp::Stamp;
use crate::window::KIND;
use bytes::{Buf, Bytes};
use kvorum_catalog::keys::CHANGE_RECORD_PREFIX;
use kvorum_catalog::{Error, Result};
use kvorum_engine::{Attributes, Found, Version};
use kvorum_model::{ValueType, count_in, incarnation_of_value};
use smallvec::SmallVec;

const RECORD: u8 = CHANGE_RECORD_PREFIX[1];
pub(crate) const LAST_FLUSH_KEY: &[u8] = &[KIND, 2];
const FLUSHED: u8 = 1;
const HAS_BOUNDS: u8 = 2;

/// The size of the keys at which a record continues in a further part, so that readers need little memory.
const PART_BYTES: usize = 2 << 10;
/// The assumed size of a stored entry apart from its key and value, and that of an element that a commit does not write.
const ENTRY_BYTES: u64 = 16;
const ELEMENT_BYTES: u64 = 64;
const TAGS_PER_DOUBLING: u8 = 4;

/// Where a commit stands among the others of its shard.
///
/// A transaction across groups gets its stamp when it has taken its locks, and is stored after later commits of
/// other keys. The order of stamps can therefore differ from that of versions, within `low` and `high`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Commit {
    /// The commit's stamp.
    pub stamp: Stamp,
    /// The version of the record. No write of the commit has a higher one.
    pub op: Version,
    /// A version at which the shard has all commits with a lower `op`, and nothing of this one.
    pub before: Version,
    /// A lower bound: every commit with a higher `op` has a stamp above `low`.
    pub low: Stamp,
    /// An upper bound: no commit with a lower `op` has a stamp above `high`.
    pub high: Stamp,
}

impl Commit {
    /// Describes a commit whose place is the same in the order of stamps and in the order of versions.
    pub fn in_order(stamp: Stamp, op: Version, before: Version) -> Commit {
        Commit { stamp, op, before, low: stamp, high: stamp }
    }
}

/// The keys that one commit writes in one shard.
#[derive(Debug, Clone, Default)]
pub struct ChangedKeys {
    is_flushed: bool,
    /// The encoded keys. A commit usually has one or two in a shard.
    keys: SmallVec<u8, 64>,
    elements: ChangedElements,
    written_bytes: u64,
    has_deletion: bool,
}

impl ChangedKeys {
    /// Adds a user key, which must not have been added since the last flush.
    pub fn add(&mut self, key: &[u8]) {
        debug_assert!(u16::try_from(key.len()).is_ok(), "the engine limits the length of keys");
        self.keys.extend_from_slice_copy(&(key.len() as u16).to_be_bytes());
        self.keys.extend_from_slice_copy(key);
    }

    /// Returns whether a user key has been added. This reads all keys.
    pub fn contains(&self, key: &[u8]) -> bool {
        let mut rest = &self.keys[..];
        std::iter::from_fn(|| take_key(&mut rest)).any(|other| other == key)
    }

    /// Like [`ChangedKeys::add`], and adds the size of the write to the estimate for the commit. `value` is the key's new
    /// tag and value, or `None` for a deletion. If it refers to separately stored elements (it has an incarnation), the
    /// estimated size of that collection is noted too.
    pub fn add_write(&mut self, key: &[u8], value: Option<(u8, &[u8])>) {
        self.add(key);
        // The record repeats the key.
        self.written_bytes += 2 * (key.len() as u64 + ENTRY_BYTES);
        self.has_deletion |= value.is_none();

        let Some((tag, value)) = value else { return };
        let value_type = ValueType::from_tag(tag);
        self.written_bytes += value.len() as u64;
        if let Some(incarnation) = incarnation_of_value(value_type, value) {
            let count = count_in(&Bytes::copy_from_slice(value)).unwrap_or(0);
            // The count of a paged string is its length in bytes.
            let bytes = if value_type == ValueType::PagedString { count } else { count * ELEMENT_BYTES };
            self.elements.add_collection(incarnation, bytes);
        }
    }

    /// Adds the write of any other entry of the tree, such as an element.
    pub fn add_entry(&mut self, tree_key: &[u8], value_bytes: usize) {
        self.written_bytes += (2 * tree_key.len() + value_bytes) as u64 + ENTRY_BYTES;
        self.elements.add_entry(tree_key);
    }

    /// Leaves out the element records, for a commit that has no room for them.
    pub fn omit_elements(&mut self) {
        self.elements.omit_records();
    }

    /// Returns whether the commit neither writes a user key nor flushes.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && !self.is_flushed
    }

    /// Returns the tag that encodes the size of the commit's writes. [`written_bytes`] decodes it.
    fn size_tag(&self, commit: &Commit) -> u8 {
        // The pieces of a long command have no records, so its result counts when it gets its key. `RENAME` also
        // gives a collection a key, but deletes another.
        let staged = if self.has_deletion { 0 } else { self.elements.published_bytes(commit.before) };
        let bytes = (self.written_bytes + staged) as f64;
        (bytes.log2() * f64::from(TAGS_PER_DOUBLING)).round() as u8
    }

    /// Notes that all keys of the shard are deleted, including those that were added so far.
    pub fn flush(&mut self) {
        *self = ChangedKeys { is_flushed: true, ..ChangedKeys::default() };
    }

    /// Returns whether the commit deletes all keys of the shard, and therefore its window too.
    pub fn is_flushed(&self) -> bool {
        self.is_flushed
    }

    /// Passes the tree key, the value and the attributes of each history entry of this commit to `put`: the parts of its
    /// change record, the element records of the large collections that it changes, and the entry of the last flush if it
    /// flushes.
    pub fn write(&self, commit: &Commit, mut put: impl FnMut(&[u8], &[u8], Attributes)) {
        // The record expires at `high`, not at its own stamp, because reads of the states up to `high` may need it.
        let attributes = Attributes { expires_at: Some(commit.high.time_ms()), tag: 0 };

        let mut rest = &self.keys[..];
        if !self.is_empty() {
            let first = part_value(commit, self.is_flushed, take_part(&mut rest));
            put(&part_key(commit, 0), &first, Attributes { tag: self.size_tag(commit), ..attributes });
        }

        // Only the first part has the flag for a flush and the size of the commit.
        let mut number = 0;
        while !rest.is_empty() {
            number += 1;
            put(&part_key(commit, number), &part_value(commit, false, take_part(&mut rest)), attributes);
        }

        for (key, names) in self.elements.records(commit.before, commit.op) {
            put(&key, names, attributes);
        }

        if self.is_flushed {
            let value = [commit.stamp.0, commit.before].map(u64::to_be_bytes);
            put(LAST_FLUSH_KEY, value.as_flattened(), attributes);
        }
    }
}

/// Splits the first length-prefixed key off `keys`, and returns it without the prefix.
fn take_key<'k>(keys: &mut &'k [u8]) -> Option<&'k [u8]> {
    let length = keys.try_get_u16().ok()?;
    keys.split_off(..usize::from(length))
}

/// Removes as many of the encoded `keys` as one part of a record holds, and returns them.
fn take_part<'k>(keys: &mut &'k [u8]) -> &'k [u8] {
    let all = *keys;
    while all.len() - keys.len() < PART_BYTES && take_key(keys).is_some() {}
    &all[..all.len() - keys.len()]
}

fn part_key(commit: &Commit, number: u32) -> [u8; 22] {
    let mut key = [0; 22];
    key[..10].copy_from_slice(&first_key(commit.stamp));
    key[10..18].copy_from_slice(&commit.op.to_be_bytes());
    key[18..].copy_from_slice(&number.to_be_bytes());
    key
}

/// Encodes one part of a change record: the flags, the version before the commit, the commit's bounds `low` and `high`
/// unless both equal its stamp, and then the already encoded `keys`.
fn part_value(commit: &Commit, is_flushed: bool, keys: &[u8]) -> SmallVec<u8, 96> {
    let has_bounds = commit.low != commit.stamp || commit.high != commit.stamp;
    let mut header = [0; 25];
    header[0] = (u8::from(is_flushed) * FLUSHED) | (u8::from(has_bounds) * HAS_BOUNDS);
    header[1..9].copy_from_slice(&commit.before.to_be_bytes());
    header[9..17].copy_from_slice(&commit.low.0.to_be_bytes());
    header[17..].copy_from_slice(&commit.high.0.to_be_bytes());

    let mut value = SmallVec::from(if has_bounds { &header } else { &header[..9] });
    value.extend_from_slice_copy(keys);
    value
}

/// Returns the stamp in the tree key of a record.
pub(crate) fn stamp_in(key: &[u8]) -> Option<Stamp> {
    let stamp = key.strip_prefix(&[KIND, RECORD])?.first_chunk()?;
    Some(Stamp(u64::from_be_bytes(*stamp)))
}

/// Returns the approximate size of a commit's writes from the tag of its record's first part. The other parts count next
/// to nothing.
pub(crate) fn written_bytes(tag: u8) -> u64 {
    /// A tag stands for 2^(tag / 4) bytes. These are the factors for its remainder, with 16 fractional bits.
    const ROOTS: [u128; TAGS_PER_DOUBLING as usize] = [65_536, 77_936, 92_682, 110_218];

    let scaled = ROOTS[usize::from(tag % TAGS_PER_DOUBLING)] << (tag / TAGS_PER_DOUBLING);
    (scaled >> 16) as u64
}

/// Returns a tree key before the records with `stamp`, and after those with lower stamps.
pub(crate) fn first_key(stamp: Stamp) -> [u8; 10] {
    let mut key = [KIND, RECORD, 0, 0, 0, 0, 0, 0, 0, 0];
    key[2..].copy_from_slice(&stamp.0.to_be_bytes());
    key
}

/// Decodes the entry of the last flush into its stamp and the version before it.
pub(crate) fn decode_flush(found: Found) -> Result<(Stamp, Version)> {
    let mut value = found.value;
    let stamp = value.try_get_u64().ok().map(Stamp);
    let before = value.try_get_u64().ok().filter(|before| *before < found.version);
    stamp.zip(before).ok_or_else(malformed)
}

/// One stored part of a change record.
#[derive(Debug, Clone)]
pub(crate) struct Record {
    pub(crate) commit: Commit,
    pub(crate) is_flushed: bool,
    /// The keys that [`Record::next_key`] has not returned yet.
    keys: Bytes,
}

impl Record {
    pub(crate) fn decode(key: &[u8], value: Bytes) -> Result<Record> {
        Record::parse(key, value).ok_or_else(malformed)
    }

    /// Decodes one part of a change record from its tree key and value. Returns `None` if it is malformed.
    fn parse(key: &[u8], mut value: Bytes) -> Option<Record> {
        let mut key = key.strip_prefix(&[KIND, RECORD])?;
        let stamp = Stamp(key.try_get_u64().ok()?);
        let op = key.try_get_u64().ok()?;

        let flags = value.try_get_u8().ok().filter(|flags| flags & !(FLUSHED | HAS_BOUNDS) == 0)?;
        let before = value.try_get_u64().ok().filter(|before| *before < op)?;

        let mut commit = Commit::in_order(stamp, op, before);

        if flags & HAS_BOUNDS != 0 {
            commit.low = Stamp(value.try_get_u64().ok()?);
            commit.high = Stamp(value.try_get_u64().ok()?);
        }
        Some(Record { commit, is_flushed: flags & FLUSHED != 0, keys: value })
    }

    pub(crate) fn next_key(&mut self) -> Result<Option<Bytes>> {
        if self.keys.is_empty() {
            return Ok(None);
        }

        let length =
            self.keys.try_get_u16().ok().map(usize::from).filter(|length| *length <= self.keys.len());
        Ok(Some(self.keys.split_to(length.ok_or_else(malformed)?)))
    }
}

pub(crate) fn malformed() -> Error {
    Error::Storage("a change record is malformed".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMIT: Commit = Commit { stamp: Stamp(7), op: 5, before: 4, low: Stamp(7), high: Stamp(7) };

    #[test]
    fn the_tag_gives_the_size_of_a_commit_within_a_tenth() {
        for bytes in (7..40).flat_map(|bits| [1_u64 << bits, 5 << bits, 11 << bits]) {
            let keys = ChangedKeys { written_bytes: bytes, ..ChangedKeys::default() };
            let estimate = written_bytes(keys.size_tag(&COMMIT));
            assert!(estimate.abs_diff(bytes) <= bytes / 10, "{estimate} for {bytes}");
        }
    }

    #[test]
    fn many_keys_are_divided_into_parts_of_which_the_first_has_the_flush() {
        let names: Vec<String> = (0..1000).map(|number| format!("key:{number}")).collect();
        let mut keys = ChangedKeys::default();
        keys.flush();
        names.iter().for_each(|name| keys.add(name.as_bytes()));

        let mut flushes = Vec::new();
        let mut found = Vec::new();
        keys.write(&COMMIT, |key, value, _| {
            let Ok(mut part) = Record::decode(key, Bytes::copy_from_slice(value)) else { return };
            assert!(value.len() < PART_BYTES + 32);
            flushes.push(part.is_flushed);
            found.extend(std::iter::from_fn(|| part.next_key().unwrap()));
        });

        assert_eq!(flushes, [true, false, false, false, false]);
        assert_eq!(found, names);
    }
}
