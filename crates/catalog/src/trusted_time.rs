//! The time by which expired data may be freed.

use crate::steady::MARGIN_MS;
use kvorum_engine::Tree;

/// A time that has certainly passed, even if the wall clock is wrong now.
///
/// Hiding an expired key can be undone, but freeing it cannot. So whatever frees data takes this type, which comes
/// only from [`Time::trusted`](crate::clock::Time::trusted) and can only be lowered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TrustedTime(pub(crate) u64);

impl TrustedTime {
    /// The time by which nothing has expired.
    pub const ZERO: TrustedTime = TrustedTime(0);

    /// The time by which everything has expired.
    #[cfg(any(test, feature = "testing"))]
    pub const MAX: TrustedTime = TrustedTime(u64::MAX);

    /// Returns the time in Unix milliseconds.
    pub fn unix_ms(self) -> u64 {
        self.0
    }

    /// Returns the latest time that the clock has shown while it could be trusted, or 0. It lacks the margin for
    /// the clocks of other nodes.
    pub fn without_margin_ms(self) -> u64 {
        if self == TrustedTime::ZERO { 0 } else { self.0.saturating_add(MARGIN_MS) }
    }

    /// Returns the earlier of this time and `unix_ms`.
    pub fn at_most(self, unix_ms: u64) -> TrustedTime {
        TrustedTime(self.0.min(unix_ms))
    }

    /// Returns the time `ms` milliseconds before this one.
    pub fn earlier_by(self, ms: u64) -> TrustedTime {
        TrustedTime(self.0.saturating_sub(ms))
    }

    /// Lets compaction drop the entries of a tree that have expired by this time.
    pub fn free_expired(self, tree: &Tree) -> kvorum_engine::Result<()> {
        self.free_expired_keeping(tree, u64::MAX)
    }

    /// Like [`TrustedTime::free_expired`], but entries that still existed at `kept_ms` are only moved to the past.
    pub fn free_expired_keeping(self, tree: &Tree, kept_ms: u64) -> kvorum_engine::Result<()> {
        // Subtract one, because a key still exists throughout the millisecond in which it expires.
        tree.set_expiry_floor_keeping(self.0.saturating_sub(1), kept_ms.saturating_sub(1))
    }
}
