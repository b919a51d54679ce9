//! The namespace table of a node. Every command looks up a namespace, so lookups by id take no lock: each
//! slot is filled once and never changes.

use super::access::AccessState;
use super::contention::Contention;
use super::databases::Databases;
use super::eviction::EvictionState;
use super::last_uses::LastUses;
use super::observation::Observation;
use super::space::Space;
use crate::namespaces::shard::Shard;
use kvorum_catalog::indexes::Indexes;
use kvorum_catalog::keys::tree_name;
use kvorum_catalog::namespace::{NamespaceId, database_number};
use kvorum_catalog::namespace_row::Row;
use kvorum_catalog::settings::{Conflicts, NAMESPACES_MAX, NamespaceSettings, TOTAL_SHARDS_MAX};
use kvorum_catalog::{Error, Result, ShardId};
use kvorum_engine::{Durability, Store};
use kvorum_history::HistoryMeter;
use kvorum_history::{ShardHistory, Stamp};
use parking_lot::Mutex;
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::*};
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;

/// The number of namespaces in one block of the namespace table. Blocks are allocated on demand.
const ROW: usize = 64;

/// A block of `ROW` namespace slots, which are allocated together.
type SlotRow = Box<[OnceLock<Namespace>]>;

/// All namespaces, by id.
pub struct Table {
    /// The first block of the namespace table, which is the only one that most nodes ever need.
    first: SlotRow,
    rows: Box<[OnceLock<SlotRow>]>,
    pub(super) names: RwLock<BTreeMap<String, u16>>,
    /// The replaced namespaces whose trees have not been dropped yet.
    pub(super) retired: Mutex<Vec<u16>>,
    databases: Databases,
    /// Whether any namespace has evicted, or has been asked for an idle time, since the node started.
    pub(super) records_uses: AtomicBool,
    /// Notified when a namespace gets settings under which it evicts.
    pub eviction_enabled: Notify,
    /// Changes whenever a namespace is added, changed or dropped.
    pub changes: tokio::sync::watch::Sender<()>,
    /// The time of the monotonic clock until which writes wait for a switch, in microseconds, or 0.
    pub(super) delays_until: AtomicU64,
    /// The number of links whose writes are delayed.
    pub(super) delayed: AtomicU64,
    /// Whether any namespace is being imported.
    has_imports: AtomicBool,
    /// What the role of the cluster allows.
    pub(super) cluster_access: Arc<AccessState>,
    pub last_uses: LastUses,
    /// The number of keys that this node has evicted, including those of dropped namespaces.
    pub evicted: AtomicU64,
    pub(crate) contention: Contention,
}

/// This node's state for a namespace: a set of keys with its own settings and shards, like a Redis database.
pub struct Namespace {
    first_handle: NamespaceId,
    /// The handle since the namespace has replaced a numbered database.
    numbered_handle: OnceLock<NamespaceId>,
    /// The id of the namespace that has replaced this one.
    pub(super) successor: OnceLock<u16>,
    /// Shared with each lease on the trees.
    pub(super) leases: Arc<()>,
    pub(super) access: AccessState,
    pub(super) cluster_access: Arc<AccessState>,
    /// At a standby, the source's time of the state that it has, in Unix milliseconds. It is 0 until it is known.
    pub source_time_ms: AtomicU64,
    /// At a source, the time of the oldest state that one of its standbys has. It is 0 until it is known.
    pub standby_time_ms: AtomicU64,
    pub history_meter: Mutex<HistoryMeter>,
    /// The size of the history in bytes and the time at which it begins, readable while the meter runs.
    pub history_extent: Mutex<Option<(u64, u64)>>,
    shards: Box<[Shard]>,
    dropped: AtomicBool,
    /// Whether the cluster map has the namespace's shards.
    in_use: AtomicBool,
    /// The minimum durability class as a number, or [`NODE_DEFAULT`] if none is set.
    durability: AtomicU8,
    keeps_siblings: AtomicBool,
    keeps_history: AtomicBool,
    holds_cluster_link: AtomicBool,
    /// The time since which expiry is held, or `u64::MAX`.
    expiry_held_since: AtomicU64,
    /// In standalone mode, the highest stamp of the history that has been issued.
    last_stamp: AtomicU64,
    /// Notified when a commit has been added to the history on this node.
    pub changed: Notify,
    pub(super) space: Space,
    pub eviction: EvictionState,
    /// Set by the first `OBJECT IDLETIME`.
    pub(super) observation: OnceLock<Observation>,
    described: RwLock<(String, NamespaceSettings)>,
}

