//! Invalidates all row cache entries of a tree at once, when the tree is cleared or dropped, or ingests
//! files.

use std::sync::atomic::{
    AtomicU64,
    Ordering::{AcqRel, Acquire, Release},
};

/// The number of low bits of a `Generation` that count the invalidations in progress. Few can overlap,
/// because clears hold the writer lock and ingestions hold the flush lock.
const IN_PROGRESS_BITS: u32 = 8;

/// The generation counter of a tree. Its value, the *era*, advances with each clear, ingestion or drop. A
/// cached row is valid only in the era in which it was looked up.
#[derive(Debug, Default)]
pub(crate) struct Generation(AtomicU64);

/// A guard that disables the row cache for a tree during a clear, an ingestion or a drop. Drop the guard once
/// readers see the change.
#[must_use = "caching of rows resumes as soon as this guard is dropped"]
pub(crate) struct InvalidationGuard<'a>(&'a Generation);

impl Generation {
    /// Returns the tree's current row cache generation. Returns `None` during a clear, an ingestion or a
    /// drop, when a read may see either the old or the new state.
    #[inline]
    pub(crate) fn now(&self) -> Option<u64> {
        let word = self.0.load(Acquire);
        (word & ((1 << IN_PROGRESS_BITS) - 1) == 0).then_some(word >> IN_PROGRESS_BITS)
    }

    /// Invalidates all rows of the tree. Must be called before readers can see the change.
    pub(crate) fn invalidate(&self) -> InvalidationGuard<'_> {
        self.0.fetch_add((1 << IN_PROGRESS_BITS) + 1, AcqRel);
        InvalidationGuard(self)
    }
}

impl Drop for InvalidationGuard<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_changes_each_advance_the_generation() {
        let era = Generation::default();
        assert_eq!(era.now(), Some(0));
        let one = era.invalidate();
        let other = era.invalidate();
        drop(one);
        assert_eq!(era.now(), None, "the other is in hand");
        drop(other);
        assert_eq!(era.now(), Some(2));
    }
}
