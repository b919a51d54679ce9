//! A member whose digest differs from the majority's is detected, rebuilt, and then counts in majorities
//! again.

use kvorum_sync::{
    Alarm, Digest, Durable, Effect, Input, Item, Members, Message, Promise, ReplicaState, RoleName,
};

use crate::group::{Group, config, item, op, store};

/// Returns a group in which member 1 leads and member 2 stores the first item with a different digest.
fn with_a_divergent_member() -> Group {
    let mut group = Group::led(&config());
    group.cut.insert((store(1), store(2)));
    group.propose(1, &[]).unwrap();
    group.run();
    group.heal();
    let wrong = Item { digest: Digest(666), ..item(op(1, 1), &[]) };
    let write = Message::Write { epoch: group.replica(1).epoch(), item: wrong, commit_index: op(0, 0) };
    group.input(2, Input::Message { from: store(1), message: write });
    group
}

/// Regression: digests were never compared at a commit index that arrived with an item before its digest did.
/// Under load, that was nearly every commit index.
#[test]
fn a_digest_that_arrives_after_its_commit_index_is_compared() {
    let mut group = with_a_divergent_member();
    // An item delivers the commit index, and the digest follows in the leader's next message.
    let write =
        Message::Write { epoch: group.replica(1).epoch(), item: item(op(1, 2), &[]), commit_index: op(1, 1) };
    group.input(2, Input::Message { from: store(1), message: write });
    assert_eq!(group.replica(2).applied().op, op(1, 1));
    group.settle();
    let reported = group.reported(2);
    assert!(reported.iter().any(|effect| effect.contains("Quarantined")), "{reported:?}");
}

/// Regression: a rebuilt replica waited for an item with serial 0, and did not count in majorities until the
/// next write.
#[test]
fn a_rebuilt_member_counts_again_in_an_epoch_without_items() {
    let mut group = with_a_divergent_member();
    group.cut_off(2);
    group.nominate(1, 2, &[1, 2, 3]);
    group.settle();
    group.crash(2);
    group.heal();
    group.start_intact(2, false);
    group.input(1, Input::Peer { store: store(2), reachable: true });
    group.settle();
    assert_eq!(group.replica(2).epoch(), group.replica(1).epoch());
    assert_eq!(
        group.replica(2).replica_state(),
        ReplicaState::Complete,
        "there is nothing more to catch up with"
    );
}

/// Regression: a quarantined leader asked for a successor only once. If that message was lost, all replicas
/// kept waiting for it, because they could still reach it.
#[test]
fn a_former_leader_asks_for_a_successor_until_one_is_nominated() {
    let mut group = Group::led(&config());
    group.crash(1);
    group.start(1);
    assert_eq!(group.role(1), RoleName::Follower);
    assert_eq!(group.replica(1).promise(), Promise { manager: store(1), ..group.replica(2).promise() });
    assert!(!group.replica(1).is_idle(), "the others reach it, and wait for it");
    group.reported(1);
    group.settle();
    assert!(group.reported(1).contains(&"ask StaleEpoch above e1".to_owned()));
    group.nominate(3, 2, &[1, 2, 3]);
    group.settle();
    assert!(group.leads(3) && group.replica(1).is_idle());
}

/// Regression test: the digest of a learner counted in the majority, so a learner and one of three voters could
/// quarantine a correct replica.
#[test]
fn the_digest_of_a_learner_is_checked_but_counts_in_no_majority() {
    // Each report is a member and the offset of its digest from the leader's. Member 4 is the learner.
    let quarantined_after = |reports: &[(u64, u64)]| {
        let mut group = Group::led(&config());
        group.add(4, &config(), Durable::default());
        group.input(1, Input::Learners(Members::of(&[store(4)])));
        group.settle();

        group.propose(1, &[]).unwrap();
        group.run();
        group.now = group.now.after_micros(1_000);
        group.input(1, Input::Tick);
        group.network.clear();
        group.reported(1);

        let epoch = group.replica(1).epoch();
        let own = group.replica(1).applied().digest.0;
        for (from, offset) in reports {
            let message = Message::Reached { epoch, commit_index: op(1, 1), digest: Digest(own + offset) };
            group.input(1, Input::Message { from: store(*from), message });
        }
        assert!(group.leads(1), "{reports:?}");

        let alarms = group.member(1).reported.iter().filter_map(|effect| match effect {
            Effect::Alarm(Alarm::Quarantined(member, _)) => Some(member.0),
            Effect::Alarm(alarm) => panic!("{alarm:?} after {reports:?}"),
            _ => None,
        });
        alarms.collect::<Vec<u64>>()
    };

    assert!(quarantined_after(&[(3, 1), (4, 1)]).is_empty(), "the learner agrees with a follower");
    assert!(quarantined_after(&[(3, 1), (4, 0)]).is_empty(), "the learner agrees with the leader");
    assert!(quarantined_after(&[(3, 1), (4, 2)]).is_empty(), "a voter has yet to reply");
    assert_eq!(quarantined_after(&[(4, 1), (2, 0)]), [4]);
}