/// The value of [`Namespace::durability`] that selects the node's default.
const NODE_DEFAULT: u8 = u8::MAX;

impl Namespace {
    fn new(
        table: &Table,
        handle: NamespaceId,
        name: &str,
        settings: &NamespaceSettings,
        epoch: u64,
    ) -> Namespace {
        Namespace {
            first_handle: handle,
            numbered_handle: OnceLock::new(),
            successor: OnceLock::new(),
            leases: Arc::default(),
            access: AccessState::default(),
            cluster_access: Arc::clone(&table.cluster_access),
            source_time_ms: AtomicU64::new(0),
            standby_time_ms: AtomicU64::new(0),
            history_meter: Mutex::default(),
            history_extent: Mutex::default(),
            shards: (0..settings.shards).map(|_| Shard::new(epoch)).collect(),
            dropped: AtomicBool::new(false),
            in_use: AtomicBool::new(false),
            durability: AtomicU8::new(NODE_DEFAULT),
            keeps_siblings: AtomicBool::new(false),
            keeps_history: AtomicBool::new(false),
            holds_cluster_link: AtomicBool::new(false),
            expiry_held_since: AtomicU64::new(u64::MAX),
            last_stamp: AtomicU64::new(0),
            changed: Notify::new(),
            space: Space::default(),
            eviction: EvictionState::default(),
            observation: OnceLock::new(),
            // Start without a size limit, because `describe` adjusts the space balance by the
            // difference between the old and the new limit.
            described: RwLock::new((
                name.to_owned(),
                NamespaceSettings { bytes_max: None, ..settings.clone() },
            )),
        }
    }

    #[inline]
    pub fn id(&self) -> NamespaceId {
        *self.numbered_handle.get().unwrap_or(&self.first_handle)
    }

    pub fn name(&self) -> String {
        let (name, _) = &*self.described.read();
        name.clone()
    }

    pub fn settings(&self) -> NamespaceSettings {
        let (_, settings) = &*self.described.read();
        settings.clone()
    }

    pub fn indexes(&self) -> Indexes {
        let (_, settings) = &*self.described.read();
        settings.indexes.clone()
    }

    /// Returns whether the namespace has this name and these settings, without copying its own.
    pub fn is_described_by(&self, name: &str, settings: &NamespaceSettings) -> bool {
        let (own_name, own_settings) = &*self.described.read();
        own_name == name && own_settings == settings
    }

    pub fn is_dropped(&self) -> bool {
        self.dropped.load(Acquire)
    }

    /// Returns whether this node has seen the namespace's shards in the cluster map.
    pub fn is_in_use(&self) -> bool {
        self.in_use.load(Acquire)
    }

    /// Records that the cluster map has the namespace's shards. Returns `true` the first time.
    pub fn set_in_use(&self) -> bool {
        !self.in_use.swap(true, AcqRel)
    }

    /// Returns whether the namespace has trees, which are created by the first write.
    pub fn has_trees(&self) -> bool {
        self.shards.last().is_some_and(|shard| shard.tree.get().is_some())
    }

    /// Returns whether the namespace keeps the values that lose against a concurrent write.
    pub fn keeps_siblings(&self) -> bool {
        self.keeps_siblings.load(Relaxed)
    }

    /// Returns whether the namespace has the setting `expiry import`.
    pub fn is_imported(&self) -> bool {
        self.described.read().1.is_imported
    }

    /// Returns the shards in order.
    pub fn shards(&self) -> impl Iterator<Item = (ShardId, &Shard)> {
        (0..).zip(&self.shards).map(|(index, shard)| (ShardId { namespace: self.id().id(), index }, shard))
    }

