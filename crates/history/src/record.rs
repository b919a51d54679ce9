//! Change records. Numbers are big endian.
//!
//! ```text
//! key   = 0x60 · 1 · stamp 8 · op id 8 · part 4
//! value = flags 1 · version before 8 · [low 8 · high 8] · (length 2 · user key)…
//! flags = 1: the shard was flushed before the keys were written · 2: has low and high
//! ```
//!
//! A flush hides all earlier records, and a scan would have to pass over them to find it. So each flush also writes an
//! entry that a lookup finds:
//!
//! ```text
//! key   = 0x60 · 2
//! value = stamp 8 · version before 8
//! ```

use crate::stamp::Stamp;
use crate::window::KIND;
use bytes::{Buf, BufMut, Bytes};
use kvorum_catalog::{Error, Result};
use kvorum_engine::{Attributes, Found, Version};

const RECORD: u8 = 1;
pub(crate) const LAST_FLUSH_KEY: &[u8] = &[KIND, 2];
const FLUSHED: u8 = 1;
const HAS_BOUNDS: u8 = 2;

/// The size of the keys at which a record continues in a further part, so that readers need little memory.
const PART_BYTES: usize = 2 << 10;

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

    /// Notes that all keys of the shard are deleted, including those that were added so far.
    pub fn flush(&mut self) {
        *self = ChangedKeys { is_flushed: true, parts: vec![Vec::new()] };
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
            put(&key, &value, attributes);
        }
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

fn malformed() -> Error {
    Error::Storage("a change record is malformed".to_owned())
}
