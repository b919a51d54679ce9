//! The local state that commands are executed on: this node's store, namespaces, clocks, limits and loaded
//! scripts. A [`LocalStore`] is independent of other nodes, so modules that need only this can be read
//! without the cluster code.

use crate::candidates::Candidates;
use crate::cursor::Cursors;
use crate::execute::{KnownCode, LongScripts, Tools};
use crate::functions::Functions;
use crate::hot_keys::Accesses;
use crate::known_users::KnownUsers;
use crate::limits::{Limits, SCRIPTS_BYTES_MAX};
use crate::namespaces::Table;
use crate::node_parts::NodeParts;
use crate::other_nodes::OtherNodes;
use crate::pubsub::PubSub;
use crate::ranks::Ranks;
use crate::settings::{Durability, NodeSettings};
use crate::shard::Shard;
use crate::standalone::{StandaloneGuard, StandaloneMode};
use crate::timings::Timings;
use kvorum_catalog::clock::{HybridClock, Time};
use kvorum_catalog::namespace::{Mode, NamespaceId};
use kvorum_catalog::system::System;
use kvorum_catalog::{CAPACITY_WAIT_MAX, Result, ShardId};
use kvorum_engine::fs::Fs;
use kvorum_engine::{Batch, Clock, Sequence, Store, Tree};
use parking_lot::{Condvar, Mutex};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The data directory format that supports elements of expanded collections.
const FORMAT_WITH_ELEMENTS: u32 = 2;

/// The part of a node that needs no other node.
pub(crate) struct LocalStore {
    pub(crate) settings: NodeSettings,
    pub(crate) store: Store,
    pub(crate) system: Arc<System>,
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) store_id: [u8; 16],
    pub(crate) epoch: u64,
    pub(crate) time: Arc<Time>,
    pub(crate) hybrid: HybridClock,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) opened_at: Duration,
    pub(crate) namespaces: Arc<Table>,
    /// Held while a namespace is created, changed or dropped, and while its trees are created.
    pub(crate) changing_namespaces: Mutex<()>,
    pub(crate) cursors: Mutex<Cursors>,
    pub(crate) scripts: KnownCode,
    pub(crate) users: KnownUsers,
    pub(crate) long_scripts: LongScripts,
    pub(crate) other_nodes: OtherNodes,
    pub(crate) pubsub: Arc<PubSub>,
    pub(crate) limits: Limits,
    pub(crate) accesses: Accesses,
    pub(crate) timings: Timings,
    /// Boundary caches and rank indexes of large sorted sets.
    pub(crate) ranks: Ranks,
    candidates: Candidates,
    /// Memory that is used outside of the node.
    lent_bytes: AtomicU64,
    /// Used only in a cluster. A node without one is always standalone.
    pub(crate) standalone_mode: Arc<StandaloneMode>,
    durability: AtomicU8,
    background_threads: bool,
}

impl LocalStore {
    /// Begins a new epoch of the node whose store this is. Blocks.
    pub(crate) fn open(
        settings: NodeSettings,
        store: Store,
        parts: NodeParts,
        timings: Timings,
    ) -> Result<LocalStore> {
        let clock = parts.storage.clock;
        let (system, mut found) = System::open(&store)?;
        let time = Time::new(Arc::clone(&clock), settings.max_clock_skew_ms, &found);
        let store_id = found.store_id.unwrap_or(parts.seed.to_le_bytes());
        // In a cluster the map defines the databases' shards, including at bootstrap.
        let database_shards = settings.cluster.is_none().then_some(settings.database_shards);
        let epoch =
            system.begin(&store, &mut found, store_id, &settings.entity_namespace, database_shards)?;
        let local = LocalStore {
            accesses: Accesses::new(time.now()),
            timings,
            time: Arc::new(time),
            // Slot 0 is for a standalone node. The control plane assigns the others.
            hybrid: HybridClock::new(0, found.stamp_bound),
            opened_at: clock.monotonic(),
            clock,
            namespaces: Arc::new(Table::open(&store, &found.namespaces, epoch)?),
            changing_namespaces: Mutex::new(()),
            cursors: Mutex::new(Cursors::new(parts.seed as u64 ^ epoch)),
            scripts: KnownCode::new(SCRIPTS_BYTES_MAX, Functions::new(found.functions)),
            users: KnownUsers::new(found.users),
            long_scripts: LongScripts::default(),
            other_nodes: OtherNodes::default(),
            pubsub: Arc::new(PubSub::new(epoch)),
            limits: Limits::of(&settings),
            ranks: Ranks::new(settings.ranks, settings.memory_bytes),
            candidates: Candidates::default(),
            lent_bytes: AtomicU64::new(0),
            standalone_mode: Arc::default(),
            durability: AtomicU8::new(settings.durability as u8),
            background_threads: parts.background_threads,
            settings,
            store,
            system: Arc::new(system),
            fs: parts.storage.fs,
            store_id,
            epoch,
        };
        local.timings.expired.follow(&local.namespaces);
        for namespace in local.namespaces.all() {
            local.pubsub.describe(namespace.id, &namespace.name(), namespace.settings().events);
        }
        Ok(local)
    }

