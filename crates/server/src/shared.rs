//! State that all connections of a server share.

use crate::acl::Acl;
use crate::acl::audit::Audit;
use crate::acl::logins::FailedLogins;
use crate::acl::tokens::Tokens;
use crate::base::counters::{Counters, Rate};
use crate::base::snapshots::Snapshots;
use crate::blocking::wait_queues::WaitQueues;
use crate::blocking::waiter::{ClaimOutcome, Host};
use crate::clients::Clients;
use crate::clients::monitors::Monitors;
use crate::clients::pause::Pause;
use crate::clients::tracking_table::TrackingTable;
use crate::execute::request_ids::RequestIds;
use crate::http::RequestTimes;
use crate::memory::expected::ReplySizeEstimator;
use crate::memory::{MEMORY_SIXTEENTHS, Memory, SubscriberLimits};
use crate::net::threads::Threads;
use crate::net::tls::ClientTls;
use crate::observe::command_stats::CommandStats;
use crate::observe::latency::Latency;
use crate::observe::log_level::LogLevel;
use crate::observe::log_lines::{LOG_BYTES_MAX, LogLines};
use crate::observe::measurements::MeasuredWork;
use crate::observe::slow_log::SlowLog;
use crate::settings::{ChangedConfiguration, LimitCeilings, ServerSettings};
use crate::status::history::{HISTORY_BYTES_MAX, History};
use bytes::Bytes;
use kvorum_model::{Audience, ErrorReply, Publication, Reply};
use kvorum_node::certificates::Certificates;
use kvorum_node::{Durability, NamespaceId, Node, spawn_blocking};
use parking_lot::{Mutex, MutexGuard, RwLock};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt;
use std::hash::{BuildHasher as _, RandomState};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Stops a server from any thread; clones stop the same server.
#[derive(Debug, Clone)]
pub struct ShutdownHandle {
    stopping: Arc<watch::Sender<bool>>,
    is_announced: Arc<AtomicBool>,
}

impl ShutdownHandle {
    pub(crate) fn new() -> ShutdownHandle {
        ShutdownHandle { stopping: Arc::new(watch::Sender::new(false)), is_announced: Arc::default() }
    }

    /// Starts a graceful shutdown: the server replies to the commands that it has read, then stops. Returns
    /// immediately; further calls have no effect.
    pub fn shutdown(&self) {
        self.stopping.send_replace(true);
    }

    /// Makes the server report that it is not ready, while it still serves all clients.
    pub fn announce(&self) {
        self.is_announced.store(true, Ordering::Relaxed);
    }

    /// Returns whether load balancers should send their clients elsewhere.
    pub(crate) fn is_imminent(&self) -> bool {
        self.is_announced.load(Ordering::Relaxed) || self.is_stopping()
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }

    /// Resolves when the server is to stop.
    pub async fn stopping(&self) {
        // The sender lives in `self`, so this cannot fail.
        let _ = self.stopping.subscribe().wait_for(|stopping| *stopping).await;
    }
}

/// Writes settings to the configuration file.
type Rewrite = dyn Fn(&ServerSettings, Durability, &ChangedConfiguration) -> Result<(), String> + Send + Sync;

/// The settings of a running server; clones refer to the same ones.
#[derive(Clone)]
pub struct LiveSettings {
    current: Arc<RwLock<Arc<ServerSettings>>>,
    generation: Arc<AtomicU64>,
    /// `requirepass` as it was last read from the settings. `CONFIG SET` does not change it.
    configured_password: Arc<watch::Sender<Option<String>>>,
    /// The callback for `CONFIG REWRITE`. It is set only if there is a configuration file.
    rewrite: Arc<OnceLock<Box<Rewrite>>>,
    /// The values that `CONFIG SET` has given to settings.
    changed: Arc<Mutex<BTreeMap<&'static str, String>>>,
    /// The callback that applies a new log level.
    log: Arc<OnceLock<fn(LogLevel)>>,
}

impl fmt::Debug for LiveSettings {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.now().fmt(to)
    }
}

impl LiveSettings {
    pub(crate) fn new(settings: ServerSettings) -> LiveSettings {
        LiveSettings {
            configured_password: Arc::new(watch::Sender::new(settings.requirepass.clone())),
            current: Arc::new(RwLock::new(Arc::new(settings))),
            generation: Arc::default(),
            rewrite: Arc::default(),
            changed: Arc::default(),
            log: Arc::default(),
        }
    }

    /// Makes the server apply `requirepass` and its users file to the stored users, as far as they have changed.
    pub fn reload_credentials(&self, requirepass: Option<String>) {
        self.configured_password.send_replace(requirepass);
    }

    /// Registers the callback that applies a new log level. Only the first call has an effect.
    pub fn log_with(&self, apply: fn(LogLevel)) {
        let _ = self.log.set(apply);
    }

