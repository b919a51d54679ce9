//! Entries that are not in order yet, by the section of keys that they belong to: a scan has only those of its own sections brought into order.

use super::entries::Entries;
use crate::options::KeySections;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// What the keys of a section begin with, filled up with zeros. Sections are in the order of their keys.
pub(super) type Section = u128;

const SECTION_BYTES_MAX: usize = size_of::<Section>();

/// The section of a key. Keys with different first bytes are always apart.
pub(super) fn section(rule: Option<KeySections>, key: &[u8]) -> Section {
    let rule = rule.filter(|rule| key.first() == Some(&rule.first));
    let length = rule.map_or(1, |rule| usize::from(rule.bytes).clamp(1, SECTION_BYTES_MAX)).min(key.len());
    let mut bytes = [0; SECTION_BYTES_MAX];
    bytes[..length].copy_from_slice(&key[..length]);
    Section::from_be_bytes(bytes)
}

/// Sections in order, each with its entries in the order in which they came.
pub(super) type Taken = Vec<(Section, Vec<u32>)>;

#[derive(Default)]
pub(super) struct Unplaced {
    /// Entries below are here, or in their places.
    pub(super) seen: u32,
    /// None is empty.
    sections: BTreeMap<Section, Vec<u32>>,
}

impl Unplaced {
    /// Takes in the entries up to, but not including, this one.
    pub(super) fn see(&mut self, entries: &Entries, rule: Option<KeySections>, end: u32) {
        let of = |index: u32| section(rule, entries.get(index).map_or(&[], |entry| entry.key()));
        let mut fresh = (self.seen..end).map(|index| (index, of(index))).peekable();
        while let Some(&(_, section)) = fresh.peek() {
            let run = std::iter::from_fn(|| fresh.next_if(|(_, other)| *other == section));
            self.sections.entry(section).or_default().extend(run.map(|(index, _)| index));
        }
        self.seen = self.seen.max(end);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sections.is_empty()
    }

    /// Whether these sections have more entries than so many.
    pub(super) fn exceeds(&self, sections: &RangeInclusive<Section>, most: usize) -> bool {
        let counts = self.sections.range(sections.clone()).map(|(_, entries)| entries.len());
        counts.into_iter().try_fold(most, usize::checked_sub).is_none()
    }

    /// The entries of those sections that have no more than so many. They stay here until they are [`placed`](Unplaced::placed), so that no scan does
    /// without them meanwhile.
    pub(super) fn of(&self, sections: &RangeInclusive<Section>, most: usize) -> Taken {
        let found = self.sections.range(sections.clone()).filter(|(_, entries)| entries.len() <= most);
        found.map(|(section, entries)| (*section, entries.clone())).collect()
    }

    /// These are in their places now.
    pub(super) fn placed(&mut self, taken: &Taken) {
        for (section, placed) in taken {
            match self.sections.get_mut(section) {
                Some(entries) if entries.len() > placed.len() => drop(entries.drain(..placed.len())),
                _ => drop(self.sections.remove(section)),
            }
        }
    }
}
