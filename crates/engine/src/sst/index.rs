//! The block index of a table. Each key space (user keys, the caller's opaque notes, and tree-wide
//! tombstones) has its own. For each block it has a separator key: no entry of the block sorts after it, and
//! every entry of the next block does.
//!
//! In memory, the first eight bytes after the separators' common prefix form a flat array. A lookup is thus a
//! search over contiguous `u64`s, and full keys are compared only on ties.

#![warn(clippy::indexing_slicing)]

use super::block::compare;
use super::format::BlockHandle;
use crate::codec::{Reader, common_prefix, put_prefixed, put_varint};
use crate::invariant::Invariant;
use crate::types::Version;

/// Collects the index while blocks are written.
#[derive(Default)]
pub(crate) struct IndexBuilder {
    bytes: Vec<u8>,
    last: Vec<u8>,
    blocks: u64,
    first_offset: u64,
}

impl IndexBuilder {
    /// Adds a block whose last entry is `(key, version)`. `next` is the key of the following entry, if there
    /// is one.
    ///
    /// The index stores a separator for it: a short key that no entry of the block is above. It is
    /// prefix-compressed against the previous separator.
    pub(crate) fn add(&mut self, key: &[u8], version: Version, next: Option<&[u8]>, handle: BlockHandle) {
        if self.blocks == 0 {
            self.first_offset = handle.offset;
        }
        self.blocks += 1;

        let separator = next.map_or(key, |next| separator(key, next));
        // If the key continues in the next block, only the version can tell the two blocks apart.
        let continues = next == Some(key);
        let shared = common_prefix(&self.last, separator);

        put_varint(&mut self.bytes, (shared as u64) << 1 | u64::from(continues));
        put_prefixed(&mut self.bytes, separator.get(shared..).expect("a key contains its prefix"));
        if continues {
            self.bytes.extend_from_slice(&version.to_le_bytes());
        }
        put_varint(&mut self.bytes, handle.stored_bytes);

        self.last.truncate(shared);
        self.last.extend_from_slice(separator.get(shared..).expect("a key contains its prefix"));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.blocks == 0
    }

    /// Returns the uncompressed index block.
    pub(crate) fn finish(self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.bytes.len() + 20);
        put_varint(&mut out, self.blocks);
        put_varint(&mut out, self.first_offset);
        out.extend_from_slice(&self.bytes);
        out
    }
}

/// Returns the shortest prefix of `next` that is above `key` and below `next`, or `key` itself if no such
/// prefix is shorter.
fn separator<'a>(key: &'a [u8], next: &'a [u8]) -> &'a [u8] {
    let common = common_prefix(key, next);
    // The prefix of `next` through the first differing byte is above `key`. It is below `next` only if more
    // bytes follow.
    let short = next.get(..common + 1).unwrap_or(next);
    if common < key.len() && short.len() < next.len() && short.len() < key.len() { short } else { key }
}

/// The decoded block index of one of a table's key spaces.
#[derive(Debug, Default)]
pub(crate) struct Index {
    /// The common prefix of all separators.
    common: Box<[u8]>,
    /// For each block, the eight bytes of its separator key after the common prefix, big-endian and padded
    /// with zeros.
    prefixes: Box<[u64]>,
    /// The concatenated separators without the common prefix. `key_ends` holds the end offset of each.
    keys: Box<[u8]>,
    key_ends: Box<[u32]>,
    /// For each block, the version of its last entry if the next block begins with the same key.
    continued: Box<[Option<Version>]>,
    /// The start offset of each block, followed by the end offset of the last.
    offsets: Box<[u64]>,
}

