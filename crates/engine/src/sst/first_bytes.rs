//! Counts the entries of a table by the first byte of their keys, which callers use to mark the type of a
//! key.

use crate::codec::{Reader, put_varint};

/// The maximum number of distinct first bytes. More indicate that the keys have no type byte, so the counts
/// are not needed.
const DISTINCT_BYTES_MAX: usize = 16;

/// The counts in order of first appearance. `None` if there are too many distinct bytes, or the table is from
/// a release that did not count them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FirstBytes(Option<Vec<(u8, u64)>>);

impl FirstBytes {
    pub(crate) const UNKNOWN: FirstBytes = FirstBytes(None);
    pub(crate) const NONE: FirstBytes = FirstBytes(Some(Vec::new()));

    /// Counts a key under its first byte. Once there are more than `DISTINCT_BYTES_MAX` different ones, the byte
    /// evidently does not mark a type, and all counts become unknown.
    #[inline]
    pub(crate) fn count(&mut self, key: &[u8]) {
        let (Some(counts), Some(&first)) = (&mut self.0, key.first()) else { return };
        // Keys arrive sorted, so the byte is either the last one or a new one.
        if let Some((_, count)) = counts.last_mut().filter(|(byte, _)| *byte == first) {
            *count += 1;
        } else if counts.len() < DISTINCT_BYTES_MAX {
            counts.push((first, 1));
        } else {
            self.0 = None;
        }
    }

    /// Returns the number of entries whose key begins with this byte, or `None` if it is unknown.
    pub(crate) fn of(&self, first: u8) -> Option<u64> {
        let counts = self.0.as_ref()?;
        Some(counts.iter().find(|(byte, _)| *byte == first).map_or(0, |(_, count)| *count))
    }

    /// Encodes each first byte with its count. Returns `None` if the counts are unknown.
    pub(super) fn encode(&self) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        for (byte, count) in self.0.as_ref()? {
            out.push(*byte);
            put_varint(&mut out, *count);
        }
        Some(out)
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<FirstBytes> {
        let mut reader = Reader::new(bytes);
        let mut counts = Vec::new();
        while !reader.is_empty() {
            counts.push((reader.u8()?, reader.varint()?));
        }
        Some(FirstBytes(Some(counts)))
    }
}
