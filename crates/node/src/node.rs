//! The node: opening, shutdown and shared state.

use crate::admin::census::Censuses;
use crate::admin::other_files::OtherFilesMeter;
use crate::admin::problems::CredentialsStatus;
use crate::admin::problems::{FirstElections, ProblemTracker, WriteOverload};
use crate::admin::problems::{ScriptAborts, Timeouts, Watchdog};
use crate::admin::servers::ServerAnswers;
use crate::available::host::LocalHost;
use crate::backup::{self, CheckpointTracker};
use crate::orphans::OrphanSweep;
use crate::repair::{Replacement, rejoin};
use crate::route::{Batcher, TaskQueue};
use crate::runtime::{Cluster, ClusterStatus, migration};
use kvorum_catalog::{Error, NamespaceId, Result};
use kvorum_control as control;
use kvorum_engine::{Batch, Store};
use kvorum_execute::counters::{Attempts, ExecutionPath, Timings, WorkObserver};
use kvorum_execute::disk::{Fetched, OpenReads};
use kvorum_execute::settings::{Durability, NodeSettings};
use kvorum_execute::standalone::{StringEncoding, StringsRead, execute, read_strings, transaction};
use kvorum_execute::worker::Worker;
use kvorum_execute::{
    LocalStore, Progress, Request, RestrictedRequests, Session, Step, Transaction, Watched, store_settings,
};
use kvorum_leaderless::Host;
use kvorum_model::Reply;
use kvorum_transport::CertificateStatus;
use parking_lot::Mutex;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;

pub use kvorum_execute::NodeParts;

/// How often the state of the cluster is checked for a waiting caller.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// A Kvorum node. Cheap to clone; all clones refer to the same node. It stops on [`Node::shutdown`] or when
/// the last clone is dropped.
#[derive(Clone)]
pub struct Node {
    pub(crate) inner: Arc<Inner>,
}

/// The state shared by all clones of a node.
pub(crate) struct Inner {
    /// The state that is independent of other nodes. Its fields and methods are available through `Deref`.
    pub(crate) local: Arc<LocalStore>,
    /// The same state for the leaderless service, which holds it weakly.
    pub(crate) host: Arc<dyn Host>,
    pub(crate) censuses: Censuses,
    pub(crate) upkeep: Worker,
    pub(crate) orphans: OrphanSweep,
    pub(crate) sweeper: Worker,
    pub(crate) tails: crate::route::history::tail::Tails,
    pub(crate) links: parking_lot::Mutex<Vec<crate::admin::link_status::LinkStatus>>,
    pub(crate) watcher: Worker,
    pub(crate) scrubber: Worker,
    pub(crate) indexer: Worker,
    /// Set when a backup has met a damaged file, which the next scrub will find too.
    pub(crate) wants_scrub: AtomicBool,
    /// Set when the node must be started again to replace its store.
    pub(crate) wants_restart: tokio::sync::watch::Sender<bool>,
    pub(crate) saves: Arc<CheckpointTracker>,
    pub(crate) other_files: OtherFilesMeter,
    pub(crate) ledger: ProblemTracker,
    pub(crate) timeouts: Timeouts,
    pub(crate) first_elections: FirstElections,
    pub(crate) write_overload: WriteOverload,
    pub(crate) upkeep_rounds: AtomicUsize,
    pub(crate) watchdog: Watchdog,
    pub(crate) script_aborts: ScriptAborts,
    /// Whether any shard has had a leader since this node started.
    pub(crate) has_served: AtomicBool,
    pub(crate) client_certificates: Mutex<Option<CertificateStatus>>,
    pub(crate) credentials: Mutex<CredentialsStatus>,
    pub(crate) requested_restore: Mutex<Option<backup::RequestedRestore>>,
    /// This node's state for the cluster backup in progress, if there is one.
    pub(crate) part: Mutex<Option<backup::Participation>>,
    /// Commands that are ready to be executed at this node's own replicas.
    pub(crate) batcher: Batcher,
    /// The transactions across groups that this node coordinates.
    pub(crate) across: TaskQueue,
    pub(crate) server_answers: ServerAnswers,
    pub(crate) open_reads: OpenReads,
    /// The runtime that connects this node to its cluster. Empty in a node without a cluster.
    pub(crate) cluster: OnceLock<Arc<Cluster>>,
}

