//! A consumer follows the change feed while leaders change, machines crash and disks are wiped. It must receive every
//! committed write once and in order, and every replica must end with the history that it received.

use super::client::{Client, Written};
use super::group::Group;
use super::node::{Key, Node, Process, SHARD, group_of};
use super::{Faults, TURNS, TURNS_TO_HEAL_MAX, check, seeds, turn_with_faults};
use kvorum_catalog::keys::user_key;
use kvorum_commit::{Participant, Rules};
use kvorum_engine::Snapshot;
use kvorum_history::{
    Change, FeedQuery, Position, Retention, ShardHistory, Stamp, Wanted, WindowChange, feed,
};
use kvorum_model::ValueType;
use kvorum_replica::{Draft, Outbox, RecoveredHistory, ReplicaMutations, ReplicaRule, ShardReplica};
use kvorum_sync::{Moment, OpId, StoreId};
use kvorum_testkit::sized;
use std::collections::BTreeMap;

const FAULTS: [Faults; 3] = [
    Faults { crash: 200, unsettle: 300, wipe: 0, down_max: 60_000 },
    Faults { crash: 500, unsettle: 900, wipe: 0, down_max: 200_000 },
    Faults { crash: 900, unsettle: 900, wipe: 900, down_max: 60_000 },
];

/// A deliberate mistake, which some seed must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    Without(ReplicaRule),
    ReadsAboveCommitIndex,
}

/// A read of the feed that waits for the item that closes its stamp.
struct Request {
    leader: StoreId,
    op: OpId,
    closed: Stamp,
    snapshot: Snapshot,
}

struct Run {
    group: Group,
    bug: Option<Bug>,
    request: Option<Request>,
    /// The item and the stamp after which the consumer began.
    start: Option<(OpId, Stamp)>,
    consumed: Stamp,
    received: Vec<Change>,
    /// The horizon that the leader is asked for.
    horizon: Stamp,
}

/// Returns the changes that a replica has between two stamps.
fn changes(member: &ShardReplica, snapshot: &Snapshot, after: Stamp, upto: Stamp) -> Vec<Change> {
    let open = |tree| ShardHistory::open(tree, snapshot).unwrap().unwrap();
    let shards: Vec<_> = (0..).zip(member.trees().as_slice().iter().map(open)).collect();
    let query = FeedQuery {
        count: u64::MAX,
        bytes_max: u64::MAX,
        values_of: Some(ValueType::String),
        wanted: Wanted::default(),
    };
    feed(&shards, Position::end_of(after), upto, b"", &query).unwrap().changes
}

/// Does for a replica what a node does in the background.
fn maintain(process: &mut Process, now: Moment, out: &mut Outbox) {
    let (member, snapshot) = (&mut process.member, process.store.snapshot());
    if let Some(next) = member.next_op().filter(|_| member.leads() && member.history().is_none()) {
        let history = RecoveredHistory::read(member.trees().as_slice(), &snapshot).unwrap();
        let locks = Participant::recover(next.epoch(), Rules::default(), BTreeMap::new(), Vec::new(), now);
        member.recover(locks, history, out);
    }
    if member.is_readable() {
        let (version, time_ms) = (member.applied().op.version(), member.applied().time);
        let limit = |all: Retention, tree| Retention::of(tree, &snapshot, version).map(|one| all.and(one));
        // This fails until a replica has applied the trim that the source of its files had already applied.
        if let Ok(retention) =
            member.trees().as_slice().iter().try_fold(Retention { version, time_ms }, limit)
        {
            member.retain_history(retention);
        }
    }
}

impl Run {
    fn new(seed: u64, bug: Option<Bug>) -> Run {
        let mut mutations = ReplicaMutations::default();
        if let Some(Bug::Without(rule)) = bug {
            mutations = mutations.without(rule);
        }
        let node = |(id, skew_ms)| Node {
            mutations,
            skew_ms,
            ..Node::in_group(group_of(seed), StoreId(id), seed ^ id)
        };
        let mut client = Client::default();
        client.clears_all_shards = true;
        let group = Group::of(seed, [(11, 0), (12, 150), (13, 400)].map(node).into(), 3, client);
        let (consumed, horizon) = Default::default();
        Run { group, bug, request: None, start: None, consumed, received: Vec::new(), horizon }
    }

    fn maintain(&mut self) {
        for at in 0..self.group.nodes.len() {
            let (now, mut out) = (Moment(self.group.now), Outbox::default());
            if self.group.dice.u8(..8) == 0 {
                self.group.nodes[at].process.iter_mut().for_each(|process| maintain(process, now, &mut out));
                self.group.carry_out(at, out);
            }
        }
    }

    fn turn(&mut self) {
        self.maintain();
        match self.request.take() {
            Some(request) => self.answer(request),
            None if self.group.dice.u8(..10) == 0 => self.request = self.close(),
            None => {}
        }
    }

