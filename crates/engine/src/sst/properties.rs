//! Table properties, which describe a table without its blocks being read. They are stored as tagged fields.
//! Readers skip unknown tags, so later releases can add fields without a new format version.

#![warn(clippy::indexing_slicing)]

use super::expiry_spread::ExpirySpread;
use super::first_bytes::FirstBytes;
use super::format::{BlockHandle, Compression};
use super::{SPACES, Space};
use crate::codec::{Reader, put_prefixed, put_varint};
use crate::types::{Sequence, Version};
use bytes::Bytes;

/// A table's usage of one blob file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BlobUse {
    /// The blob file's id.
    pub(crate) file: u64,
    /// The stored size of the values that the table refers to, in bytes.
    pub(crate) bytes: u64,
    /// The number of values in the blob file that the table refers to.
    pub(crate) values: u64,
}

/// Whether the late bits of a table's entries can be relied on. An entry's late bit means that an older table
/// may have a higher version of its key, so a lookup must not stop at the entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LateBits {
    /// The table was written by a Kvorum build that could put the tables of level 0 in the wrong order, and
    /// has not been checked since.
    Unverified,
    /// Each entry's late bit correctly indicates whether an older table may have a higher version of its key.
    Correct,
    /// The table may be misplaced in level 0, so a lookup never stops at its entries but also searches older
    /// tables.
    Ignored,
}

/// The properties of a table, as its writer gathered them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Properties {
    /// The id that the table was written with. It is part of every checksum, so it is unchanged when the file
    /// is ingested elsewhere.
    pub(crate) id: u64,
    /// The level that the table was written for.
    pub(crate) level: u8,
    /// The number of data entries.
    pub(crate) entries: u64,
    /// The number of data entries that are tombstones.
    pub(crate) tombstones: u64,
    /// The number of data entries that are retract markers.
    pub(crate) retracts: u64,
    /// The number of entries that follow a higher version of their key.
    pub(crate) shadowed: u64,
    /// The number of entries for each first key byte.
    pub(crate) first_bytes: FirstBytes,
    /// The version up to which all purge markers (range deletions that only compaction applies) had been
    /// applied when the table was written.
    pub(crate) purged_upto: Version,
    /// The number of entries that have an expiry time.
    pub(crate) expiring: u64,
    /// The number of entries in the key space of clears, which are tombstones for the whole tree.
    pub(crate) clears: u64,
    /// The number of entries in the key space of notes, which are the caller's opaque records.
    pub(crate) notes: u64,
    /// The smallest data key, or empty if there is no data.
    pub(crate) smallest_key: Bytes,
    /// The largest data key, or empty if there is no data.
    pub(crate) largest_key: Bytes,
    /// The smallest version of an entry with a key or of a tombstone for the whole tree; `u64::MAX` if there
    /// are none.
    pub(crate) smallest_version: Version,
    /// The largest version of an entry with a key or of a tombstone for the whole tree; 0 if there are none.
    pub(crate) largest_version: Version,
    /// Largest version of a tombstone or clear.
    pub(crate) largest_tombstone: Option<Version>,
    /// The smallest version of a late entry, which is one whose key may have a higher version in an older
    /// table.
    pub(crate) smallest_late: Option<Version>,
    /// Whether the stored late bits, which mark entries whose key may have a higher version in an older
    /// table, can be relied on.
    pub(crate) late_bits: LateBits,
    /// The smallest and largest version of a note, which is an opaque record of the caller.
    pub(crate) note_versions: Option<(Version, Version)>,
    /// Earliest and latest expiry.
    pub(crate) expiry: Option<(u64, u64)>,
    /// The distribution of the expiry times. Tables of release 0.4.0 and earlier lack it.
    pub(crate) expiry_spread: Option<Box<ExpirySpread>>,
    /// The largest sequence that any entry had, whether or not it is stored.
    pub(crate) largest_sequence: Sequence,
    /// The creation time in Unix milliseconds, by the store's clock.
    pub(crate) created_at_ms: u64,
    /// Bytes of keys and payloads.
    pub(crate) raw_bytes: u64,
    /// The total size of the table's entry blocks as stored in the file, in bytes.
    pub(crate) stored_bytes: u64,
    /// The codec for blocks that compress well.
    pub(crate) compression: Compression,
    /// Bytes and probes of the filter; `None` without one.
    pub(crate) filter: Option<(u64, u32)>,
    /// The blob files that entries refer to. A pointer in a block holds an index into this list.
    pub(crate) blobs: Vec<BlobUse>,
}

/// The locations of the filter and the indexes in the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Layout {
    pub(crate) filter: Option<BlockHandle>,
    /// The location of the block index of each key space; `None` where the key space has no entries.
    pub(crate) indexes: [Option<BlockHandle>; SPACES],
}

