//! Writes a table under a temporary name, syncs it, and then renames it. It is never visible under its final
//! name before it is complete and durable.

use super::block_builder::{BlockBuilder, Head};
use super::expiry_spread::ExpirySampler;
use super::filter::Filter;
use super::format::{BlockHandle, BlockSealer, Compression, Footer};
use super::index::IndexBuilder;
use super::meta::{BlobPointer, TableMeta};
use super::properties::{BlobUse, Layout, Properties};
use super::{SPACES, Space};
use crate::checksum::key_hash;
use crate::error::{Error, Result};
use crate::fs::Fs;
use crate::output::Output;
use crate::types::{InternalEntry, KEY_BYTES_MAX, Kind, Sequence, Version};
use bytes::Bytes;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The options for writing a table.
#[derive(Debug, Clone)]
pub(crate) struct TableOptions {
    /// The level that the table is written for.
    pub(crate) level: u8,
    /// The uncompressed size at which a block is closed, in bytes.
    pub(crate) block_bytes: usize,
    /// Compression of blocks.
    pub(crate) compression: Compression,
    /// Bits of filter for each key; 0 for no filter.
    pub(crate) filter_bits_per_key: u32,
    /// The creation time in Unix milliseconds, by the store's clock.
    pub(crate) created_at_ms: u64,
    /// The version up to which all purge markers (range deletions that only compaction applies) have already
    /// been applied to the table's entries.
    pub(crate) purged_upto: Version,
}

impl Default for TableOptions {
    fn default() -> TableOptions {
        TableOptions {
            level: 0,
            block_bytes: 4096,
            compression: Compression::Lz4,
            filter_bits_per_key: 10,
            created_at_ms: 0,
            purged_upto: 0,
        }
    }
}

/// A table that is being written. Dropping it before [`TableWriter::finish`] removes the file.
pub(crate) struct TableWriter {
    path: PathBuf,
    output: Output,
    options: TableOptions,
    space: Space,
    block: BlockBuilder,
    sealer: BlockSealer,
    indexes: [IndexBuilder; SPACES],
    hashes: Vec<u64>,
    expiry: ExpirySampler,
    properties: Properties,
    last: Option<(Vec<u8>, Version, Sequence)>,
    scratch: Vec<u8>,
}

impl TableWriter {
    /// Starts the table `id` that will be at `path`.
    pub(crate) fn new(fs: Arc<dyn Fs>, path: &Path, id: u64, options: TableOptions) -> Result<TableWriter> {
        assert_ne!(id, 0, "table ids start at 1");
        let output = Output::create(fs, path)?;
        let mut properties = Properties::empty(id, options.level, options.created_at_ms, options.compression);
        properties.purged_upto = options.purged_upto;
        Ok(TableWriter {
            path: path.to_owned(),
            output,
            space: Space::Data,
            block: BlockBuilder::default(),
            sealer: BlockSealer::new(options.compression),
            indexes: Default::default(),
            hashes: Vec::new(),
            expiry: ExpirySampler::default(),
            properties,
            options,
            last: None,
            scratch: Vec::new(),
        })
    }

