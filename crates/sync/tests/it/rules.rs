//! Tests for the rules that have no counterexample in `named`, each run with the rule enabled and disabled,
//! and a check that every rule has a test.

use std::path::Path;

use kvorum_sync::{
    Config, Digest, Effect, Gather, Input, Item, Membership, Message, OpId, Piece, Promise, Promised,
    Proposal, ReadAnswer, ReadScope, Replica, ReplicaState, Rule, ShortList, Token, TransferId, TransferKind,
};

use crate::group::{Group, config, epoch, item, op, store, without};

fn assert_rule_is_needed(rule: Rule, holds: impl Fn(&Config) -> bool) {
    assert!(holds(&config()), "the sound core fails");
    assert!(!holds(&without(rule)), "{rule:?} switched off is not noticed");
}

fn gather(group: &mut Group, to: u64, number: u32, manager: u64) {
    let promise = Promise { epoch: epoch(number), manager: store(manager), nonce: 1 };
    let gather = Gather { promise, membership: Membership::steady(&[store(1), store(2), store(3)]) };
    group.input(to, Input::Message { from: store(manager), message: Message::Gather(Box::new(gather)) });
}

/// Returns the applied index and the items above it with which member 1 starts its new epoch after receiving
/// the log tail `answer` from member 2.
fn basis_with(config: &Config, answer: Promised) -> (OpId, Vec<OpId>) {
    let mut group = Group::led(config);
    group.nominate(1, 2, &[1, 2, 3]);
    group.network.clear();
    let promise = group.replica(1).promise();
    let message = Message::Promised(Box::new(Promised { promise, ..answer }));
    group.input(1, Input::Message { from: store(2), message });
    let adopt = group.network.iter().find_map(|(_, _, message)| match message {
        Message::Adopt(adopt) => Some(adopt.clone()),
        _ => None,
    });
    let adopt = adopt.unwrap();
    (adopt.applied.op, adopt.basis.iter().map(|basis| basis.item.op).collect())
}

fn answer(number: u32, applied: OpId, tail: &[Item]) -> Promised {
    Promised {
        promise: Promise::default(),
        epoch: epoch(number),
        applied: kvorum_sync::Applied { op: applied, ..kvorum_sync::Applied::default() },
        tail: tail.to_vec(),
        replica_state: ReplicaState::Complete,
    }
}

#[test]
fn the_basis_uses_the_highest_epoch_and_applied_index_and_skips_dependents() {
    assert_rule_is_needed(Rule::HighestEpochOnly, |config| {
        basis_with(config, answer(0, OpId::ZERO, &[item(op(1, 5), &[])])).1.is_empty()
    });
    assert_rule_is_needed(Rule::HighestApplied, |config| {
        basis_with(config, answer(1, op(1, 5), &[])).0 == op(1, 5)
    });
    assert_rule_is_needed(Rule::SkipTransitively, |config| {
        let tail = [item(op(1, 2), &[op(1, 1)]), item(op(1, 3), &[op(1, 2)])];
        basis_with(config, answer(1, OpId::ZERO, &tail)).1.is_empty()
    });
}

#[test]
fn a_leader_stops_counting_acknowledgements_once_it_promises_a_higher_epoch() {
    assert_rule_is_needed(Rule::PromiseDeposes, |config| {
        let mut group = Group::led(config);
        let written = group.propose(1, &[]).unwrap();
        gather(&mut group, 1, 2, 3);
        group.run();
        !group.member(1).committed.contains(&written)
    });
}

#[test]
fn a_tail_is_reported_only_with_a_promise() {
    assert_rule_is_needed(Rule::PromiseFirst, |config| {
        let mut group = Group::led(config);
        gather(&mut group, 2, 2, 3);
        group.replica(2).promise().epoch == epoch(2)
    });
}

