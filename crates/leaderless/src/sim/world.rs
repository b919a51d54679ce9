//! The simulated cluster: its nodes, the map versions that they know, and the messages between them.

use super::background::{Background, RunningOperation};
use super::client::{Client, Write};
use super::traffic::InTransit;
use super::*;
use kvorum_catalog::keys::store_settings;
use kvorum_model::slot;

pub(super) const SHARDS: u16 = 4;
const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
pub(super) const BASE_MS: u64 = 1_800_000_000_000;

/// How far the clock of another node may be ahead.
pub(super) const CLOCK_AHEAD_MS_MAX: u64 = 60_000;

/// The tombstone grace period.
pub(super) const GRACE_MS: u64 = 600_000;

pub(super) const NAMESPACE: u16 = 16;

fn namespace() -> NamespaceId {
    NamespaceId::new(NAMESPACE, Mode::Available, SHARDS)
}

/// One version of the simulated cluster map, which records the cluster's nodes.
pub(super) struct Map {
    /// The nodes that own slots.
    pub(super) placement: Placement,
    /// All nodes that have not left.
    pub(super) there: BTreeSet<StoreId>,
    /// The nodes that have left, with their names.
    pub(super) left: Vec<(StoreId, &'static str)>,
}

pub(super) struct Node {
    pub(super) store_id: StoreId,
    pub(super) name: &'static str,
    pub(super) zone: &'static str,
    pub(super) fs: SimFs,
    /// The number of times that the node has started. Messages from before its last restart are ignored.
    pub(super) boot: u64,
    /// The offset of the node's wall clock.
    pub(super) skew_ms: i64,
    /// The durable upper bound on the node's hybrid timestamps.
    bound: u64,
    /// The version of the cluster map that the node knows.
    pub(super) map: usize,
    /// Whether the process is paused.
    pub(super) is_paused: bool,
    /// Whether the node has left permanently.
    pub(super) is_gone: bool,
    pub(super) up: Option<Up>,
}

pub(super) struct Up {
    pub(super) store: Store,
    pub(super) replica: LeaderlessReplica,
    pub(super) rebuild_state: RebuildState,
    pub(super) hints: Hints,
    pub(super) hybrid: HybridClock,
    /// When the node started, in true time and by its own clock.
    pub(super) begun: (u64, u64),
    pub(super) checked_ms: u64,
    /// When the node was last in contact with another node, by its own clock.
    pub(super) contact_ms: u64,
    pub(super) heartbeats: PeerHeartbeats,
    pub(super) lease: LivenessLease,
    /// For each peer, when this node last sent it a heartbeat, and which nodes the peer reported as
    /// unresponsive.
    pub(super) missed: BTreeMap<StoreId, (u64, Vec<StoreId>)>,
    pub(super) background: BTreeMap<Background, RunningOperation>,
}

pub(super) struct World {
    pub(super) seed: u64,
    pub(super) dice: Dice,
    pub(super) now_ms: u64,
    pub(super) nodes: Vec<Node>,
    pub(super) maps: Vec<Map>,
    pub(super) cut: BTreeSet<(usize, usize)>,
    /// The isolated nodes, which reach each other but no other node.
    pub(super) apart: BTreeSet<usize>,
    /// For each key, the version of the oldest write by an isolated node.
    pub(super) lone: BTreeMap<Bytes, u64>,
    /// How often a node was isolated until its lease expired.
    pub(super) expired_leases: u64,
    pub(super) in_transit: Vec<InTransit>,
    pub(super) clients: BTreeMap<u64, Client>,
    pub(super) begun: u64,
    /// The outcome of the most recently answered request, by request number.
    pub(super) answered: BTreeMap<u64, Outcome>,
    /// Joins, removals and other changes that are still to come.
    pub(super) changes: Vec<Change>,
    /// Whether clocks may be set back by more than the grace period.
    pub(super) jumps_back: bool,
    /// Whether the simulated namespace keeps values that lost against a concurrent write (siblings).
    pub(super) keeps_siblings: bool,
    /// Acknowledged writes.
    pub(super) writes: Vec<Write>,
    /// The newest attempted deletion of each key. Once its tombstone is purged, the key may have no entry at
    /// all.
    pub(super) deletions: BTreeMap<Bytes, u64>,
    pub(super) acknowledged: u64,
    pub(super) moved: u64,
    pub(super) delivered: u64,
    pub(super) trace: u64,
}

impl World {
    /// Creates a running cluster of `count` nodes. With `wipe`, one of them will lose its disk during the run.
    pub(super) fn new(seed: u64, count: usize, wipe: bool) -> World {
        let mut world = World {
            seed,
            dice: Dice::new(seed),
            now_ms: BASE_MS,
            nodes: Vec::new(),
            maps: Vec::new(),
            cut: BTreeSet::new(),
            apart: BTreeSet::new(),
            lone: BTreeMap::new(),
            expired_leases: 0,
            in_transit: Vec::new(),
            clients: BTreeMap::new(),
            begun: 0,
            answered: BTreeMap::new(),
            changes: if wipe { vec![Change::Wipe] } else { Vec::new() },
            jumps_back: false,
            keeps_siblings: false,
            writes: Vec::new(),
            deletions: BTreeMap::new(),
            acknowledged: 0,
            moved: 0,
            delivered: 0,
            trace: 0,
        };
        for _ in 0..count {
            world.add_node();
        }
        world.publish_map(None);
        for at in 0..count {
            world.nodes[at].map = 0;
            world.start(at, true);
        }
        world
    }