    /// Sets how `CONFIG REWRITE` writes the configuration file; `rewrite` may block. Only the first
    /// call counts.
    pub fn rewrite_with(
        &self,
        rewrite: impl Fn(&ServerSettings, Durability, &ChangedConfiguration) -> Result<(), String>
        + Send
        + Sync
        + 'static,
    ) {
        let _ = self.rewrite.set(Box::new(rewrite));
    }

    /// The current settings.
    pub fn now(&self) -> Arc<ServerSettings> {
        Arc::clone(&self.current.read())
    }

    /// Applies `change` atomically: if it fails, nothing changes. Addresses and threads keep their initial
    /// values. A new log level takes effect at once, and sessions notice the change by the higher `generation`.
    pub fn change<E>(&self, change: impl FnOnce(&mut ServerSettings) -> Result<(), E>) -> Result<(), E> {
        let mut settings = self.current.write();
        let mut changed = ServerSettings::clone(&settings);
        change(&mut changed)?;
        if changed.requirepass != settings.requirepass {
            changed.password_changes += 1;
        }
        if let Some(apply) = self.log.get()
            && changed.log_level != settings.log_level
        {
            apply(changed.log_level);
        }

        *settings = Arc::new(changed);
        self.generation.fetch_add(1, Ordering::Release);
        Ok(())
    }
}

/// The state that connections share.
pub(crate) struct Shared {
    pub(crate) sentinel_events: crate::sentinel::Events,
    pub(crate) sentinel_failover: crate::sentinel::Failover,
    standby_observations: Arc<kvorum_standby::Observations>,
    pub(crate) node: Node,
    pub(crate) clients: Clients,
    pub(crate) counters: Arc<Counters>,
    pub(crate) memory: Arc<Memory>,
    pub(crate) expected: ReplySizeEstimator,
    pub(crate) command_stats: CommandStats,
    pub(crate) http_times: RequestTimes,
    pub(crate) slow_log: SlowLog,
    pub(crate) measured_work: MeasuredWork,
    /// The last lines of the program's log.
    pub(crate) log: LogLines,
    pub(crate) rate: Rate,
    pub(crate) history: History,
    pub(crate) logins: FailedLogins,
    pub(crate) tokens: Tokens,
    pub(crate) acl: Arc<Acl>,
    pub(crate) audit: Audit,
    pub(crate) tracking_table: Arc<TrackingTable>,
    pub(crate) monitors: Arc<Monitors>,
    pub(crate) wait_queues: Arc<WaitQueues>,
    pub(crate) request_ids: RequestIds,
    pub(crate) pause: Pause,
    pub(crate) latency: Latency,
    pub(crate) shutdown: ShutdownHandle,
    pub(crate) started: Instant,
    /// 40 random hexadecimal digits, by which clients notice a restart.
    pub(crate) run_id: String,
    pub(crate) threads: Threads,
    /// TLS for clients; `None`: all connections are plain.
    pub(crate) certificates: Option<Arc<Certificates<ClientTls>>>,
    pub(crate) snapshots: Option<Arc<dyn Snapshots>>,
    settings: LiveSettings,
}

impl Shared {
    /// Creates the state that all connections share. `settings` must contain the addresses to which the
    /// listeners are actually bound. The size limits in `settings` are lowered to what the node supports.
    pub(crate) fn new(node: Node, settings: LiveSettings, shutdown: ShutdownHandle, audit: Audit) -> Shared {
        let counters = Arc::<Counters>::default();
        let memory = {
            let bytes_max = node.settings().memory_bytes / 16 * MEMORY_SIXTEENTHS;
            let node = node.clone();
            // The node's caches shrink by what the server uses: the metrics history, the log lines, and later the
            // memory for clients. Each report replaces the previous one.
            node.lend_memory(HISTORY_BYTES_MAX + LOG_BYTES_MAX);
            Memory::new(bytes_max, Arc::clone(&counters), move |bytes| {
                node.lend_memory(bytes + HISTORY_BYTES_MAX + LOG_BYTES_MAX);
            })
        };

        let highest = LimitCeilings {
            bulk_bytes: node.value_bytes_max(),
            query_buffer_bytes: memory.single_bytes_max(),
        };
        let Ok(()) = settings.change(|settings| {
            settings.highest = highest;
            settings.bulk_bytes_max = settings.bulk_bytes_max.min(highest.bulk_bytes);
            settings.query_buffer_bytes_max = settings.query_buffer_bytes_max.min(highest.query_buffer_bytes);
            Ok::<_, Infallible>(())
        });
        apply_memory_limits(&memory, &settings.now());

        let memory = Arc::new(memory);
        let acl = Arc::<Acl>::default();
        Shared {
            sentinel_events: crate::sentinel::Events::default(),
            sentinel_failover: crate::sentinel::Failover::default(),
            standby_observations: Arc::default(),
            node,
            clients: Clients::default(),
            counters,
            tracking_table: Arc::new(TrackingTable::new(Arc::clone(&memory), Arc::clone(&acl))),
            memory,
            expected: ReplySizeEstimator::new(),
            command_stats: CommandStats::default(),
            http_times: RequestTimes::default(),
            slow_log: SlowLog::default(),
            measured_work: MeasuredWork::default(),
            log: LogLines::default(),
            rate: Rate::default(),
            history: History::default(),
            logins: FailedLogins::default(),
            tokens: Tokens::default(),
            acl,
            audit,
            monitors: Arc::default(),
            wait_queues: Arc::default(),
            request_ids: RequestIds::default(),
            pause: Pause::default(),
            latency: Latency::default(),
            shutdown,
            started: crate::base::time::now(),
            run_id: new_run_id(),
            threads: Threads::default(),
            certificates: None,
            snapshots: None,
            settings,
        }
    }