#[test]
fn a_follower_answers_in_the_epoch_in_which_it_asked() {
    assert_rule_is_needed(Rule::ReadSameEpoch, |config| {
        let mut group = Group::led(config);
        let what = ReadScope::Keys(ShortList::one(kvorum_sync::KeyHash(1)));
        group.input(3, Input::FollowerRead { token: Token(1), what, labelled: false });
        gather(&mut group, 3, 2, 2);
        group.reported(3);
        let answer =
            ReadAnswer { epoch: epoch(1), id: 1, keys: ShortList::one(kvorum_sync::KeyState::default()) };
        group.input(3, Input::Message { from: store(1), message: Message::ReadAnswer(Box::new(answer)) });
        group.reported(3).is_empty()
    });
}

#[test]
fn a_piece_of_another_transfer_is_dropped() {
    assert_rule_is_needed(Rule::PieceOfThisTransfer, |config| {
        let mut group = Group::led(config);
        let upto = kvorum_sync::Applied { op: op(1, 9), ..kvorum_sync::Applied::default() };
        let resume = Message::Resume { epoch: epoch(1), upto, sources: ShortList::one(store(2)) };
        group.input(3, Input::Message { from: store(1), message: resume });
        let transfer = TransferId { nonce: 77, number: 1 };
        let (cursor, end) = ([].into(), Some(vec![]));
        let piece = Piece {
            transfer,
            epoch: epoch(1),
            number: 0,
            transfer_kind: TransferKind::Delta,
            items: vec![],
            cursor,
            end,
        };
        let mut out = kvorum_sync::Effects::new();
        let now = group.now;
        let mut replica = group.replica(3).clone();
        replica.step(
            now,
            Input::Message { from: store(2), message: Message::Piece(Box::new(piece)) },
            &mut out,
        );
        !out.as_slice().iter().any(|effect| matches!(effect, Effect::Ingest { .. }))
    });
}

/// Regression: the source of a data transfer restarted, and answered the repeated first request from scratch
/// with another kind of transfer. The receiver accepted the delayed piece 0 of the first attempt and piece 1
/// of the second, and missed the data between them.
#[test]
fn a_piece_of_another_serving_of_the_transfer_is_dropped() {
    assert_rule_is_needed(Rule::PieceOfThisServing, |config| {
        let mut group = Group::led(config);
        let upto = group.propose(1, &[]).unwrap();
        group.cut_off(3);
        group.settle();
        group.heal();
        let upto = kvorum_sync::Applied { op: upto, ..kvorum_sync::Applied::default() };
        let resume = Message::Resume { epoch: epoch(1), upto, sources: ShortList::one(store(1)) };
        let mut receiver = group.replica(3).clone();
        let step = |replica: &mut Replica, input: Input| {
            let mut out = kvorum_sync::Effects::new();
            replica.step(group.now, input, &mut out);
            out.as_slice().to_vec()
        };
        let sent = |effects: Vec<Effect>| {
            let message = effects.into_iter().find_map(|effect| match effect {
                Effect::Send { message: message @ (Message::Fetch(_) | Message::Piece(_)), .. } => {
                    Some(message)
                }
                _ => None,
            });
            message.unwrap()
        };
        let fetch = sent(step(&mut receiver, Input::Message { from: store(1), message: resume }));
        let Message::Fetch(asked) = &fetch else { panic!("{fetch:?}") };
        let transfer = asked.transfer;
        let mut source = group.replica(1).clone();
        let mut serve = || {
            step(&mut source, Input::PieceFailed { transfer });
            step(&mut source, Input::Message { from: store(3), message: fetch.clone() });
            [0, 1].map(|number| {
                let read = Input::PieceRead { transfer, number, items: vec![], cursor: [].into(), end: None };
                sent(step(&mut source, read))
            })
        };
        let ([first, its_next], [_, other_next]) = (serve(), serve());
        let mut takes = |message| {
            let effects = step(&mut receiver, Input::Message { from: store(1), message });
            effects.iter().any(|effect| matches!(effect, Effect::Ingest { .. }))
        };
        takes(first) && !takes(other_next) && takes(its_next)
    });
}

