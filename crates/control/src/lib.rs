//! The control plane: decides which nodes belong to the cluster, and which of them store and lead each group.
//! See `docs/internals/control-plane.md`.
//!
//! A small Raft group (openraft, which no other crate uses) maintains the [`Map`]. All decisions are made by
//! functions that use no clock, socket or disk: how a change affects the map (`apply`), which nodes are alive
//! (`detector`), and what should change (`planner`, `voters`). This file, `incoming` and `driver` only pass their inputs
//! and outputs.
#![forbid(unsafe_code)]

mod admission;
mod apply;
mod available;
mod bootstrap;
mod change;
mod claims;
mod clocks;
#[cfg(test)]
mod copied_store_tests;
mod current_map;
#[cfg(test)]
mod current_map_tests;
mod decision_log;
mod decisions;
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
mod incoming;
mod keep_pace;
mod leadership;
#[cfg(test)]
mod leadership_tests;
mod lives;
mod load_report;
mod log_store;
mod log_tree;
mod map;
mod message;
mod migration;
#[cfg(test)]
mod migration_tests;
mod moved_nodes;
mod network;
mod newer_map;
mod obstacle;
mod pace;
mod pieces;
mod placement;
mod planner;
mod pre_vote;
mod propose;
mod protocol;
mod raft;
mod raft_message;
#[cfg(test)]
mod raft_message_tests;
mod received_claims;
mod recover;
mod regroup;
#[cfg(test)]
mod regroup_model;
#[cfg(test)]
mod regroup_tests;
#[cfg(test)]
mod repair_tests;
mod replay;
mod replica_report;
mod replication_change;
mod safety;
mod snapshot_transfer;
mod state_machine;
mod status;
mod stop_permit;
mod stopping;
#[cfg(test)]
mod storage_tests;
#[cfg(test)]
mod test_network;
#[cfg(test)]
mod tests;
mod upgrade;
#[cfg(test)]
mod upgrade_tests;
mod users;
mod voter_changes;
mod voters;
mod welcome;

pub use available::{AvailableReport, ChangeProgress, Fetching, most_replicas_on};
pub use bootstrap::Bootstrap;
pub use change::{Applied, Change};
pub use clocks::ClockComparison;
pub use decisions::{Action, Decision, Decisions, Reason};
pub use decommission::{Leaving, Remaining};
pub use discovery::cluster_of;
pub use eviction::was_removed;
pub use health::Health;
pub use heartbeat::Report;
pub use load_report::{LoadReport, ShardValue};
pub use log_tree::has_cluster_state;
pub use map::{ClusterId, GroupRow, LeaderChange, Map, NamespaceRow, NodeInfo, NodeRow, NodeState, Origin};
pub use message::Claim;
pub use migration::MIGRATED_VERSION;
pub use network::{LinkError, Links, Pending};
pub use obstacle::Obstacle;
pub use propose::ControlError;
pub use protocol::PROTOCOL;
pub use recover::Recovery;
pub use replica_report::{ReplicaReport, Transfer};
pub use status::{ControlStatus, NodeStatus};
pub use stop_permit::StopPermit;
pub use stopping::{STOP_LEASE_SECONDS, StopDecision};
pub use upgrade::{NodeRelease, Upgrade};

pub use admission::RolledBack;
use clocks::Clocks;
use detector::Detector;
use heartbeat::Reports;
use kvorum_catalog::clock::Time;
use kvorum_catalog::functions::Libraries;
use kvorum_catalog::tasks::Boxed;
use kvorum_catalog::users::Users;
use kvorum_engine::{Clock, Store};
use kvorum_sync::StoreId;
use lives::Lives;
pub use message::{answer_while_starting, may_be_replaced};
use moved_nodes::NewAddress;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use state_machine::Raft;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

/// The dependencies and settings needed to start a control plane.
pub struct ControlParts {
    /// Holds the log of the control plane, and the node's records about itself.
    pub store: Store,
    /// Carries calls and heartbeats to other nodes.
    pub links: Arc<dyn Links>,
    /// A monotonic clock, used to measure silence and timeouts.
    pub clock: Arc<dyn Clock>,
    /// The node's time, which follows the clocks of the other nodes if the local one is wrong.
    pub time: Arc<Time>,
    /// The id of this node's store, which identifies it in the map.
    pub me: StoreId,
    /// A random number that identifies this run of the process.
    pub boot: u64,
    /// The name, addresses and other details that this node announces.
    pub info: NodeInfo,
    /// How this node finds a cluster if it does not belong to one yet.
    pub bootstrap: Bootstrap,
    /// Whether the store has neither data nor the state of a cluster.
    pub is_empty: bool,
    /// Whether the store has data from outside any cluster, so that it can only found one.
    pub has_own_data: bool,
    /// Whether an operator has declared that this node replaces one that is permanently gone.
    pub replaces: bool,
    /// The namespaces that a new cluster begins with. Namespaces that hold data are active.
    pub namespaces: BTreeMap<u16, NamespaceRow>,
    /// The function libraries that a new cluster begins with.
    pub functions: Libraries,
    /// The users that a new cluster begins with.
    pub users: Users,
    /// `host:port` of this node's Sentinel listener; empty if it has none.
    pub sentinel: String,
    /// `host:port` of this node's listener that reports the role of a replica; empty if it has none.
    pub resp_replica: String,
    /// The store's last durable write-ahead log sequence when it was opened, before this process wrote
    /// anything.
    pub synced_at_open: u64,
    /// The cluster version that the store has recorded.
    pub stored_version: u16,
    /// For tests: takes snapshots and replaces silent nodes much sooner.
    pub stress: bool,
    /// For tests: lets light load cause splits, merges and moves of leaders within seconds.
    pub eager_planner: bool,
}

