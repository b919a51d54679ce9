use super::*;
use crate::anti_entropy::{RepairMode, RepairStep, ShardRepair};
use kvorum_catalog::Mode;
use kvorum_catalog::keys::store_settings;
use kvorum_engine::fs::sim::SimFs;
use kvorum_engine::{Parts, SystemClock, TreeSettings};
use std::sync::Arc;

const ONE: StoreId = StoreId(1);
const TWO: StoreId = StoreId(2);

fn replica(me: StoreId) -> LeaderlessReplica {
    let mut settings = store_settings();
    (settings.memory_bytes, settings.background_threads) = (64 << 20, false);
    let parts = Parts::new(Arc::new(SimFs::new(me.0)), Arc::new(SystemClock::new()));
    let store = Store::open("/store", settings, parts).unwrap();
    let trees = vec![store.tree("t", TreeSettings::newest_only()).unwrap()];
    let replica = LeaderlessReplica::new(me, NamespaceId::new(16, Mode::Available, 1), store, trees);
    set_placement(&replica, &placement(), &[], false);
    replica
}

/// Switches the replica to the set of nodes in `placement`. Unless `others` is empty, the replica must then
/// be rebuilt from those nodes.
fn set_placement(replica: &LeaderlessReplica, placement: &Placement, others: &[StoreId], is_stale: bool) {
    let sources = Sources { others: others.to_vec(), removed: 0 };
    replica.set_placement(
        placement,
        StartState { is_incomplete: !others.is_empty(), is_stale },
        &sources,
        crate::roster::Roster::default(),
    );
}

fn placement() -> Placement {
    Placement::of([(ONE, "a"), (TWO, "b")])
}

/// Returns a key whose first replica is `store`.
fn key_of(store: StoreId) -> Bytes {
    let mut keys = (0..).map(|number| Bytes::from(format!("key{number}")));
    keys.find(|key| placement().rank(slot(key), store) == Some(0)).unwrap()
}

fn entry(version: u64, value: Option<&'static str>, from: u8) -> Entry {
    Entry { version, value: value.map(Bytes::from), expires_at: None, from, shadow: false, base: None }
}

fn write(replica: &LeaderlessReplica, key: &Bytes, entry: &Entry) -> (u64, u8) {
    let ask = ReplicaRequest::Write { key: key.clone(), entry: entry.clone(), reason: WriteReason::Repair };
    match replica.handle(TWO, &ask, &placement(), u64::MAX).unwrap() {
        (ReplicaResponse::Stored { newer, wider }, _) => (newer, wider),
        other => panic!("{other:?}"),
    }
}

fn ask(replica: &LeaderlessReplica, ask: &ReplicaRequest) -> ReplicaResponse {
    replica.handle(TWO, ask, &placement(), u64::MAX).unwrap().0
}

#[test]
fn the_highest_version_wins_in_any_arrival_order() {
    let (replica, key) = (replica(ONE), key_of(ONE));
    assert_eq!(
        ask(&replica, &ReplicaRequest::Read { key: key.clone(), ack: 1, from: 1 }),
        ReplicaResponse::Found(None)
    );
    assert_eq!(write(&replica, &key, &entry(5, Some("five"), 1)), (0, 0));
    assert_eq!(write(&replica, &key, &entry(3, Some("three"), 1)), (5, 0));
    assert_eq!(write(&replica, &key, &entry(5, Some("five"), 1)), (0, 0), "once more is no harm");
    assert_eq!(replica.entry(&key).unwrap(), Some(entry(5, Some("five"), 1)));
    write(&replica, &key, &entry(7, None, 1));
    assert_eq!(
        ask(&replica, &ReplicaRequest::Read { key, ack: 1, from: 1 }),
        ReplicaResponse::Found(Some(entry(7, None, 1)))
    );
}