#[test]
fn item_times_never_decrease_across_epochs() {
    assert_rule_is_needed(Rule::TimeNeverFalls, |config| {
        let mut group = Group::led(config);
        group.input(1, Input::Propose(Proposal { token: Token(1), time: 50, ..Proposal::default() }));
        group.settle();
        group.nominate(2, 2, &[1, 2, 3]);
        group.settle();
        group.input(2, Input::Propose(Proposal { token: Token(2), time: 20, ..Proposal::default() }));
        group.settle();
        group.replica(3).applied().op == op(2, 1) && group.replica(2).shard_time() == 50
    });
}

/// Regression: after a leader's clock was days ahead, the shard kept that time permanently, so keys expired
/// too early or never.
#[test]
fn item_times_go_back_after_a_wrong_clock_is_corrected() {
    let propose = |group: &mut Group, leader: u64, time| {
        group.input(leader, Input::Propose(Proposal { token: Token(time), time, ..Proposal::default() }));
        group.settle();
        group.replica(leader).shard_time()
    };
    assert_rule_is_needed(Rule::TimeFollowsClock, |config| {
        let mut group = Group::led(config);
        propose(&mut group, 1, 90_000_000);
        propose(&mut group, 1, 5_000) == 5_000
    });
    let mut group = Group::led(&config());
    let lead = config().time_lead_ms;
    assert_eq!(propose(&mut group, 1, 90_000_000), 90_000_000);
    assert_eq!(propose(&mut group, 1, 5_000), 5_000, "its own clock was set right");
    assert_eq!(propose(&mut group, 1, 90_000_000), 90_000_000);
    group.nominate(2, 2, &[1, 2, 3]);
    group.settle();
    assert_eq!(group.replica(2).time_at(6_000), 6_000, "nor does a new leader take it over");
    assert_eq!(propose(&mut group, 2, 6_000), 6_000);
    assert_eq!(propose(&mut group, 2, 6_000 - lead), 6_000, "good clocks differ by so much");
    assert_eq!(propose(&mut group, 2, 5_999 - lead), 5_999 - lead);
    assert_eq!(group.replica(3).shard_time(), 5_999 - lead);
}

/// Returns the quarantine messages that the leader sends after `reports` at commit index 1.1. Each report is
/// a member and the offset of its digest from the leader's.
fn quarantined(config: &Config, reports: &[(u64, u64)]) -> Vec<String> {
    let mut group = Group::led(config);
    group.propose(1, &[]).unwrap();
    group.run();
    group.now = group.now.after_micros(1_000);
    group.input(1, Input::Tick);
    group.network.clear();
    group.reported(1);
    let own = group.replica(1).applied().digest.0;
    for (from, plus) in reports {
        let message =
            Message::Reached { epoch: epoch(1), commit_index: op(1, 1), digest: Digest(own + plus) };
        group.input(1, Input::Message { from: store(*from), message });
    }
    let quarantines =
        group.network.iter().filter(|(_, _, message)| matches!(message, Message::Quarantine { .. }));
    quarantines.map(|(_, to, message)| format!("{to}: {message}")).collect()
}

#[test]
fn a_replica_is_quarantined_only_if_it_differs_from_a_majority() {
    assert_rule_is_needed(Rule::QuarantineNeedsMajority, |config| quarantined(config, &[(3, 1)]).is_empty());
    assert_eq!(quarantined(&config(), &[(3, 1), (2, 0)]), ["s3: quarantine e1 at 1.1"]);
}

