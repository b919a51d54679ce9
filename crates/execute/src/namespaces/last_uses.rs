//! Remembers when keys were last used, for eviction and `OBJECT IDLETIME`, in memory only.
//!
//! The table holds a time for each hash of a key, and no keys. Keys that share a slot all appear as recent as
//! the most recent of them, so a collision can keep an idle key but never makes a busy key look idle.

use std::sync::OnceLock;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU32, AtomicUsize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The number of slots that are allocated together.
const SEGMENT_SLOTS: usize = 16 << 10;

/// The table takes at most this fraction of the node's memory setting.
const MEMORY_PART: u64 = 64;

/// The amount of data for which the table has one slot: about the size of the smallest entry.
const DATA_BYTES_PER_SLOT: u64 = 32;

/// A time up to this far in the future counts as now, because threads and groups read different clocks.
const AHEAD_MS_MAX: u32 = 60_000;

/// The idle time of a key that has not been used on this node.
const NEVER_USED: u32 = u32::MAX;

type Segment = OnceLock<Box<[AtomicU32]>>;

/// The hash by which the table knows a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct KeyHash(u64);

impl KeyHash {
    pub fn of(namespace: u16, key: &[u8]) -> KeyHash {
        KeyHash(xxh3_64_with_seed(key, u64::from(namespace)))
    }

    /// Returns a number that is at least `n` for one in 2ⁿ keys, whichever slots they have.
    pub fn leading_zeros(self) -> u32 {
        self.0.leading_zeros()
    }
}

/// The low 32 bits of the Unix time in milliseconds at which each slot was last used, or 0 if it never was.
#[derive(Default)]
pub struct LastUses {
    /// Empty until it is needed. Segments are filled in order and never freed, so readers need no lock.
    segments: OnceLock<Box<[Segment]>>,
    /// The number of slots in use: zero or a power of two.
    slots: AtomicUsize,
}

impl LastUses {
    /// Returns the memory that the table takes, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        (self.slots.load(Relaxed) * size_of::<AtomicU32>()) as u64
    }

    /// Grows the table for `data_bytes` of keys and values, as far as the memory setting allows. The table has the time
    /// of the last use for each hash of a key. It never shrinks.
    pub(crate) fn reserve(&self, data_bytes: u64, memory_bytes: u64) {
        let segment_bytes = (SEGMENT_SLOTS * size_of::<AtomicU32>()) as u64;
        // The first call fixes the highest number of segments. Counts are powers of two, because a mask selects the slot.
        let segments = self.segments.get_or_init(|| {
            let count = 1_u64 << (memory_bytes / MEMORY_PART / segment_bytes).max(1).ilog2();
            (0..count).map(|_| OnceLock::new()).collect()
        });

        let wanted = (data_bytes / DATA_BYTES_PER_SLOT).div_ceil(SEGMENT_SLOTS as u64).next_power_of_two();
        let count = segments.len().min(usize::try_from(wanted).unwrap_or(usize::MAX));
        let in_use = self.slots.load(Acquire) / SEGMENT_SLOTS;
        for (index, segment) in segments.iter().enumerate().take(count).skip(in_use) {
            // One more bit of the hash selects the slot, so each new slot starts as a copy of its former one.
            let former = index.checked_rem(in_use).and_then(|index| segments.get(index)?.get());
            let time =
                |slot: usize| former.and_then(|times| times.get(slot)).map_or(0, |time| time.load(Relaxed));
            segment.get_or_init(|| (0..SEGMENT_SLOTS).map(|slot| AtomicU32::new(time(slot))).collect());
        }

        self.slots.fetch_max(count * SEGMENT_SLOTS, Release);
    }

    /// Records that a key is used at `now_ms`, unless it has a later use: the time of a stale read is in the past.
    pub(crate) fn note(&self, namespace: u16, key: &[u8], now_ms: u64) {
        // The time 0 marks a slot that was never used.
        let time = (now_ms as u32).max(1);
        // Skipping an equal store keeps the cache line of a hot key shared between cores.
        let is_earlier = |stored: u32| stored == 0 || stored.wrapping_sub(time) > AHEAD_MS_MAX;
        if let Some(slot) = self.slot(KeyHash::of(namespace, key))
            && is_earlier(slot.load(Relaxed))
        {
            slot.store(time, Relaxed);
        }
    }

    /// Returns for how many milliseconds a key has not been used, or `u32::MAX`. The result starts again
    /// from zero after 49 days, which only delays the eviction of such a key.
    pub fn idle_ms(&self, key: KeyHash, now_ms: u64) -> u32 {
        match self.slot(key).map_or(0, |slot| slot.load(Relaxed)) {
            0 => NEVER_USED,
            time if time.wrapping_sub(now_ms as u32) <= AHEAD_MS_MAX => 0,
            time => (now_ms as u32).wrapping_sub(time),
        }
    }

    fn slot(&self, key: KeyHash) -> Option<&AtomicU32> {
        let mask = self.slots.load(Acquire).checked_sub(1)?;
        let index = key.0 as usize & mask;
        self.segments.get()?.get(index / SEGMENT_SLOTS)?.get()?.get(index % SEGMENT_SLOTS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_780_000_000_000;

    #[test]
    fn idle_times_survive_growth_up_to_the_memory_limit() {
        let uses = LastUses::default();
        assert_eq!(uses.bytes(), 0);
        uses.reserve(1, 64 << 20);
        let keys: Vec<String> = (0..20).map(|key| key.to_string()).collect();
        (0..).zip(&keys).for_each(|(at, key)| uses.note(1, key.as_bytes(), NOW_MS - at));
        uses.reserve(1 << 40, 64 << 20);
        assert_eq!(uses.bytes(), 1 << 20);
        (0..)
            .zip(&keys)
            .for_each(|(at, key)| assert_eq!(uses.idle_ms(KeyHash::of(1, key.as_bytes()), NOW_MS), at));
        assert_eq!(uses.idle_ms(KeyHash::of(2, b"0"), NOW_MS), NEVER_USED);
    }

    /// Regression: a stale read made a hot key look idle, so that it was evicted first.
    #[test]
    fn a_use_with_an_earlier_time_does_not_make_a_key_idle() {
        let uses = LastUses::default();
        uses.reserve(1, 64 << 20);
        uses.note(1, b"key", NOW_MS);
        uses.note(1, b"key", NOW_MS - 10_000);
        assert_eq!(uses.idle_ms(KeyHash::of(1, b"key"), NOW_MS), 0);
    }

    #[test]
    fn idle_times_cross_the_wrap_of_the_stored_time_and_tolerate_a_clock_that_is_ahead() {
        let uses = LastUses::default();
        uses.reserve(1, 1);
        let wrap_ms = 400 << 32;
        uses.note(1, b"key", wrap_ms - 5);
        assert_eq!(uses.idle_ms(KeyHash::of(1, b"key"), wrap_ms + 5), 10);
        assert_eq!(uses.idle_ms(KeyHash::of(1, b"key"), wrap_ms - 500), 0);
    }
}
