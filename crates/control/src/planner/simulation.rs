//! Runs the planner, the detector and the map together through random histories of a cluster: crashes,
//! restarts, wiped disks, joining and leaving nodes, and lost heartbeats. Shard replicas are modelled by the
//! behaviour that the control plane may rely on: a manager leads when majorities of both member lists hear
//! it, and one that has restarted requests a higher epoch. `SEED=n` replays one history, `SEEDS=n` runs `n`
//! of them.

use super::super::change::{Change, Proposal, RequestId, State};
use super::super::decommission::Remaining;
use super::super::detector::Detector;
use super::super::heartbeat::{Heartbeat, Report, Reports};
use super::super::map::{ClusterId, NamespaceRow, NodeInfo, NodeState, ShardId};
use super::{Planner, PlannerConfig};
use kvorum_catalog::Mode;
use kvorum_catalog::settings::NamespaceSettings;
use kvorum_sync::{Ask, Epoch, Members, OpId, StepDown, StoreId};
use kvorum_testkit::sized;
use std::collections::{BTreeMap, BTreeSet};

const TICK: u64 = 50_000;
const SECOND: u64 = 1_000_000;
const TROUBLE: u64 = 40 * SECOND;
const HEALED: u64 = 160 * SECOND;
const QUICK_SYNC: u64 = 3_000;
const SLOW_SYNC: u64 = 300_000;

struct Node {
    name: String,
    alive: bool,
    boot: u64,
    heartbeats: u64,
    sync_micros: u64,
    /// Whether the node's clock is wrong.
    off: bool,
    /// The number of hash slots of available (leaderless) namespaces whose data the node must hand off before
    /// it can leave the cluster.
    slots: u64,
    reports: Reports,
    /// `stale` holds the epochs for which the node was nominated before it restarted, and which it can no
    /// longer use. `leads` holds the epochs in which it leads.
    stale: BTreeMap<ShardId, Epoch>,
    leads: BTreeMap<ShardId, Epoch>,
    /// For each shard, the last epoch in which this node was nominated to lead it, and when it started to
    /// take over.
    works: BTreeMap<ShardId, (Epoch, u64)>,
}

struct World {
    random: fastrand::Rng,
    now: u64,
    state: State,
    planner: Planner,
    detector: Detector,
    nodes: BTreeMap<StoreId, Node>,
    entries: u64,
    next_store: u64,
    /// For each shard, the last simulated time at which its nominated leader, or a majority of its members,
    /// was down.
    unheard: BTreeMap<ShardId, u64>,
    changed: u64,
}

fn node(name: String) -> Node {
    Node {
        name,
        alive: true,
        boot: 1,
        heartbeats: 0,
        sync_micros: QUICK_SYNC,
        off: false,
        slots: 50,
        reports: Reports::default(),
        stale: BTreeMap::new(),
        leads: BTreeMap::new(),
        works: BTreeMap::new(),
    }
}

fn info(name: &str) -> NodeInfo {
    NodeInfo {
        name: name.to_owned(),
        peer: format!("{name}:1"),
        protocol: 6,
        founding_version: 6,
        ..NodeInfo::default()
    }
}

impl World {
    fn new(seed: u64) -> World {
        let mut random = fastrand::Rng::with_seed(seed);
        let config = PlannerConfig {
            down_after_micros: 2 * SECOND,
            replace_after_micros: 15 * SECOND,
            ..PlannerConfig::default()
        };
        let count = random.u64(1..=5);
        let nodes: BTreeMap<StoreId, Node> =
            (1..=count).map(|n| (StoreId(n), node(format!("n{n}")))).collect();
        let shards = random.u16(1..=6);
        let settings =
            NamespaceSettings { shards, groups: Some(shards), ..NamespaceSettings::new(Mode::Strong) };
        let namespace = NamespaceRow { name: "0".into(), settings, active: true, dropped: false };
        let found = Change::Found {
            cluster: ClusterId(1),
            nodes: nodes.iter().map(|(store, node)| (*store, info(&node.name))).collect(),
            namespaces: BTreeMap::from([(0, namespace)]),
        };
        let mut world = World {
            random,
            now: SECOND,
            state: State::default(),
            planner: Planner::new(config),
            detector: Detector::default(),
            nodes,
            entries: 0,
            next_store: 100,
            unheard: BTreeMap::new(),
            changed: 0,
        };
        world.apply(vec![found]);
        world
    }

