//! The local state that commands are executed on: this node's store, namespaces, clocks, limits and loaded
//! scripts. A [`LocalStore`] is independent of other nodes, so modules that need only this can be read
//! without the cluster code.

use crate::base::consistency::default_copies;
use crate::base::known_users::UserCache;
use crate::base::limits::{Limits, SCRIPTS_BYTES_MAX};
use crate::base::node_parts::NodeParts;
use crate::base::paths::MutatedPath;
use crate::cache::candidates::Candidates;
use crate::cache::cursor::Cursors;
use crate::cache::key_counts::KeyCounts;
use crate::cache::memory_excess::MemoryExcess;
use crate::cache::ranks::Ranks;
use crate::counters::hot_keys::AccessSampler;
use crate::counters::timings::Timings;
use crate::counters::traffic::Traffic;
use crate::counters::transactions::TransactionCounters;
use crate::counters::work_timer::WorkTimer;
use crate::counters::write_sizes::WriteSizes;
use crate::evaluate::long::LongCommands;
use crate::evaluate::{CodeRegistry, LongScripts};
use crate::functions::Functions;
use crate::namespaces::shard::Shard;
use crate::namespaces::standalone::{StandaloneGuard, StandaloneMode};
use crate::namespaces::{Namespace, Table};
use crate::pubsub::PubSub;
use crate::search::permits::SearchPermits;
use crate::search::published::PublishedIndexes;
use crate::settings::{Durability, NodeSettings};
use kvorum_catalog::clock::{HybridClock, Time};
use kvorum_catalog::full_disk::reserve_bytes;
use kvorum_catalog::operations::Operations;
use kvorum_catalog::system::System;
use kvorum_catalog::version;
use kvorum_catalog::{CAPACITY_WAIT_MAX, Mode, NamespaceId, Result, ShardId};
use kvorum_engine::fs::Fs;
use kvorum_engine::{Batch, Clock, Sequence, Settings, Store, Tree, WalRetention};
use kvorum_model::{Args, CommandSpec};
use parking_lot::{Condvar, Mutex};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU16, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The data directory format that supports large collections stored with one entry per element.
const FORMAT_WITH_ELEMENTS: u32 = 2;
/// The format in which trees store their past apart from the present.
const FORMAT_WITH_PAST: u32 = 3;

/// The cluster version that allows `FORMAT_WITH_PAST`. A store that has not been migrated to it keeps its format.
const VERSION_WITH_PAST: u16 = 6;

/// The part of a node that needs no other node.
pub struct LocalStore {
    pub settings: NodeSettings,
    pub store: Store,
    pub system: Arc<System>,
    pub fs: Arc<dyn Fs>,
    pub store_id: [u8; 16],
    pub epoch: u64,
    /// The epoch in which a new namespace begins in standalone mode. It is above those of all dropped namespaces.
    pub(crate) first_epoch: AtomicU64,
    pub time: Arc<Time>,
    pub hybrid: HybridClock,
    pub clock: Arc<dyn Clock>,
    pub opened_at: Duration,
    pub namespaces: Arc<Table>,
    /// Held while a namespace is created, changed or dropped, and while its trees are created.
    pub changing_namespaces: Mutex<()>,
    pub cursors: Mutex<Cursors>,
    pub key_counts: KeyCounts,
    pub(crate) published_indexes: PublishedIndexes,
    pub(crate) search_permits: SearchPermits,
    /// Limits the concurrent reads of the history that load values.
    pub(crate) history_reads: Arc<tokio::sync::Semaphore>,
    pub scripts: CodeRegistry,
    pub users: UserCache,
    pub long_scripts: LongScripts,
    pub long_commands: LongCommands,
    pub pubsub: Arc<PubSub>,
    pub mutation: MutatedPath,
    pub limits: Limits,
    pub accesses: AccessSampler,
    pub timings: Timings,
    pub work_timer: WorkTimer,
    pub traffic: Arc<Traffic>,
    /// The long operations that are running.
    pub operations: Arc<Operations>,
    pub transaction_counters: Arc<TransactionCounters>,
    /// The caches for large sorted sets: their first members and empty ranges, which let reads skip
    /// tombstones, and the ranks of their members.
    pub ranks: Ranks,
    pub(crate) candidates: Candidates,
    /// The bytes of the memory budget that are used outside the node. The caches shrink by this amount.
    lent_bytes: AtomicU64,
    /// The bytes of the memory budget that long commands use.
    long_command_bytes: AtomicU64,
    memory_excess: MemoryExcess,
    pub(crate) write_sizes: WriteSizes,
    /// Tracks whether this node is still the only one of its cluster (standalone) or replicates its writes.
    /// Unused without a cluster, where a node is always standalone.
    pub standalone_mode: Arc<StandaloneMode>,
    durability: AtomicU8,
    /// The cluster version that the store has durably recorded.
    version: AtomicU16,
    /// The highest cluster version at which this node may found a cluster.
    pub founding_version: u16,
    background_threads: bool,
}

