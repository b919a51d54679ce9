//! The real planner and cluster map, with modelled nodes that report load and react to the map.

use crate::change::{Applied, Change};
use crate::decisions::Step;
use crate::detector::View;
use crate::load_report::LoadReport;
use crate::map::{Map, ShardId};
use crate::planner::Planner;
use crate::planner::tests::SECOND;
use crate::regroup_tests::{found, info, settings};
use kvorum_catalog::boot_time::thread_cpu_micros;
use kvorum_sync::StoreId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The commands per second that keep a node of normal speed busy.
const FULL_RATE: f64 = 100_000.0;

/// The time that a new replica needs to copy its data.
const COPY_SECONDS: u64 = 5;

/// The use of one shard. Rates are in units of [`FULL_RATE`].
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Demand {
    pub rate: f64,
    pub crossing: f64,
    pub is_pipelined: bool,
    pub latch: f64,
    pub mib: u64,
    /// The node that receives all commands. Otherwise three nodes share them.
    pub gateway: Option<StoreId>,
}

#[derive(Default)]
pub(super) struct World {
    pub map: Map,
    pub view: View,
    pub planner: Planner,
    pub demand: BTreeMap<ShardId, Demand>,
    /// How many times longer than normal a node needs for a command.
    pub slowness: BTreeMap<StoreId, f64>,
    /// Whether all nodes run on one core, so that more groups only add work.
    pub shares_a_core: bool,
    pub distant: BTreeSet<StoreId>,
    pub free_gib: BTreeMap<StoreId, u64>,
    /// The largest relative error of a measurement.
    pub noise: f64,
    /// Whether a node's utilization is the square root of its load, as batches grow with the load.
    pub is_batching: bool,
    pub random: fastrand::Rng,
    /// The second in which each decision was made, with its action and reason.
    pub decisions: Vec<(u64, String)>,
    /// The number of changes to groups, and the second of the last one.
    pub changes: usize,
    pub changed_at: u64,
    /// The CPU time of each planning round in microseconds.
    pub round_micros: Vec<u64>,
    learning_since: BTreeMap<ShardId, u64>,
}

impl World {
    /// Returns a cluster with an unused namespace of 16 shards.
    pub(super) fn new(nodes: u64) -> World {
        let map = found(&vec![6; nodes as usize], settings(16, None));
        let mut world = World { map, random: fastrand::Rng::with_seed(1), ..World::default() };
        world.grow(nodes);
        world
    }

    pub(super) fn grow(&mut self, nodes: u64) {
        let all: BTreeSet<StoreId> = (1..=nodes).map(StoreId).collect();
        for &store in &all {
            self.map.apply(&Change::Join { store, info: info(store, 6), replaces: None }).unwrap();
            self.view.alive.entry(store).or_insert(self.view.now);
            self.view.hears.insert(store, all.clone());
        }
    }

    pub(super) fn add_namespace(&mut self, shards: u16, groups: Option<u16>) -> u16 {
        let (name, settings) = (format!("n{}", self.map.namespaces.len()), settings(shards, groups));
        let Ok(Applied::Namespace(id)) = self.map.apply(&Change::CreateNamespace { name, settings }) else {
            panic!("the namespace was refused");
        };
        self.map.apply(&Change::Activate { id }).unwrap();
        id
    }

    /// Spreads `load` evenly over a namespace. The share `crossing` of its commands uses all shards.
    pub(super) fn set_load(&mut self, namespace: u16, load: f64, crossing: f64) {
        let shards = self.map.namespaces[&namespace].settings.shards;
        for index in 0..shards {
            let demand = self.demand.entry(ShardId { namespace, index }).or_default();
            demand.rate = load / f64::from(shards);
            demand.crossing = if index == 0 { 0.0 } else { load * crossing };
        }
    }

    pub(super) fn seconds(&self) -> u64 {
        self.view.now / SECOND
    }

    /// Returns the true load of each node that leads a group.
    pub(super) fn loads(&self) -> BTreeMap<StoreId, f64> {
        let mut loads = BTreeMap::new();
        for (shard, demand) in &self.demand {
            if let Some((_, leader)) = self.map.group_of(*shard).and_then(|(_, row)| row.manager()) {
                *loads.entry(leader).or_default() += demand.rate * self.slowness.get(&leader).unwrap_or(&1.0);
            }
        }
        loads
    }

