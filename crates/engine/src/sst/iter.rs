//! A seekable, bidirectional cursor over one key space of a table. Scans read ahead, bypassing the block
//! cache.

#![warn(clippy::indexing_slicing)]

use super::Space;
use super::block::{Block, BlockCursor, Malformed};
use super::block_builder::Head;
use super::format::BlockHandle;
use super::index::Index;
use super::parts::{Indexes, of_space};
use super::payload::BorrowedPayload;
use super::table::{Access, Table};
use crate::error::{Error, Result};
#[cfg(test)]
use crate::types::InternalEntry;
use crate::types::Version;
use bytes::Bytes;
use std::sync::Arc;

/// The size of a read-ahead.
const READ_AHEAD_BYTES: u64 = 256 << 10;
/// The size of a read-ahead at the start of a table. A compaction can have hundreds of inputs with disjoint keys, and all
/// but one of them wait there.
const FIRST_READ_AHEAD_BYTES: u64 = 16 << 10;
/// The number of cache misses on consecutive blocks after which a cursor reads ahead.
const MISSES_BEFORE_READ_AHEAD: u32 = 2;

/// How a cursor gets its blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reading {
    /// From memory only. Fails with [`Error::WouldRead`] if disk I/O is needed.
    Memory,
    /// Blocks are read through the block cache, with read-ahead after consecutive misses.
    Cache,
    /// For reading a whole table: reads ahead from the start and bypasses the cache.
    Bulk,
}

/// A cursor over a table. It is either at an entry ([`TableIter::head`] is `Some`) or beyond one of the ends.
pub(crate) struct TableIter {
    table: Arc<Table>,
    /// The cursor keeps these even if the table's are evicted.
    indexes: Arc<Indexes>,
    space: Space,
    /// The block that `cursor` is in.
    block: usize,
    cursor: Option<BlockCursor>,
    /// The index of the last block that was read from the file, and the number of consecutive misses before
    /// it.
    last_missed: usize,
    consecutive_misses: u32,
    reading: Reading,
    /// The bytes that were read ahead, and their offset in the file.
    buffer: Vec<u8>,
    buffer_offset: u64,
}

impl TableIter {
    pub(crate) fn new(table: Arc<Table>, space: Space) -> Result<TableIter> {
        TableIter::reading(table, space, Reading::Cache)
    }

    /// Creates a cursor over one key space of a table, which is at no entry until the first seek. Fails with
    /// `WouldRead` if the table's indexes have been evicted and `reading` allows no disk I/O.
    pub(crate) fn reading(table: Arc<Table>, space: Space, reading: Reading) -> Result<TableIter> {
        let access = if reading == Reading::Memory { Access::Cached } else { Access::Wait };
        let indexes = table.indexes(access)?;
        Ok(TableIter {
            table,
            indexes,
            space,
            block: 0,
            cursor: None,
            last_missed: usize::MAX,
            consecutive_misses: 0,
            reading,
            buffer: Vec::new(),
            buffer_offset: 0,
        })
    }

    #[inline]
    fn index(&self) -> &Index {
        of_space(&self.indexes, self.space)
    }

    /// Returns the error for invalid data in the current block.
    fn malformed(&self, what: Malformed) -> Error {
        self.table.malformed(self.index().handle(self.block).map_or(0, |handle| handle.offset), what)
    }

    /// Creates a cursor for reading the whole table.
    pub(crate) fn bulk(table: Arc<Table>, space: Space) -> Result<TableIter> {
        TableIter::reading(table, space, Reading::Bulk)
    }

    /// Moves to the first entry.
    pub(crate) fn seek_first(&mut self) -> Result<()> {
        self.enter(0, |cursor| cursor.first())
    }

    /// Moves to the last entry.
    pub(crate) fn seek_last(&mut self) -> Result<()> {
        match self.blocks().checked_sub(1) {
            Some(last) => self.enter(last, |cursor| cursor.last()),
            None => self.leave(),
        }
    }