#[test]
fn a_replica_beyond_from_stores_no_copy_and_removes_an_older_one() {
    let (replica, key) = (replica(ONE), key_of(TWO));
    write(&replica, &key, &entry(1, Some("not here"), 1));
    assert_eq!(replica.entry(&key).unwrap(), None);
    write(&replica, &key, &entry(2, Some("here"), 2));
    assert_eq!(
        write(&replica, &key, &entry(3, Some("not here"), 1)),
        (0, 2),
        "and says that there were more copies"
    );
    let shadow = Entry { shadow: true, ..entry(3, None, 1) };
    assert_eq!(replica.entry(&key).unwrap(), Some(shadow));
    assert_eq!(replica.digests(0, ONE, &placement()).unwrap(), [], "what it remembers is no copy");
    // With two copies this replica must store the entry, which replaces the removal marker of the same
    // version.
    write(&replica, &key, &entry(3, Some("here now"), 2));
    assert_eq!(replica.entry(&key).unwrap(), Some(entry(3, Some("here now"), 2)));
}

#[test]
fn a_shadow_replaces_older_copies_and_yields_to_its_own_entry() {
    // This replica missed the newest write. It first gets that write's shadow (the marker of a removed copy),
    // as from a node that stores no copy, and then the entry itself.
    let (second, key) = (replica(ONE), key_of(ONE));
    write(&second, &key, &entry(2, Some("old"), 2));
    let shadow = Entry { shadow: true, ..entry(3, None, 2) };
    write(&second, &key, &shadow);
    assert_eq!(second.entry(&key).unwrap(), Some(shadow));
    write(&second, &key, &entry(3, Some("new"), 2));
    assert_eq!(second.entry(&key).unwrap(), Some(entry(3, Some("new"), 2)));
}

/// Regression test: `cluster verify` compared tombstones, which each replica purges at its own time.
#[test]
fn the_live_digests_do_not_depend_on_how_far_a_replica_has_purged() {
    let key = key_of(ONE);
    let live = |replica: &LeaderlessReplica| {
        let request = ReplicaRequest::LiveDigests { index: 0, peer: ONE, now_ms: 100 };
        replica.handle(TWO, &request, &placement(), u64::MAX).unwrap().0
    };
    let expired = Entry { expires_at: Some(100), ..entry(9, Some("expired"), 1) };

    for last in [entry(9, None, 1), expired] {
        let [purged, unpurged] = [replica(ONE), replica(ONE)];
        write(&purged, &key, &entry(9, None, 1));
        purged.set_tombstone_floor(9).unwrap();

        write(&unpurged, &key, &entry(4, Some("old"), 1));
        assert_ne!(live(&purged), live(&unpurged), "a missed deletion is a difference");

        write(&unpurged, &key, &last);
        assert_eq!(live(&purged), live(&unpurged));
        assert_ne!(unpurged.digests(0, ONE, &placement()).unwrap(), [], "repair still compares the entry");
    }
}

#[test]
fn a_purged_tombstone_does_not_bring_back_the_value() {
    let (replica, key) = (replica(ONE), key_of(ONE));
    write(&replica, &key, &entry(4, Some("old"), 1));
    write(&replica, &key, &entry(9, None, 1));
    let digests = || replica.digests(0, ONE, &placement()).unwrap();
    assert_eq!(digests().len(), 1);
    replica.set_tombstone_floor(9).unwrap();
    assert_eq!(digests(), [], "what may be purged is not compared");
    replica.store.flush().unwrap();
    replica.store.compact().unwrap();
    assert_eq!(replica.entry(&key).unwrap(), None, "the tombstone is gone");
    // A stale replica sends the old value again.
    assert_eq!(write(&replica, &key, &entry(4, Some("old"), 1)), (5, 0));
    assert_eq!(replica.entry(&key).unwrap(), None);
}