    pub(super) fn peak(&self) -> f64 {
        self.loads().into_values().fold(0.0, f64::max)
    }

    fn report_load(&mut self) {
        let (loads, nodes) = (self.loads(), self.map.nodes.len());
        let mut measure = |value: f64| (value * (1.0 + self.noise * (2.0 * self.random.f64() - 1.0))) as u64;
        let mut reports = vec![LoadReport::default(); nodes];
        for (number, (&ShardId { namespace, index }, demand)) in self.demand.iter().enumerate() {
            // Clients wait for their replies, so a saturated leader limits their rate.
            let leader = self.map.group_of(ShardId { namespace, index }).and_then(|(_, row)| row.manager());
            let load = leader.map_or(0.0, |(_, leader)| loads[&leader]);
            let shared = loads.values().sum::<f64>() * (0.8 + 0.2 * loads.len() as f64);
            let full_rate = FULL_RATE / if self.shares_a_core { shared } else { load }.max(1.0);
            for turn in 0..3 {
                let gateway = demand.gateway.map_or((number + turn) % nodes, |store| store.0 as usize - 1);
                reports[gateway].commands.push((namespace, index, measure(demand.rate * full_rate / 3.0)));
            }
            let entry = |value: u64| (value > 0).then_some((namespace, index, value));
            let report = &mut reports[number % nodes];
            report.crossings.extend(entry(measure(demand.crossing * full_rate)));
            report.pipelined.extend(entry((demand.rate * full_rate) as u64).filter(|_| demand.is_pipelined));
            report.latch_permille.extend(entry(measure(demand.latch * 1000.0)));
            report.shard_mib.extend(entry(demand.mib));
        }
        for (store, mut report) in (1..).map(StoreId).zip(reports) {
            let load = loads.get(&store).copied().unwrap_or_default();
            report.busy_permille =
                measure(1000.0 * if self.is_batching { load.sqrt() } else { load }).min(1000);
            report.majority_micros = Some(if self.distant.contains(&store) { 40_000 } else { 500 });
            report.free_bytes = self.free_gib.get(&store).map(|gib| gib << 30);
            self.view.loads.insert(store, Arc::new(report));
        }
    }

    fn report_replicas(&mut self) {
        let View { led, ready, sealed, now, .. } = &mut self.view;
        [&mut *led, &mut *ready, &mut *sealed].into_iter().for_each(BTreeMap::clear);
        let learning = std::mem::take(&mut self.learning_since);
        for (&shard, row) in &self.map.groups {
            let Some((epoch, manager)) = row.manager() else { continue };
            let of = |stores: &[StoreId]| (shard, stores.iter().map(|store| (*store, epoch)).collect());
            led.extend((!row.is_led()).then(|| of(&[manager])));
            sealed.extend(row.sealed_in.map(|_| of(row.members().as_slice())));
            if !row.learners.as_slice().is_empty() {
                let since = learning.get(&shard).copied().unwrap_or(*now);
                self.learning_since.insert(shard, since);
                ready.extend((*now - since >= COPY_SECONDS * SECOND).then(|| of(row.learners.as_slice())));
            }
        }
    }

    /// Runs the planner once a second, and only as often as the nodes report while nothing changes.
    pub(super) fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.view.now += SECOND;
            if self.seconds() % 3 == 1 {
                self.report_load();
            } else if self.seconds() > self.changed_at + 2 * COPY_SECONDS {
                continue;
            }
            self.report_replicas();
            let before = thread_cpu_micros();
            let changes = self.planner.plan(&self.map, &self.view);
            self.round_micros.push(thread_cpu_micros() - before);
            changes.iter().for_each(|change| self.apply(change));
        }
    }

    fn apply(&mut self, change: &Change) {
        self.map.apply(change).unwrap();
        if let Change::Decide(Step::Begin(decision)) = change {
            self.decisions
                .push((self.seconds(), format!("{} {}", decision.action.word(), decision.reason.word())));
        }
        if !matches!(change, Change::Decide(Step::Release(_) | Step::Explain(_))) {
            (self.changes, self.changed_at) = (self.changes + 1, self.seconds());
        }
    }

    /// Runs for `seconds`, and returns the decisions of that time.
    pub(super) fn decide(&mut self, seconds: u64) -> Vec<String> {
        let before = self.decisions.len();
        self.run(seconds);
        self.decisions[before..].iter().map(|(_, decision)| decision.clone()).collect()
    }
}
