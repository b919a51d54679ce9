//! The sizes of a shard's largest collections, which are too expensive to read at each measurement.

use kvorum_model::Incarnation;
use std::collections::BTreeMap;

/// Smaller collections are read in full whenever they have changed. Tests remember most collections.
const BYTES_MIN: u64 = if cfg!(test) { 256 } else { 64 << 10 };

/// The maximum number of remembered collections.
const COLLECTIONS_MAX: usize = 1_024;

/// The total size of the elements of some collections in one snapshot, in bytes.
#[derive(Default, Clone)]
pub(super) struct ElementSizes(BTreeMap<Incarnation, u64>);

impl ElementSizes {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn get(&self, collection: Incarnation) -> Option<u64> {
        self.0.get(&collection).copied()
    }

    /// Remembers the size of a collection, unless it is below `BYTES_MIN`. If that exceeds `COLLECTIONS_MAX`, the
    /// smallest collection is forgotten.
    pub(super) fn offer(&mut self, collection: Incarnation, bytes: u64) {
        if bytes >= BYTES_MIN {
            self.0.insert(collection, bytes);
        }

        if self.0.len() > COLLECTIONS_MAX
            && let Some((&smallest, _)) = self.0.iter().min_by_key(|(_, bytes)| **bytes)
        {
            self.remove(smallest);
        }
    }

    pub(super) fn remove(&mut self, collection: Incarnation) {
        self.0.remove(&collection);
    }

    /// Accounts for an element whose size has changed. An absent element has the size 0.
    pub(super) fn replace_element(&mut self, collection: Incarnation, former_bytes: u64, bytes: u64) {
        self.0.entry(collection).and_modify(|total| *total = (*total + bytes).saturating_sub(former_bytes));
    }
}