/// The identifier of the only kind of filter.
const FILTER_CACHE_LINE_BLOOM: u64 = 1;

mod tag {
    pub(super) const ID: u64 = 1;
    pub(super) const LEVEL: u64 = 2;
    pub(super) const COUNTS: u64 = 3;
    pub(super) const SMALLEST_KEY: u64 = 4;
    pub(super) const LARGEST_KEY: u64 = 5;
    pub(super) const VERSIONS: u64 = 6;
    pub(super) const SMALLEST_LATE: u64 = 7;
    pub(super) const NOTE_VERSIONS: u64 = 8;
    pub(super) const EXPIRY: u64 = 9;
    pub(super) const LARGEST_SEQUENCE: u64 = 10;
    pub(super) const CREATED_AT: u64 = 11;
    pub(super) const SIZES: u64 = 12;
    pub(super) const COMPRESSION: u64 = 13;
    pub(super) const FILTER: u64 = 14;
    pub(super) const BLOBS: u64 = 15;
    pub(super) const FILTER_HANDLE: u64 = 16;
    pub(super) const INDEX_HANDLES: u64 = 17;
    pub(super) const LARGEST_TOMBSTONE: u64 = 18;
    pub(super) const SHADOWED: u64 = 19;
    pub(super) const FIRST_BYTES: u64 = 20;
    pub(super) const PURGED_UPTO: u64 = 21;
    pub(super) const LATE_BITS: u64 = 22;
    pub(super) const EXPIRY_SPREAD: u64 = 23;
}

impl Properties {
    /// Returns the properties of an empty table.
    pub(crate) fn empty(id: u64, level: u8, created_at_ms: u64, compression: Compression) -> Properties {
        Properties {
            id,
            level,
            entries: 0,
            tombstones: 0,
            retracts: 0,
            shadowed: 0,
            first_bytes: FirstBytes::NONE,
            purged_upto: 0,
            expiring: 0,
            clears: 0,
            notes: 0,
            smallest_key: Bytes::new(),
            largest_key: Bytes::new(),
            smallest_version: Version::MAX,
            largest_version: 0,
            largest_tombstone: None,
            smallest_late: None,
            late_bits: LateBits::Correct,
            note_versions: None,
            expiry: None,
            expiry_spread: None,
            largest_sequence: 0,
            created_at_ms,
            raw_bytes: 0,
            stored_bytes: 0,
            compression,
            filter: None,
            blobs: Vec::new(),
        }
    }

    /// Returns the number of entries in one of the table's key spaces.
    pub(crate) fn entries_of(&self, space: Space) -> u64 {
        match space {
            Space::Data => self.entries,
            Space::Notes => self.notes,
            Space::Clears => self.clears,
        }
    }

    /// Returns whether the table has data, and each entry is the only one of its key and a value that never expires.
    pub(crate) fn has_only_lasting_keys(&self) -> bool {
        self.entries > 0 && self.tombstones + self.retracts + self.shadowed + self.expiring == 0
    }