    /// Creates the state of a server on a new standalone node, for tests.
    #[cfg(test)]
    pub(crate) fn in_directory(folder: &std::path::Path) -> Shared {
        use crate::acl::audit::{AuditReopen, AuditTarget};
        use kvorum_node::{NodeParts, NodeSettings};
        let parts = NodeParts { background_threads: false, ..NodeParts::real().unwrap() };
        let node = Node::open_with(NodeSettings::new(folder.join("data")), parts).unwrap();
        let audit = Audit::start(&AuditTarget::Off, "", AuditReopen::default()).unwrap();
        Shared::new(node, LiveSettings::new(ServerSettings::default()), ShutdownHandle::new(), audit)
    }

    /// The name of a namespace.
    pub(crate) fn name_of(&self, namespace: NamespaceId) -> String {
        self.node.namespaces().by_id(self.node.current(namespace)).map(|info| info.name).unwrap_or_default()
    }

    /// The settings as they are now.
    pub(crate) fn settings(&self) -> Arc<ServerSettings> {
        self.settings.now()
    }

    /// Returns a receiver that gets `requirepass` each time the settings are read.
    pub(crate) fn configured_password(&self) -> watch::Receiver<Option<String>> {
        self.settings.configured_password.subscribe()
    }

    /// Returns a counter that increases with each change of the settings or the ACL users.
    pub(crate) fn generation(&self) -> u64 {
        self.settings.generation.load(Ordering::Acquire)
    }

    /// Reloads `settings` if the settings or the ACL users have changed since the change counter had the
    /// value `generation`, and updates `generation`. Returns whether they have changed.
    pub(crate) fn refresh(&self, generation: &mut u64, settings: &mut Arc<ServerSettings>) -> bool {
        let current = self.generation();
        if current == *generation {
            return false;
        }

        *generation = current;
        *settings = self.settings();
        true
    }

    /// Makes all sessions reload their user's permissions.
    pub(crate) fn invalidate_sessions(&self) {
        self.settings.generation.fetch_add(1, Ordering::Release);
    }

    /// Revokes the session tokens that a change of users or passwords has outdated, and ends the HTTP requests that are
    /// no longer allowed.
    pub(crate) fn end_revoked_logins(&self) {
        let settings = self.settings();
        let table = self.acl.table();
        self.tokens.end_outdated(|user| table.passwords(&settings, user));
        self.clients.end_revoked_requests();
    }

    /// Publishes a message. `by`: the client whose command caused it, if any.
    pub(crate) fn publish(&self, publication: Publication, by: Option<u64>) {
        self.wake_waiting(&publication);
        self.publish_without_waking(publication, by);
    }

    /// If `publication` reports a written key, executes the commands of this node's clients that are blocked
    /// on that key, or wakes those clients to retry.
    pub(crate) fn wake_waiting(&self, publication: &Publication) {
        // Written keys are reported by the invalidations for client-side caches.
        let reports_write = publication.audience == Audience::Caches;
        if !reports_write || self.wait_queues.is_empty() {
            return;
        }

        if publication.is_any_written() {
            // The message names no key, so the blocked clients are woken to retry by themselves.
            self.wait_queues.written(publication);
        } else {
            let key = &publication.channel;
            self.serve(key);
        }
    }

    /// Publishes a message without serving or waking the blocked clients of this node.
    pub(crate) fn publish_without_waking(&self, publication: Publication, by: Option<u64>) {
        if publication.audience == Audience::Caches {
            self.tracking_table.written(&publication, by);
        }
        self.node.publish(publication);
    }

    /// Returns why the node is not ready to serve, if it is not.
    pub(crate) fn trouble(&self) -> Option<String> {
        if self.shutdown.is_imminent() {
            return Some(String::from("stopping"));
        }
        if let Some(problem) = self.node.unready() {
            return Some(format!("{}: {}", problem.text, problem.remedy));
        }
        self.acl.is_awaited().then(|| String::from("the node has not loaded its users yet"))
    }

