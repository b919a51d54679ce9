//! Draws a random entry of a table.
//!
//! The index does not say how many entries a block has. So each block is given the same number of slots, and the draw
//! fails if the chosen slot is empty. Only the entries of a block with more entries than slots are drawn too rarely.

use super::block::BlockCursor;
use super::block_builder::GROUP_ENTRIES;
use super::parts::of_space;
use super::{Access, Space, Table};
use crate::error::{Error, Result};
use crate::types::Version;
use bytes::Bytes;

/// The number of slots in a block, divided by the mean number of entries in it.
pub(crate) const SLOTS_PER_ENTRY: u64 = 2;

/// Returns a random number below its argument.
pub(crate) type RandomBelow<'r> = &'r mut dyn FnMut(u64) -> u64;

impl Table {
    /// Draws the key and version of a random entry whose key begins with the byte `first`; the table has `entries` of
    /// those. Each block gets the same number of slots, so that entries are about equally likely although blocks
    /// differ in size. Returns `None` if the drawn slot is empty.
    pub(crate) fn random_entry(
        &self,
        first: u8,
        entries: u64,
        access: Access,
        random_below: RandomBelow<'_>,
    ) -> Result<Option<(Bytes, Version)>> {
        let indexes = self.indexes(access)?;
        let index = of_space(&indexes, Space::Data);
        // Find the blocks that may hold keys with this first byte, and draw one of them.
        let first_block = index.find(&[first], Version::MAX);
        let last_block = first.checked_add(1).map_or(index.len(), |next| index.find(&[next], Version::MAX));
        let blocks = index.len().min(last_block + 1).saturating_sub(first_block) as u64;
        if blocks == 0 {
            return Ok(None);
        }

        let Some(handle) = index.handle(first_block + random_below(blocks) as usize) else { return Ok(None) };
        let block = self.cached_block(handle, access)?.ok_or(Error::WouldRead)?;
        let malformed = |error| self.malformed(handle.offset, error);

        // The block may also have keys with other first bytes. The wanted ones have the positions `start..end`.
        let entries_max = block.groups() * GROUP_ENTRIES;
        let mut cursor = BlockCursor::new(block);
        let start = cursor.count_below(&[first]).map_err(malformed)?;
        let end = match first.checked_add(1) {
            Some(next) => cursor.count_below(&[next]).map_err(malformed)?,
            None => entries_max,
        };

        let count = end.saturating_sub(start) as u64;
        let slots = (SLOTS_PER_ENTRY * entries).div_ceil(blocks).max(1);
        // A block with more entries than slots gets more slots, so that each of its entries can be drawn.
        let slot = random_below(slots.max(count));
        if slot >= count {
            return Ok(None);
        }

        cursor.seek_index(start + slot as usize).map_err(malformed)?;
        Ok(cursor.current().map(|entry| (Bytes::copy_from_slice(cursor.key()), entry.head.version)))
    }
}