impl LocalStore {
    /// Builds the local state on an opened store, and begins a new epoch of that store. Blocks.
    pub fn open(
        settings: NodeSettings,
        store: Store,
        parts: NodeParts,
        timings: Timings,
    ) -> Result<LocalStore> {
        let clock = parts.storage.clock;
        let (system, mut found) = System::open(&store)?;
        let time = Time::new(Arc::clone(&clock), settings.max_clock_skew_ms, &found);

        let is_new = found.store_id.is_none();
        let store_id = found.store_id.unwrap_or(parts.seed.to_le_bytes());
        // In a cluster the map defines the databases' shards, including at bootstrap.
        let database_shards = settings.cluster.is_none().then_some(settings.database_shards);
        let epoch =
            system.begin(&store, &mut found, store_id, &settings.entity_namespace, database_shards)?;

        let local = LocalStore {
            accesses: AccessSampler::new(time.now()),
            timings,
            traffic: Arc::default(),
            operations: Arc::new(Operations::new(settings.rates)),
            transaction_counters: Arc::default(),
            time: Arc::new(time),
            // A standalone node uses node slot 0 in its hybrid timestamps. The control plane assigns the
            // other slots.
            hybrid: HybridClock::new(0, found.stamp_bound),
            opened_at: clock.monotonic(),
            clock,
            namespaces: Arc::new(Table::open(&store, &found.namespaces, epoch)?),
            changing_namespaces: Mutex::new(()),
            cursors: Mutex::new(Cursors::new(parts.seed as u64 ^ epoch)),
            key_counts: KeyCounts::new(settings.memory_bytes / 128),
            published_indexes: PublishedIndexes::default(),
            search_permits: SearchPermits::default(),
            history_reads: Arc::new(tokio::sync::Semaphore::new(2)),
            scripts: CodeRegistry::new(SCRIPTS_BYTES_MAX, Functions::new(found.functions)),
            users: UserCache::new(found.users),
            long_scripts: LongScripts::default(),
            long_commands: LongCommands::default(),
            pubsub: Arc::new(PubSub::new(epoch)),
            work_timer: WorkTimer::default(),
            mutation: MutatedPath::default(),
            limits: Limits::of(&settings),
            ranks: Ranks::new(settings.ranks, settings.memory_bytes),
            candidates: Candidates::default(),
            lent_bytes: AtomicU64::new(0),
            long_command_bytes: AtomicU64::new(0),
            memory_excess: MemoryExcess::default(),
            write_sizes: WriteSizes::new(),
            standalone_mode: Arc::default(),
            version: AtomicU16::new(found.version.max(version::OLDEST)),
            founding_version: found.version.max(found.created_at.min(settings.initial_version)),
            durability: AtomicU8::new(settings.durability as u8),
            background_threads: parts.background_threads,
            settings,
            store,
            system: Arc::new(system),
            fs: parts.storage.fs,
            store_id,
            epoch,
            first_epoch: AtomicU64::new(epoch),
        };

        // Only a new store without a cluster records its cluster version here. In a cluster the store takes
        // the version from the cluster map, which may be lower than `founding_version`.
        if is_new && local.settings.cluster.is_none() {
            local.store_version(local.founding_version)?;
        }
        local.raise_format();

        // The counter of expired keys, the `SCAN` cursors, the keyspace events and eviction depend on the namespaces.
        local.timings.expired.follow(&local.namespaces);
        for namespace in local.namespaces.all() {
            local.cursors.lock().describe(namespace.id().id(), &namespace.settings());
            local.pubsub.describe(namespace.id(), &namespace.name(), namespace.settings().events);
        }
        local.reserve_last_uses();
        Ok(local)
    }