/// Regression test: after a clock had been ahead, only the versions of values were corrected. A tombstone
/// kept its future version and won over all later writes.
#[test]
fn a_deletion_by_a_clock_that_was_ahead_is_moved_back() {
    let (replica, key) = (replica(ONE), key_of(ONE));
    write(&replica, &key, &entry(1_005, None, 1));
    replica.restamp(VersionShift { above: 100, back: 1_000 }).unwrap();
    assert_eq!(replica.entry(&key).unwrap(), Some(entry(5, None, 1)));
    write(&replica, &key, &entry(6, Some("later"), 1));
    assert_eq!(replica.entry(&key).unwrap(), Some(entry(6, Some("later"), 1)));
}

/// Regression test: an entry that a repair stored just after a correction kept its future version for good, because
/// nothing showed that another correction was needed.
#[test]
fn a_repair_after_a_correction_is_noticed() {
    let (replica, key) = (replica(ONE), key_of(ONE));
    replica.restamp(VersionShift { above: 100, back: 1_000 }).unwrap();
    let ask =
        ReplicaRequest::Write { key, entry: entry(1_005, Some("late"), 1), reason: WriteReason::Repair };
    replica.handle(TWO, &ask, &placement(), 2_000).unwrap();
    assert_eq!([(); 2].map(|()| replica.take_highest_written()), [1_005, 0]);
}

/// Regression test: correcting the newest version of a key uncovered an older one, which was still in the future.
#[test]
fn all_versions_of_a_key_are_moved_back() {
    let (replica, key) = (replica(ONE), key_of(ONE));
    for (version, value) in [(1_003, "first"), (1_004, "second"), (1_005, "third")] {
        write(&replica, &key, &entry(version, Some(value), 1));
    }
    replica.restamp(VersionShift { above: 100, back: 1_000 }).unwrap();
    assert_eq!(replica.entry(&key).unwrap(), Some(entry(5, Some("third"), 1)));
}

/// Regression test: a write or deletion was moved back below an older version that needed no correction, which undid it.
#[test]
fn a_corrected_version_stays_above_the_earlier_versions_of_its_key() {
    for value in [Some("second"), None] {
        let replica = replica(ONE);
        let key = key_of(ONE);
        write(&replica, &key, &entry(90, Some("first"), 1));
        write(&replica, &key, &entry(1_005, value, 1));

        assert_eq!(replica.restamp(VersionShift { above: 100, back: 1_000 }).unwrap(), 91);
        assert_eq!(replica.entry(&key).unwrap(), Some(entry(91, value, 1)));
    }
}

#[test]
fn corrected_siblings_stay_above_the_version_that_their_writers_have_read() {
    let replica = replica(ONE);
    let key = key_of(ONE);
    replica.set_keeps_siblings(true);
    for (version, value) in [(1_004, "loser"), (1_005, "winner")] {
        write(&replica, &key, &Entry { base: Some(90), ..entry(version, Some(value), 1) });
    }

    replica.restamp(VersionShift { above: 100, back: 1_000 }).unwrap();
    assert_eq!(versions_with_siblings(&replica, &key), [92, 91]);
}

/// Returns a replica that keeps siblings, and a key with two concurrent writes from a clock that was ahead.
fn conflict_in_the_future() -> (LeaderlessReplica, Bytes) {
    let (replica, key) = (replica(ONE), key_of(ONE));
    replica.set_keeps_siblings(true);
    for (version, value) in [(1_004, "loser"), (1_005, "winner")] {
        write(&replica, &key, &Entry { base: Some(1_002), ..entry(version, Some(value), 1) });
    }
    (replica, key)
}

/// Returns the versions of a key's entry and of its siblings.
fn versions_with_siblings(replica: &LeaderlessReplica, key: &Bytes) -> Vec<u64> {
    match ask(replica, &ReplicaRequest::Siblings { key: key.clone(), ack: 1, from: 1 }) {
        ReplicaResponse::Fetched(entries) => entries.iter().map(|(_, entry)| entry.version).collect(),
        other => panic!("{other:?}"),
    }
}