    /// Returns whether the key is within the range of the data keys.
    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        self.entries > 0 && *self.smallest_key <= *key && *key <= *self.largest_key
    }

    /// Returns whether the key ranges of two tables overlap. A table without data has no range.
    pub(crate) fn overlaps(&self, other: &Properties) -> bool {
        self.entries > 0
            && other.entries > 0
            && self.smallest_key <= other.largest_key
            && other.smallest_key <= self.largest_key
    }

    /// Stops trusting the entries' late bits, which show whether an older table may have a higher version of
    /// the key. Readers and compactions then always look at older tables too.
    pub(crate) fn ignore_late_bits(&mut self) {
        self.late_bits = LateBits::Ignored;
        self.smallest_late = (self.entries > 0).then_some(self.smallest_version);
    }

    /// Appends the properties as tagged fields, leaving out those that are absent or unknown. `layout`, the locations
    /// of the filter and the indexes, is given for the block in the table's own file, but not for the manifest.
    pub(crate) fn encode(&self, layout: Option<&Layout>, out: &mut Vec<u8>) {
        let mut fields = Fields(out);
        fields.numbers(tag::ID, &[self.id]);
        fields.numbers(tag::LEVEL, &[u64::from(self.level)]);
        let counts = [self.entries, self.tombstones, self.retracts, self.expiring, self.clears, self.notes];
        fields.numbers(tag::COUNTS, &counts);
        fields.bytes(tag::SMALLEST_KEY, &self.smallest_key);
        fields.bytes(tag::LARGEST_KEY, &self.largest_key);
        fields.numbers(tag::VERSIONS, &[self.smallest_version, self.largest_version]);
        fields.numbers(tag::SHADOWED, &[self.shadowed]);

        if let Some(counts) = self.first_bytes.encode() {
            fields.bytes(tag::FIRST_BYTES, &counts);
        }
        if self.purged_upto > 0 {
            fields.numbers(tag::PURGED_UPTO, &[self.purged_upto]);
        }
        if let Some(version) = self.largest_tombstone {
            fields.numbers(tag::LARGEST_TOMBSTONE, &[version]);
        }
        if let Some(version) = self.smallest_late {
            fields.numbers(tag::SMALLEST_LATE, &[version]);
        }
        if self.late_bits != LateBits::Unverified {
            fields.numbers(tag::LATE_BITS, &[u64::from(self.late_bits == LateBits::Ignored)]);
        }
        if let Some((smallest, largest)) = self.note_versions {
            fields.numbers(tag::NOTE_VERSIONS, &[smallest, largest]);
        }
        if let Some((earliest, latest)) = self.expiry {
            fields.numbers(tag::EXPIRY, &[earliest, latest]);
        }
        if let Some(spread) = &self.expiry_spread {
            fields.bytes(tag::EXPIRY_SPREAD, &spread.encode());
        }

        fields.numbers(tag::LARGEST_SEQUENCE, &[self.largest_sequence]);
        fields.numbers(tag::CREATED_AT, &[self.created_at_ms]);
        fields.numbers(tag::SIZES, &[self.raw_bytes, self.stored_bytes]);
        fields.numbers(tag::COMPRESSION, &[u64::from(self.compression.to_byte())]);
        if let Some((bytes, probes)) = self.filter {
            fields.numbers(tag::FILTER, &[FILTER_CACHE_LINE_BLOOM, bytes, u64::from(probes)]);
        }
        let blobs: Vec<u64> =
            self.blobs.iter().flat_map(|blob| [blob.file, blob.bytes, blob.values]).collect();
        fields.numbers(tag::BLOBS, &blobs);

        if let Some(layout) = layout {
            if let Some(filter) = layout.filter {
                fields.numbers(tag::FILTER_HANDLE, &[filter.offset, filter.stored_bytes]);
            }
            let handles = layout.indexes.iter().map(|handle| handle.unwrap_or_default());
            let handles: Vec<u64> = handles.flat_map(|handle| [handle.offset, handle.stored_bytes]).collect();
            fields.numbers(tag::INDEX_HANDLES, &handles);
        }
    }

    /// Decodes the output of [`Properties::encode`]. An error gives the offset and a description of what was
    /// expected.
    pub(crate) fn decode(bytes: &[u8]) -> Result<(Properties, Layout), (usize, &'static str)> {
        let mut properties = Properties::empty(0, 0, 0, Compression::None);
        // Tables of older releases lack these two fields, which must then not have the values of an empty table.
        properties.first_bytes = FirstBytes::UNKNOWN;
        properties.late_bits = LateBits::Unverified;
        let mut layout = Layout::default();
        let mut reader = Reader::new(bytes);

        while !reader.is_empty() {
            let offset = reader.position();
            let mut field = || Some((reader.varint()?, reader.prefixed()?));
            let (tag, value) = field().ok_or((offset, "a tagged field"))?;
            let read = match tag {
                tag::FILTER_HANDLE | tag::INDEX_HANDLES => layout.read(tag, value),
                _ => properties.read(tag, value),
            };
            read.ok_or((offset, "a field of known shape"))?;
        }

        // Table ids start at 1, so the field was missing.
        if properties.id == 0 {
            return Err((0, "the table's id"));
        }
        Ok((properties, layout))
    }

    /// Decodes one tagged field into these properties. Ignores an unknown tag, and returns `None` if the value is
    /// malformed.
    fn read(&mut self, tag: u64, value: &[u8]) -> Option<()> {
        let mut reader = Reader::new(value);
        let mut number = || reader.varint();
        match tag {
            tag::ID => self.id = number()?,
            tag::LEVEL => self.level = u8::try_from(number()?).ok()?,
            tag::COUNTS => {
                self.entries = number()?;
                self.tombstones = number()?;
                self.retracts = number()?;
                self.expiring = number()?;
                self.clears = number()?;
                self.notes = number()?;
            }
            tag::SMALLEST_KEY => self.smallest_key = Bytes::copy_from_slice(value),
            tag::LARGEST_KEY => self.largest_key = Bytes::copy_from_slice(value),
            tag::VERSIONS => {
                self.smallest_version = number()?;
                self.largest_version = number()?;
            }
            tag::SHADOWED => self.shadowed = number()?,
            tag::FIRST_BYTES => self.first_bytes = FirstBytes::decode(value)?,
            tag::PURGED_UPTO => self.purged_upto = number()?,
            tag::LARGEST_TOMBSTONE => self.largest_tombstone = Some(number()?),
            tag::SMALLEST_LATE => self.smallest_late = Some(number()?),
            tag::LATE_BITS => {
                self.late_bits = if number()? == 0 { LateBits::Correct } else { LateBits::Ignored };
            }
            tag::NOTE_VERSIONS => self.note_versions = Some((number()?, number()?)),
            tag::EXPIRY => self.expiry = Some((number()?, number()?)),
            tag::EXPIRY_SPREAD => self.expiry_spread = Some(Box::new(ExpirySpread::decode(value)?)),
            tag::LARGEST_SEQUENCE => self.largest_sequence = number()?,
            tag::CREATED_AT => self.created_at_ms = number()?,
            tag::SIZES => {
                self.raw_bytes = number()?;
                self.stored_bytes = number()?;
            }
            tag::COMPRESSION => self.compression = Compression::from_byte(u8::try_from(number()?).ok()?)?,
            tag::FILTER => {
                let kind = number()?;
                let bytes = number()?;
                let probes = number()?;
                // Ignore a filter of an unknown kind. Lookups then read the block instead.
                if kind == FILTER_CACHE_LINE_BLOOM {
                    self.filter = Some((bytes, u32::try_from(probes).ok()?));
                }
            }
            tag::BLOBS => {
                while !reader.is_empty() {
                    let blob =
                        BlobUse { file: reader.varint()?, bytes: reader.varint()?, values: reader.varint()? };
                    self.blobs.push(blob);
                }
            }
            _ => {}
        }
        Some(())
    }
}

