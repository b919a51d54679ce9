//! Tests of sealing, splitting and merging replica groups. Sealing stops a group from serving, so that it can
//! be split or merged.
//!
//! A simulated machine runs one replica at a time, so the groups that come from a split run one after the
//! other on the same disks.

use super::client::Client;
use super::directed::{epoch, lead};
use super::group::Group;
use super::node::{Node, Process, SHARD, Shown};
use super::{TURNS_TO_HEAL_MAX, check, heal, seeds};
use kvorum_engine::{Attributes, Batch, Durability};
use kvorum_replica::{
    ControlReport, Draft, MappedGroup, Outbox, ReplicaInput, ShardId, ShardMessage, ShardRange, ShardReplica,
    WriteSet,
};
use kvorum_sync::{Epoch, Membership, Moment, OpId, StoreId};
use kvorum_testkit::sized;
use std::ops::Range;

type Identity = kvorum_replica::Group;

/// Returns the group of the shards at the given offsets from [`SHARD`].
fn identity(offsets: Range<u16>, origin: Epoch) -> Identity {
    let first = ShardId { index: SHARD.index + offsets.start, ..SHARD };
    Identity { shards: ShardRange { first, count: offsets.end - offsets.start }, origin }
}

/// Applies a split or merge into `groups` to the stored replica states of a stopped machine, which then loses
/// power. Returns the groups that `HardStates::regroup` reports as outdated.
fn regroup(node: &mut Node, groups: &[Identity], sealed_in: Epoch) -> Vec<Identity> {
    let parts = node.parts(1);
    let mapped: Vec<_> = groups.iter().map(|&group| MappedGroup { group, sealed_in }).collect();
    let outdated = parts.rows.regroup(&parts.store, SHARD.namespace, &mapped).unwrap();
    node.crash(true, 0);
    outdated
}

/// Opens a replica on a stopped machine and returns its data. The machine then loses power.
fn stored(node: &mut Node, group: Identity) -> Shown {
    node.group = group;
    node.start(1, 1, &mut Outbox::default());
    let process = node.process.as_ref().unwrap();
    assert!(!process.member.is_rebuilding(), "{} has discarded its data", node.id);
    let shown = process.shown();
    node.crash(true, 0);
    shown
}

fn run_until(group: &mut Group, is_done: impl Fn(&Group) -> bool) {
    for _ in 0..TURNS_TO_HEAL_MAX {
        if is_done(group) {
            return;
        }
        group.turn();
    }
    panic!("the group makes no progress: {}", group.describe());
}

/// Writes until the group has committed some items, and leaves further ones in flight.
fn write_some(group: &mut Group) {
    let committed = group.met.committed;
    for turn in 0..TURNS_TO_HEAL_MAX {
        group.turn();
        if turn % 8 == 0 {
            group.write();
            if group.met.committed > committed + 60 {
                return;
            }
        }
    }
    panic!("the group commits too little: {}", group.describe());
}

/// Three stopped machines, and the history of all writes to their three shards.
struct Cluster {
    seed: u64,
    nodes: Vec<Node>,
    client: Client,
    /// The highest epoch of any group so far.
    epoch: Epoch,
    /// The first epoch in which one of the current groups was sealed (stopped from serving before a split or
    /// merge), if any was.
    sealed_in: Option<Epoch>,
}

impl Cluster {
    fn new(seed: u64) -> Cluster {
        let nodes = [11, 12, 13].map(|id| Node::new(StoreId(id), seed ^ id)).into();
        Cluster { seed, nodes, client: Client::default(), epoch: Epoch::ZERO, sealed_in: None }
    }

    fn start(&mut self, identity: Identity) -> Group {
        self.nodes.iter_mut().for_each(|node| node.group = identity);
        let (nodes, client) = (std::mem::take(&mut self.nodes), std::mem::take(&mut self.client));
        let mut group = Group::of(self.seed ^ u64::from(self.epoch.get()) << 32, nodes, 3, client);
        // The client identifies writes by op id, so no two groups may use the same epoch.
        group.nominate_above(self.epoch);
        group
    }