/// Regression test: the siblings kept their future versions, so they took the place of the winner and no write
/// resolved them.
#[test]
fn siblings_are_moved_back_with_their_winner() {
    let (replica, key) = conflict_in_the_future();
    replica.restamp(VersionShift { above: 100, back: 1_000 }).unwrap();
    assert_eq!(versions_with_siblings(&replica, &key), [5, 4]);
    assert_eq!(replica.entry(&key).unwrap().unwrap().base, Some(2));

    write(&replica, &key, &Entry { base: Some(5), ..entry(6, Some("resolved"), 1) });
    assert_eq!(versions_with_siblings(&replica, &key), [6]);
}

/// Regression test: the write replaced only the newest entry, which uncovered an older one from the wrong clock. The
/// record of the siblings still named the former winner.
#[test]
fn a_write_during_a_correction_replaces_the_siblings_from_the_wrong_clock() {
    let (replica, key) = conflict_in_the_future();
    replica.set_wrong_above(100);
    write(&replica, &key, &Entry { base: Some(5), ..entry(6, Some("later"), 1) });
    assert_eq!(versions_with_siblings(&replica, &key), [6]);
    assert_eq!(replica.entry(&key).unwrap().unwrap().base, Some(5));
}

#[test]
fn clocks_too_far_ahead_are_refused() {
    let (replica, key) = (replica(ONE), key_of(ONE));
    let ask = ReplicaRequest::Write {
        key: key.clone(),
        entry: entry(11, Some("x"), 1),
        reason: WriteReason::Repair,
    };
    let refused = replica.handle(TWO, &ask, &placement(), 10);
    assert!(matches!(refused, Err(Refusal::Ahead { version: 11 })));
    assert_eq!(replica.entry(&key).unwrap(), None);
}

#[test]
fn a_replica_that_is_being_rebuilt_accepts_writes_and_answers_no_reads() {
    let (replica, key) = (replica(ONE), key_of(ONE));
    set_placement(&replica, &placement(), &[TWO], false);
    write(&replica, &key, &entry(1, Some("x"), 1));
    let read = ReplicaRequest::Read { key, ack: 1, from: 1 };
    assert!(matches!(replica.handle(TWO, &read, &placement(), 10), Err(Refusal::Rebuilding)));
    replica.streamed(TWO, true);
    assert_eq!(ask(&replica, &read), ReplicaResponse::Found(Some(entry(1, Some("x"), 1))));
}

#[test]
fn equal_content_has_equal_digests() {
    let (one, two) = (replica(ONE), replica(TWO));
    let (shared, local) = (key_of(ONE), key_of(TWO));
    for replica in [&one, &two] {
        write(replica, &shared, &entry(5, Some("x"), 2));
    }
    // Only the second node stores this key, so it is excluded from the shared digests.
    write(&two, &local, &entry(6, Some("y"), 1));
    let digests = |of: &LeaderlessReplica, with| of.digests(0, with, &placement()).unwrap();
    assert_eq!(digests(&one, TWO), digests(&two, ONE));
    write(&two, &shared, &entry(7, None, 2));
    assert_ne!(digests(&one, TWO), digests(&two, ONE));
    let (mut repair, _) = ShardRepair::begin(TWO, 0);
    let mut answer = ReplicaResponse::Digests(digests(&two, ONE));
    let done = loop {
        match repair.step(answer, &one, &placement(), u64::MAX).unwrap() {
            RepairStep::Send(ask) => {
                answer = two.handle(ONE, &ask, &placement(), u64::MAX).unwrap().0;
            }
            done => break done,
        }
    };
    assert_eq!(done, RepairStep::Done { slots: 1, moved: 1, refused: 0 });
    assert_eq!(digests(&one, TWO), digests(&two, ONE));
}

