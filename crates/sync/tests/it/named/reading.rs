//! Counterexamples for reads and for the outcomes reported to clients.

use kvorum_sync::{
    Config, Effect, Input, KeyHash, KeyState, Message, OpId, Outcome, Proposal, ReadAnswer, ReadScope,
    Refusal, Rule, ShortList, Token,
};

use super::assert_rule_is_needed;
use crate::group::{Group, config, epoch, op, store};

#[test]
fn late_read_round_answer() {
    assert_rule_is_needed(Rule::RoundAfterArrival, |config| {
        let mut group = Group::led(config);
        group.input(1, Input::Read { token: Token(1), depends_on: ShortList::empty() });
        let ping =
            group.network.iter().position(|(_, _, message)| matches!(message, Message::Ping { .. })).unwrap();
        let (_, to, message) = group.network.remove(ping).unwrap();
        group.network.clear();
        // A member confirms the leadership for the first read. Then the leader is deposed without noticing,
        // and only afterwards does the second read arrive, for which that confirmation must not count.
        group.input(to.0, Input::Message { from: store(1), message });
        let pong = group.network.pop_back().unwrap();
        group.cut_off(1);
        group.nominate(2, 2, &[1, 2, 3]);
        group.run();
        assert!(group.leads(2));
        group.reported(1);
        group.input(1, Input::Read { token: Token(2), depends_on: ShortList::empty() });
        group.input(1, Input::Message { from: pong.0, message: pong.2 });
        !group.reported(1).contains(&"read 2 ready".to_owned())
    });
}

#[test]
fn confirmation_for_another_epoch() {
    assert_rule_is_needed(Rule::ConfirmationOfEpoch, |config| {
        let mut group = Group::led(config);
        let word = group.replica(3).confirmation().unwrap();
        assert!(group.replica(1).is_confirmed(word, &[]), "two of three");
        group.cut_off(1);
        group.nominate(2, 2, &[1, 2, 3]);
        group.run();
        assert!(group.leads(1) && group.leads(2));
        // A read that arrived at a follower after the leader changed is forwarded to the former leader, which
        // must not accept the follower's confirmation.
        let word = group.replica(3).confirmation().unwrap();
        !group.replica(1).is_confirmed(word, &[])
    });
}

#[test]
fn a_confirmation_suffices_only_with_a_majority_and_committed_data() {
    let mut group = Group::led(&config());
    let word = group.replica(2).confirmation().unwrap();
    group.cut_off(1);
    let pending = group.propose(1, &[]).unwrap();
    group.run();
    assert!(group.replica(1).is_confirmed(word, &[]));
    assert!(!group.replica(1).is_confirmed(word, &[pending]));
    assert!(!group.replica(3).is_confirmed(word, &[]), "it does not lead");
    let mut five = Group::with(5, &config());
    five.nominate(1, 1, &[1, 2, 3, 4, 5]);
    five.run();
    let word = five.replica(2).confirmation().unwrap();
    assert!(!five.replica(1).is_confirmed(word, &[]), "two of five");
}

#[test]
fn a_round_pings_only_a_majority_and_the_others_after_a_timeout() {
    let mut group = Group::led(&Config { resend_micros: 100_000, ..config() });
    let pinged = |group: &Group| -> Vec<u64> {
        let pings = group.network.iter().filter(|(_, _, message)| matches!(message, Message::Ping { .. }));
        pings.map(|(_, to, _)| to.0).collect()
    };
    let read = |token| Input::Read { token: Token(token), depends_on: ShortList::empty() };
    group.reported(1);
    group.input(1, read(1));
    assert_eq!(pinged(&group), [2]);
    group.run();
    assert_eq!(group.reported(1), ["read 1 ready"]);
    group.cut.insert((store(1), store(2)));
    group.input(1, read(2));
    group.run();
    assert!(group.reported(1).is_empty());
    group.now = group.now.after_micros(5_000);
    group.input(1, Input::Tick);
    assert_eq!(pinged(&group), [2, 3]);
    group.run();
    assert_eq!(group.reported(1), ["read 2 ready"]);
    group.input(1, read(3));
    assert_eq!(pinged(&group), [3], "the one that answered is asked first");
}