    /// Returns the durability class for a write: the stronger of the connection's request and the namespace's
    /// minimum, or the node's default if neither is set.
    pub fn durability(&self, asked: Option<Durability>, node: Durability) -> Durability {
        let minimum = match self.durability.load(Relaxed) {
            0 => Some(Durability::Buffered),
            1 => Some(Durability::Written),
            2 => Some(Durability::Synced),
            _ => None,
        };
        minimum.max(asked).unwrap_or(node)
    }

    pub(crate) fn keeps_history(&self) -> bool {
        self.keeps_history.load(Relaxed)
    }

    pub(crate) fn holds_cluster_link(&self) -> bool {
        self.holds_cluster_link.load(Relaxed)
    }

    /// Returns the time from which the history fits into `history-size`, if it is larger.
    pub fn history_fits_from_ms(&self) -> Option<u64> {
        let bytes_max = self.settings().history_bytes_max?;
        // Latches may be held, so this must not wait for a measurement.
        self.history_meter.try_lock()?.oldest_ms_within(bytes_max)
    }

    /// Returns the highest stamp that has been issued in standalone mode.
    pub fn last_stamp(&self) -> Stamp {
        Stamp(self.last_stamp.load(Acquire))
    }

    /// Continues with the stamps after `stamp`. The latches of all shards must be held.
    pub(crate) fn set_last_stamp(&self, stamp: Stamp) {
        self.last_stamp.store(stamp.0, Release);
    }

    /// Issues the stamp of a commit in standalone mode. The latches of its shards must be held until it is stored.
    pub(crate) fn next_stamp(&self, now_ms: u64) -> Stamp {
        let previous = self.last_stamp.update(AcqRel, Acquire, |last| Stamp(last).next_at(now_ms).0);
        Stamp(previous).next_at(now_ms)
    }

    /// Makes further stamps exceed `stamp`, which a commit has taken from another namespace.
    pub(crate) fn raise_last_stamp(&self, stamp: Stamp) {
        self.last_stamp.fetch_max(stamp.0, AcqRel);
    }

    /// Reads the windows of the history for standalone mode. Blocks. A window says how far back a shard's history
    /// reaches. New stamps (places in the order of commits) continue after the highest one found.
    fn recover_history(&self, store: &Store) {
        let snapshot = store.snapshot();
        for shard in &self.shards {
            let Some(tree) = shard.tree.get() else { continue };

            // Without its window the shard starts a new history, which is better than not serving its data.
            let window = ShardHistory::recover(tree, &snapshot)
                .inspect_err(|error| tracing::warn!("cannot read the history of {}: {error}", tree.name()));
            let window = window.ok().flatten();

            self.last_stamp.fetch_max(window.map_or(0, |window| window.reserved.0), AcqRel);
            shard.latch().window = window;
        }
    }

    /// Applies a new name and new settings, including the copies of settings that commands read without a lock, the
    /// remaining space under `max-size`, and the state of eviction.
    pub fn describe(&self, name: &str, settings: &NamespaceSettings) {
        let minimum = settings.durability.map_or(NODE_DEFAULT, |durability| durability as u8);
        self.durability.store(minimum, Relaxed);
        self.keeps_siblings.store(settings.conflicts == Conflicts::Keep, Relaxed);
        self.keeps_history.store(settings.history_ms > 0, Relaxed);
        self.holds_cluster_link.store(settings.link().covers_cluster, Relaxed);
        self.expiry_held_since.store(settings.expiry_held_since.unwrap_or(u64::MAX), Relaxed);

        let mut described = self.described.write();
        let (_, old_settings) = &*described;
        self.space.change_limit(old_settings.bytes_max, settings.bytes_max);
        *described = (name.to_owned(), settings.clone());
        self.eviction.apply_settings(settings);
    }
}

impl Table {
    /// Returns the time against which namespace `id` checks expiry at `now_ms`. While expiry is held, this stays at
    /// the start of the hold, so that keys that had already expired do not come back.
    pub fn expiry_time(&self, id: u16, now_ms: u64) -> u64 {
        self.get(id).map_or(now_ms, |namespace| now_ms.min(namespace.expiry_held_since.load(Relaxed)))
    }

