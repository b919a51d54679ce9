//! The failure detector. It uses only heartbeats and times that the caller passes in. Every voter runs one,
//! so that a new Raft leader has a current view immediately.

use crate::available::AvailableReport;
use crate::decommission::Remaining;
use crate::heartbeat::{Heartbeat, REPORT_LIFE_MICROS, Report};
use crate::load_report::LoadReport;
use crate::map::{Map, NodeState, ShardId};
use crate::replica_report::ReplicaReport;
use kvorum_catalog::ShardRange;
use kvorum_catalog::problem::Problem;
use kvorum_sync::{Ask, Epoch, OpId, StoreId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How often a node sends its heartbeat.
pub(crate) const HEARTBEAT_EVERY_MICROS: u64 = 150_000;

/// A node is considered dead after this much silence: six heartbeats.
pub(crate) const DEAD_AFTER_MICROS: u64 = 900_000;

/// If more time than this passes between two checks of the failure detector, this node was itself paused, and
/// the missing heartbeats do not mean that the other nodes were silent.
const STALL_MICROS: u64 = 350_000;

/// A link between two running nodes counts as broken after this much silence. The delay is needed because
/// nodes notice at slightly different times that another has started or died.
const LINK_BROKEN_AFTER_MICROS: u64 = 3_000_000;

/// The last heartbeat received from one node.
#[derive(Debug)]
struct LastHeartbeat {
    boot: u64,
    number: u64,
    /// The arrival time of the last heartbeat.
    last: u64,
    /// The time since which heartbeats have arrived without a gap.
    since: u64,
    hears: BTreeSet<StoreId>,
    sync_micros: u64,
    control_sync_micros: u64,
    halted: bool,
    behind: bool,
    is_terminating: bool,
    congested: Vec<StoreId>,
    map_version: u64,
    problems: Vec<Problem>,
    remaining: Option<Remaining>,
    reports: Vec<Report>,
    protocol: u16,
    zone: String,
    sentinel: String,
    resp_replica: String,
    synced: u64,
    replicas: ReplicaReport,
    available: Option<AvailableReport>,
    applied_version: u64,
    stored_version: u16,
    load: Option<Arc<LoadReport>>,
}

/// The received heartbeats. Times are microseconds on a single clock.
#[derive(Debug, Default)]
pub(crate) struct Detector {
    nodes: BTreeMap<StoreId, LastHeartbeat>,
    /// For each node that has never sent a heartbeat, the time when one was first expected.
    awaited: BTreeMap<StoreId, u64>,
    /// The time of the last call of [`Detector::refresh`].
    last_check: u64,
    /// Pairs of running nodes of which one does not hear the other, and since when.
    silent_links: BTreeMap<(StoreId, StoreId), u64>,
}

/// The state of one node, for status reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Liveness {
    /// The time since the last heartbeat; `None` if none has arrived since this node started.
    pub silent_micros: Option<u64>,
    pub sync_micros: u64,
    /// Whether the node's store rejects writes.
    pub halted: bool,
    pub map_version: u64,
    /// The problems that the node reports about itself.
    pub problems: Vec<Problem>,
    pub zone: String,
    /// The last durable write-ahead log sequence of the node's store.
    pub synced: u64,
}

