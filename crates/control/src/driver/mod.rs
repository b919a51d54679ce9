//! Starts the control plane from its stored state, and spawns its background tasks. The tasks in the submodules only
//! pass inputs and outputs; the decisions are made in other modules.

mod heartbeats;
mod own_row;
mod peers;
mod planning;

use super::{Control, ControlParts, Inner, MapReads, eviction, micros_of};
use crate::admission::{Admission, RolledBack, Verdict};
use crate::bootstrap::{Bootstrap, BootstrapProgress, JoinRecord};
use crate::detector::Detector;
use crate::diverged;
use crate::heartbeat::Reports;
use crate::lives::Lives;
use crate::log_store::LogStore;
use crate::log_tree::{DIVERGED, FOUNDING, LogTree};
use crate::map::Map;
use crate::migration::Migration;
use crate::network::Network;
use crate::newer_map;
use crate::planner::PlannerConfig;
use crate::raft;
use crate::received_claims::ReceivedClaims;
use crate::state_machine::{Raft, StateMachine};
use kvorum_catalog::tasks::{spawn, spawn_blocking};
use kvorum_sync::StoreId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use tokio::sync::{Notify, watch};

/// The state loaded from disk.
struct LoadedState {
    log_tree: Arc<LogTree>,
    log: LogStore,
    machine: StateMachine,
    joined: Option<JoinRecord>,
    lives: Lives,
    /// The cluster map as it would be after all entries in the local Raft log were applied.
    map: Map,
    diverged: bool,
}

/// Loads the control plane's log, its state machine and this node's records about itself from the store. May block
/// on disk I/O.
fn open(
    store: &kvorum_engine::Store,
    me: StoreId,
    boot: u64,
    maps: watch::Sender<Arc<Map>>,
) -> io::Result<LoadedState> {
    let log_tree = Arc::new(LogTree::open(store)?);
    newer_map::publish_stored(&log_tree, &maps)?;
    let machine = StateMachine::open(log_tree.clone(), maps)?;
    let log = LogStore::open(log_tree.clone(), machine.snapshots())?;
    let map = machine.map_after(log.entries());

    let mut lives = Lives::read(&log_tree, store.path(), boot)?;
    // This epoch shows later whether the map of another node is older than the stored one.
    lives.registered = map.nodes.get(&me).map(|row| row.info.epoch).unwrap_or_default();
    let joined = log_tree.get_json(FOUNDING)?;
    let diverged = log_tree.get_json(DIVERGED)?.unwrap_or(false);

    Ok(LoadedState { log_tree, log, machine, joined, lives, map, diverged })
}

/// Returns the addresses of the nodes that found the cluster together, if `bootstrap` lists any.
fn founding_peers(bootstrap: &Bootstrap) -> Vec<String> {
    let Bootstrap::Peers(peers) = bootstrap else { return Vec::new() };

    let mut addresses: Vec<String> = peers.iter().map(|(_, address)| address.clone()).collect();
    // Founders compare their lists of peers, so the order must not matter.
    addresses.sort_unstable();
    addresses
}

/// Returns how far a starting node has come in finding its cluster.
fn bootstrap_progress(parts: &ControlParts, log: &LogStore, joined: Option<JoinRecord>) -> BootstrapProgress {
    BootstrapProgress {
        begun: log.has_begun(),
        has_own_data: parts.has_own_data,
        peers: founding_peers(&parts.bootstrap),
        known: BTreeMap::new(),
        joined,
    }
}

impl LoadedState {
    /// Waits until no other process or copied data directory is known to be using this store's id, then records
    /// this run of the process in the data directory. Fails if the store is in use elsewhere, superseded, rolled
    /// back or removed from its cluster.
    async fn check_admission(&mut self, parts: &ControlParts, given: &[String]) -> io::Result<()> {
        let name = &parts.info.name;
        let map = &self.map;
        let admission = Admission {
            me: parts.me,
            peer: &parts.info.peer,
            lives: &self.lives,
            map,
            synced: parts.synced_at_open,
            committed: self.log.committed_index(),
            replaces: parts.replaces,
            given,
            links: &parts.links,
            clock: &parts.clock,
        };

        let why = match admission.ask().await {
            Ok(answers) => {
                if diverged::is_contradicted_by_majority(&self.log, map, &answers) {
                    // The node still starts, but takes part in nothing, so that the entries which only it has survive.
                    self.diverged = true;
                    diverged::record(&self.log_tree, true);
                }
                return self.lives.note(&self.log_tree).await;
            }
            Err(Verdict::RolledBack(witness)) => return Err(io::Error::other(RolledBack(witness))),
            // The original directory may start again once the other process has ended. In the remaining cases the
            // rejection is stored, so that this directory never starts again.
            Err(Verdict::InUse(by)) if !self.lives.is_copy => format!("its store is in use by {by}"),
            Err(verdict) => {
                let former_name = map.nodes.get(&parts.me).map_or(name, |row| &row.info.name);
                let is_copy = verdict != Verdict::Removed;
                eviction::reject(&self.log_tree, former_name, is_copy).await?
            }
        };
        Err(io::Error::new(io::ErrorKind::ResourceBusy, why))
    }
}

