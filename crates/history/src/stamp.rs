//! Places in the order of a namespace's changes.

/// The number of low bits of a stamp that count the commits within one millisecond.
const COUNTER_BITS: u32 = 16;

/// The place of a commit in the order of its namespace: Unix milliseconds, followed by a counter. Two commits
/// share a stamp only if they have no key in common.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp(pub u64);

impl Stamp {
    /// A stamp after all others.
    pub const MAX: Stamp = Stamp(u64::MAX);

    /// Returns the first stamp of a millisecond.
    pub fn first_of(time_ms: u64) -> Stamp {
        Stamp(time_ms.saturating_mul(1 << COUNTER_BITS))
    }

    /// Returns the last stamp of a millisecond.
    pub fn last_of(time_ms: u64) -> Stamp {
        Stamp(Stamp::first_of(time_ms).0 | ((1 << COUNTER_BITS) - 1))
    }

    /// Returns the stamp's time in Unix milliseconds.
    pub fn time_ms(self) -> u64 {
        self.0 >> COUNTER_BITS
    }

    /// Returns whether the stamp's time is more than `age_ms` before `now_ms`.
    pub fn is_older_than(self, age_ms: u64, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.time_ms()) > age_ms
    }

    /// Returns the following stamp.
    #[must_use]
    pub fn next(self) -> Stamp {
        Stamp(self.0.saturating_add(1))
    }

    /// Returns the preceding stamp.
    #[must_use]
    pub fn previous(self) -> Stamp {
        Stamp(self.0.saturating_sub(1))
    }

    /// Returns the stamp of a commit that follows this one at the time `now_ms`.
    #[must_use]
    pub fn next_at(self, now_ms: u64) -> Stamp {
        self.next().max(Stamp::first_of(now_ms))
    }
}

/// The place of one change in the feed of its namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The stamp of the change's commit.
    pub stamp: Stamp,
    /// The index of the key's shard.
    pub shard: u16,
    /// The ordinal of this change among those with the same stamp and shard, counted from 1. It is 0 for a flush.
    pub index: u32,
}

impl Position {
    /// Returns the position after all changes with `stamp`.
    pub fn end_of(stamp: Stamp) -> Position {
        Position { stamp, shard: u16::MAX, index: u32::MAX }
    }

    /// Returns the highest stamp that has no change after this position.
    pub fn completed(self) -> Stamp {
        if self.shard == u16::MAX { self.stamp } else { self.stamp.previous() }
    }

    /// Returns the position of a value that is older than the history, and was still current at `stamp`.
    pub(crate) fn of_initial_value(stamp: Stamp) -> Position {
        Position { stamp, shard: u16::MAX, index: 0 }
    }

    /// Returns whether this is the position of a value that is older than the history. Its key has no earlier
    /// changes.
    pub fn is_initial_value(self) -> bool {
        self == Position::of_initial_value(self.stamp)
    }
}