    /// Adds a node with an empty disk, which is not started and in no cluster map yet. Returns its index.
    pub(super) fn add_node(&mut self) -> usize {
        let at = self.nodes.len();
        self.nodes.push(Node {
            store_id: StoreId(at as u64 + 1),
            name: NAMES[at],
            zone: "",
            fs: SimFs::new(self.seed * 100 + at as u64),
            boot: 0,
            skew_ms: 0,
            bound: 0,
            map: self.maps.len().saturating_sub(1),
            is_paused: false,
            is_gone: false,
            up: None,
        });
        at
    }

    /// Publishes a new map version with all nodes that have not left. The `leaving` node no longer owns any
    /// slots.
    pub(super) fn publish_map(&mut self, leaving: Option<StoreId>) {
        let here = || self.nodes.iter().filter(|node| !node.is_gone);
        let there: BTreeSet<_> = here().map(|node| node.store_id).collect();
        let keeps = here().filter(|node| Some(node.store_id) != leaving);
        let placement = Placement::in_zones(keeps.map(|node| (node.store_id, node.name, node.zone)));
        let mut left = self.maps.last().map_or(Vec::new(), |map| map.left.clone());
        if let Some(before) = self.maps.last() {
            let named = |store: &StoreId| NAMES[(store.0 as usize - 1) % 100];
            left.extend(before.there.difference(&there).map(|store| (*store, named(store))));
        }
        self.maps.push(Map { placement, there, left });
    }

    /// Returns the version of the cluster map that node `at` knows.
    pub(super) fn map_of(&self, at: usize) -> &Map {
        &self.maps[self.nodes[at].map]
    }

    pub(super) fn placement(&self) -> &Placement {
        &self.maps.last().expect("a map").placement
    }

    /// Returns the nodes from which the replica of node `at` is rebuilt.
    pub(super) fn sources(&self, at: usize) -> Sources {
        let (node, map) = (&self.nodes[at], self.map_of(at));
        let names: Vec<_> = self
            .nodes
            .iter()
            .filter(|other| map.there.contains(&other.store_id))
            .map(|other| other.name)
            .collect();
        // A store that has left counts as removed if it was this node's own predecessor, or if no node has replaced it.
        let counts_as_removed = |name: &&'static str| *name == node.name || !names.contains(name);
        Sources {
            others: map.there.iter().copied().filter(|store| *store != node.store_id).collect(),
            removed: map.left.iter().filter(|(_, name)| counts_as_removed(name)).count(),
        }
    }

