//! Selects the entries of a memtable that a flush reads: those that are not shadowed, in order. For a
//! repeatedly written key, only the last entry has to be sorted and read a second time.

use super::entries::Entries;
use super::sort::sort;
use super::unplaced::{Section, section};
use crate::options::KeySections;
use crate::sst::Head;
use std::collections::BTreeMap;

/// A predicate for whether an entry permanently shadows, in every view, the entries of its key that follow it
/// in internal order.
pub(crate) type ShadowPredicate<'h> = &'h dyn Fn(&Head) -> bool;

/// Returns the entries in internal order, omitting most but not necessarily all shadowed ones. There must be
/// no concurrent writes.
///
/// `hides` returns whether an entry shadows the older ones of its key for every reader. `rule` groups the keys by
/// prefix into sections, which are sorted independently.
pub(super) fn survivors(
    entries: &Entries,
    rule: Option<KeySections>,
    hides: ShadowPredicate<'_>,
) -> Vec<u32> {
    let mut sections = BTreeMap::<Section, Vec<u32>>::new();

    // For each entry, the entry that shadows it, if any, from earlier in the same hash chain. Iterating from
    // the last entry to the first reads memory sequentially.
    let mut hiders = vec![None; entries.len() as usize];
    for (index, entry) in (0..entries.len()).rev().filter_map(|index| Some((index, entries.get(index)?))) {
        let candidate: Option<u32> = hiders.get(index as usize).copied().flatten();
        // A hash chain may hold several keys, and an entry shadows only those of its own key.
        let hider = candidate
            .filter(|&candidate| entries.get(candidate).is_some_and(|hider| hider.key() == entry.key()));
        if hider.is_none() {
            sections.entry(section(rule, entry.key())).or_default().push(index);
        }

        // Pass the shadow on to the next older entry of the chain, or begin one if this entry shadows.
        if let Some(next) = entry.next().and_then(|next| hiders.get_mut(next as usize)) {
            *next = hider.or_else(|| hides(&entry.head()).then_some(index));
        }
    }
    drop(hiders);

    // Sorting expects each section in insertion order.
    for section in sections.values_mut() {
        section.reverse();
    }
    sort(entries, sections.values().map(|section| &section[..]))
}

#[cfg(test)]
mod tests {
    use super::super::{HashMemtable, Memtable};
    use crate::sst::Head;
    use crate::types::{Kind, Space};
    use proptest::prelude::*;

    /// Returns the key, version and sequence of each entry that a flush reads after these writes. `hash`
    /// assigns keys to lists.
    fn read(writes: &[(u8, u64)], hash: fn(u8) -> u64, floor: u64) -> Vec<(u8, u64, u64)> {
        let memtable = HashMemtable::new(None);
        for (&(key, version), sequence) in writes.iter().zip(1..) {
            let head = Head { version, sequence, kind: Kind::Value, late: false, expires_at: None, tag: 0 };
            memtable.insert(Space::Data, &head, hash(key), &[key], b"");
        }
        let mut stretch = memtable.survivors(&|head| head.version <= floor);
        let entries = std::iter::from_fn(|| memtable.next(&mut stretch));
        entries.map(|entry| (entry.key()[0], entry.head.version, entry.head.sequence)).collect()
    }

    #[test]
    fn only_one_version_of_a_key_survives_below_the_floor() {
        let writes: Vec<_> = (1..=3000).map(|version| ((version % 2) as u8, version)).collect();
        let left: Vec<_> =
            read(&writes, u64::from, 2997).iter().map(|&(key, version, _)| (key, version)).collect();
        assert_eq!(left, [(0, 3000), (0, 2998), (0, 2996), (1, 2999), (1, 2997)]);
    }

    proptest! {
        /// Checks that a flush skips only shadowed entries, when versions arrive in any order and three keys
        /// share each hash chain.
        #[test]
        fn only_shadowed_entries_are_omitted(
            writes in prop::collection::vec((0..12u8, 1..40u64), 0..1500),
            floor in 0..41u64,
        ) {
            let mut all: Vec<_> = writes.iter().zip(1..).map(|(&(key, version), at)| (key, version, at)).collect();
            all.sort_unstable_by_key(|&(key, version, sequence): &(u8, u64, u64)| (key, !version, !sequence));
            let found = read(&writes, |key| u64::from(key / 3), floor);
            let (mut found, mut hidden) = (found.into_iter().peekable(), None);
            for entry in all {
                let is_there = found.next_if_eq(&entry).is_some();
                prop_assert!(is_there || hidden == Some(entry.0), "{entry:?} is missing");
                hidden = (entry.1 <= floor).then_some(entry.0);
            }
            prop_assert_eq!(found.next(), None);
        }
    }
}