#[test]
fn long_key_lists_and_large_entries_are_repaired_in_pages() {
    let (one, two) = (replica(ONE), replica(TWO));
    let many = LISTED_MAX as u64 * 2 + 100;
    for number in 0..many {
        // Either side has entries that the other lacks, and some that are newer there.
        let key = Bytes::from(format!("{{k}}{number:05}"));
        for (replica, share) in [(&one, 2), (&two, 3)] {
            if number.is_multiple_of(share) {
                write(replica, &key, &entry(number + share, Some("value"), 2));
            }
        }
    }
    let large: &'static str = Box::leak("x".repeat(300 << 10).into_boxed_str());
    for number in 0..8 {
        write(&two, &Bytes::from(format!("{{k}}large{number}")), &entry(1, Some(large), 2));
    }
    let (mut repair, ask) = ShardRepair::begin(TWO, 0);
    let mut answer = two.handle(ONE, &ask, &placement(), u64::MAX).unwrap().0;
    while let RepairStep::Send(ask) = repair.step(answer, &one, &placement(), u64::MAX).unwrap() {
        answer = two.handle(ONE, &ask, &placement(), u64::MAX).unwrap().0;
    }
    assert_eq!(one.digests(0, TWO, &placement()).unwrap(), two.digests(0, ONE, &placement()).unwrap());
    for number in 0..many {
        let key = format!("{{k}}{number:05}");
        assert_eq!(one.entry(key.as_bytes()).unwrap(), two.entry(key.as_bytes()).unwrap(), "{key}");
    }
    assert!(one.entry(b"{k}large7").unwrap().is_some());
}

/// Runs a repair between `me` and `peer` to completion.
fn repair(me: &LeaderlessReplica, peer: &LeaderlessReplica, begun: (ShardRepair, ReplicaRequest)) {
    let (mut repair, mut ask) = begun;
    loop {
        let answer = peer.handle(me.store_id(), &ask, &placement(), u64::MAX).unwrap().0;
        match repair.step(answer, me, &placement(), u64::MAX).unwrap() {
            RepairStep::Send(next) => ask = next,
            RepairStep::Done { .. } => return,
        }
    }
}

#[test]
fn a_stale_replica_drops_what_was_deleted() {
    let (suspended, running) = (replica(ONE), replica(TWO));
    let keys = ["deleted", "kept", "missed", "newer"].map(Bytes::from);
    for replica in [&suspended, &running] {
        write(replica, &keys[0], &entry(5, Some("old"), 2));
        write(replica, &keys[1], &entry(6, Some("old"), 2));
    }
    // While one node is suspended, the other deletes a key, writes another and purges the tombstone. The
    // suspended node also has a recent entry that the other lacks.
    write(&running, &keys[0], &entry(8, None, 2));
    write(&running, &keys[2], &entry(9, Some("new"), 2));
    write(&suspended, &keys[3], &entry(25, Some("late"), 2));
    running.set_tombstone_floor(20).unwrap();
    set_placement(&suspended, &placement(), &[TWO], true);
    let refused = |ask: ReplicaRequest| {
        matches!(suspended.handle(TWO, &ask, &placement(), u64::MAX), Err(Refusal::Rebuilding))
    };
    assert!(
        refused(ReplicaRequest::Digests { index: 0 })
            && refused(ReplicaRequest::Read { key: keys[0].clone(), ack: 1, from: 1 })
    );
    let mode = RepairMode { deleted_upto: 20, accepts_old_entries: true, ..RepairMode::default() };
    repair(&suspended, &running, ShardRepair::for_rebuild(TWO, 0, mode));
    suspended.streamed(TWO, true);
    assert!(suspended.is_complete() && !suspended.is_stale());
    for replica in [&suspended, &running] {
        let value = |key: &Bytes| replica.entry(key).unwrap().and_then(|entry| entry.value);
        assert_eq!(
            keys.each_ref().map(value),
            [None, Some("old".into()), Some("new".into()), Some("late".into())]
        );
    }
    // The two replicas now have equal digests, so anti-entropy has nothing left to copy.
    assert_eq!(
        suspended.digests(0, TWO, &placement()).unwrap(),
        running.digests(0, ONE, &placement()).unwrap()
    );
}