    fn apply(&mut self, changes: Vec<Change>) {
        self.entries += 1;
        let id = RequestId { store: StoreId(0), boot: 0, number: self.entries };
        let proposal = Proposal { id, changes };
        let before = self.state.map.clone();
        let answers = self.state.apply(&proposal);
        let again = self.state.clone().apply(&proposal);
        assert_eq!(answers, again, "a repetition changes nothing");
        for (shard, row) in &before.groups {
            let Some(after) = self.state.map.groups.get(shard) else { continue };
            assert!(after.register.epoch() >= row.register.epoch(), "{shard:?}: epochs rise");
            assert!(row.members().difference(after.members()) <= 1, "{shard:?}: one member at a time");
            if after.register.epoch() == row.register.epoch() {
                assert_eq!(after.manager(), row.manager(), "{shard:?}: one manager an epoch");
            }
            let last = after.nomination.as_ref();
            assert!(last.is_none_or(|last| last.membership.old.difference(&last.membership.new) <= 1));
        }
        self.changed = self.now;
    }

    fn is_alive(&self, store: StoreId) -> bool {
        self.nodes.get(&store).is_some_and(|node| node.alive)
    }

    fn majority(&self, members: &Members) -> bool {
        members.is_majority(members.as_slice().iter().copied().filter(|store| self.is_alive(*store)))
    }

    /// Simulates the replicas, which act on the current map after a short delay.
    fn work(&mut self) {
        let map = self.state.map.clone();
        let unfit = self.unfit();
        for (shard, row) in &map.groups {
            let Some(last) = &row.nomination else { continue };
            let majorities = self.majority(&last.membership.old) && self.majority(&last.membership.new);
            let learners: Vec<StoreId> =
                row.learners.as_slice().iter().copied().filter(|store| self.is_alive(*store)).collect();
            let heard = self.is_alive(last.manager) && self.majority(&last.membership.new);
            if !heard {
                self.unheard.insert(*shard, self.now);
            }
            let delay = self.random.u64(2..10) * TICK;
            for (store, node) in &mut self.nodes {
                if *store != last.manager {
                    node.leads.remove(shard);
                    continue;
                }
                if !node.alive {
                    continue;
                }
                if node.stale.get(shard) == Some(&last.epoch) {
                    let wants = Report::Wants { shard: *shard, above: last.epoch, why: Ask::StaleEpoch };
                    node.reports.add(&wants, self.now);
                    continue;
                }
                let (epoch, since) = *node.works.entry(*shard).or_insert((last.epoch, self.now));
                if epoch != last.epoch {
                    node.works.insert(*shard, (last.epoch, self.now));
                } else if majorities && self.now - since >= delay {
                    node.leads.insert(*shard, epoch);
                    node.reports.add(&Report::Led { shard: *shard, epoch }, self.now);
                    // Behave like a node that sees in the map that it should lead nothing, and that another
                    // node could lead without being replaced as unfit.
                    let should_not_lead =
                        matches!(map.state(*store), NodeState::Draining | NodeState::Leaving);
                    let leader_rank = |of: &StoreId| map.state(*of).leader_rank();
                    let transfer_target = |other: &StoreId| {
                        leader_rank(other) < leader_rank(store)
                            && (!unfit.contains(other) || unfit.contains(store))
                    };
                    if should_not_lead && last.membership.new.as_slice().iter().any(transfer_target) {
                        let why = Ask::StepDown(StepDown::Drain);
                        node.reports.add(&Report::Wants { shard: *shard, above: epoch, why }, self.now);
                    }
                    for learner in &learners {
                        let ready = Report::LearnerReady { shard: *shard, epoch, store: *learner };
                        node.reports.add(&ready, self.now);
                    }
                }
            }
            // Members notice an unresponsive leader only if the shard has traffic, so report it only some of
            // the time.
            if !self.is_alive(last.manager) && self.random.bool() {
                let at = OpId::new(last.epoch, self.random.u64(0..3));
                let report = Report::LeaderMissing { shard: *shard, epoch: last.epoch, at };
                for member in last.membership.new.as_slice() {
                    if let Some(node) = self.nodes.get_mut(member).filter(|node| node.alive) {
                        node.reports.add(&report, self.now);
                    }
                }
            }
        }
    }

