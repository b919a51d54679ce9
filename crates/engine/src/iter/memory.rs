//! A cursor over a memtable.

use super::Cursor;
use super::visible::Bounds;
use crate::error::{Error, Result};
use crate::memtable::{Memtable, MemtableEntry, RangeCursor, ShadowPredicate, VisitWithKey};
use crate::sst::{Access, Head};
use crate::types::Space;
use bytes::Bytes;
use std::sync::Arc;
use std::vec;

/// The number of notes (the caller's opaque records) or clears (tombstones for the whole tree) that are
/// fetched at a time, because there may be many.
const PORTION_ENTRIES: usize = 256;

pub(crate) struct MemoryCursor {
    memtable: Arc<dyn Memtable>,
    remaining: RemainingEntries,
    current: Option<MemtableEntry>,
}

/// The entries that a memtable cursor has yet to return.
enum RemainingEntries {
    Data(RangeCursor),
    Side { space: Space, backward: bool, portion: vec::IntoIter<MemtableEntry> },
}

impl MemoryCursor {
    /// Creates a cursor at the first entry in its direction. `bounds` limits the keys, so it does not apply
    /// to notes and clears.
    ///
    /// Fails with `WouldRead` if the keys in `bounds` need more sorting than `access` allows.
    pub(crate) fn new(
        memtable: Arc<dyn Memtable>,
        space: Space,
        bounds: &Bounds,
        backward: bool,
        access: Access,
    ) -> Result<MemoryCursor> {
        let (remaining, current) = if space == Space::Data {
            let keys = (bounds.low.clone(), bounds.high.clone());
            let mut cursor = memtable.stretch(keys, backward, access).ok_or(Error::WouldRead)?;
            let first = memtable.next(&mut cursor);
            (RemainingEntries::Data(cursor), first)
        } else {
            let mut portion = memtable.side_entries(space, None, backward, PORTION_ENTRIES).into_iter();
            let first = portion.next();
            (RemainingEntries::Side { space, backward, portion }, first)
        };

        Ok(MemoryCursor { memtable, remaining, current })
    }

    /// Creates a cursor over a sealed memtable for a flush. It skips most of the entries that a higher
    /// version shadows (see [`Memtable::survivors`]).
    pub(crate) fn survivors(memtable: Arc<dyn Memtable>, hides: ShadowPredicate<'_>) -> MemoryCursor {
        let mut cursor = memtable.survivors(hides);
        let current = memtable.next(&mut cursor);
        MemoryCursor { memtable, remaining: RemainingEntries::Data(cursor), current }
    }
}

impl Cursor for MemoryCursor {
    fn head(&self) -> Option<&Head> {
        self.current.as_ref().map(|entry| &entry.head)
    }

    fn key(&self) -> &[u8] {
        self.current.as_ref().map_or(&[], MemtableEntry::key)
    }

    fn key_bytes(&self) -> Bytes {
        self.current.as_ref().map_or_else(Bytes::new, MemtableEntry::key_bytes)
    }

    fn payload(&self) -> Result<Bytes> {
        Ok(self.current.as_ref().map_or_else(Bytes::new, MemtableEntry::payload))
    }

    /// Moves to the next entry. Notes and clears (the "side" entries, which have no key) are fetched from the memtable
    /// in portions, because there may be many.
    fn advance(&mut self) -> Result<()> {
        let last = self.current.take();
        self.current = match &mut self.remaining {
            RemainingEntries::Data(cursor) => self.memtable.next(cursor),
            RemainingEntries::Side { space, backward, portion } => portion.next().or_else(|| {
                // The portion is used up, so fetch the one that follows its last entry.
                let after = last.map(|last| (last.head.version, last.head.sequence))?;
                let next = self.memtable.side_entries(*space, Some(after), *backward, PORTION_ENTRIES);
                *portion = next.into_iter();
                portion.next()
            }),
        };
        Ok(())
    }

    /// Passes the remaining entries to `visit` until it breaks. Data entries after the current one are visited
    /// in place, which avoids cloning them.
    fn run(&mut self, visit: VisitWithKey<'_>) -> Result<()> {
        let RemainingEntries::Data(cursor) = &mut self.remaining else {
            while let Some(entry) = &self.current
                && visit(&entry.head, entry.key(), entry.borrow_payload()).is_continue()
            {
                self.advance()?;
            }
            return Ok(());
        };

        if let Some(entry) = &self.current
            && visit(&entry.head, entry.key(), entry.borrow_payload()).is_continue()
        {
            // The memtable returns the entry at which `visit` broke, or `None` at the end.
            self.current = self.memtable.run(cursor, visit);
        }
        Ok(())
    }
}