/// Regression test: a restarted node reported that it had not purged any tombstones, so a node that was
/// rebuilding from it kept deleted values.
#[test]
fn purged_tombstones_stay_purged() {
    let before = replica(ONE);
    before.set_tombstone_floor(20).unwrap();
    let LeaderlessReplica { namespace, store, trees, .. } = before;
    let again = LeaderlessReplica::new(ONE, namespace, store, trees);
    set_placement(&again, &placement(), &[], false);
    let (answer, _) = again.handle(TWO, &ReplicaRequest::Status, &placement(), u64::MAX).unwrap();
    assert!(matches!(answer, ReplicaResponse::Status(status) if status.floor == 20));
}

#[test]
fn misplaced_entries_are_found_and_removed() {
    let replica = replica(ONE);
    let (local, others) = (key_of(ONE), key_of(TWO));
    write(&replica, &local, &entry(5, Some("mine"), 1));
    // Store an entry while this is the only node.
    let alone = Placement::of([(ONE, "a")]);
    set_placement(&replica, &alone, &[], false);
    let ask = ReplicaRequest::Write {
        key: others.clone(),
        entry: entry(6, Some("theirs"), 1),
        reason: WriteReason::Client { ack: 1 },
    };
    replica.handle(ONE, &ask, &alone, u64::MAX).unwrap();
    // After another node has joined, requests that use the old placement (the assignment of keys to nodes)
    // are refused.
    set_placement(&replica, &placement(), &[], false);
    let refused = |placement: &Placement| replica.handle(ONE, &ask, placement, u64::MAX);
    assert!(matches!(refused(&alone), Err(Refusal::PlacementMismatch)));
    assert!(matches!(replica.handle_cached(&ask, &alone, u64::MAX), Some(Err(Refusal::PlacementMismatch))));
    assert_eq!(replica.misplaced(0, &alone, None).unwrap(), []);
    assert_eq!(replica.misplaced(0, &placement(), None).unwrap(), [(others.clone(), 6)]);
    let theirs = replica.entry(&others).unwrap().unwrap();
    replica.remove_copy(&others, &theirs).unwrap();
    assert_eq!(replica.misplaced(0, &placement(), None).unwrap(), []);
    assert_eq!(replica.entry(&others).unwrap().map(|entry| (entry.value, entry.shadow)), Some((None, true)));
}

/// Regression test: the cached digests outlived a write that changed only the siblings, so anti-entropy and
/// `cluster verify` compared an earlier state.
#[test]
fn a_new_sibling_changes_the_digests() {
    let replica = replica(ONE);
    let key = key_of(ONE);
    replica.set_keeps_siblings(true);
    write(&replica, &key, &Entry { base: Some(2), ..entry(5, Some("winner"), 1) });
    let before = replica.digests(0, ONE, &placement()).unwrap();

    write(&replica, &key, &Entry { base: Some(2), ..entry(4, Some("loser"), 1) });
    assert_ne!(replica.digests(0, ONE, &placement()).unwrap(), before);
}

/// Regression test: the cached digests did not cover the siblings if they had been computed under the other setting.
#[test]
fn the_digests_cover_the_siblings_only_while_the_namespace_keeps_them() {
    let (replica, _) = conflict_in_the_future();
    let digests = |keeps_siblings| {
        replica.set_keeps_siblings(keeps_siblings);
        replica.digests(0, ONE, &placement()).unwrap()
    };

    let without = digests(false);
    assert_ne!(digests(true), without);
    assert_eq!(digests(false), without);
}

