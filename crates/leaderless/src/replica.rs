//! A node's local replica of an available namespace. The highest version wins, so writes may arrive in any
//! order, more than once, and from any node.

mod copies;
mod coverage;
mod listing;
mod reading;
mod restamp;
mod siblings;

pub use listing::KEYS_MAX;
pub(super) use restamp::VersionShift;

use super::mutations::{Mutation, has_test_mutation};
use super::roster::Roster;
use super::wire::{KeyVersion, ReplicaRequest, ReplicaResponse, ReplicaStatus, WriteReason};
use super::{Entry, Placement};
use bytes::Bytes;
use coverage::{CountedRequest, Coverage};
pub(super) use coverage::{Sources, StartState};
use hashbrown::HashMap;
use kvorum_catalog::keys::{KeyKind, USER_KEYS_END, sibling_key, user_key, with_user_key};
use kvorum_catalog::{Error, NamespaceId, ShardId};
use kvorum_engine::{
    Attributes, Batch, Cached, Direction, Durability, Found, FoundKind, FoundVersion, Sequence, Store, Tree,
    View,
};
use kvorum_model::slot;
use kvorum_sync::StoreId;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::*};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The durability class that writes are submitted with. The caller then waits for the class that the
/// namespace or the client requires.
const SUBMIT_DURABILITY: Durability = Durability::Written;

/// The maximum number of keys in one page of a shard's key listing, as used by anti-entropy.
pub(super) const LISTED_MAX: usize = 512;

/// The size in bytes beyond which no further entry is added to a response.
const FETCHED_BYTES: usize = 1 << 20;

/// The bit of an entry's tag byte that marks a shadow: the record that a node which should not store the
/// entry has removed its older copy. The other bits hold the replication factor. A shadow is not a copy and
/// is excluded from digests.
const SHADOW: u8 = 0x80;

/// The reason why a replica refused a request. The request was definitely not executed.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum Refusal {
    /// The replica is being rebuilt, because it lacks entries or may have missed deletions. It accepts writes
    /// but serves no reads.
    #[error("this replica is still being rebuilt")]
    Rebuilding,
    /// The caller's set of nodes differs from the one that this replica uses.
    #[error("this replica uses a different placement")]
    PlacementMismatch,
    /// The coordinator's clock is too far ahead.
    #[error("the clock of the node that issued version {version} is too far ahead of this node's")]
    Ahead {
        /// The rejected version.
        version: u64,
    },
    /// The namespace has no such shard.
    #[error("there is no shard {0} here")]
    NoShard(u16),
    /// The store returned an error.
    #[error(transparent)]
    Storage(#[from] Error),
}

impl From<kvorum_engine::Error> for Refusal {
    fn from(error: kvorum_engine::Error) -> Refusal {
        Refusal::Storage(error.into())
    }
}

/// The entries that a comparison of replicas covers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// All values, and the tombstones that this replica may not purge yet.
    Unpurged,
    /// The values that have not expired at this Unix time in milliseconds.
    LiveAt(u64),
}

/// The cached digests of a shard's keys and versions, by hash slot and by the entries' replication factor.
#[derive(Default)]
struct Digests {
    /// The number of changes to the shard, the version up to which tombstones may be purged, and the scope with which
    /// the digests were computed. The digests are outdated once one of them differs.
    at: Option<(u64, u64, Scope)>,
    sums: HashMap<(u16, u8), u64>,
}

/// A node's local replica of an available namespace.
pub(crate) struct LeaderlessReplica {
    me: StoreId,
    namespace: NamespaceId,
    store: Store,
    trees: Vec<Tree>,
    changes: Vec<AtomicU64>,
    digests: Vec<Mutex<Digests>>,
    copies_sample: Mutex<copies::CopiesSample>,
    /// Tombstones up to this version may have been purged.
    tombstone_floor: AtomicU64,
    /// The fingerprint of the set of nodes that this replica uses, once it is set. Requests hold the read
    /// lock while they run, so no request under the old set is still running after a change, and anti-entropy
    /// misses no write.
    placement_fingerprint: RwLock<Option<u64>>,
    coverage: Coverage,
    keeps_siblings: AtomicBool,
    /// Whether the trees may have records of siblings, even if the namespace no longer keeps any.
    may_have_siblings: AtomicBool,
    /// Versions above this one were issued by a clock that was wrongly ahead, so any new write replaces them.
    wrong_above: AtomicU64,
    /// See [`LeaderlessReplica::take_highest_written`].
    highest_written: AtomicU64,
    stripes: Vec<Mutex<()>>,
}