    /// Seals a group, which stops it from serving, and cuts the power of all machines as soon as the running
    /// ones have reported their final data. Returns that data.
    fn seal(&mut self, mut group: Group) -> Shown {
        self.sealed_in.get_or_insert(group.seal());
        run_until(&mut group, |group| {
            group.nodes.iter().all(|node| node.process.is_none() || group.is_final(node.id))
        });
        let running = group.nodes.iter().filter_map(|node| node.process.as_ref());
        let mut shown: Vec<Shown> = running.map(Process::shown).collect();
        shown.dedup();
        assert_eq!(shown.len(), 1, "seed {}: the members report different data", self.seed);
        for node in &mut group.nodes {
            group.client.lose(node.id);
            node.crash(true, 0);
        }
        self.epoch = group.epoch();
        (self.nodes, self.client) = (group.nodes, group.client);
        shown.remove(0)
    }

    /// Replaces the sealed groups on all machines by groups of the shards at these offsets.
    fn regroup<const N: usize>(&mut self, offsets: [Range<u16>; N]) -> [Identity; N] {
        self.epoch = epoch(self.epoch.get() + 1);
        let groups = offsets.map(|offsets| identity(offsets, self.epoch));
        let sealed_in = self.sealed_in.take().unwrap();
        for node in &mut self.nodes {
            assert_eq!(regroup(node, &groups, sealed_in), []);
        }
        groups
    }

    fn assert_stored(&mut self, groups: &[Identity], expected: &Shown) {
        self.client.check(expected);
        for node in &mut self.nodes {
            let shown: Shown = groups.iter().flat_map(|group| stored(node, *group)).collect();
            assert_eq!(&shown, expected, "seed {}: {}", self.seed, node.id);
        }
    }
}

#[test]
fn splits_and_merges_keep_all_data_through_power_losses() {
    for seed in seeds(sized(2, 6)) {
        let mut cluster = Cluster::new(seed);
        let (mut groups, mut data) = (vec![identity(0..3, Epoch::ZERO)], Shown::new());
        for step in 0..4 {
            let newest = data.drain(..).map(|(_, version, _)| version).max();
            for identity in &groups {
                let mut group = cluster.start(*identity);
                run_until(&mut group, |group| group.leading().is_some());
                let next = group.nodes[group.leading().unwrap()].member().unwrap().next_op();
                assert!(next.map(OpId::version) > newest, "seed {seed}: versions must keep rising");
                write_some(&mut group);
                data.extend(cluster.seal(group));
            }
            cluster.assert_stored(&groups, &data);
            assert!(!data.is_empty(), "seed {seed}, step {step}: clears have left nothing to compare");
            groups = match step {
                0 => cluster.regroup([0..1, 1..3]).into(),
                1 => cluster.regroup([0..2, 2..3]).into(),
                2 => cluster.regroup([0..1, 1..2, 2..3]).into(),
                _ => cluster.regroup([Range { start: 0, end: 3 }]).into(),
            };
            cluster.assert_stored(&groups, &data);
        }
        let mut group = cluster.start(groups[0]);
        write_some(&mut group);
        heal(&mut group, seed);
        check(&group);
    }
}