    /// Starts a node. `is_founder` is true if the cluster had no data before it.
    pub(super) fn start(&mut self, at: usize, is_founder: bool) {
        let wall = self.wall_ms(at);
        let node = &mut self.nodes[at];
        let mut settings = store_settings();
        settings.memory_bytes = 4 << 20;
        settings.wal_segment_bytes = 1 << 20;
        settings.background_threads = false;
        let parts = Parts::new(Arc::new(node.fs.clone()), TestClock::at(BASE_MS));
        let store = Store::open("/store", settings, parts).expect("a store");
        let trees = (0..SHARDS)
            .map(|index| store.tree(&format!("n16/s{index}"), TreeSettings::newest_only()).expect("a tree"))
            .collect();
        let replica = LeaderlessReplica::new(node.store_id, namespace(), store.clone(), trees);
        replica.set_keeps_siblings(self.keeps_siblings);
        let system = Arc::new(System::open(&store).expect("a system tree").0);
        let rebuild_state = RebuildState::open(&system, &store).expect("what it knows of itself");
        rebuild_state
            .record_highest_namespace(if is_founder { 0 } else { NAMESPACE })
            .expect("its first map");
        let hints = Hints::open(&store, 1 << 20).expect("hints");
        let hybrid = HybridClock::new(at as u64, node.bound);
        node.boot += 1;
        node.is_paused = false;
        let begun = (self.now_ms, hybrid.now_ms(wall));
        node.up = Some(Up {
            store,
            replica,
            rebuild_state,
            hints,
            checked_ms: begun.1,
            hybrid,
            begun,
            contact_ms: begun.1,
            heartbeats: PeerHeartbeats::default(),
            lease: LivenessLease::begin(0, 0, begun.1),
            missed: BTreeMap::new(),
            background: BTreeMap::new(),
        });
        self.set_placement(at, true);
    }

    /// Switches the replica of node `at` to the set of nodes in the map that this node knows. `is_opened` means that the
    /// node has just started, so that its lease resumes from the stored time of its last renewal.
    pub(super) fn set_placement(&mut self, at: usize, is_opened: bool) {
        let sources = self.sources(at);
        let Some(local) = self.own_time(at) else { return };
        let map = &self.maps[self.nodes[at].map];
        let Some(up) = &mut self.nodes[at].up else { return };
        let moment = LeaseTime { now_ms: local.now_ms, lease_ms: local.lease_ms() };
        up.rebuild_state
            .set_placement(&up.replica, &map.placement, &sources, moment, is_opened)
            .expect("a turn");
        if is_opened {
            let alive_ms = up.rebuild_state.alive_ms().filter(|_| !up.replica.is_stale());
            let ago_ms = alive_ms.map_or(0, |alive_ms| local.now_ms.saturating_sub(alive_ms));
            up.lease = LivenessLease::begin(ago_ms, 0, local.begun_ms);
        }
    }

    /// Checks a node's lease, as a real node does before it responds, since it may have been paused or
    /// isolated.
    pub(super) fn check_lease(&mut self, at: usize) {
        let (sources, others) = (self.sources(at), self.others(at));
        let Some(local) = self.own_time(at) else { return };
        let placement = &self.maps[self.nodes[at].map].placement;
        let Some(up) = &mut self.nodes[at].up else { return };
        let was_paused = local.now_ms.saturating_sub(up.checked_ms) > local.timeout_ms();
        let was_paused = was_paused && !has_test_mutation(Mutation::StaleMerges);
        up.checked_ms = local.now_ms;
        if was_paused || up.lease.has_expired(local, &others) {
            up.replica.mark_stale(placement, &sources);
            up.lease.restart(local, up.contact_ms);
            self.expired_leases += u64::from(!was_paused);
            // The node may have missed purged tombstones and must rebuild, so stop expecting the survival of
            // writes that only it has.
            self.stop_expecting_unreplicated_writes(at);
        }
    }

    /// The nodes that a node knows besides itself.
    pub(super) fn others(&self, at: usize) -> Vec<StoreId> {
        let me = self.nodes[at].store_id;
        self.map_of(at).placement.stores().filter(|store| *store != me).collect()
    }

