//! The decision logic of the control plane without Raft, sockets and clocks: heartbeats go in, and
//! nominations of leaders come out. It lets the simulation of whole replicas choose leaders with the same
//! planner that real nodes run.

use crate::change::{Change, Proposal, RequestId, State};
use crate::detector::Detector;
use crate::heartbeat::{Heartbeat, Report, Reports};
use crate::map::{ClusterId, GroupRow, NamespaceRow, NodeInfo, ShardId};
use crate::planner::{Planner, PlannerConfig};
use crate::protocol::PROTOCOL;
use kvorum_catalog::namespace::Mode;
use kvorum_catalog::settings::NamespaceSettings;
use kvorum_sync::{Epoch, Members, Membership, OpId, StoreId};
use std::collections::BTreeMap;

/// The only shard in the map.
pub const SHARD: ShardId = ShardId { namespace: 0, index: 0 };

/// A heartbeat in transit.
#[derive(Clone, Debug)]
pub struct SimHeartbeat(Heartbeat);

/// One node's side of the control plane: the heartbeats that it receives, and the reports of its replica.
#[derive(Debug)]
pub struct NodeSide {
    boot: u64,
    heartbeats: u64,
    detector: Detector,
    reports: Reports,
}

impl NodeSide {
    /// Creates the state of a starting node. `boot` is a random number chosen at this start.
    #[must_use]
    pub fn new(boot: u64) -> NodeSide {
        NodeSide { boot, heartbeats: 0, detector: Detector::default(), reports: Reports::default() }
    }

    /// Adds a report of the local replica about [`SHARD`], at `now` microseconds.
    pub fn noticed(&mut self, report: &Report, now: u64) {
        self.reports.add(report, now);
    }

    /// Reports that the leader of this epoch is unreachable. The local replica holds everything up to `at`.
    pub fn leader_is_silent(&mut self, epoch: Epoch, at: OpId, now: u64) {
        self.reports.add(&Report::LeaderMissing { shard: SHARD, epoch, at }, now);
    }

    /// Reports that the local replica, which leads in this epoch, has found a learner caught up.
    pub fn learner_is_ready(&mut self, epoch: Epoch, store: StoreId, now: u64) {
        self.reports.add(&Report::LearnerReady { shard: SHARD, epoch, store }, now);
    }

    /// Records a heartbeat from another node.
    pub fn hears(&mut self, from: StoreId, heartbeat: &SimHeartbeat, now: u64) {
        self.detector.heartbeat(from, heartbeat.0.clone(), now);
    }

    /// Returns the next heartbeat, assuming that the node knows the newest map.
    pub fn heartbeat(&mut self, plane: &SimHarness, now: u64) -> SimHeartbeat {
        let map = &plane.state.map;
        self.detector.check_clock(map, now);
        self.reports.prune(map, now);
        self.heartbeats += 1;
        SimHeartbeat(Heartbeat {
            boot: self.boot,
            number: self.heartbeats,
            hears: self.detector.heard(now),
            sync_micros: 0,
            control_sync_micros: 0,
            halted: self.reports.halted(),
            behind: self.reports.behind(),
            map_version: map.version,
            problems: Vec::new(),
            remaining: None,
            clock: None,
            reports: self.reports.list(),
            available: None,
            applied_version: None,
            knows_users: true,
            protocol: PROTOCOL,
            knows_max_size: true,
            ..Heartbeat::default()
        })
    }
}

/// The map, and the planner that changes it.
#[derive(Debug)]
pub struct SimHarness {
    state: State,
    detector: Detector,
    planner: Planner,
    entries: u64,
}

impl SimHarness {
    /// Creates a cluster of these nodes, with one shard that all of them store.
    #[must_use]
    pub fn new(stores: &[StoreId]) -> SimHarness {
        let copies = u8::try_from(stores.len()).ok();
        let mut settings = NamespaceSettings::new(Mode::Strong);
        (settings.shards, settings.replication) = (1, copies);
        let row = NamespaceRow { name: "0".to_owned(), settings, active: true, dropped: false };
        let found = Change::Found {
            cluster: ClusterId(1),
            nodes: stores.iter().enumerate().map(|(at, store)| (*store, info(at))).collect(),
            namespaces: BTreeMap::from([(SHARD.namespace, row)]),
        };
        let mut plane = SimHarness {
            state: State::default(),
            detector: Detector::default(),
            planner: Planner::new(PlannerConfig::default()),
            entries: 0,
        };
        plane.apply(vec![found]);
        plane
    }

    fn apply(&mut self, changes: Vec<Change>) {
        self.entries += 1;
        let id = RequestId { number: self.entries, ..RequestId::default() };
        self.state.apply(&Proposal { id, changes });
    }

    /// Replaces the store of the node with index `at` by the new store `fresh`.
    pub fn replaces(&mut self, at: usize, fresh: StoreId) {
        let info = info(at);
        let replaces = self.state.map.named(&info.name);
        self.apply(vec![Change::Join { store: fresh, info, replaces }]);
    }

    /// Records a heartbeat.
    pub fn hears(&mut self, from: StoreId, heartbeat: SimHeartbeat, now: u64) {
        self.detector.heartbeat(from, heartbeat.0, now);
    }

    /// Simulates a change of the Raft leader. The new one has received all heartbeats too, but has no backoff
    /// state.
    pub fn change_raft_leader(&mut self) {
        self.planner = Planner::new(PlannerConfig::default());
    }

    /// Runs one planning round and applies its changes.
    pub fn decide(&mut self, now: u64) {
        self.detector.check_clock(&self.state.map, now);
        let changes = self.planner.plan(&self.state.map, &self.detector.view(now));
        if !changes.is_empty() {
            self.apply(changes);
        }
    }

    fn row(&self) -> Option<&GroupRow> {
        self.state.map.groups.get(&SHARD)
    }

    /// Returns the latest nomination of a leader for the shard: its epoch, the nominated replica and the
    /// members.
    #[must_use]
    pub fn nomination(&self) -> Option<(Epoch, StoreId, Membership)> {
        let last = self.row()?.nomination.as_ref()?;
        Some((last.epoch, last.manager, last.membership.clone()))
    }

    /// Returns the replicas that are to be caught up, once the last nominated replica is known to lead.
    #[must_use]
    pub fn learners(&self) -> Option<Members> {
        self.row().filter(|row| row.is_led()).map(|row| row.learners.clone())
    }

    /// Returns whether the nominated replica leads the shard and the shard's members are exactly `stores`.
    #[must_use]
    pub fn is_settled(&self, stores: &[StoreId]) -> bool {
        self.row().is_some_and(|row| {
            row.is_led() && row.members() == row.acting() && *row.members() == Members::of(stores)
        })
    }
}

fn info(at: usize) -> NodeInfo {
    NodeInfo { name: format!("n{at}"), peer: format!("n{at}:1"), ..NodeInfo::default() }
}
