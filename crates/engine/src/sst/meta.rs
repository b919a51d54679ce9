//! The manifest's metadata of a table, and pointers to values in blob files.

#![warn(clippy::indexing_slicing)]

use super::properties::{BlobUse, Properties};
use crate::codec::{Reader, put_varint};
use crate::types::Sequence;
use bytes::Bytes;

/// The metadata of a table. It is stored in the manifest, so it is available without opening the table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TableMeta {
    /// The table's id in this store: its file name and cache key. Equals `properties.id` unless the file came from another store.
    pub(crate) id: u64,
    /// Length of the file.
    pub(crate) file_bytes: u64,
    /// XXH3 of the whole file, 128 bits.
    pub(crate) hash: u128,
    /// The properties from the file, but with this store's blob file ids, which differ for an ingested table.
    pub(crate) properties: Properties,
}

impl TableMeta {
    /// Appends the encoding that the manifest uses.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.id);
        put_varint(out, self.file_bytes);
        out.extend_from_slice(&self.hash.to_le_bytes());
        let mut properties = Vec::new();
        self.properties.encode(None, &mut properties);
        crate::codec::put_prefixed(out, &properties);
    }

    /// Decodes the output of [`TableMeta::encode`].
    pub(crate) fn decode(reader: &mut Reader<'_>) -> Option<TableMeta> {
        let id = reader.varint()?;
        let file_bytes = reader.varint()?;
        let hash = reader.u128()?;
        let (properties, _) = Properties::decode(reader.prefixed()?).ok()?;
        Some(TableMeta { id, file_bytes, hash, properties })
    }

    /// Adapts the metadata of an ingested table, whose sequences are meaningless in this store. The table
    /// counts as written at `sequence`, and lookups that find a key in it still search older tables for a
    /// higher version.
    pub(crate) fn arrived(mut self, sequence: Sequence) -> TableMeta {
        self.properties.largest_sequence = sequence;
        self.properties.ignore_late_bits();
        // The table has been filtered only by the range deletions (purge markers) of the store that it came
        // from, so record that none of this store's have been applied.
        self.properties.purged_upto = 0;
        self
    }

    /// Returns the size of the table with the values that it refers to.
    pub(crate) fn bytes_with_blobs(&self) -> u64 {
        self.file_bytes + self.blobs().iter().map(|blob| blob.bytes).sum::<u64>()
    }

    /// Returns the blob files that the table refers to.
    pub(crate) fn blobs(&self) -> &[BlobUse] {
        &self.properties.blobs
    }
}

/// The location of a value in a blob file. This is the payload of an entry of kind `BlobPointer`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BlobPointer {
    /// The blob file's id or, inside a table, its index in the table's list of blob files.
    pub(crate) file: u64,
    /// The offset of the value's record in the blob file.
    pub(crate) offset: u64,
    /// The length of the value's record in the blob file, in bytes.
    pub(crate) stored_bytes: u64,
    /// Length of the value.
    pub(crate) value_bytes: u64,
}

impl BlobPointer {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(20);
        self.put(&mut out);
        Bytes::from(out)
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        for number in [self.file, self.offset, self.stored_bytes, self.value_bytes] {
            put_varint(out, number);
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<BlobPointer> {
        let mut reader = Reader::new(bytes);
        let pointer = BlobPointer {
            file: reader.varint()?,
            offset: reader.varint()?,
            stored_bytes: reader.varint()?,
            value_bytes: reader.varint()?,
        };
        reader.is_empty().then_some(pointer)
    }
}

#[cfg(test)]
mod tests {
    use super::super::format::Compression;
    use super::*;

    #[test]
    fn table_metadata_round_trips() {
        let mut properties = Properties::empty(4, 1, 9, Compression::Lz4);
        properties.blobs.push(BlobUse { file: 3, bytes: 70, values: 2 });
        let meta = TableMeta { id: 11, file_bytes: 1 << 33, hash: 1 << 100 | 5, properties };
        let mut out = Vec::new();
        meta.encode(&mut out);
        let mut reader = Reader::new(&out);
        assert_eq!(TableMeta::decode(&mut reader), Some(meta));
        assert!(reader.is_empty());
        assert_eq!(TableMeta::decode(&mut Reader::new(&out[..out.len() - 1])), None);
    }

    #[test]
    fn blob_pointers_round_trip_and_invalid_ones_are_rejected() {
        let pointer = BlobPointer { file: 300, offset: u64::MAX, stored_bytes: 5, value_bytes: 900 };
        let bytes = pointer.encode();
        assert_eq!(BlobPointer::decode(&bytes), Some(pointer));
        assert_eq!(BlobPointer::decode(&bytes[..bytes.len() - 2]), None);
        assert_eq!(BlobPointer::decode(&[&bytes[..], b"x"].concat()), None);
    }
}