impl Deref for Inner {
    type Target = LocalStore;

    fn deref(&self) -> &LocalStore {
        &self.local
    }
}

impl Node {
    /// Opens the store in `settings.data_dir`, creating it if missing, and begins a new epoch, so that new
    /// writes get higher versions than those of earlier runs. Blocks.
    pub fn open(settings: NodeSettings) -> Result<Node> {
        Node::open_with(settings, NodeParts::real()?)
    }

    /// Like [`Node::open`], but with the given file system, clock and seed. If the store is damaged or rolled back and
    /// the node has peers, blocks until they can do without it, sets it aside, and opens a new one.
    pub fn open_with(settings: NodeSettings, parts: NodeParts) -> Result<Node> {
        // If this node has founded a second cluster by mistake, its last run has asked to set the store aside.
        rejoin::resume(&*parts.storage.fs, &settings)?;

        let Some(replacement) = Replacement::of(&*parts.storage.fs, &settings) else {
            return Node::open_once(settings, parts);
        };

        // Finish a replacement of the store that was interrupted, or that the last run has requested.
        replacement.resume()?;
        match Node::open_once(settings.clone(), parts.clone()) {
            Err(Error::Unusable(why)) => replacement.run(&why)?,
            opened => return opened,
        }

        Node::open_once(settings, parts)
    }

    /// Opens the store and starts the node on it. Fails with `Error::Unusable` if the store is damaged or rolled back,
    /// so that the caller can replace it.
    fn open_once(settings: NodeSettings, parts: NodeParts) -> Result<Node> {
        let fs = &parts.storage.fs;
        backup::refuse_backup(&**fs, &settings.data_dir)?;
        backup::refuse_unfinished(&**fs, &settings.data_dir)?;

        let timings = Timings::default();
        let storage = timings.measured(parts.storage.clone(), &settings);
        let store = match Store::open(&settings.data_dir, store_settings(&settings, &parts), storage) {
            Err(error @ kvorum_engine::Error::Damaged { .. }) => {
                return Err(Error::Unusable(error.to_string()));
            }
            opened => opened?,
        };

        Node::start(settings, parts, store.clone(), timings).map_err(|error| {
            let error = if store.damage().is_empty() { error } else { Error::Unusable(error.to_string()) };
            // Close the store explicitly: other handles may outlive this call, and the directory is about to
            // be moved.
            drop(store.close());
            error
        })
    }

    /// Builds the node around an open store, and starts its cluster runtime, if the settings name a cluster, and its
    /// background threads. Refuses a store that belongs to a cluster if the settings name none.
    fn start(settings: NodeSettings, parts: NodeParts, store: Store, timings: Timings) -> Result<Node> {
        let fs = &parts.storage.fs;
        let clock = &parts.storage.clock;
        let synced_at_open = store.synced();
        let saves = CheckpointTracker::open(Arc::clone(fs), &settings.data_dir, Arc::clone(clock))?;

        let has_cluster_state = control::has_cluster_state(&store)?;
        if settings.cluster.is_none() && has_cluster_state {
            return Err(Error::Invalid(format!(
                "{} belongs to a cluster: start it with --peer and its previous options",
                settings.data_dir.display()
            )));
        }

        let background_threads = parts.background_threads;
        let local = Arc::new(migration::open_local(settings, store, parts, timings, has_cluster_state)?);
        let inner = Arc::new(Inner {
            host: Arc::new(LocalHost(Arc::clone(&local))),
            local,
            censuses: Censuses::default(),
            upkeep: Worker::default(),
            orphans: OrphanSweep::default(),
            sweeper: Worker::default(),
            tails: crate::route::history::tail::Tails::default(),
            links: parking_lot::Mutex::default(),
            watcher: Worker::default(),
            scrubber: Worker::default(),
            indexer: Worker::default(),
            wants_scrub: AtomicBool::default(),
            wants_restart: tokio::sync::watch::Sender::new(false),
            saves: Arc::new(saves),
            other_files: OtherFilesMeter::default(),
            ledger: ProblemTracker::default(),
            timeouts: Timeouts::default(),
            first_elections: FirstElections::default(),
            write_overload: WriteOverload::default(),
            upkeep_rounds: AtomicUsize::new(0),
            watchdog: Watchdog::default(),
            script_aborts: ScriptAborts::default(),
            has_served: AtomicBool::default(),
            client_certificates: Mutex::default(),
            credentials: Mutex::default(),
            requested_restore: Mutex::default(),
            part: Mutex::default(),
            batcher: Batcher::default(),
            across: TaskQueue::default(),
            server_answers: ServerAnswers::default(),
            open_reads: OpenReads::default(),
            cluster: OnceLock::new(),
        });

        if let Some(cluster) = &inner.settings.cluster {
            let started =
                Cluster::start(&inner.local, &inner.host, cluster, synced_at_open, Arc::downgrade(&inner))?;
            let control = started.control.clone();
            // Let the node take its function libraries from the cluster map whenever that has a newer version.
            inner.scripts.functions.follow(Box::new(move |known| {
                Some(&control.map().functions).filter(|agreed| agreed.version > known).cloned()
            }));
            let _ = inner.cluster.set(started);
        }

        if background_threads {
            inner.start_workers()?;
        }
        Ok(Node { inner })
    }

