//! The control plane: which nodes belong to the cluster, which keep and which lead a shard. See
//! `docs/control-plane.md`.
//!
//! A small Raft group (openraft, named nowhere else) keeps the [`Map`]. Everything that is decided is decided by functions without clock, socket
//! or disk: what a change does to the map (`apply`), who lives (`detector`), what is to be changed (`planner`, `voters`). This file and
//! `shell` only carry in and out.
#![forbid(unsafe_code)]

mod admission;
mod apply;
mod bootstrap;
mod change;
mod clocks;
mod decommission;
mod detector;
mod discovery;
#[cfg(test)]
mod discovery_tests;
mod diverged;
mod driver;
mod eviction;
mod functions;
mod health;
mod heartbeat;
mod keep_pace;
mod lives;
mod log_store;
mod log_tree;
mod map;
mod message;
mod network;
mod newer_map;
mod pace;
mod pieces;
mod placement;
mod planner;
mod propose;
mod protocol;
mod raft;
mod recover;
#[cfg(test)]
mod repair_tests;
mod replica_report;
mod safety;
pub mod sim_harness;
mod state_machine;
#[cfg(test)]
mod storage_tests;
#[cfg(test)]
mod test_network;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod twins_tests;
mod users;
mod voters;
mod welcome;
mod whereabouts;

pub use bootstrap::Bootstrap;
pub use change::{Applied, Change};
pub use clocks::Compared;
pub use decommission::{Leaving, Remaining};
pub use eviction::was_removed;
pub use health::Health;
pub use heartbeat::Report;
pub use log_tree::has_something;
pub use map::{ClusterId, LeaderChange, Map, NamespaceRow, NodeInfo, NodeRow, NodeState, ShardRow};
pub use network::{LinkError, Links, Pending};
pub use propose::ControlError;
pub use protocol::PROTOCOL;
pub use recover::Recovery;
pub use replica_report::{ReplicaReport, Transfer};

pub use admission::RolledBack;
use bytes::Bytes;
use clocks::Clocks;
use detector::Detector;
use heartbeat::{Heartbeat, Reports};
use kvorum_catalog::clock::Time;
use kvorum_catalog::functions::Libraries;
use kvorum_catalog::problem::Problem;
use kvorum_catalog::users::Users;
use kvorum_engine::{Clock, Store};
use kvorum_sync::StoreId;
use lives::Lives;
use message::{Call, Known, Question, Usage, decode, decode_call, encode};
pub use message::{answer_early, may_be_replaced};
use parking_lot::Mutex;
use raft::Raft;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use whereabouts::Moved;

/// What a control plane is made of.
pub struct ControlParts {
    /// Holds the log of the control plane, and the node's notes of itself.
    pub store: Store,
    /// Carries calls and heartbeats to other nodes.
    pub links: Arc<dyn Links>,
    /// Measures silence and time limits: never goes back.
    pub clock: Arc<dyn Clock>,
    /// The node's time, which goes by the clocks of the others if this one's is wrong.
    pub time: Arc<Time>,
    /// The store of this node: what it is called in the map.
    pub me: StoreId,
    /// Drawn at this start.
    pub boot: u64,
    /// What this node tells the others of itself.
    pub info: NodeInfo,
    /// How this node gets into a cluster if it is in none yet.
    pub bootstrap: Bootstrap,
    /// An operator says that this node takes the place of another one, which is gone for good.
    pub replaces: bool,
    /// What the first map of a new cluster says of namespaces. Those that hold something are active.
    pub namespaces: BTreeMap<u16, NamespaceRow>,
    /// The libraries of functions that a new cluster begins with.
    pub functions: Libraries,
    /// The users that a new cluster begins with.
    pub users: Users,
    /// The failure domain of this node; empty if it has none.
    pub zone: String,
    /// The last durable sequence of the store when it was opened, before this start wrote anything.
    pub synced_at_open: u64,
    /// For tests: takes snapshots and replaces silent nodes much sooner.
    pub stress: bool,
}

/// A node's part of the control plane. Clones are handles of the same one.
#[derive(Clone)]
pub struct Control(Arc<Inner>);

