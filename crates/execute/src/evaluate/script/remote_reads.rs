//! Follows the reads of a script across groups, to tell a long script from one that goes round in a circle.

use foldhash::fast::FixedState;
use hashbrown::HashSet;
use std::cell::{Cell, RefCell};
use std::hash::{BuildHasher, Hash};

/// The number of reads that are remembered. A longer circle counts as progress.
const REMEMBERED_MAX: usize = 50_000;

/// The reads that one script has sent to the leaders of its groups.
#[derive(Default)]
pub(crate) struct RemoteReads {
    micros: Cell<u64>,
    distinct: Cell<u64>,
    hashes: RefCell<HashSet<u64, FixedState>>,
}

impl RemoteReads {
    /// Begins the count for another script.
    pub(crate) fn reset(&self) {
        self.micros.set(0);
        self.distinct.set(0);
        self.hashes.take();
    }

    pub(crate) fn note_sent(&self, read: impl Hash) {
        let mut hashes = self.hashes.borrow_mut();
        if hashes.len() == REMEMBERED_MAX {
            hashes.clear();
        }

        let is_new = hashes.insert(FixedState::default().hash_one(read));
        self.distinct.update(|count| count + u64::from(is_new));
    }

    pub(crate) fn note_wait(&self, micros: u64) {
        self.micros.update(|sum| sum + micros);
    }

    /// Returns the time that the reads have taken, in microseconds.
    pub(super) fn micros(&self) -> u64 {
        self.micros.get()
    }

    /// Returns the number of reads that did not repeat an earlier one.
    pub(super) fn distinct(&self) -> u64 {
        self.distinct.get()
    }
}
