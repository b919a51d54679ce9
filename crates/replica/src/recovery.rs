//! Opens a replica from its stored state, or creates the first one of a shard that was written in
//! standalone mode.

use crate::attachment::Attachment;
use crate::config::ReplicaConfig;
use crate::entry_cache::EntryCache;
use crate::gc_watermarks::GcWatermarks;
use crate::hard_state::HardState;
use crate::hard_state::HardStates;
use crate::large_items::LargeItems;
use crate::log_entry::{self, Origin};
use crate::mutations::ReplicaRule;
use crate::outbox::Outbox;
use crate::pause::Pause;
use crate::pending_records::Records;
use crate::replica::ShardReplica;
use crate::transfer::MADE;
use crate::transfer::{Receiver, Sources, clean_up};
use bytes::Bytes;
use kvorum_catalog::ShardId;
use kvorum_catalog::keys::tree_name;
use kvorum_catalog::{Error, Result};
use kvorum_engine::fs::Fs;
use kvorum_engine::{Batch, Store, Tree, TreeSettings};
use kvorum_sync::{Applied, Durable, Effects, Epoch, Input, Moment, OpId, Promise, Replica, StoreId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// The resources and settings needed to open a replica.
#[derive(Clone)]
pub struct ReplicaParts {
    /// The store.
    pub store: Store,
    /// The store's file system.
    pub fs: Arc<dyn Fs>,
    /// The states of all replicas in this store.
    pub rows: HardStates,
    /// The shard.
    pub shard: ShardId,
    /// The store's id.
    pub me: StoreId,
    /// The boot nonce, which is drawn at every start.
    pub nonce: u64,
    /// The limits and timeouts.
    pub config: ReplicaConfig,
}

impl ShardReplica {
    /// Opens the replica from its state in the store, or as an empty replica if there is none. Blocks.
    ///
    /// # Errors
    /// Fails if the stored state cannot be read or the store rejects an operation.
    pub fn open(parts: ReplicaParts, now: Moment, out: &mut Outbox) -> Result<ShardReplica> {
        let found = parts.rows.read(parts.shard)?;
        let tree = own_tree(&parts, found.as_ref())?;
        clean_up(&*parts.fs, parts.store.path(), parts.shard)?;
        let row = found.unwrap_or_else(|| HardState { tree: tree.id(), ..HardState::default() });
        let (durable, tail) = recovered(&tree, &row, &parts.config)?;
        let mut effects = Effects::new();
        let ReplicaParts { store, fs, rows, shard, me, nonce, config } = parts;
        let replica = Replica::recover(me, nonce, config.core.clone(), &durable, true, &mut effects);
        // Serve no history below the applied index: the last transfer may have brought incomplete items, and
        // the previous run may have purged history up to there.
        let (floor, gc_floor) = (row.floor.max(row.applied.op), row.gc_floor);
        let mut floors = GcWatermarks::of_tree(floor);
        floors.applied_durable(row.applied.op, row.applied.time);
        let mut shard_replica = ShardReplica {
            store,
            fs,
            rows,
            shard,
            tree,
            config,
            replica,
            row,
            records: Records::default(),
            waiting: VecDeque::new(),
            tail,
            recent: EntryCache::default(),
            large_items: LargeItems::default(),
            clears: BTreeSet::new(),
            last_write: 0,
            clients: BTreeMap::new(),
            watchers: Vec::new(),
            proposing: None,
            refused: None,
            draft: None,
            wants_bytes: false,
            sources: Sources::default(),
            receiver: Receiver::default(),
            repeats: Vec::new(),
            repeating: false,
            floors,
            pause: Pause::default(),
            without_tombstones: gc_floor,
            lazy_since: None,
            halted: None,
            again: VecDeque::new(),
            effects: Effects::new(),
        };
        for effect in effects.drain() {
            shard_replica.execute_effects(now, effect, &Attachment::Nothing, out);
        }
        shard_replica.feed(now, Input::GcWatermarks { floor, gc_floor }, Attachment::Nothing, out);
        shard_replica.start_jobs(out);
        Ok(shard_replica)
    }

    /// Creates the first replica of a shard that this store wrote in standalone mode, treating all its data
    /// as committed. Returns the op id up to which everything is committed, or `None` if a replica already
    /// exists or the shard was never written.
    ///
    /// The replica's state is added to `batch`, which must be durable before the replica is opened. `epoch`
    /// must be an epoch that this store started, above all op ids in the shard. `time_ms` must not be earlier
    /// than any time that a client has seen. Call this only on the store that is the shard's sole member,
    /// because the new replica knows nothing of data in other stores.
    ///
    /// # Errors
    /// Fails if the shard's stored state cannot be read.
    pub fn convert(
        parts: &ReplicaParts,
        epoch: Epoch,
        time_ms: u64,
        batch: &mut Batch,
    ) -> Result<Option<OpId>> {
        let Some(tree) = parts.store.find_tree(&tree_name(parts.shard)) else { return Ok(None) };
        if parts.rows.read(parts.shard)?.is_some() {
            return Ok(None);
        }
        let op = OpId::new(epoch, 0);
        let row = HardState {
            promise: Promise { epoch, manager: parts.me, nonce: parts.nonce },
            epoch,
            basis_end: op,
            applied: Applied { op, time: time_ms, ..Applied::default() },
            tree: tree.id(),
            // Data written in standalone mode has no notes, and its tombstones were purged while no other
            // replica needed them.
            floor: op,
            gc_floor: op,
            ..HardState::default()
        };
        parts.rows.put(batch, parts.shard, &row);
        Ok(Some(op))
    }
}

/// Returns the tree that holds the replica's data, after making sure that it has the shard's name. The
/// shard's other trees are incomplete or obsolete and are dropped.
pub(super) fn own_tree(parts: &ReplicaParts, row: Option<&HardState>) -> Result<Tree> {
    let (store, base) = (&parts.store, tree_name(parts.shard));
    let made = format!("{base}{MADE}");
    let others: Vec<Arc<str>> =
        store.tree_names().into_iter().filter(|name| name.starts_with(&made)).collect();
    if let Some(row) = row {
        let is_own = |tree: &Tree| tree.id() == row.tree;
        if !store.find_tree(&base).is_some_and(|tree| is_own(&tree)) {
            let own = others.iter().find(|name| store.find_tree(name).is_some_and(|tree| is_own(&tree)));
            let lost =
                || Error::Storage(format!("the tree {} of {base} is not there: restore the store", row.tree));
            let own = own.ok_or_else(lost)?;
            store.tree(&base, TreeSettings::with_history())?;
            store.swap_trees(&base, own)?;
        }
    }
    let names: Vec<&str> = others.iter().map(AsRef::as_ref).collect();
    store.drop_trees(&names)?;
    Ok(store.tree(&base, TreeSettings::with_history())?)
}

type Tail = BTreeMap<OpId, Bytes>;

/// Returns the core's durable state and the notes of the tail.
fn recovered(tree: &Tree, row: &HardState, config: &ReplicaConfig) -> Result<(Durable, Tail)> {
    let (mut durable, mut tail) = (row.durable(), Tail::new());
    if !config.holds(ReplicaRule::TailFromNotes) {
        return Ok((durable, tail));
    }
    for (version, bytes) in tree.notes(row.applied.op.version() + 1..)? {
        let op = OpId::from_version(version);
        let note = log_entry::decode(op, &bytes).map_err(|expected| {
            Error::Storage(format!(
                "the note of {op} in {} lacks {expected}: {}",
                tree.name(),
                bytes.escape_ascii()
            ))
        })?;
        if note.origin == Origin::Own {
            durable.tail.insert(op, note.item);
            tail.insert(op, bytes);
        }
    }
    Ok((durable, tail))
}
