//! Siblings: in namespaces that keep them, the entries that lost against a concurrent write are
//! stored beside the winner, for the application to resolve.
//!
//! Every entry is written with its *base*: the version that its writer had read. An older entry was
//! known to the winner if it is not newer than the winner's base; else both writes were concurrent,
//! and the older entry becomes a sibling. A later write whose base is above it resolves the
//! conflict.
//!
//! ```text
//! key    0x40 · the user's key
//! value  version of the winner (8) · its base (8) · siblings, newest first: entries as on the wire
//! ```

use super::Entry;
use super::wire::{entry, put_entry};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::collections::BTreeSet;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The maximum number of concurrently written values (siblings) kept for one key, and their maximum total
/// size.
const SIBLINGS_MAX: usize = 16;
const SIBLINGS_BYTES_MAX: usize = 1 << 20;

/// The base (the version that the writer had read) assumed for an entry that was written before the namespace
/// kept siblings. Such an entry counts as having seen all earlier ones.
const SAW_ALL: u64 = u64::MAX;

/// The conflict record stored next to an entry: the entry's version, the version that its writer had read
/// (its base), and the values that lost against it concurrently (its siblings).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Siblings {
    winner: u64,
    base: u64,
    pub(super) concurrent: Vec<Entry>,
}

impl Siblings {
    /// Decodes a record. Unreadable bytes yield an empty one, which loses the siblings but not the entry
    /// itself.
    pub(super) fn decode(mut from: Bytes) -> Siblings {
        let read = |from: &mut Bytes| Some((from.try_get_u64_le().ok()?, from.try_get_u64_le().ok()?));
        let Some((winner, base)) = read(&mut from) else { return Siblings::default() };

        let mut concurrent = Vec::new();
        while !from.is_empty()
            && let Some(sibling) = entry(&mut from)
        {
            concurrent.push(sibling);
        }
        Siblings { winner, base, concurrent }
    }

    pub(super) fn encode(&self) -> BytesMut {
        let mut to = BytesMut::new();
        to.put_u64_le(self.winner);
        to.put_u64_le(self.base);
        for sibling in &self.concurrent {
            put_entry(sibling, &mut to);
        }
        to
    }

    /// Returns the version that the writer of the entry with this version had read, if it is known here.
    pub(super) fn base_of(&self, version: u64) -> Option<u64> {
        (self.winner == version && version > 0).then_some(self.base)
    }

    /// Returns a digest of the conflict record of the entry with this version, or zero if it has none. The
    /// record holds the version that the writer had read and the concurrently written values.
    pub(super) fn digest(&self, version: u64) -> u64 {
        if self.winner != version || (self.base == SAW_ALL && self.concurrent.is_empty()) {
            return 0;
        }
        let sum = |sum: u64, sibling: &Entry| xxh3_64_with_seed(&sibling.version.to_le_bytes(), sum);
        self.concurrent.iter().fold(xxh3_64_with_seed(&self.base.to_le_bytes(), version), sum)
    }

    /// Returns all versions in the record.
    pub(super) fn versions(&self) -> BTreeSet<u64> {
        let mut versions = BTreeSet::from([self.winner, self.base]);
        for sibling in &self.concurrent {
            versions.insert(sibling.version);
            versions.extend(sibling.base);
        }
        versions.remove(&SAW_ALL);
        versions
    }

    /// Replaces each version in the record by the result of `correct`.
    pub(super) fn correct_versions(&mut self, correct: impl Fn(u64) -> u64) {
        let correct_base = |base| if base == SAW_ALL { base } else { correct(base) };
        self.winner = correct(self.winner);
        self.base = correct_base(self.base);
        for sibling in &mut self.concurrent {
            sibling.version = correct(sibling.version);
            sibling.base = sibling.base.map(correct_base);
        }
    }

    /// Merges the entry `new` into the key's winning entry and siblings. `before` is the entry that was
    /// stored previously.
    pub(super) fn merge(&mut self, new: &Entry, before: Option<Entry>) {
        let before = before.map(|entry| Entry { base: self.base_of(entry.version).or(entry.base), ..entry });
        let mut all = std::mem::take(&mut self.concurrent);
        all.extend(before.into_iter().chain([new.clone()]));
        *self = Siblings::of(all);
    }