struct Inner {
    me: StoreId,
    boot: u64,
    /// It leads the log, and waits until another one does.
    yields: AtomicBool,
    info: NodeInfo,
    replaces: bool,
    lives: Lives,
    /// The leader that was told of this life: one of an earlier release keeps none.
    registered_at: Mutex<Option<StoreId>>,
    namespaces: BTreeMap<u16, NamespaceRow>,
    functions: Libraries,
    users: Users,
    links: Arc<dyn Links>,
    clock: Arc<dyn Clock>,
    time: Arc<Time>,
    clocks: Mutex<Clocks>,
    compared: Mutex<Compared>,
    /// It has compared its clock with those of more than half of all nodes in this life.
    knows_clocks: AtomicBool,
    zone: String,
    stress: bool,
    store: Store,
    log: log_store::LogStore,
    diverged: AtomicBool,
    /// The last node that announced a newer map than this node had, and its version.
    ahead: watch::Sender<Option<(StoreId, u64)>>,
    log_tree: Arc<log_tree::LogTree>,
    raft: Raft,
    maps: watch::Receiver<Arc<Map>>,
    /// Holds the channel of maps open until this control plane is shut down. openraft stops for
    /// good when the store fails it, and drops its end; the node's shards continue with the last
    /// map.
    told: Mutex<Option<watch::Sender<Arc<Map>>>>,
    reports: Mutex<Reports>,
    detector: Mutex<Detector>,
    /// Where nodes were found that are not where the map says.
    moved: Mutex<BTreeMap<StoreId, Moved>>,
    /// The state of the node before it has a map.
    arrival: Mutex<bootstrap::Arrival>,
    /// Why this node can't be part of the cluster, for people; told until it changes.
    trouble: watch::Sender<Option<String>>,
    /// What to tell people once this node was removed from its cluster.
    removed: watch::Sender<Option<String>>,
    /// How long a majority takes to make something durable, as far as this node knows.
    need_micros: AtomicU64,
    /// Numbers of proposals and heartbeats.
    proposals: AtomicU64,
    heartbeats: AtomicU64,
    heartbeat_now: Notify,
    plan_now: Notify,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

/// The state of the control plane, for the status pages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ControlStatus {
    /// The newest map of this node.
    pub map: Arc<Map>,
    /// The store of this node.
    pub me: StoreId,
    /// The raft leader, as far as this node knows.
    pub leader: Option<StoreId>,
    /// The control plane's raft term.
    pub term: u64,
    /// All nodes of the map, by their stores.
    pub nodes: BTreeMap<StoreId, NodeStatus>,
    /// Why this node can't be part of the cluster, or why its control plane is halted.
    pub trouble: Option<String>,
}

/// A node, as this one sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeStatus {
    /// As operators call it.
    pub name: String,
    /// By the map.
    pub state: NodeState,
    /// Its zone, by its last heartbeat; empty if it has none or has not been heard.
    pub zone: String,
    /// Whether it votes in the control plane.
    pub votes: bool,
    /// Whether this node hears it.
    pub alive: bool,
    /// Time since its last heartbeat; `None` before the first one.
    pub silent_micros: Option<u64>,
    /// How long its last syncs took, by its last heartbeat.
    pub sync_micros: u64,
    /// Its store takes no writes, by its last heartbeat.
    pub halted: bool,
    /// The map that it goes by, by its last heartbeat.
    pub map_version: u64,
    /// What is wrong with it, by its last heartbeat.
    pub problems: Vec<Problem>,
    /// How far it is, if it is being removed.
    pub leaving: Option<Leaving>,
}

impl Control {
    /// The newest map that this node has; version 0 before there is a cluster.
    pub fn map(&self) -> Arc<Map> {
        self.0.maps.borrow().clone()
    }

    /// What a node is called, for people.
    pub fn name(&self, store: StoreId) -> String {
        decommission::name_of(&self.map(), store)
    }

    /// Watches the map.
    pub fn changes(&self) -> watch::Receiver<Arc<Map>> {
        self.0.maps.clone()
    }

    /// Why this node can't be part of the cluster; `None` while all is well.
    pub fn trouble(&self) -> watch::Receiver<Option<String>> {
        self.0.trouble.subscribe()
    }