#[test]
fn a_divergent_leader_quarantines_itself_and_counts_again_when_rebuilt() {
    let mut group = Group::led(&config());
    group.propose(1, &[]).unwrap();
    group.run();
    group.now = group.now.after_micros(1_000);
    group.input(1, Input::Tick);
    group.network.clear();
    let own = group.replica(1).applied().digest.0;
    for from in [2, 3] {
        let message = Message::Reached { epoch: epoch(1), commit_index: op(1, 1), digest: Digest(own + 1) };
        group.input(1, Input::Message { from: store(from), message });
    }
    assert!(!group.leads(1));
    assert_ne!(group.replica(1).replica_state(), ReplicaState::Complete);
    group.nominate(2, 2, &[1, 2, 3]);
    group.settle();
    group.propose(2, &[]).unwrap();
    group.settle();
    assert_eq!(group.replica(1).replica_state(), ReplicaState::Complete);
    assert_eq!(group.applied_indexes(), ["2.1", "2.1", "2.1"]);
}

#[test]
fn a_leader_asks_for_a_new_epoch_when_its_serials_run_out() {
    let mut group = Group::led(&Config { serial_max: 2, window_items: 1, ..config() });
    group.propose(1, &[]).unwrap();
    group.run();
    group.propose(1, &[]).unwrap();
    group.run();
    group.reported(1);
    group.input(1, Input::Propose(Proposal { token: Token(9), ..Proposal::default() }));
    assert_eq!(group.reported(1), ["ask Serials above e1", "refused 9 SerialsExhausted"]);
    group.nominate(1, 2, &[1, 2, 3]);
    group.settle();
    assert_eq!(group.propose(1, &[]), Some(op(2, 1)));
}

#[test]
fn every_rule_has_a_test_that_switches_it_off() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let rules = std::fs::read_to_string(root.join("src/mutations.rs")).unwrap();
    let body = rules.split("pub enum Rule {").nth(1).unwrap().split('}').next().unwrap();
    let names = body.lines().map(str::trim).filter(|line| !line.starts_with("///") && !line.is_empty());
    let mut tests = String::new();
    for folder in ["tests/it", "tests/it/named"] {
        for file in std::fs::read_dir(root.join(folder)).unwrap() {
            let path = file.unwrap().path();
            if path.extension().is_some_and(|ending| ending == "rs") {
                tests += &std::fs::read_to_string(path).unwrap();
            }
        }
    }
    let missing: Vec<&str> = names
        .map(|name| name.trim_end_matches(','))
        .filter(|name| !tests.contains(&format!("Rule::{name}")))
        .collect();
    assert!(missing.is_empty(), "rules that no test switches off: {missing:?}");
}

/// Regression: a leader that had been deposed without noticing reported an age of 0 for its stale reads.
#[test]
fn a_stale_view_reports_its_age_which_grows_on_an_isolated_leader() {
    let mut group = Group::led(&config());
    group.propose(1, &[]).unwrap();
    group.settle();
    assert_eq!(group.replica(3).stale_view(group.now), Some((op(1, 1), None)), "nothing is known yet");
    let sent = group.now;
    for number in [1, 3] {
        let mut out = kvorum_sync::Effects::new();
        group.member(number).replica.as_mut().unwrap().refresh_age(sent, &mut out);
        for effect in out.drain() {
            if let Effect::Send { to, message, .. } = effect {
                group.network.push_back((store(number), to, message));
            }
        }
    }
    group.run();
    // The leader's quorum round to confirm its leadership was already in flight when the follower's request
    // arrived, so that request waited for the next round.
    group.now = group.now.after_micros(5_000);
    assert_eq!(group.replica(3).stale_view(group.now), Some((op(1, 1), Some(5_000))));
    group.cut_off(1);
    group.now = group.now.after_micros(5_000);
    assert_eq!(group.replica(1).stale_view(group.now), Some((op(1, 1), Some(10_000))));
}

#[test]
fn capacity_is_reported_when_members_reconnect_without_a_message() {
    let mut group = Group::led(&Config { window_items: 2, ..config() });
    for from in [2, 3] {
        group.input(1, Input::Peer { store: store(from), reachable: false });
    }
    group.reported(1);
    assert_eq!(group.propose(1, &[]), None);
    for from in [2, 3] {
        group.input(1, Input::Peer { store: store(from), reachable: true });
    }
    group.settle();
    assert!(group.reported(1).contains(&"room".to_owned()));
}
