//! Writes one block of entries. The layout is described in `docs/internals/formats/table.md`.

use crate::codec::{common_prefix, put_varint, zigzag};
use crate::types::{Kind, Sequence, Version};

/// The number of entries between restart points. Keys are prefix-compressed within such a group.
pub(crate) const GROUP_ENTRIES: usize = 16;
/// The maximum number of restart intervals that the in-block hash index can distinguish.
pub(crate) const HASHED_GROUPS_MAX: usize = 253;
/// The value of an in-block hash bucket that no key of the block falls into.
pub(crate) const BUCKET_EMPTY: u8 = 255;
/// The value of an in-block hash bucket that keys of several restart intervals fall into.
pub(crate) const BUCKET_SHARED: u8 = 254;
/// The size of a block's tail, which holds the base version and the numbers of restart points and hash
/// buckets.
pub(crate) const TAIL_BYTES: usize = 14;

pub(crate) const FLAG_KIND: u8 = 0b0000_0111;
pub(crate) const FLAG_LATE: u8 = 0b0000_1000;
pub(crate) const FLAG_EXPIRES: u8 = 0b0001_0000;
pub(crate) const FLAG_TAG: u8 = 0b0010_0000;
pub(crate) const FLAG_SEQUENCE: u8 = 0b0100_0000;

/// An entry without its key and payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) version: Version,
    /// The sequence, or 0 if no live snapshot needed it when the table was written.
    pub(crate) sequence: Sequence,
    pub(crate) kind: Kind,
    pub(crate) late: bool,
    pub(crate) expires_at: Option<u64>,
    pub(crate) tag: u8,
}

/// Collects entries in order until the block is large enough.
#[derive(Default)]
pub(crate) struct BlockBuilder {
    bytes: Vec<u8>,
    restarts: Vec<u32>,
    in_group: usize,
    base_version: Version,
    last_key: Vec<u8>,
    /// The hash of each distinct key and the restart interval of its first entry. Empty for blocks without a
    /// hash index.
    keys: Vec<(u64, usize)>,
}

impl BlockBuilder {
    /// Adds an entry to the block. `hash` is the hash of its key, or `None` for kinds of entries that are not
    /// looked up by key.
    ///
    /// The key is prefix-compressed against the previous one. The first entry of each group of `GROUP_ENTRIES` is a
    /// restart point instead: it has its whole key, so that readers can begin there.
    pub(crate) fn add(&mut self, key: &[u8], hash: Option<u64>, head: &Head, payload: &[u8]) {
        let is_first = self.restarts.is_empty();
        if is_first {
            self.base_version = head.version;
        }

        let common = if is_first { 0 } else { common_prefix(&self.last_key, key) };
        let is_new_key = is_first || common != key.len() || common != self.last_key.len();
        let mut shared = common;
        if is_first || self.in_group == GROUP_ENTRIES {
            self.restarts.push(self.bytes.len() as u32);
            self.in_group = 0;
            shared = 0;
        }

        if is_new_key {
            // The block's hash index leads to the group in which a key's first entry is.
            if let Some(hash) = hash {
                self.keys.push((hash, self.restarts.len() - 1));
            }
            self.last_key.truncate(common);
            self.last_key.extend_from_slice(key.get(common..).expect("a key contains its prefix"));
        }

        self.in_group += 1;
        put_varint(&mut self.bytes, shared as u64);
        put_varint(&mut self.bytes, (key.len() - shared) as u64);
        put_varint(&mut self.bytes, payload.len() as u64);
        self.put_head(head);
        self.bytes.extend_from_slice(key.get(shared..).expect("a key contains its prefix"));
        self.bytes.extend_from_slice(payload);
    }

    /// Appends an entry's metadata: a byte with its kind and flags, its version as a signed distance from the block's
    /// base version, and the optional fields that the flags announce.
    fn put_head(&mut self, head: &Head) {
        let mut flags = head.kind as u8;
        flags |= if head.late { FLAG_LATE } else { 0 };
        flags |= if head.expires_at.is_some() { FLAG_EXPIRES } else { 0 };
        flags |= if head.tag != 0 { FLAG_TAG } else { 0 };
        flags |= if head.sequence != 0 { FLAG_SEQUENCE } else { 0 };
        self.bytes.push(flags);
        put_varint(&mut self.bytes, zigzag(head.version.wrapping_sub(self.base_version)));

        if head.sequence != 0 {
            put_varint(&mut self.bytes, head.sequence);
        }
        if let Some(expires_at) = head.expires_at {
            put_varint(&mut self.bytes, expires_at);
        }
        if head.tag != 0 {
            self.bytes.push(head.tag);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.restarts.is_empty()
    }

    /// Returns the uncompressed size that the block would have if it were finished now.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len() + 4 * self.restarts.len() + self.keys.len() * 4 / 3 + TAIL_BYTES
    }

    /// Appends the restart points, the hash index and the fixed-size tail to the entries, and returns the block
    /// uncompressed. Call [`BlockBuilder::clear`] before starting the next one.
    pub(crate) fn finish(&mut self) -> &[u8] {
        for restart in &self.restarts {
            self.bytes.extend_from_slice(&restart.to_le_bytes());
        }

        let buckets = self.buckets();
        self.bytes.extend_from_slice(&buckets);
        self.bytes.extend_from_slice(&self.base_version.to_le_bytes());
        self.bytes.extend_from_slice(&(self.restarts.len() as u32).to_le_bytes());
        self.bytes.extend_from_slice(&(buckets.len() as u16).to_le_bytes());
        &self.bytes
    }

    /// Builds the block's hash index. Each bucket names the restart interval in which its keys begin, or says that it
    /// has no key or keys of several intervals. The result is empty, for no index, if the block has no hashed keys or
    /// is too large for one.
    fn buckets(&self) -> Vec<u8> {
        // This gives a load factor of at most three quarters.
        let count = self.keys.len() * 4 / 3 + 1;
        if self.keys.is_empty() || self.restarts.len() > HASHED_GROUPS_MAX || count > usize::from(u16::MAX) {
            return Vec::new();
        }

        let mut buckets = vec![BUCKET_EMPTY; count];
        for &(hash, group) in &self.keys {
            if let Some(bucket) = buckets.get_mut(bucket_of(hash, count)) {
                let group = group as u8;
                *bucket = if *bucket == BUCKET_EMPTY || *bucket == group { group } else { BUCKET_SHARED };
            }
        }
        buckets
    }

    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.restarts.clear();
        self.keys.clear();
        self.last_key.clear();
        self.in_group = 0;
    }
}

/// Returns a key's bucket out of `count`. Uses the low half of the hash, because the filter selects its line
/// with the high half.
pub(crate) fn bucket_of(hash: u64, count: usize) -> usize {
    (((hash & 0xffff_ffff) * count as u64) >> 32) as usize
}
