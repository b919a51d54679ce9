//! The replica rules that tests can disable, to show that the model of the history detects the
//! resulting failures. Without the `mutations` feature, which no production build has, every rule is enabled
//! and checking a rule costs nothing.

/// A rule that a test can disable. Each name describes the correct behaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u32)]
pub enum ReplicaRule {
    /// Compaction keeps an expired entry until the history has passed its expiry time.
    ExpiryLagsHistory,
    /// A new leader's stamps begin above the time of the last item.
    StampsFollowItems,
    /// A delta transfer contains the history that precedes a flush.
    TransferFlushedHistory,
}

/// The set of rules that are disabled in a replica under test.
#[cfg(feature = "mutations")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ReplicaMutations(u32);

#[cfg(feature = "mutations")]
impl ReplicaMutations {
    /// Returns this set with `rule` disabled as well.
    #[must_use]
    pub const fn without(self, rule: ReplicaRule) -> ReplicaMutations {
        ReplicaMutations(self.0 | 1 << rule as u32)
    }

    /// Returns whether `rule` is enabled.
    #[must_use]
    pub const fn holds(self, rule: ReplicaRule) -> bool {
        self.0 & (1 << rule as u32) == 0
    }
}
