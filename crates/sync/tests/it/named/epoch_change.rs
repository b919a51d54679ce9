//! Counterexamples for leader changes: promises, computing the new epoch's initial log, and adopting it.

use kvorum_sync::{
    Config, Digest, Durable, Gather, Input, Membership, Message, OpId, Outcome, Promise, Promised,
    ReplicaState, RoleName, Rule,
};

use super::assert_rule_is_needed;
use crate::group::{Group, config, epoch, item, op, store};

/// Item X is on A and B and is acknowledged. A stops, and C takes over with B as its quorum, so only part of
/// that quorum has X. Then B stops and A returns. Returns whether X survives.
fn interrupted_write_survives(config: &Config) -> bool {
    let mut group = Group::led(config);
    group.cut_off(3);
    let written = group.propose(1, &[]).unwrap();
    group.run();
    assert!(group.member(1).committed.contains(&written));
    group.heal();
    group.crash(1);
    group.nominate(3, 2, &[1, 2, 3]);
    group.settle();
    group.crash(2);
    group.start(1);
    group.nominate(3, 3, &[1, 2, 3]);
    group.settle();
    group.start(2);
    group.nominate(3, 4, &[1, 2, 3]);
    group.settle();
    group.leads(3) && group.lost().is_empty()
}

#[test]
fn outline_loses_interrupted() {
    assert_rule_is_needed(Rule::AdoptInterrupted, interrupted_write_survives);
}

#[test]
fn op_id_reuse_catchup_then_retract() {
    // A member is cut off while it holds an item that is committed elsewhere. It fetches the committed data
    // first and adopts the new epoch afterwards, which must not roll back that item.
    assert_rule_is_needed(Rule::KeepConfirmed, |config| {
        let mut group = Group::led(config);
        group.cut.insert((store(1), store(3)));
        let first = group.propose(1, &[]).unwrap();
        group.run();
        group.heal();
        group.cut_off(2);
        let second = group.propose(1, &[]).unwrap();
        group.run();
        group.settle();
        group.heal();
        group.settle();
        assert!(group.member(1).committed.contains(&first) && group.member(1).committed.contains(&second));
        // Make member 2's disk hold both items above a low applied index, in an older epoch.
        group.crash(2);
        group.member(2).durable = Durable {
            promise: group.members[&store(1)].durable.promise,
            epoch: epoch(1),
            ..Durable::default()
        };
        let tail = [item(first, &[]), item(second, &[])];
        group.member(2).durable.tail.extend(tail.into_iter().map(|item| (item.op, item)));
        group.member(2).tree.extend([first, second]);
        group.nominate(1, 2, &[1, 2, 3]);
        group.settle();
        group.propose(1, &[]).unwrap();
        group.settle();
        group.start(2);
        group.input(1, Input::Peer { store: store(2), reachable: true });
        group.settle();
        group.lost().is_empty()
    });
}

#[test]
fn basis_remade_in_same_epoch() {
    assert_rule_is_needed(Rule::FrozenBasis, |config| {
        let mut group = Group::led(config);
        // Only member 1 has the item. Its log tail arrives after the new epoch's initial log was computed
        // from the other two members, and one of them has adopted that log.
        group.cut_off(1);
        let lonely = group.propose(1, &[]).unwrap();
        group.run();
        group.nominate(2, 2, &[1, 2, 3]);
        while group.replica(3).epoch() != epoch(2) {
            assert!(group.deliver());
        }
        group.network.clear();
        let answer = Promised {
            promise: group.replica(2).promise(),
            epoch: epoch(1),
            applied: group.replica(1).applied(),
            tail: vec![item(lonely, &[])],
            replica_state: ReplicaState::Complete,
        };
        let message = Message::Promised(Box::new(answer));
        group.input(2, Input::Message { from: store(1), message });
        !group.network.iter().any(|(_, _, message)| matches!(message, Message::Adopt(_)))
    });
}

#[test]
fn manager_restart_same_epoch() {
    assert_rule_is_needed(Rule::FreshEpochAfterRestart, |config| {
        let mut group = Group::led(config);
        group.cut_off(1);
        group.nominate(1, 2, &[1, 2, 3]);
        group.crash(1);
        group.start(1);
        group.reported(1);
        group.nominate(1, 2, &[1, 2, 3]);
        group.role(1) != RoleName::Manager && group.reported(1) == ["ask StaleEpoch above e2"]
    });
}

