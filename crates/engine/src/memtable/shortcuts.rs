//! Finds an old version in a long list of a key's entries, without visiting all newer ones.
//!
//! Otherwise a reader of every version, such as the change feed, would need quadratic time for a key that is written often.
//! Readers build the shortcuts when they first need them, so writes pay nothing.

use super::entries::{Entries, Entry};
use crate::types::Version;
use parking_lot::Mutex;
use std::collections::HashMap;

/// The number of entries between two shortcuts. Their memory is therefore too small to be counted.
const STEP: usize = 64;

/// For the hash of each key that has needed them, the indexes of some of its entries, oldest first.
#[derive(Default)]
pub(super) struct Shortcuts(Mutex<HashMap<u64, Vec<u32>>>);

/// Returns the entries of a list from `first` on, with their indexes. Their versions never rise.
#[inline]
fn list(entries: &Entries, first: Option<u32>) -> impl Iterator<Item = (u32, &Entry)> {
    let with_entry = |index: Option<u32>| Some((index?, entries.get(index?)?));
    std::iter::successors(with_entry(first), move |(_, entry)| with_entry(entry.next()))
}

impl Shortcuts {
    /// Returns the entry at which a search for the version `at` can start, in the list that begins at `first`. Only entries
    /// with higher versions are skipped. The first `STEP` entries are searched directly, and only a longer way needs
    /// the shortcuts of the key with this `hash`, which take a lock.
    #[inline]
    pub(super) fn start(&self, entries: &Entries, hash: u64, first: u32, at: Version) -> u32 {
        if at == Version::MAX {
            return first;
        }

        let near = list(entries, Some(first))
            .take(STEP)
            .find(|(_, entry)| entry.version() <= at || entry.next().is_none());
        match near {
            Some((index, _)) => index,
            None => self.far_start(entries, hash, first, at),
        }
    }

    /// Like [`Shortcuts::start`], for a version that is more than `STEP` entries down the list. First extends the key's
    /// shortcuts over the entries that were added since they were last used.
    ///
    /// The shortcuts are the indexes of every `STEP`-th entry of the key, oldest first. The result is the oldest of
    /// them whose version is above `at`, or `first` if there is none.
    #[cold]
    fn far_start(&self, entries: &Entries, hash: u64, first: u32, at: Version) -> u32 {
        let version = |index: &u32| entries.get(*index).expect("a shortcut refers to an entry").version();
        let mut by_hash = self.0.lock();
        let shortcuts = by_hash.entry(hash).or_default();

        let newest_known = shortcuts.last().map(version);
        let newer = list(entries, Some(first)).take_while(|(_, entry)| Some(entry.version()) > newest_known);
        let newer: Vec<u32> = newer.map(|(index, _)| index).collect();
        // `newer` is newest first, so the steps are counted from its end. An incomplete step is left for a later call.
        shortcuts.extend(newer.rchunks_exact(STEP).map(|step| step[0]));

        let above = shortcuts.partition_point(|index| version(index) <= at);
        shortcuts.get(above).copied().unwrap_or(first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sst::Head;
    use crate::types::Kind;
    use bytes::Bytes;

    /// Regression test: each read of an old version visited all newer ones, so a standby never caught up with a hot key.
    #[test]
    fn a_search_begins_shortly_before_its_version_while_the_list_grows() {
        let entries = Entries::default();
        let shortcuts = Shortcuts::default();
        let mut first = None;
        for sequence in 0..3000 {
            // Some entries share their version.
            let version = 1 + sequence * 2 / 3;
            let head = Head { version, sequence, kind: Kind::Value, late: false, expires_at: None, tag: 0 };
            let entry = Entry::new(Bytes::from_static(b"k"), 1, &head);
            entry.set_next(first);
            let (newest, _) = entries.push(entry);
            first = Some(newest);

            let at = crate::key_hash(&sequence.to_le_bytes()) % (version + 1);
            let start = shortcuts.start(&entries, 7, newest, at);
            let wanted = |from| {
                list(&entries, Some(from)).find(|(_, entry)| entry.version() <= at).map(|(index, _)| index)
            };
            assert_eq!(wanted(start), wanted(newest));

            let visited = list(&entries, Some(start)).take_while(|(_, entry)| entry.version() > at).count();
            assert!(visited <= 2 * STEP, "{visited} entries before version {at}");
        }
        assert!(shortcuts.0.lock()[&7].len() <= 3000 / STEP);
    }
}
