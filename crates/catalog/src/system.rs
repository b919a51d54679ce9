//! The store's own metadata: epoch, store id, time bounds and the namespace table. It lives in the `sys`
//! tree, is versioned by a separate counter, and is written in the same batch as the data it describes.

use crate::error::{Error, Result};
use crate::functions::Libraries;
use crate::keys::{CONTROL_TREE, HINTS_TREE, SYSTEM_TREE};
use crate::namespace::{self, Mode};
use crate::namespace_row::Row;
use crate::op_id::EPOCH_MAX;
use crate::settings::NamespaceSettings;
use crate::shard_id::ShardId;
use crate::users::Users;
use crate::version;
use bytes::Bytes;
use kvorum_engine::{Attributes, Batch, Direction, Durability, Store, Tree, TreeSettings, View};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

const STORE_ID: &[u8] = b"store";
const EPOCH: &[u8] = b"epoch";
const TIME: &[u8] = b"time";
const STAMP_BOUND: &[u8] = b"stamp-bound";
const NAMESPACE: &[u8] = b"namespace/";
/// The prefix for the replica states of strong shards, `shard/{namespace}/{index}`. A state is read when its
/// replica is opened.
const SHARD: &[u8] = b"shard/";
/// The key of a marker that is written once the store's shards are replicated.
const REPLICATED: &[u8] = b"grouped";
/// The prefix for the persistent state of the replicas of available namespaces.
const AVAILABLE: &[u8] = b"available/";
/// The key of the tracked state of the machine's clocks. It has a prefix that release 0.1.0 skips, so that
/// it can still open the store.
const CLOCK: &[u8] = b"available/.clock";
/// The system tree's key for the Lua function libraries. Release 0.1.0 skips keys with its prefix, so it
/// can still open the store.
const FUNCTIONS: &[u8] = b"available/.functions";
/// The key of the record of the credentials in the node's settings. Releases up to 0.4.0 skip it.
const CREDENTIALS: &[u8] = b"available/.credentials";

/// The key of the ACL users. Releases without user support refuse to open a store with this key; otherwise
/// they would give every client all permissions.
const USERS: &[u8] = b"users";

/// The key of a marker that is written once a numbered database has been recreated under a new id. Releases
/// that do not support recreated databases refuse to open a store with this key; otherwise they would mistake
/// the database for another one.
const DATABASES: &[u8] = b"databases";

/// The key of the cluster version, which is written only once it is above [`version::OLDEST`]. Releases that
/// know no versions refuse to open a store with this key.
const VERSION: &[u8] = b"version";

/// The key of the newest cluster version of the build that created the store. Its prefix makes earlier
/// releases skip it, because the store may join a cluster that has not been upgraded.
const CREATED_AT: &[u8] = b"available/.created-at";

/// The `sys` tree, which holds the store's own metadata.
pub struct System {
    tree: Tree,
    state: Mutex<State>,
}

struct State {
    /// The version of the last entry written to the system tree.
    version: u64,
    epoch: u64,
    /// The highest namespace id ever assigned.
    namespace: u16,
}

/// The metadata found in the store when it was opened.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Found {
    /// The id assigned to the store when it was created.
    pub store_id: Option<[u8; 16]>,
    /// The epoch that the previous run of the node's process recorded last.
    pub epoch: u64,
    /// The last time at which a client learned that something had expired, in Unix milliseconds. The clock
    /// that produced it may have been wrong.
    pub time_ms: u64,
    /// The encoded history of the wall clock's steps, as persisted before the last restart.
    pub clock: Option<Bytes>,
    /// An upper bound on all hybrid timestamps, in milliseconds since 2020.
    pub stamp_bound: u64,
    /// Rows of the namespaces, by id.
    pub namespaces: BTreeMap<u16, Row>,
    /// The function libraries.
    pub functions: Libraries,
    /// The users.
    pub users: Users,
    /// The recorded cluster version, or 0 if there is none.
    pub version: u16,
    /// The newest cluster version of the build that created the store, or 0 if that build had no versions.
    pub created_at: u16,
}

