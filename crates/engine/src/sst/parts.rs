//! Reads the parts of a table that describe its entries: the footer, the properties, the filter and the indexes.

#![warn(clippy::indexing_slicing)]

use super::filter::Filter;
use super::format::{BlockHandle, FOOTER_BYTES, Footer, open_block};
use super::index::Index;
use super::properties::{Layout, Properties};
use super::{ALL_SPACES, SPACES, Space};
use crate::error::{Error, Result};
use crate::fs::File;
use bytes::Bytes;
use std::path::Path;

/// The index of each key space.
pub(super) type Indexes = [Index; SPACES];

#[inline]
pub(super) fn of_space(indexes: &Indexes, space: Space) -> &Index {
    let [data, notes, clears] = indexes;
    match space {
        Space::Data => data,
        Space::Notes => notes,
        Space::Clears => clears,
    }
}

/// The properties of a table, and the locations of its other parts.
pub(super) struct Parts {
    pub(super) properties: Properties,
    layout: Layout,
    footer: Footer,
    footer_at: u64,
}

impl Parts {
    /// Reads the footer and the properties from a file of `len` bytes.
    pub(super) fn read(file: &dyn File, path: &Path, len: u64) -> Result<Parts> {
        let short =
            || Error::damaged(path, 0, format!("a table of at least {FOOTER_BYTES} bytes"), len.to_string());
        let footer_at = len.checked_sub(FOOTER_BYTES as u64).ok_or_else(short)?;
        let mut bytes = [0; FOOTER_BYTES];
        read_exact(file, path, &mut bytes, footer_at)?;
        let footer = Footer::decode(path, footer_at, &bytes)?;

        let properties_at = footer.properties.offset;
        let block = read_block(file, path, footer.file_id, footer_at, footer.properties)?;
        let (properties, layout) = Properties::decode(&block).map_err(|(within, expected)| {
            Error::damaged(path, properties_at + within as u64, expected, "other bytes")
        })?;
        if properties.id != footer.file_id {
            let expected = format!("properties of table {}", footer.file_id);
            return Err(Error::damaged(path, properties_at, expected, properties.id.to_string()));
        }
        Ok(Parts { properties, layout, footer, footer_at })
    }

    /// Fails unless the table was written with this id.
    pub(super) fn check_id(&self, path: &Path, id: u64) -> Result<()> {
        if self.properties.id == id {
            return Ok(());
        }
        let len = self.footer_at + FOOTER_BYTES as u64;
        Err(Error::damaged(path, len, format!("the table with id {id}"), self.properties.id.to_string()))
    }

    /// Reads the table's Bloom filter. Returns `None` if it has none.
    pub(super) fn read_filter(&self, file: &dyn File, path: &Path) -> Result<Option<Filter>> {
        let (Some(handle), Some((_, probes))) = (self.layout.filter, self.properties.filter) else {
            return Ok(None);
        };
        let filter = Filter::decode(&self.block(file, path, handle)?, probes);
        let filter = filter.ok_or_else(|| Error::damaged(path, handle.offset, "a filter", "other bytes"))?;
        Ok(Some(filter))
    }

    /// Reads the block index of each key space; one that is not stored stays empty. Fails with `Damaged` unless exactly
    /// the key spaces that have entries according to the properties have blocks.
    pub(super) fn read_indexes(&self, file: &dyn File, path: &Path) -> Result<Indexes> {
        let mut indexes = Indexes::default();
        for ((index, handle), space) in indexes.iter_mut().zip(self.layout.indexes).zip(ALL_SPACES) {
            if let Some(handle) = handle {
                let decoded = Index::decode(&self.block(file, path, handle)?, self.footer_at);
                *index =
                    decoded.ok_or_else(|| Error::damaged(path, handle.offset, "an index", "other bytes"))?;
            }

            let entries = self.properties.entries_of(space);
            if (index.len() == 0) != (entries == 0) {
                let expected = format!("an index for {entries} entries of {space:?}");
                let found = format!("{} blocks", index.len());
                return Err(Error::damaged(path, self.footer.properties.offset, expected, found));
            }
        }
        Ok(indexes)
    }

    fn block(&self, file: &dyn File, path: &Path, handle: BlockHandle) -> Result<Bytes> {
        read_block(file, path, self.footer.file_id, self.footer_at, handle)
    }
}

/// Reads, verifies and decompresses a block. Its handle is checked to end before the footer first, because a damaged
/// one could otherwise cause a huge allocation.
fn read_block(
    file: &dyn File,
    path: &Path,
    file_id: u64,
    footer_at: u64,
    handle: BlockHandle,
) -> Result<Bytes> {
    let end = handle.offset.checked_add(handle.stored_bytes).filter(|&end| end <= footer_at);
    end.ok_or_else(|| Error::damaged(path, footer_at, "a block within the file", format!("{handle:?}")))?;

    let mut stored = vec![0; handle.stored_bytes as usize];
    read_exact(file, path, &mut stored, handle.offset)?;
    open_block(path, file_id, handle.offset, stored)
}

pub(super) fn read_exact(file: &dyn File, path: &Path, buffer: &mut [u8], offset: u64) -> Result<()> {
    let read = file.read_at(buffer, offset).map_err(|e| Error::io("read", path, e))?;
    if read == buffer.len() {
        return Ok(());
    }
    Err(Error::damaged(path, offset, format!("{} bytes", buffer.len()), format!("only {read} before EOF")))
}