impl Layout {
    /// Decodes the location of the filter or, for any other tag, those of the indexes. Returns `None` if the value is
    /// malformed.
    fn read(&mut self, tag: u64, value: &[u8]) -> Option<()> {
        let mut reader = Reader::new(value);
        let mut handle = || Some(BlockHandle { offset: reader.varint()?, stored_bytes: reader.varint()? });
        if tag == tag::FILTER_HANDLE {
            self.filter = Some(handle()?);
        } else {
            // A key space without an index is stored as a handle of length 0.
            for index in &mut self.indexes {
                *index = Some(handle()?).filter(|handle| handle.stored_bytes > 0);
            }
        }
        Some(())
    }
}

struct Fields<'a>(&'a mut Vec<u8>);

impl Fields<'_> {
    fn bytes(&mut self, tag: u64, value: &[u8]) {
        put_varint(self.0, tag);
        put_prefixed(self.0, value);
    }

    fn numbers(&mut self, tag: u64, values: &[u64]) {
        let mut encoded = Vec::with_capacity(values.len() * 3);
        for &value in values {
            put_varint(&mut encoded, value);
        }
        self.bytes(tag, &encoded);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn some() -> (Properties, Layout) {
        let mut properties = Properties::empty(7, 3, 1_700_000_000_000, Compression::Lz4);
        (properties.entries, properties.tombstones, properties.retracts) = (100, 20, 3);
        properties.shadowed = 13;
        (0..5).for_each(|_| properties.first_bytes.count(b"zz"));
        properties.purged_upto = 300;
        (properties.expiring, properties.clears, properties.notes) = (4, 5, 6);
        properties.smallest_key = Bytes::from_static(b"aa");
        properties.largest_key = Bytes::from_static(b"zz");
        (properties.smallest_version, properties.largest_version) = (2, u64::MAX);
        properties.smallest_late = Some(5);
        properties.largest_tombstone = Some(11);
        properties.note_versions = Some((1, 9));
        properties.expiry = Some((1000, 2000));
        properties.filter = Some((128, 6));
        properties.blobs =
            vec![BlobUse { file: 8, bytes: 1 << 40, values: 3 }, BlobUse { file: 9, bytes: 1, values: 1 }];
        let handle = |offset| Some(BlockHandle { offset, stored_bytes: 10 });
        (properties, Layout { filter: handle(100), indexes: [handle(110), None, handle(120)] })
    }

    #[test]
    fn properties_and_layout_round_trip() {
        let (properties, layout) = some();
        let mut out = Vec::new();
        properties.encode(Some(&layout), &mut out);
        assert_eq!(Properties::decode(&out), Ok((properties.clone(), layout)));
        Fields(&mut out).bytes(9_999, b"from a later program");
        assert_eq!(Properties::decode(&out), Ok((properties, layout)));
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_without_panic(bytes: Vec<u8>, cut in any::<prop::sample::Index>(), flip: u8) {
            let _ = Properties::decode(&bytes);
            let mut out = Vec::new();
            let (properties, layout) = some();
            properties.encode(Some(&layout), &mut out);
            let at = cut.index(out.len());
            out[at] ^= flip;
            let _ = Properties::decode(&out);
            let _ = Properties::decode(&out[..at]);
        }
    }
}
