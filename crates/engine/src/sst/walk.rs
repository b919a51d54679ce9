//! Traverses a block or table with arbitrary contents, for fuzzing.

use super::block::{Block, BlockCursor, Malformed};
use super::{Table, TableIter};
use crate::error::Result;
use crate::types::Space;
use bytes::Bytes;
use std::sync::Arc;

/// Reads an uncompressed block forwards, seeks in it, and reads it backwards, so that a fuzzer reaches each kind of
/// movement. Returns the number of entries.
pub(crate) fn walk_block(bytes: &[u8]) -> Result<usize, Malformed> {
    let mut cursor = BlockCursor::new(Block::new(Bytes::copy_from_slice(bytes))?);
    let mut entries = 0;
    let mut key = Vec::new();
    cursor.first()?;
    while cursor.current().is_some() {
        entries += 1;
        key = cursor.key().to_vec();
        cursor.advance()?;
    }

    cursor.seek(&key, 1)?;
    cursor.last()?;
    while cursor.current().is_some() {
        cursor.retreat()?;
    }
    Ok(entries)
}

/// Reads a table forwards and backwards, with all payloads, for fuzzing. Returns the number of entries in all key
/// spaces.
pub(crate) fn walk_table(table: &Arc<Table>) -> Result<usize> {
    let mut entries = 0;
    for space in [Space::Data, Space::Notes, Space::Clears] {
        let mut iter = TableIter::new(Arc::clone(table), space)?;
        iter.seek_first()?;
        while iter.head().is_some() {
            entries += 1;
            iter.payload()?;
            iter.next()?;
        }
        iter.seek_last()?;
        while iter.head().is_some() {
            iter.prev()?;
        }
    }
    Ok(entries)
}
