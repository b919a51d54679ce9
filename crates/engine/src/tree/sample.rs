//! Draws a random key by rejection sampling: a random stored entry is taken if it is the current value of its key. Each
//! key has one such entry, so all keys are about equally likely, however often they were written.

use super::{Sources, Tree, Wanted};
use crate::error::{Error, Result};
use crate::iter::Bounds;
use crate::memtable::Memtable;
use crate::sst::{Access, RandomBelow, SLOTS_PER_ENTRY};
use crate::types::Version;
use crate::version::TableFile;
use crate::view::{FoundKind, FoundVersion, View};
use bytes::Bytes;

/// The number of entries that are drawn before the caller has to scan.
const DRAWS_MAX: usize = 64;

enum Source<'s> {
    Memtable(&'s dyn Memtable),
    Table(&'s TableFile),
}

impl Tree {
    /// Returns a random key that begins with the byte `first`, has a value in the view, and satisfies `is_wanted`.
    /// `random_below` returns a random number below its argument.
    ///
    /// Returns `None` if a bounded number of draws has found no such key, although there may be one. That is likely if most
    /// entries are dead or unwanted, and certain if the view needs [the past](Tree::set_present_floor).
    ///
    /// # Errors
    /// As [`Tree::range`].
    pub fn sample_key(
        &self,
        first: u8,
        view: &View<'_>,
        random_below: &mut dyn FnMut(u64) -> u64,
        is_wanted: &mut dyn FnMut(&[u8], &FoundVersion) -> bool,
    ) -> Result<Option<Bytes>> {
        let (sources, _) = self.pin_keys(&(first..=first), view, self.access()).ok_or(Error::WouldRead)?;
        let weighted = weighted_sources(&sources, first);
        let total: u64 = weighted.iter().map(|(weight, _)| weight).sum();
        // Entries are drawn only from the memtables and levels, so a view that needs older ones would miss keys.
        if total == 0 || !matches!(self.wanted_by(&sources, view), Wanted::Present) {
            return Ok(None);
        }

        for _ in 0..DRAWS_MAX {
            // Choose a memtable or table in proportion to its weight, and draw one of its entries.
            let mut place = random_below(total);
            let mut drawn = None;
            for (weight, source) in &weighted {
                if place < *weight {
                    drawn = self.draw_entry(source, first, random_below)?;
                    break;
                }
                place -= weight;
            }

            let Some((key, version)) = drawn else { continue };
            // Only a key's current entry is accepted, so that keys with many versions are not more likely.
            if let Some(found) = self.version_of(&key, view)?
                && found.version == version
                && found.kind == FoundKind::Value
                && is_wanted(&key, &found)
            {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    /// Draws the key and version of a random stored entry from a memtable or table. Returns `None` if the draw hits
    /// no entry whose key begins with the byte `first`. The entry may be deleted or overwritten.
    fn draw_entry(
        &self,
        source: &Source<'_>,
        first: u8,
        random_below: RandomBelow<'_>,
    ) -> Result<Option<(Bytes, Version)>> {
        let file = match source {
            Source::Memtable(memtable) => {
                let entry = memtable.random_entry(random_below);
                let entry = entry.filter(|entry| entry.key().first() == Some(&first));
                return Ok(entry.map(|entry| (entry.key_bytes(), entry.head.version)));
            }
            Source::Table(file) => file,
        };

        let table = match self.access() {
            Access::Cached => file.table_if_open().ok_or(Error::WouldRead)?,
            Access::Wait => file.table()?,
        };
        table.random_entry(first, entries_in(file, first), self.access(), random_below)
    }
}

/// Returns the memtables and tables that may have keys with this first byte, each with its weight for a random choice.
/// The weight is the number of slots among which the source draws, so that all entries are about equally likely. A
/// memtable draws among all its entries, and a table has `SLOTS_PER_ENTRY` slots for each matching one.
fn weighted_sources(sources: &Sources, first: u8) -> Vec<(u64, Source<'_>)> {
    let mut weighted = Vec::new();
    for memtable in sources.memtables().filter(|memtable| memtable.entries_with(first) != Some(0)) {
        weighted.push((memtable.data_entries(), Source::Memtable(&**memtable)));
    }

    let bounds = Bounds::prefix(&[first]);
    for file in sources.levels.tables() {
        let properties = &file.meta.properties;
        if bounds.overlaps(&properties.smallest_key, &properties.largest_key) {
            weighted.push((SLOTS_PER_ENTRY * entries_in(file, first), Source::Table(file)));
        }
    }
    weighted
}

fn entries_in(file: &TableFile, first: u8) -> u64 {
    let properties = &file.meta.properties;
    properties.first_bytes.of(first).unwrap_or(properties.entries)
}
