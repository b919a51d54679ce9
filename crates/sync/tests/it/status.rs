//! Tests of the queries that the code which drives a replica makes before it evaluates a command, sends a
//! reply or reports its state.

use kvorum_sync::{Config, Durable, Effect, Holders, Input, Members, OpId, Refusal, StepDown};

use crate::group::{Group, config, op, store};

fn small() -> Config {
    Config { window_items: 4, retain_items: 0, ..config() }
}

#[test]
fn capacity_predicts_the_outcome_of_a_proposal() {
    let mut group = Group::led(&small());
    let capacity = |group: &mut Group, number: u64| group.member(number).replica.as_mut().unwrap().capacity();
    assert_eq!(capacity(&mut group, 2), Err(Refusal::NotLeader(Some(store(1)))));
    group.cut_off(1);
    for serial in 1..=4 {
        assert_eq!(capacity(&mut group, 1), Ok(()));
        assert_eq!(group.propose(1, &[]), Some(op(1, serial)));
        group.run();
    }
    assert_eq!(capacity(&mut group, 1), Err(Refusal::Busy));
    assert_eq!(group.propose(1, &[]), None);

    group.member(1).reported.clear();
    group.heal();
    group.settle();
    assert!(group.member(1).reported.contains(&Effect::Capacity), "who asked in vain is told");
    assert_eq!(capacity(&mut group, 1), Ok(()));
    group.input(1, Input::StepDown(StepDown::Drain));
    assert_eq!(capacity(&mut group, 1), Err(Refusal::Draining));
}

#[test]
fn a_learner_is_caught_up_when_it_lacks_at_most_half_a_window() {
    let mut group = Group::led(&small());
    for _ in 0..20 {
        assert!(group.propose(1, &[]).is_some());
        group.run();
    }
    group.settle();
    assert!(group.replica(1).caught_up(store(2)) && group.replica(1).caught_up(store(1)));
    assert!(!group.replica(2).caught_up(store(1)), "only the leader knows");
    assert!(!group.replica(1).caught_up(store(4)), "no learner");

    group.add(4, &small(), Durable::default());
    group.input(1, Input::Learners(Members::of(&[store(4)])));
    assert!(!group.replica(1).caught_up(store(4)));
    group.settle();
    assert!(group.replica(1).caught_up(store(4)));
    assert_eq!(group.replica(4).applied().op, op(1, 20));

    group.cut.insert((store(4), store(1)));
    for caught_up in [true, true, false] {
        assert!(group.propose(1, &[]).is_some());
        group.run();
        assert_eq!(group.replica(1).caught_up(store(4)), caught_up);
    }
    group.heal();
    group.settle();
    assert!(group.replica(1).caught_up(store(4)));
    group.input(1, Input::Peer { store: store(4), reachable: false });
    assert!(!group.replica(1).caught_up(store(4)));
}

#[test]
fn the_leader_knows_each_committed_item_and_followers_the_applied_prefix() {
    let mut group = Group::led(&config());
    group.member(2).syncs = false;
    group.member(3).syncs = false;
    let first = group.propose(1, &[]).unwrap();
    let second = group.propose(1, &[first]).unwrap();
    group.run();
    assert!(!group.replica(1).is_committed(first), "on one member only");
    group.sync(2);
    group.run();
    assert!(group.replica(1).is_committed(first) && group.replica(1).is_committed(second));
    assert!(!group.replica(2).is_committed(second), "it does not know it yet");
    group.member(3).syncs = true;
    group.sync(3);
    group.settle();
    assert!(group.replica(2).is_committed(second) && !group.replica(2).is_committed(op(1, 3)));
    assert!(!group.replica(1).is_committed(op(2, 1)), "not of this epoch");
}

#[test]
fn gc_watermarks_follow_the_durable_applied_index() {
    let mut group = Group::led(&config());
    group.propose(1, &[]).unwrap();
    group.run();
    assert_eq!(group.replica(1).applied().op, op(1, 1));
    assert_eq!(group.replica(1).floor_limit(), OpId::ZERO, "a crash would bring the older one back");
    group.settle();
    assert_eq!(group.replica(1).floor_limit(), op(1, 1));
    group.crash(1);
    group.start(1);
    assert_eq!(group.replica(1).floor_limit(), op(1, 1));
}

/// Regression: the leader of a shard without any writes counted as idle while a learner had not heard from
/// it. It got no ticks and sent nothing, so the shard never got its last replica.
#[test]
fn the_leader_of_an_empty_shard_is_not_idle_until_a_learner_knows_it() {
    let mut group = Group::led(&config());
    assert!(group.replica(1).is_idle());
    group.add(4, &config(), Durable::default());
    group.input(1, Input::Learners(Members::of(&[store(4)])));
    assert!(!group.replica(1).is_idle(), "both are at nothing, but the learner must hear of it");
    group.settle();
    assert!(group.replica(1).caught_up(store(4)) && group.replica(1).is_idle());
}

/// Regression: a leader with a full disk asked only once to be replaced. If that message was lost, it refused
/// every write from then on.
#[test]
fn a_leader_repeats_its_request_to_step_down() {
    let mut group = Group::led(&config());
    assert!(group.replica(1).is_idle());
    group.input(1, Input::StepDown(StepDown::DiskFull));
    assert!(!group.replica(1).is_idle(), "the control plane may not have heard it");
    group.reported(1);
    group.settle();
    assert!(group.reported(1).contains(&"ask StepDown(DiskFull) above e1".to_owned()));
}

#[test]
fn holders_of_an_item_are_counted_by_acknowledgements_across_epochs() {
    let mut group = Group::led(&config());
    let held = |group: &Group, number: u64, op: OpId| group.replica(number).holders(op);
    group.member(2).syncs = false;
    group.member(3).syncs = false;
    let first = group.propose(1, &[]).unwrap();
    group.run();
    assert_eq!(
        held(&group, 1, first),
        Some(Holders { leader: true, others: 0 }),
        "sent, and not acknowledged"
    );
    group.sync(3);
    group.run();
    assert_eq!(held(&group, 1, first), Some(Holders { leader: true, others: 1 }));
    group.sync(2);
    group.run();
    assert_eq!(held(&group, 1, first), Some(Holders { leader: true, others: 2 }));
    assert_eq!(held(&group, 1, op(1, 2)), Some(Holders::default()), "there is no such item");
    assert_eq!(held(&group, 2, first), None, "only the leader is told");

    (group.member(2).syncs, group.member(3).syncs) = (true, true);
    group.cut_off(1);
    group.nominate(2, 2, &[1, 2, 3]);
    group.settle();
    assert!(group.leads(2));
    assert_eq!(
        held(&group, 2, first),
        Some(Holders { leader: true, others: 1 }),
        "the old leader has said nothing yet"
    );
    group.heal();
    group.settle();
    assert_eq!(held(&group, 2, first), Some(Holders { leader: true, others: 2 }));
}

#[test]
fn the_last_commit_index_is_announced_only_after_a_quiet_period() {
    let mut group = Group::led(&Config {
        commit_index_micros: u64::MAX,
        settled_micros: 12_000,
        resend_micros: 60_000_000,
        ..config()
    });
    assert_eq!(group.propose(1, &[]), Some(op(1, 1)));
    group.run();
    group.settle();
    assert_eq!(group.replica(1).commit_index(), op(1, 1));
    assert!(group.replica(2).commit_index() < op(1, 1), "after 8 ms the next item may still tell it");
    group.settle();
    assert_eq!(group.replica(2).commit_index(), op(1, 1));
}
