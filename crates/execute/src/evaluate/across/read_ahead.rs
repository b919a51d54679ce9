//! Decides when a read of a user key also asks for the keys after it, which pays only if those are then used.

use std::collections::HashSet;

/// The number of keys that a batch reads one by one, and the number of pages that it then tries.
const SINGLE_READS: usize = 32;
const FIRST_PAGES: usize = 32;

/// The number of used entries that justify one more page.
const HITS_PER_PAGE: usize = 8;

#[derive(Default)]
pub(super) struct ReadAhead {
    misses: usize,
    pages: usize,
    hits: usize,
    /// The locks of the cached entries that were read ahead and have not been used.
    pub(super) unused: HashSet<u64>,
}

impl ReadAhead {
    pub(super) fn note_hit(&mut self, lock: u64) {
        self.hits += usize::from(self.unused.remove(&lock));
    }

    /// Returns whether to ask for a page.
    pub(super) fn note_miss(&mut self) -> bool {
        self.misses += 1;
        let pays = self.misses > SINGLE_READS && self.pages < FIRST_PAGES + self.hits / HITS_PER_PAGE;
        self.pages += usize::from(pays);
        pays
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: reads in random order fetched a page for each key.
    #[test]
    fn pages_are_requested_only_while_their_entries_are_used() {
        let mut ahead = ReadAhead::default();
        assert_eq!((0..1_000).filter(|_| ahead.note_miss()).count(), FIRST_PAGES);
        ahead.unused.extend(0..16);
        (0..1_000).for_each(|lock| ahead.note_hit(lock % 100));
        assert_eq!((0..1_000).filter(|_| ahead.note_miss()).count(), 2);
    }
}