impl System {
    /// Opens the system tree and reads the metadata, which is empty for a new store. The counters for entry versions
    /// and namespace ids resume from the highest values in the tree.
    pub fn open(store: &Store) -> Result<(System, Found)> {
        let tree = store.tree(SYSTEM_TREE, TreeSettings::with_history())?;
        let mut found = Found::default();
        let mut version = 0;
        for entry in tree.range(.., &View::newest(), Direction::Forward)? {
            let (key, entry) = entry?;
            version = version.max(entry.version);
            found.add_entry(&key, &entry.value)?;
        }

        let state = Mutex::new(State {
            version,
            epoch: found.epoch,
            namespace: found.namespaces.keys().last().copied().unwrap_or(0),
        });
        Ok((System { tree, state }, found))
    }

    /// Durably begins a new epoch, whose op ids are above those of all earlier runs of the node's process.
    /// Must be called before anything else is written. Also adds the built-in namespaces; `database_shards`
    /// is the shard count for the numbered databases of a new store.
    ///
    /// `id` becomes the id of a new store, and `entity` is the name of the built-in available namespace.
    /// `found` is updated with the rows that are written. Returns the new epoch.
    pub fn begin(
        &self,
        store: &Store,
        found: &mut Found,
        id: [u8; 16],
        entity: &str,
        database_shards: Option<u16>,
    ) -> Result<u64> {
        let mut batch = Batch::new();
        if found.store_id.is_none() {
            self.put(&mut batch, STORE_ID, &id);
            self.put(&mut batch, CREATED_AT, &version::NEWEST.to_le_bytes());
            found.created_at = version::NEWEST;
            if let Some(shards) = database_shards {
                found.namespaces = new_databases(shards);
                for (id, row) in &found.namespaces {
                    self.put_namespace(&mut batch, *id, row);
                }
            }
        }

        let recreated: Vec<u16> = recreated_databases(&found.namespaces).collect();
        for namespace in namespace::built_in() {
            // A recreated database has a new id, so its built-in id is recorded as dropped.
            if namespace.number().is_some_and(|number| recreated.contains(&number)) {
                if found.namespaces.get(&namespace.id()) != Some(&Row::Dropped) {
                    self.put_namespace(&mut batch, namespace.id(), &Row::Dropped);
                    found.namespaces.insert(namespace.id(), Row::Dropped);
                }
                continue;
            }

            // Write a row only if it is missing or has another name. A renamed namespace retains its settings.
            let name = namespace::built_in_name(namespace, entity);
            let row = match found.namespaces.get(&namespace.id()) {
                Some(Row::Kept { name: known, .. }) if *known == name => continue,
                Some(Row::Kept { settings, .. }) => Row::kept(name, settings.clone()),
                _ => Row::kept(name, NamespaceSettings::new(namespace.mode())),
            };
            self.put_namespace(&mut batch, namespace.id(), &row);
            found.namespaces.insert(namespace.id(), row);
        }

        let epoch = self.next_epoch(&mut batch)?;
        // The reserve lets a node start on a full disk.
        store.write_reserved(batch, Durability::Synced)?.wait().map_err(Error::from)?;
        Ok(epoch)
    }

    /// Returns the highest epoch that has been allocated.
    pub fn epoch(&self) -> u64 {
        self.state.lock().epoch
    }

    /// Makes the next epoch exceed `epoch`.
    pub fn skip_epochs_upto(&self, epoch: u64) {
        let mut state = self.state.lock();
        state.epoch = state.epoch.max(epoch.min(EPOCH_MAX));
    }

    /// Allocates the next epoch and adds it to `batch`, which makes it durable together with its first op
    /// ids.
    pub fn next_epoch(&self, batch: &mut Batch) -> Result<u64> {
        let mut state = self.state.lock();
        if state.epoch == EPOCH_MAX {
            return Err(Error::Storage(format!(
                "epoch {EPOCH_MAX} was the last one: export the data to a new store"
            )));
        }

        state.epoch += 1;
        state.version += 1;
        let epoch = state.epoch;
        self.put_at(batch, EPOCH, state.version, &epoch.to_le_bytes());
        Ok(epoch)
    }

