//! The replica rules that tests can disable, to show that the simulation of whole replicas detects the
//! resulting failures. Without the `mutations` feature, which no production build has, every rule is enabled
//! and checking a rule costs nothing.

/// A rule that a test can disable. Each name describes the correct behaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u32)]
pub enum ReplicaRule {
    /// A message that depends on a record is sent only once the record is durable.
    AnswerAfterDurable,
    /// An adoption retracts the values of cancelled items, not only their op ids.
    RetractValues,
    /// An adoption stores the values of the basis with its items.
    AdoptValues,
    /// A replica that is opened recovers the items above its applied index from their notes.
    TailFromNotes,
    /// Commands are evaluated at a time that is not earlier than that of any item.
    TimeNeverFalls,
    /// A reply that observed an item depends on it until the item is committed.
    PendingUntilCommitted,
    /// Clients of a deposed leader wait until the outcome of their items is known.
    DeposedClientsWait,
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