    /// Returns the values that `CONFIG SET` has given to settings.
    pub(crate) fn changed_settings(&self) -> MutexGuard<'_, BTreeMap<&'static str, String>> {
        self.settings.changed.lock()
    }

    /// Executes `CONFIG REWRITE`: calls the program's callback, which writes the configuration file, on a thread that
    /// may block. Fails if there is no such file.
    pub(crate) async fn rewrite_settings(&self, changed: ChangedConfiguration) -> Result<Reply, ErrorReply> {
        let live = self.settings.clone();
        let durability = self.node.durability();
        let rewritten = spawn_blocking(move || {
            let rewrite = live.rewrite.get().ok_or("The server is running without a config file")?;
            rewrite(&live.now(), durability, &changed).map_err(|why| format!("Rewriting config file: {why}"))
        });
        match rewritten.await.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(()) => Ok(Reply::Ok),
            Err(why) => Err(ErrorReply::new(format!("ERR {why}"))),
        }
    }

    /// Returns the node as its standbys and sources see it.
    pub(crate) fn site(self: &Arc<Self>) -> kvorum_standby::Site {
        kvorum_standby::Site {
            node: self.node.clone(),
            credentials: self.settings().standby_credentials.clone(),
            server: Arc::clone(self) as _,
            observations: Arc::clone(&self.standby_observations),
        }
    }

    /// Returns whether `CLIENT PAUSE` or `MONITOR` is active, or a namespace may delay writes, so that commands must be
    /// checked one by one.
    pub(crate) fn is_observed(&self) -> bool {
        self.pause.is_on() || self.node.may_delay_writes() || self.monitors.is_any()
    }

    /// Applies `change` atomically: if it fails, nothing changes.
    pub(crate) fn change<E>(
        &self,
        change: impl FnOnce(&mut ServerSettings) -> Result<(), E>,
    ) -> Result<(), E> {
        self.settings.change(change)?;
        apply_memory_limits(&self.memory, &self.settings.now());
        Ok(())
    }

    /// `host:port` of the listener for cluster clients; empty without one.
    pub(crate) fn cluster_address(&self) -> String {
        let settings = self.settings();
        let Some(address) = settings.resp_cluster else { return String::new() };
        let (host, port) = settings.advertised(address);
        if settings.advertise.is_some() {
            format!("{host}:{port}")
        } else {
            // `SocketAddr` puts an IPv6 address in brackets.
            SocketAddr::new(address.ip(), port).to_string()
        }
    }

    /// The address of the Redis protocol.
    pub(crate) fn resp_address(&self) -> SocketAddr {
        self.settings().resp
    }
}

impl Host for Shared {
    fn node(&self) -> &Node {
        &self.node
    }

    fn publish(&self, message: Publication) {
        Shared::publish(self, message, None);
    }

    /// Executes the commands of the clients that are blocked on `key`, in their order of arrival, until one gets
    /// nothing or has to retry by itself. Each kind of wait has its own queue.
    fn serve(&self, key: &Bytes) {
        // During `CLIENT PAUSE`, blocked clients are only woken, and each retries by itself once it may
        // continue. Without a generation of the settings, `claim` does just that.
        let is_paused = self.pause.is_on() || self.node.may_delay_writes();
        let generation = if is_paused { None } else { Some(self.generation()) };

        for kind in self.wait_queues.kinds(key) {
            while let Some((ticket, claim)) = self.wait_queues.claim(key, &kind, generation) {
                match claim.execute(|| self.wait_queues.served(&kind, key, ticket)) {
                    // The client was served, or must try again because one of its keys was written meanwhile.
                    ClaimOutcome::Yes | ClaimOutcome::Again => {}
                    ClaimOutcome::Empty => {
                        self.wait_queues.note_empty(&kind, key);
                        break;
                    }
                    // The client retries by itself, and those behind it must not overtake it.
                    ClaimOutcome::No => break,
                }
            }
        }
    }
}

fn new_run_id() -> String {
    // The standard library seeds `RandomState` from the system's random numbers.
    let [first, second, third] = [0, 1, 2].map(|part| RandomState::new().hash_one(part));
    format!("{first:016x}{second:016x}{:08x}", third >> 32)
}

/// Applies the settings to the memory limits.
fn apply_memory_limits(memory: &Memory, settings: &ServerSettings) {
    memory.limit_clients(settings.client_bytes_max);
    memory.limit_subscribers(SubscriberLimits {
        bytes_max: settings.subscriber_bytes_max,
        soft_bytes_max: settings.subscriber_soft_bytes_max,
        soft_for: Duration::from_secs(settings.subscriber_soft_seconds),
    });
}