    fn heartbeat(&mut self, lossy: bool) {
        let alive: Vec<StoreId> =
            self.nodes.iter().filter(|(_, node)| node.alive).map(|(store, _)| *store).collect();
        for (store, node) in self.nodes.iter_mut().filter(|(_, node)| node.alive) {
            node.reports.prune(&self.state.map, self.now);
            node.heartbeats += 1;
            let map = &self.state.map;
            // The data of available namespaces is handed off gradually.
            let remaining = map.is_leaving(*store).then(|| {
                node.slots = node.slots.saturating_sub(1);
                Remaining { among: map.eligible().map(|(store, _)| store).collect(), slots: node.slots }
            });
            let heartbeat = Heartbeat {
                remaining,
                boot: node.boot,
                number: node.heartbeats,
                hears: alive.clone(),
                sync_micros: node.sync_micros,
                reports: node.reports.list(),
                ..Heartbeat::default()
            };
            if !lossy || self.random.u8(0..10) > 0 {
                self.detector.heartbeat(*store, heartbeat, self.now);
            }
        }
    }

    /// Returns the nodes whose clocks are known to be wrong, which requires that a majority of all nodes
    /// agrees.
    fn off(&self) -> BTreeSet<StoreId> {
        let nodes = self.nodes.iter().filter(|(store, _)| self.state.map.state(**store) != NodeState::Left);
        let (off, good): (Vec<_>, Vec<_>) = nodes.partition(|(_, node)| node.off);
        let heard = good.iter().filter(|(_, node)| node.alive).count();
        let is_known = heard * 2 > off.len() + good.len();
        off.into_iter().filter(|_| is_known).map(|(store, _)| *store).collect()
    }

    /// Returns the nodes that have a slow disk, or a clock that is known to be wrong.
    fn unfit(&self) -> BTreeSet<StoreId> {
        let slow = self.nodes.iter().filter(|(_, node)| node.sync_micros == SLOW_SYNC);
        slow.map(|(store, _)| *store).chain(self.off()).collect()
    }

    fn plan(&mut self) {
        self.detector.refresh(&self.state.map, self.now);
        let mut view = self.detector.view(self.now);
        view.off = self.off();
        let changes = self.planner.plan(&self.state.map, &view);
        for change in &changes {
            self.judge(change, &changes);
        }
        if !changes.is_empty() {
            self.apply(changes);
        }
    }

    /// Returns whether the move of a leader from `from` to `to` belongs to a chain of moves among `changes` that takes a
    /// leader from one node, and gives one to a node that has at least two fewer. The chain may have only this move.
    fn spreads_leaders(&self, from: StoreId, to: StoreId, changes: &[Change]) -> bool {
        let as_move = |change: &Change| {
            let Change::Nominate { shard, manager, .. } = change else { return None };
            let (_, before) = self.state.map.groups[shard].manager()?;
            Some((before, *manager))
        };
        let moves: Vec<(StoreId, StoreId)> = changes.iter().filter_map(as_move).collect();

        let mut givers = BTreeSet::from([from]);
        let mut takers = BTreeSet::from([to]);
        for (giver, taker) in moves.iter().cycle().take(moves.len() * moves.len()) {
            if givers.contains(taker) {
                givers.insert(*giver);
            }
            if takers.contains(giver) {
                takers.insert(*taker);
            }
        }

        let managed = self.state.map.managed();
        givers.iter().any(|giver| takers.iter().any(|taker| managed[giver] >= managed[taker] + 2))
    }

    /// Checks that a working leader is not replaced if a majority has heard it throughout and it has not
    /// asked for that. The exceptions are membership changes, drains and rebalancing.
    fn judge(&self, change: &Change, changes: &[Change]) {
        let Change::Nominate { shard, manager, members, .. } = change else { return };
        let row = &self.state.map.groups[shard];
        for list in [row.members(), members] {
            let heard =
                list.as_slice().iter().copied().filter(|store| self.detector.is_alive(*store, self.now));
            assert!(list.is_majority(heard), "{change:?}: no living majority of {list:?}");
        }
        let Some((epoch, before)) = row.manager() else { return };
        let Some(node) = self.nodes.get(&before) else { return };
        let heard = self.unheard.get(shard).is_none_or(|at| self.now - at > 2 * SECOND);
        // Judge only by what the heartbeats have reported: a nominated replica that took too long may become
        // leader while it is being replaced.
        let view = self.detector.view(self.now);
        let told = view.led.get(shard).is_some_and(|by| by.get(&before) == Some(&epoch));
        let leads = node.leads.get(shard) == Some(&epoch) && (told || row.is_led());
        let stays = self.state.map.state(before) == NodeState::Up;
        // A leader may be replaced at its own request, as when its node was draining a moment ago and has
        // begun to transfer its leadership.
        let asks =
            view.wants.get(shard).is_some_and(|by| by.get(&before).is_some_and(|(above, _)| *above == epoch));
        if node.alive && leads && heard && stays && !asks {
            let spreads = self.spreads_leaders(before, *manager, changes);
            let changes_members = before == *manager && members != row.members();
            let takes = |store: StoreId| view.sync_micros.get(&store).copied();
            let gets_quicker = (takes(before), takes(*manager)) == (Some(SLOW_SYNC), Some(QUICK_SYNC));
            let gets_right = self.off().contains(&before) && !self.off().contains(manager);
            assert!(
                spreads || changes_members || gets_quicker || gets_right,
                "{change:?} against a leader that is heard"
            );
        }
    }

