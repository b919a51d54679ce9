//! Detects streaks of lookups that find nothing in a tree. Such lookups are faster if they skip the row cache
//! and go straight to the table filters.

use std::sync::atomic::{AtomicU8, Ordering::Relaxed};

/// One in this many lookups is counted, so that readers rarely write to shared memory.
const SAMPLED: u64 = 16;
/// After this many sampled lookups in a row have found nothing, the row cache is skipped until a key is
/// found.
const STREAK: u8 = 32;

#[derive(Default)]
pub(crate) struct Misses(AtomicU8);

impl Misses {
    /// Returns whether the next lookup is expected to find nothing.
    #[inline]
    pub(super) fn are_expected(&self) -> bool {
        self.0.load(Relaxed) >= STREAK
    }

    /// Records a lookup of the key with this hash. `is_miss` means that the key was not in the row cache, the
    /// memtables or the tables.
    #[inline]
    pub(super) fn note(&self, hash: u64, is_miss: bool) {
        let (before, is_sampled) = (self.0.load(Relaxed), (hash >> 16).is_multiple_of(SAMPLED));
        let after = match is_miss {
            true if is_sampled => (before + 1).min(STREAK),
            false if is_sampled || before >= STREAK => 0,
            _ => before,
        };
        if after != before {
            self.0.store(after, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::fs::sim::SimFs;
    use crate::{Attributes, Batch, Durability, Parts, Settings, Store, SystemClock, TreeSettings, View};
    use std::sync::Arc;

    #[test]
    fn hot_rows_are_bypassed_only_while_lookups_keep_missing() {
        let settings = Settings { memory_bytes: 8 << 20, background_threads: false, ..Settings::of_server() };
        let parts = Parts::new(Arc::new(SimFs::new(1)), Arc::new(SystemClock::new()));
        let store = Store::open("/store", settings, parts).unwrap();
        let (tree, mut batch) = (store.tree("t", TreeSettings::default()).unwrap(), Batch::new());
        let key = |number: u32| number.to_be_bytes();
        (0..1_000).for_each(|number| batch.put(&tree, &key(number), 1, b"v", Attributes::default()));
        store.write(&batch, Durability::Written).unwrap().wait().unwrap();
        let (has, misses) =
            (|number| tree.get(&key(number), &View::newest()).unwrap().is_some(), &tree.state().misses);
        for number in 0..4_000 {
            assert!(has(number % 1_000) && !has(1_000 + number) && !misses.are_expected());
        }
        (5_000..7_000).for_each(|number| assert!(!has(number)));
        assert!(misses.are_expected());
        assert!(has(1) && !misses.are_expected());
    }
}
