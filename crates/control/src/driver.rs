//! Starts the control plane and runs its background tasks: heartbeats, planning rounds, and updates of the
//! transport's peers. The decisions are made in other modules.

use super::{Control, ControlParts, Inner, MapReads, eviction, micros_of};
use crate::admission::{Admission, RolledBack, Verdict};
use crate::bootstrap::{Bootstrap, BootstrapProgress, JoinRecord};
use crate::change::Change;
use crate::clocks::LocalClock;
use crate::detector::{Detector, HEARTBEAT_EVERY_MICROS};
use crate::diverged;
use crate::heartbeat::{Heartbeat, Reports};
use crate::lives::Lives;
use crate::log_store::LogStore;
use crate::log_tree::{DIVERGED, FOUNDING, LogTree};
use crate::map::{Map, NodeRow, NodeState};
use crate::message::encode;
use crate::network::Network;
use crate::newer_map;
use crate::pace::next_beat;
use crate::planner::{Planner, PlannerConfig};
use crate::protocol::PROTOCOL;
use crate::raft::{self, Raft};
use crate::received_claims::ReceivedClaims;
use crate::state_machine::StateMachine;
use crate::voters::DepartedNodes;
use kvorum_catalog::tasks::spawn;
use kvorum_sync::StoreId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

/// The interval between planning rounds on the Raft leader.
const PLAN_EVERY: Duration = Duration::from_micros(HEARTBEAT_EVERY_MICROS);

/// The interval at which a node that is not the Raft leader checks whether it should plan changes to the
/// cluster map. It is also notified when it becomes the leader.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The minimum time between two planning rounds, so that changes in between are batched into one entry.
const PLAN_PAUSE: Duration = Duration::from_millis(10);