    /// Returns whether namespace `id` holds expiry.
    pub fn holds_expiry(&self, id: u16) -> bool {
        self.expiry_time(id, u64::MAX) != u64::MAX
    }

    /// Returns whether [`Namespace::is_imported`] is true for any namespace.
    #[inline]
    pub fn has_imports(&self) -> bool {
        self.has_imports.load(Relaxed)
    }

    fn announce_change(&self) {
        self.has_imports.store(self.all().any(Namespace::is_imported), Relaxed);
        self.changes.send_replace(());
    }

    /// Loads the table from the store's rows, attaches the existing trees and recovers their histories. Trees that a
    /// dropped namespace has left behind, as after a crash, are dropped now. Writers continue in `epoch`.
    pub(crate) fn open(store: &Store, rows: &BTreeMap<u16, Row>, epoch: u64) -> Result<Table> {
        let table = Table {
            contention: Contention::default(),
            first: empty_row(),
            rows: (0..(1 << 16) / ROW).map(|_| OnceLock::new()).collect(),
            names: RwLock::default(),
            retired: Mutex::default(),
            databases: Databases::default(),
            records_uses: AtomicBool::new(false),
            eviction_enabled: Notify::new(),
            changes: tokio::sync::watch::Sender::new(()),
            delays_until: AtomicU64::new(0),
            delayed: AtomicU64::new(0),
            has_imports: AtomicBool::new(false),
            cluster_access: Arc::default(),
            last_uses: LastUses::default(),
            evicted: AtomicU64::new(0),
        };

        for (id, row) in rows {
            match row {
                Row::Kept { name, settings } => {
                    let added = table.add(*id, name, settings, epoch)?;
                    for (shard_id, shard) in added.shards() {
                        if let Some(tree) = store.find_tree(&tree_name(shard_id)) {
                            let _ = shard.tree.set(tree);
                        }
                    }
                    added.recover_history(store);
                }
                Row::Dropped => drop_trees(store, *id)?,
            }
        }
        Ok(table)
    }

    /// Returns the namespace with this id, even if it has been dropped since this node started.
    pub fn get(&self, id: u16) -> Option<&Namespace> {
        let row = usize::from(id) / ROW;
        let index = usize::from(id) % ROW;
        let slots = if row == 0 { &self.first } else { self.rows.get(row)?.get()? };
        slots.get(index)?.get()
    }

    /// Returns a shard, even if its namespace has been dropped since this node started.
    pub fn shard(&self, id: ShardId) -> Option<&Shard> {
        self.get(id.namespace)?.shards.get(usize::from(id.index))
    }

    /// Returns the namespace with this name.
    pub fn named(&self, name: &[u8]) -> Option<&Namespace> {
        let id = *self.names.read().get(std::str::from_utf8(name).ok()?)?;
        self.get(id)
    }

    /// Returns the namespace that has taken the place of this one, or else the namespace itself.
    #[inline]
    pub fn current(&self, mut namespace: NamespaceId) -> NamespaceId {
        // A numbered database is found directly by its number. Others are followed from successor to successor.
        while namespace.number().is_none()
            && let Some(successor) =
                self.get(namespace.id()).and_then(|known| self.get(*known.successor.get()?))
        {
            namespace = successor.id();
        }
        self.databases.current(namespace)
    }

    /// Returns the numbered databases of `SELECT`.
    pub fn databases(&self) -> &Databases {
        &self.databases
    }

    /// Returns all existing namespaces: the numbered databases first, then the others by id.
    pub fn all(&self) -> impl Iterator<Item = &Namespace> {
        let ids: Vec<u16> = self.names.read().values().copied().collect();
        let mut all: Vec<&Namespace> = ids.into_iter().filter_map(|id| self.get(id)).collect();
        all.sort_unstable_by_key(|namespace| {
            (namespace.id().number().unwrap_or(u16::MAX), namespace.id().id())
        });
        all.into_iter()
    }