    /// Adds an entry. Entries must be ordered by key space (`Space`), then by key, descending version and
    /// descending sequence. The sequence is stored only if `keep_sequence` is set, which means that a live
    /// snapshot needs it. A blob pointer must contain its file's id.
    ///
    /// # Errors
    /// `Invalid` if the entry is out of order or the key is too long; `Io` if the file cannot be written.
    pub(crate) fn add(&mut self, space: Space, entry: &InternalEntry, keep_sequence: bool) -> Result<()> {
        let sequence = if keep_sequence { entry.sequence } else { 0 };
        let is_new_key = self.check_order(space, entry)?;
        // Only data entries are looked up by key, so only they get a hash for the filter and the block's hash index.
        let hash = (space == Space::Data).then(|| key_hash(&entry.key));

        // A block holds entries of one key space. It is also closed if at least half of the payload would exceed its
        // target size.
        if space != self.space {
            self.close_block(None)?;
            self.space = space;
        } else if !self.block.is_empty()
            && self.block.len() + entry.payload.len() / 2 >= self.options.block_bytes
        {
            self.close_block(Some(&entry.key))?;
        }

        if is_new_key && let Some(hash) = hash {
            self.hashes.push(hash);
        }

        let &InternalEntry { version, kind, late, expires_at, tag, .. } = entry;
        let head = Head { version, sequence, kind, late, expires_at, tag };
        // The weight of the entry in the distribution of expiry times. It is never 0, and includes a value in a blob
        // file.
        let mut weight_bytes = (entry.key.len() + entry.payload.len()) as u64 + 1;
        if kind == Kind::BlobPointer {
            let pointer = self.register_blob_pointer(&entry.payload)?;
            weight_bytes += pointer.stored_bytes;
            self.block.add(&entry.key, hash, &head, &pointer.encode());
        } else {
            self.block.add(&entry.key, hash, &head, &entry.payload);
        }

        if let Some(hash) = hash {
            let is_value = matches!(kind, Kind::Value | Kind::BlobPointer);
            let value_expires_at = if is_value { expires_at } else { None };
            self.expiry.add(weight_bytes, value_expires_at, hash);
        }

        self.add_to_properties(space, entry, is_new_key);

        let (last_key, last_version, last_sequence) = self.last.get_or_insert_default();
        *last_version = version;
        *last_sequence = entry.sequence;
        if is_new_key {
            last_key.clear();
            last_key.extend_from_slice(&entry.key);
        }
        Ok(())
    }

    /// Returns whether the entry starts a new key, or an error if it is out of order or its key is too long.
    fn check_order(&self, space: Space, entry: &InternalEntry) -> Result<bool> {
        if entry.key.len() > KEY_BYTES_MAX {
            return Err(Error::Invalid(format!(
                "a key of {} bytes is too long for a table",
                entry.key.len()
            )));
        }

        let Some((key, version, sequence)) = &self.last else { return Ok(true) };
        // Versions and sequences must descend, so they are compared with their bits inverted.
        let position = |key: &[u8], version: Version, sequence: Sequence| (key.to_vec(), !version, !sequence);
        let keys = key[..].cmp(&entry.key);
        let ordered = space > self.space
            || space == self.space
                && (keys.is_lt()
                    || keys.is_eq() && (!version, !sequence) <= (!entry.version, !entry.sequence));
        if ordered {
            return Ok(space != self.space || keys.is_lt());
        }

        let before = position(key, *version, *sequence);
        let now = position(&entry.key, entry.version, entry.sequence);
        Err(Error::Invalid(format!(
            "entries out of order for {}: {now:?} after {before:?}",
            self.path.display()
        )))
    }

    /// Decodes a blob pointer, and replaces its file id with that file's index in the table's list of blob files. Adds
    /// the file to the list if it is new, and counts the value in the table's usage of it.
    fn register_blob_pointer(&mut self, payload: &[u8]) -> Result<BlobPointer> {
        let pointer = BlobPointer::decode(payload);
        let mut pointer = pointer.ok_or_else(|| Error::Invalid("invalid blob pointer".into()))?;

        let blobs = &mut self.properties.blobs;
        let position = blobs.iter().position(|blob| blob.file == pointer.file).unwrap_or_else(|| {
            blobs.push(BlobUse { file: pointer.file, bytes: 0, values: 0 });
            blobs.len() - 1
        });

        blobs[position].bytes += pointer.stored_bytes;
        blobs[position].values += 1;
        pointer.file = position as u64;
        Ok(pointer)
    }

    /// Includes an entry in the table's properties: its counts, and its ranges of keys, versions and expiry times.
    fn add_to_properties(&mut self, space: Space, entry: &InternalEntry, is_new_key: bool) {
        let properties = &mut self.properties;
        properties.raw_bytes += (entry.key.len() + entry.payload.len()) as u64;
        properties.largest_sequence = properties.largest_sequence.max(entry.sequence);

        let widen = |range: Option<(u64, u64)>, value: u64| {
            Some(range.map_or((value, value), |(low, high)| (low.min(value), high.max(value))))
        };
        match space {
            Space::Data => {
                properties.entries += 1;
                properties.first_bytes.count(&entry.key);
                properties.shadowed += u64::from(!is_new_key);
                properties.tombstones += u64::from(entry.kind == Kind::Tombstone);
                properties.retracts += u64::from(entry.kind == Kind::Retract);
                if let (Some(expires_at), Kind::Value | Kind::BlobPointer) = (entry.expires_at, entry.kind) {
                    properties.expiring += 1;
                    properties.expiry = widen(properties.expiry, expires_at);
                }
                if properties.entries == 1 {
                    properties.smallest_key = Bytes::copy_from_slice(&entry.key);
                }
            }
            Space::Notes => {
                properties.notes += 1;
                properties.note_versions = widen(properties.note_versions, entry.version);
                // The ranges below describe only entries that affect keys, which notes (the caller's records) do not.
                return;
            }
            Space::Clears => properties.clears += 1,
        }

        properties.smallest_version = properties.smallest_version.min(entry.version);
        properties.largest_version = properties.largest_version.max(entry.version);
        if matches!(entry.kind, Kind::Tombstone | Kind::Clear) {
            let largest = properties.largest_tombstone.unwrap_or(entry.version);
            properties.largest_tombstone = Some(largest.max(entry.version));
        }
        if entry.late {
            let smallest = properties.smallest_late.unwrap_or(entry.version);
            properties.smallest_late = Some(smallest.min(entry.version));
        }
    }