    /// Writes the metadata of a store that was populated from other stores: the highest epoch of its op ids,
    /// the bound on its hybrid timestamps, and its namespaces, function libraries and users.
    pub fn describe(
        &self,
        store: &Store,
        epoch: u64,
        stamp_bound: u64,
        namespaces: &BTreeMap<u16, Row>,
        functions: &Libraries,
        users: &Users,
    ) -> Result<()> {
        let mut batch = Batch::new();
        self.put(&mut batch, EPOCH, &epoch.to_le_bytes());
        self.put_stamp_bound(&mut batch, stamp_bound);
        for (id, row) in namespaces {
            self.put_namespace(&mut batch, *id, row);
        }

        if !functions.is_untouched() {
            self.put_functions(&mut batch, functions);
        }
        // Releases without users refuse a store that has this entry, so it is written only if it is needed.
        if !users.is_untouched() {
            self.put_users(&mut batch, users);
        }

        store.write(batch, Durability::Synced)?.wait().map_err(Error::from)
    }

    /// Turns a copy of another store into an independent store, and returns its new epoch.
    ///
    /// The store gets its own id, and an epoch so far ahead that the original will not reach it, so the two
    /// never share an op id. The epoch depends on `id`, which separates the copies of one store.
    /// If the epoch was lost to corruption, half of all epochs are skipped. The
    /// original's cluster state is removed: the new store has made no promises and follows no leader.
    /// `promised_epoch` extracts the promised epoch from a replica's encoded state.
    pub fn make_independent(
        &self,
        store: &Store,
        id: [u8; 16],
        promised_epoch: fn(&Bytes) -> Option<u64>,
    ) -> Result<u64> {
        let mut batch = Batch::new();
        self.put(&mut batch, STORE_ID, &id);
        let promised = self.forget_cluster(&mut batch, promised_epoch)?;

        {
            let mut state = self.state.lock();
            // Advance the epoch by one less than the gap: `next_epoch` adds the final 1, and fails if the epochs
            // are exhausted.
            let known = if state.epoch == 0 { EPOCH_MAX / 2 } else { state.epoch.max(promised) };
            state.epoch = (known + restore_gap(known, id) - 1).min(EPOCH_MAX);
        }

        let epoch = self.next_epoch(&mut batch)?;
        store.write_reserved(batch, Durability::Synced)?.wait().map_err(Error::from)?;

        let trees = store.tree_names();
        let cluster_trees: Vec<&str> = [CONTROL_TREE, HINTS_TREE]
            .into_iter()
            .filter(|name| trees.iter().any(|tree| **tree == **name))
            .collect();
        store.drop_trees(&cluster_trees)?;
        Ok(epoch)
    }

    /// Adds the deletion of the store's cluster state to `batch`. Returns the highest epoch promised by any of its
    /// replicas, which bounds their op ids. `promised_epoch` extracts that epoch from a replica's encoded state.
    fn forget_cluster(&self, batch: &mut Batch, promised_epoch: fn(&Bytes) -> Option<u64>) -> Result<u64> {
        let mut promised = 0;
        for entry in self.tree.range(.., &View::newest(), Direction::Forward)? {
            let (key, entry) = entry?;
            let is_of_cluster = key.starts_with(SHARD) || key.starts_with(AVAILABLE) || key == REPLICATED;
            // Functions and credentials share the prefix `AVAILABLE`, but do not belong to the cluster's
            // state.
            if !entry.is_value() || !is_of_cluster || key == FUNCTIONS || key == CREDENTIALS {
                continue;
            }

            if key.starts_with(SHARD) {
                promised = promised.max(promised_epoch(&entry.value).unwrap_or(0));
            }

            let mut state = self.state.lock();
            state.version += 1;
            batch.delete(&self.tree, &key, state.version, Attributes::default());
        }
        Ok(promised)
    }

    /// Adds the node's current time for key expiry, in Unix milliseconds, to a batch.
    pub fn put_time(&self, batch: &mut Batch, time_ms: u64) {
        self.put(batch, TIME, &time_ms.to_le_bytes());
    }

