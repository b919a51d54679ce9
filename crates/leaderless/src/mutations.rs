//! Deliberate bugs that tests enable to verify that the simulation catches each of them. They are compiled
//! out of non-test builds.

/// A deliberate bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mutation {
    /// A replica that did not respond counts as if it had: its hint is taken for an acknowledgement.
    HintIsAck,
    /// A read returns the first response instead of the newest.
    FirstAnswerWins,
    /// A read ignores tombstones in the responses.
    DeletionIsNoAnswer,
    /// A replica outside the first `from` of an entry does not remove its older copy.
    OldCopiesStay,
    /// A replica with an empty disk answers reads at once.
    EmptyAnswers,
    /// A replica stores entries that belong to other nodes.
    StoresBeyondFrom,
    /// A write is acknowledged before it is durable.
    AcknowledgesEarly,
    /// Deletions are not compared.
    ComparesNoDeletions,
    /// Digests cover keys but not versions.
    DigestsWithoutVersions,
    /// Entries that differ are not copied.
    MovesNothing,
    /// A stale replica merges its entries like any other.
    StaleMerges,
    /// An entry that a replica lacks counts as deleted there, though that replica is incomplete
    /// itself.
    IncompleteJudges,
    /// A node that owns more slots because another one left answers for them before it has their entries.
    OwnersAnswerAtOnce,
    /// Writes to a new owner count before the other nodes know that it is an owner.
    CountsUnknown,
    /// A request from a coordinator with a different placement is executed.
    PlacementsMix,
    /// A handed-off copy is removed before all new owners have it.
    DropsTooEarly,
    /// Handed-off entries are refused where younger tombstones were purged.
    MovedAreRefused,
    /// Tombstones are purged based only on the node's own clock.
    PurgesByOwnClock,
    /// Tombstones are purged that a reachable node has not seen.
    PurgesUnseen,
    /// A node treats a peer as unresponsive on its own, without a majority.
    EachPurgesAlone,
    /// A replica that was isolated for too long merges its entries like any other.
    IsolatedMerges,
    /// Siblings are not copied.
    SiblingsStay,
}

#[cfg(test)]
impl Mutation {
    /// All mutations.
    pub(super) const ALL: [Mutation; 22] = [
        Mutation::HintIsAck,
        Mutation::FirstAnswerWins,
        Mutation::DeletionIsNoAnswer,
        Mutation::OldCopiesStay,
        Mutation::EmptyAnswers,
        Mutation::StoresBeyondFrom,
        Mutation::AcknowledgesEarly,
        Mutation::ComparesNoDeletions,
        Mutation::DigestsWithoutVersions,
        Mutation::MovesNothing,
        Mutation::StaleMerges,
        Mutation::IncompleteJudges,
        Mutation::OwnersAnswerAtOnce,
        Mutation::CountsUnknown,
        Mutation::PlacementsMix,
        Mutation::DropsTooEarly,
        Mutation::MovedAreRefused,
        Mutation::PurgesByOwnClock,
        Mutation::PurgesUnseen,
        Mutation::EachPurgesAlone,
        Mutation::IsolatedMerges,
        Mutation::SiblingsStay,
    ];
}

#[cfg(test)]
thread_local! {
    static ACTIVE: std::cell::Cell<Option<Mutation>> = const { std::cell::Cell::new(None) };
}

/// Activates a mutation on this thread, replacing any other.
#[cfg(test)]
pub(super) fn mutate(fault: Option<Mutation>) {
    ACTIVE.set(fault);
}

#[cfg(test)]
pub(super) fn is_mutated(fault: Mutation) -> bool {
    ACTIVE.get() == Some(fault)
}

#[cfg(not(test))]
pub(super) const fn is_mutated(_: Mutation) -> bool {
    false
}
