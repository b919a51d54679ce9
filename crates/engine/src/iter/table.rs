//! Cursors over one table, and over a level of non-overlapping tables.

use super::Cursor;
use super::visible::Bounds;
use crate::error::{Error, Result};
use crate::memtable::VisitWithKey;
use crate::sst::{BorrowedPayload, Head, Reading, TableIter};
use crate::types::{Kind, Sequence, Space, Version};
use crate::version::TableFile;
use bytes::Bytes;
use std::ops::{Bound, Range};
use std::sync::Arc;

/// A cursor over a key range of a table. For an ingested table, it skips entries above the version ceiling of
/// the ingestion, and marks all others as late, which means that older tables may have higher versions.
pub(crate) struct TableCursor {
    iter: TableIter,
    bounds: Bounds,
    backward: bool,
    ceiling: Option<Version>,
    all_late: bool,
    /// The current entry, or `None` at the end.
    head: Option<Head>,
}

impl TableCursor {
    /// Creates a cursor at the first entry within `bounds` in its direction. Opens the table if necessary, or fails
    /// with `WouldRead` if `reading` allows only memory.
    pub(crate) fn new(
        file: &TableFile,
        space: Space,
        bounds: &Bounds,
        backward: bool,
        reading: Reading,
    ) -> Result<TableCursor> {
        let table = match (reading, file.table_if_open()) {
            (_, Some(table)) => table,
            (Reading::Memory, None) => return Err(Error::WouldRead),
            (Reading::Cache | Reading::Bulk, None) => file.table()?,
        };
        let iter = TableIter::reading(Arc::clone(table), space, reading)?;

        // A table that was ingested from another store shows only the versions up to its ceiling.
        let ceiling = file.foreign.map(|foreign| foreign.ceiling);
        let bounds = bounds.clone();
        let all_late = file.is_all_late();
        let mut cursor = TableCursor { iter, bounds, backward, ceiling, all_late, head: None };

        if backward {
            cursor.seek_high()?;
        } else {
            cursor.seek_low()?;
        }
        cursor.load_head()?;
        Ok(cursor)
    }

    /// Moves to the first entry that the lower bound admits.
    fn seek_low(&mut self) -> Result<()> {
        match &self.bounds.low {
            Bound::Unbounded => self.iter.seek_first(),
            Bound::Included(key) => self.iter.seek(key, Version::MAX),
            // Versions descend, so version 0 is the last possible one of the key. The loop skips entries that have
            // it.
            Bound::Excluded(key) => {
                self.iter.seek(key, 0)?;
                while self.iter.head().is_some() && self.iter.key() == &key[..] {
                    self.iter.next()?;
                }
                Ok(())
            }
        }
    }

    /// Moves to the last entry that the upper bound admits.
    fn seek_high(&mut self) -> Result<()> {
        match &self.bounds.high {
            Bound::Unbounded => self.iter.seek_last(),
            Bound::Excluded(key) => self.iter.seek_before(key, Version::MAX),
            // Move past all entries of the key, whose last possible version is 0, and then one step back.
            Bound::Included(key) => {
                self.iter.seek(key, 0)?;
                while self.iter.head().is_some() && self.iter.key() == &key[..] {
                    self.iter.next()?;
                }
                if self.iter.head().is_some() { self.iter.prev() } else { self.iter.seek_last() }
            }
        }
    }

    fn step(&mut self) -> Result<()> {
        if self.backward { self.iter.prev() } else { self.iter.next() }
    }

    /// Sets `head` to the iterator's current entry. In an ingested table, skips entries above the highest
    /// version that the ingestion admitted. `head` becomes `None` at the end of the bounds.
    ///
    /// `all_late` is set if the table's position says nothing about the age of its versions, as for an ingested one.
    #[inline]
    fn load_head(&mut self) -> Result<()> {
        loop {
            self.head = match self.iter.head() {
                Some(head) if self.is_within_bounds() => Some(*head),
                _ => None,
            };
            let Some(head) = &mut self.head else { return Ok(()) };
            if !self.all_late {
                return Ok(());
            }

            // Tell readers that an older table may have a higher version of this key.
            head.late = true;
            let Some(ceiling) = self.ceiling else { return Ok(()) };
            if head.version <= ceiling {
                // The table was ingested, so its sequence numbers are those of another store and mean nothing
                // here.
                head.sequence = 0;
                return Ok(());
            }

            self.step()?;
        }
    }

