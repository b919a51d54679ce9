//! Invalidates all hot rows of a tree at once, for a clear, an ingestion or a drop.

use std::sync::atomic::{
    AtomicU64,
    Ordering::{AcqRel, Acquire, Release},
};

/// The number of low bits that count changes in progress. There are few, because clears hold the writer lock
/// and ingestions hold the flush lock.
const IN_HAND_BITS: u32 = 8;

/// The generation counter of a tree. A row is valid only in the era in which it was looked up.
#[derive(Debug, Default)]
pub(crate) struct Era(AtomicU64);

/// A guard for a change of the whole tree that is in progress. Drop it once readers see the change.
#[must_use = "rows are kept again as soon as it is dropped"]
pub(crate) struct Voiding<'a>(&'a Era);

impl Era {
    /// Returns the current era, or `None` during a change, when a read may see either the old or the new
    /// state.
    #[inline]
    pub(crate) fn now(&self) -> Option<u64> {
        let word = self.0.load(Acquire);
        (word & ((1 << IN_HAND_BITS) - 1) == 0).then_some(word >> IN_HAND_BITS)
    }

    /// Invalidates all rows of the tree. Must be called before readers can see the change.
    pub(crate) fn void(&self) -> Voiding<'_> {
        self.0.fetch_add((1 << IN_HAND_BITS) + 1, AcqRel);
        Voiding(self)
    }
}

impl Drop for Voiding<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_that_overlap_end_one_era_each() {
        let era = Era::default();
        assert_eq!(era.now(), Some(0));
        let one = era.void();
        let other = era.void();
        drop(one);
        assert_eq!(era.now(), None, "the other is in hand");
        drop(other);
        assert_eq!(era.now(), Some(2));
    }
}