    fn restart(&mut self, store: StoreId) {
        let map = &self.state.map;
        let managed: Vec<(ShardId, Epoch)> = map
            .groups
            .iter()
            .filter_map(|(shard, row)| {
                row.manager().filter(|(_, by)| *by == store).map(|(epoch, _)| (*shard, epoch))
            })
            .collect();
        if let Some(node) = self.nodes.get_mut(&store) {
            let name = node.name.clone();
            let boot = node.boot + 1;
            *node = Node { boot, stale: managed.into_iter().collect(), ..self::node(name) };
        }
    }

    /// Whether every shard would have a majority of living or returning members without this store.
    fn can_lose(&self, store: StoreId) -> bool {
        let lost = |other: &StoreId| *other == store || self.state.map.state(*other) == NodeState::Left;
        self.state.map.groups.values().all(|row| {
            [row.members(), row.acting()].iter().all(|list| {
                let rest = list.as_slice().iter().copied().filter(|other| !lost(other));
                list.is_majority(rest)
            })
        })
    }

    fn trouble(&mut self) {
        let stores: Vec<StoreId> = self
            .nodes
            .keys()
            .copied()
            .filter(|store| self.state.map.state(*store) != NodeState::Left)
            .collect();
        let Some(&store) = self.random.choice(&stores) else { return };
        match self.random.u8(0..16) {
            0..5 if self.is_alive(store) => {
                let node = self.nodes.get_mut(&store).expect("it is there");
                node.alive = false;
                node.leads.clear();
            }
            5..9 if !self.is_alive(store) => self.restart(store),
            9 if stores.len() < 7 => self.join(None),
            10 if !self.is_alive(store) && self.can_lose(store) => self.join(Some(store)),
            11 if stores.len() > 3 && self.state.map.state(store) == NodeState::Up => {
                self.apply(vec![Change::SetNode { store, from: NodeState::Up, to: NodeState::Leaving }]);
            }
            12 => {
                let slow = if self.random.bool() { SLOW_SYNC } else { QUICK_SYNC };
                self.nodes.get_mut(&store).into_iter().for_each(|node| node.sync_micros = slow);
            }
            13 if self.state.map.state(store) == NodeState::Up => {
                self.apply(vec![Change::SetNode { store, from: NodeState::Up, to: NodeState::Draining }]);
            }
            14 if self.state.map.state(store) == NodeState::Draining => {
                self.apply(vec![Change::SetNode { store, from: NodeState::Draining, to: NodeState::Up }]);
            }
            15 => {
                let off = self.random.bool();
                self.nodes.get_mut(&store).into_iter().for_each(|node| node.off = off);
            }
            // The Raft leader changes, which resets the planner's backoff.
            _ => self.planner = Planner::new(self.planner.config.clone()),
        }
    }

    fn end_drains(&mut self) {
        let (from, to) = (NodeState::Draining, NodeState::Up);
        let drained = self.state.map.nodes.iter().filter(|(_, row)| row.state == from);
        let ends = drained.map(|(store, _)| Change::SetNode { store: *store, from, to }).collect();
        self.apply(ends);
    }

    fn join(&mut self, replaces: Option<StoreId>) {
        self.next_store += 1;
        let store = StoreId(self.next_store);
        let old = replaces.and_then(|old| self.nodes.remove(&old));
        let name = old.map_or_else(|| format!("n{}", store.0), |old| old.name);
        self.apply(vec![Change::Join { store, info: info(&name), replaces }]);
        self.nodes.insert(store, node(name));
    }

