//! A cursor over a memtable.

use super::Cursor;
use super::visible::Bounds;
use crate::error::{Error, Result};
use crate::memtable::{Each, Hides, Memtable, MemtableEntry, Stretch};
use crate::sst::{Access, Head};
use crate::types::Space;
use bytes::Bytes;
use std::sync::Arc;
use std::vec;

/// The number of notes or clears that are fetched at a time, because there may be many.
const PORTION_ENTRIES: usize = 256;

pub(crate) struct MemoryCursor {
    memtable: Arc<dyn Memtable>,
    ahead: Ahead,
    current: Option<MemtableEntry>,
}

/// The remaining entries.
enum Ahead {
    Data(Stretch),
    Side { space: Space, backward: bool, portion: vec::IntoIter<MemtableEntry> },
}

impl MemoryCursor {
    /// Creates a cursor at the first entry in its direction. `bounds` limits the keys, so it does not apply
    /// to notes and clears.
    pub(crate) fn new(
        memtable: Arc<dyn Memtable>,
        space: Space,
        bounds: &Bounds,
        backward: bool,
        access: Access,
    ) -> Result<MemoryCursor> {
        let (ahead, current) = if space == Space::Data {
            let keys = (bounds.low.clone(), bounds.high.clone());
            let mut stretch = memtable.stretch(keys, backward, access).ok_or(Error::WouldRead)?;
            let first = memtable.next(&mut stretch);
            (Ahead::Data(stretch), first)
        } else {
            let mut portion = memtable.side_entries(space, None, backward, PORTION_ENTRIES).into_iter();
            let first = portion.next();
            (Ahead::Side { space, backward, portion }, first)
        };
        Ok(MemoryCursor { memtable, ahead, current })
    }

    /// Creates a cursor over the [survivors](Memtable::survivors) of a sealed memtable.
    pub(crate) fn survivors(memtable: Arc<dyn Memtable>, hides: Hides<'_>) -> MemoryCursor {
        let mut stretch = memtable.survivors(hides);
        let current = memtable.next(&mut stretch);
        MemoryCursor { memtable, ahead: Ahead::Data(stretch), current }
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

    fn advance(&mut self) -> Result<()> {
        let last = self.current.take();
        self.current = match &mut self.ahead {
            Ahead::Data(stretch) => self.memtable.next(stretch),
            Ahead::Side { space, backward, portion } => portion.next().or_else(|| {
                let behind = last.map(|last| (last.head.version, last.head.sequence))?;
                let next = self.memtable.side_entries(*space, Some(behind), *backward, PORTION_ENTRIES);
                *portion = next.into_iter();
                portion.next()
            }),
        };
        Ok(())
    }

    /// Avoids cloning the entries after the first one.
    fn run(&mut self, each: Each<'_>) -> Result<()> {
        let Ahead::Data(stretch) = &mut self.ahead else {
            while let Some(entry) = &self.current
                && each(&entry.head, entry.key(), &|| Ok(entry.payload())).is_continue()
            {
                self.advance()?;
            }
            return Ok(());
        };
        if let Some(entry) = &self.current
            && each(&entry.head, entry.key(), &|| Ok(entry.payload())).is_continue()
        {
            self.current = self.memtable.run(stretch, each);
        }
        Ok(())
    }
}
