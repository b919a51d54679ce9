//! In-memory storage for collections that have one entry per element, with the same keys as in the storage
//! engine. Range deletions (purge markers) take effect immediately, so that reading a deleted range shows up
//! as a wrong reply.

use bytes::Bytes;
use kvorum_model::{
    ELEMENT_KIND, ElementChanges, ElementKey, ElementRange, Incarnation, PURGE_KIND, Record, Stop, Value,
    ValueType, Visit, covered, incarnation_of, rest_of,
};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

/// The test store's entries for the separately stored elements of collections, and for their bookkeeping.
#[derive(Default)]
pub(crate) struct Elements {
    entries: BTreeMap<Vec<u8>, Bytes>,
    /// The reads so far: the tree keys of elements, and the bounds of ranges.
    read: RefCell<BTreeSet<Vec<u8>>>,
    /// The reads whose next attempt is a cache miss.
    cold: RefCell<BTreeSet<Vec<u8>>>,
    /// The number of entries looked up or visited.
    pub(crate) looked_at: Cell<usize>,
    /// The keys of deleted entries, which a storage engine keeps as tombstones.
    deleted: BTreeSet<Vec<u8>>,
    /// The number of tombstones within the bounds of the ranges that were read.
    pub(crate) tombstones: Cell<usize>,
}

impl Elements {
    fn look(&self, at: &[u8]) -> Result<(), Stop> {
        self.read.borrow_mut().insert(at.to_vec());
        if self.cold.borrow_mut().remove(at) { Err(Stop::WouldRead) } else { Ok(()) }
    }

    pub(crate) fn get(&self, key: &ElementKey<'_>) -> Result<Option<Bytes>, Stop> {
        self.look(key.tree_key())?;
        self.looked_at.update(|count| count + 1);
        Ok(self.entries.get(key.tree_key()).cloned())
    }

    pub(crate) fn visit(&self, range: &ElementRange<'_>, each: Visit<'_>) -> Result<(), Stop> {
        let (low, high) = range.bounds();
        self.look(&[low, high].concat())?;
        if low >= high {
            return Ok(());
        }
        self.tombstones.update(|count| count + self.deleted.range(low.to_vec()..high.to_vec()).count());

        let found = self.entries.range(low.to_vec()..high.to_vec());
        let found: Vec<_> = if range.is_backward() { found.rev().collect() } else { found.collect() };
        for (key, value) in found.into_iter().take(range.elements_max()) {
            self.looked_at.update(|count| count + 1);
            if each(rest_of(key), &value.into()).is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Makes the next attempt of every read recorded so far miss the cache.
    pub(crate) fn cool(&self) {
        self.cold.borrow_mut().clone_from(&self.read.borrow());
    }

    pub(crate) fn warm(&self) {
        self.cold.borrow_mut().clear();
        self.read.borrow_mut().clear();
    }

    pub(crate) fn apply(&mut self, changes: &ElementChanges<'_>) {
        for (key, change) in changes.iter().filter(|(key, _)| key.first() == Some(&PURGE_KIND)) {
            let (low, high) = covered(key, change.value.as_ref().unwrap().as_slice());
            self.entries.retain(|key, _| key[..] < low[..] || key[..] >= high[..]);
        }
        for (key, change) in changes.iter().filter(|(key, _)| key.first() != Some(&PURGE_KIND)) {
            match change.value.as_ref().map(Value::to_bytes) {
                Some(value) => self.entries.insert(key.to_vec(), value),
                None => {
                    self.deleted.insert(key.to_vec());
                    self.entries.remove(key)
                }
            };
        }
    }

    /// Asserts that each collection that is stored with one entry per element has as many elements as the
    /// record under its key states.
    pub(crate) fn check<'r>(&self, records: impl Iterator<Item = &'r Record>) {
        // Skip long strings stored in chunks: their metadata entry holds a length in bytes, not an element
        // count.
        for (incarnation, count) in
            records.filter(|record| record.value_type != ValueType::PagedString).filter_map(expanded)
        {
            let mut prefix = vec![ELEMENT_KIND];
            prefix.extend_from_slice(incarnation.as_bytes());
            let of_it = self.entries.range(prefix.clone()..).map(|(key, _)| key);
            let spaces = of_it.take_while(|key| key.starts_with(&prefix)).map(|key| key[prefix.len()]);
            // Count the entries that hold hash fields (`F`), members (`M`), list elements (`L`), stream
            // entries (`S`) and pages of Bloom filters (`B`).
            let stored = spaces.filter(|space| b"FMLSB".contains(space)).count();
            assert_eq!(stored as u64, count, "a collection has another number of elements than it says");
            let spaces = || {
                let of_it = self.entries.range(prefix.clone()..).map(|(key, _)| key);
                of_it.take_while(|key| key.starts_with(&prefix)).map(|key| key[prefix.len()])
            };
            let with = |wanted: u8| spaces().filter(|space| *space == wanted).count();
            assert_eq!(with(b'E'), with(b'T'), "each due time has two entries");
        }
    }

    pub(crate) fn orphans<'r>(&self, records: impl Iterator<Item = &'r Record>) -> usize {
        let live: BTreeSet<Incarnation> =
            records.filter_map(expanded).map(|(incarnation, _)| incarnation).collect();
        self.entries.keys().filter(|key| !live.contains(&incarnation_of(key).unwrap())).count()
    }
}

/// Returns the id (incarnation) and element count of a collection, if it is stored with one entry per
/// element.
fn expanded(record: &Record) -> Option<(Incarnation, u64)> {
    if record.value_type == ValueType::String || record.value.first() != Some(&1) {
        return None;
    }
    let count = record.value.get(11..)?;
    // Skip the ten-byte marker that precedes the element count of a hash whose fields have expiry times.
    let count = count.strip_prefix(&[255; 10]).unwrap_or(count);
    let length = count.iter().take_while(|byte| **byte >= 0x80).count() + 1;
    let count = count.iter().take(length).rev().fold(0, |sum, byte| sum << 7 | u64::from(byte & 0x7f));
    Some((Incarnation::read(&record.value[1..])?, count))
}