    fn run(&mut self) {
        let end = self.now + TROUBLE + HEALED;
        let healed = self.now + TROUBLE;
        while self.now < end {
            self.now += TICK;
            let troubled = self.now < healed;
            if troubled && self.random.u8(0..20) == 0 {
                self.trouble();
            }
            if self.now >= healed && self.now - healed < TICK {
                let down: Vec<StoreId> =
                    self.nodes.iter().filter(|(_, node)| !node.alive).map(|(store, _)| *store).collect();
                down.into_iter().for_each(|store| self.restart(store));
                if self.random.bool() {
                    self.end_drains();
                }
                // One disk may stay slow. Its node then leads nothing that another node can lead.
                let slow = self.random.choice(self.nodes.keys().copied()).filter(|_| self.random.bool());
                // One node's clock may stay wrong after the other faults have ended.
                let off = self.random.choice(self.nodes.keys().copied()).filter(|_| self.random.bool());
                for (store, node) in &mut self.nodes {
                    node.off = Some(*store) == off;
                    node.sync_micros = if Some(*store) == slow { SLOW_SYNC } else { QUICK_SYNC };
                }
            }
            self.work();
            if self.now.is_multiple_of(3 * TICK) {
                self.heartbeat(troubled);
            }
            if self.now.is_multiple_of(2 * TICK) {
                self.plan();
            }
        }
        self.converged();
    }

    /// Checks the invariants that must hold some time after the last fault.
    fn converged(&self) {
        let map = &self.state.map;
        let wanted = map.wanted(0);
        for (shard, row) in &map.groups {
            let (epoch, manager) = row.manager().expect("every shard has a manager");
            assert!(row.is_led() && self.is_alive(manager), "{shard:?} is led by a living node");
            assert_eq!(self.nodes[&manager].leads.get(shard), Some(&epoch));
            let unfit = self.unfit();
            let is_quick = |store: &StoreId| !unfit.contains(store);
            let quick = row.members().as_slice().iter().any(is_quick);
            let is_up = |store: &StoreId| map.state(*store) == NodeState::Up;
            let is_successor = |store: &StoreId| is_up(store) && (is_quick(store) || !is_quick(&manager));
            let is_only_one = !row.members().as_slice().iter().any(is_successor);
            assert!(is_up(&manager) || is_only_one, "{shard:?} is led by a node that drains: {row:?}");
            let members = row.members().as_slice();
            assert_eq!(members.len(), wanted, "{shard:?} has the copies asked for: {row:?}");
            assert!(row.learners.as_slice().is_empty(), "{shard:?} has nothing in flight: {row:?}");
            let stay = |store: &StoreId| map.eligible().any(|(other, _)| other == *store);
            assert!(members.iter().all(stay), "{shard:?} is kept by nodes that stay");
            let drains = map.nodes.values().any(|row| row.state == NodeState::Draining);
            assert!(
                drains || is_quick(&manager) || !quick,
                "{shard:?} is led by a node with a slow disk or a wrong clock"
            );
        }
        assert!(
            !map.nodes.keys().any(|store| map.is_leaving(*store)),
            "every node that was to leave has left"
        );
        assert!(self.now - self.changed > 10 * SECOND, "nothing moves any more");
        if map.nodes.values().any(|row| row.state == NodeState::Draining) {
            return;
        }
        let eligible: BTreeSet<StoreId> = map.eligible().map(|(store, _)| store).collect();
        let spread = |counts: BTreeMap<StoreId, usize>| {
            let counts: Vec<usize> = counts
                .into_iter()
                .filter(|(store, _)| eligible.contains(store))
                .map(|(_, count)| count)
                .collect();
            counts.iter().max().copied().unwrap_or(0) - counts.iter().min().copied().unwrap_or(0)
        };
        // A node with a slow disk leads nothing, so balance is expected only if all nodes are healthy.
        if self.off().is_empty() && self.nodes.values().all(|node| node.sync_micros == QUICK_SYNC) {
            assert!(spread(map.managed()) <= 2, "leaders are spread: {:?}", map.managed());
            assert!(spread(map.kept()) <= 2, "shards are spread: {:?}", map.kept());
        }
    }
}

#[test]
fn every_shard_eventually_has_a_leader_after_random_faults() {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let seeds = match number("SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("SEEDS").unwrap_or(sized(2, 10)),
    };
    for seed in seeds {
        let life = std::panic::catch_unwind(|| World::new(seed).run());
        assert!(life.is_ok(), "SEED={seed} replays this life");
    }
}
