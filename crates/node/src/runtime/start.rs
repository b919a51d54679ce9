//! Starts and stops the cluster runtime of a node.

use super::control_links::ControlLinks;
use super::founding::founding_rows;
use super::group_commit::Committed;
use super::halt::Halt;
use super::inbound::{Inbound, NodeHandler};
use super::jobs::Jobs;
use super::own_thread::IS_RUNTIME_THREAD;
use super::{Cluster, event_loop};
use kvorum_catalog::clock::Time;
use kvorum_catalog::keys::{CONTROL_TREE, HINTS_TREE, SYSTEM_TREE};
use kvorum_catalog::{Error, Result};
use kvorum_control::{
    Bootstrap as ControlBootstrap, Control, ControlParts, MIGRATED_VERSION, NodeInfo, PROTOCOL,
};
use kvorum_execute::LocalStore;
use kvorum_execute::settings::{Bootstrap, ClusterSettings, PeerTls};
use kvorum_leaderless::{Host, LeaderlessService};
use kvorum_replica::{HardStates, ReplicaConfig, ReplicaInput};
use kvorum_sync::{Epoch, StoreId};
use kvorum_transport::{Identity, Pending, Secret, TlsSettings, Transport, TransportSettings};
use parking_lot::Mutex;
use std::io;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use tokio::runtime::{Handle, Runtime};
use tokio::sync::watch;

/// The maximum number of data lanes to each node. Additional threads share lanes.
const LANES_MAX: u8 = 16;

const _: () = assert!(kvorum_execute::limits::FRAME_BYTES_MAX == kvorum_transport::FRAME_BYTES_MAX);

/// The number of threads for the replicas' disk-bound jobs.
const JOB_THREADS: usize = 2;

/// Converts a store's id to the short form that the protocols use.
pub(crate) fn store_id(id: [u8; 16]) -> StoreId {
    let (first, _) = id.split_first_chunk().unwrap_or((&[0; 8], &[]));
    StoreId(u64::from_le_bytes(*first))
}

/// What the store holds when the node starts.
#[derive(Clone, Copy)]
struct StoreContents {
    has_cluster_state: bool,
    has_data: bool,
}

impl StoreContents {
    fn is_empty(self) -> bool {
        !self.has_cluster_state && !self.has_data
    }
}

/// Returns what the store holds. Fails if the store cannot join this cluster.
fn inspect_store(local: &LocalStore, settings: &ClusterSettings) -> Result<StoreContents> {
    refuse_removed(local)?;
    let has_cluster_state = kvorum_control::has_cluster_state(&local.store)?;

    let internal_trees = [SYSTEM_TREE, CONTROL_TREE, HINTS_TREE];
    let has_trees = local.store.tree_names().iter().any(|name| !internal_trees.contains(&&**name));
    // Users count as data, because they would conflict with the cluster's users.
    let has_data = has_trees || !local.users.newest(None).is_untouched();

    if !has_cluster_state && has_data && matches!(settings.bootstrap, Bootstrap::Join(_)) {
        return Err(Error::Invalid(format!(
            "{} has data, so it cannot join other nodes: start it by itself with --peer and let them join, or start with an empty directory, which leaves this data out of the cluster",
            local.settings.data_dir.display()
        )));
    }
    Ok(StoreContents { has_cluster_state, has_data })
}

/// Returns the number of data lanes: one per thread, so that requests and their replies involve no other
/// thread.
fn lanes(threads: usize) -> u8 {
    let default = TransportSettings::default().lanes;
    u8::try_from(threads).unwrap_or(LANES_MAX).clamp(default, LANES_MAX)
}

pub(super) fn transport_settings(settings: &ClusterSettings, seed: u64) -> TransportSettings {
    TransportSettings {
        secret: settings.secret.as_deref().and_then(Secret::of),
        previous_secret: settings.previous_secret.as_deref().map(Secret::of),
        is_tls_optional: settings.is_tls_optional,
        tls: settings.tls.as_ref().map(tls),
        seed,
        tidy: settings.tidy,
        shared_threads: settings.threads,
        lanes: lanes(settings.threads),
        ..TransportSettings::default()
    }
}