    /// Power fails: what was not synced may be lost.
    pub(super) fn crash(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if node.up.is_some() {
            // Cut the power before the store is dropped, because closing it would still write.
            node.fs = node.fs.after_power_loss();
            node.up = None;
        }
    }

    /// Delivers all messages in transit, then powers a node off. Nothing that it acknowledged is lost.
    pub(super) fn down(&mut self, at: usize) {
        self.drain();
        self.crash(at);
    }

    pub(super) fn up(&mut self, at: usize) {
        if self.nodes[at].up.is_some() || self.nodes[at].is_gone {
            return;
        }
        self.start(at, false);
        if self.nodes[at].up.as_ref().is_some_and(|up| up.replica.is_stale()) {
            self.expired_leases += u64::from(self.apart.contains(&at));
            self.stop_expecting_unreplicated_writes(at);
        }
    }

    fn wake(&mut self, at: usize) {
        if !self.sleeps(at) {
            self.up(at);
        }
    }

    fn crash_some(&mut self, at: usize) {
        if !self.nodes[at].is_paused {
            self.crash(at);
        }
    }

    /// Returns the node indexes in the preference order of a key.
    pub(super) fn order_of(&self, key: &[u8]) -> Vec<usize> {
        self.placement()
            .preference_list(slot(key))
            .into_iter()
            .map(|store| self.at(store).expect("a node"))
            .collect()
    }

    /// Returns the index of the node that has `store`.
    pub(super) fn at(&self, store: StoreId) -> Option<usize> {
        self.nodes.iter().position(|node| node.store_id == store && !node.is_gone)
    }

    /// Returns the value of a key in a node's local replica.
    pub(super) fn local(&self, at: usize, key: &[u8]) -> Option<Bytes> {
        self.nodes[at].up.as_ref()?.replica.entry(key).expect("an entry")?.value
    }

    /// Returns a new hybrid timestamp from a node, or `None` if it is down or paused.
    pub(super) fn stamp(&mut self, at: usize) -> Option<u64> {
        let wall = self.wall_ms(at);
        let node = &mut self.nodes[at];
        let up = node.up.as_mut().filter(|_| !node.is_paused)?;
        if !up.hybrid.is_bounded(wall) {
            let persist = |bound| {
                node.bound = bound;
                Ok::<_, ()>(())
            };
            up.hybrid.raise(wall, persist).expect("it is only remembered");
        }
        Some(up.hybrid.stamp(wall))
    }

    pub(super) fn wall_ms(&self, at: usize) -> u64 {
        self.now_ms.saturating_add_signed(self.nodes[at].skew_ms)
    }

    /// Advances time a little, and performs one random event: mostly the delivery of a message, and otherwise a client's
    /// request, a fault or background work.
    pub(super) fn step(&mut self) {
        self.now_ms += self.dice.below(20);
        let at = self.dice.index(self.nodes.len());
        match self.dice.below(100) {
            0..12 => self.client(at),
            12..82 => self.pass_on(),
            82 => self.crash_some(at),
            83..86 => self.wake(at),
            86 | 87 => self.change_network(at),
            88 => self.nodes[at].skew_ms = self.dice.below(8000) as i64 - 4000,
            89 => self.deliver_hints(at),
            90 | 91 => self.repair(at),
            92 => self.rebuild_some(at),
            93 => self.hand_off_some(at),
            94 => self.advance_tombstone_floors(at),
            95 => self.receive_newer_map(at),
            96 => self.deadline(),
            97 => self.change(),
            _ => {}
        }
    }

    fn change_network(&mut self, at: usize) {
        let other = self.dice.index(self.nodes.len());
        if self.dice.coin() {
            self.cut.clear();
        } else {
            self.cut.insert((at, other));
        }
    }

    /// Gives node `at` a later version of the cluster map.
    fn receive_newer_map(&mut self, at: usize) {
        let latest = self.maps.len() - 1;
        let node = &mut self.nodes[at];
        // A paused node receives no cluster map, and one that is powered off gets it when it is back.
        if node.up.is_some() && !node.is_paused && !node.is_gone {
            node.map = if self.dice.coin() { latest } else { latest.min(node.map + 1) };
        }
    }
}