    /// Returns the cluster version that the store has durably recorded.
    pub fn version(&self) -> u16 {
        self.version.load(Relaxed)
    }

    /// Durably raises the cluster version of the store, after which earlier releases refuse it. Blocks.
    pub fn store_version(&self, version: u16) -> Result<()> {
        if version > self.version() {
            let mut batch = Batch::new();
            self.system.put_version(&mut batch, version);
            self.write_with_retry(&batch, Durability::Synced)?.wait()?;

            self.version.fetch_max(version, Relaxed);
            self.raise_format();
        }
        Ok(())
    }

    /// Raises the data directory's format as far as the cluster version allows. The node also works without that, so a
    /// failure, as on a full disk, leaves it to the next call. Blocks.
    pub fn raise_format(&self) {
        if self.version() >= VERSION_WITH_PAST
            && let Err(error) = self.store.raise_format(FORMAT_WITH_PAST)
        {
            tracing::debug!("cannot raise the format of the data directory: {error}");
        }
    }

    /// Returns a guard for standalone execution, or `None` if the node is replicated or does not know its
    /// mode yet. Do not hold the guard across a wait.
    pub fn standalone(&self) -> Option<StandaloneGuard<'_>> {
        match self.settings.cluster {
            Some(_) => self.standalone_mode.guard(),
            None => Some(StandaloneGuard::without_cluster()),
        }
    }

    /// Returns whether the data directory's format supports storing each element of a collection as an entry.
    pub fn supports_elements(&self) -> bool {
        self.store.format() >= FORMAT_WITH_ELEMENTS
    }

    /// Shrinks the caches by `bytes` used outside the node, plus the memory of the sorted set caches.
    pub fn lend_memory(&self, bytes: u64) {
        self.lent_bytes.store(bytes, Relaxed);
        self.lend_ranks();
    }

    /// Changes the number of bytes by which the caches shrink for long commands.
    pub(crate) fn lend_to_long_commands(&self, change: impl Fn(u64) -> u64) {
        self.long_command_bytes.update(Relaxed, Relaxed, change);
        self.lend_ranks();
    }

    /// Shrinks the caches if the process exceeds its memory setting, and lets them grow again if it has room.
    pub fn check_resident_memory(&self) {
        let Some(resident_bytes) = self.settings.resident_bytes else { return };
        self.memory_excess.observe(resident_bytes(), self.settings.memory_bytes);
        self.lend_ranks();
    }

    /// Updates the memory accounting after the sorted set caches or the table of last uses have grown.
    pub(crate) fn lend_ranks(&self) {
        let other_bytes = self.lent_bytes.load(Relaxed)
            + self.long_command_bytes.load(Relaxed)
            + self.memory_excess.bytes();
        self.store.lend_memory(other_bytes + self.ranks.bytes() + self.namespaces.last_uses.bytes());
    }

    /// Raises the data directory's format to support collections stored with one entry per element. Releases
    /// that would misread them refuse the directory from then on. Blocks on the disk.
    pub fn enable_elements(&self) -> Result<()> {
        Ok(self.store.raise_format(FORMAT_WITH_ELEMENTS)?)
    }

    /// Returns the current time for expiry checks in a namespace.
    pub fn expiry_now(&self, namespace: NamespaceId) -> u64 {
        let wall = self.time.now();
        if namespace.mode() == Mode::Available { self.hybrid.expiry_ms(wall) } else { wall }
    }

    /// A shard of any namespace that this node knows.
    pub fn shard(&self, shard: ShardId) -> Option<&Shard> {
        self.namespaces.shard(shard)
    }

    /// Returns the node's current durability class.
    pub fn durability(&self) -> Durability {
        match self.durability.load(Relaxed) {
            0 => Durability::Buffered,
            1 => Durability::Written,
            _ => Durability::Synced,
        }
    }

    /// Sets the durability class of subsequent writes.
    pub fn set_durability(&self, durability: Durability) {
        self.durability.store(durability as u8, Relaxed);
    }

    /// Returns the number of copies that an entry of an available namespace should have by default.
    pub fn default_copies(&self, namespace: NamespaceId) -> u8 {
        let replication =
            self.namespaces.get(namespace.id()).and_then(|namespace| namespace.settings().replication);
        default_copies(replication)
    }

    /// Returns whether a namespace keeps the values that lose against a concurrent write.
    pub fn keeps_siblings(&self, namespace: NamespaceId) -> bool {
        self.namespaces.get(namespace.id()).is_some_and(Namespace::keeps_siblings)
    }

    /// Returns a namespace's durability class for connections that did not choose one.
    pub fn durability_of(&self, namespace: NamespaceId, node: Durability) -> Durability {
        self.namespaces.get(namespace.id()).map_or(node, |namespace| namespace.durability(None, node))
    }

    /// The shard's tree; `None` if its namespace was never written to.
    pub fn tree(&self, shard: ShardId) -> Option<&Tree> {
        self.shard(shard)?.tree.get()
    }

    /// Returns whether the trees that store a namespace's shards have been created on this node.
    pub fn has_trees(&self, namespace: NamespaceId) -> bool {
        self.tree(ShardId::of(namespace, namespace.shards() - 1)).is_some()
    }

    /// The trees of a namespace, in order.
    pub fn trees(&self, namespace: NamespaceId) -> impl Iterator<Item = (ShardId, &Tree)> {
        ShardId::all_of(namespace).filter_map(|id| self.tree(id).map(|tree| (id, tree)))
    }

    /// Records the time in the store so that an expired key stays expired after a restart. Returns the
    /// sequence that must be durable before a client learns of the expiry. Blocks.
    pub fn note_expiry(&self, expires_at: u64, now_ms: u64, durability: Durability) -> Result<Sequence> {
        if let Some(sequence) = self.time.recorded_at_sequence(expires_at) {
            return Ok(sequence);
        }

        let mut batch = Batch::new();
        self.system.put_time(&mut batch, now_ms);
        let sequence = self.write_with_retry(&batch, durability)?.sequence();

        self.time.note(now_ms, sequence);
        Ok(sequence)
    }

    /// Stores the history of the wall clock for the next run of the process, if it has changed. Blocks.
    pub fn persist_clock_history(&self) -> Result<()> {
        // Reading this time brings the history up to date.
        self.time.trusted();

        if let Some(clock) = self.time.state_to_persist() {
            let mut batch = Batch::new();
            self.system.put_clock(&mut batch, &clock);
            // No sync is needed. If this write is lost, the node merely has to observe the wall clock for
            // longer after a restart before it trusts that clock again.
            drop(self.write_with_retry(&batch, Durability::Buffered)?);
        }
        Ok(())
    }

    /// Raises the stored timestamp bound of the hybrid clock, if necessary. Blocks.
    pub fn raise_stamp_bound(&self) -> Result<()> {
        self.hybrid.raise(self.time.now(), |bound| self.store_stamp_bound(bound))
    }

    /// Lowers the stored timestamp bound after the hybrid clock was set back.
    pub fn lower_stamp_bound(&self) -> Result<()> {
        self.hybrid.lower(self.time.now(), |bound| self.store_stamp_bound(bound))
    }

    fn store_stamp_bound(&self, bound: u64) -> Result<()> {
        let mut batch = Batch::new();
        self.system.put_stamp_bound(&mut batch, bound);
        Ok(self.write_with_retry(&batch, Durability::Synced)?.wait()?)
    }

    /// Returns whether the store accepts the writes of these commands now. It accepts small ones while it refuses others.
    pub fn admits<'c>(&self, commands: impl Iterator<Item = (&'static CommandSpec, Args<'c>)>) -> bool {
        self.store.admission_of(self.expected_write_bytes(commands)).is_ok()
    }

    /// Returns the bytes that these commands will probably write.
    pub fn expected_write_bytes<'c>(
        &self,
        commands: impl Iterator<Item = (&'static CommandSpec, Args<'c>)>,
    ) -> u64 {
        self.write_sizes.estimate(commands)
    }

    /// Returns how long the replies to a client's commands are to be delayed because flushes or compactions are behind, and
    /// counts that time. This slows down each client in proportion to what it writes, without refusing or queueing anything.
    #[inline]
    pub fn pause_after<'c>(
        &self,
        commands: impl Iterator<Item = (&'static CommandSpec, Args<'c>)>,
    ) -> Duration {
        // If not even the largest write would be delayed, the estimate of the commands' size is not needed.
        let is_paced = !self.store.pause_after(u64::MAX).is_zero();
        self.write_sizes.set_paced(is_paced);
        if !is_paced {
            return Duration::ZERO;
        }

        let pause = self.store.pause_after(self.write_sizes.estimate(commands));
        if !pause.is_zero() {
            // These two only record the delay for the statistics. The caller applies it.
            self.store.held_back(pause);
            self.timings.stalls.note(self.clock.monotonic(), pause);
        }
        pause
    }

    /// Writes a batch of the node's own state, waiting for capacity if necessary. On a full disk it uses
    /// reserved space, because without this state the node could not even delete. Blocks.
    pub fn write_with_retry(&self, batch: &Batch, durability: Durability) -> Result<kvorum_engine::Commit> {
        let mut waited = Duration::ZERO;
        loop {
            match self.store.write(batch, durability) {
                Err(kvorum_engine::Error::Busy { retry_after }) if waited < CAPACITY_WAIT_MAX => {
                    waited += retry_after;
                    // The first two calls only record the delay for the statistics.
                    self.store.held_back(waited);
                    self.timings.stalls.note(self.clock.monotonic(), retry_after);
                    self.pause_for_capacity(retry_after)?;
                }
                Err(kvorum_engine::Error::DiskFull { .. }) => {
                    return Ok(self.store.write_reserved(batch, durability)?);
                }
                done => return Ok(done?),
            }
        }
    }

    /// Sleeps for a refused writer's retry time. In a node without background threads, runs background work
    /// to free capacity instead. Blocks.
    pub fn pause_for_capacity(&self, time: Duration) -> Result<()> {
        if self.background_threads {
            let never_notified = Mutex::new(());
            Condvar::new().wait_for(&mut never_notified.lock(), time);
        } else {
            self.store.run_background()?;
        }
        Ok(())
    }
}

/// Returns the settings of a node's storage engine.
pub fn store_settings(settings: &NodeSettings, parts: &NodeParts) -> Settings {
    let mut store = kvorum_catalog::keys::store_settings();
    store.memory_bytes = settings.memory_bytes;
    store.max_value_bytes = settings.max_value_bytes;
    store.background_bytes_per_second = settings.background_bytes_per_second;
    store.open_files_max = settings.open_files_max.unwrap_or(store.open_files_max);
    store.disk_reserve_bytes = reserve_bytes(&*parts.storage.fs, &settings.data_dir);

    // A segment is freed only as a whole, so it should not be larger than the write buffers.
    store.wal_segment_bytes = (settings.memory_bytes / 4).clamp(1 << 20, 64 << 20);
    store.wal_dir = settings.wal_dir.clone();
    store.wal_retention = if settings.keep_whole_wal { WalRetention::All } else { WalRetention::Freed };
    // Tiny memtables make flushes and compactions frequent in stress tests.
    store.memtable_bytes = settings.stress.then_some(32 << 10);
    store.background_threads = parts.background_threads;
    store
}