impl Cluster {
    /// Starts the transport, the control plane and the threads that apply the cluster map. Does not wait for
    /// a map. `answering` handles the calls of other nodes, which are refused until the runtime has been assembled.
    pub(crate) fn start(
        local: &Arc<LocalStore>,
        host: &Arc<dyn Host>,
        settings: &ClusterSettings,
        synced_at_open: u64,
        answering: impl NodeHandler,
    ) -> Result<Arc<Cluster>> {
        let contents = inspect_store(local, settings)?;

        let me = store_id(local.store_id);
        let mut random = [0; 16];
        getrandom::fill(&mut random).map_err(|error| failed("no random bytes", &io::Error::other(error)))?;
        // One half of the random bytes identifies this run of the node, and the other seeds the transport.
        let boot = u128::from_le_bytes(random) as u64;
        let seed = (u128::from_le_bytes(random) >> 64) as u64;

        let inbound = Arc::new(Inbound::new(me, answering));
        let identity = Identity {
            store: me,
            name: settings.name.clone(),
            cluster: None,
            empty: contents.is_empty(),
            map_version: 0,
            life: boot,
        };
        let transport = transport_settings(settings, seed);
        let socket = settings.listener.socket().map_err(|error| failed("the listener for peers", &error))?;
        let transport = Transport::start(transport, socket, identity.clone(), Arc::clone(&inbound) as _)
            .map_err(|error| Error::Invalid(error.to_string()))?;

        let stopped = watch::Sender::new(false);
        let control_links = ControlLinks::new(transport.clone(), identity);
        let parts = control_parts(local, settings, control_links, contents, boot, synced_at_open);
        let started = start_control(parts, transport.control_thread(), stopped.subscribe());
        let (control, control_ended) = started.map_err(|error| {
            transport.stop();
            refused_start(local, &error)
        })?;

        let cluster = Cluster::assemble(local, host, transport, control, stopped, control_ended)?;
        inbound.open(&cluster);
        let recovery = inbound.answering.recover_transactions(Arc::clone(&cluster));
        cluster.start_threads(local, recovery)?;
        Ok(cluster)
    }

    /// Builds the runtime from the running transport and control plane. Also opens the service for available
    /// namespaces, and starts the thread pools for disk jobs.
    fn assemble(
        local: &Arc<LocalStore>,
        host: &Arc<dyn Host>,
        transport: Transport,
        control: Control,
        stopped: watch::Sender<bool>,
        control_ended: mpsc::Receiver<()>,
    ) -> Result<Arc<Cluster>> {
        let me = store_id(local.store_id);
        let available = LeaderlessService::open(host, &local.system, me, control.clone(), transport.clone())?;
        Ok(Arc::new(Cluster {
            me,
            standalone: Arc::clone(&local.standalone_mode),
            available,
            pubsub: Arc::clone(&local.pubsub),
            config: replica_config(local),
            table: Arc::clone(&local.namespaces),
            store: local.store.clone(),
            fs: Arc::clone(&local.fs),
            rows: HardStates::of(&local.system),
            transport,
            control,
            completions: Default::default(),
            exchanges: Default::default(),
            locks_refused_until: Default::default(),
            group_commit: Default::default(),
            replicas: Default::default(),
            signals: Default::default(),
            stored: Default::default(),
            checks: Default::default(),
            ticks: Default::default(),
            jobs: Jobs::start(JOB_THREADS).map_err(|error| failed("threads", &error))?,
            paced_jobs: Jobs::start(1).map_err(|error| failed("threads", &error))?,
            operations: Arc::clone(&local.operations),
            following: Mutex::default(),
            halt: Mutex::default(),
            clock: Arc::clone(&local.clock),
            running_syncs: Arc::clone(&local.timings.running_syncs),
            traffic: Arc::clone(&local.traffic),
            reached: Default::default(),
            led: Default::default(),
            stopped,
            control_ended: Mutex::new(control_ended),
            threads: Mutex::default(),
        }))
    }

    /// Starts the threads of the cluster runtime: for the log's group commit, for the event loop and the `recovery` of
    /// transactions, and two for the available namespaces, which run their background tasks and send the replies that
    /// wait for durability.
    fn start_threads(self: &Arc<Self>, local: &Arc<LocalStore>, recovery: Pending<()>) -> Result<()> {
        let cluster = Arc::clone(self);
        let group_commit = move || {
            let store = cluster.store.clone();
            cluster.group_commit.run(&store, &mut |committed| cluster.committed(&committed));
        };

        let runtime = own_runtime()?;
        let cluster = Arc::clone(self);
        let local = Arc::downgrade(local);
        runtime.spawn(recovery);
        let event_loop = move || runtime.block_on(event_loop::run(cluster, local));

        let runtime = own_runtime()?;
        let available = Arc::clone(&self.available);
        let mut stopped = self.stopped.subscribe();
        let handle = runtime.handle().clone();
        let replying = Arc::clone(&self.available);
        let store = self.store.clone();
        let send_durable_replies = move || {
            let _tasks = handle.enter();
            replying.run_durable_replies(&store);
        };

        // Use a separate thread from the replicas, because comparing replicas reads a lot of data.
        let repair = move || {
            runtime.block_on(async move {
                tokio::select! {
                    _ = stopped.wait_for(|stopped| *stopped) => {}
                    () = Arc::clone(&available).run_repair() => {}
                    () = Arc::clone(&available).run_timeouts() => {}
                    () = Arc::clone(&available).run_heartbeats() => {}
                    () = Arc::clone(&available).run_restamping() => {}
                }
            });
        };

        let threads = [
            spawn("log", group_commit)?,
            spawn("shards", event_loop)?,
            spawn("repair", repair)?,
            spawn("entities", send_durable_replies)?,
        ];
        self.threads.lock().extend(threads);
        Ok(())
    }