    /// Proposes an item that closes the current millisecond, and that starts or trims the history.
    fn close(&mut self) -> Option<Request> {
        let at = self.group.leading()?;
        let (now, wall_ms, leader) =
            (Moment(self.group.now), self.group.wall_ms(at), self.group.nodes[at].id);
        let (process, mut out) = (self.group.nodes[at].process.as_mut()?, Outbox::default());
        let member = &mut process.member;
        let window =
            if member.has_history() { WindowChange::Trim(self.horizon) } else { WindowChange::Start };
        let window =
            Some(window).filter(|window| *window == WindowChange::Start || self.group.dice.u8(..10) == 0);
        let stamp = Some(Stamp::last_of(member.time_ms(wall_ms)));
        let op =
            member.propose_and_store(now, Draft { wall_ms, stamp, window, ..Draft::default() }, &mut out);
        let (closed, snapshot) = (member.closed_stamp(), process.store.snapshot());
        self.group.carry_out(at, out);
        Some(Request { leader, op: op.ok()?, closed: closed?, snapshot })
    }

    fn answer(&mut self, request: Request) {
        let member = self.group.nodes.iter().find(|node| node.id == request.leader).and_then(Node::member);
        let still_leads =
            |member: &&ShardReplica| member.next_op().is_some_and(|next| next.epoch() == request.op.epoch());
        let Some(member) = member.filter(still_leads) else { return };
        if member.commit_index() < request.op && self.bug != Some(Bug::ReadsAboveCommitIndex) {
            self.request = Some(request);
            return;
        }
        match self.start {
            Some(_) => {
                self.received.extend(changes(member, &request.snapshot, self.consumed, request.closed));
            }
            None => self.start = Some((request.op, request.closed)),
        }
        self.consumed = self.consumed.max(request.closed);
    }

    /// Lets the consumer pass the last write, and then has a new leader write first. That leader finds no record of
    /// the stamps that were closed.
    fn change_idle_leader(&mut self) {
        for _ in 0..100 {
            self.group.turn();
            self.turn();
        }
        self.group.unsettle();
        for _ in 0..100 {
            self.group.turn();
            self.maintain();
        }
        self.group.write();
    }

    /// Ends the faults, and continues until the replicas agree and the consumer has caught up.
    fn heal(&mut self) {
        self.group.healed = true;
        self.group.nodes.iter_mut().for_each(|node| node.down_until = 0);
        for _ in 0..TURNS_TO_HEAL_MAX {
            self.group.turn();
            self.turn();
            let clock =
                || self.group.nodes[self.group.leading()?].member()?.history().map(|history| history.clock());
            if self.request.is_none() && self.group.is_settled() && clock() == Some(self.consumed) {
                return;
            }
        }
        panic!("the group does not settle: {}", self.group.describe());
    }

    fn check(&self) {
        check(&self.group);
        let Some((first_op, first_stamp)) = self.start else { return };
        assert!(self.received.is_sorted_by_key(|change| change.version), "the feed is out of order");
        let mut items = BTreeMap::<OpId, Written>::new();
        for change in &self.received {
            let written = items.entry(OpId::from_version(change.version)).or_default();
            let Some(name) = &change.key else {
                written.cleared.extend(self.group.nodes[0].group.shards.iter().map(|shard| shard.index));
                continue;
            };
            let key = Key { shard: SHARD.index + change.position.shard, name: user_key(name).into() };
            assert_eq!(
                written.keys.insert(key, change.value.as_deref().map(Vec::from)),
                None,
                "{change:?} twice"
            );
        }
        self.group.client.check_feed(first_op, &items);

        let after = self.horizon.max(first_stamp);
        let expected =
            &self.received[self.received.partition_point(|change| change.position.stamp <= after)..];
        for node in &self.group.nodes {
            let process = node.process.as_ref().unwrap();
            process.store.flush().unwrap();
            process.store.compact().unwrap();
            let stored = changes(&process.member, &process.store.snapshot(), after, self.consumed);
            assert!(stored == expected, "{} has {} of {} changes", node.id, stored.len(), expected.len());
        }
    }
}

/// Returns the number of changes that the consumer received.
fn run(seed: u64, bug: Option<Bug>) -> usize {
    println!("seed {seed}");
    let mut run = Run::new(seed, bug);
    for turn in 0..TURNS {
        turn_with_faults(&mut run.group, FAULTS[usize::try_from(seed % 3).unwrap()]);
        run.turn();
        if turn % 1000 == 999 {
            run.change_idle_leader();
        }
        if turn == TURNS / 3 {
            run.horizon = run.consumed;
        }
    }
    run.heal();
    run.check();
    run.received.len()
}

#[test]
fn a_consumer_misses_and_repeats_nothing_and_all_replicas_keep_the_history() {
    assert!(seeds(sized(3, 12)).map(|seed| run(seed, None)).sum::<usize>() > 0);
}

#[test]
fn each_deliberate_bug_is_detected() {
    // Each search begins at a seed that has detected the bug before.
    for (bug, first_seed) in [
        (Bug::ReadsAboveCommitIndex, 3),
        (Bug::Without(ReplicaRule::ExpiryLagsHistory), 0),
        (Bug::Without(ReplicaRule::StampsFollowItems), 28),
        (Bug::Without(ReplicaRule::TransferFlushedHistory), 0),
    ] {
        let fails = |seed: &u64| std::panic::catch_unwind(|| run(*seed, Some(bug))).is_err();
        let seed =
            (first_seed..first_seed + 200).find(fails).unwrap_or_else(|| panic!("{bug:?} is not detected"));
        println!("seed {seed} detects {bug:?}");
        // The failure must be due to the bug.
        run(seed, None);
    }
}