    /// Adds the tracked state of the machine's clocks to a batch.
    pub fn put_clock(&self, batch: &mut Batch, clock: &[u8]) {
        self.put(batch, CLOCK, clock);
    }

    /// Returns the record of the credentials in the node's settings.
    pub fn credentials(&self) -> Result<Option<Bytes>> {
        let found = self.tree.get(CREDENTIALS, &View::newest())?;
        Ok(found.filter(|found| found.is_value()).map(|found| found.value))
    }

    /// Adds the record of the credentials to a batch.
    pub fn put_credentials(&self, batch: &mut Batch, record: &[u8]) {
        self.put(batch, CREDENTIALS, record);
    }

    /// Adds the function libraries to a batch.
    pub fn put_functions(&self, batch: &mut Batch, functions: &Libraries) {
        self.put(batch, FUNCTIONS, &functions.encode());
    }

    /// Adds the cluster version to a batch. Once that is durable, releases below `version` refuse the store.
    pub fn put_version(&self, batch: &mut Batch, version: u16) {
        if version > version::OLDEST {
            self.put(batch, VERSION, &version.to_le_bytes());
        }
    }

    /// Adds the users to a batch.
    pub fn put_users(&self, batch: &mut Batch, users: &Users) {
        self.put(batch, USERS, &users.encode());
    }

    /// Returns a namespace id that has never been used.
    pub fn next_namespace(&self) -> Result<u16> {
        let next = self.state.lock().namespace.checked_add(1);
        next.ok_or_else(|| {
            Error::Invalid("all namespace ids are used up: export the data to a new store".into())
        })
    }

    /// Adds a namespace's row to a batch, and records its id as used.
    pub fn put_namespace(&self, batch: &mut Batch, id: u16, row: &Row) {
        let key = [NAMESPACE, id.to_string().as_bytes()].concat();
        self.put(batch, &key, &row.encode());
        // The marker makes releases that would mistake a recreated database for another one refuse the store.
        if recreated_database_number(id, row).is_some() {
            self.put(batch, DATABASES, &[]);
        }

        let mut state = self.state.lock();
        state.namespace = state.namespace.max(id);
    }

    /// Returns the state of the local replica of a shard, as written by [`System::put_shard`].
    pub fn shard(&self, shard: ShardId) -> Result<Option<Bytes>> {
        let found = self.tree.get(&shard_key(shard), &View::newest())?;
        Ok(found.filter(kvorum_engine::Found::is_value).map(|found| found.value))
    }

    /// Adds the state of the local replica of a shard to a batch. The caller must hold the shard's latch.
    pub fn put_shard(&self, batch: &mut Batch, shard: ShardId, state: &[u8]) {
        self.put(batch, &shard_key(shard), state);
    }

    /// Returns the states of all local replicas in a namespace, each with the first shard of its group.
    pub fn shards(&self, namespace: u16) -> Result<Vec<(ShardId, Bytes)>> {
        let prefix = [SHARD, format!("{namespace}/").as_bytes()].concat();
        let mut states = Vec::new();
        for entry in self.tree.range(&prefix[..].., &View::newest(), Direction::Forward)? {
            let (key, entry) = entry?;
            let Some(index) = key.strip_prefix(&prefix[..]) else { break };
            let index = std::str::from_utf8(index).ok().and_then(|index| index.parse().ok());
            if let Some(index) = index
                && entry.is_value()
            {
                states.push((ShardId { namespace, index }, entry.value));
            }
        }

        // The indexes in the keys are decimal text, so the tree does not return them in numeric order.
        states.sort_unstable();
        Ok(states)
    }

    /// Adds the removal of a local replica's state to a batch.
    pub fn delete_shard(&self, batch: &mut Batch, shard: ShardId) {
        let mut state = self.state.lock();
        state.version += 1;
        batch.delete(&self.tree, &shard_key(shard), state.version, Attributes::default());
    }