    /// Returns the control plane, or `None` for a node without a cluster.
    pub(crate) fn control(&self) -> Option<&control::Control> {
        self.inner.cluster.get().map(|cluster| &cluster.control)
    }

    /// Returns this node's view of the cluster, or `None` for a node without a cluster.
    pub fn cluster_status(&self) -> Option<ClusterStatus> {
        self.cluster_summary().map(ClusterStatus::with_shards)
    }

    /// Like [`Node::cluster_status`], but leaves [`ClusterStatus::shards`] empty, which would be most of its cost.
    pub fn cluster_summary(&self) -> Option<ClusterStatus> {
        self.inner.cluster.get().map(|cluster| cluster.summary())
    }

    /// Waits until the cluster's status satisfies `condition`, which is checked periodically and whenever the
    /// cluster map changes. Returns immediately for a node without a cluster.
    pub async fn cluster_until(&self, mut condition: impl FnMut(&ClusterStatus) -> bool) {
        let Some(cluster) = self.inner.cluster.get() else { return };
        let mut changes = cluster.control.changes();

        while !condition(&cluster.summary().with_shards()) {
            // Poll as well, because the reachability of nodes changes without a change of the cluster map.
            if let Ok(Err(_)) = tokio::time::timeout(CHECK_EVERY, changes.changed()).await {
                return;
            }
        }
    }

    /// Waits until this node learns that it was permanently removed from its cluster or replaced by another
    /// node of the same name, and returns a message for the operator. The other nodes then accept nothing
    /// from it: it should be shut down, and will not start on this directory again. Never resolves for a node
    /// without a cluster.
    pub async fn removed(&self) -> String {
        match self.inner.cluster.get() {
            Some(cluster) => {
                let control = cluster.control.clone();
                control.removed().await
            }
            None => std::future::pending().await,
        }
    }

    /// Returns the message for the operator, if [`Node::removed`] has resolved because the cluster runs an earlier
    /// release. Nothing is recorded then, and the directory can start again.
    pub fn migration_obstacle(&self) -> Option<&str> {
        self.control()?.migration_obstacle()
    }

    /// Waits until the node must be shut down and opened again, because a file with its own state is
    /// damaged or it has founded a second cluster. The next [`Node::open`] then replaces the store with data from the other nodes.
    pub async fn wants_restart(&self) {
        // The sender lives as long as this node.
        let _ = self.inner.wants_restart.subscribe().wait_for(|wanted| *wanted).await;
    }

    /// Whether [`Node::wants_restart`] has resolved.
    pub fn is_restart_requested(&self) -> bool {
        *self.inner.wants_restart.borrow()
    }

    /// Returns the threads that carry peer traffic and should also serve this node's clients: see
    /// [`ClusterSettings::threads`](crate::ClusterSettings::threads). They stop with the node. If the slice
    /// is empty, the server uses its own threads.
    pub fn network_threads(&self) -> &[Handle] {
        self.inner.cluster.get().map_or(&[], |cluster| cluster.transport.shared_threads())
    }

