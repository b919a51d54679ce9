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
    ReadIgnoresTombstones,
    /// A node that should not store a key's new entry does not remove its older copy of the key.
    OldCopiesStay,
    /// A replica that is still being refilled after starting with an empty disk counts towards read quorums.
    EmptyAnswers,
    /// A replica stores entries that belong to other nodes.
    StoresBeyondFrom,
    /// A write is acknowledged before it is durable.
    AcknowledgesEarly,
    /// Anti-entropy ignores tombstones.
    ComparesNoDeletions,
    /// Digests cover keys but not versions.
    DigestsWithoutVersions,
    /// Anti-entropy finds the entries that differ between two replicas, but does not copy them.
    MovesNothing,
    /// A replica that may have missed purged tombstones is merged like any other, so deleted entries can
    /// return.
    StaleMerges,
    /// An entry that a peer lacks counts as deleted, although the peer's replica is itself incomplete.
    TrustsIncompleteReplica,
    /// A node that owns more slots because another one left answers for them before it has their entries.
    OwnersAnswerAtOnce,
    /// A slot's new owner counts towards write quorums before the other nodes know that it is an owner.
    CountsUnknown,
    /// A replica executes a request from a coordinator that uses a different set of nodes.
    PlacementsMix,
    /// A handed-off copy is removed before all new owners have it.
    DropsTooEarly,
    /// The new owner refuses handed-off entries that are older than tombstones that it has purged.
    MovedAreRefused,
    /// Tombstones are purged based only on the node's own clock.
    PurgesByOwnClock,
    /// Tombstones are purged that a reachable node has not seen.
    PurgesUnseen,
    /// The report of a single node, instead of a majority, suffices to treat a peer as unresponsive.
    EachPurgesAlone,
    /// The entries of a replica that was isolated for too long are merged like those of any other replica.
    IsolatedMerges,
    /// Repair copies only a key's winning entry, and not the concurrently written values (siblings) kept with
    /// it.
    SiblingsStay,
}

#[cfg(test)]
impl Mutation {
    /// All the deliberate bugs that tests can enable.
    pub(super) const ALL: [Mutation; 22] = [
        Mutation::HintIsAck,
        Mutation::FirstAnswerWins,
        Mutation::ReadIgnoresTombstones,
        Mutation::OldCopiesStay,
        Mutation::EmptyAnswers,
        Mutation::StoresBeyondFrom,
        Mutation::AcknowledgesEarly,
        Mutation::ComparesNoDeletions,
        Mutation::DigestsWithoutVersions,
        Mutation::MovesNothing,
        Mutation::StaleMerges,
        Mutation::TrustsIncompleteReplica,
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

/// Enables a deliberate bug on this thread, replacing any other.
#[cfg(test)]
pub(super) fn mutate(fault: Option<Mutation>) {
    ACTIVE.set(fault);
}

#[cfg(test)]
pub(super) fn has_test_mutation(fault: Mutation) -> bool {
    ACTIVE.get() == Some(fault)
}

#[cfg(not(test))]
pub(super) const fn has_test_mutation(_: Mutation) -> bool {
    false
}