    /// Moves to the first entry that is not before `(key, version)` in the internal order.
    pub(crate) fn seek(&mut self, key: &[u8], version: Version) -> Result<()> {
        let block = self.index().find(key, version);
        self.enter(block, |cursor| cursor.seek(key, version))?;
        // A block's separator key in the index may be above all of its entries. The sought entry is then the
        // first of the next block.
        self.skip_forward()
    }

    /// Moves to the last entry that is before `(key, version)` in the internal order.
    pub(crate) fn seek_before(&mut self, key: &[u8], version: Version) -> Result<()> {
        self.seek(key, version)?;
        if self.head().is_some() { self.prev() } else { self.seek_last() }
    }

    /// Moves to the next entry, or beyond the end. Does nothing beyond either end.
    #[inline]
    pub(crate) fn next(&mut self) -> Result<()> {
        let Some(cursor) = &mut self.cursor else { return Ok(()) };
        if let Err(what) = cursor.advance() {
            return Err(self.malformed(what));
        }
        if cursor.current().is_some() { Ok(()) } else { self.skip_forward() }
    }

    /// Moves to the previous entry, or beyond the start. Does nothing beyond either end.
    pub(crate) fn prev(&mut self) -> Result<()> {
        let Some(cursor) = &mut self.cursor else { return Ok(()) };
        if let Err(what) = cursor.retreat() {
            return Err(self.malformed(what));
        }
        if cursor.current().is_some() {
            return Ok(());
        }

        // The cursor was at the first entry of its block.
        match self.block.checked_sub(1) {
            Some(before) => self.enter(before, |cursor| cursor.last()),
            None => self.leave(),
        }
    }

    /// Returns the current entry without key and payload, or `None` beyond either end.
    #[inline]
    pub(crate) fn head(&self) -> Option<&Head> {
        Some(&self.cursor.as_ref()?.current()?.head)
    }

    /// Returns the current key, which is empty beyond either end.
    #[inline]
    pub(crate) fn key(&self) -> &[u8] {
        match &self.cursor {
            Some(cursor) if cursor.current().is_some() => cursor.key(),
            _ => &[],
        }
    }

    /// Returns the current payload, which shares the block's memory. A blob pointer is translated to contain
    /// its file's id.
    pub(crate) fn payload(&self) -> Result<Bytes> {
        let Some(cursor) = &self.cursor else { return Ok(Bytes::new()) };
        let Some(raw) = cursor.current() else { return Ok(Bytes::new()) };
        self.table.payload(raw.head.kind, cursor.block(), raw.payload.clone())
    }

