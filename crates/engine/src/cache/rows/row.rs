//! The layout of a cached row in the ring buffer of the row cache. Field widths are in bits.
//!
//! ```text
//! tree (32) · key length (16) · kind (8) · tag (8)
//! era (48) · value length (16)
//! version · sequence · expiry
//! key, in whole words · value, in whole words
//! ```

use crate::invariant::Invariant;
use crate::sst::Head;
use crate::types::{Kind, TreeId};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The number of 64-bit words before the key in a row of the row cache.
const HEADER: usize = 5;
/// The maximum combined size of a row's key and value. Larger entries are cached only in blocks.
const ROW_BYTES_MAX: usize = 1 << 10;
/// The size of the largest row, in words.
pub(super) const ROW_WORDS_MAX: usize = HEADER + ROW_BYTES_MAX / 8 + 2;
/// The value of a cached row's kind field which records that the tree has no entry for the key.
const NOTHING: u8 = 0;
/// The expiry that means that the entry does not expire.
const NEVER: u64 = u64::MAX;

/// The key of a cached row, with the tree and the tree's cache generation, which a valid row must match.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RowKey<'k> {
    pub(crate) tree: TreeId,
    /// The tree's cache generation, which advances with each clear, ingestion or drop. It must be read before
    /// the row, the memtables or the tables.
    pub(crate) era: u64,
    /// The [`key_hash`](crate::checksum::key_hash) of the key.
    pub(crate) hash: u64,
    pub(crate) key: &'k [u8],
}

/// A key's newest entry with its value, or `None` if it has none.
pub(crate) type Answer<T> = Option<(Head, T)>;

fn word(bytes: &[u8]) -> u64 {
    let mut word = [0; 8];
    match bytes.first_chunk::<8>() {
        Some(whole) => word = *whole,
        None => word.iter_mut().zip(bytes).for_each(|(to, from)| *to = *from),
    }
    u64::from_le_bytes(word)
}

impl RowKey<'_> {
    fn identity(&self) -> u64 {
        u64::from(self.tree) << 32 | (self.key.len() as u64 & 0xffff) << 16
    }

    /// Returns the size of a row in words, or `None` if it is too large or cannot be represented.
    pub(super) fn words_of(&self, answer: Answer<&[u8]>) -> Option<usize> {
        let value = answer.map_or(0, |(_, value)| value.len());
        let is_short = self.key.len() + value <= ROW_BYTES_MAX;
        let is_expressed = answer.is_none_or(|(head, _)| head.expires_at != Some(NEVER));
        (is_short && is_expressed).then(|| HEADER + self.key.len().div_ceil(8) + value.div_ceil(8))
    }

    /// Writes the row. Its position must not be published to readers until this returns.
    pub(super) fn write(&self, row: &[AtomicU64], answer: Answer<&[u8]>) {
        let (value, kind, tag) =
            answer.map_or((&[][..], NOTHING, 0), |(head, value)| (value, head.kind as u8, head.tag));
        let (version, sequence, expires_at) =
            answer.map_or((0, 0, None), |(head, _)| (head.version, head.sequence, head.expires_at));
        let header: [u64; HEADER] = [
            self.identity() | u64::from(kind) << 8 | u64::from(tag),
            self.era << 16 | value.len() as u64,
            version,
            sequence,
            expires_at.unwrap_or(NEVER),
        ];
        let content = self.key.chunks(8).chain(value.chunks(8)).map(word);
        row.iter().zip(header.into_iter().chain(content)).for_each(|(to, from)| to.store(from, Relaxed));
    }

    /// Reads the cached row at the start of `row` if it matches this tree, key and cache generation. `take`
    /// receives the value's words and its length in bytes. If another thread overwrites the row concurrently,
    /// the result is garbage; the caller must check for that afterwards.
    #[inline]
    pub(super) fn read<T>(
        &self,
        row: &[AtomicU64],
        take: impl FnOnce(&[AtomicU64], usize) -> T,
    ) -> Option<Answer<T>> {
        let (header, content) = row.split_first_chunk::<HEADER>()?;
        let [identity, lengths, version, sequence, expires_at] =
            header.each_ref().map(|word| word.load(Relaxed));
        if identity & !0xffff != self.identity() || lengths >> 16 != self.era {
            return None;
        }
        let (key, content) = content.split_at_checked(self.key.len().div_ceil(8))?;
        if !key.iter().zip(self.key.chunks(8)).all(|(stored, sought)| stored.load(Relaxed) == word(sought)) {
            return None;
        }
        let kind = (identity >> 8) as u8;
        if kind == NOTHING {
            return Some(None);
        }
        let length = (lengths & 0xffff) as usize;
        let head = Head {
            version,
            sequence,
            kind: Kind::from_byte(kind)?,
            late: false,
            expires_at: Some(expires_at).filter(|&at| at != NEVER),
            tag: identity as u8,
        };
        Some(Some((head, take(content.get(..length.div_ceil(8))?, length))))
    }
}

