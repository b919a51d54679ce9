//! The memtable entries that are not sorted yet, grouped by key prefix ("section"), so that a scan sorts only
//! the sections that it touches.

use super::entries::Entries;
use crate::options::KeySections;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The key prefix of a section, padded with zeros. Sections sort in the order of their keys.
pub(super) type Section = u128;

const SECTION_BYTES_MAX: usize = size_of::<Section>();

/// Returns the section of a key: the prefix by which a memtable groups keys to sort them independently. Keys
/// with different first bytes are always in different sections.
pub(super) fn section(rule: Option<KeySections>, key: &[u8]) -> Section {
    let rule = rule.filter(|rule| key.first() == Some(&rule.first));
    let length = rule.map_or(1, |rule| usize::from(rule.bytes).clamp(1, SECTION_BYTES_MAX)).min(key.len());

    let mut bytes = [0; SECTION_BYTES_MAX];
    bytes[..length].copy_from_slice(&key[..length]);
    Section::from_be_bytes(bytes)
}

/// Key prefixes ("sections") in ascending order, each with the indexes of its entries in insertion order.
pub(super) type SectionEntries = Vec<(Section, Vec<u32>)>;

#[derive(Default)]
pub(super) struct UnsortedEntries {
    /// Entries below this index are either in `sections` or already sorted.
    pub(super) grouped: u32,
    /// The indexes of the unsorted entries, by key prefix ("section"). No list is empty.
    sections: BTreeMap<Section, Vec<u32>>,
}

impl UnsortedEntries {
    /// Groups the new entries before index `end` by their key prefix ("section").
    pub(super) fn group_new(&mut self, entries: &Entries, rule: Option<KeySections>, end: u32) {
        let section_of = |index: u32| section(rule, entries.get(index).map_or(&[], |entry| entry.key()));
        let mut new_entries = (self.grouped..end).map(|index| (index, section_of(index))).peekable();
        while let Some(&(_, section)) = new_entries.peek() {
            let run = std::iter::from_fn(|| new_entries.next_if(|(_, other)| *other == section));
            self.sections.entry(section).or_default().extend(run.map(|(index, _)| index));
        }
        self.grouped = self.grouped.max(end);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sections.is_empty()
    }

    /// Returns whether the key prefixes in `sections` have more than `entries_max` unsorted entries in total.
    pub(super) fn exceeds(&self, sections: &RangeInclusive<Section>, entries_max: usize) -> bool {
        let counts = self.sections.range(sections.clone()).map(|(_, entries)| entries.len());
        // The subtraction fails, and the count stops, as soon as the total exceeds the limit.
        counts.into_iter().try_fold(entries_max, usize::checked_sub).is_none()
    }

    /// Returns the unsorted entries of each key prefix in `sections` that has at most `entries_max` of them. The
    /// entries stay listed until [`UnsortedEntries::remove_sorted`], so that a concurrent scan does
    /// not miss them.
    pub(super) fn entries_of(
        &self,
        sections: &RangeInclusive<Section>,
        entries_max: usize,
    ) -> SectionEntries {
        let found = self.sections.range(sections.clone()).filter(|(_, entries)| entries.len() <= entries_max);
        found.map(|(section, entries)| (*section, entries.clone())).collect()
    }

    /// Removes entries that have been sorted. For each key prefix ("section"), `taken` is a copy of the start of its
    /// list.
    pub(super) fn remove_sorted(&mut self, taken: &SectionEntries) {
        for (section, placed) in taken {
            match self.sections.get_mut(section) {
                // Entries that were added during the sort stay listed.
                Some(entries) if entries.len() > placed.len() => {
                    entries.drain(..placed.len());
                }
                _ => {
                    self.sections.remove(section);
                }
            }
        }
    }
}