    /// Borrows the current payload without translating a blob pointer. Returns `None` beyond either end.
    #[inline]
    pub(crate) fn stored_payload(&self) -> Option<BorrowedPayload<'_>> {
        let cursor = self.cursor.as_ref()?;
        Some(cursor.block().borrow_payload(cursor.current()?))
    }

    /// Returns the current entry, with a copy of its key.
    #[cfg(test)]
    pub(crate) fn entry(&self) -> Result<Option<InternalEntry>> {
        let Some(&Head { version, sequence, kind, late, expires_at, tag }) = self.head() else {
            return Ok(None);
        };
        let (key, payload) = (Bytes::copy_from_slice(self.key()), self.payload()?);
        Ok(Some(InternalEntry { key, version, sequence, kind, late, expires_at, tag, payload }))
    }

    /// Moves to the first entry of a block. Used to skip damaged blocks.
    pub(crate) fn seek_block(&mut self, block: usize) -> Result<()> {
        self.enter(block, |cursor| cursor.first())
    }

    /// Returns the index of the current block.
    pub(crate) fn block(&self) -> usize {
        self.block
    }

    /// Returns the number of blocks.
    pub(crate) fn blocks(&self) -> usize {
        self.index().len()
    }

    fn leave(&mut self) -> Result<()> {
        self.cursor = None;
        Ok(())
    }

    /// If the cursor is past the last entry of its block, moves to the first entry of the next block.
    fn skip_forward(&mut self) -> Result<()> {
        while self.cursor.as_ref().is_some_and(|cursor| cursor.current().is_none()) {
            self.enter(self.block + 1, |cursor| cursor.first())?;
        }
        Ok(())
    }

    /// Loads the block at `index` and positions the cursor in it. If there is no such block, the cursor is beyond the
    /// end.
    fn enter(
        &mut self,
        index: usize,
        position: impl FnOnce(&mut BlockCursor) -> Result<(), Malformed>,
    ) -> Result<()> {
        let Some(handle) = self.index().handle(index) else { return self.leave() };
        if self.cursor.is_none() || self.block != index {
            let block = self.load(index, handle)?;
            match &mut self.cursor {
                Some(cursor) => cursor.reset(block),
                None => self.cursor = Some(BlockCursor::new(block)),
            }
            self.block = index;
        }

        match &mut self.cursor {
            Some(cursor) => position(cursor).map_err(|e| self.table.malformed(handle.offset, e)),
            None => Ok(()),
        }
    }

    /// Returns a block from the read-ahead buffer, the cache or the file, as `reading` allows.
    fn load(&mut self, index: usize, handle: BlockHandle) -> Result<Block> {
        if self.reading == Reading::Memory {
            return self.table.cached_block(handle, Access::Cached)?.ok_or(Error::WouldRead);
        }

        if let Some(stored) = self.buffered(handle) {
            // This counts as a miss, so that the first block beyond the buffer continues the series of misses.
            self.last_missed = index;
            return self.table.decode(stored, handle.offset);
        }
        if self.reading != Reading::Bulk
            && let Some(block) = self.table.block_in_memory(handle)
        {
            return Ok(block);
        }

        // Several cache misses on adjacent blocks indicate a scan, for which reading ahead pays off.
        let backward = self.last_missed == index + 1;
        let is_consecutive = backward || self.last_missed.wrapping_add(1) == index;
        self.consecutive_misses = if is_consecutive { self.consecutive_misses + 1 } else { 0 };
        self.last_missed = index;
        if self.reading != Reading::Bulk && self.consecutive_misses < MISSES_BEFORE_READ_AHEAD {
            return self.table.block(handle);
        }

        self.read_ahead(handle, backward)?;
        match self.buffered(handle) {
            Some(stored) => self.table.decode(stored, handle.offset),
            None => self.table.block(handle),
        }
    }

    /// Fills the read-ahead buffer with a range of the file that starts with the block, or ends with it when moving
    /// backward. The range stays within the blocks of the cursor's key space.
    fn read_ahead(&mut self, handle: BlockHandle, backward: bool) -> Result<()> {
        let index = self.index();
        let block_end = handle.offset + handle.stored_bytes;
        let (start, end) = if backward {
            let first = index.handle(0).map_or(0, |first| first.offset);
            (block_end.saturating_sub(READ_AHEAD_BYTES).clamp(first, handle.offset), block_end)
        } else {
            // Hundreds of inputs of a compaction may wait at their first block, so that one gets a smaller buffer.
            let bytes = if handle.offset == 0 { FIRST_READ_AHEAD_BYTES } else { READ_AHEAD_BYTES };
            (handle.offset, index.end().min(handle.offset + bytes).max(block_end))
        };

        self.buffer.clear();
        self.buffer.resize((end - start) as usize, 0);
        self.buffer_offset = start;

        let read = self.table.read_stretch(&mut self.buffer, start);
        if read.is_err() {
            // Later loads must not take the unfilled buffer for the content of the file.
            self.buffer.clear();
        }
        read
    }

    #[cfg(test)]
    pub(super) fn read_ahead_bytes(&self) -> usize {
        self.buffer.capacity()
    }

    /// Returns a copy of the stored block, if the read-ahead buffer holds all of it.
    fn buffered(&self, handle: BlockHandle) -> Option<Vec<u8>> {
        let start = usize::try_from(handle.offset.checked_sub(self.buffer_offset)?).ok()?;
        let end = start.checked_add(usize::try_from(handle.stored_bytes).ok()?)?;
        self.buffer.get(start..end).map(<[u8]>::to_vec)
    }
}