impl LeaderlessReplica {
    /// Creates a replica over the namespace's trees, one for each shard.
    pub(crate) fn new(
        me: StoreId,
        namespace: NamespaceId,
        store: Store,
        trees: Vec<Tree>,
    ) -> LeaderlessReplica {
        let changes = trees.iter().map(|_| AtomicU64::new(0)).collect();
        let digests = trees.iter().map(|_| Mutex::default()).collect();
        // Restore the version up to which tombstones may have been purged, because those purged before a
        // restart stay purged.
        let purged_upto = trees.iter().map(Tree::tombstone_floor).max().unwrap_or(0);
        let tombstone_floor = AtomicU64::new(purged_upto);
        let coverage = Coverage::default();
        let placement_fingerprint = RwLock::new(None);
        let keeps_siblings = AtomicBool::new(false);
        let has_siblings = trees.iter().any(|tree| tree.entries_with(KeyKind::Sibling as u8) > 0);
        let stripes = (0..siblings::STRIPES).map(|_| Mutex::default()).collect();

        LeaderlessReplica {
            me,
            namespace,
            store,
            trees,
            changes,
            digests,
            copies_sample: Mutex::default(),
            tombstone_floor,
            placement_fingerprint,
            coverage,
            keeps_siblings,
            may_have_siblings: AtomicBool::new(has_siblings),
            wrong_above: AtomicU64::new(u64::MAX),
            highest_written: AtomicU64::new(0),
            stripes,
        }
    }

    /// Returns the store id that identifies this node.
    pub(crate) fn store_id(&self) -> StoreId {
        self.me
    }

    /// The namespace's id.
    pub(crate) fn namespace(&self) -> u16 {
        self.namespace.id()
    }

    /// The number of shards in the namespace.
    pub(crate) fn shards(&self) -> u16 {
        self.namespace.shards()
    }

    /// Switches to the set of nodes in `placement`. An incomplete replica must be rebuilt from all `sources`.
    /// `before` holds the nodes that the cluster had when the replica was last complete.
    pub(super) fn set_placement(
        &self,
        placement: &Placement,
        start_state: StartState,
        sources: &Sources,
        before: Roster,
    ) {
        let mut placement_fingerprint = self.placement_fingerprint.write();
        self.coverage.begin(start_state, sources, before);
        self.coverage.add_roster(placement.roster());
        *placement_fingerprint = Some(placement.fingerprint());
    }

    /// Returns whether `placement` is the set of nodes that this replica currently uses.
    pub(super) fn has_placement(&self, placement: &Placement) -> bool {
        *self.placement_fingerprint.read() == Some(placement.fingerprint())
    }

    /// Like [`LeaderlessReplica::has_placement`], but returns `false` instead of waiting for a change of the
    /// placement, which itself waits for requests that read from disk.
    pub(super) fn is_known_to_have_placement(&self, placement: &Placement) -> bool {
        self.placement_fingerprint.try_read().is_some_and(|own| *own == Some(placement.fingerprint()))
    }

    /// Marks the replica as stale after its lease has expired. It may have entries that were deleted
    /// meanwhile, until it is rebuilt from all `sources`. `placement` is the current placement.
    pub(super) fn mark_stale(&self, placement: &Placement, sources: &Sources) {
        // The write lock waits for running requests to finish.
        let placement_fingerprint = self.placement_fingerprint.write();
        let is_current = *placement_fingerprint == Some(placement.fingerprint());
        let roster = if is_current { placement.roster().clone() } else { Roster::default() };
        self.coverage.mark_stale(sources, roster);
    }