/// Regression test: the record of a key's siblings outlived the key, so a namespace grew with every key that it had ever
/// had, and reached its `max-size` while it was empty.
#[test]
fn the_record_of_the_siblings_ends_with_its_key() {
    const EXPIRY_MS: u64 = 1_800_000_000_000;
    let replica = replica(ONE);
    let key = key_of(ONE);
    replica.set_keeps_siblings(true);
    let tree = &replica.trees[0];
    let record_expiry = || tree.get(&sibling_key(&key), &View::newest()).unwrap().unwrap().expires_at;
    let version_at = |unix_ms| kvorum_catalog::clock::HybridClock::new(0, 0).floor(unix_ms);

    let expiring = Entry { base: Some(1), expires_at: Some(EXPIRY_MS), ..entry(5, Some("winner"), 1) };
    write(&replica, &key, &expiring);
    write(&replica, &key, &Entry { base: Some(1), ..entry(4, Some("loser"), 1) });
    assert_eq!(record_expiry(), Some(EXPIRY_MS));

    write(&replica, &key, &Entry { base: Some(5), ..entry(6, Some("lasting"), 1) });
    assert_eq!(record_expiry(), None);

    write(&replica, &key, &Entry { base: Some(6), ..entry(version_at(EXPIRY_MS), None, 1) });
    assert_eq!(record_expiry(), Some(EXPIRY_MS));
}

/// Regression test: the record is purged later than the key's tombstone, and a write in between took over its siblings.
#[test]
fn a_key_that_was_purged_has_no_siblings_when_it_is_written_again() {
    let replica = replica(ONE);
    let key = key_of(ONE);
    replica.set_keeps_siblings(true);
    write(&replica, &key, &Entry { base: Some(1), ..entry(5, None, 1) });
    write(&replica, &key, &Entry { base: Some(1), ..entry(4, Some("loser"), 1) });

    // Another replica with only the record is in the state that the purge of the tombstone leaves.
    let record = replica.trees[0].get(&sibling_key(&key), &View::newest()).unwrap().unwrap();
    let purged = self::replica(ONE);
    purged.set_keeps_siblings(true);
    let mut batch = Batch::new();
    batch.put(&purged.trees[0], &sibling_key(&key), record.version, &record.value, Attributes::default());
    drop(purged.store.write(&batch, Durability::Written).unwrap());

    write(&purged, &key, &Entry { base: Some(0), ..entry(9, Some("new"), 1) });
    assert_eq!(versions_with_siblings(&purged, &key), [9]);
}

/// Regression test: with `conflicts newest`, no write touched the records, so those from before stayed for ever.
#[test]
fn a_deletion_removes_the_siblings_after_the_namespace_has_stopped_keeping_them() {
    let replica = replica(ONE);
    let key = key_of(ONE);
    replica.set_keeps_siblings(true);
    write(&replica, &key, &Entry { base: Some(1), ..entry(5, Some("value"), 1) });
    replica.set_keeps_siblings(false);

    let deletion = entry(6, None, 1);
    let request =
        ReplicaRequest::Write { key: key.clone(), entry: deletion.clone(), reason: WriteReason::Repair };
    assert!(replica.handle_cached(&request, &placement(), u64::MAX).is_none());
    write(&replica, &key, &deletion);
    let record = replica.trees[0].get(&sibling_key(&key), &View::newest()).unwrap();
    assert!(record.is_none_or(|record| record.value.is_empty()));
}

/// Regression test: an entry that had arrived without its base kept the assumed one for ever, so its replica refused the
/// siblings that the others had.
#[test]
fn a_base_that_arrives_later_replaces_the_assumed_one() {
    let replica = replica(ONE);
    let key = key_of(ONE);
    replica.set_keeps_siblings(true);
    write(&replica, &key, &entry(5, Some("winner"), 1));

    for (version, value) in [(5, "winner"), (4, "loser")] {
        write(&replica, &key, &Entry { base: Some(2), ..entry(version, Some(value), 1) });
    }
    assert_eq!(versions_with_siblings(&replica, &key), [5, 4]);
}
