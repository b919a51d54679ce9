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
use bytes::{Buf, BufMut, Bytes};
use kvorum_catalog::{Error, Result};
use kvorum_engine::{Attributes, Found, Version};
use kvorum_model::{TAG_PAGED, count_in, incarnation_of_value};

const RECORD: u8 = 1;
pub(crate) const LAST_FLUSH_KEY: &[u8] = &[KIND, 2];
const FLUSHED: u8 = 1;
const HAS_BOUNDS: u8 = 2;

/// The size of the keys at which a record continues in a further part, so that readers need little memory.
const PART_BYTES: usize = 2 << 10;
/// The assumed size of a stored entry apart from its key and value, and that of an element that a commit does not write.
const ENTRY_BYTES: u64 = 16;
const ELEMENT_BYTES: u64 = 64;
const TAGS_PER_DOUBLING: f64 = 4.0;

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
    /// The encoded keys of each part of the record.
    parts: Vec<Vec<u8>>,
    elements: ChangedElements,
    written_bytes: u64,
    has_deletion: bool,
}

impl ChangedKeys {
    /// Adds a user key, which must not have been added since the last flush.
    pub fn add(&mut self, key: &[u8]) {
        if self.parts.last().is_none_or(|part| part.len() >= PART_BYTES) {
            self.parts.push(Vec::new());
        }
        if let Some(part) = self.parts.last_mut() {
            debug_assert!(u16::try_from(key.len()).is_ok(), "the engine limits the length of keys");
            part.put_u16(key.len() as u16);
            part.extend_from_slice(key);
        }
    }

    /// Returns whether a user key has been added. This reads all keys.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.parts.iter().any(|part| {
            let mut rest = &part[..];
            let mut keys = std::iter::from_fn(|| {
                let length = rest.try_get_u16().ok()?;
                rest.split_off(..usize::from(length))
            });
            keys.any(|other| other == key)
        })
    }

    /// Like [`ChangedKeys::add`], with the key's new tag and value unless it is deleted.
    pub fn add_write(&mut self, key: &[u8], value: Option<(u8, &[u8])>) {
        self.add(key);
        // The record repeats the key.
        self.written_bytes += 2 * (key.len() as u64 + ENTRY_BYTES);
        self.has_deletion |= value.is_none();
        let Some((tag, value)) = value else { return };
        self.written_bytes += value.len() as u64;
        if let Some(incarnation) = incarnation_of_value(tag, value) {
            let count = count_in(&Bytes::copy_from_slice(value)).unwrap_or(0);
            self.elements
                .add_collection(incarnation, if tag == TAG_PAGED { count } else { count * ELEMENT_BYTES });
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
        self.parts.is_empty()
    }

    fn size_tag(&self, commit: &Commit) -> u8 {
        // The pieces of a long command have no records, so its result counts when it gets its key. `RENAME` also
        // gives a collection a key, but deletes another.
        let staged = if self.has_deletion { 0 } else { self.elements.published_bytes(commit.before) };
        (((self.written_bytes + staged) as f64).log2() * TAGS_PER_DOUBLING).round() as u8
    }

    /// Notes that all keys of the shard are deleted, including those that were added so far.
    pub fn flush(&mut self) {
        *self = ChangedKeys { is_flushed: true, parts: vec![Vec::new()], ..ChangedKeys::default() };
    }

    /// Returns whether the commit deletes all keys of the shard, and therefore its window too.
    pub fn is_flushed(&self) -> bool {
        self.is_flushed
    }

    /// Passes the tree key, the value and the attributes of each part of the record to `put`.
    pub fn write(&self, commit: &Commit, mut put: impl FnMut(&[u8], &[u8], Attributes)) {
        let has_bounds = commit.low != commit.stamp || commit.high != commit.stamp;
        // The record expires at `high`, not at its own stamp, because reads of the states up to `high` may need it.
        let attributes = Attributes { expires_at: Some(commit.high.time_ms()), tag: 0 };
        let mut key = [0; 22];
        for (number, keys) in (0_u32..).zip(&self.parts) {
            let mut rest = &mut key[..];
            rest.put_slice(&first_key(commit.stamp));
            rest.put_u64(commit.op);
            rest.put_u32(number);
            let mut value = Vec::with_capacity(25 + keys.len());
            let is_flushed = self.is_flushed && number == 0;
            value.put_u8((u8::from(is_flushed) * FLUSHED) | (u8::from(has_bounds) * HAS_BOUNDS));
            value.put_u64(commit.before);
            if has_bounds {
                value.put_u64(commit.low.0);
                value.put_u64(commit.high.0);
            }
            value.extend_from_slice(keys);
            put(
                &key,
                &value,
                Attributes { tag: if number == 0 { self.size_tag(commit) } else { 0 }, ..attributes },
            );
        }
        self.elements.records(commit.before, commit.op).for_each(|(key, names)| put(&key, names, attributes));
        if self.is_flushed {
            put(
                LAST_FLUSH_KEY,
                [commit.stamp.0, commit.before].map(u64::to_be_bytes).as_flattened(),
                attributes,
            );
        }
    }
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
    stamp.zip(value.try_get_u64().ok().filter(|before| *before < found.version)).ok_or_else(malformed)
}

/// One stored part of a change record.
#[derive(Debug, Clone)]
pub(crate) struct Record {
    pub(crate) commit: Commit,
    pub(crate) is_flushed: bool,
    size_tag: u8,
    /// The keys that [`Record::next_key`] has not returned yet.
    keys: Bytes,
}

impl Record {
    pub(crate) fn decode(key: &[u8], value: Bytes) -> Result<Record> {
        Record::parse(key, value).ok_or_else(malformed)
    }

    fn parse(key: &[u8], mut value: Bytes) -> Option<Record> {
        let mut key = key.strip_prefix(&[KIND, RECORD])?;
        let (stamp, op) = (Stamp(key.try_get_u64().ok()?), key.try_get_u64().ok()?);
        let flags = value.try_get_u8().ok().filter(|flags| flags & !(FLUSHED | HAS_BOUNDS) == 0)?;
        let mut commit = Commit::in_order(stamp, op, value.try_get_u64().ok().filter(|before| *before < op)?);
        if flags & HAS_BOUNDS != 0 {
            (commit.low, commit.high) = (Stamp(value.try_get_u64().ok()?), Stamp(value.try_get_u64().ok()?));
        }
        Some(Record { commit, is_flushed: flags & FLUSHED != 0, size_tag: 0, keys: value })
    }

    pub(crate) fn with_tag(self, size_tag: u8) -> Record {
        Record { size_tag, ..self }
    }

    /// Returns the approximate size of the commit's writes in the first part, and next to nothing in the others.
    pub(crate) fn written_bytes(&self) -> u64 {
        (f64::from(self.size_tag) / TAGS_PER_DOUBLING).exp2() as u64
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