    /// Returns whether the replica may have entries that were deleted while it was isolated.
    pub(crate) fn is_stale(&self) -> bool {
        self.coverage.is_stale()
    }

    /// Records that node `store` uses the same set of nodes as this replica, and whether its own replica has
    /// all of its entries.
    pub(super) fn set_aware(&self, store: StoreId, is_complete: bool) {
        self.coverage.set_aware(store, is_complete);
    }

    /// Records that all data of node `from` has been received, or that the node has left permanently.
    /// `is_complete` is whether its replica was complete.
    pub(crate) fn streamed(&self, from: StoreId, is_complete: bool) {
        self.coverage.streamed(from, is_complete);
    }

    /// Returns whether this replica needs nothing more from any node but `peer`.
    pub(crate) fn lacks_only(&self, peer: StoreId) -> bool {
        self.coverage.lacks_only(peer)
    }

    /// Returns the nodes from which this replica still has to receive data for its rebuild.
    pub(crate) fn not_streamed(&self) -> Vec<StoreId> {
        self.coverage.not_streamed()
    }

    /// Returns the nodes that are not yet known to use the same set of nodes as this replica.
    pub(crate) fn unaware(&self) -> Vec<StoreId> {
        self.coverage.unaware()
    }

    /// Returns whether the replica has all entries that it should store.
    pub(crate) fn is_complete(&self) -> bool {
        self.coverage.is_complete()
    }

