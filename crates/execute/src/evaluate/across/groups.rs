//! The groups that a batch has locked, and what its evaluation has read from them.

use super::discovery::Discovery;
use super::query::{Query, QueryResult, StoredEntry};
use super::read_ahead::ReadAhead;
use super::task::Deferral;
use crate::base::commit_records::lock_of;
use crate::base::limits::ATOMIC_KEYS_MAX;
use crate::evaluate::script::remote_reads::RemoteReads;
use crate::local_store::LocalStore;
use bytes::Bytes;
use kvorum_catalog::boot_time::now;
use kvorum_catalog::{NamespaceId, ShardId, ShardRange};
use kvorum_commit::{GrantId, Scope};
use kvorum_model::{ErrorReply, Stop, expired_since};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The size at which the entries that were read are dropped, and the memory of an entry besides its content.
const CACHE_BYTES_MAX: usize = 4 << 20;
const ENTRY_BYTES: usize = 128;

/// A group in which the batch holds a lock.
pub struct LockedGroup {
    pub shards: ShardRange,
    pub grant: GrantId,
    pub scope: Scope,
}

/// Why a leader has not answered a query.
pub enum QueryError {
    /// The lock may have been lost, so the batch must be aborted.
    Interrupted,
    /// The command that needs the answer fails with this error.
    Failed(ErrorReply),
}

/// Sends a query about a shard to its leader under a lock, and blocks until it is answered. The grant is zero
/// for the reads of a dry run, and for those of the past.
pub(crate) type Ask<'a> = &'a dyn Fn(GrantId, ShardId, Query) -> Result<QueryResult, QueryError>;
/// Entries by shard and tree key.
pub type Entries = HashMap<(ShardId, Bytes), StoredEntry>;

/// The stored data that a batch may use.
pub(crate) struct Groups<'g> {
    pub(super) local: &'g Arc<LocalStore>,
    /// The groups in ascending order.
    pub(super) locked: &'g [LockedGroup],
    ask: Ask<'g>,
    /// The time of the batch, which is not before that of any group.
    pub(super) now_ms: u64,
    entries: RefCell<Entries>,
    cached_bytes: Cell<usize>,
    read_ahead: RefCell<ReadAhead>,
    /// The reads of the current script.
    pub(super) script_reads: RemoteReads,
    pub(super) discovery: RefCell<Discovery>,
    /// Whether elements were staged, which changes a collection without changing its version.
    pub(super) has_staged: Cell<bool>,
    /// The keys that must stay locked until the batch has ended.
    pub(super) used: RefCell<BTreeMap<ShardId, Scope>>,
    /// The latest expiry time that the batch has treated as past.
    pub(super) expired_ms: Cell<u64>,
    /// Why the current command has stopped.
    pub(super) deferral: Cell<Option<Deferral>>,
    /// The index of a group that has not answered.
    pub(super) lost_group: Cell<Option<usize>>,
}