/// Copies a value out of its words.
pub(super) fn copy(words: &[AtomicU64], length: usize) -> Vec<u8> {
    let mut value = Vec::with_capacity(length);
    append(&mut value, words, length);
    value
}

/// Appends a value from its words to `out`.
pub(super) fn append(out: &mut Vec<u8>, words: &[AtomicU64], length: usize) {
    let start = out.len();
    out.resize(start + length, 0);
    let (whole, rest) = out.get_mut(start..).expect_or_default().as_chunks_mut::<8>();
    let last = words.get(whole.len()).map_or(0, |word| word.load(Relaxed));
    whole.iter_mut().zip(words).for_each(|(to, from)| *to = from.load(Relaxed).to_le_bytes());
    rest.iter_mut().zip(last.to_le_bytes()).for_each(|(to, from)| *to = from);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(words: usize) -> Vec<AtomicU64> {
        (0..words).map(|_| AtomicU64::new(u64::MAX)).collect()
    }

    #[test]
    fn a_row_round_trips_and_matches_only_its_own_key() {
        let key = RowKey { tree: 7, era: 3, hash: 0, key: b"a key of 17 bytes" };
        let head =
            Head { version: 5, sequence: 9, kind: Kind::Value, late: false, expires_at: Some(0), tag: 200 };
        for length in [0, 1, 7, 8, 9, 127, 128, 129, 256, 1000] {
            let value: Vec<u8> = (0..length).map(|at| at as u8).collect();
            let answer = Some((head, &value[..]));
            let row = row(key.words_of(answer).unwrap());
            key.write(&row, answer);
            assert_eq!(key.read(&row, copy), Some(Some((head, value))));
            for other in [
                RowKey { tree: 8, ..key },
                RowKey { era: 4, ..key },
                RowKey { key: b"a key of 17 Bytes", ..key },
                RowKey { key: b"a key of 17 byte", ..key },
            ] {
                assert_eq!(other.read(&row, copy), None);
            }
        }
    }

    #[test]
    fn the_absence_of_a_key_can_be_cached() {
        let key = RowKey { tree: 7, era: 3, hash: 0, key: b"" };
        let row = row(key.words_of(None).unwrap());
        key.write(&row, None);
        assert_eq!(key.read(&row, copy), Some(None));
    }

    #[test]
    fn oversized_entries_and_the_maximum_expiry_are_not_cached() {
        let key = RowKey { tree: 7, era: 3, hash: 0, key: &[0; 100] };
        let mut head =
            Head { version: 5, sequence: 9, kind: Kind::Value, late: false, expires_at: None, tag: 0 };
        assert!(
            key.words_of(Some((head, &[0; ROW_BYTES_MAX - 100]))).is_some_and(|words| words <= ROW_WORDS_MAX)
        );
        assert_eq!(key.words_of(Some((head, &[0; ROW_BYTES_MAX - 99]))), None);
        head.expires_at = Some(u64::MAX);
        assert_eq!(key.words_of(Some((head, &[]))), None);
    }
}