/// How often a node retries updating its row in the map.
const ROW_EVERY: Duration = Duration::from_secs(1);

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
    // A sole voter resumes its term, so that a single node starts without waiting for an election.
    if map.voters.len() > 1 {
        log.end_own_term(me);
    }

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
        let opened = tokio::task::spawn_blocking(move || open(&store, parts.me, parts.boot, sender)).await;
        let mut opened = opened.map_err(io::Error::other)??;

        let given = parts.bootstrap.addresses();
        opened.check_admission(&parts, &given).await?;
        let LoadedState { log_tree, log, machine, joined, lives, diverged, map } = opened;

        let begun = log.has_begun();
        let diverged = Arc::new(AtomicBool::new(diverged));
        let network = Network { links: parts.links.clone(), diverged: diverged.clone() };
        let raft = Raft::new(parts.me.0, raft::config(parts.stress), network, log.clone(), machine).await;
        let raft = raft.map_err(io::Error::other)?;

        let peers = founding_peers(&parts.bootstrap);
        let has_own_data = parts.has_own_data;
        let arrival = BootstrapProgress { begun, peers, known: BTreeMap::new(), joined, has_own_data };
        let claims = ReceivedClaims::new(micros_of(&*parts.clock), parts.is_empty);

        let inner = Arc::new(Inner {
            me: parts.me,
            boot: parts.boot,
            yields: AtomicBool::new(false),
            info: parts.info,
            replaces: parts.replaces,
            lives,
            registered_at: Mutex::default(),
            namespaces: parts.namespaces,
            functions: parts.functions,
            users: parts.users,
            had_map: map.is_founded(),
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
            maps,
            map_sender: Mutex::new(Some(map_sender)),
            stored_fetched_version: Arc::default(),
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
        self.take_part_in_elections(!self.is_diverged());
        self.update_raft_timeouts();
        self.follow_map();

        let tasks = vec![
            spawn(self.clone().run_bootstrap(bootstrap)),
            spawn(self.clone().watch_map()),
            spawn(self.clone().fetch_newer_maps()),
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

    /// Updates the transport's cluster id, peers and removed stores from the map. While a joining node still replays
    /// maps that do not list it, the peers come from the Raft membership instead.
    pub(super) fn follow_map(&self) {
        let map = self.map();
        if map.is_founded() {
            self.links.set_cluster(map.cluster, map.version);
        }

        if self.has_own_map(&map) {
            // Keep connections open to a removed node while it is still in the Raft membership, so that it
            // has time to learn of its removal.
            let raft_nodes = self.raft_nodes();
            let is_left = |row: &NodeRow| row.state == NodeState::Left;
            let is_address_reused = |row: &NodeRow| {
                map.nodes.values().any(|other| !is_left(other) && other.info.peer == row.info.peer)
            };
            let is_peer = |(store, row): &(&StoreId, &NodeRow)| {
                !is_left(row) || raft_nodes.contains(store) && !is_address_reused(row)
            };

            let others = map.nodes.iter().filter(|(store, _)| **store != self.me);
            let (peers, left): (Vec<_>, Vec<_>) = others.partition(is_peer);
            let address = |(store, row): (&StoreId, &NodeRow)| (*store, self.address_of(*store, row));
            let name = |(store, row): &(&StoreId, &NodeRow)| (**store, row.info.name.clone());
            let names: Vec<_> = peers.iter().map(name).collect();

            self.links.set_peers(&peers.into_iter().map(address).collect::<Vec<_>>());
            self.links.set_names(&names);
            self.links.set_left(left.into_iter().map(|(store, _)| *store).collect());
        } else {
            self.follow_members();
        }
    }

    /// Takes the peers from the Raft membership, for use before there is a map.
    fn follow_members(&self) {
        let metrics = self.raft.metrics();
        let peers: Vec<(StoreId, String)> = {
            let metrics = metrics.borrow();
            let nodes = metrics.membership_config.nodes();
            nodes.map(|(id, info)| (StoreId(*id), info.peer.clone())).collect()
        };

        // This accepts calls from these nodes, and opens sessions with them.
        self.know(&peers);
    }

    /// Updates the transport's peers and wakes the planner when the map or the Raft state changes.
    async fn watch_map(self: Arc<Inner>) {
        let mut maps = self.maps.clone();
        let mut metrics = self.raft.metrics();
        let mut leads = false;
        let mut nodes = BTreeSet::new();

        loop {
            let ended = tokio::select! {
                changed = maps.changed() => {
                    self.follow_map();
                    self.plan_now.notify_one();
                    changed.is_err()
                }
                changed = metrics.changed() => {
                    let members = self.raft_nodes();
                    if !self.map().is_founded() {
                        self.follow_members();
                    } else if nodes != members {
                        nodes = members;
                        self.follow_map();
                    }

                    // Wake the planner when the Raft leadership changes, so that a new leader plans changes
                    // to the cluster map at once.
                    if self.leads() != leads {
                        leads = !leads;
                        self.plan_now.notify_one();
                    }
                    changed.is_err()
                }
            };

            if ended {
                return;
            }
        }
    }

    /// Sends heartbeats until the node shuts down. Each round also updates the Raft timeouts and the failure detector.
    async fn send_heartbeats(self: Arc<Inner>) {
        let every = Duration::from_micros(HEARTBEAT_EVERY_MICROS);
        loop {
            // Update the Raft timeouts together with the heartbeat, so that a follower wakes up only once for
            // both.
            self.update_raft_timeouts();
            self.detector.lock().refresh(&self.map(), self.now());
            self.heartbeat();

            // A new report is sent without waiting for the next regular heartbeat.
            let early = self.heartbeat_now.notified();
            drop(tokio::time::timeout_at(next_beat(every), early).await);
        }
    }

    /// Sends a heartbeat to all nodes, so that each knows which nodes it can hear. Only voters receive the
    /// group reports and the load. Also compares the nodes' clocks, and passes the heartbeat to this node's own
    /// detector.
    fn heartbeat(&self) {
        let map = self.map();
        let now = self.now();
        let hears = self.detector.lock().heard(now);
        self.compare_clocks(&map, now);
        let clock = self.clocks.lock().report(self.own_clock());
        let congested = hears.iter().copied().filter(|store| self.links.is_congested(*store)).collect();

        let mut heartbeat = {
            let mut reports = self.reports.lock();
            reports.prune(&map, now);
            Heartbeat {
                boot: self.boot,
                number: self.heartbeats.fetch_add(1, Relaxed) + 1,
                hears,
                sync_micros: reports.sync_micros(now),
                control_sync_micros: self.log_tree.sync_micros(),
                halted: reports.halted() || self.is_diverged() || self.claims.is_displaced(),
                behind: reports.behind(),
                is_terminating: now < self.terminating_until.load(Relaxed),
                congested,
                map_version: map.version,
                problems: reports.problems(),
                remaining: reports.remaining(),
                clock: Some(clock),
                reports: reports.list(),
                knows_users: true,
                protocol: PROTOCOL,
                knows_max_size: true,
                zone: self.info.zone.clone(),
                sentinel: self.sentinel.clone(),
                resp_replica: self.resp_replica.clone(),
                synced: self.store.synced(),
                replicas: reports.replicas.clone(),
                available: Some(reports.available.clone()),
                applied_version: Some(reports.applied_version),
                stored_version: reports.stored_version,
                load: reports.load.take(),
            }
        };

        let Ok(for_voters) = encode(&heartbeat) else { return };
        let has_news = self.detector.lock().heartbeat(self.me, heartbeat.clone(), now);
        if has_news {
            self.plan_now.notify_one();
        }

        let for_others = if heartbeat.reports.is_empty() && heartbeat.load.is_none() {
            for_voters.clone()
        } else {
            heartbeat.reports.clear();
            heartbeat.load = None;
            let Ok(for_others) = encode(&heartbeat) else { return };
            for_others
        };

        for (store, row) in &map.nodes {
            if *store != self.me && row.state != NodeState::Left {
                let body = if map.voters.contains(store) { &for_voters } else { &for_others };
                self.links.send(*store, body.clone());
            }
        }
    }

    fn own_clock(&self) -> LocalClock {
        LocalClock {
            store: self.me,
            reading: self.time.machine(),
            agreed_ms: self.time.origin_ms(),
            stored_ms: self.time.stored_ms(),
            is_steady: self.time.is_steady(),
        }
    }

    /// Compares the nodes' clocks. If this node's clock is wrong, its time follows the clocks of the others.
    fn compare_clocks(&self, map: &Map, now: u64) {
        if !map.nodes.contains_key(&self.me) {
            // This node has not joined the cluster yet.
            return;
        }

        let alive = self.detector.lock().heard(now);
        let node_count = map.nodes.values().filter(|row| row.state != NodeState::Left).count();
        let local_clock = self.own_clock();
        let compared = {
            let mut clocks = self.clocks.lock();
            clocks.retain(|store| map.state(store) != NodeState::Left);
            clocks.compare(local_clock, &alive, node_count, self.time.skew_ms())
        };

        let by_clocks = if compared.differ.contains(&self.me) {
            compared.origin_ms
        } else {
            local_clock.reading.origin_ms()
        };
        // An origin is the Unix time of this machine's boot. Without a majority of agreeing clocks, an origin
        // that is already set stays (`None` changes nothing), and otherwise the likeliest is used.
        let origin_ms = match local_clock.agreed_ms {
            _ if compared.has_majority => Some(by_clocks),
            Some(_) => None,
            None => compared.likely_ms,
        };
        self.time.set_cluster_time(origin_ms, compared.has_majority && compared.is_steady);

        if compared.is_known {
            self.knows_clocks.store(true, Relaxed);
        }
        *self.compared.lock() = compared;
    }

    /// Runs planning rounds whenever this node is the Raft leader. A round proposes the planner's changes to the
    /// cluster map, and starts the next change of the voters unless one is running. Without a map, it proposes the
    /// founding instead.
    async fn run_planner(self: Arc<Inner>) {
        let mut planner = None;
        let mut departed = DepartedNodes::default();
        let mut voter_change: Option<JoinHandle<()>> = None;
        let mut last_round = tokio::time::Instant::now();

        loop {
            let due =
                if self.leads() { next_beat(PLAN_EVERY) } else { tokio::time::Instant::now() + CHECK_EVERY };
            if tokio::time::timeout_at(due, self.plan_now.notified()).await.is_ok() {
                // After an early wake-up, pause briefly, so that further changes are batched into one log entry.
                tokio::time::sleep_until(last_round + PLAN_PAUSE).await;
            }

            self.update_raft_timeouts();
            let map = self.map();
            let now = self.now();
            self.detector.lock().refresh(&map, now);

            if self.is_yielding() || self.is_diverged() || self.claims.is_displaced() {
                // While this node gives up the Raft leadership or its log has diverged, it proposes nothing:
                // the other voters would take a log entry as a heartbeat, and not hold an election.
                continue;
            }
            if !self.leads() {
                // A new leader starts with a fresh planner.
                planner = None;
                continue;
            }

            if map.is_founded() {
                let mut view = self.detector.lock().view(now);
                // These are the nodes whose wall clocks are wrong.
                view.off = self.compared.lock().off();
                view.unix_ms = self.time.machine().unix_ms;
                let planner = planner.get_or_insert_with(|| Planner::new(self.planner_config.clone()));
                self.change_map(planner.plan(&map, &view)).await;

                if voter_change.as_ref().is_none_or(JoinHandle::is_finished) {
                    let step = self.next_voters(&mut departed, now);
                    voter_change = step.map(|step| tokio::spawn(self.clone().change_voters(step)));
                }
            } else {
                self.change_map(self.first_changes()).await;
            }

            last_round = tokio::time::Instant::now();
        }
    }

    /// Proposes the changes of a planning round. Changes that have become outdated are skipped when they are
    /// applied.
    async fn change_map(&self, changes: Vec<Change>) {
        if changes.is_empty() {
            return;
        }

        tracing::debug!(?changes, "proposing planned changes");
        // A decision that ends is looked up for the log in the earlier map, where it is still running.
        let before = self.map();
        match self.propose(changes.clone()).await {
            Ok(answers) => {
                for outcome in changes.iter().zip(&answers.0) {
                    match outcome {
                        (_, Err(refused)) => {
                            tracing::warn!(%refused, "a planned change to the cluster map was refused");
                        }
                        (Change::Decide(step), Ok(crate::change::Applied::Done)) => {
                            crate::decision_log::log(&before, step);
                        }
                        _ => {}
                    }
                }
            }
            Err(error) => tracing::warn!(%error, "could not propose the planned changes to the cluster map"),
        }
    }

    /// Keeps this node's row in the map up to date.
    ///
    /// Also records protocol versions in the map, and copies the function libraries of a formerly standalone
    /// store into it. Ends at shutdown, or once the store has been removed or superseded by a copy of its
    /// directory.
    async fn sync_own_row(self: Arc<Inner>) {
        let mut maps = self.maps.clone();
        loop {
            let map = maps.borrow_and_update().clone();
            if self.has_left(&map) || self.is_overtaken(&map) {
                let is_copy = !self.has_left(&map);
                return self.mark_removed(is_copy).await;
            }

            if let Some(change) = self.own_row_update(&map) {
                let leader = self.leader();
                match self.propose(vec![change]).await {
                    // If the update of this node's row is refused, the Raft leader has a newer cluster map
                    // than this node. The update is retried once that map arrives.
                    Ok(answers) if answers.0.iter().all(Result::is_ok) => *self.registered_at.lock() = leader,
                    Ok(_) => {}
                    // The proposal is retried. A lasting outage of the control plane is reported as a
                    // separate problem.
                    Err(error) => {
                        tracing::info!(
                            "could not register this node's address in the cluster map yet: {error}"
                        );
                    }
                }
            }

            if let Some(change) = self.protocol_version_update(&map)
                && let Err(error) = self.propose(vec![change]).await
            {
                tracing::info!("could not record a node's protocol version in the cluster map yet: {error}");
            }
            self.migrate_functions(&map).await;

            // Poll while something may be left to record, because a failed proposal or a node's upgrade does not change
            // the map.
            let is_up_to_date = self.own_row_update(&map).is_none()
                && !self.needs_function_migration(&map)
                && !map.has_earlier_releases();
            tokio::select! {
                changed = maps.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(ROW_EVERY), if !is_up_to_date => {}
            }
        }
    }
}