    /// Tells the control plane what a member noticed. Cheap, never waits.
    pub fn report(&self, report: &Report) {
        let now = self.0.now();
        if self.0.reports.lock().add(report, now) {
            self.0.heartbeat_now.notify_one();
        }
    }

    /// What an operator should know before a node is removed; or why it can't be, in the present
    /// state. `is_reached`: there is a session with it.
    pub fn may_leave(&self, store: StoreId, is_reached: bool) -> Result<Vec<String>, String> {
        let mut view = self.view();
        if !is_reached {
            // A heartbeat of a moment ago is the last one.
            view.alive.remove(&store);
        }
        decommission::may_leave(&self.map(), &view, store)
    }

    /// What may be lost with a node that is gone for good; or why it can't be removed, in the
    /// present state.
    pub fn lost_with(&self, store: StoreId) -> Result<Vec<String>, String> {
        decommission::lost_with(&self.map(), &self.view(), store)
    }

    fn view(&self) -> detector::View {
        self.0.detector.lock().view(self.0.now())
    }

    /// What the nodes' clocks say, compared a moment ago.
    pub fn clocks(&self) -> Compared {
        self.0.compared.lock().clone()
    }

    /// Whether this node knows by now what time it is by the clocks of the others.
    pub fn knows_clocks(&self) -> bool {
        self.0.knows_clocks.load(Relaxed)
    }

    /// Whether a node is heard by this one.
    pub fn is_alive(&self, store: StoreId) -> bool {
        store == self.0.me || self.0.detector.lock().is_alive(store, self.0.now())
    }

    /// Whether another node is heard whose store takes writes, by its own word.
    pub fn takes_writes(&self, store: StoreId) -> bool {
        self.is_alive(store) && !self.0.detector.lock().vital(store, self.0.now()).halted
    }

    /// Whether all nodes that are heard go by this version of the map, or a newer one.
    pub fn all_follow(&self, version: u64) -> bool {
        let (map, now) = (self.map(), self.0.now());
        let detector = self.0.detector.lock();
        let mut others = map.nodes.keys().filter(|store| **store != self.0.me);
        map.version >= version
            && others.all(|store| {
                !detector.is_alive(*store, now) || detector.vital(*store, now).map_version >= version
            })
    }

    /// A heartbeat came in.
    pub fn handle_message(&self, from: StoreId, body: &[u8]) {
        match decode::<Heartbeat>(body) {
            Ok(heartbeat) => {
                let now = self.0.now();
                self.0.note_map_version(from, heartbeat.map_version);
                if let Some(told) = &heartbeat.clock
                    && self.0.clocks.lock().heard(self.0.me, from, told, self.0.time.boot_ms())
                {
                    self.0.heartbeat_now.notify_one();
                }
                if self.0.detector.lock().heartbeat(from, heartbeat, now) {
                    self.0.plan_now.notify_one();
                }
            }
            Err(error) => {
                tracing::warn!(
                    "{} sends a heartbeat that this program does not understand: {error}",
                    self.name(from)
                );
            }
        }
    }

    /// A call came in from a peer.
    pub async fn handle_call(&self, from: StoreId, body: &[u8]) -> Result<Bytes, String> {
        if !self.0.listens_to(from) {
            return Err(format!("{from} is not known here yet"));
        }
        let raft = &self.0.raft;
        let call = decode_call(body)?;
        self.0.check_history(&call)?;
        match call {
            Call::Append(request) => {
                encode(&raft.append_entries(request).await.map_err(|error| error.to_string())?)
            }
            Call::Vote(request) => encode(&raft.vote(request).await.map_err(|error| error.to_string())?),
            Call::Snapshot(piece) => {
                encode(&raft.install_snapshot(piece).await.map_err(|error| error.to_string())?)
            }
            Call::Propose(proposal) => encode(&self.0.propose_here(&proposal).await),
            Call::Relay(proposal) => encode(&self.0.propose_at(self.0.leader(), &proposal).await),
            Call::Map => encode(&*self.map()),
            Call::LastEntry => encode(&self.0.last_entry()),
            Call::TakeOver { term } => encode(&self.0.take_over(term).await?),
        }
    }