    /// Determines the winner and its concurrent siblings among entries of one key. An entry with the value of a newer
    /// one is not a sibling: none of its data is lost, and it may be the same write with another version. Only the newest
    /// siblings are kept, up to a limit on their number and size.
    pub(super) fn of(mut all: Vec<Entry>) -> Siblings {
        all.retain(|entry| !entry.shadow);
        // Among duplicates of a version, keep the one that records which version its writer had read (its
        // base). The lowest base is preferred, because `SAW_ALL` is only assumed.
        all.sort_by_key(|entry| (std::cmp::Reverse(entry.version), entry.base.is_none(), entry.base));
        all.dedup_by_key(|entry| entry.version);

        let Some(first) = all.first() else { return Siblings::default() };
        let winner = first.version;
        let base = first.base.unwrap_or(SAW_ALL);
        let mut seen_values = BTreeSet::from([first.value.clone()]);

        let mut bytes = 0;
        let mut fits = |entry: &Entry| {
            bytes += entry.value.as_ref().map_or(0, Bytes::len);
            bytes <= SIBLINGS_BYTES_MAX
        };

        // Concurrently written values (siblings) are stored on the winning entry's replicas, whatever
        // replication factor they were written with.
        let from = first.from;
        let others = all.into_iter().skip(1).map(|entry| Entry { from, ..entry });
        // The winner's writer had read the key at version `base`, so only later entries are concurrent with it.
        let concurrent =
            others.filter(|entry| entry.version > base && seen_values.insert(entry.value.clone()));
        let concurrent = concurrent.take(SIBLINGS_MAX).take_while(|entry| fits(entry)).collect();
        Siblings { winner, base, concurrent }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(version: u64, base: Option<u64>) -> Entry {
        let value = Some(Bytes::from(format!("value {version}")));
        Entry { version, value, expires_at: None, from: 3, shadow: false, base }
    }

    fn versions(siblings: &Siblings) -> (u64, Vec<u64>) {
        (siblings.winner, siblings.concurrent.iter().map(|sibling| sibling.version).collect())
    }

    /// Returns the conflict record (the winner and its concurrent siblings) that results from writing
    /// `entries` in order.
    fn taken(entries: &[Entry]) -> Siblings {
        let (mut siblings, mut rebuild_state) = (Siblings::default(), None::<Entry>);
        for entry in entries {
            siblings.merge(entry, rebuild_state.clone());
            siblings = Siblings::decode(siblings.encode().freeze());
            if rebuild_state.as_ref().is_none_or(|rebuild_state| rebuild_state.version < entry.version) {
                // Keep the newest entry as the tree stores it: without its base, the version that its writer
                // had read.
                rebuild_state = Some(Entry { base: None, ..entry.clone() });
            }
        }
        siblings
    }

    #[test]
    fn concurrent_writes_are_kept_as_siblings_in_any_order() {
        let (one, two, three) = (entry(10, Some(5)), entry(20, Some(5)), entry(30, Some(10)));
        for placement in
            [[&one, &two, &three], [&three, &two, &one], [&two, &three, &one], [&three, &one, &two]]
        {
            let siblings = taken(&placement.map(Clone::clone));
            assert_eq!(versions(&siblings), (30, vec![20]), "30 has seen 10, and not 20: {placement:?}");
        }
    }

    #[test]
    fn a_writer_that_has_read_the_siblings_resolves_them() {
        let conflict = [entry(10, Some(5)), entry(20, Some(5))];
        assert_eq!(versions(&taken(&conflict)), (20, vec![10]));
        let seen = [conflict[0].clone(), conflict[1].clone(), entry(30, Some(20))];
        assert_eq!(versions(&taken(&seen)), (30, vec![]));
        // The write at version 30 has resolved the conflict, so the losing value does not become a sibling
        // again when it arrives late.
        let late = [conflict[1].clone(), entry(30, Some(20)), conflict[0].clone()];
        assert_eq!(versions(&taken(&late)), (30, vec![]));
    }

    /// Regression test: each node corrects a wrong clock by its own amount, which multiplied the siblings.
    #[test]
    fn a_value_is_a_sibling_only_once() {
        let again = Entry { version: 11, ..entry(10, Some(5)) };
        assert_eq!(versions(&taken(&[entry(10, Some(5)), entry(20, Some(5)), again])), (20, vec![11]));
    }

    #[test]
    fn tombstones_are_siblings_too_and_unknown_bases_make_no_conflicts() {
        let deleted = Entry { value: None, ..entry(10, Some(5)) };
        let siblings = taken(&[entry(20, Some(5)), deleted.clone()]);
        assert_eq!(siblings.concurrent, [deleted]);
        assert_eq!(versions(&taken(&[entry(10, Some(5)), entry(20, None)])), (20, vec![]));
    }

    #[test]
    fn a_retried_write_does_not_conflict_with_itself() {
        let first = entry(10, Some(5));
        let again = Entry { value: first.value.clone(), ..entry(30, Some(5)) };
        let siblings = taken(&[first, entry(20, Some(5)), again]);
        assert_eq!(versions(&siblings), (30, vec![20]));
    }

    #[test]
    fn siblings_are_bounded() {
        let many: Vec<Entry> = (1..100).map(|version| entry(version, Some(0))).collect();
        let siblings = taken(&many);
        assert_eq!((siblings.concurrent.len(), siblings.concurrent[0].version), (SIBLINGS_MAX, 98));
        let large = |version: u8| Some(Bytes::from(vec![version; SIBLINGS_BYTES_MAX / 2]));
        let large: Vec<Entry> =
            (1..9).map(|version| Entry { value: large(version), ..entry(version.into(), Some(0)) }).collect();
        assert_eq!(taken(&large).concurrent.len(), 2);
        assert_eq!(Siblings::decode(Bytes::from_static(b"nonsense")), Siblings::default());
    }
}