impl Index {
    /// Decodes the output of [`IndexBuilder::finish`]. Returns `None` unless it is a valid index of blocks
    /// within the first `end` bytes of a file.
    pub(crate) fn decode(bytes: &[u8], end: u64) -> Option<Index> {
        let mut reader = Reader::new(bytes);
        let blocks = reader.varint_len()?;
        let mut offset = reader.varint()?;

        // Each block takes at least three bytes of the index. This check bounds the allocations by the size
        // of the input.
        if blocks > bytes.len() / 3 {
            return None;
        }

        let mut separators: Vec<u8> = Vec::new();
        let mut ends = Vec::with_capacity(blocks);
        let mut continued = Vec::with_capacity(blocks);
        let mut offsets = Vec::with_capacity(blocks + 1);
        let mut separator = Vec::new();
        offsets.push(offset);

        for _ in 0..blocks {
            // The lowest bit says whether the block's last key continues in the next block. The other bits are the
            // length of the prefix that its separator key shares with the previous one.
            let word = reader.varint()?;
            let shared = usize::try_from(word >> 1).ok().filter(|&shared| shared <= separator.len())?;
            separator.truncate(shared);
            separator.extend_from_slice(reader.prefixed()?);
            separators.extend_from_slice(&separator);
            ends.push(u32::try_from(separators.len()).ok()?);

            // The version of the block's last entry follows if its key continues, and then the block's stored size.
            continued.push(if word & 1 == 1 { Some(reader.u64()?) } else { None });
            offset = offset.checked_add(reader.varint()?).filter(|&offset| offset <= end)?;
            offsets.push(offset);
        }

        if !reader.is_empty() {
            return None;
        }

        // If no key spans two blocks, an empty list means the same and takes no memory.
        let continued = if continued.iter().any(Option::is_some) { continued.into() } else { Box::default() };
        Some(Index::flatten(&separators, &ends, continued, offsets.into()))
    }

    /// Builds the in-memory index from the blocks' concatenated separator keys, which end at the offsets in `ends`.
    /// Their common prefix is stored once, and the next eight bytes of each also as a number, which decides most
    /// comparisons.
    fn flatten(keys: &[u8], ends: &[u32], continued: Box<[Option<Version>]>, offsets: Box<[u64]>) -> Index {
        let key = |i: usize| slice_of(keys, ends, i);
        let common = match ends.len() {
            0 => 0,
            // Separators are sorted, so the common prefix of the first and the last is common to all.
            blocks => common_prefix(key(0), key(blocks - 1)),
        };

        let mut short = Vec::with_capacity(keys.len().saturating_sub(common * ends.len()));
        let mut short_ends = Vec::with_capacity(ends.len());
        let mut prefixes = Vec::with_capacity(ends.len());
        for i in 0..ends.len() {
            let rest = key(i).get(common..).expect_or_default();
            prefixes.push(prefix_of(rest));
            short.extend_from_slice(rest);
            short_ends.push(short.len() as u32);
        }

        let common =
            if ends.is_empty() { Box::default() } else { key(0).get(..common).expect_or_default().into() };
        Index {
            common,
            prefixes: prefixes.into(),
            keys: short.into(),
            key_ends: short_ends.into(),
            continued,
            offsets,
        }
    }

    /// Returns the number of blocks.
    pub(crate) fn len(&self) -> usize {
        self.key_ends.len()
    }

    /// Returns the first block that may hold an entry at or after `(key, version)`, or [`Index::len`] if
    /// there is none.
    ///
    /// Each block has a separator key that none of its entries is above. The search first compares only the eight
    /// bytes after the separators' common prefix, as numbers, and whole separators only among the ties.
    #[inline]
    pub(crate) fn find(&self, key: &[u8], version: Version) -> usize {
        let Some(rest) = key.strip_prefix(&*self.common) else {
            // Without their common prefix, the key sorts before all separators or after all of them.
            return if *key < *self.common { 0 } else { self.len() };
        };

        let prefix = prefix_of(rest);
        let low = self.prefixes.partition_point(|&p| p < prefix);
        let from_low = self.prefixes.get(low..).expect_or_default();
        if from_low.first() != Some(&prefix) {
            return low;
        }

        let ties = from_low.partition_point(|&p| p == prefix);
        // A separator has a version only if its key continues in the next block. Otherwise it gets 0, which sorts last.
        let is_before =
            |i: usize| compare(self.key(i), self.continues(i).unwrap_or(0), rest, version).is_lt();
        let mut first = low;
        let mut end = low + ties;
        while first < end {
            let middle = first + (end - first) / 2;
            if is_before(middle) { first = middle + 1 } else { end = middle }
        }
        first
    }

    /// Returns the version of the last entry of block `i`, if the next block begins with the same key.
    pub(crate) fn continues(&self, i: usize) -> Option<Version> {
        self.continued.get(i).copied().flatten()
    }

    pub(crate) fn handle(&self, i: usize) -> Option<BlockHandle> {
        let offset = *self.offsets.get(i)?;
        let end = *self.offsets.get(i + 1)?;
        Some(BlockHandle { offset, stored_bytes: end - offset })
    }

