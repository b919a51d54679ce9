//! The replica rules that tests can disable, to show that the simulation of whole replicas detects the
//! resulting failures. Without the `mutations` feature, which no production build has, every rule is enabled
//! and checking a rule costs nothing.

/// A rule that a test can disable. Each name describes the correct behaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u32)]
pub enum ReplicaRule {
    /// A message that depends on a change to the replica's stored state, such as an acknowledgement, is sent
    /// only once that change is durable.
    AnswerAfterDurable,
    /// A replica that adopts a new epoch removes the values of cancelled log items, not only their op ids.
    RetractValues,
    /// A replica that adopts a new epoch stores the values of the log items that the epoch starts with, not
    /// only the items.
    AdoptValues,
    /// A replica that is opened recovers the items above its applied index from the stored log entries.
    TailFromNotes,
    /// Commands are evaluated at a time that is not earlier than the timestamp of any log item.
    TimeNeverFalls,
    /// A reply that observed the writes of an uncommitted log item is held until that item is committed.
    PendingUntilCommitted,
    /// Clients of a deposed leader wait until the outcome of their items is known.
    DeposedClientsWait,
    /// The values of a cancelled log item are removed from every tree of the group.
    RetractInAllTrees,
    /// A transfer contains the data of every tree of the group.
    TransferAllTrees,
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
