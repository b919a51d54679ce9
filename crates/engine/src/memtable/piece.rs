//! A short sorted run of entries. An insertion compares few full keys, because each comparison costs two
//! cache misses.

use super::entries::{Entries, Entry};
use crate::codec::common_prefix;
use crate::invariant::Invariant;
use std::cmp::Ordering;

/// An element of a sorted run.
#[derive(Clone, Copy)]
pub(super) struct SortedEntry {
    pub(super) index: u32,
    /// The four key bytes after the common prefix, which decide most comparisons.
    digest: u32,
}

#[derive(Default)]
pub(super) struct Piece {
    /// The length of a prefix that all keys share.
    shared: usize,
    placed: Vec<SortedEntry>,
}

/// Returns the four bytes of a key that follow its first `shared` bytes, padded with zeros.
fn digest(key: &[u8], shared: usize) -> u32 {
    let suffix = key.get(shared..).unwrap_or_default();
    if let Some(bytes) = suffix.first_chunk() {
        return u32::from_be_bytes(*bytes);
    }

    let mut bytes = [0; 4];
    for (to, from) in bytes.iter_mut().zip(suffix) {
        *to = *from;
    }
    u32::from_be_bytes(bytes)
}

impl Piece {
    /// Creates a sorted run from entry indexes that are already in order.
    pub(super) fn of(entries: &Entries, sorted: impl Iterator<Item = u32>) -> Piece {
        let placed = sorted.map(|index| SortedEntry { index, digest: 0 }).collect();
        let mut piece = Piece { shared: 0, placed };
        piece.set_shared_prefix(entries, piece.shared_prefix_len(entries));
        piece
    }

    pub(super) fn placed(&self) -> &[SortedEntry] {
        &self.placed
    }

    pub(super) fn first(&self) -> Option<u32> {
        self.placed.first().map(|first| first.index)
    }

    /// Inserts the entry `new`, which has this `index` in `entries`, into this sorted run, and returns its
    /// position. Each element caches a digest: the four key bytes after the prefix that all keys share. If the new
    /// key shortens that prefix, all digests are computed again.
    pub(super) fn insert(&mut self, entries: &Entries, index: u32, new: &Entry) -> usize {
        let first_key = self.first().and_then(|first| entries.get(first)).map_or(new.key(), Entry::key);
        let common = common_prefix(first_key, new.key());
        let shared = self.shared.min(common);
        if self.shared != shared {
            self.set_shared_prefix(entries, shared);
        }

        let position = self.place(entries, new.key(), |other| other.internal_order(new).is_lt());
        self.placed.insert(position, SortedEntry { index, digest: digest(new.key(), shared) });
        position
    }

    /// Returns the length of the prefix that all keys share.
    fn shared_prefix_len(&self, entries: &Entries) -> usize {
        let key = |placed: Option<&SortedEntry>| {
            placed.and_then(|placed| entries.get(placed.index)).map_or(&[][..], Entry::key)
        };
        common_prefix(key(self.placed.first()), key(self.placed.last()))
    }

    /// Sets the length of the common prefix, and computes the digests that follow it.
    fn set_shared_prefix(&mut self, entries: &Entries, shared: usize) {
        self.shared = shared;
        entries.prefetch_with_keys(self.placed.iter().map(|placed| placed.index));
        for placed in &mut self.placed {
            placed.digest = digest(entries.get(placed.index).map_or(&[], Entry::key), shared);
        }
    }

    pub(super) fn remove_first(&mut self) {
        self.placed.remove(0);
    }

    /// Splits off the entries from index `at` on.
    pub(super) fn split_off(&mut self, entries: &Entries, at: usize) -> Piece {
        let mut tail = Piece { shared: self.shared, placed: self.placed.split_off(at) };
        for piece in [self, &mut tail] {
            // Each half may have a longer common key prefix. Recompute its digests (the four key bytes after
            // the prefix) only if the prefix grew by more than two bytes, because two bytes distinguish the
            // keys about as well as four.
            let common = piece.shared_prefix_len(entries);
            if common > piece.shared + 2 {
                piece.set_shared_prefix(entries, common);
            }
        }
        tail
    }

    /// Returns the number of entries for which `is_before` holds. It must hold for all keys below `key`, and
    /// for none above.
    ///
    /// Each element caches a digest, the four key bytes after the common prefix. Only the entries whose digest equals
    /// that of `key` are read, because each read costs cache misses.
    pub(super) fn place(&self, entries: &Entries, key: &[u8], is_before: impl Fn(&Entry) -> bool) -> usize {
        let is_before = |placed: &SortedEntry| entries.get(placed.index).is_some_and(&is_before);

        // A key without the common prefix lies before or after all entries.
        let shared = self.shared;
        let first_key = self.first().and_then(|first| entries.get(first)).map_or(&[][..], Entry::key);
        let shared_prefix = first_key.get(..shared).unwrap_or_default();
        match key.get(..shared).unwrap_or(key).cmp(shared_prefix) {
            Ordering::Less => return 0,
            Ordering::Greater => return self.placed.len(),
            Ordering::Equal => {}
        }

        let digest = digest(key, shared);
        let from = self.placed.partition_point(|placed| placed.digest < digest);
        let candidates = self.placed.get(from..).expect_or_default();

        // The newest entry of a key comes first, so the position is usually near the start: use an
        // exponential search.
        let mut end = 1;
        while candidates.get(end - 1).is_some_and(|placed| placed.digest == digest && is_before(placed)) {
            end *= 2;
        }

        let rest = candidates.get(end / 2..end.min(candidates.len())).expect_or_default();
        from + end / 2 + rest.partition_point(|placed| placed.digest == digest && is_before(placed))
    }
}
