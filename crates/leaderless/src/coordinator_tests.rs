use super::*;

const SLOT: u16 = 77;

fn placement(nodes: u64) -> Placement {
    let names = ["a", "b", "c", "d", "e"];
    Placement::of((1..=nodes).map(StoreId).zip(names))
}

fn entry(version: u64, from: u8) -> Entry {
    Entry {
        version,
        value: Some(Bytes::from_static(b"v")),
        expires_at: None,
        from,
        shadow: false,
        base: None,
    }
}

fn write(from: u8, ack: u8) -> (Coordinator, Vec<CoordinatorAction>, Vec<StoreId>) {
    let (coordinator, steps) =
        Coordinator::begin("k".into(), SLOT, Operation::Write(entry(10, from)), ack, None, &placement(5));
    (coordinator, steps, placement(5).preference_list(SLOT))
}

fn read(from: u8, ack: u8) -> (Coordinator, Vec<StoreId>) {
    let (coordinator, steps) =
        Coordinator::begin("k".into(), SLOT, Operation::Read { from }, ack, None, &placement(5));
    assert_eq!(steps.len(), usize::from(from));
    (coordinator, placement(5).preference_list(SLOT))
}

const STORED: ReplicaResponse = ReplicaResponse::Stored { newer: 0, wider: 0 };

fn done(steps: &[CoordinatorAction]) -> Option<&Outcome> {
    steps
        .iter()
        .find_map(|step| if let CoordinatorAction::Done(outcome) = step { Some(outcome) } else { None })
}