/// A snapshot of all heartbeats at one moment: the input of the planner.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct View {
    pub now: u64,
    /// The Unix time in milliseconds, with which decisions are labelled.
    pub unix_ms: u64,
    /// The latest load report of each live node. Only voters receive them.
    pub loads: BTreeMap<StoreId, Arc<LoadReport>>,
    /// The nodes with recent heartbeats, and since when each has been alive.
    pub alive: BTreeMap<StoreId, u64>,
    /// The nodes that have been silent for too long, and since when. A node that has never sent a heartbeat
    /// is at first neither alive nor dead.
    pub dead: BTreeMap<StoreId, u64>,
    /// The recent sync latency of each live node; 0 if it has not synced lately.
    pub sync_micros: BTreeMap<StoreId, u64>,
    /// Live nodes whose stores reject writes.
    pub halted: BTreeSet<StoreId>,
    /// Live nodes that are catching up.
    pub behind: BTreeSet<StoreId>,
    /// Live nodes that only wait for the permission to stop.
    pub terminating: BTreeSet<StoreId>,
    /// The number that identifies the process of each live node.
    pub boots: BTreeMap<StoreId, u64>,
    /// Pairs of nodes whose link is too narrow for its data.
    pub congested: BTreeSet<(StoreId, StoreId)>,
    /// Live nodes whose wall clocks are wrong.
    pub off: BTreeSet<StoreId>,
    /// For each live node, the nodes whose heartbeats it receives.
    pub hears: BTreeMap<StoreId, BTreeSet<StoreId>>,
    /// Members that have lost contact with the leader of the given epoch, and their log positions.
    pub missing: BTreeMap<ShardId, BTreeMap<StoreId, (Epoch, OpId)>>,
    /// For each group, the members that ask the control plane to nominate a leader in an epoch above the
    /// given one, with their reasons.
    pub wants: BTreeMap<ShardId, BTreeMap<StoreId, (Epoch, Ask)>>,
    /// Members that report being the leader, and in which epoch.
    pub led: BTreeMap<ShardId, BTreeMap<StoreId, Epoch>>,
    /// Learners that the leader of the given epoch reports as caught up.
    pub ready: BTreeMap<ShardId, BTreeMap<StoreId, Epoch>>,
    /// For each group that is sealed (stopped for a split or merge), the members that have applied its whole
    /// log, and the epoch in which they have.
    pub sealed: BTreeMap<ShardId, BTreeMap<StoreId, Epoch>>,
    /// The cluster version that each running node has recorded in its store.
    pub stored_versions: BTreeMap<StoreId, u16>,
    /// The version of the map that each live node has.
    pub map_versions: BTreeMap<StoreId, u64>,
    /// The data of available namespaces that leaving nodes still hold.
    pub remaining: BTreeMap<StoreId, Remaining>,
    /// The zones of the nodes that have one, dead nodes included.
    pub zones: BTreeMap<StoreId, String>,
    /// The state of the replicas on each live node, from its heartbeats. Nodes with nothing to report are
    /// omitted.
    pub replicas: BTreeMap<StoreId, ReplicaReport>,
    /// The last report of each node about its replicas of available namespaces, dead nodes included.
    pub available: BTreeMap<StoreId, AvailableReport>,
    /// Pairs of running nodes of which one has not heard the other for a while, the lower store first.
    pub broken_links: BTreeSet<(StoreId, StoreId)>,
}

impl View {
    /// Returns whether this node receives heartbeats from `store`.
    pub(crate) fn is_alive(&self, store: StoreId) -> bool {
        self.alive.contains_key(&store)
    }

    /// Returns whether a node is known to have been silent for too long.
    pub(crate) fn is_dead(&self, store: StoreId) -> bool {
        self.dead.contains_key(&store)
    }

    /// Returns whether a node's first heartbeat is still expected. The map is needed to exclude removed nodes,
    /// which the detector no longer tracks and therefore reports as neither alive nor dead.
    pub(crate) fn is_awaited(&self, map: &Map, store: StoreId) -> bool {
        !self.is_alive(store) && !self.is_dead(store) && map.state(store) != NodeState::Left
    }

    /// Returns whether a node's heartbeats reach this node, or reach another live node.
    pub(crate) fn is_running(&self, store: StoreId) -> bool {
        self.is_alive(store) || self.hears.values().any(|heard| heard.contains(&store))
    }

    /// How long a node has been dead; 0 if another node still hears it.
    pub(crate) fn silent_micros(&self, store: StoreId) -> u64 {
        match self.dead.get(&store) {
            Some(since) if !self.is_running(store) => self.now.saturating_sub(*since),
            _ => 0,
        }
    }

    /// Returns whether the link between `store` and some other running node is broken in either direction.
    pub(crate) fn has_broken_link(&self, store: StoreId) -> bool {
        self.broken_links.iter().any(|(one, other)| *one == store || *other == store)
    }