#[test]
fn a_repeated_gather_is_answered_only_for_the_same_promise() {
    assert_rule_is_needed(Rule::PromiseTriple, |config| {
        let mut group = Group::led(config);
        group.nominate(2, 2, &[1, 2, 3]);
        group.run();
        let mut promise = group.replica(3).promise();
        promise.nonce += 7;
        let gather = Gather { promise, membership: Membership::steady(&[store(1), store(2), store(3)]) };
        group.input(3, Input::Message { from: store(2), message: Message::Gather(Box::new(gather)) });
        matches!(group.network.back(), Some((_, _, Message::Refused { .. })))
    });
}

#[test]
fn stale_epoch_takes_commit_index() {
    assert_rule_is_needed(Rule::CommitIndexNeedsEpoch, |config| {
        let mut group = Group::led(config);
        // Only the third member holds the item, and it promised an epoch in which the item is
        // cancelled.
        group.cut.insert((store(1), store(2)));
        group.member(1).syncs = false;
        group.propose(1, &[]).unwrap();
        group.run();
        group.crash(1);
        group.member(1).syncs = true;
        group.heal();
        let gather = Gather {
            promise: Promise { epoch: epoch(2), manager: store(2), nonce: 1 },
            membership: Membership::steady(&[store(1), store(2), store(3)]),
        };
        group.input(3, Input::Message { from: store(2), message: Message::Gather(Box::new(gather)) });
        let commit_index =
            Message::CommitIndex { epoch: epoch(2), commit_index: op(1, 1), digest: Digest(0), head: 0 };
        group.input(3, Input::Message { from: store(2), message: commit_index });
        group.replica(3).applied().op == OpId::ZERO
    });
}

#[test]
fn promise_overtakes_queued_write() {
    // Member 3 has the record of an item queued for its disk. When a leader-elect asks for its log tail, the
    // reply must wait for that record and include the item.
    assert_rule_is_needed(Rule::PromiseAfterWrites, |config| {
        let mut group = Group::led(config);
        group.cut.insert((store(1), store(2)));
        group.member(3).syncs = false;
        group.propose(1, &[]).unwrap();
        group.run();
        group.heal();
        group.cut_off(1);
        group.nominate(2, 2, &[1, 2, 3]);
        group.run();
        // Nothing is durable on member 3, so a reply now would report a promise and a tail that a power
        // failure could undo.
        group.replica(2).epoch() == epoch(1)
    });
}

#[test]
fn item_stored_before_adoption() {
    assert_rule_is_needed(Rule::StoreNeedsAdoption, |config| {
        let mut group = Group::led(config);
        let gather = Gather {
            promise: Promise { epoch: epoch(2), manager: store(2), nonce: 1 },
            membership: Membership::steady(&[store(1), store(2), store(3)]),
        };
        group.input(3, Input::Message { from: store(2), message: Message::Gather(Box::new(gather)) });
        let write = Message::Write { epoch: epoch(2), item: item(op(2, 1), &[]), commit_index: OpId::ZERO };
        group.input(3, Input::Message { from: store(2), message: write });
        let acked = group.network.iter().any(|(_, _, message)| matches!(message, Message::Ack { .. }));
        !acked && !group.member(3).tree.contains(&op(2, 1))
    });
}

#[test]
fn a_deposed_leader_reports_retracted_items_as_cancelled_and_others_as_kept() {
    let mut group = Group::led(&config());
    group.cut.insert((store(1), store(2)));
    group.cut.insert((store(3), store(1)));
    let kept = group.propose(1, &[]).unwrap();
    group.run();
    group.cut_off(1);
    let cancelled = group.propose(1, &[]).unwrap();
    group.run();
    group.heal();
    group.nominate(3, 2, &[1, 2, 3]);
    group.cut.insert((store(1), store(3)));
    group.run();
    group.heal();
    group.settle();
    assert!(group.leads(3));
    assert_eq!(group.member(1).settled.get(&kept), Some(&Outcome::Kept));
    assert_eq!(group.member(1).settled.get(&cancelled), Some(&Outcome::Cancelled));
    assert!(group.lost().is_empty());
    assert_eq!(group.applied_indexes(), ["1.1", "1.1", "1.1"]);
}