impl<'g> Groups<'g> {
    /// `entries` are those that came with the locks.
    pub(super) fn new(
        local: &'g Arc<LocalStore>,
        locked: &'g [LockedGroup],
        ask: Ask<'g>,
        now_ms: u64,
        entries: Entries,
    ) -> Groups<'g> {
        Groups {
            local,
            locked,
            ask,
            now_ms,
            entries: entries.into(),
            cached_bytes: Cell::default(),
            read_ahead: RefCell::default(),
            script_reads: RemoteReads::default(),
            discovery: RefCell::default(),
            has_staged: Cell::default(),
            used: RefCell::default(),
            expired_ms: Cell::default(),
            deferral: Cell::default(),
            lost_group: Cell::default(),
        }
    }

    /// Returns the group of a shard with its index, if it is locked.
    pub(super) fn of(&self, shard: ShardId) -> Option<(usize, &LockedGroup)> {
        let index = self.locked.partition_point(|group| group.shards.first <= shard).checked_sub(1)?;
        let group = self.locked.get(index)?;
        group.shards.contains(shard).then_some((index, group))
    }

    /// Returns whether the batch reads the present state. Reads of earlier states hold no locks, which their grant of
    /// zero shows.
    pub(super) fn reads_present(&self) -> bool {
        self.locked.first().is_none_or(|group| group.grant != GrantId::ZERO)
    }

    pub(super) fn is_locked(&self, shard: ShardId, lock: u64) -> bool {
        self.of(shard).is_some_and(|(_, group)| group.scope.contains(lock))
    }

    pub(super) fn is_dry_run(&self) -> bool {
        self.discovery.borrow().is_dry_run()
    }

    /// Stops the evaluation if it has used keys without a lock, before something that such a dry run must not or cannot do.
    pub(super) fn stop_if_dry_run(&self) -> Result<(), Stop> {
        if self.is_dry_run() { Err(Stop::WouldRead) } else { Ok(()) }
    }

    /// Stops the current command, in a way that a script cannot catch.
    pub(super) fn defer(&self, why: Deferral) -> Stop {
        self.deferral.set(Some(why));
        Stop::WouldRead
    }

    /// Records the use of a key, or defers the task if the key is not locked. `lock` is the hash under which the key is
    /// locked. The keys that were used stay locked until the batch ends.
    pub(super) fn use_key(&self, namespace: NamespaceId, shard: ShardId, lock: u64) -> Result<(), Stop> {
        let group = self.of(shard).filter(|(_, group)| group.scope.contains(lock));
        let (_, group) = group.ok_or_else(|| self.defer(Deferral::AllKeys(namespace)))?;

        let mut used = self.used.borrow_mut();
        let keys = used.entry(shard).or_default();
        keys.insert(lock);

        // A script can read any number of keys, but the prepare records that list them must stay small.
        let keys_max = 16 * ATOMIC_KEYS_MAX / usize::from(namespace.shards());
        if group.scope == Scope::All && matches!(keys, Scope::Keys(all) if all.len() > keys_max) {
            *keys = Scope::All;
        }
        Ok(())
    }

    /// Defers the task unless all keys of a namespace are locked.
    fn check_all_locked(&self, namespace: NamespaceId) -> Result<(), Stop> {
        let is_locked = |shard| self.of(shard).is_some_and(|(_, group)| group.scope == Scope::All);
        if ShardId::all_of(namespace).all(is_locked) {
            Ok(())
        } else {
            Err(self.defer(Deferral::AllKeys(namespace)))
        }
    }

    /// Like [`Groups::use_key`], for all keys of a namespace.
    pub(super) fn use_all(&self, namespace: NamespaceId) -> Result<(), Stop> {
        self.check_all_locked(namespace)?;
        self.used.borrow_mut().extend(ShardId::all_of(namespace).map(|shard| (shard, Scope::All)));
        Ok(())
    }

    /// Returns whether `expires_at` has passed, and if so records that the batch relies on it.
    pub(super) fn is_expired(&self, expires_at: Option<u64>) -> bool {
        let Some(expired_ms) = expired_since(expires_at, self.now_ms) else { return false };
        self.expired_ms.update(|last| last.max(expired_ms));
        true
    }

    /// Like [`Groups::is_expired`], for a key of a namespace that may hold expiry.
    pub(super) fn is_expired_in(&self, namespace: NamespaceId, expires_at: Option<u64>) -> bool {
        self.is_expired(
            expires_at
                .filter(|time_ms| *time_ms < self.local.namespaces.expiry_time(namespace.id(), self.now_ms)),
        )
    }

    /// Sends a query to a shard's leader and waits for the answer. The read and its waiting time are recorded in
    /// `script_reads`, from which the limits of the current script are computed.
    fn timed_ask(&self, grant: GrantId, shard: ShardId, query: Query) -> Result<QueryResult, QueryError> {
        // As in one group, storing the result of a long command does not count against a script.
        if matches!(query, Query::Stage { .. }) {
            return (self.ask)(grant, shard, query);
        }

        self.script_reads.note_sent((shard, &query));
        let begun = now();
        let result = (self.ask)(grant, shard, query);
        self.script_reads.note_wait(now().micros_since(begun));
        result
    }

    /// Sends a query about keys that the batch has used. If the group's lock may have been lost, it records that in
    /// `lost_group` and stops the evaluation with `Stop::WouldRead`.
    pub(super) fn query(&self, shard: ShardId, query: Query) -> Result<QueryResult, Stop> {
        let (index, group) = self.of(shard).ok_or_else(unexpected)?;
        if self.lost_group.get().is_some() {
            return Err(Stop::WouldRead);
        }

        self.timed_ask(group.grant, shard, query).map_err(|error| match error {
            QueryError::Failed(error) => Stop::Error(error),
            QueryError::Interrupted => {
                self.lost_group.set(Some(index));
                Stop::WouldRead
            }
        })
    }

    /// Returns the entry of the idempotency record under `place`, a shard and a tree key, and keeps it locked until the
    /// batch ends. Defers the task if it is not locked.
    pub(super) fn locked_entry(
        &self,
        namespace: NamespaceId,
        place: (ShardId, Bytes),
        with_value: bool,
    ) -> Result<StoredEntry, Stop> {
        let (shard, tree_key) = &place;
        self.use_key(namespace, *shard, lock_of(tree_key))?;
        self.entry(place, with_value)
    }

    /// Returns the entry under a tree key that the batch's locks cover, from the batch's cache or else from the leader.
    pub(super) fn entry(&self, place: (ShardId, Bytes), with_value: bool) -> Result<StoredEntry, Stop> {
        if let Some(entry) = self.cached(&place, with_value) {
            return Ok(entry);
        }

        let (shard, tree_key) = &place;
        match self.query(*shard, Query::Entry { key: tree_key.clone(), with_value })? {
            QueryResult::Entry { entry } => Ok(self.cache(place, entry)),
            _ => Err(unexpected()),
        }
    }

    /// Returns the entry of a user key, which is only a guess unless the key is locked. After many cache misses, it also
    /// asks the leader for the following keys, and caches them. A key without a lock is read under the grant zero, and
    /// the command then runs again with that key locked.
    pub(super) fn user_entry(&self, place: (ShardId, Bytes), with_value: bool) -> Result<StoredEntry, Stop> {
        if let Some(entry) = self.cached(&place, with_value) {
            let (_, tree_key) = &place;
            self.read_ahead.borrow_mut().note_hit(lock_of(tree_key));
            return Ok(entry);
        }

        let (shard, key) = place.clone();
        let is_locked = self.is_locked(shard, lock_of(&key));
        let should_read_ahead = self.read_ahead.borrow_mut().note_miss();
        let query = if should_read_ahead && self.reads_present() {
            Query::Entries { key, with_value }
        } else {
            Query::Entry { key, with_value }
        };

        let result = if is_locked {
            self.query(shard, query)?
        } else {
            // The next run finds out what is wrong with the group, when it asks for the lock.
            self.timed_ask(GrantId::ZERO, shard, query).map_err(|_| Stop::WouldRead)?
        };
        let (entry, following) = match result {
            QueryResult::Entry { entry } => (entry, Vec::new()),
            QueryResult::Entries { entry, following } => (entry, following),
            _ => return Err(unexpected()),
        };

        // A guess must never be taken for the value of a locked key.
        for (key, entry) in following {
            if is_locked == self.is_locked(shard, lock_of(&key)) {
                self.read_ahead.borrow_mut().unused.insert(lock_of(&key));
                self.cache((shard, key), entry);
            }
        }
        Ok(self.cache(place, entry))
    }

    /// Returns a cached entry, unless its value is wanted and was not read.
    fn cached(&self, place: &(ShardId, Bytes), with_value: bool) -> Option<StoredEntry> {
        self.entries
            .borrow()
            .get(place)
            .filter(|entry| !with_value || !entry.exists || entry.value.is_some())
            .cloned()
    }

    /// Caches an entry and returns it. A full cache is emptied first.
    fn cache(&self, place: (ShardId, Bytes), entry: StoredEntry) -> StoredEntry {
        if self.cached_bytes.get() > CACHE_BYTES_MAX {
            self.forget_entries();
        }

        let (_, tree_key) = &place;
        let entry_bytes = ENTRY_BYTES + tree_key.len() + entry.value.as_ref().map_or(0, Bytes::len);
        self.cached_bytes.update(|bytes| bytes + entry_bytes);
        self.entries.borrow_mut().insert(place, entry.clone());
        entry
    }

    pub(super) fn forget_entries(&self) {
        self.entries.take();
        self.read_ahead.borrow_mut().unused.clear();
        self.cached_bytes.take();
    }
}

/// Returns the error for an answer that does not match its query.
pub(super) fn unexpected() -> Stop {
    ErrorReply::new("ERR the nodes of this cluster do not agree on the request type").into()
}