    /// How many of `others` share the zone of `store`. A node without a zone shares none.
    pub(crate) fn in_same_zone(&self, store: StoreId, others: &[StoreId]) -> usize {
        let Some(zone) = self.zones.get(&store) else { return 0 };
        others.iter().filter(|other| **other != store && self.zones.get(other) == Some(zone)).count()
    }

    pub(crate) fn is_stopping(&self, store: StoreId) -> bool {
        self.replicas.get(&store).is_some_and(|report| report.is_stopping)
    }

    pub(crate) fn is_rebuilding(&self, shard: ShardId, store: StoreId) -> bool {
        self.replicas.get(&store).is_some_and(|report| report.rebuilding.contains(&shard))
    }

    pub(crate) fn is_receiving(&self, shard: ShardId, store: StoreId) -> bool {
        self.replicas.get(&store).is_some_and(|report| report.receiving.contains(&shard))
    }

    pub(crate) fn is_damaged(&self, shard: ShardId, store: StoreId) -> bool {
        self.replicas.get(&store).is_some_and(|report| report.damaged.contains(&shard))
    }

    /// Whether a replica is neither damaged nor being rebuilt.
    pub(crate) fn is_sound(&self, shard: ShardId, store: StoreId) -> bool {
        !self.is_damaged(shard, store) && !self.is_rebuilding(shard, store)
    }

    /// Whether a running member of `group` can read all of `shard`.
    pub(crate) fn has_sound_copy(&self, group: ShardRange, shard: ShardId, store: StoreId) -> bool {
        // A damaged replica still serves if its report names only other shards of the group.
        let is_damage_elsewhere = |report: &ReplicaReport| {
            !report.damaged_shards.contains(&shard)
                && group.iter().any(|other| report.damaged_shards.contains(&other))
        };
        self.is_alive(store)
            && !self.is_rebuilding(group.first, store)
            && (!self.is_damaged(group.first, store)
                || self.replicas.get(&store).is_some_and(is_damage_elsewhere))
    }

    /// The nodes that some leader reports as not caught up.
    pub(crate) fn lagging(&self) -> BTreeSet<StoreId> {
        self.replicas.values().flat_map(|report| &report.lagging).copied().collect()
    }

    /// Returns whether the live node `listener` receives heartbeats from `speaker`.
    pub(crate) fn hears(&self, listener: StoreId, speaker: StoreId) -> bool {
        listener == speaker || self.hears.get(&listener).is_some_and(|heard| heard.contains(&speaker))
    }
}

impl Detector {
    /// Records a heartbeat, unless it has arrived out of order. Returns whether it has news for the planner: its
    /// reports about groups, or about the data that a leaving node still holds, differ from those of the previous
    /// one.
    pub(crate) fn heartbeat(&mut self, from: StoreId, heartbeat: Heartbeat, now: u64) -> bool {
        let before = self.nodes.get(&from);
        if before.is_some_and(|heard| heard.boot == heartbeat.boot && heard.number >= heartbeat.number) {
            return false;
        }

        let has_news = before
            .is_none_or(|heard| heard.reports != heartbeat.reports || heard.remaining != heartbeat.remaining);
        let same_process = before.filter(|heard| heard.boot == heartbeat.boot);
        // A restart, or a silence long enough to count as death, begins a new period of being alive.
        let since = match same_process {
            Some(heard) if now.saturating_sub(heard.last) < DEAD_AFTER_MICROS => heard.since,
            _ => now,
        };

        let heard = LastHeartbeat {
            boot: heartbeat.boot,
            number: heartbeat.number,
            last: now,
            since,
            hears: heartbeat.hears.into_iter().collect(),
            sync_micros: heartbeat.sync_micros,
            control_sync_micros: heartbeat.control_sync_micros,
            halted: heartbeat.halted,
            behind: heartbeat.behind,
            is_terminating: heartbeat.is_terminating,
            congested: heartbeat.congested,
            map_version: heartbeat.map_version,
            problems: heartbeat.problems,
            remaining: heartbeat.remaining,
            reports: heartbeat.reports,
            protocol: heartbeat.protocol,
            zone: heartbeat.zone,
            sentinel: heartbeat.sentinel,
            resp_replica: heartbeat.resp_replica,
            synced: heartbeat.synced,
            replicas: heartbeat.replicas,
            available: heartbeat.available,
            applied_version: heartbeat.applied_version,
            stored_version: heartbeat.stored_version,
            // A measurement of the load is sent only once, and stays valid until the next one.
            load: heartbeat.load.map(Arc::new).or_else(|| same_process?.load.clone()),
        };

        self.nodes.insert(from, heard);
        self.awaited.remove(&from);
        has_news
    }