    /// Locks the replica's set of nodes against changes, provided that it is `placement`.
    fn lock_placement(&self, placement: &Placement) -> Result<RwLockReadGuard<'_, Option<u64>>, Refusal> {
        let placement_fingerprint = self.placement_fingerprint.read();
        let fits = *placement_fingerprint == Some(placement.fingerprint())
            || has_test_mutation(Mutation::PlacementsMix);
        if fits { Ok(placement_fingerprint) } else { Err(Refusal::PlacementMismatch) }
    }

    /// Returns a reason to refuse the request that does not depend on the stored data, if there is one. `ceiling` is the
    /// highest version that a correct clock can have issued by now.
    fn refusal(&self, ask: &ReplicaRequest, placement: &Placement, ceiling: u64) -> Option<Refusal> {
        let counts_towards_quorum = |key: &Bytes, ack, from| {
            let request = CountedRequest { slot: slot(key), ack, from, is_read: true };
            self.coverage.is_counted(request, placement, self.me)
        };

        match ask {
            ReplicaRequest::Write { entry, .. } if entry.version > ceiling => {
                Some(Refusal::Ahead { version: entry.version })
            }
            ReplicaRequest::Read { key, ack, from } | ReplicaRequest::Siblings { key, ack, from }
                if !counts_towards_quorum(key, *ack, *from) =>
            {
                Some(Refusal::Rebuilding)
            }
            // A stale replica may have entries that were deleted elsewhere, which a repair would bring back.
            ReplicaRequest::Digests { .. }
            | ReplicaRequest::LiveDigests { .. }
            | ReplicaRequest::List { .. }
            | ReplicaRequest::Fetch { .. }
                if self.is_stale() =>
            {
                Some(Refusal::Rebuilding)
            }
            ReplicaRequest::Range { .. } | ReplicaRequest::Keys { .. } if !self.is_complete() => {
                Some(Refusal::Rebuilding)
            }
            _ => None,
        }
    }

    /// Records a completed write, and returns its response: `answer`, or `Rebuilding` if this replica is still
    /// being rebuilt and must not count towards the client's write quorum (`ack`) yet.
    fn complete_write(
        &self,
        key: &[u8],
        entry: &Entry,
        reason: WriteReason,
        placement: &Placement,
        answer: ReplicaResponse,
    ) -> ReplicaResponse {
        // The task that corrects the versions of a wrong clock uses this to notice those that arrive late.
        self.highest_written.fetch_max(entry.version, Release);
        let WriteReason::Client { ack } = reason else { return answer };

        // Cap the number of copies at the number of nodes, because the quorum `ack` refers to the replicas
        // that exist.
        let from = entry.from.min(u8::try_from(placement.node_count()).unwrap_or(u8::MAX));
        let request = CountedRequest { slot: slot(key), ack, from, is_read: false };
        // A node that does not own the key has only removed its copy, for which it needs no rebuild.
        let counts =
            !self.is_owner(key, entry, placement) || self.coverage.is_counted(request, placement, self.me);
        if counts { answer } else { ReplicaResponse::Rebuilding }
    }

    /// Executes a request from another node or from a local coordinator. `ceiling` is the highest version
    /// that a correct clock can have issued by now. Before sending the response, the caller must wait until
    /// the returned sequence is durable in the class that the namespace or the client requires. Blocks on
    /// disk I/O.
    pub(crate) fn handle(
        &self,
        from: StoreId,
        ask: &ReplicaRequest,
        placement: &Placement,
        ceiling: u64,
    ) -> Result<(ReplicaResponse, Sequence), Refusal> {
        let _placement_lock = self.lock_placement(placement)?;
        // The caller uses the same set of nodes as this replica, or the request would have been refused
        // above, so record that. The request does not say whether the caller's own replica is complete.
        let is_known_complete = false;
        self.set_aware(from, is_known_complete);
        if let Some(refusal) = self.refusal(ask, placement, ceiling) {
            return Err(refusal);
        }

        match ask {
            ReplicaRequest::Write { key, entry, reason } => {
                let (answer, sequence) = if self.keeps_siblings() {
                    self.write_with_siblings(key, entry, *reason, placement)?
                } else {
                    self.write(key, entry, *reason, placement)?
                };
                Ok((self.complete_write(key, entry, *reason, placement, answer), sequence))
            }
            ReplicaRequest::Read { key, .. } => self.read(key),
            ReplicaRequest::Siblings { key, .. } => self.conflicts(key),
            ReplicaRequest::Status => {
                let floor = self.tombstone_floor.load(Acquire);
                let is_stale = self.is_stale();
                let is_complete = self.is_complete();
                let status = ReplicaStatus { floor, is_stale, is_complete, ..ReplicaStatus::default() };
                Ok((ReplicaResponse::Status(status), 0))
            }
            ReplicaRequest::Digests { index } => {
                Ok((ReplicaResponse::Digests(self.digests(*index, from, placement)?), 0))
            }
            ReplicaRequest::LiveDigests { index, peer, now_ms } => {
                let digests = self.digests_of(Scope::LiveAt(*now_ms), *index, *peer, placement)?;
                Ok((ReplicaResponse::Digests(digests), 0))
            }
            // This request is for a strong namespace, and is handled by the service.
            ReplicaRequest::StrongDigest { index, .. } => Err(Refusal::NoShard(*index)),
            ReplicaRequest::List { index, slots, after } => {
                let slots = slots.iter().copied().collect();
                let listed = self.list(*index, &slots, after.as_deref(), None)?;
                let more = listed.len() >= LISTED_MAX;
                Ok((ReplicaResponse::List { listed, more }, 0))
            }
            ReplicaRequest::Fetch { keys, .. } => self.fetch(keys),
            ReplicaRequest::Range { from, is_first, end } => {
                self.range(from, *is_first, end.as_deref(), None)
            }
            ReplicaRequest::Keys { from, is_first, end, most } => {
                self.range(from, *is_first, end.as_deref(), Some(*most))
            }
            ReplicaRequest::KeyOfCursor { cursor, .. } => {
                Ok((ReplicaResponse::Key(self.key_of_cursor(*cursor)?), 0))
            }
            ReplicaRequest::RandomKey { seed } => Ok((ReplicaResponse::Key(self.pick_random_key(*seed)?), 0)),
            // Heartbeats are handled by the service, not by the replica.
            ReplicaRequest::Heartbeat { .. } => Err(Refusal::Rebuilding),
        }
    }

    /// Like [`LeaderlessReplica::handle`], but only for single-key reads and writes, and without blocking.
    /// Returns `None` if the caller must use the blocking path: if the request is of another kind, needs disk I/O, or
    /// cannot look up its key.
    pub(crate) fn handle_cached(
        &self,
        ask: &ReplicaRequest,
        placement: &Placement,
        ceiling: u64,
    ) -> Option<Result<(ReplicaResponse, Sequence), Refusal>> {
        let newest = View::newest();
        let ends_siblings =
            matches!(ask, ReplicaRequest::Write { entry, .. } if self.may_end_siblings(entry));
        // Siblings (concurrently written values) are in a separate record, which only the blocking path reads and deletes.
        if self.keeps_siblings() || ends_siblings {
            return None;
        }

        let _placement_lock = match self.lock_placement(placement) {
            Ok(lock) => lock,
            Err(refusal) => return Some(Err(refusal)),
        };
        if let Some(refusal) = self.refusal(ask, placement, ceiling) {
            return Some(Err(refusal));
        }

        match ask {
            ReplicaRequest::Write { key, entry, reason } => {
                let (_, tree) = self.tree_of(key).ok()?;
                let found = match with_user_key(key, |key| tree.version_of_cached(key, &newest)).ok()? {
                    Cached::Ready(found) => found,
                    Cached::WouldRead => return None,
                };

                let stored = self.store_if_newer(key, entry, *reason, placement, found, Batch::new());
                Some(stored.map(|(answer, sequence)| {
                    (self.complete_write(key, entry, *reason, placement, answer), sequence)
                }))
            }
            ReplicaRequest::Read { key, .. } => {
                let (_, tree) = self.tree_of(key).ok()?;
                match with_user_key(key, |key| tree.get_cached(key, &newest)).ok()? {
                    Cached::Ready(found) => Some(Ok(answer_of(found))),
                    Cached::WouldRead => None,
                }
            }
            _ => None,
        }
    }

    /// Writes an entry in a namespace that keeps no siblings (concurrently written values). If it has kept them before, a
    /// newer entry that deletes the key or expires also deletes their leftover record. Returns the response, and the log
    /// sequence that must be durable before it is sent.
    fn write(
        &self,
        key: &[u8],
        entry: &Entry,
        reason: WriteReason,
        placement: &Placement,
    ) -> Result<(ReplicaResponse, Sequence), Refusal> {
        let (_, tree) = self.tree_of(key)?;
        let found = with_user_key(key, |key| tree.version_of(key, &View::newest()))?;

        let mut batch = Batch::new();
        if self.may_end_siblings(entry) && found.is_none_or(|found| found.version < entry.version) {
            self.delete_siblings(key, &mut batch)?;
        }
        self.store_if_newer(key, entry, reason, placement, found, batch)
    }

    /// Returns whether this node should store `entry`: it is among the first `entry.from` nodes of the key's preference
    /// list, and the entry is not a shadow (the marker of a removed copy).
    fn is_owner(&self, key: &[u8], entry: &Entry, placement: &Placement) -> bool {
        let rank = placement.rank(slot(key), self.me);
        !entry.shadow
            && rank.is_some_and(|rank| rank < entry.from || has_test_mutation(Mutation::StoresBeyondFrom))
    }

    /// Stores `entry` atomically with `batch` if it is newer than `found`, the key's current entry. A replica that is not
    /// among the first `entry.from` nodes of the key's preference list only removes an older copy. Returns the response,
    /// and the log sequence that must be durable before it is sent.
    ///
    /// `batch` has the caller's changes to the key's siblings (concurrently written values), which an owner writes even
    /// if the entry loses. While a wrong clock is being corrected, the entry replaces that clock's versions.
    fn store_if_newer(
        &self,
        key: &[u8],
        entry: &Entry,
        reason: WriteReason,
        placement: &Placement,
        found: Option<FoundVersion>,
        mut batch: Batch,
    ) -> Result<(ReplicaResponse, Sequence), Refusal> {
        let (index, tree) = self.tree_of(key)?;
        let found = self.retract_wrong_versions(key, tree, found, &mut batch)?;

        let is_owner = self.is_owner(key, entry, placement);
        // The tag is the number of copies. If the old entry had more, the coordinator must also contact those replicas.
        let wider = found.filter(|found| found.tag & SHADOW == 0 && found.tag > entry.from);
        // `newer` is a version that wins over the entry, or 0 if there is none.
        let answer = |newer| ReplicaResponse::Stored { newer, wider: wider.map_or(0, |found| found.tag) };

        match found {
            Some(found) if found.version > entry.version => {
                let sequence = self.write_unless_empty(index, &batch)?.max(found.sequence);
                return Ok((answer(found.version), sequence));
            }
            // The entry is here already. An owner still replaces a shadow (the marker of a removed copy), and an entry that
            // had fewer copies before the replication factor was raised.
            Some(found)
                if found.version == entry.version
                    && (!is_owner || !is_shadow(found.tag) && found.tag >= entry.from) =>
            {
                return Ok((answer(0), self.write_unless_empty(index, &batch)?.max(found.sequence)));
            }
            // There is no copy to remove, so `batch` is dropped. Any versions from a wrong clock then stay until the
            // running correction moves them back.
            None if !is_owner => return Ok((answer(0), 0)),
            // The tombstone is already old enough to be purged here, so do not store it.
            None if entry.value.is_none() && entry.version <= self.tombstone_floor.load(Acquire) => {
                return Ok((answer(0), self.write_unless_empty(index, &batch)?));
            }
            Some(found) if !is_owner && has_test_mutation(Mutation::OldCopiesStay) => {
                return Ok((answer(0), found.sequence));
            }
            _ => {}
        }

        // A node that is not an owner replaces its older copy with a shadow: a tombstone that is marked in its tag.
        let tag = if is_owner { entry.from } else { entry.from | SHADOW };
        let expires_at = if is_owner { entry.expires_at } else { None };
        let attributes = Attributes { expires_at, tag };
        with_user_key(key, |key| match entry.value.as_deref() {
            Some(value) if is_owner => batch.put(tree, key, entry.version, value, attributes),
            _ => batch.delete(tree, key, entry.version, attributes),
        });

        // `take_over` makes the store accept an entry that is older than purged tombstones. That is safe for one that
        // moves to a new owner, which is known not to be deleted. It is also safe if the replica still has an older
        // entry, because no purged tombstone can then have deleted the key since.
        let replaces_older = found.is_some();
        if (reason == WriteReason::Move && !has_test_mutation(Mutation::MovedAreRefused)) || replaces_older {
            batch.take_over();
        }

        let commit = match self.store.write(&batch, SUBMIT_DURABILITY) {
            // Tombstones this old have been purged. The entry may have been deleted, and must not come back, so
            // answer as if there were a newer version.
            Err(kvorum_engine::Error::BelowFloor { .. }) => return Ok((answer(entry.version + 1), 0)),
            written => written?,
        };

        self.count_change(index);
        Ok((answer(0), if has_test_mutation(Mutation::AcknowledgesEarly) { 0 } else { commit.sequence() }))
    }

    /// Writes `batch`, which may update the concurrently written values (siblings) of a key in the shard `index`,
    /// unless it is empty. Returns the log sequence of the write, or 0 if there was none.
    fn write_unless_empty(&self, index: u16, batch: &Batch) -> Result<Sequence, Refusal> {
        if batch.is_empty() {
            return Ok(0);
        }

        let commit = self.store.write(batch, SUBMIT_DURABILITY)?;
        self.count_change(index);
        Ok(commit.sequence())
    }

    fn read(&self, key: &[u8]) -> Result<(ReplicaResponse, Sequence), Refusal> {
        let Some(found) = self.get(key)? else { return Ok((ReplicaResponse::Found(None), 0)) };
        let sequence = found.sequence;
        Ok((ReplicaResponse::Found(Some(self.with_base(key, entry_of(found))?)), sequence))
    }

    fn get(&self, key: &[u8]) -> Result<Option<Found>, Refusal> {
        let (_, tree) = self.tree_of(key)?;
        Ok(with_user_key(key, |key| tree.get(key, &View::newest()))?)
    }

    /// The entry of a key.
    pub(super) fn entry(&self, key: &[u8]) -> Result<Option<Entry>, Refusal> {
        self.get(key)?.map(|found| self.with_base(key, entry_of(found))).transpose()
    }

    /// Removes a copy that this node should not have, or that was deleted elsewhere. Only a shadow remains: a
    /// marker with the entry's version and no value.
    pub(crate) fn remove_copy(&self, key: &[u8], entry: &Entry) -> Result<(), Refusal> {
        let (index, tree) = self.tree_of(key)?;
        let _stripe = self.lock_stripe(key);

        let attributes = Attributes { expires_at: None, tag: entry.from | SHADOW };
        let mut batch = Batch::new();
        // Write the marker of the removed copy even if tombstones of its version may have been purged
        // already.
        batch.take_over();
        with_user_key(key, |key| batch.delete(tree, key, entry.version, attributes));

        // The siblings (concurrently written values) go too, unless the key has got a newer entry meanwhile.
        if self.may_have_siblings.load(Relaxed)
            && self.get(key)?.is_none_or(|found| found.version <= entry.version)
        {
            self.delete_siblings(key, &mut batch)?;
        }

        // Do not wait for this write to be durable: if it is lost, the copy is found and removed again.
        drop(self.store.write(&batch, Durability::Written)?);
        self.count_change(index);
        Ok(())
    }

    /// Returns the number of changes to a shard since startup.
    pub(super) fn changes(&self, index: u16) -> u64 {
        self.changes.get(usize::from(index)).map_or(0, |changes| changes.load(Acquire))
    }

    /// Counts a change to a shard, which makes its cached digests outdated.
    fn count_change(&self, index: u16) {
        if let Some(changes) = self.changes.get(usize::from(index)) {
            changes.fetch_add(1, AcqRel);
        }
    }

    /// Allows tombstones up to version `floor` to be purged, because their replicas have them or the grace
    /// period is over.
    pub(crate) fn set_tombstone_floor(&self, floor: u64) -> Result<(), Refusal> {
        self.tombstone_floor.fetch_max(floor, AcqRel);
        for tree in &self.trees {
            tree.set_tombstone_floor(floor)?;
        }
        Ok(())
    }

    fn tree_of(&self, key: &[u8]) -> Result<(u16, &Tree), Refusal> {
        let ShardId { index, .. } = ShardId::of_slot(self.namespace, slot(key));
        let tree = self.trees.get(usize::from(index)).ok_or(Refusal::NoShard(index))?;
        Ok((index, tree))
    }
}

fn answer_of(found: Option<Found>) -> (ReplicaResponse, Sequence) {
    let sequence = found.as_ref().map_or(0, |found| found.sequence);
    (ReplicaResponse::Found(found.map(entry_of)), sequence)
}

/// Converts a stored value or tombstone to an entry. Its base is stored with the key's siblings, and is left unset.
fn entry_of(found: Found) -> Entry {
    let is_value = found.is_value();
    let (from, shadow) = of_tag(found.tag);
    Entry {
        version: found.version,
        value: is_value.then_some(found.value),
        expires_at: found.expires_at,
        from,
        shadow,
        base: None,
    }
}

/// Returns whether an entry's tag marks a shadow, which only records that other nodes store this version.
pub fn is_shadow(tag: u8) -> bool {
    of_tag(tag).1
}

/// Splits an entry's tag into its number of copies (`from`) and the flag that marks a shadow, the record of a
/// removed copy.
fn of_tag(tag: u8) -> (u8, bool) {
    ((tag & !SHADOW).max(1), tag & SHADOW != 0)
}

#[cfg(test)]
#[path = "replica_tests.rs"]
mod tests;
