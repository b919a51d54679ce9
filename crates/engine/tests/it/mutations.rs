//! Checks that the tests catch each injected bug within a bounded number of seeds.

use crate::atomic::half_a_batch_is_seen;
use crate::crash::holds;
use crate::objects;
use kvorum_engine::{Mutation, mutate};
use kvorum_testkit::sampled;

/// Seeds within which the crash test must catch a bug.
const SEEDS: u64 = 2000;
/// The number of batches within which a reader must see a partial batch.
const BATCHES: u64 = 100_000;

/// Returns the first seed with which the crash test catches the bug.
fn caught_at(bug: Mutation) -> Option<u64> {
    mutate(Some(bug));
    let caught = (0..SEEDS).find(|&seed| !holds(seed));
    mutate(None);
    caught
}

fn must_be_caught(bugs: &[Mutation]) {
    let caught: Vec<_> = sampled(4, bugs).map(|&bug| (bug, caught_at(bug))).collect();
    println!("{caught:?}");
    let missed: Vec<_> = caught.iter().filter(|(_, seed)| seed.is_none()).collect();
    assert!(missed.is_empty(), "not caught within {SEEDS} seeds: {missed:?}");
}

/// `SegmentLeftUnsynced` is omitted. It is caught by the log's own crash test, which has smaller segments.
#[test]
fn bugs_of_the_log_are_caught() {
    must_be_caught(&[
        Mutation::AcknowledgedBeforeSync,
        Mutation::SegmentFreedTooEarly,
        Mutation::ReplayedNotMadeDurable,
        Mutation::SegmentFolderNotSynced,
        Mutation::HalfBatchReplayed,
        Mutation::ClosedUnmarked,
        Mutation::ServesAfterPoison,
    ]);
}

#[test]
fn bugs_of_flush_and_manifest_are_caught() {
    must_be_caught(&[
        Mutation::TableFolderNotSynced,
        Mutation::TableNotSynced,
        Mutation::OtherTreesForgotten,
        Mutation::TableBeforeLog,
        Mutation::EditNotSynced,
        Mutation::CurrentNotSynced,
        Mutation::OrphansStay,
    ]);
}

#[test]
fn bugs_of_compaction_are_caught() {
    must_be_caught(&[
        Mutation::InputsRemovedEarly,
        Mutation::TombstoneDroppedTooEarly,
        Mutation::RetractDroppedTooEarly,
        Mutation::LateBitCleared,
    ]);
}

/// `RunDroppedBeforeHorizon` is omitted, because the crash test rarely raises all three floors that far. A test in `past`
/// catches it.
#[test]
fn bugs_of_the_past_are_caught() {
    must_be_caught(&[Mutation::PastIgnored, Mutation::TombstoneMovedTooEarly]);
}

#[test]
fn misplaced_tables_and_runs_are_caught() {
    for bug in [Mutation::OutputBecomesNewest, Mutation::AnyRunIngested] {
        mutate(Some(bug));
        let caught = (0..100).any(|seed| !crate::ingest_model::holds(seed));
        mutate(None);
        assert!(caught, "{bug:?}");
    }
}

#[test]
fn a_batch_that_is_published_too_early_is_seen() {
    assert!(half_a_batch_is_seen(BATCHES, || mutate(Some(Mutation::PublishedTooEarly))));
}

#[test]
fn a_recovery_that_loses_writes_is_caught() {
    mutate(Some(Mutation::ReplayForgets));
    let counts = crate::replay::a_late_retract_counts();
    mutate(None);
    assert!(!counts);
}

#[test]
fn hot_objects_that_break_a_rule_are_caught() {
    let rules: [(Mutation, fn() -> bool); 8] = [
        (Mutation::ObjectOutlivesWrite, objects::a_write_is_seen),
        (Mutation::ObjectOutlivesClear, objects::a_clear_is_seen),
        (Mutation::ObjectOutlivesArrival, objects::ingested_files_are_seen),
        (Mutation::ObjectOutlivesTree, objects::a_dropped_tree_is_empty),
        (Mutation::ObjectAfterPoison, objects::a_poisoned_log_hides_an_unacknowledged_retract),
        (Mutation::ReplacedBeforeAcknowledgement, objects::a_poisoned_log_hides_unacknowledged_writes),
        (Mutation::DirtyDoesNotPinLog, objects::a_dirty_entry_survives_the_flushes_of_other_trees),
        (Mutation::ObjectForAnyView, objects::older_views_are_unchanged),
    ];
    for (bug, holds) in rules {
        mutate(Some(bug));
        let held = holds();
        mutate(None);
        assert!(!held, "{bug:?} was not caught");
    }
}

#[test]
fn lost_dirty_entries_are_caught() {
    for bug in [
        Mutation::LookupWithoutWriteBack,
        Mutation::ScanWithoutWriteBack,
        Mutation::ReplacedUnderSnapshot,
        Mutation::SupersededWithoutFloor,
    ] {
        mutate(Some(bug));
        let caught = (0..100).any(|seed| !crate::objects_model::holds(seed));
        mutate(None);
        assert!(caught, "{bug:?}");
    }
}

#[test]
fn objects_that_are_added_during_a_write_are_caught() {
    for bug in [Mutation::AdmittedAfterWrite, Mutation::AdmittedBeforePublication] {
        mutate(Some(bug));
        let outcome = crate::objects_threads::explore_schedules(1000);
        mutate(None);
        assert!(outcome.is_err(), "{bug:?}");
    }
}