    /// Fails if another namespace with `shards` shards would exceed a limit.
    pub fn check_capacity(&self, shards: u16) -> Result<()> {
        let mut count = 0;
        let mut used = 0;
        for namespace in self.all() {
            count += 1;
            used += u32::from(namespace.id().shards());
        }

        if count >= NAMESPACES_MAX {
            return Err(Error::Invalid(format!("the limit of {NAMESPACES_MAX} namespaces is reached")));
        }
        if used + u32::from(shards) > TOTAL_SHARDS_MAX {
            return Err(Error::Invalid(format!(
                "all namespaces have {used} shards, {shards} more would be over the limit of {TOTAL_SHARDS_MAX}"
            )));
        }
        Ok(())
    }

    /// Adds a namespace or updates its name and settings. A numbered database replaces the previous one with
    /// its number, which is marked as dropped. A copy of a namespace replaces its original in the same way. Fails if
    /// the name or the id belongs to another namespace. Nothing is persisted here.
    pub fn add(&self, id: u16, name: &str, settings: &NamespaceSettings, epoch: u64) -> Result<&Namespace> {
        let invalid = |what: &str| Err(Error::Storage(format!("namespace {id} ({name}): {what}")));

        let row = usize::from(id) / ROW;
        let index = usize::from(id) % ROW;
        let row = match row {
            0 => Some(&self.first),
            _ => self.rows.get(row).map(|row| row.get_or_init(empty_row)),
        };
        let Some(slot) = row.and_then(|row| row.get(index)) else {
            return invalid("its id is out of range");
        };

        let mut names = self.names.write();
        let namesake = names.get(name).copied().filter(|other| *other != id);
        // A recreated database has a higher id than its predecessor.
        if namesake.is_some_and(|namesake| namesake > id || !replaces_namesake(name, settings)) {
            return invalid("its name is already in use");
        }

        let handle = NamespaceId::named(id, name, settings.mode, settings.shards);
        let namespace = slot.get_or_init(|| Namespace::new(self, handle, name, settings, epoch));
        if namespace.is_dropped()
            || namespace.id().mode() != settings.mode
            || namespace.id().shards() != settings.shards
        {
            return invalid("its id belonged to another namespace");
        }
        // The namespace has taken over the name of a numbered database, so its handle gets that number.
        if handle.number() != namespace.id().number() {
            namespace.numbered_handle.get_or_init(|| handle);
        }

        self.set_access(id, settings.link());
        namespace.describe(name, settings);
        // The namespace may have had another name so far.
        names.retain(|_, other| *other != id);
        names.insert(name.to_owned(), id);

        if namespace.eviction.is_on() {
            self.records_uses.store(true, Relaxed);
            self.eviction_enabled.notify_one();
        }

        self.databases.set(namespace.id());
        if let Some(replaced) = namesake.and_then(|namesake| self.get(namesake)) {
            replaced.successor.get_or_init(|| id);
            replaced.dropped.store(true, Release);
        }

        drop(names);
        self.announce_change();
        Ok(namespace)
    }

    /// Marks a namespace as dropped. Its name becomes free, and requests with its id are refused.
    pub(crate) fn remove(&self, id: u16) {
        if let Some(namespace) = self.get(id) {
            namespace.dropped.store(true, Release);
        }
        self.names.write().retain(|_, other| *other != id);
        self.announce_change();
    }
}

/// Returns whether a namespace takes the place of an older one with the same name.
pub fn replaces_namesake(name: &str, settings: &NamespaceSettings) -> bool {
    database_number(name).is_some() || settings.link().first_id.is_some()
}

fn empty_row() -> SlotRow {
    (0..ROW).map(|_| OnceLock::new()).collect()
}

/// Drops all trees of a namespace atomically.
pub(crate) fn drop_trees(store: &Store, id: u16) -> Result<()> {
    let prefix = format!("n{id}/");
    let names = store.tree_names();
    let names: Vec<&str> =
        names.iter().map(|name| &**name).filter(|name| name.starts_with(&prefix)).collect();

    // Requests that are in flight must not take the namespace for empty.
    for tree in names.iter().filter_map(|name| store.find_tree(name)) {
        tree.fail_reads_when_dropped();
    }
    store.drop_trees(&names)?;
    Ok(())
}