    /// Returns whether the iterator's key has not passed the bound at which the cursor ends.
    fn is_within_bounds(&self) -> bool {
        let key = self.iter.key();
        if self.backward {
            match &self.bounds.low {
                Bound::Included(low) => key >= &low[..],
                Bound::Excluded(low) => key > &low[..],
                Bound::Unbounded => true,
            }
        } else {
            match &self.bounds.high {
                Bound::Included(high) => key <= &high[..],
                Bound::Excluded(high) => key < &high[..],
                Bound::Unbounded => true,
            }
        }
    }
}

impl Cursor for TableCursor {
    fn head(&self) -> Option<&Head> {
        self.head.as_ref()
    }

    fn key(&self) -> &[u8] {
        self.iter.key()
    }

    fn payload(&self) -> Result<Bytes> {
        if self.ceiling.is_some() && self.head.is_some_and(|head| head.kind == Kind::Clear) {
            // The payload of an ingested clear (a tombstone for the whole tree) is a sequence number of the
            // source store, which is meaningless here. Use 0, so that all entries at the clear's version
            // survive it.
            return Ok(Bytes::from_static(&[0; size_of::<Sequence>()]));
        }
        self.iter.payload()
    }

    fn advance(&mut self) -> Result<()> {
        self.step()?;
        self.load_head()
    }

    /// Passes the current and following entries to `visit` until it breaks, and stays at that entry. Most payloads are
    /// borrowed from the table's block.
    fn run(&mut self, visit: VisitWithKey<'_>) -> Result<()> {
        while let Some(head) = &self.head
            && let Some(stored) = self.iter.stored_payload()
        {
            // The stored form of these payloads is not the one that readers expect.
            let flow = if matches!(head.kind, Kind::BlobPointer | Kind::Clear) {
                visit(head, self.iter.key(), BorrowedPayload::of(&self.payload()?))
            } else {
                visit(head, self.iter.key(), stored)
            };

            if flow.is_break() {
                break;
            }
            self.advance()?;
        }
        Ok(())
    }
}

/// A cursor over the keys of one level's non-overlapping tables. It opens one table at a time.
pub(crate) struct LevelCursor {
    /// All tables of the level. The list is shared, because there may be thousands.
    tables: Arc<Vec<Arc<TableFile>>>,
    /// The indexes of the remaining tables.
    remaining: Range<usize>,
    current: Option<TableCursor>,
    bounds: Bounds,
    backward: bool,
    reading: Reading,
}

impl LevelCursor {
    /// Creates a cursor over tables that are sorted by key.
    pub(crate) fn new(
        tables: &Arc<Vec<Arc<TableFile>>>,
        bounds: &Bounds,
        backward: bool,
        reading: Reading,
    ) -> Result<LevelCursor> {
        let remaining = bounds.within(tables);
        let tables = Arc::clone(tables);
        let bounds = bounds.clone();
        let mut cursor = LevelCursor { tables, remaining, current: None, bounds, backward, reading };
        cursor.open_next_if_exhausted()?;
        Ok(cursor)
    }

    /// Opens further tables until one has an entry within the bounds, or none is left.
    fn open_next_if_exhausted(&mut self) -> Result<()> {
        while self.current.as_ref().is_none_or(|current| current.head().is_none()) {
            let next = if self.backward { self.remaining.next_back() } else { self.remaining.next() };
            let Some(table) = next.and_then(|next| self.tables.get(next)) else { return Ok(()) };
            self.current =
                Some(TableCursor::new(table, Space::Data, &self.bounds, self.backward, self.reading)?);
        }
        Ok(())
    }
}

impl Cursor for LevelCursor {
    fn head(&self) -> Option<&Head> {
        self.current.as_ref()?.head()
    }

    fn key(&self) -> &[u8] {
        self.current.as_ref().map_or(&[], Cursor::key)
    }

    fn payload(&self) -> Result<Bytes> {
        self.current.as_ref().map_or_else(|| Ok(Bytes::new()), Cursor::payload)
    }

    fn advance(&mut self) -> Result<()> {
        if let Some(current) = &mut self.current {
            current.advance()?;
        }
        self.open_next_if_exhausted()
    }

    /// Passes the current and following entries to `visit`, table by table, until it breaks, and stays at that entry.
    fn run(&mut self, visit: VisitWithKey<'_>) -> Result<()> {
        while let Some(current) = &mut self.current
            && current.head().is_some()
        {
            current.run(visit)?;
            // The table has entries left, so `visit` has stopped the run.
            if current.head().is_some() {
                break;
            }
            self.open_next_if_exhausted()?;
        }
        Ok(())
    }
}