#[test]
fn failed_setnx_depends_on_cancelled_write() {
    assert_rule_is_needed(Rule::ReadAfterDependencies, |config| {
        let mut group = Group::led(config);
        group.cut.insert((store(1), store(2)));
        group.cut.insert((store(1), store(3)));
        let pending = group.propose(1, &[]).unwrap();
        group.heal();
        group.network.clear();
        group.reported(1);
        // `SETNX` fails because of the pending item, so its reply must wait for that item's outcome.
        group.input(1, Input::Read { token: Token(9), depends_on: ShortList::one(pending) });
        group.run();
        let early = group.reported(1).contains(&"read 9 ready".to_owned());
        group.nominate(2, 2, &[1, 2, 3]);
        group.run();
        !early
    });
    assert_rule_is_needed(Rule::CommitAfterReads, |config| {
        let mut group = Group::led(config);
        group.cut.insert((store(1), store(2)));
        group.cut.insert((store(1), store(3)));
        let first = group.propose(1, &[]).unwrap();
        group.network.clear();
        group.heal();
        let second = group.propose(1, &[first]).unwrap();
        group.run();
        !group.member(1).committed.contains(&second)
    });
}

#[test]
fn unknown_retried_by_cluster_client() {
    // A deposed leader reports an item as kept or retracted only if that is certain. Otherwise it reports an
    // unknown outcome, and never a refusal, which client libraries retry.
    assert_rule_is_needed(Rule::UnknownIsNoRefusal, |config| {
        let mut group = Group::led(config);
        group.cut_off(1);
        let unknown = group.propose(1, &[]).unwrap();
        group.run();
        group.nominate(2, 2, &[1, 2, 3]);
        group.run();
        group.propose(2, &[]).unwrap();
        group.settle();
        // Force the gap to be filled by a delta, which does not list every committed item.
        group.member(2).reported.clear();
        group.input(2, Input::GcWatermarks { floor: op(2, 1), gc_floor: OpId::ZERO });
        group.input(3, Input::GcWatermarks { floor: op(2, 1), gc_floor: OpId::ZERO });
        group.heal();
        group.input(2, Input::Peer { store: store(1), reachable: true });
        group.settle();
        assert!(group.member(1).reported.iter().all(|effect| !matches!(effect, Effect::Refused { .. })));
        group.member(1).settled.get(&unknown) == Some(&Outcome::Unknown)
    });
}

#[test]
fn a_refused_proposal_is_never_executed() {
    let mut group = Group::led(&config());
    group.reported(2);
    group.input(2, Input::Propose(Proposal { token: Token(3), ..Proposal::default() }));
    let refusal = Refusal::NotLeader(Some(store(1)));
    let refused = Effect::Refused { token: Token(3), why: refusal };
    assert_eq!(group.member(2).reported, vec![refused]);
    assert!(group.network.is_empty());
}

/// Regression: follower reads were numbered from 1 after each restart. A late reply to an old read was
/// mistaken for the reply about another key, and the follower missed a value.
#[test]
fn a_read_reply_from_before_a_restart_is_ignored() {
    let mut group = Group::led(&config());
    let asks = |token, key| Input::FollowerRead {
        token: Token(token),
        what: ReadScope::Keys(ShortList::one(KeyHash(key))),
        labelled: false,
    };
    group.input(3, asks(1, 1));
    group.crash(3);
    group.start(3);
    group.run();
    group.reported(3);
    group.input(3, asks(2, 2));
    // The leader's late reply to the first read, whose client is gone.
    let late = ReadAnswer { epoch: epoch(1), id: 1, keys: ShortList::one(KeyState::default()) };
    group.input(3, Input::Message { from: store(1), message: Message::ReadAnswer(Box::new(late)) });
    assert!(group.reported(3).is_empty(), "the second read has no answer yet");
}

/// Regression test: the age was updated only when the leader's reply arrived, or while other reads were waiting. Under
/// writes the reply is usually ahead of the follower, so the age kept growing.
#[test]
fn the_age_of_stale_reads_is_updated_when_the_follower_reaches_the_commit_index() {
    let mut group = Group::led(&config());
    group.cut_off(3);
    let committed = group.propose(1, &[]).unwrap();
    group.run();

    let sent = group.now;
    let message = Message::CommitIndexAt { epoch: epoch(1), sent, committed };
    group.input(3, Input::Message { from: store(1), message });
    assert_eq!(group.replica(3).stale_view(sent).unwrap().1, None);

    group.heal();
    group.settle();
    assert_eq!(group.replica(3).stale_view(sent), Some((committed, Some(0))));
}