/// A node's instance of the control plane. Clones are handles to the same instance.
#[derive(Clone)]
pub struct Control(Arc<Inner>);

struct Inner {
    me: StoreId,
    boot: u64,
    info: NodeInfo,
    replaces: bool,
    lives: Lives,
    /// The Raft leader through which this run of the process was registered in the cluster map. It is
    /// remembered because that does not raise the map's version, so a node that only fetches maps may not see it.
    registered_at: Mutex<Option<StoreId>>,
    namespaces: BTreeMap<u16, NamespaceRow>,
    functions: Libraries,
    users: Users,
    /// Whether the store had a cluster map when the node started.
    had_map: bool,
    migration: migration::Migration,
    links: Arc<dyn Links>,
    clock: Arc<dyn Clock>,
    time: Arc<Time>,
    clocks: Mutex<Clocks>,
    compared: Mutex<ClockComparison>,
    /// Whether the clocks of a majority of all nodes have been compared since this node started.
    knows_clocks: AtomicBool,
    sentinel: String,
    resp_replica: String,
    planner_config: planner::PlannerConfig,
    store: Store,
    log: log_store::LogStore,
    diverged: Arc<AtomicBool>,
    claims: received_claims::ReceivedClaims,
    map_reads: MapReads,
    /// The last node that announced a newer cluster map than this node had, and the version of that map.
    ahead: watch::Sender<Option<(StoreId, u64)>>,
    log_tree: Arc<log_tree::LogTree>,
    raft: Raft,
    last_pre_vote: Arc<Mutex<Option<pre_vote::PreVote>>>,
    incoming_snapshot: Mutex<snapshot_transfer::IncomingSnapshot>,
    maps: watch::Receiver<Arc<Map>>,
    /// Holds the map channel open until shutdown. After a storage error openraft stops permanently and drops
    /// its sender, but the node's groups continue with the last map.
    map_sender: Mutex<Option<watch::Sender<Arc<Map>>>>,
    /// The version of the last fetched map that this run has stored. The lock is held while one is written.
    stored_fetched_version: Arc<tokio::sync::Mutex<u64>>,
    /// Held while this node takes over the control plane in a recovery.
    taking_over: tokio::sync::Mutex<()>,
    reports: Mutex<Reports>,
    detector: Mutex<Detector>,
    /// The nodes that were found at an address other than the one in the map.
    moved: Mutex<BTreeMap<StoreId, NewAddress>>,
    /// The state of the node before it has a map.
    arrival: Mutex<bootstrap::BootstrapProgress>,
    /// The human-readable reason why this node cannot be part of the cluster, published until it changes.
    trouble: watch::Sender<Option<String>>,
    /// The message for the operator, once this node has been removed from its cluster.
    removed: watch::Sender<Option<String>>,
    /// The estimated time that a majority takes to make an entry durable.
    quorum_latency_micros: AtomicU64,
    /// The time until which the heartbeats say that this node is terminating.
    terminating_until: AtomicU64,
    /// The counters that number proposals and heartbeats.
    proposals: AtomicU64,
    heartbeats: AtomicU64,
    heartbeat_now: Notify,
    plan_now: Notify,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl Control {
    /// The newest map that this node has. It is empty, with version 0, before there is a cluster and during a migration.
    pub fn map(&self) -> Arc<Map> {
        self.0.migrated_map().unwrap_or_default()
    }

    /// Returns the name of a node, for messages.
    pub fn name(&self, store: StoreId) -> String {
        decommission::name_of(&self.0.map(), store)
    }

    /// Watches the map. Unlike [`Control::map`], this also shows the maps from before a migration.
    pub fn changes(&self) -> watch::Receiver<Arc<Map>> {
        self.0.maps.clone()
    }

    /// Watches the reason why this node cannot be part of the cluster, which is normally `None`.
    pub fn trouble(&self) -> watch::Receiver<Option<String>> {
        self.0.trouble.subscribe()
    }

    /// Passes a report to the control plane. This is cheap and never waits.
    pub fn report(&self, report: &Report) {
        let now = self.0.now();
        if self.0.reports.lock().add(report, now) {
            self.0.heartbeat_now.notify_one();
        }
    }

    /// Checks whether a node can be decommissioned now. Returns warnings for the operator, or the reason why
    /// it cannot. `is_reached` is whether there is a session with the node.
    pub fn may_leave(&self, store: StoreId, is_reached: bool) -> Result<Vec<String>, String> {
        let mut view = self.view();
        if !is_reached {
            // Treat a node to which there is no connection as down, even if its last heartbeat is recent.
            view.alive.remove(&store);
        }
        decommission::may_leave(&self.map(), &view, store)
    }

    /// Checks whether a permanently lost node can be removed now. Returns descriptions of what may be lost,
    /// or the reason why it cannot be removed.
    pub fn check_forced_removal(&self, store: StoreId) -> Result<Vec<String>, String> {
        decommission::check_forced_removal(&self.map(), &self.view(), store)
    }

    fn view(&self) -> detector::View {
        self.0.detector.lock().view(self.0.now())
    }

    /// Returns the interval at which [`Control::report_load`] should be called, in microseconds.
    pub fn load_interval_micros(&self) -> u64 {
        self.0.planner_config.limits.report_every
    }

    /// Sends the load of this node to the voters with the next heartbeat.
    pub fn report_load(&self, load: LoadReport) {
        let load = load.bounded(fastrand::u64(..));
        self.0.reports.lock().load = Some(load);
    }

    /// Returns the latest comparison of the nodes' clocks.
    pub fn clocks(&self) -> ClockComparison {
        self.0.compared.lock().clone()
    }

    /// Returns whether this node has compared its clock with those of a majority of nodes.
    pub fn knows_clocks(&self) -> bool {
        self.0.knows_clocks.load(Relaxed)
    }

    /// Returns whether `store` is this node, or this node receives its heartbeats.
    pub fn is_alive(&self, store: StoreId) -> bool {
        store == self.0.me || self.0.detector.lock().is_alive(store, self.0.now())
    }

    /// Returns whether a node is alive and reports that its store accepts writes.
    pub fn takes_writes(&self, store: StoreId) -> bool {
        self.is_alive(store) && !self.0.detector.lock().liveness(store, self.0.now()).halted
    }

    /// Returns whether all live nodes have this version of the map, or a newer one.
    pub fn all_have_map_version(&self, version: u64) -> bool {
        let map = self.map();
        let now = self.0.now();
        let detector = self.0.detector.lock();

        let mut others = map.nodes.keys().filter(|store| **store != self.0.me);
        map.version >= version
            && others.all(|store| {
                !detector.is_alive(*store, now) || detector.liveness(*store, now).map_version >= version
            })
    }

    /// Stops this node's instance of the control plane, and records the clean shutdown in the data directory. The other
    /// nodes continue.
    pub fn shutdown(&self) -> Boxed<'_, ()> {
        Box::pin(async move {
            let tasks = std::mem::take(&mut *self.0.tasks.lock());
            for task in &tasks {
                task.abort();
            }

            // The map's channel closes once openraft has dropped its own sender too.
            drop(self.0.map_sender.lock().take());
            if let Err(error) = self.0.raft.shutdown().await {
                tracing::warn!(%error, "the control plane did not shut down cleanly");
            }

            // The directory may forget its oldest runs of the process only if the map has registered this one.
            let registered_boot = self.map().nodes.get(&self.0.me).map(|row| row.info.life.number);
            let is_registered = registered_boot == Some(self.0.boot);
            if let Err(error) = self.0.lives.record_shutdown(&self.0.log_tree, is_registered) {
                tracing::debug!(%error, "could not record the clean shutdown");
            }
        })
    }
}

/// Lets concurrent reads of the map share one confirmation, so that clients cannot flood the control plane.
#[derive(Default)]
struct MapReads {
    /// The number of confirmations that have begun.
    begun: AtomicU64,
    /// The number of the last one that succeeded. The lock is held while one runs.
    confirmed: tokio::sync::Mutex<u64>,
}

fn micros_of(clock: &dyn Clock) -> u64 {
    u64::try_from(clock.monotonic().as_micros()).unwrap_or(u64::MAX)
}

impl Inner {
    /// Returns the monotonic time in microseconds, as used by the detector and the reports.
    fn now(&self) -> u64 {
        micros_of(&*self.clock)
    }

    fn map(&self) -> Arc<Map> {
        self.maps.borrow().clone()
    }

    fn raft_nodes(&self) -> BTreeSet<StoreId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.nodes().map(|(id, _)| StoreId(*id)).collect()
    }
}
