//! One group under seeded random faults: lost, duplicated and reordered messages, slow disks, crashes and
//! random nominations. After the faults stop, every acknowledged item must be on every member.
//!
//! `SEEDS=n` runs more seeds, and `SEED=n` runs one. The simulator in `kvorum-sim` covers far more, but this
//! test is the first to fail.

use kvorum_sync::{Alarm, Config, Effect, Input, OpId, Outcome, Rule, ShortList, Token};
use kvorum_testkit::seeds;

use crate::group::{Group, config, without};

pub(crate) struct Dice(pub(crate) u64);

impl Dice {
    pub(crate) fn below(&mut self, limit: usize) -> usize {
        // Generate the next random number with the SplitMix64 algorithm.
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        usize::try_from((z ^ (z >> 31)) % limit as u64).unwrap()
    }

    fn member(&mut self) -> u64 {
        self.below(3) as u64 + 1
    }
}

pub(crate) fn shuffle_network(group: &mut Group, dice: &mut Dice) {
    let length = group.network.len();
    if length == 0 {
        return;
    }
    let position = dice.below(length.min(12));
    match dice.below(12) {
        0 => {
            group.network.remove(position);
        }
        1 => {
            let message = group.network[position].clone();
            group.network.push_back(message);
        }
        _ => {
            group.network.swap(0, position);
            group.deliver();
        }
    }
}

pub(crate) fn propose(group: &mut Group, dice: &mut Dice) {
    for number in group.members.keys().map(|id| id.0).collect::<Vec<_>>() {
        if group.members[&kvorum_sync::StoreId(number)].replica.is_none() {
            continue;
        }
        let last = group.replica(number).next_op().map(|next| OpId::from_version(next.version() - 1));
        let reads = match last {
            Some(last) if last.serial() > 0 && dice.below(3) == 0 => vec![last],
            _ => vec![],
        };
        group.propose(number, &reads);
        if dice.below(4) == 0 {
            group.input(number, Input::Read { token: Token(1), depends_on: ShortList::of(&reads) });
        }
    }
}

/// Runs one seed. The error describes the failure.
fn run(seed: u64, config: &Config, steps: usize) -> Result<(), String> {
    let mut dice = Dice(seed);
    let mut group = Group::with(3, config);
    let mut epoch = 0;
    for _ in 0..steps {
        let number = dice.member();
        let running = group.member(number).replica.is_some();
        match dice.below(100) {
            0 => {
                epoch += 1;
                group.nominate(number, epoch, &[1, 2, 3]);
            }
            1 if running => group.crash(number),
            2 | 3 if !running => group.start(number),
            4 => group.member(number).syncs = false,
            5 | 6 => group.member(number).syncs = true,
            7..=9 => group.sync(number),
            10..=15 => propose(&mut group, &mut dice),
            16..=19 => {
                group.now = group.now.after_micros(10);
                group.input(number, Input::PieceArriving { from: kvorum_sync::StoreId(dice.member()) });
                group.input(number, Input::Tick);
            }
            20 => {
                let peer = kvorum_sync::StoreId(dice.member());
                let reachable = dice.below(2) == 0;
                group.input(number, Input::Peer { store: peer, reachable });
            }
            _ => shuffle_network(&mut group, &mut dice),
        }
    }
    heal(&mut group, epoch + 1);
    judge(&group)
}

fn heal(group: &mut Group, epoch: u32) {
    for number in 1..=3 {
        group.member(number).syncs = true;
        if group.member(number).replica.is_none() {
            group.start(number);
        }
        group.sync(number);
    }
    group.settle();
    group.nominate(1, epoch, &[1, 2, 3]);
    group.settle();
    group.settle();
    group.propose(1, &[]);
    group.settle();
}

fn judge(group: &Group) -> Result<(), String> {
    if !group.leads(1) {
        return Err(format!("the nominated manager does not lead: {:?}", group.role(1)));
    }
    let applied_indexes = group.applied_indexes();
    if applied_indexes.iter().any(|other| *other != applied_indexes[0]) {
        return Err(format!("the members do not converge: {applied_indexes:?}"));
    }
    let lost = group.lost();
    if !lost.is_empty() {
        return Err(format!("acknowledged items are lost: {lost:?}"));
    }
    for member in group.members.values() {
        for (op, outcome) in &member.settled {
            let stands = group.members[&kvorum_sync::StoreId(1)].tree.contains(op);
            let reported = match outcome {
                Outcome::Kept => stands,
                Outcome::Cancelled => !stands,
                Outcome::Unknown => true,
            };
            if !reported {
                return Err(format!("{op} was told as {outcome:?} and is not"));
            }
        }
    }
    let differ =
        |effect: &Effect| matches!(effect, Effect::Alarm(Alarm::Digests(_) | Alarm::Quarantined(..)));
    if group.members.values().any(|member| member.reported.iter().any(differ)) {
        return Err("digests differed on the way".to_owned());
    }
    let digests: Vec<_> = (1..=3).map(|number| group.replica(number).applied().digest).collect();
    if digests.iter().any(|other| *other != digests[0]) {
        return Err(format!("the digests differ: {digests:?}"));
    }
    let trees: Vec<_> = (1..=3).map(|number| &group.members[&kvorum_sync::StoreId(number)].tree).collect();
    if trees.iter().any(|other| *other != trees[0]) {
        return Err(format!("the trees differ: {trees:?}"));
    }
    Ok(())
}

/// Regression for two bugs. A replica that joined an epoch late assumed that its own items below the leader's
/// applied index were committed, although the leader's epoch had skipped them. And a transfer that no source
/// could serve was requested again immediately, in an endless loop.
#[test]
fn nothing_acknowledged_is_lost_under_random_faults() {
    for seed in seeds(600) {
        if let Err(what) = run(seed, &config(), 2_000) {
            panic!("SEED={seed}: {what}");
        }
    }
}

/// Regression: a replica that lacked more log items than may be in flight (`window_items`) was endlessly told
/// to resume up to the index that it had already reached.
#[test]
fn a_small_window_demotes_and_catches_up() {
    let config = Config { window_items: 8, retain_items: 2, small_gap_items: 4, piece_credit: 1, ..config() };
    for seed in seeds(300) {
        if let Err(what) = run(seed, &config, 2_000) {
            panic!("SEED={seed}: {what}");
        }
    }
}

#[test]
fn disabled_rules_are_caught_under_random_faults() {
    for rule in [
        Rule::AdoptInterrupted,
        Rule::Majority,
        Rule::AckAfterDurable,
        Rule::PromiseDeposes,
        Rule::PromiseFirst,
        Rule::HighestEpochOnly,
        Rule::RetractAtAdoption,
        Rule::AppliedStopsAtGap,
    ] {
        let config = without(rule);
        // A panic also counts as detection, because a replica with a disabled protocol rule may violate its
        // contract with the test's I/O driver.
        let caught = (200..600).find(|seed| {
            std::panic::catch_unwind(|| run(*seed, &config, 2_000)).map_or(true, |outcome| outcome.is_err())
        });
        assert!(caught.is_some(), "{rule:?} switched off is not noticed in 400 runs");
    }
}
