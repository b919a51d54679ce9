//! Storing, acknowledging and committing within an epoch.

use kvorum_sync::{Config, Digest, Gather, Input, Membership, Message, OpId, Promise, Rule};

use super::assert_rule_is_needed;
use crate::group::{Group, epoch, item, op, store};

#[test]
fn checkpoint_over_hole() {
    assert_rule_is_needed(Rule::AppliedStopsAtGap, |config| {
        let mut group = Group::led(config);
        group.cut.insert((store(1), store(3)));
        group.propose(1, &[]).unwrap();
        group.run();
        group.heal();
        group.propose(1, &[]).unwrap();
        group.run();
        let commit_index =
            Message::CommitIndex { epoch: epoch(1), commit_index: op(1, 2), digest: Digest(0), head: 2 };
        group.input(3, Input::Message { from: store(1), message: commit_index });
        group.replica(3).applied().op < op(1, 1)
    });
}

#[test]
fn commit_on_minority() {
    assert_rule_is_needed(Rule::Majority, |config| {
        let mut group = Group::led(config);
        group.cut_off(1);
        let written = group.propose(1, &[]).unwrap();
        group.run();
        !group.member(1).committed.contains(&written)
    });
    assert_rule_is_needed(Rule::OwnDurableCounts, |config| {
        let mut group = Group::led(config);
        group.member(1).syncs = false;
        group.cut.insert((store(1), store(3)));
        let written = group.propose(1, &[]).unwrap();
        group.run();
        !group.member(1).committed.contains(&written)
    });
}

#[test]
fn ack_before_fsync() {
    assert_rule_is_needed(Rule::AckAfterDurable, |config| {
        let mut group = Group::led(config);
        group.cut.insert((store(1), store(3)));
        group.member(2).syncs = false;
        let written = group.propose(1, &[]).unwrap();
        group.run();
        !group.member(1).committed.contains(&written)
    });
}

#[test]
fn an_acknowledgement_needs_the_promise_when_the_item_is_durable() {
    assert_rule_is_needed(Rule::AckNeedsPromise, |config| {
        let mut group = Group::led(config);
        group.cut.insert((store(1), store(3)));
        group.member(2).syncs = false;
        group.propose(1, &[]).unwrap();
        group.run();
        let gather = Gather {
            promise: Promise { epoch: epoch(2), manager: store(3), nonce: 1 },
            membership: Membership::steady(&[store(1), store(2), store(3)]),
        };
        group.input(2, Input::Message { from: store(3), message: Message::Gather(Box::new(gather)) });
        group.network.clear();
        group.sync(2);
        !group.network.iter().any(|(_, _, message)| matches!(message, Message::Ack { .. }))
    });
}

#[test]
fn late_duplicate_after_gc() {
    // A late duplicate of a write must not resurrect a key that was deleted since and whose tombstone was
    // purged.
    assert_rule_is_needed(Rule::NotStoredBelowApplied, |config| {
        let mut group = Group::led(config);
        let old = group.propose(1, &[]).unwrap();
        group.run();
        group.propose(1, &[]).unwrap();
        group.settle();
        group.member(3).tree.remove(&old);
        let late = Message::Write { epoch: epoch(1), item: item(old, &[]), commit_index: OpId::ZERO };
        group.input(3, Input::Message { from: store(1), message: late });
        let acked = group.network.iter().any(|(_, _, message)| matches!(message, Message::Ack { .. }));
        group.run();
        acked && !group.member(3).tree.contains(&old)
    });
}

/// Regression test: the acknowledgements of later items counted as progress, so an item that no follower had received was
/// never resent under a steady load, and the leader was replaced because its commit index stood still.
#[test]
fn a_lost_item_is_resent_while_later_ones_are_acknowledged() {
    let config = Config { resend_micros: 100_000, ..crate::group::config() };
    let mut group = Group::led(&config);
    let lost = group.propose(1, &[]).unwrap();
    group.network.clear();

    for _ in 0..6 {
        group.now = group.now.after_micros(config.resend_micros / 4);
        group.propose(1, &[]).unwrap();
        group.run();
        group.input(1, Input::Tick);
        group.run();
    }
    assert!(group.member(1).committed.contains(&lost));
}