    /// A question came in, from a node that may not be known.
    pub async fn handle_question(&self, body: &[u8]) -> Result<Bytes, String> {
        match decode(body)? {
            Question::MayReplace { name } => {
                let store = self.map().named(&name).filter(|store| *store != self.0.me);
                let unknown = || vec![format!("the cluster has no other node `{name}`")];
                encode(&store.map_or_else(unknown, |store| self.obstacles_to_stopping(store)))
            }
            Question::Hello => encode(&self.0.introduce()),
            Question::Join { store, info, cluster, replaces } => {
                encode(&self.0.welcome(store, info, cluster, replaces).await)
            }
            Question::Known { store, cluster } => {
                let map = self.map();
                let is_ours = map.is_founded() && map.cluster == cluster;
                encode(&if is_ours { self.0.known(store, &map) } else { Known::Unknown })
            }
            Question::InUse { store, cluster, lives } => {
                let map = self.map();
                let of_others = Usage::unknown(self.0.me);
                let is_ours = map.is_founded() && map.cluster == cluster;
                encode(&if is_ours { self.0.usage(store, &lives, &map) } else { of_others })
            }
        }
    }

    /// The present state.
    pub fn status(&self) -> ControlStatus {
        let map = self.map();
        let metrics = self.0.raft.metrics().borrow().clone();
        let is_any_leaving = map.nodes.values().any(|row| row.state == NodeState::Leaving);
        let (view, now) = (is_any_leaving.then(|| self.view()), self.0.now());
        let detector = self.0.detector.lock();
        let node = |store: StoreId| {
            let row = &map.nodes[&store];
            let vital = detector.vital(store, now);
            let status = NodeStatus {
                name: row.info.name.clone(),
                state: row.state,
                zone: vital.zone,
                votes: map.voters.contains(&store),
                alive: store == self.0.me || detector.is_alive(store, now),
                silent_micros: vital.silent_micros,
                sync_micros: vital.sync_micros,
                halted: vital.halted,
                map_version: vital.map_version,
                problems: vital.problems,
                leaving: view
                    .as_ref()
                    .filter(|_| row.state == NodeState::Leaving)
                    .map(|view| decommission::leaving(&map, view, store)),
            };
            (store, status)
        };
        let stopped = metrics.running_state.err().map(|error| error.to_string());
        ControlStatus {
            me: self.0.me,
            leader: self.0.leader(),
            term: metrics.current_term,
            nodes: map.nodes.keys().copied().map(node).collect(),
            trouble: self.0.trouble.borrow().clone().or(stopped),
            map: map.clone(),
        }
    }

    /// Stops the node's part of the control plane. The others go on.
    pub async fn shutdown(&self) {
        let tasks = std::mem::take(&mut *self.0.tasks.lock());
        tasks.iter().for_each(JoinHandle::abort);
        drop(self.0.told.lock().take());
        if let Err(error) = self.0.raft.shutdown().await {
            tracing::warn!(%error, "the control plane did not end cleanly");
        }
        let row = self.map().nodes.get(&self.0.me).map(|row| row.info.life.number);
        if let Err(error) = self.0.lives.note_end(&self.0.log_tree, row == Some(self.0.boot)) {
            tracing::debug!(%error, "the end of this life is not noted");
        }
    }
}

impl Inner {
    /// Microseconds of the clock that detector and reports go by.
    fn now(&self) -> u64 {
        u64::try_from(self.clock.monotonic().as_micros()).unwrap_or(u64::MAX)
    }

    fn map(&self) -> Arc<Map> {
        self.maps.borrow().clone()
    }

    /// Whose calls are accepted: nodes of the map, nodes that this one met while it joined, and a
    /// node with a newer map, which may have joined while this one was away.
    fn listens_to(&self, from: StoreId) -> bool {
        let map = self.map();
        let is_ahead = || self.ahead.borrow().is_some_and(|(store, _)| store == from);
        map.nodes.get(&from).map_or_else(is_ahead, |row| row.state != NodeState::Left)
            || self.arrival.lock().knows(from)
            || self.raft_nodes().contains(&from)
    }

    fn raft_nodes(&self) -> BTreeSet<StoreId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        metrics.membership_config.nodes().map(|(id, _)| StoreId(*id)).collect()
    }

    fn leads(&self) -> bool {
        self.leader() == Some(self.me)
    }
}
