//! A node: opening, closing, and what all of it shares.

use crate::backup::{self, Saves};
use crate::census::Censuses;
use crate::execute::{Bound, StringForm, StringsRead};
use crate::local_store::LocalStore;
use crate::long_pages::OpenReads;
use crate::orphans::OrphanSweep;
use crate::prefetch::{Fetched, Prefetch};
use crate::problems::Ledger;
use crate::repair::Replacement;
use crate::route::Batcher;
use crate::runtime::{Cluster, ClusterStatus};
use crate::servers::ServerAnswers;
use crate::session::{Outcome, Progress, Request, Session, Transaction, Watched, has_scan};
use crate::settings::{Durability, NodeSettings};
use crate::timings::Timings;
use crate::worker::Worker;
use crate::{execute, transaction};
use kvorum_catalog::namespace::NamespaceId;
use kvorum_catalog::{Error, Result};
use kvorum_control as control;
use kvorum_engine::{Batch, Settings, Store, WalRetention};
use kvorum_model::Reply;
use parking_lot::Mutex;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;

pub use crate::node_parts::NodeParts;

/// How often the state of the cluster is checked for a waiting caller.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// A node: a cluster of one. Cheap to clone; all clones are the same node. It ends by [`Node::shutdown`], or when the last clone is dropped.
#[derive(Clone)]
pub struct Node {
    pub(crate) inner: Arc<Inner>,
}

/// What all clones of a node share.
pub(crate) struct Inner {
    /// All that needs no other node. By `Deref` its fields and methods are those of `Inner`, too.
    pub(crate) local: Arc<LocalStore>,
    pub(crate) censuses: Censuses,
    pub(crate) upkeep: Worker,
    pub(crate) orphans: OrphanSweep,
    pub(crate) sweeper: Worker,
    pub(crate) watcher: Worker,
    pub(crate) scrubber: Worker,
    /// Set when the node must be started again to replace its store.
    pub(crate) wants_restart: tokio::sync::watch::Sender<bool>,
    pub(crate) saves: Arc<Saves>,
    pub(crate) ledger: Ledger,
    /// What it holds ready for a backup of its cluster.
    pub(crate) part: Mutex<Option<backup::Part>>,
    /// Commands that are ready to be executed at this node's own replicas.
    pub(crate) batcher: Batcher,
    pub(crate) server_answers: ServerAnswers,
    pub(crate) open_reads: OpenReads,
    /// Empty in a node without a cluster.
    pub(crate) cluster: OnceLock<Arc<Cluster>>,
}

impl Deref for Inner {
    type Target = LocalStore;

    fn deref(&self) -> &LocalStore {
        &self.local
    }
}

impl Node {
    /// Opens the store in `settings.data_dir`, made if missing, and begins a new epoch. Blocks.
    pub fn open(settings: NodeSettings) -> Result<Node> {
        Node::open_with(settings, NodeParts::real()?)
    }