#[test]
fn all_replicas_are_contacted_in_parallel_and_the_fastest_form_the_quorum() {
    let (mut write, steps, placement) = write(3, 2);
    let asked: Vec<_> = steps
        .iter()
        .map(|step| match step {
            CoordinatorAction::Send(store, ReplicaRequest::Write { .. }) => *store,
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(asked, placement[..3]);
    // The last replica in the preference list responds first.
    assert_eq!(write.step(CoordinatorEvent::Answered(placement[2], STORED)), []);
    assert_eq!(write.step(CoordinatorEvent::Answered(placement[2], STORED)), [], "twice from one is once");
    let steps = write.step(CoordinatorEvent::Answered(placement[0], STORED));
    assert_eq!(steps, [CoordinatorAction::Done(Outcome::Written { newer: None })]);
    assert_eq!(write.step(CoordinatorEvent::Answered(placement[1], STORED)), []);
    assert!(write.is_over());
}

#[test]
fn a_missed_write_is_hinted_and_hints_do_not_count_towards_the_quorum() {
    let (mut write, _, placement) = write(3, 2);
    assert_eq!(write.step(CoordinatorEvent::Failed(placement[0])), []);
    write.step(CoordinatorEvent::Answered(placement[1], STORED));
    let steps = write.step(CoordinatorEvent::Deadline);
    assert_eq!(
        steps,
        [
            CoordinatorAction::Done(Outcome::TooFew { at_most: 1 }),
            CoordinatorAction::Hint(placement[0], entry(10, 3)),
            CoordinatorAction::Hint(placement[2], entry(10, 3))
        ]
    );
    assert_eq!(write.step(CoordinatorEvent::Answered(placement[2], STORED)), [], "too late");
}

#[test]
fn a_write_fails_as_soon_as_a_quorum_is_impossible() {
    for (from, ack) in [(1, 1), (2, 1), (2, 2), (3, 1), (3, 2), (3, 3)] {
        let (mut write, _, placement) = write(from, ack);
        for failed in 1..=from {
            let steps = write.step(CoordinatorEvent::Failed(placement[usize::from(failed) - 1]));
            let expected = (from - failed + 1 == ack).then_some(Outcome::TooFew { at_most: ack - 1 });
            assert_eq!(done(&steps), expected.as_ref(), "{ack} of {from} after {failed}");
        }
        assert!(write.is_over());
    }
}

#[test]
fn a_write_with_a_smaller_from_also_replaces_the_extra_copies() {
    let (mut write, _, placement) = write(1, 1);
    let steps =
        write.step(CoordinatorEvent::Answered(placement[0], ReplicaResponse::Stored { newer: 0, wider: 3 }));
    let asked: Vec<_> = steps
        .iter()
        .filter_map(|step| if let CoordinatorAction::Send(store, _) = step { Some(*store) } else { None })
        .collect();
    assert_eq!(asked, placement[1..3]);
    assert_eq!(done(&steps), Some(&Outcome::Written { newer: None }), "they are not waited for");
    assert!(!write.is_over());
    write.step(CoordinatorEvent::Answered(placement[1], STORED));
    assert_eq!(
        write.step(CoordinatorEvent::Failed(placement[2])),
        [CoordinatorAction::Hint(placement[2], entry(10, 1))]
    );
}

#[test]
fn a_superseded_write_returns_the_newer_version() {
    let (mut write, _, placement) = write(2, 2);
    write.step(CoordinatorEvent::Answered(placement[0], ReplicaResponse::Stored { newer: 12, wider: 0 }));
    let steps = write.step(CoordinatorEvent::Answered(placement[1], STORED));
    assert_eq!(steps, [CoordinatorAction::Done(Outcome::Written { newer: Some(12) })]);
}

#[test]
fn the_newest_entry_wins_and_stale_replicas_are_repaired() {
    let (mut read, placement) = read(3, 2);
    assert_eq!(read.step(CoordinatorEvent::Answered(placement[0], ReplicaResponse::Found(None))), []);
    let newest = entry(10, 3);
    let steps =
        read.step(CoordinatorEvent::Answered(placement[1], ReplicaResponse::Found(Some(newest.clone()))));
    assert_eq!(steps, [CoordinatorAction::Done(Outcome::Read(Some(newest.clone())))]);
    let steps =
        read.step(CoordinatorEvent::Answered(placement[2], ReplicaResponse::Found(Some(entry(9, 3)))));
    assert_eq!(
        steps,
        [
            CoordinatorAction::Repair(placement[0], newest.clone()),
            CoordinatorAction::Repair(placement[2], newest)
        ]
    );
    assert!(read.is_over());
}

#[test]
fn a_newer_tombstone_wins_a_read_and_is_repaired() {
    let (mut read, placement) = read(2, 2);
    let tombstone = Entry { value: None, ..entry(11, 2) };
    read.step(CoordinatorEvent::Answered(placement[0], ReplicaResponse::Found(Some(entry(10, 2)))));
    let steps =
        read.step(CoordinatorEvent::Answered(placement[1], ReplicaResponse::Found(Some(tombstone.clone()))));
    assert_eq!(
        steps,
        [
            CoordinatorAction::Done(Outcome::Read(Some(tombstone.clone()))),
            CoordinatorAction::Repair(placement[0], tombstone)
        ]
    );
}

#[test]
fn read_repair_skips_empty_replicas_beyond_the_entrys_from() {
    let (mut read, placement) = read(3, 3);
    for (index, found) in [Some(entry(10, 1)), None, Some(entry(8, 3))].into_iter().enumerate() {
        let steps = read.step(CoordinatorEvent::Answered(placement[index], ReplicaResponse::Found(found)));
        if index == 2 {
            // The newest entry has a replication factor of 1. So read repair sends nothing to the second
            // replica, which has no copy, but must make the third one remove its old copy.
            let newest = entry(10, 1);
            assert_eq!(
                steps,
                [
                    CoordinatorAction::Done(Outcome::Read(Some(newest.clone()))),
                    CoordinatorAction::Repair(placement[2], newest)
                ]
            );
        }
    }
}

#[test]
fn a_response_of_the_wrong_kind_counts_as_a_failure() {
    let (mut read, placement) = read(1, 1);
    assert_eq!(
        read.step(CoordinatorEvent::Answered(placement[0], STORED)),
        [CoordinatorAction::Done(Outcome::TooFew { at_most: 0 })]
    );
    let (mut write, _, placement) = write(1, 1);
    assert_eq!(
        done(&write.step(CoordinatorEvent::Answered(placement[0], ReplicaResponse::Found(None)))),
        Some(&Outcome::TooFew { at_most: 0 })
    );
}

#[test]
fn a_write_fails_immediately_if_ack_exceeds_the_number_of_nodes() {
    let (coordinator, steps) =
        Coordinator::begin("k".into(), SLOT, Operation::Write(entry(1, 3)), 3, None, &placement(2));
    assert_eq!(done(&steps), Some(&Outcome::TooFew { at_most: 2 }));
    assert!(!coordinator.is_over());
}

#[test]
fn an_entry_wins_over_its_shadow() {
    let (mut read, placement) = read(2, 2);
    let shadow = Entry { value: None, shadow: true, ..entry(10, 2) };
    read.step(CoordinatorEvent::Answered(placement[0], ReplicaResponse::Found(Some(shadow))));
    let steps =
        read.step(CoordinatorEvent::Answered(placement[1], ReplicaResponse::Found(Some(entry(10, 2)))));
    assert_eq!(
        steps,
        [
            CoordinatorAction::Done(Outcome::Read(Some(entry(10, 2)))),
            CoordinatorAction::Repair(placement[0], entry(10, 2))
        ]
    );
}

/// Regression test: after several overwrites of a key, replicas that store no copy had shadows (markers of a
/// removed copy) of different versions. Every read repaired them, at the cost of a sync each time.
#[test]
fn an_older_shadow_beyond_from_needs_no_repair() {
    let (mut read, placement) = read(3, 2);
    let gone = |version, from| Entry { shadow: true, value: None, ..entry(version, from) };
    read.step(CoordinatorEvent::Answered(placement[0], ReplicaResponse::Found(Some(entry(10, 2)))));
    // The newest entry belongs on two replicas, so read repair must update the second replica but not the
    // third.
    read.step(CoordinatorEvent::Answered(placement[1], ReplicaResponse::Found(Some(gone(9, 1)))));
    let steps = read.step(CoordinatorEvent::Answered(placement[2], ReplicaResponse::Found(Some(gone(9, 1)))));
    assert_eq!(steps, [CoordinatorAction::Repair(placement[1], entry(10, 2))]);
}
