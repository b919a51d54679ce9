//! Shrinks the caches while the process exceeds its memory setting.
//!
//! The budget has a fixed allowance for memory that nothing accounts for, such as the gaps in the allocator's pages. Those
//! can outgrow it for minutes, for example while compaction replaces the indexes of thousands of small tables.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The caches give up at most this part of the budget, so that a node whose setting is too small still has some.
const WITHHELD_PART: u64 = 10;
/// They grow again while this part of the budget is free.
const MARGIN_PART: u64 = 16;
/// The part of the budget by which they grow after each measurement.
const STEP_PART: u64 = 256;

/// The memory that is withheld from the caches.
#[derive(Default)]
pub(crate) struct MemoryExcess {
    bytes: AtomicU64,
}

impl MemoryExcess {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Adjusts the memory that is withheld from the caches to a measurement of the process. It grows at once by any
    /// excess over the budget, up to a limit, and shrinks by one step while a margin is free. Only one thread calls
    /// this.
    pub(crate) fn observe(&self, resident_bytes: u64, budget_bytes: u64) {
        let mut bytes = self.bytes() + resident_bytes.saturating_sub(budget_bytes);
        if resident_bytes < budget_bytes - budget_bytes / MARGIN_PART {
            bytes = bytes.saturating_sub(budget_bytes / STEP_PART);
        }
        self.bytes.store(bytes.min(budget_bytes / WITHHELD_PART), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUDGET: u64 = 256 << 20;

    /// Returns the resident memory after a minute, for a process that would take `wanted` bytes with full caches.
    fn settle(excess: &MemoryExcess, wanted: u64) -> u64 {
        for _ in 0..60 {
            excess.observe(wanted - excess.bytes(), BUDGET);
        }
        wanted - excess.bytes()
    }

    #[test]
    fn the_caches_make_up_for_a_limited_excess_while_it_lasts() {
        let excess = MemoryExcess::default();
        assert_eq!(settle(&excess, 250 << 20), 250 << 20);
        assert_eq!(settle(&excess, 275 << 20), BUDGET);
        assert_eq!(settle(&excess, 2 * BUDGET), 2 * BUDGET - BUDGET / 10);
        assert_eq!(settle(&excess, 220 << 20), 220 << 20);
    }
}