impl Control {
    /// Starts the control plane on the current runtime, either as [`ControlParts::bootstrap`] specifies or
    /// from the node's stored state. Does not wait for a cluster: watch [`Control::changes`] and
    /// [`Control::trouble`].
    ///
    /// # Errors
    /// Fails if the log cannot be read or openraft cannot be started.
    pub fn start(parts: ControlParts) -> Pin<Box<dyn Future<Output = io::Result<Control>> + Send>> {
        // Return a boxed future. An `async fn` is compiled in the crate that awaits it, so that crate would
        // have to compile all of openraft's core.
        Box::pin(Control::start_unboxed(parts))
    }

    /// Loads the stored state, checks with the other nodes that this store is not in use elsewhere, and starts openraft
    /// and the background tasks.
    async fn start_unboxed(parts: ControlParts) -> io::Result<Control> {
        let (sender, maps) = watch::channel(Arc::new(Map::default()));
        // This clone holds the channel open if openraft stops and drops the state machine's sender.
        let map_sender = sender.clone();
        let store = parts.store.clone();
        let opened = spawn_blocking(move || open(&store, parts.me, parts.boot, sender)).await;
        let mut opened = opened.map_err(io::Error::other)??;

        let given = parts.bootstrap.addresses();
        opened.check_admission(&parts, &given).await?;
        let LoadedState { log_tree, log, machine, joined, lives, diverged, map } = opened;

        let arrival = bootstrap_progress(&parts, &log, joined);
        let diverged = Arc::new(AtomicBool::new(diverged));
        let network = Network::new(parts.links.clone(), log.clone(), diverged.clone(), maps.clone());
        let last_pre_vote = network.last_pre_vote();
        let raft = Raft::new(parts.me.0, raft::config(parts.stress), network, log.clone(), machine).await;
        let raft = raft.map_err(io::Error::other)?;

        let claims = ReceivedClaims::new(micros_of(&*parts.clock), parts.is_empty);
        let migration = Migration::new(&map, &maps.borrow(), parts.stored_version);

        let inner = Arc::new(Inner {
            me: parts.me,
            boot: parts.boot,
            info: parts.info,
            replaces: parts.replaces,
            lives,
            registered_at: Mutex::default(),
            namespaces: parts.namespaces,
            functions: parts.functions,
            users: parts.users,
            had_map: map.is_founded(),
            migration,
            links: parts.links,
            clock: parts.clock,
            time: parts.time,
            clocks: Mutex::default(),
            compared: Mutex::default(),
            knows_clocks: AtomicBool::new(false),
            sentinel: parts.sentinel,
            resp_replica: parts.resp_replica,
            planner_config: PlannerConfig::new(parts.stress, parts.eager_planner),
            store: parts.store,
            log,
            diverged,
            claims,
            map_reads: MapReads::default(),
            ahead: watch::Sender::new(None),
            log_tree,
            raft,
            last_pre_vote,
            incoming_snapshot: Mutex::default(),
            maps,
            map_sender: Mutex::new(Some(map_sender)),
            stored_fetched_version: Arc::default(),
            taking_over: tokio::sync::Mutex::default(),
            reports: Mutex::new(Reports::default()),
            detector: Mutex::new(Detector::default()),
            moved: Mutex::default(),
            arrival: Mutex::new(arrival),
            trouble: watch::Sender::new(None),
            removed: watch::Sender::new(None),
            quorum_latency_micros: AtomicU64::new(0),
            terminating_until: AtomicU64::new(0),
            proposals: AtomicU64::new(0),
            heartbeats: AtomicU64::new(0),
            heartbeat_now: Notify::new(),
            plan_now: Notify::new(),
            tasks: Mutex::new(Vec::new()),
        });

        inner.spawn_tasks(parts.bootstrap, given);
        Ok(Control(inner))
    }
}

impl Inner {
    /// Configures Raft and the transport from the stored state, and starts the background tasks, which run until
    /// shutdown at the latest. `given` has the peer addresses that the node was started with.
    fn spawn_tasks(self: &Arc<Inner>, bootstrap: Bootstrap, given: Vec<String>) {
        self.apply_divergence();
        self.update_raft_timeouts();
        self.follow_map();

        let tasks = vec![
            spawn(self.clone().run_bootstrap(bootstrap)),
            spawn(self.clone().migrate()),
            spawn(self.clone().watch_map()),
            spawn(self.clone().fetch_newer_maps()),
            spawn(self.clone().send_raft_heartbeats()),
            spawn(self.clone().send_heartbeats()),
            spawn(self.log_tree.clone().probe_while_slow()),
            spawn(self.clone().run_planner()),
            spawn(self.clone().sync_own_row()),
            spawn(self.clone().watch_for_own_removal()),
            spawn(Control(self.clone()).claim_absent_nodes()),
            spawn(self.clone().probe_moved_nodes(given)),
        ];
        *self.tasks.lock() = tasks;
    }
}