    /// As [`Node::open`], with other parts than the machine's.
    pub fn open_with(settings: NodeSettings, parts: NodeParts) -> Result<Node> {
        let Some(replacement) = Replacement::of(&*parts.storage.fs, &settings) else {
            return Node::open_once(settings, parts);
        };
        replacement.resume()?;
        match Node::open_once(settings.clone(), parts.clone()) {
            Err(Error::Unusable(why)) => replacement.run(&why)?,
            opened => return opened,
        }
        Node::open_once(settings, parts)
    }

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
            // Other handles may outlive this call, and the directory is about to be moved.
            drop(store.close());
            error
        })
    }

    fn start(settings: NodeSettings, parts: NodeParts, store: Store, timings: Timings) -> Result<Node> {
        let (fs, clock, synced_at_open) = (&parts.storage.fs, &parts.storage.clock, store.synced());
        let saves = Saves::open(Arc::clone(fs), &settings.data_dir, Arc::clone(clock))?;
        if settings.cluster.is_none() && control::has_something(&store)? {
            return Err(Error::Invalid(format!(
                "{} belongs to a cluster: start it with --peer, and as before",
                settings.data_dir.display()
            )));
        }
        let background_threads = parts.background_threads;
        let inner = Arc::new(Inner {
            local: Arc::new(LocalStore::open(settings, store, parts, timings)?),
            censuses: Censuses::default(),
            upkeep: Worker::default(),
            orphans: OrphanSweep::default(),
            sweeper: Worker::default(),
            watcher: Worker::default(),
            scrubber: Worker::default(),
            wants_restart: tokio::sync::watch::Sender::new(false),
            saves: Arc::new(saves),
            ledger: Ledger::default(),
            part: Mutex::default(),
            batcher: Batcher::default(),
            server_answers: ServerAnswers::default(),
            open_reads: OpenReads::default(),
            cluster: OnceLock::new(),
        });
        if let Some(cluster) = &inner.settings.cluster {
            let started = Cluster::start(&inner.local, cluster, synced_at_open, Arc::downgrade(&inner))?;
            inner.scripts.functions.follow(started.control.clone());
            inner.users.follow(started.control.clone());
            inner.other_nodes.follow(started.control.clone());
            let _ = inner.cluster.set(started);
        }
        if background_threads {
            inner.start_workers()?;
        }
        Ok(Node { inner })
    }

    /// The state of its cluster, as this node sees it; `None` for a node without a cluster.
    pub fn cluster_status(&self) -> Option<ClusterStatus> {
        self.inner.cluster.get().map(|cluster| cluster.status())
    }

    /// Waits until its cluster is in this state; at once for a node without a cluster. The state is
    /// checked whenever the cluster's map changes, and now and then.
    pub async fn cluster_until(&self, mut condition: impl FnMut(&ClusterStatus) -> bool) {
        let Some(cluster) = self.inner.cluster.get() else { return };
        let mut changes = cluster.control.changes();
        while !condition(&cluster.status()) {
            // Which nodes can be reached is not in the map.
            if let Ok(Err(_)) = tokio::time::timeout(LOOK_EVERY, changes.changed()).await {
                return;
            }
        }
    }

    /// Waits until it was removed from its cluster for good, or replaced by another node of its
    /// name, and knows it; answers a text for the operator. From then on the others accept nothing
    /// from it: it should be shut down, and does not start on this folder again. Never ends for a
    /// node without a cluster.
    pub async fn removed(&self) -> String {
        match self.inner.cluster.get() {
            Some(cluster) => {
                let control = cluster.control.clone();
                control.removed().await
            }
            None => std::future::pending().await,
        }
    }

    /// Waits until the node must be shut down and opened again, because a file with its own state is
    /// damaged. The next [`Node::open`] then replaces the store with data from the other nodes.
    pub async fn wants_restart(&self) {
        // The sender lives as long as this node.
        let _ = self.inner.wants_restart.subscribe().wait_for(|wanted| *wanted).await;
    }

    /// Whether [`Node::wants_restart`] has resolved.
    pub fn is_to_restart(&self) -> bool {
        *self.inner.wants_restart.borrow()
    }

    /// The threads that are to serve this node's clients, because they carry the data between the nodes as well: see
    /// [`ClusterSettings::threads`](crate::ClusterSettings::threads). They end with the node. Empty: a server has its own.
    pub fn network_threads(&self) -> &[Handle] {
        self.inner.cluster.get().map_or(&[], |cluster| cluster.transport.shared_threads())
    }

    /// The settings it was opened with.
    pub fn settings(&self) -> &NodeSettings {
        &self.inner.settings
    }

    /// The longest value that it takes, in bytes: `max_value_bytes`, at most an eighth of its memory.
    pub fn value_bytes_max(&self) -> u64 {
        self.inner.limits.value_bytes_max
    }

    /// Reports how much of the node's memory is used outside of it now: its caches shrink by that.
    pub fn lend_memory(&self, bytes: u64) {
        self.inner.lend_memory(bytes);
    }

    /// The namespace called `name`.
    pub fn namespace(&self, name: &[u8]) -> Option<NamespaceId> {
        self.inner.namespaces.named(name).map(|namespace| namespace.id)
    }

    /// What an acknowledged write survives, as it is set now.
    pub fn durability(&self) -> Durability {
        self.inner.durability()
    }

    /// Changes what a write must survive before it is acknowledged, for writes from now on.
    pub fn set_durability(&self, durability: Durability) {
        self.inner.set_durability(durability);
    }

    /// Executes `requests` in order on this thread, without waiting for a disk, and adds their replies to `replies`. `MULTI`, `SELECT` and
    /// their like are not for here: only requests whose table entry runs on data or on the keyspace, or answers by itself. On a node of a
    /// cluster it executes what the node keeps alone, up to the first request that is for others, too: see [`Progress::elsewhere`].
    pub fn execute(
        &self,
        session: &mut Session,
        requests: &[Request<'_>],
        replies: &mut Vec<Reply>,
    ) -> Progress {
        let Some(hold) = self.inner.standalone() else {
            // What was read for them was read for this way of executing them.
            session.resume(Fetched::default());
            return Progress { elsewhere: true, ..Progress::default() };
        };
        let rules = session.rules.clone();
        let local = &self.inner.local;
        match Bound::of(rules.as_ref(), requests) {
            Some(bound) => execute::execute(local, session, &bound.requests(requests), replies, &hold),
            None => execute::execute(local, session, requests, replies, &hold),
        }
    }

    /// Answers those of the first requests that each read a string of a node that keeps them alone, without a wait for a disk. The answers are appended to
    /// `buffer` in the form of a protocol. [`Node::execute`] does the rest; the order of the two is the caller's.
    pub fn read_strings(
        &self,
        session: &mut Session,
        requests: &[Request<'_>],
        buffer: &mut Vec<u8>,
        form: &StringForm,
    ) -> StringsRead {
        let Some(hold) = self.inner.standalone() else { return StringsRead::default() };
        execute::read_strings(&self.inner.local, session, requests, (buffer, form), &hold)
    }

    /// Executes `requests` as one: all or nothing, one durable batch, nothing in between; unless a watched key has changed.
    pub fn transaction(
        &self,
        session: &mut Session,
        requests: &[Request<'_>],
        watched: &Watched,
    ) -> Transaction {
        let hold = self.inner.standalone().filter(|_| !self.is_clustered() || !has_scan(requests));
        match hold {
            Some(hold) => {
                let rules = session.rules.clone();
                let bound = Bound::of(rules.as_ref(), requests);
                let bound = bound.as_ref().map(|bound| bound.requests(requests));
                let requests = bound.as_deref().unwrap_or(requests);
                transaction::transaction(&self.inner.local, session, requests, watched, &hold)
            }
            None => {
                session.resume(Fetched::default());
                Transaction { outcome: Outcome::Elsewhere, commit: None }
            }
        }
    }

    /// Adds `keys` to `watched` with the versions they have now. If it answers a [`Prefetch`], nothing was added: run it,
    /// [`resume`](Session::resume), and call again. Fails if a key can't be read, and on a node of a cluster if the namespace is not one that
    /// it keeps alone: there [`serve_watch`](Node::serve_watch) does it.
    pub fn watch(
        &self,
        session: &mut Session,
        namespace: NamespaceId,
        keys: &[&[u8]],
        watched: &mut Watched,
    ) -> Result<Option<Prefetch>> {
        let not_alone = || Error::Invalid("groups keep this namespace".into());
        self.watch_alone(session, namespace, keys, watched).ok_or_else(not_alone)?
    }

    /// As [`Node::watch`]; `None` if this node does not keep the namespace alone.
    pub(crate) fn watch_alone(
        &self,
        session: &mut Session,
        namespace: NamespaceId,
        keys: &[&[u8]],
        watched: &mut Watched,
    ) -> Option<Result<Option<Prefetch>>> {
        let kept = self.inner.namespaces.get(namespace.id());
        let hold = self.inner.standalone().filter(|hold| kept.is_none_or(|kept| hold.covers(kept)))?;
        Some(transaction::watch(&self.inner.local, session, namespace, keys, watched, &hold))
    }

    /// The node's time, Unix milliseconds: never falls, and expiry is judged by it.
    pub fn now_ms(&self) -> u64 {
        self.inner.time.now()
    }

    /// Periodic work of a running node, once a second: raises the GC watermarks, and the bound on
    /// hybrid timestamps.
    pub fn upkeep(&self) -> Result<()> {
        self.inner.upkeep()
    }

    /// Flushes the memtables. Blocks.
    pub fn flush(&self) -> Result<()> {
        Ok(self.inner.store.flush()?)
    }

    /// A clean shutdown: transfers leadership, makes durable what was written, notes the time,
    /// closes the store; from then on writes are refused. Blocks.
    pub fn shutdown(&self) -> Result<()> {
        if let Some(cluster) = self.inner.cluster.get() {
            cluster.drain();
            cluster.stop();
        }
        self.inner.upkeep.stop();
        self.inner.sweeper.stop();
        self.inner.watcher.stop();
        self.inner.scrubber.stop();
        let inner = &*self.inner;
        let mut batch = Batch::new();
        inner.system.put_time(&mut batch, inner.time.now());
        inner.system.put_stamp_bound(&mut batch, inner.hybrid.tight_bound());
        inner.write_patiently(&batch, Durability::Synced)?.wait()?;
        Ok(inner.store.close()?)
    }

    /// One turn of the store's background work, for nodes without background threads. Answers whether there may be more to do.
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

fn store_settings(settings: &NodeSettings, parts: &NodeParts) -> Settings {
    let mut store = kvorum_catalog::keys::store_settings();
    store.memory_bytes = settings.memory_bytes;
    store.max_value_bytes = settings.max_value_bytes;
    store.background_bytes_per_second = settings.background_bytes_per_second;
    store.open_files_max = settings.open_files_max.unwrap_or(store.open_files_max);
    // Segments are reserved whole: a node with little memory should not reserve much disk.
    store.wal_segment_bytes = (settings.memory_bytes / 4).clamp(1 << 20, 64 << 20);
    store.wal_dir = settings.wal_dir.clone();
    store.wal_retention = if settings.keep_whole_wal { WalRetention::All } else { WalRetention::Freed };
    store.memtable_bytes = settings.stress.then_some(32 << 10);
    store.background_threads = parts.background_threads;
    store
}