    /// Handles the outcome of a sync of the write-ahead log: tells the replicas what is durable, stops syncing if the
    /// store is closed, and after any other failure records that the store refuses writes.
    pub(super) fn committed(self: &Arc<Self>, committed: &Committed<'_>) {
        match committed {
            Committed::Durable(shards, synced) => {
                self.with_outbound(|| {
                    for shard in *shards {
                        self.step(*shard, ReplicaInput::Durable(*synced));
                    }
                });
            }
            Committed::Failed(kvorum_engine::Error::Closed) => self.group_commit.stop(),
            Committed::Failed(error) => self.set_halt(Some(Halt::Poisoned(error.to_string()))),
        }
    }

    /// Stops all threads and closes all connections without transferring leadership (see [`Cluster::drain`]).
    /// Joins the threads unless the caller is one of them, which happens when such a thread drops the last
    /// handle of the node.
    pub(crate) fn stop(&self) {
        let was_stopped = self.stopped.send_replace(true);
        if was_stopped {
            return;
        }

        if !IS_RUNTIME_THREAD.get() {
            // Let the control plane shut down before its thread is stopped.
            let _ = self.control_ended.lock().recv();
        }

        self.transport.stop();
        self.group_commit.stop();
        self.available.stop();
        self.jobs.stop();
        self.paced_jobs.stop();

        let threads = std::mem::take(&mut *self.threads.lock());
        if !IS_RUNTIME_THREAD.get() {
            for thread in threads {
                let _ = thread.join();
            }
        }
    }
}

/// Fails if the store has been permanently removed from its cluster.
fn refuse_removed(local: &LocalStore) -> Result<()> {
    let removed = kvorum_control::was_removed(&local.store)
        .map_err(|error| failed("reading its cluster membership", &error))?;
    let Some(why) = removed else { return Ok(()) };

    let folder = local.settings.data_dir.display();
    Err(Error::Invalid(format!("{folder}: {why}")))
}

fn tls(files: &PeerTls) -> TlsSettings {
    let PeerTls { certificate_file, key_file, authority_file } = files.clone();
    TlsSettings { certificate_file, key_file, authority_file }
}

/// Returns the settings for this node's replicas, with limits that follow from its memory budget.
fn replica_config(local: &LocalStore) -> ReplicaConfig {
    let mut config = ReplicaConfig::for_memory(local.settings.memory_bytes);
    config.core.serial_max = kvorum_commit::SERIAL_MAX;
    config.core.time_lead_ms = Time::lead_ms(local.settings.max_clock_skew_ms);
    if local.settings.stress {
        // With these small limits, a replica that is down for a few seconds needs a file transfer in many
        // pieces.
        config.core.retain_items = 8;
        config.core.small_gap_items = 16;
        config.tombstone_micros = 1_000_000;
        config.piece_bytes = 8 << 10;
    }
    config
}

/// Chooses the bootstrap mode. A new store that finds a file of known peers is the replacement for a damaged
/// or rolled-back store, so it must rejoin those peers and never create a cluster of its own.
fn bootstrap(local: &LocalStore, settings: &ClusterSettings, contents: StoreContents) -> ControlBootstrap {
    let peers = super::known_peers::read(&*local.fs, &local.settings.data_dir, settings);
    match &settings.bootstrap {
        _ if !contents.has_cluster_state && !peers.is_empty() => ControlBootstrap::Rejoin(peers),
        Bootstrap::FromStore if !contents.has_data => ControlBootstrap::AwaitClaim,
        Bootstrap::Alone | Bootstrap::FromStore => ControlBootstrap::Alone,
        Bootstrap::Peers(peers) => ControlBootstrap::Peers(peers.clone()),
        Bootstrap::Join(address) => ControlBootstrap::Join(address.clone()),
    }
}

fn refused_start(local: &LocalStore, error: &io::Error) -> Error {
    if error.get_ref().is_some_and(|error| error.is::<kvorum_control::RolledBack>()) {
        return Error::Unusable(error.to_string());
    }
    if error.kind() == io::ErrorKind::ResourceBusy {
        return Error::Invalid(format!("{}: {error}", local.settings.data_dir.display()));
    }
    failed("the control plane", error)
}

