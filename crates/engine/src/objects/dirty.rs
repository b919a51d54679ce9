//! The entries of a tree that are in its log, but not yet in its memtable.

use super::object::Object;
use crate::types::{Sequence, Version};
use std::collections::VecDeque;
use std::ops::RangeInclusive;

/// Beyond these limits, the writes of further keys go to the memtable. They bound the time for which an
/// ingestion, which writes back everything at once, holds the lock of a tree.
const OBJECTS_MAX: usize = 32 << 10;
const BYTES_MAX: u64 = 16 << 20;
/// The memory that an entry takes in a memtable beside its object's size.
const MEMTABLE_OVERHEAD_BYTES: u64 = 80;

/// The keys that begin with one of these bytes.
pub(crate) type FirstBytes = RangeInclusive<u8>;

/// A dirty entry that a later write has replaced.
pub(super) struct Replaced {
    pub(super) bytes: Box<[u8]>,
    /// The version and the sequence of that write.
    pub(super) by_version: Version,
    pub(super) by_sequence: Sequence,
}

impl Replaced {
    #[inline]
    pub(super) fn object(&self) -> Object<'_> {
        Object(&self.bytes)
    }
}

#[derive(Default)]
pub(super) struct Dirty {
    /// The hashes of the dirty objects, by the first byte of their keys. Some may have been written back since.
    lists: Vec<(u8, Vec<u64>)>,
    listed: usize,
    /// The dirty entries that later writes have replaced, oldest first. The current object of each of their keys is dirty too.
    pub(super) replaced: VecDeque<Replaced>,
    /// The memory that all these entries will take in the memtable.
    bytes: u64,
}

/// The empty key sorts next to those that begin with 0.
#[inline]
fn first_byte(key: &[u8]) -> u8 {
    key.first().copied().unwrap_or(0)
}

impl Dirty {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    #[inline]
    pub(super) fn has_room(&self) -> bool {
        self.listed < OBJECTS_MAX && self.bytes < BYTES_MAX
    }

    /// Counts an entry that is not stored.
    #[inline]
    pub(super) fn add(&mut self, object_bytes: usize) {
        self.bytes += object_bytes as u64 + MEMTABLE_OVERHEAD_BYTES;
    }

    /// Stops counting an entry that was written back or dropped.
    #[inline]
    pub(super) fn remove(&mut self, object_bytes: usize) {
        self.bytes -= object_bytes as u64 + MEMTABLE_OVERHEAD_BYTES;
        if self.bytes == 0 {
            self.lists.clear();
            self.listed = 0;
        }
    }

    /// Notes a key whose object has become dirty.
    pub(super) fn list(&mut self, key: &[u8], hash: u64) {
        let first = first_byte(key);
        match self.lists.iter_mut().find(|(other, _)| *other == first) {
            Some((_, hashes)) => hashes.push(hash),
            None => self.lists.push((first, vec![hash])),
        }
        self.listed += 1;
    }

    /// Removes and returns the hash of a key that begins with one of these bytes.
    pub(super) fn take_listed(&mut self, keys: &FirstBytes) -> Option<u64> {
        let mut lists = self.lists.iter_mut().filter(|(first, _)| keys.contains(first));
        let hash = lists.find_map(|(_, hashes)| hashes.pop())?;
        self.listed -= 1;
        Some(hash)
    }

    /// Returns at least the number of dirty objects whose keys begin with one of these bytes.
    #[inline]
    pub(super) fn count(&self, keys: &FirstBytes) -> usize {
        let lists = self.lists.iter().filter(|(first, _)| keys.contains(first));
        lists.map(|(_, hashes)| hashes.len()).sum()
    }
}