    /// Returns whether the store's shards are replicated, or any of them ever was. Such a store can no longer
    /// be served in standalone mode.
    pub fn is_replicated(&self) -> Result<bool> {
        let mark = self.tree.get(REPLICATED, &View::newest())?;
        if mark.is_some_and(|mark| mark.is_value()) {
            return Ok(true);
        }

        // Even without the marker, the state of any replica shows that shards are replicated.
        for entry in self.tree.range(SHARD.., &View::newest(), Direction::Forward)? {
            let (key, entry) = entry?;
            if !key.starts_with(SHARD) {
                break;
            }
            if entry.is_value() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Adds a marker to `batch` which records that the store's shards are replicated from now on.
    pub fn put_replicated(&self, batch: &mut Batch) {
        self.put(batch, REPLICATED, &[]);
    }

    /// Returns the named metadata row of available (leaderless) replication, as written by
    /// [`System::put_available`].
    pub fn available(&self, row: &str) -> Result<Option<Bytes>> {
        let found = self.tree.get(&[AVAILABLE, row.as_bytes()].concat(), &View::newest())?;
        Ok(found.filter(kvorum_engine::Found::is_value).map(|found| found.value))
    }

    /// Adds a named metadata row of available (leaderless) replication to a batch.
    pub fn put_available(&self, batch: &mut Batch, row: &str, value: &[u8]) {
        self.put(batch, &[AVAILABLE, row.as_bytes()].concat(), value);
    }

    /// Adds the bound on hybrid timestamps to a batch.
    pub fn put_stamp_bound(&self, batch: &mut Batch, bound: u64) {
        self.put(batch, STAMP_BOUND, &bound.to_le_bytes());
    }

    /// Allows compaction to drop old versions of the metadata, which are never read.
    pub fn forget_history(&self) -> Result<()> {
        // Keep the GC watermark well below the version counter, because a few threads may have allocated a
        // version for a metadata write that they have not submitted yet.
        let version = self.state.lock().version;
        Ok(self.tree.set_floor(version.saturating_sub(WRITERS_MAX))?)
    }

    fn put(&self, batch: &mut Batch, key: &[u8], value: &[u8]) {
        let mut state = self.state.lock();
        state.version += 1;
        self.put_at(batch, key, state.version, value);
    }

    fn put_at(&self, batch: &mut Batch, key: &[u8], version: u64, value: &[u8]) {
        batch.put(&self.tree, key, version, value, Attributes::default());
    }
}

/// Returns the database number if the row describes a recreated database.
fn recreated_database_number(id: u16, row: &Row) -> Option<u16> {
    match row {
        Row::Kept { name, .. } if id >= namespace::BUILT_IN => namespace::database_number(name),
        _ => None,
    }
}

/// Returns the numbers of all recreated databases.
fn recreated_databases(rows: &BTreeMap<u16, Row>) -> impl Iterator<Item = u16> {
    rows.iter().filter_map(|(id, row)| recreated_database_number(*id, row))
}

/// Returns the rows for a new store whose numbered databases have `shards` shards. Release 0.1.0 assumes that
/// the built-in ids have the default shard count, so with any other count the databases get new ids.
fn new_databases(shards: u16) -> BTreeMap<u16, Row> {
    if shards == namespace::SHARDS_DEFAULT {
        return BTreeMap::new();
    }

    let settings = NamespaceSettings { shards, ..NamespaceSettings::new(Mode::Strong) };
    let rows = namespace::numbered().zip(namespace::BUILT_IN..).flat_map(|(built_in, new_id)| {
        [(built_in.id(), Row::Dropped), (new_id, Row::kept(built_in.id().to_string(), settings.clone()))]
    });
    rows.collect()
}

fn shard_key(shard: ShardId) -> Vec<u8> {
    [SHARD, format!("{}/{}", shard.namespace, shard.index).as_bytes()].concat()
}

/// The least epoch gap between a store and one restored from its backup. It exceeds the number of restarts
/// between a backup and a restore.
pub const RESTORE_GAP_MIN: u64 = 1024;

/// A restore chooses among one part in this number of the epochs that are left, but among at least
/// `RESTORE_CHOICES_MIN`.
const RESTORE_SHARE: u64 = 32;
const RESTORE_CHOICES_MIN: u64 = 4096;

/// Returns the number of epochs that a copy of a store at `epoch` skips. Copies cannot know of each other, so
/// each derives it from its random id.
fn restore_gap(epoch: u64, id: [u8; 16]) -> u64 {
    // Count only the lower half, in which versions fit into the signed integers of clients.
    let left = (EPOCH_MAX / 2).saturating_sub(epoch);
    let choices = (left / RESTORE_SHARE).max(RESTORE_CHOICES_MIN);
    RESTORE_GAP_MIN + xxh3_64(&id) % choices
}

/// An upper bound on the number of threads that have allocated a version for a write to the system tree, but
/// have not submitted that write yet.
const WRITERS_MAX: u64 = 65_536;

impl Found {
    /// Decodes an entry of the system tree into the field that it belongs to. Fails on an unknown key or cluster
    /// version, because a later release has then written something that this one must not ignore.
    fn add_entry(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        match key {
            STORE_ID => self.store_id = Some(fixed(key, value)?),
            EPOCH => self.epoch = u64::from_le_bytes(fixed(key, value)?),
            TIME => self.time_ms = u64::from_le_bytes(fixed(key, value)?),
            STAMP_BOUND => self.stamp_bound = u64::from_le_bytes(fixed(key, value)?),
            CREATED_AT => self.created_at = u16::from_le_bytes(fixed(key, value)?),
            VERSION => {
                self.version = u16::from_le_bytes(fixed(key, value)?);
                if self.version > version::NEWEST {
                    return Err(Error::Storage(format!(
                        "the store is at cluster version {}, and this release knows versions up to {}: use a newer release",
                        self.version,
                        version::NEWEST
                    )));
                }
            }
            CLOCK => self.clock = Some(Bytes::copy_from_slice(value)),
            FUNCTIONS => {
                self.functions = Libraries::decode(value).map_err(|wrong| {
                    Error::Storage(format!("invalid function libraries in the tree {SYSTEM_TREE}: {wrong}"))
                })?;
            }
            USERS => {
                self.users = Users::decode(value).map_err(|wrong| {
                    Error::Storage(format!("invalid users in the tree {SYSTEM_TREE}: {wrong}"))
                })?;
            }
            // These markers and replica states are valid, but are not part of `Found`.
            REPLICATED | DATABASES => {}
            _ if key.starts_with(SHARD) || key.starts_with(AVAILABLE) => {}
            _ if key.starts_with(NAMESPACE) => {
                let (id, row) = namespace_row(key, value)?;
                self.namespaces.insert(id, row);
            }
            _ => {
                let key = key.escape_ascii();
                return Err(Error::Storage(format!(
                    "the tree {SYSTEM_TREE} contains the unknown key `{key}`: use a newer release"
                )));
            }
        }
        Ok(())
    }
}

/// Returns the value of the entry `key` as an array, or an error if its length is not `N`.
fn fixed<const N: usize>(key: &[u8], value: &[u8]) -> Result<[u8; N]> {
    value.try_into().map_err(|_| {
        let key = key.escape_ascii();
        let length = value.len();
        Error::Storage(format!(
            "the entry `{key}` of the tree {SYSTEM_TREE} has {length} bytes instead of {N}"
        ))
    })
}

/// Decodes an entry of the namespace table into the namespace's id, which is in the key, and its row.
fn namespace_row(key: &[u8], value: &[u8]) -> Result<(u16, Row)> {
    let lacks_field = |expected: &str| {
        let key = key.escape_ascii();
        let value = value.escape_ascii();
        Error::Storage(format!("the entry `{key}` of the tree {SYSTEM_TREE} lacks {expected}: `{value}`"))
    };

    let id = key.get(NAMESPACE.len()..).and_then(|id| std::str::from_utf8(id).ok()?.parse().ok());
    let id = id.ok_or_else(|| lacks_field("a namespace's id"))?;
    Ok((id, Row::decode(value).map_err(lacks_field)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_epochs_last_for_a_long_chain_of_restores() {
        let after =
            |restores: u128| (0..restores).fold(1, |epoch, id| epoch + restore_gap(epoch, id.to_le_bytes()));
        assert!(after(200) < EPOCH_MAX / 2);
        assert!(after(2500) < EPOCH_MAX);
    }
}