    /// Detects whether this node was itself paused (stopped, suspended, starved) since the last call. It then
    /// received no heartbeats, and must not count the other nodes as dead because of that. Call this before any
    /// query of the detector. It also updates which nodes are awaited, and which links are silent.
    pub(crate) fn refresh(&mut self, map: &Map, now: u64) {
        if self.has_stalled(now) {
            let pause = now.saturating_sub(self.last_check);
            // A heartbeat that is newer than the last check may have arrived before the pause or after it.
            for heard in self.nodes.values_mut() {
                heard.last = (heard.last + pause).min(now);
            }
            for expected_at in self.awaited.values_mut() {
                *expected_at += pause;
            }
        }
        self.last_check = now;

        self.nodes.retain(|store, _| map.state(*store) != NodeState::Left);
        self.awaited.retain(|store, _| map.nodes.contains_key(store));
        for (store, row) in &map.nodes {
            if row.state != NodeState::Left && !self.nodes.contains_key(store) {
                self.awaited.entry(*store).or_insert(now);
            }
        }

        // A link that was already silent retains the time at which that began.
        let silent = self.find_silent_links(map, now);
        self.silent_links = silent
            .into_iter()
            .map(|link| (link, self.silent_links.get(&link).copied().unwrap_or(now)))
            .collect();
    }

    /// Returns whether this node was paused, and [`Detector::refresh`] has not allowed for that yet.
    pub(crate) fn has_stalled(&self, now: u64) -> bool {
        self.last_check > 0 && now.saturating_sub(self.last_check) > STALL_MICROS
    }

    /// Returns the pairs of running nodes of which one does not hear the other, the lower store first.
    fn find_silent_links(&self, map: &Map, now: u64) -> BTreeSet<(StoreId, StoreId)> {
        let alive: Vec<_> = self.nodes.iter().filter(|(store, _)| self.is_alive(**store, now)).collect();
        // Usually every live node hears exactly the live nodes, which is cheap to check.
        let is_fully_connected =
            alive.iter().all(|(_, heard)| heard.hears.iter().eq(alive.iter().map(|(store, _)| *store)));
        if is_fully_connected {
            return BTreeSet::new();
        }

        // A node counts as running if this node or any live node hears it.
        let heard = alive.iter().flat_map(|(store, heard)| heard.hears.iter().chain([*store]));
        let running: BTreeSet<StoreId> =
            heard.copied().filter(|store| map.state(*store) != NodeState::Left).collect();

        let mut links = BTreeSet::new();
        for (&listener, heard) in alive {
            let unheard = running.difference(&heard.hears).filter(|speaker| **speaker != listener);
            links.extend(unheard.map(|speaker| (listener.min(*speaker), listener.max(*speaker))));
        }
        links
    }

    /// Returns the address of a node's Sentinel listener from its last heartbeat, if it has one.
    pub(crate) fn sentinel(&self, store: StoreId) -> Option<&str> {
        self.nodes.get(&store).map(|node| node.sentinel.as_str()).filter(|address| !address.is_empty())
    }

    /// Like [`sentinel`](Self::sentinel), for the listener that reports the role of a replica.
    pub(crate) fn resp_replica(&self, store: StoreId) -> Option<&str> {
        self.nodes.get(&store).map(|node| node.resp_replica.as_str()).filter(|address| !address.is_empty())
    }

