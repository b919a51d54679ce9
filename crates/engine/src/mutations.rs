//! Known bugs, injected to show that the tests bite.
//!
//! Each is in the code as one condition that is constantly false, and compiled away, without the test-only feature `mutations`. With it
//! a test switches one on for its own thread.

#[cfg(feature = "mutations")]
use std::cell::Cell;

/// A bug that the engine could have.
#[cfg_attr(not(feature = "mutations"), expect(unreachable_pub, reason = "public with the feature"))]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mutation {
    /// A new table's folder is not synced before an edit names the table.
    TableFolderNotSynced,
    /// A table is installed before its bytes are durable.
    TableNotSynced,
    /// A group of the log counts as synced when it is only written.
    AcknowledgedBeforeSync,
    /// A log segment is freed while a record in it is still needed.
    SegmentFreedTooEarly,
    /// A flush does not ask what other trees still need of the log.
    OtherTreesForgotten,
    /// The log continues to the next segment before the one before is synced.
    SegmentLeftUnsynced,
    /// A group says that everything before it is durable, when it is only written.
    DurabilityOverstated,
    /// What recovery replayed is built upon without being made durable.
    ReplayedNotMadeDurable,
    /// A log segment's name is not made durable.
    SegmentFolderNotSynced,
    /// A flush writes tables of what is not in the log yet.
    TableBeforeLog,
    /// An edit of the file set counts before it is durable.
    EditNotSynced,
    /// `CURRENT` names a manifest before its bytes are durable.
    CurrentNotSynced,
    /// Reads see what failed to become durable.
    ServesAfterPoison,
    /// What no edit names stays in the folder.
    OrphansStay,
    /// A compaction removes its inputs before the edit that replaces them is durable.
    InputsRemovedEarly,
    /// A compaction drops tombstones that still hide something.
    TombstoneDroppedTooEarly,
    /// A flush or compaction drops retract markers whose target lies deeper.
    RetractDroppedTooEarly,
    /// A flush or compaction clears late bits of entries over something newer.
    LateBitCleared,
    /// The output of a compaction within level 0 becomes its newest table.
    OutputBecomesNewest,
    /// A purge marker acts while the history at its version can still be read.
    PurgeAboveFloor,
    /// A purge marker acts while a snapshot does not see it.
    PurgeUnseen,
    /// A purge marker acts after it was taken back.
    PurgeTakenBack,
    /// A purge marker covers what came with it.
    PurgeAtItsVersion,
    /// A table goes unread when a purge marker covers its last key.
    PurgeTableInPart,
    /// A table goes unread though it holds something newer than the purge marker.
    PurgeTableWithNewer,
    /// A purge marker goes before it is known that no other copy needs it.
    PurgeMarkerUnknownElsewhere,
    /// A purge marker goes while memtables hold something older.
    PurgeMarkerBeforeMemtables,
    /// A purge marker goes while tables hold something that it covers.
    PurgeMarkerBeforeTables,
    /// A table claims that markers had their effect on it that did not act yet.
    PurgeOverstated,
    /// Recovery replays only the first operation of each batch.
    HalfBatchReplayed,
    /// A batch is seen before all its trees have it.
    PublishedTooEarly,
    /// A clean shutdown leaves no mark of how far the log reaches.
    ClosedUnmarked,
    /// A flush in the middle of a recovery frees log segments like one in a running store: as if memory held all that the log does.
    ReplayForgets,
    /// The leader of a group does not wake the next leader.
    NoLeaderNominated,
    /// A hot row is still there after its key was written.
    RowOutlivesWrite,
    /// Hot rows are still valid after a clear of their tree.
    RowOutlivesClear,
    /// Hot rows are still valid after files came into their tree.
    RowOutlivesArrival,
    /// Hot rows of a dropped tree answer its handles.
    RowOutlivesTree,
    /// Hot rows answer when the log is poisoned.
    RowAfterPoison,
    /// Hot rows answer for any state, not only for the newest.
    RowForAnyView,
    /// A read keeps its answer although the key was written meanwhile.
    RowKeptAfterWrite,
    /// Reads keep answers of a batch's keys before it is published.
    RowKeptTooEarly,
    /// A reader does not look whether the row that it copied was overwritten meanwhile.
    OverwrittenRowRead,
    /// That there is no such key is kept when it is asked for once.
    AbsentKeptAtOnce,
    /// What was read ahead is kept although its key was written meanwhile.
    WarmedOverWrite,
}

#[cfg(feature = "mutations")]
thread_local! {
    static ACTIVE: Cell<Option<Mutation>> = const { Cell::new(None) };
}

/// Switches a bug on, or all off, for this thread.
#[cfg(feature = "mutations")]
pub fn mutate(bug: Option<Mutation>) {
    ACTIVE.set(bug);
}

/// Whether the bug is switched on.
#[inline(always)]
pub(crate) fn is_mutated(bug: Mutation) -> bool {
    #[cfg(feature = "mutations")]
    return ACTIVE.get() == Some(bug);
    #[cfg(not(feature = "mutations"))]
    {
        let _ = bug;
        false
    }
}
