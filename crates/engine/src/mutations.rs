//! Deliberate bugs that are injected to verify that the tests detect them.
//!
//! Each bug is one condition in the code. Without the test-only feature `mutations`, the condition is
//! constantly false and is compiled away. With the feature, a test can enable one bug for its own thread.

#[cfg(feature = "mutations")]
use std::cell::Cell;

/// A bug that can be injected into the engine.
#[cfg_attr(not(feature = "mutations"), expect(unreachable_pub, reason = "public with the feature"))]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mutation {
    /// A new table's directory is not synced before a manifest edit refers to the table.
    TableFolderNotSynced,
    /// A table is installed before its bytes are durable.
    TableNotSynced,
    /// A group of the log counts as synced when it is only written.
    AcknowledgedBeforeSync,
    /// A log segment is freed while a record in it is still needed.
    SegmentFreedTooEarly,
    /// A flush ignores the log records that other trees still need.
    OtherTreesForgotten,
    /// The log switches to the next segment before the previous one is synced.
    SegmentLeftUnsynced,
    /// The header of a commit group in the log claims that all earlier records are synced when they are only
    /// written.
    DurabilityOverstated,
    /// Recovery uses the log records that it has replayed without making them durable first.
    ReplayedNotMadeDurable,
    /// A log segment's directory entry is not made durable.
    SegmentFolderNotSynced,
    /// A flush writes tables with data that is not in the log yet.
    TableBeforeLog,
    /// A manifest edit takes effect before it is durable.
    EditNotSynced,
    /// `CURRENT` names a manifest before its bytes are durable.
    CurrentNotSynced,
    /// The directory is not synced after a file in it was replaced.
    ReplacementFolderNotSynced,
    /// Reads see writes that failed to become durable.
    ServesAfterPoison,
    /// Files that the manifest does not refer to are not removed.
    OrphansStay,
    /// A compaction removes its inputs before the edit that replaces them is durable.
    InputsRemovedEarly,
    /// A compaction drops tombstones that still hide something.
    TombstoneDroppedTooEarly,
    /// A flush or compaction drops retract markers whose target is in a deeper level.
    RetractDroppedTooEarly,
    /// A flush or compaction clears an entry's late bit, which makes lookups search older tables too,
    /// although an older table has a higher version of the key.
    LateBitCleared,
    /// The output of a compaction within level 0 becomes its newest table.
    OutputBecomesNewest,
    /// A purge marker is applied while the history at its version can still be read.
    PurgeAboveFloor,
    /// A purge marker is applied while a snapshot does not see it.
    PurgeUnseen,
    /// A purge marker is applied after it was retracted.
    PurgeTakenBack,
    /// A purge marker covers entries that have its own version.
    PurgeAtItsVersion,
    /// A table is dropped unread when a purge marker covers its last key.
    PurgeTableInPart,
    /// A table is dropped unread although it has entries newer than the purge marker.
    PurgeTableWithNewer,
    /// A purge marker is dropped before it is known that no other replica needs it.
    PurgeMarkerUnknownElsewhere,
    /// A purge marker is dropped while memtables hold older entries.
    PurgeMarkerBeforeMemtables,
    /// A purge marker is dropped while tables hold entries that it covers.
    PurgeMarkerBeforeTables,
    /// A table records purge markers as applied although they were not yet in effect.
    PurgeOverstated,
    /// A read of an earlier version does not search the past.
    PastIgnored,
    /// A tombstone moves to the past while the present may hold an entry that it hides.
    TombstoneMovedTooEarly,
    /// An entry moves to the past although a snapshot does not see what shadows it.
    MovedUnseen,
    /// An entry moves to the past although its key and version may also be in another source.
    MovedInPart,
    /// A tombstone is dropped while the past may hold an entry that it hides.
    TombstoneDroppedBeforePast,
    /// A run of the past is dropped although its expired entries are still needed.
    RunDroppedBeforeHorizon,
    /// The runs of another store are ingested as runs, whatever the tree holds and whatever the ceiling is.
    AnyRunIngested,
    /// Recovery replays only the first operation of each batch.
    HalfBatchReplayed,
    /// A batch becomes visible before it is applied to all its trees.
    PublishedTooEarly,
    /// A clean shutdown does not record how far the log reaches.
    ClosedUnmarked,
    /// A flush during recovery frees log segments as in a running store, as if the whole log had been
    /// replayed.
    ReplayForgets,
    /// The thread that wrote a commit group does not wake a waiter to write the next group.
    NoLeaderNominated,
    /// A sync of the log begins while another is running.
    SyncsOverlap,
    /// The log switches to the next segment, and so syncs the current one, while another sync is running.
    SwitchDuringSync,
    /// Groups that were written during a sync of the log count as synced by it.
    SyncCoversLaterWrites,
    /// A hot object stays after its key was written.
    ObjectOutlivesWrite,
    /// Hot objects stay after a clear of their tree.
    ObjectOutlivesClear,
    /// Hot objects stay after files were ingested into their tree.
    ObjectOutlivesArrival,
    /// The hot objects of a dropped tree are still returned through its handles.
    ObjectOutlivesTree,
    /// Hot objects are used after a write or sync of the log has failed.
    ObjectAfterPoison,
    /// A hot object answers reads of older versions and snapshots.
    ObjectForAnyView,
    /// A read adds a hot object although the tree was written meanwhile.
    AdmittedAfterWrite,
    /// A read adds a hot object although a batch that it does not see has already written to the tree.
    AdmittedBeforePublication,
    /// A lookup searches the memtable although an entry of its key is dirty.
    LookupWithoutWriteBack,
    /// A scan reads the memtable although entries of its keys are dirty.
    ScanWithoutWriteBack,
    /// The log is freed although it has the only durable copy of a dirty entry.
    DirtyDoesNotPinLog,
    /// A replaced entry is dropped although the write that replaced it can still fail.
    ReplacedBeforeAcknowledgement,
    /// A replaced entry is dropped although a snapshot sees it.
    ReplacedUnderSnapshot,
    /// A version can still be read after an entry that it sees was dropped.
    SupersededWithoutFloor,
}

#[cfg(feature = "mutations")]
thread_local! {
    static ACTIVE: Cell<Option<Mutation>> = const { Cell::new(None) };
}

/// Enables a bug for this thread, or disables all bugs if `None` is given.
#[cfg(feature = "mutations")]
pub fn mutate(bug: Option<Mutation>) {
    ACTIVE.set(bug);
}

/// Returns whether the bug is enabled.
#[inline(always)]
pub(crate) fn has_test_mutation(bug: Mutation) -> bool {
    #[cfg(feature = "mutations")]
    return ACTIVE.get() == Some(bug);
    #[cfg(not(feature = "mutations"))]
    {
        let _ = bug;
        false
    }
}