/// One store is down while one of two groups is stopped (sealed) for a merge, so it may lack writes to some
/// shards of the merged group.
#[test]
fn a_store_that_missed_a_seal_is_emptied_and_rebuilt() {
    for seed in seeds(4) {
        let mut cluster = Cluster::new(seed);
        for offsets in [0..1, 1..3] {
            let is_missed = u64::from(offsets.start) == seed % 2;
            let mut group = cluster.start(identity(offsets, Epoch::ZERO));
            write_some(&mut group);
            heal(&mut group, seed);
            if is_missed {
                group.crash(2, true, u64::MAX / 2);
            }
            // Both groups are sealed in epoch 1000, and write only in lower ones.
            let last_with_writes = group.epoch();
            group.nominate_above(epoch(999));
            cluster.seal(group);
            cluster.epoch = last_with_writes;
        }
        (cluster.epoch, cluster.sealed_in) = (epoch(2000), Some(epoch(1000)));
        let [merged] = cluster.regroup([Range { start: 0, end: 3 }]);
        let mut group = cluster.start(merged);
        let members: Vec<&ShardReplica> = group.nodes.iter().map(|node| node.member().unwrap()).collect();
        let rebuilding: Vec<bool> = members.iter().map(|member| member.is_rebuilding()).collect();
        assert_eq!(rebuilding, [false, false, true], "seed {seed}");
        assert!(!members[2].is_readable() && members[2].promised() > Epoch::ZERO, "seed {seed}");
        assert!(members[2].trees().as_slice().iter().all(|tree| tree.stats().entries == 0), "seed {seed}");
        heal(&mut group, seed);
        check(&group);
        assert!(group.met.installed > 0, "seed {seed}: {:?}", group.met);
    }
}

#[test]
fn the_groups_of_a_stale_map_are_reported_as_outdated() {
    let (mut cluster, whole) = (Cluster::new(1), identity(0..3, Epoch::ZERO));
    let mut group = cluster.start(whole);
    write_some(&mut group);
    let data = cluster.seal(group);
    let sealed_in = cluster.sealed_in.unwrap();
    let parts = cluster.regroup([0..1, 1..3]);
    let node = &mut cluster.nodes[0];
    assert_eq!(regroup(node, &[whole], Epoch::ZERO), [whole]);
    let older = [0..2, 2..3].map(|offsets| identity(offsets, sealed_in));
    assert_eq!(regroup(node, &older, Epoch::ZERO), older);
    node.group = whole;
    let opened = ShardReplica::open(node.parts(1), Moment(1), &mut Outbox::default());
    assert!(opened.unwrap_err().to_string().contains("another group"));
    node.crash(true, 0);
    assert_eq!(regroup(node, &parts, sealed_in), [], "the current map may be applied again");
    cluster.assert_stored(&parts, &data);
}

/// Steps a replica, and reports its records as durable.
fn step_and_sync(node: &mut Node, input: ReplicaInput) -> Outbox {
    let (process, mut out) = (node.process.as_mut().unwrap(), Outbox::default());
    process.member.step(Moment(10), input, &mut out);
    for _ in 0..4 {
        let synced = process.sync();
        process.member.step(Moment(10), ReplicaInput::Durable(synced), &mut out);
    }
    out
}

#[test]
fn messages_of_another_origin_are_ignored() {
    let [mut manager, mut other] = [1, 2].map(|id| Node::in_group(identity(0..3, epoch(5)), StoreId(id), id));
    manager.start(1, 1, &mut Outbox::default());
    other.start(1, 2, &mut Outbox::default());
    let membership = Membership::steady(&[manager.id, other.id]);
    let mut out = step_and_sync(&mut manager, ReplicaInput::Nominate { epoch: epoch(9), membership });
    let sent = out.sends.remove(0).message;
    assert_eq!(sent.origin, epoch(5));
    for origin in [0, 4, 6, 5].map(epoch) {
        let message = ShardMessage { origin, ..sent.clone() };
        let out = step_and_sync(&mut other, ReplicaInput::Message { from: manager.id, message });
        let has_promised = other.member().unwrap().promised() == epoch(9);
        let is_own = origin == sent.origin;
        assert_eq!((has_promised, !out.sends.is_empty()), (is_own, is_own), "origin {origin}");
    }
}