    /// Records that the table covers writes up to this sequence, even if those entries were dropped.
    pub(crate) fn cover_sequence(&mut self, sequence: Sequence) {
        self.properties.largest_sequence = self.properties.largest_sequence.max(sequence);
    }

    /// Estimates the size that the file would have if it were finished now, to within one block.
    pub(crate) fn estimated_bytes(&self) -> u64 {
        let filter = self.hashes.len() * self.options.filter_bits_per_key as usize / 8;
        self.output.offset() + (self.block.len() + filter) as u64
    }

    /// Returns whether no entry was added.
    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.last.is_none()
    }

    /// Writes out the current block and adds it to the index. `next` is the first key of the next block, if
    /// that block belongs to the same key space (`Space`).
    fn close_block(&mut self, next: Option<&[u8]>) -> Result<()> {
        if self.block.is_empty() {
            return Ok(());
        }
        let Some((key, version, _)) = &self.last else { return Ok(()) };

        if self.space == Space::Data {
            self.properties.largest_key = Bytes::copy_from_slice(key);
        }

        let handle = seal(&mut self.output, &mut self.sealer, self.properties.id, self.block.finish())?;
        self.properties.stored_bytes += handle.stored_bytes;
        self.indexes[self.space as usize].add(key, *version, next, handle);
        self.block.clear();
        Ok(())
    }

    /// Writes the last block, the filter, the indexes, the properties and the footer, then syncs and renames the file.
    /// The caller must sync the directory, which it can do once for several files.
    pub(crate) fn finish(mut self) -> Result<TableMeta> {
        self.close_block(None)?;
        self.properties.expiry_spread = std::mem::take(&mut self.expiry).finish().map(Box::new);

        let mut layout = Layout::default();
        let mut plain = BlockSealer::new(Compression::None);
        if self.options.filter_bits_per_key > 0 && !self.hashes.is_empty() {
            let filter = Filter::build(&self.hashes, self.options.filter_bits_per_key);
            self.properties.filter = Some((filter.memory_bytes() as u64, filter.probes()));
            layout.filter = Some(seal(&mut self.output, &mut plain, self.properties.id, &filter.encode())?);
        }

        for (index, handle) in std::mem::take(&mut self.indexes).into_iter().zip(&mut layout.indexes) {
            if !index.is_empty() {
                *handle =
                    Some(seal(&mut self.output, &mut self.sealer, self.properties.id, &index.finish())?);
            }
        }

        self.scratch.clear();
        self.properties.encode(Some(&layout), &mut self.scratch);
        let properties = seal(&mut self.output, &mut plain, self.properties.id, &self.scratch)?;

        let footer = Footer { file_id: self.properties.id, properties };
        let footer = footer.encode(self.output.offset());
        self.output.append(&footer)?;

        let (file_bytes, hash) = self.output.finish(&self.path)?;
        Ok(TableMeta { id: self.properties.id, file_bytes, hash, properties: self.properties })
    }
}

/// Appends a block and returns its location.
fn seal(output: &mut Output, sealer: &mut BlockSealer, file_id: u64, raw: &[u8]) -> Result<BlockHandle> {
    let offset = output.offset();
    let stored_bytes = sealer.seal(raw, file_id, offset, output.buffer());
    output.drain_if_full()?;
    Ok(BlockHandle { offset, stored_bytes })
}