/// Collects what the control plane needs to start: this node's identity and addresses, how it finds its cluster, and
/// the namespaces, functions and users with which it would found one.
fn control_parts(
    local: &LocalStore,
    settings: &ClusterSettings,
    control_links: ControlLinks,
    contents: StoreContents,
    boot: u64,
    synced_at_open: u64,
) -> ControlParts {
    // Only an empty store takes the configured number of shards; existing data keeps its layout.
    let is_empty = contents.is_empty();
    let bootstrap = bootstrap(local, settings, contents);
    let is_founder = is_empty && matches!(bootstrap, ControlBootstrap::Alone | ControlBootstrap::Peers(_));
    let namespaces = founding_rows(&local.namespaces, is_founder.then_some(local.settings.database_shards));

    let info = NodeInfo {
        name: settings.name.clone(),
        peer: settings.advertise.clone().unwrap_or_else(|| settings.listener.address().to_string()),
        resp: settings.resp.clone(),
        resp_cluster: settings.resp_cluster.clone(),
        http: settings.http.clone(),
        epoch: u32::try_from(local.epoch).ok().and_then(Epoch::new).unwrap_or_default(),
        protocol: PROTOCOL,
        zone: settings.zone.clone(),
        founding_version: local.founding_version.max(MIGRATED_VERSION),
        ..NodeInfo::default()
    };

    ControlParts {
        store: local.store.clone(),
        links: Arc::new(control_links),
        clock: Arc::clone(&local.clock),
        time: Arc::clone(&local.time),
        me: store_id(local.store_id),
        boot,
        info,
        bootstrap,
        is_empty,
        has_own_data: !contents.has_cluster_state && contents.has_data,
        sentinel: settings.sentinel.clone(),
        resp_replica: settings.resp_replica.clone(),
        synced_at_open,
        stored_version: local.version(),
        stress: local.settings.stress,
        eager_planner: local.settings.eager_planner,
        replaces: settings.replaces,
        namespaces,
        functions: local.scripts.functions.newest().libraries().clone(),
        users: kvorum_catalog::users::Users::clone(&local.users.newest(None)),
    }
}

/// Starts the control plane as a task on `thread`, the transport's existing thread for control messages, and blocks
/// until it has started or failed. There a busy replica or a slow disk cannot make the node look dead, and a heartbeat
/// wakes no other thread. The task shuts the control plane down once `stopped` is true or its sender is gone. Also
/// returns a channel that carries no messages, and disconnects when the task has ended.
fn start_control(
    parts: ControlParts,
    thread: &Handle,
    mut stopped: watch::Receiver<bool>,
) -> io::Result<(Control, mpsc::Receiver<()>)> {
    let (start_sender, start_result) = mpsc::channel();
    let (running, ended) = mpsc::channel();

    thread.spawn(async move {
        // If `Cluster::stop` is called on this thread, it must not block until this task has ended.
        IS_RUNTIME_THREAD.set(true);
        // This sender is dropped with the task, which signals that the control plane has stopped, even if the
        // thread exits before the task completes.
        let _running: mpsc::Sender<()> = running;
        let control = match Control::start(parts).await {
            Ok(control) => control,
            Err(error) => {
                let _ = start_sender.send(Err(error));
                return;
            }
        };

        let _ = start_sender.send(Ok(control.clone()));
        let _ = stopped.wait_for(|stopped| *stopped).await;
        control.shutdown().await;
    });

    let control = start_result.recv().unwrap_or_else(|_| Err(io::Error::other("its thread ended")));
    Ok((control?, ended))
}

/// Builds a single-threaded async runtime for one of the node's threads, with one more thread for blocking work. That
/// one is marked with `IS_RUNTIME_THREAD`, because it may drop the last clone of the node. `Cluster::stop` must not
/// join the runtime's thread then, which waits for the blocking one.
fn own_runtime() -> Result<Runtime> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().max_blocking_threads(1).on_thread_start(|| IS_RUNTIME_THREAD.set(true));
    builder.build().map_err(|error| failed("a runtime", &error))
}

/// Starts a named thread that is marked with `IS_RUNTIME_THREAD`, so that `Cluster::stop` does not join it from within.
fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>> {
    let run = move || {
        IS_RUNTIME_THREAD.set(true);
        run();
    };
    let spawned = std::thread::Builder::new().name(name.to_owned()).spawn(run);
    spawned.map_err(|error| failed("a thread", &error))
}

fn failed(what: &str, error: &io::Error) -> Error {
    Error::Storage(format!("cannot start the node in a cluster: {what}: {error}"))
}