#[test]
fn a_sealed_leader_proposes_nothing_and_reports_only_after_its_pending_write_is_durable() {
    let mut node = Node::in_group(identity(0..3, Epoch::ZERO), StoreId(5), 3);
    lead(&mut node);
    let (process, mut out) = (node.process.as_mut().unwrap(), Outbox::default());
    let mut writes = WriteSet::new();
    writes.in_shard(2).put(b"\x10k", b"v", Attributes::default());
    let (draft, mut batch) = (Draft { wall_ms: 1, writes, ..Draft::default() }, Batch::new());
    let op = process.member.propose(Moment(9), draft.clone(), &mut batch, &mut out).unwrap();
    let commit = process.store.write_admitted(&batch, Durability::Synced).unwrap();
    process.member.stored(commit.sequence(), &mut out);
    process.member.set_sealed(true, &mut out);
    assert!(process.member.propose(Moment(9), draft, &mut Batch::new(), &mut out).is_err());
    process.member.step(Moment(9), ReplicaInput::Tick, &mut out);
    assert_eq!(out.reports, [], "the write is not durable");

    let membership = Membership::steady(&[node.id]);
    process.member.step(Moment(9), ReplicaInput::Nominate { epoch: epoch(2), membership }, &mut out);
    // Sync one round of records at a time, so that nothing becomes durable after the replica has reported
    // `Sealed`.
    let has_reported = (1..20).map(|round| Moment(round * 10_000)).any(|now| {
        process.member.step(now, ReplicaInput::Tick, &mut out);
        if !out.reports.contains(&ControlReport::Sealed { epoch: epoch(2) }) {
            let synced = process.sync();
            process.member.step(now, ReplicaInput::Durable(synced), &mut out);
        }
        out.reports.contains(&ControlReport::Sealed { epoch: epoch(2) })
    });
    assert!(has_reported && process.member.leads(), "{:?}", out.reports);
    assert!(process.member.capacity().is_err(), "the leader of the sealed epoch proposes nothing");
    node.crash(true, 0);
    node.start(20, 8, &mut Outbox::default());
    let process = node.process.as_ref().unwrap();
    let status = process.member.status();
    assert_eq!((status.epoch, status.tail_items), (epoch(2), 0));
    assert_eq!(process.shown().iter().map(|(_, version, _)| *version).collect::<Vec<_>>(), [op.version()]);
}

#[test]
fn a_leader_continues_when_the_seal_is_given_up() {
    let mut node = Node::new(StoreId(5), 3);
    lead(&mut node);
    let (member, mut out) = (&mut node.process.as_mut().unwrap().member, Outbox::default());
    member.set_sealed(true, &mut out);
    assert!(!out.capacity && member.capacity().is_err());
    member.set_sealed(false, &mut out);
    assert!(out.capacity && member.capacity().is_ok());
}

/// Each member loses power right after it reports that it has the final data of a group that was stopped
/// (sealed) for a split or merge. One member was down while the last writes were committed.
#[test]
fn a_member_that_has_reported_the_seal_keeps_all_committed_writes_through_a_power_loss() {
    for seed in seeds(8) {
        let mut group = Group::new(seed);
        write_some(&mut group);
        let lagging = (group.leading().unwrap() + 1) % 3;
        group.crash(lagging, true, u64::MAX / 2);
        write_some(&mut group);
        let sealed_in = group.seal();
        group.start(lagging);
        let mut unchecked = vec![0, 1, 2];
        while !unchecked.is_empty() {
            let has_reported = |group: &Group, at: usize| group.is_final(group.nodes[at].id);
            run_until(&mut group, |group| unchecked.iter().any(|at| has_reported(group, *at)));
            let at = unchecked.remove(unchecked.iter().position(|at| has_reported(&group, *at)).unwrap());
            let applied = group.nodes[at].member().unwrap().applied();
            group.crash(at, true, 0);
            group.start(at);
            let process = group.nodes[at].process.as_ref().unwrap();
            let status = process.member.status();
            assert_eq!((process.member.applied(), status.tail_items), (applied, 0), "seed {seed}");
            assert!(status.epoch >= sealed_in, "seed {seed}");
            group.client.check(&process.shown());
        }
    }
}