    /// Returns the version of the map whose namespaces a node used at its last heartbeat; 0 if it has sent none.
    pub(crate) fn applied_version(&self, store: StoreId) -> u64 {
        self.nodes.get(&store).map_or(0, |heard| heard.applied_version)
    }

    /// Returns whether a recent heartbeat has arrived from `store`.
    pub(crate) fn is_alive(&self, store: StoreId, now: u64) -> bool {
        self.nodes.get(&store).is_some_and(|heard| now.saturating_sub(heard.last) < DEAD_AFTER_MICROS)
    }

    /// Returns the time since a node's last heartbeat, or since its first one was expected; 0 for an unknown
    /// node.
    pub(crate) fn silent_micros(&self, store: StoreId, now: u64) -> u64 {
        let last = self.nodes.get(&store).map(|heard| heard.last);
        last.or_else(|| self.awaited.get(&store).copied()).map_or(0, |last| now.saturating_sub(last))
    }

    /// All nodes whose heartbeats arrive.
    pub(crate) fn heard(&self, now: u64) -> Vec<StoreId> {
        self.nodes.keys().copied().filter(|store| self.is_alive(*store, now)).collect()
    }

    /// Returns how long a live node takes to make an entry of the control plane's log durable.
    pub(crate) fn control_sync_micros(&self, store: StoreId, now: u64) -> Option<u64> {
        let heard = self.nodes.get(&store)?;
        self.is_alive(store, now).then_some(heard.control_sync_micros)
    }

    /// Returns the last known state of a node.
    pub(crate) fn liveness(&self, store: StoreId, now: u64) -> Liveness {
        let heard = self.nodes.get(&store);
        Liveness {
            silent_micros: heard.map(|heard| now.saturating_sub(heard.last)),
            sync_micros: heard.map_or(0, |heard| heard.sync_micros),
            halted: heard.is_some_and(|heard| heard.halted),
            map_version: heard.map_or(0, |heard| heard.map_version),
            problems: heard.map(|heard| heard.problems.clone()).unwrap_or_default(),
            zone: heard.map(|heard| heard.zone.clone()).unwrap_or_default(),
            synced: heard.map_or(0, |heard| heard.synced),
        }
    }

    /// Returns whether a live node reports a full disk.
    pub(crate) fn has_full_node(&self, now: u64) -> bool {
        self.nodes.iter().any(|(store, heard)| heard.replicas.has_full_disk() && self.is_alive(*store, now))
    }

    /// Returns the protocol version of a live node.
    pub(crate) fn protocol(&self, store: StoreId, now: u64) -> Option<u16> {
        let heard = self.nodes.get(&store)?;
        self.is_alive(store, now).then_some(heard.protocol)
    }

    /// Returns the planner's input as of `now`: which nodes are alive or dead, and what their last heartbeats reported.
    /// A node that has never sent one counts as dead once it has been awaited for too long.
    pub(crate) fn view(&self, now: u64) -> View {
        let mut view = View { now, ..View::default() };
        for (&store, &expected_at) in &self.awaited {
            if now.saturating_sub(expected_at) >= DEAD_AFTER_MICROS {
                view.dead.insert(store, expected_at);
            }
        }

        let is_lasting = |(_, since): &(_, &u64)| now.saturating_sub(**since) >= LINK_BROKEN_AFTER_MICROS;
        view.broken_links = self.silent_links.iter().filter(is_lasting).map(|(link, _)| *link).collect();

        for (&store, heard) in &self.nodes {
            // The zone and the state of the available namespaces matter for dead nodes too.
            if !heard.zone.is_empty() {
                view.zones.insert(store, heard.zone.clone());
            }
            if let Some(report) = &heard.available {
                view.available.insert(store, report.clone());
            }

            if !self.is_alive(store, now) {
                view.dead.insert(store, heard.last);
                continue;
            }

            view.alive.insert(store, heard.since);
            view.boots.insert(store, heard.boot);
            view.stored_versions.insert(store, heard.stored_version);
            view.map_versions.insert(store, heard.map_version);
            view.hears.insert(store, heard.hears.clone());
            view.sync_micros.insert(store, heard.sync_micros);
            view.congested.extend(heard.congested.iter().map(|other| (store, *other)));

            if heard.is_terminating {
                view.terminating.insert(store);
            }
            if heard.halted {
                view.halted.insert(store);
            }
            if heard.behind {
                view.behind.insert(store);
            }

            if let Some(load) = &heard.load {
                view.loads.insert(store, load.clone());
            }
            if let Some(remaining) = &heard.remaining {
                view.remaining.insert(store, remaining.clone());
            }
            if !heard.replicas.is_empty() {
                view.replicas.insert(store, heard.replicas.clone());
            }
            for report in &heard.reports {
                view.add_report(store, report);
            }
        }
        view
    }
}

