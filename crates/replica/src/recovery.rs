//! Opens a replica from its stored state, or creates the first one of a group that was written in
//! standalone mode.

use crate::attachment::Attachment;
use crate::config::ReplicaConfig;
use crate::entry_cache::EntryCache;
use crate::gc_watermarks::GcWatermarks;
use crate::group::{Group, Trees};
use crate::hard_state::{HardState, HardStates};
use crate::large_items::LargeItems;
use crate::log_entry::{self, Origin};
use crate::outbox::Outbox;
use crate::pause::Pause;
use crate::pending_records::Records;
use crate::replica::ShardReplica;
use crate::seal::Seal;
use crate::transfer::{BUILD_SEPARATOR, OutgoingTransfers, Receiver, clean_up};
use bytes::Bytes;
use kvorum_catalog::keys::tree_name;
use kvorum_catalog::{Error, Result, ShardId, has_test_mutation};
use kvorum_engine::fs::Fs;
use kvorum_engine::{Batch, Store, Tree, TreeId, TreeSettings};
use kvorum_sync::{Durable, Effects, Epoch, Input, Moment, OpId, Replica, StoreId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// The resources and settings needed to open a replica.
#[derive(Clone)]
pub struct ReplicaParts {
    /// The storage engine instance that holds the replica's data.
    pub store: Store,
    /// The store's file system.
    pub fs: Arc<dyn Fs>,
    /// The states of all replicas in this store.
    pub rows: HardStates,
    /// The replica's group.
    pub group: Group,
    /// The store's id.
    pub me: StoreId,
    /// The boot nonce: a random number that identifies this run of the process.
    pub nonce: u64,
    /// The replica's limits and timeouts.
    pub config: ReplicaConfig,
}

impl ReplicaParts {
    /// Returns the stored state of the replica, if there is one.
    pub(super) fn stored_state(&self) -> Result<Option<HardState>> {
        let first = self.group.shards.first;
        match self.rows.read(first)? {
            Some(row) if row.group(first) != self.group => Err(Error::Storage(format!(
                "the stored replica of {} belongs to another group than that of the shards {}",
                tree_name(first),
                self.group.shards
            ))),
            found => Ok(found),
        }
    }
}

impl ShardReplica {
    /// Opens the replica from its state in the store, or as an empty replica if there is none. Blocks.
    ///
    /// # Errors
    /// Fails if the stored state cannot be read or the store rejects an operation.
    pub fn open(parts: ReplicaParts, now: Moment, out: &mut Outbox) -> Result<ShardReplica> {
        let found = parts.stored_state()?;
        let trees = open_trees_and_drop_others(&parts, found.as_ref())?;
        // Remove the files that earlier transfers have left.
        clean_up(&*parts.fs, parts.store.path(), parts.group.shards)?;

        let origin = parts.group.origin;
        let row = found.unwrap_or_else(|| HardState { trees: trees.ids(), origin, ..HardState::default() });
        let (durable, tail) = recover_log(trees.log(), &row)?;

        let mut effects = Effects::new();
        let ReplicaParts { store, fs, rows, group, me, nonce, config } = parts;
        // Pass `intact = true`: whatever the durability class, the replication state machine is notified that
        // a record is durable only after the write-ahead log has been synced, so no such record can have been
        // lost.
        let replica = Replica::recover(me, nonce, config.core.clone(), &durable, true, &mut effects);

        // Serve no history below the applied index: the last transfer may have brought incomplete items, and
        // the previous run may have purged history up to there.
        let floor = row.floor.max(row.applied.op);
        let gc_floor = row.gc_floor;
        let mut floors = GcWatermarks::of_tree(floor);
        floors.applied_durable(row.applied.op, row.applied.time);

        let recent = EntryCache::new(config.cached_bytes.clone());
        let mut shard_replica = ShardReplica {
            store,
            fs,
            rows,
            group,
            trees,
            config,
            replica,
            row,
            records: Records::default(),
            queued_records: VecDeque::new(),
            tail,
            recent,
            large_items: LargeItems::default(),
            clears: BTreeSet::new(),
            last_write: 0,
            clients: BTreeMap::new(),
            watchers: Vec::new(),
            proposing: None,
            refused: None,
            draft: None,
            wants_bytes: false,
            used_reserve_bytes: 0,
            issuer: Arc::default(),
            sources: OutgoingTransfers::default(),
            receiver: Receiver::default(),
            repeats: Vec::new(),
            repeating: false,
            floors,
            pause: Pause::default(),
            seal: Seal::default(),
            transactions: None,
            history: None,
            without_tombstones: gc_floor,
            lazy_since: None,
            awaited_learners: None,
            is_group_full: false,
            halted: None,
            queued_inputs: VecDeque::new(),
            effects: Effects::new(),
        };

        for effect in effects.drain() {
            shard_replica.execute_effect(now, effect, &Attachment::Nothing, out);
        }
        shard_replica.feed(now, Input::GcWatermarks { floor, gc_floor }, Attachment::Nothing, out);
        shard_replica.start_jobs(out);
        Ok(shard_replica)
    }

    /// Creates the first replica of a group that this store wrote in standalone mode, treating all its data
    /// as committed. Returns the op id up to which everything is committed, or `None` if a replica already
    /// exists or the group was never written.
    ///
    /// The replica's state is added to `batch`, which must be durable before the replica is opened. `epoch`
    /// must be an epoch that this store started, above all op ids in the group. `time_ms` must not be earlier
    /// than any time that a client has seen. Call this only on the store that is the group's sole member,
    /// because the new replica knows nothing of data in other stores.
    ///
    /// # Errors
    /// Fails if the group's stored state cannot be read.
    pub fn convert(
        parts: &ReplicaParts,
        epoch: Epoch,
        time_ms: u64,
        batch: &mut Batch,
    ) -> Result<Option<OpId>> {
        let Group { shards, origin } = parts.group;
        let tree_of = |shard| parts.store.find_tree(&tree_name(shard)).map(|tree| tree.id());
        let Some(trees) = shards.iter().map(tree_of).collect() else { return Ok(None) };

        let stored = parts.rows.read_all(shards.first.namespace)?;
        if stored.iter().any(|(group, _)| group.shards.overlaps(shards)) {
            return Ok(None);
        }

        let row = HardState {
            trees,
            origin,
            ..HardState::of_committed_data(epoch, parts.me, parts.nonce, time_ms)
        };
        parts.rows.put(batch, shards.first, &row);
        Ok(Some(row.applied.op))
    }
}

/// Returns the trees that hold the replica's data, after making sure that each has the name of its shard. The
/// shards' other trees, whose names have a suffix, are incomplete or obsolete and are dropped. `row` is the replica's
/// stored state, which names its trees by id. Without it, the trees with the shards' names are used or created.
pub(super) fn open_trees_and_drop_others(parts: &ReplicaParts, row: Option<&HardState>) -> Result<Trees> {
    let (store, shards) = (&parts.store, parts.group.shards);
    let names: Vec<String> = shards.iter().map(tree_name).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();

    let others_of = |name: &&str| store.tree_names_with(&format!("{name}{BUILD_SEPARATOR}"));
    let others: Vec<Arc<str>> = names.iter().flat_map(others_of).collect();
    let stored_ids = row.iter().flat_map(|row| &row.trees);
    for (shard, tree_id) in shards.iter().zip(stored_ids) {
        name_tree(store, shard, *tree_id, &others)?;
    }

    // Dropping trees waits for a running flush.
    if !others.is_empty() {
        store.drop_trees(&others.iter().map(AsRef::as_ref).collect::<Vec<_>>())?;
    }
    Ok(Trees::new(store.trees(&names, TreeSettings::with_history())?)?)
}

/// Gives the name of `shard` to the tree `tree_id`, which has that name already or is among `others`.
fn name_tree(store: &Store, shard: ShardId, tree_id: TreeId, others: &[Arc<str>]) -> Result<()> {
    let base = tree_name(shard);
    let has_id = |name: &str| store.find_tree(name).is_some_and(|tree| tree.id() == tree_id);
    if has_id(&base) {
        return Ok(());
    }

    let missing = || Error::Storage(format!("the tree {tree_id} of {base} is missing: restore the store"));
    let name = others.iter().find(|name| has_id(name)).ok_or_else(missing)?;
    // The swap needs a tree under each name, so create the one with the shard's name if it is missing.
    store.tree(&base, TreeSettings::with_history())?;
    store.swap_trees(&base, name)?;
    Ok(())
}

type Tail = BTreeMap<OpId, Bytes>;

/// Returns the durable state of the replication state machine, and the encoded log entries of the items above the
/// applied index. The entries are stored as notes of `tree`. Those that came with a catch-up transfer are not part
/// of the replica's own log, and are left out.
fn recover_log(tree: &Tree, row: &HardState) -> Result<(Durable, Tail)> {
    let mut durable = row.durable();
    let mut tail = Tail::new();
    if has_test_mutation!("tail-forgotten-at-open") {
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