    /// Returns the file offset at which the blocks of this space end.
    pub(crate) fn end(&self) -> u64 {
        self.offsets.last().copied().unwrap_or(0)
    }

    /// Returns the size of the index in memory, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.common.len()
            + self.keys.len()
            + 12 * self.len()
            + 16 * self.continued.len()
            + 8 * self.offsets.len()
    }

    /// Returns the separator of block `i`.
    pub(crate) fn separator(&self, i: usize) -> Vec<u8> {
        [&*self.common, self.key(i)].concat()
    }

    /// Returns the separator of block `i` without the common prefix.
    fn key(&self, i: usize) -> &[u8] {
        slice_of(&self.keys, &self.key_ends, i)
    }
}

/// Returns key `i` of the concatenated `keys`, which end at the offsets in `ends`.
fn slice_of<'a>(keys: &'a [u8], ends: &[u32], i: usize) -> &'a [u8] {
    let start = i.checked_sub(1).and_then(|before| ends.get(before)).copied().unwrap_or(0) as usize;
    let end = ends.get(i).copied().unwrap_or(0) as usize;
    keys.get(start..end).unwrap_or_default()
}

/// Returns the first eight bytes of a key, padded with zeros, as a number that sorts like those bytes.
fn prefix_of(key: &[u8]) -> u64 {
    let mut bytes = [0; 8];
    for (to, &from) in bytes.iter_mut().zip(key) {
        *to = from;
    }
    u64::from_be_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    type Pair = (Vec<u8>, Version);

    fn blocks() -> impl Strategy<Value = Vec<Vec<Pair>>> {
        let pair = (proptest::collection::vec(0u8..3, 0..12), 0u64..6);
        let pairs = proptest::collection::btree_set(pair, 1..80);
        (pairs, proptest::collection::vec(1usize..6, 80), any::<bool>()).prop_map(
            |(pairs, sizes, prefixed)| {
                let mut pairs: Vec<_> = pairs.into_iter().collect();
                if prefixed {
                    pairs.iter_mut().for_each(|(key, _)| key.splice(0..0, *b"shared").for_each(drop));
                }
                pairs.sort_by(|(a, x), (b, y)| compare(a, *x, b, *y));
                let mut sizes = sizes.into_iter();
                let mut blocks = Vec::new();
                while !pairs.is_empty() {
                    let size = sizes.next().unwrap().min(pairs.len());
                    blocks.push(pairs.drain(..size).collect());
                }
                blocks
            },
        )
    }

    proptest! {
        #[test]
        fn the_block_found_holds_the_first_entry_not_before_the_target(blocks in blocks(), key in proptest::collection::vec(0u8..3, 0..12), version in 0u64..6) {
            let mut builder = IndexBuilder::default();
            for (i, block) in blocks.iter().enumerate() {
                let (key, version) = block.last().unwrap();
                let next = blocks.get(i + 1).map(|block| &block[0].0[..]);
                builder.add(key, *version, next, BlockHandle { offset: 50 + 10 * i as u64, stored_bytes: 10 });
            }
            let index = Index::decode(&builder.finish(), 50 + 10 * blocks.len() as u64).unwrap();
            prop_assert_eq!(index.len(), blocks.len());
            let own = blocks.iter().flatten().map(|(key, version)| (key.clone(), *version));
            for (key, version) in own.chain([(key, version), (b"sharec".to_vec(), 1), (b"shared".to_vec(), 1), (b"sharee".to_vec(), 1)]) {
                let found = index.find(&key, version);
                let exact = blocks.iter().position(|block| block.iter().any(|(k, v)| compare(k, *v, &key, version).is_ge()));
                let exact = exact.unwrap_or(blocks.len());
                // A separator may be above all entries of its block. The sought entry is then the first of
                // the next block.
                let near = found == exact || found + 1 == exact && (exact == blocks.len() || compare(&blocks[exact][0].0, blocks[exact][0].1, &key, version).is_ge());
                prop_assert!(near, "{} instead of {}", found, exact);
                if blocks.iter().flatten().any(|(k, v)| *k == key && *v == version) {
                    prop_assert_eq!(found, exact);
                }
            }
        }

        #[test]
        fn any_bytes_are_read_without_panic(bytes: Vec<u8>) {
            if let Some(index) = Index::decode(&bytes, 1 << 20) {
                index.find(b"key", 3);
            }
        }
    }
}