impl View {
    /// Returns whether a live node reports a full disk.
    pub(crate) fn is_full(&self, store: StoreId) -> bool {
        self.replicas.get(&store).is_some_and(ReplicaReport::has_full_disk)
    }

    /// Adds a report of the node `from` about one of its groups. Other reports are ignored, because they arrive as
    /// separate fields of the heartbeat.
    fn add_report(&mut self, from: StoreId, report: &Report) {
        match *report {
            Report::Led { shard, epoch } => {
                self.led.entry(shard).or_default().insert(from, epoch);
            }
            Report::Wants { shard, above, why } => {
                self.wants.entry(shard).or_default().insert(from, (above, why));
            }
            Report::LeaderMissing { shard, epoch, at } => {
                self.missing.entry(shard).or_default().insert(from, (epoch, at));
            }
            // The leader sends this report about a learner, so it is recorded under the learner.
            Report::LearnerReady { shard, epoch, store } => {
                self.ready.entry(shard).or_default().insert(store, epoch);
            }
            Report::Sealed { shard, epoch } => {
                self.sealed.entry(shard).or_default().insert(from, epoch);
            }
            Report::StoreState { .. }
            | Report::StoredVersion(_)
            | Report::Available(_)
            | Report::Applied { .. }
            | Report::Remaining(_)
            | Report::Behind(_)
            | Report::Problems(_)
            | Report::Replicas(_) => {}
        }
    }
}