    /// Returns the settings that the node was opened with.
    pub fn settings(&self) -> &NodeSettings {
        &self.inner.settings
    }

    /// Returns the maximum value size in bytes: `max_value_bytes`, capped at an eighth of the node's memory.
    pub fn value_bytes_max(&self) -> u64 {
        self.inner.limits.value_bytes_max
    }

    /// Reports how much of the memory budget is currently used outside the node. The caches shrink by that
    /// amount.
    pub fn lend_memory(&self, bytes: u64) {
        self.inner.lend_memory(bytes);
    }

    /// Reports the slow evaluations on this node to `observer`. Only the first call has an effect.
    pub fn report_work_to(&self, observer: WorkObserver) {
        self.inner.work_timer.report_to(observer);
    }

    /// The namespace called `name`.
    pub fn namespace(&self, name: &[u8]) -> Option<NamespaceId> {
        self.inner.namespaces.named(name).map(|namespace| namespace.id())
    }

    /// Returns the node's current durability class.
    pub fn durability(&self) -> Durability {
        self.inner.durability()
    }

    /// Sets the durability class of subsequent writes.
    pub fn set_durability(&self, durability: Durability) {
        self.inner.set_durability(durability);
    }

    /// Executes `requests` in order on this thread, without blocking on the disk, and appends their replies
    /// to `replies`.
    ///
    /// Accepts only commands that run on data or on the keyspace, or that need no state; `MULTI`, `SELECT`
    /// and the like are the caller's job. In a cluster, execution stops at the first request that cannot run
    /// in standalone mode: see [`Progress::elsewhere`].
    pub fn execute(
        &self,
        session: &mut Session,
        requests: &[Request<'_>],
        replies: &mut Vec<Reply>,
    ) -> Progress {
        let Some(guard) = self.inner.standalone() else {
            // Drop the prefetched data: it is valid only in standalone mode.
            session.resume(Fetched::default());
            return Progress { elsewhere: true, ..Progress::default() };
        };

        let rules = session.rules.clone();
        let local = &self.inner.local;
        let request_id = session.request_id.clone();
        let first_reply = replies.len();

        // A namespace may have been replaced by a new copy of it, to which its requests are redirected.
        let requests = &*self.in_copies(session, requests);
        // The scripts and scans of a restricted user are rewritten to carry that user's access rules.
        let progress = match RestrictedRequests::of(rules.as_ref(), requests) {
            Some(restricted) => execute(local, session, &restricted.requests(requests), replies, &guard),
            None => execute(local, session, requests, replies, &guard),
        };

        // If such a replacement has happened meanwhile, the requests from the index `from` on have had no effect.
        let Some(from) = self.repeat_from(session, requests, &replies[first_reply..]) else {
            return progress;
        };

        // The caller passes the remaining requests again, which then run in the copy.
        replies.truncate(first_reply + from);
        session.rewind(request_id, &requests[..from]);
        Progress { executed: from, commit: progress.commit, ..Progress::default() }
    }

    /// Serves the leading requests that each read one string, in standalone mode and without blocking on the
    /// disk. The replies are appended to `buffer` in the protocol encoding `form`. The caller passes the
    /// remaining requests to [`Node::execute`] and is responsible for the order of the two calls.
    pub fn read_strings(
        &self,
        session: &mut Session,
        requests: &[Request<'_>],
        buffer: &mut Vec<u8>,
        form: &StringEncoding,
    ) -> StringsRead {
        let Some(guard) = self.inner.standalone() else { return StringsRead::default() };
        read_strings(&self.inner.local, session, requests, buffer, form, &guard)
    }

    /// Executes `requests` atomically and in isolation, as one durable batch, unless a watched key has changed. Returns
    /// `Step::Elsewhere` unless the node is in standalone mode, and `Step::Blocked` if data must first be read from the
    /// disk.
    pub fn transaction(
        &self,
        session: &mut Session,
        requests: &[Request<'_>],
        watched: &Watched,
    ) -> Step<Transaction> {
        let Some(guard) = self.inner.standalone() else {
            // Drop the prefetched data: it is valid only in standalone mode.
            session.resume(Fetched::default());
            return Step::Elsewhere;
        };

        // The scripts and scans of a restricted user are rewritten to carry that user's access rules.
        let rules = session.rules.clone();
        let restricted = RestrictedRequests::of(rules.as_ref(), requests);
        let restricted = restricted.as_ref().map(|restricted| restricted.requests(requests));
        let requests = restricted.as_deref().unwrap_or(requests);
        transaction(&self.inner.local, session, requests, watched, &guard)
    }

    /// Adds `keys` to `watched` with their current versions, in standalone mode and without blocking on the disk.
    /// Returns `Step::Elsewhere` if the namespace is not served in standalone mode, and `Step::Blocked` if a key must
    /// first be read from the disk. Fails if a key cannot be read.
    pub fn watch(
        &self,
        session: &mut Session,
        namespace: NamespaceId,
        keys: &[&[u8]],
        watched: &mut Watched,
    ) -> Step<Result<()>> {
        let entry = self.inner.namespaces.get(namespace.id());
        let guard = self.inner.standalone().filter(|guard| entry.is_none_or(|entry| guard.covers(entry)));
        let Some(guard) = guard else {
            // Drop the prefetched data: it is valid only in standalone mode.
            session.resume(Fetched::default());
            return Step::Elsewhere;
        };

        match kvorum_execute::standalone::watch(&self.inner.local, session, namespace, keys, watched, &guard)
        {
            Ok(Some(prefetch)) => Step::Blocked(prefetch),
            Ok(None) => Step::Done(Ok(())),
            Err(error) => Step::Done(Err(error)),
        }
    }

    /// Returns the node's time in Unix milliseconds. It never decreases and is used for expiry.
    pub fn now_ms(&self) -> u64 {
        self.inner.time.now()
    }

    /// Periodic work of a running node, once a second: raises the GC watermarks, and the bound on
    /// hybrid timestamps.
    pub fn upkeep(&self) -> Result<()> {
        self.inner.upkeep()
    }

    /// Returns the counters of repeated evaluations, for tests.
    #[doc(hidden)]
    pub fn attempts(&self) -> Arc<Attempts> {
        Arc::clone(&self.inner.timings.attempts)
    }

    /// Switches on the deliberate bug of one path, for tests. Has no effect in a build without debug assertions.
    #[doc(hidden)]
    pub fn mutate_path(&self, path: Option<ExecutionPath>) {
        self.inner.mutation.set(path);
    }

    /// Returns whether this node writes directly to its store, because no other node has ever joined it.
    pub fn is_standalone(&self) -> bool {
        self.inner.standalone().is_some()
    }

    /// Reports to the other nodes that this one will soon shut down, so that none of them stops in reliance on it.
    pub fn announce_stop(&self) {
        if let Some(cluster) = self.inner.cluster.get() {
            cluster.announce_stop();
        }
    }

    /// Flushes the memtables. Blocks.
    pub fn flush(&self) -> Result<()> {
        Ok(self.inner.store.flush()?)
    }

    /// Shuts down cleanly: transfers leadership, makes all writes durable, records the time and closes the
    /// store. Later writes are refused. Blocks.
    pub fn shutdown(&self) -> Result<()> {
        if let Some(cluster) = self.inner.cluster.get() {
            cluster.drain();
            cluster.stop();
        }

        self.inner.upkeep.stop();
        self.inner.sweeper.stop();
        self.inner.watcher.stop();
        self.inner.scrubber.stop();
        self.inner.indexer.stop();

        let inner = &*self.inner;
        let mut batch = Batch::new();
        inner.system.put_time(&mut batch, inner.time.now());
        // Hybrid timestamps resume above the stored bound after a restart, so store the lowest valid one.
        inner.system.put_stamp_bound(&mut batch, inner.hybrid.tight_bound());
        inner.write_with_retry(&batch, Durability::Synced)?.wait()?;

        Ok(inner.store.close()?)
    }

    /// Runs one step of the store's background work, for nodes without background threads. Returns whether
    /// there may be more to do.
    pub fn run_background(&self) -> Result<bool> {
        Ok(self.inner.store.run_background()?)
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if let Some(cluster) = self.cluster.get() {
            cluster.stop();
        }
    }
}