    /// Returns a guard for standalone execution, or `None` if the node is replicated or does not know its
    /// mode yet. Do not hold the guard across a wait.
    pub(crate) fn standalone(&self) -> Option<StandaloneGuard<'_>> {
        match self.settings.cluster {
            Some(_) => self.standalone_mode.guard(),
            None => Some(StandaloneGuard::without_cluster()),
        }
    }

    /// Returns the services that commands need on every execution path.
    pub(crate) fn tools(&self) -> Tools<'_> {
        Tools {
            limits: &self.limits,
            code: &self.scripts,
            pubsub: &self.pubsub,
            cursors: &self.cursors,
            accesses: &self.accesses,
            namespaces: &self.namespaces,
            ranks: &self.ranks,
            candidates: &self.candidates,
            expired: &self.timings.expired,
            takes_elements: self.store.format() >= FORMAT_WITH_ELEMENTS,
        }
    }

    /// Shrinks the caches by `bytes` used outside the node, plus the memory of the sorted set caches.
    pub(crate) fn lend_memory(&self, bytes: u64) {
        self.lent_bytes.store(bytes, Relaxed);
        self.store.lend_memory(bytes + self.ranks.bytes());
    }

    /// Updates the memory accounting after the sorted set caches have grown.
    pub(crate) fn lend_ranks(&self) {
        self.store.lend_memory(self.lent_bytes.load(Relaxed) + self.ranks.bytes());
    }

    /// Raises the data directory's format to support elements. Releases that would misread them refuse the
    /// directory from then on. Blocks on the disk.
    pub(crate) fn take_elements(&self) -> Result<()> {
        Ok(self.store.raise_format(FORMAT_WITH_ELEMENTS)?)
    }

    /// Prepares for the first expanded collection that this node creates. In a cluster all other nodes must
    /// support elements, because any of them may lead the shard next.
    pub(crate) fn prepare_for_elements(&self) -> Result<()> {
        if self.store.format() < FORMAT_WITH_ELEMENTS {
            self.other_nodes.check("large collections and streams", 2)?;
        }
        self.take_elements()
    }

    /// Returns the current time for expiry checks in a namespace.
    pub(crate) fn expiry_now(&self, namespace: NamespaceId) -> u64 {
        let wall = self.time.now();
        if namespace.mode() == Mode::Available { self.hybrid.expiry_ms(wall) } else { wall }
    }

    /// A shard of any namespace that this node knows.
    pub(crate) fn shard(&self, shard: ShardId) -> Option<&Shard> {
        self.namespaces.shard(shard)
    }

    /// Returns the node's current durability class.
    pub(crate) fn durability(&self) -> Durability {
        match self.durability.load(Relaxed) {
            0 => Durability::Buffered,
            1 => Durability::Written,
            _ => Durability::Synced,
        }
    }

    /// Sets the durability class of subsequent writes.
    pub(crate) fn set_durability(&self, durability: Durability) {
        self.durability.store(durability as u8, Relaxed);
    }

    /// Returns a namespace's durability class for connections that did not choose one.
    pub(crate) fn durability_of(&self, namespace: NamespaceId, node: Durability) -> Durability {
        self.namespaces.get(namespace.id()).map_or(node, |namespace| namespace.durability(None, node))
    }

    /// The shard's tree; `None` if its namespace was never written to.
    pub(crate) fn tree(&self, shard: ShardId) -> Option<&Tree> {
        self.shard(shard)?.tree.get()
    }

    /// Whether the trees of a namespace are there.
    pub(crate) fn has_trees(&self, namespace: NamespaceId) -> bool {
        self.tree(ShardId::of(namespace, namespace.shards() - 1)).is_some()
    }

    /// The trees of a namespace, in order.
    pub(crate) fn trees(&self, namespace: NamespaceId) -> impl Iterator<Item = (ShardId, &Tree)> {
        ShardId::all_of(namespace).filter_map(|id| self.tree(id).map(|tree| (id, tree)))
    }

    /// Records the time in the store so that an expired key stays expired after a restart. Returns the
    /// sequence that must be durable before a client learns of the expiry. Blocks.
    pub(crate) fn note_expiry(
        &self,
        expires_at: u64,
        now_ms: u64,
        durability: Durability,
    ) -> Result<Sequence> {
        if let Some(sequence) = self.time.noted_by(expires_at) {
            return Ok(sequence);
        }
        let mut batch = Batch::new();
        self.system.put_time(&mut batch, now_ms);
        let sequence = self.write_patiently(&batch, durability)?.sequence();
        self.time.note(now_ms, sequence);
        Ok(sequence)
    }

    pub(crate) fn raise_stamp_bound(&self) -> Result<()> {
        self.hybrid.raise(self.time.now(), |bound| self.keep_stamp_bound(bound))
    }

    /// Lowers the stored timestamp bound after the hybrid clock was set back.
    pub(crate) fn lower_stamp_bound(&self) -> Result<()> {
        self.hybrid.lower(self.time.now(), |bound| self.keep_stamp_bound(bound))
    }

    fn keep_stamp_bound(&self, bound: u64) -> Result<()> {
        let mut batch = Batch::new();
        self.system.put_stamp_bound(&mut batch, bound);
        Ok(self.write_patiently(&batch, Durability::Synced)?.wait()?)
    }

    /// Writes a batch of the node's own state, waiting for capacity if necessary. On a full disk it uses
    /// reserved space, because without this state the node could not even delete. Blocks.
    pub(crate) fn write_patiently(
        &self,
        batch: &Batch,
        durability: Durability,
    ) -> Result<kvorum_engine::Commit> {
        let mut waited = Duration::ZERO;
        loop {
            match self.store.write(batch, durability) {
                Err(kvorum_engine::Error::Busy { retry_after }) if waited < CAPACITY_WAIT_MAX => {
                    waited += retry_after;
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
    pub(crate) fn pause_for_capacity(&self, time: Duration) -> Result<()> {
        if self.background_threads {
            let never_notified = Mutex::new(());
            Condvar::new().wait_for(&mut never_notified.lock(), time);
        } else {
            self.store.run_background()?;
        }
        Ok(())
    }
}
