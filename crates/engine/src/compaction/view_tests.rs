//! Randomized tests that compaction does not change what any reader sees, at any version or snapshot. Results
//! are compared with a reference model.

use super::view_world::{Action, KEYS, PURGE, VERSIONS, World, action, key_of};
use crate::types::Kind;
use proptest::prelude::*;

fn play(newest_only: bool, actions: &[Action]) -> World {
    let mut world = World::new(newest_only);
    for action in actions {
        world.act(action);
        if matches!(action, Action::Compact { .. } | Action::Seal | Action::DropRuns) {
            world.check();
        }
    }
    world.check();
    world
}

/// Applies the actions and compacts to completion, then checks that only the newest value of each key is
/// left.
fn settle(newest_only: bool, actions: &[Action]) {
    let mut world = play(newest_only, actions);
    world.snapshots.clear();
    for last in [
        Action::Floor(VERSIONS),
        Action::TombstoneFloor(VERSIONS),
        Action::ExpiryFloor(world.expired_by),
        Action::Seal,
        Action::DropRuns,
        Action::Compact { from: 0, count: 99 },
    ] {
        world.act(&last);
    }
    // Several compactions are needed: first the entries under a clear (a tombstone for the whole tree) are
    // dropped, then the clear itself, and then the entries of the clear's batch lose their sequence numbers.
    world.act(&Action::Compact { from: 0, count: 99 });
    world.act(&Action::Compact { from: 0, count: 99 });
    world.act(&Action::DropRuns);
    world.check();
    assert!(world.past.is_empty(), "{:#?}", world.past);
    let [source] = &world.sources[..] else { panic!("one source: {:#?}", world.sources) };
    assert!(source.clears.is_empty(), "{:#?}", source.clears);
    assert!(source.data.len() <= usize::from(KEYS));
    for entry in &source.data {
        assert_eq!((entry.kind, entry.late, entry.sequence), (Kind::Value, false, 0));
        let below = (0..KEYS).find(|key| key_of(*key) == entry.key).map_or(0, |key| world.garbage_below(key));
        assert!(entry.version >= below, "garbage is left: {entry:?} of {:?}", world.acting);
        assert!(!entry.key.starts_with(&[PURGE.marker]), "a marker is left: {entry:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn compaction_does_not_change_what_any_view_sees(newest_only: bool, actions in proptest::collection::vec(action(), 1..60)) {
        play(newest_only, &actions);
    }

    #[test]
    fn without_snapshots_only_the_newest_values_stay(newest_only: bool, actions in proptest::collection::vec(action(), 1..60)) {
        settle(newest_only, &actions);
    }
}

/// Checks that the randomized comparison with the reference model detects bugs that are injected into the
/// compaction filter.
#[cfg(feature = "mutations")]
#[test]
fn mutations_are_caught() {
    use crate::mutations::{Mutation, mutate};
    use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};
    let bugs = [
        Mutation::TombstoneDroppedTooEarly,
        Mutation::RetractDroppedTooEarly,
        Mutation::LateBitCleared,
        Mutation::PurgeAboveFloor,
        Mutation::PurgeUnseen,
        Mutation::PurgeTakenBack,
        Mutation::PurgeAtItsVersion,
        Mutation::PurgeTableInPart,
        Mutation::PurgeTableWithNewer,
        Mutation::PurgeMarkerUnknownElsewhere,
        Mutation::PurgeMarkerBeforeMemtables,
        Mutation::PurgeMarkerBeforeTables,
        Mutation::PurgeOverstated,
        Mutation::TombstoneMovedTooEarly,
        Mutation::MovedUnseen,
        Mutation::MovedInPart,
        Mutation::TombstoneDroppedBeforePast,
    ];
    let caught = kvorum_testkit::sampled(4, bugs).map(|bug| {
        let config = ProptestConfig {
            cases: 2000,
            failure_persistence: None,
            max_shrink_iters: 0,
            ..ProptestConfig::default()
        };
        let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
        let strategy = (any::<bool>(), proptest::collection::vec(action(), 1..60));
        mutate(Some(bug));
        let played = TestRunner::new_with_rng(config, rng).run(&strategy, |(newest_only, actions)| {
            settle(newest_only, &actions);
            Ok(())
        });
        (bug, played.is_err())
    });
    let caught: Vec<_> = caught.collect();
    mutate(None);
    assert!(caught.iter().all(|(_, caught)| *caught), "not caught: {caught:?}");
}