const _: () =
    assert!(DEAD_AFTER_MICROS >= 5 * HEARTBEAT_EVERY_MICROS && REPORT_LIFE_MICROS < DEAD_AFTER_MICROS);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::{NodeInfo, NodeRow};

    const A: StoreId = StoreId(1);
    const B: StoreId = StoreId(2);
    const SHARD: ShardId = ShardId { namespace: 0, index: 0 };

    fn map() -> Map {
        let row = |slot| NodeRow { info: NodeInfo::default(), slot, state: NodeState::Up };
        Map { version: 1, nodes: BTreeMap::from([(A, row(0)), (B, row(1))]), ..Map::default() }
    }

    fn heartbeat(boot: u64, number: u64) -> Heartbeat {
        Heartbeat { boot, number, hears: vec![A], ..Heartbeat::default() }
    }

    /// Advances the failure detector's clock in steps so short that it does not conclude that its own node
    /// was paused.
    fn look_until(detector: &mut Detector, from: u64, to: u64) {
        (from..=to).step_by(100_000).for_each(|now| detector.refresh(&map(), now));
    }

    #[test]
    fn a_silent_node_counts_as_dead_after_the_timeout() {
        let mut detector = Detector::default();
        detector.heartbeat(A, heartbeat(1, 1), 1_000_000);
        detector.heartbeat(B, heartbeat(1, 1), 1_000_000);
        look_until(&mut detector, 1_000_000, 1_800_000);
        detector.heartbeat(B, heartbeat(1, 2), 1_800_000);
        let view = detector.view(1_899_999);
        assert_eq!((view.is_alive(A), view.is_dead(A)), (true, false));
        let view = detector.view(1_900_000);
        assert_eq!((view.is_alive(A), view.dead[&A]), (false, 1_000_000));
        assert!(view.is_alive(B) && view.hears(B, A) && view.hears(B, B) && !view.hears(A, B));
        detector.heartbeat(A, heartbeat(1, 3), 2_000_000);
        assert_eq!(detector.view(2_000_000).alive[&A], 2_000_000, "back, but not as long as before");
    }

    #[test]
    fn reordered_heartbeats_are_ignored_unless_the_node_has_restarted() {
        let mut detector = Detector::default();
        detector.heartbeat(A, heartbeat(1, 5), 10);
        assert!(!detector.heartbeat(A, heartbeat(1, 4), 20));
        assert_eq!(detector.liveness(A, 20).silent_micros, Some(10));
        detector.heartbeat(A, heartbeat(2, 1), 30);
        assert_eq!(detector.view(30).alive[&A], 30, "a restart begins anew");
    }

    #[test]
    fn a_node_that_sent_no_heartbeat_is_dead_only_after_a_while() {
        let mut detector = Detector::default();
        look_until(&mut detector, 5_000_000, 5_800_000);
        let view = detector.view(5_899_999);
        assert!(!view.is_alive(A) && !view.is_dead(A));
        look_until(&mut detector, 5_900_000, 5_900_000);
        assert!(detector.view(5_900_000).is_dead(A));
    }

    #[test]
    fn a_paused_node_does_not_declare_other_nodes_dead() {
        let mut detector = Detector::default();
        detector.refresh(&map(), 1_000_000);
        detector.heartbeat(A, heartbeat(1, 1), 1_000_000);
        detector.refresh(&map(), 60_000_000);
        assert!(detector.view(60_000_000).is_alive(A));
        look_until(&mut detector, 60_000_000, 60_900_000);
        assert!(detector.view(60_900_000).is_dead(A), "but nor does it wait for ever");
    }

    /// Regression test: a heartbeat that was newer than the last check was taken to have arrived after the pause.
    #[test]
    fn a_node_that_was_heard_between_the_last_check_and_a_pause_stays_alive() {
        let mut detector = Detector::default();
        detector.refresh(&map(), 1_000_000);
        detector.heartbeat(A, heartbeat(1, 1), 1_020_000);
        detector.heartbeat(B, heartbeat(1, 1), 59_990_000);

        detector.refresh(&map(), 60_000_000);
        assert_eq!(detector.heard(60_000_000), [A, B]);

        look_until(&mut detector, 60_000_000, 60_900_000);
        assert_eq!(detector.heard(60_900_000), []);
    }

    #[test]
    fn only_the_latest_reports_of_live_nodes_count() {
        let mut detector = Detector::default();
        let epoch = Epoch::new(4).unwrap();
        let reports = vec![
            Report::Led { shard: SHARD, epoch },
            Report::Wants { shard: SHARD, above: epoch, why: Ask::NoCommit },
            Report::LeaderMissing { shard: SHARD, epoch, at: OpId::ZERO },
            Report::LearnerReady { shard: SHARD, epoch, store: B },
        ];
        assert!(detector.heartbeat(A, Heartbeat { reports: reports.clone(), ..heartbeat(1, 1) }, 10));
        let slow = Heartbeat { reports, sync_micros: 400_000, ..heartbeat(1, 2) };
        assert!(!detector.heartbeat(A, slow, 20), "nothing new");
        let view = detector.view(20);
        assert_eq!(view.sync_micros, BTreeMap::from([(A, 400_000)]));
        assert_eq!(view.led[&SHARD][&A], epoch);
        assert_eq!(view.wants[&SHARD][&A], (epoch, Ask::NoCommit));
        assert_eq!(view.missing[&SHARD][&A], (epoch, OpId::ZERO));
        assert_eq!(view.ready[&SHARD][&B], epoch);
        let silent = detector.view(20 + DEAD_AFTER_MICROS);
        assert!(silent.led.is_empty() && silent.sync_micros.is_empty());
        assert!(detector.heartbeat(A, heartbeat(1, 3), 30));
        assert!(detector.view(30).led.is_empty());
    }
}
