//! The data that was read from disk for a blocked request, and the reads themselves.

use crate::evaluate::disk::pending_read::{PendingRead, ProgressCallback};
use crate::evaluate::keyspace::KeyspaceResult;
use crate::evaluate::long::state::LongState;
use crate::evaluate::{Source, WantedElements};
use crate::local_store::LocalStore;
use bytes::Bytes;
use kvorum_catalog::keys::{shard_of, with_user_key};
use kvorum_catalog::{Error, Mode, NamespaceId, Result, ShardId};
use kvorum_engine::{Cached, Found, FoundVersion, Tree, View};
use std::sync::Arc;
use std::time::Duration;

/// The total size up to which values are read ahead for the requests after the blocked one.
const LOOKAHEAD_BYTES_MAX: u64 = 1 << 20;

/// No request needs more attempts than this: its prefetches, its runs on the slow path, and one for each other
/// prerequisite.
const ATTEMPTS_MAX: u64 = 24;

/// The maximum size of a value that is copied out of the block it was read from. Longer values are stored
/// separately and do not share a block with others.
const SHARED_BYTES_MAX: usize = 4 << 10;

/// A key to be read.
pub struct WantedKey {
    pub(crate) namespace: NamespaceId,
    pub(crate) shard: ShardId,
    pub(crate) key: Vec<u8>,
    pub(crate) with_value: bool,
    /// Whether the blocked request requires the key. Other keys are read ahead while memory allows.
    pub(crate) needed: bool,
    /// The tree to read the key from. With `None`, the current tree of the key's shard is used.
    pub(crate) tree: Option<Tree>,
    /// Set if the command must see the key's newest state. While it exists, this registration detects writes
    /// to the key, which make the fetched record outdated.
    pub pending_read: Option<PendingRead>,
}

impl WantedKey {
    /// Registers the read, unless the evaluation has done so because it held the key's latch.
    fn detect_writes(&mut self, local: &Arc<LocalStore>) {
        if self.pending_read.is_none()
            && let Some((first, shard)) = local.namespaces.first_of_group(self.shard)
        {
            self.pending_read =
                Some(PendingRead::begin(local, first, &self.key, &mut shard.latch().pending_reads));
        }
    }

    /// Returns whether the key's entry can be found without waiting for the disk.
    pub(super) fn is_cached(&self, local: &LocalStore) -> bool {
        let Some(tree) = self.tree.as_ref().or_else(|| local.tree(self.shard)) else { return false };
        let found = with_user_key(&self.key, |key| tree.version_of_cached(key, &View::newest()));
        matches!(found, Ok(Cached::Ready(_)))
    }
}

/// The result of a `Prefetch`, for `Session::resume`.
#[derive(Default)]
pub struct Fetched {
    /// The number of attempts of the request after its first.
    pub(crate) attempts: u64,
    /// The keys that were read from disk, sorted by namespace and key.
    keys: Vec<FetchedKey>,
    /// The fetched elements of collections that store each element as a separate entry. They are sorted by
    /// `WantedElements` for fast lookup, because there may be one entry per member of another set.
    elements: Vec<FetchedElements>,
    /// The number of reads that the request has waited for, or the maximum if one was too large.
    pub(crate) prefetches: usize,
    /// How often sorted sets were scanned for the request.
    pub(crate) rank_scans: usize,
    /// How often random ranges of a set were scanned for members that the request could pop.
    pub(crate) window_scans: usize,
    /// Whether the request needs the latches of its keys, though it only reads.
    pub(crate) latched: bool,
    /// Whether keys were read for later requests. Only the latches can tell whether those are still current.
    pub(crate) has_read_ahead: bool,
    /// Whether the keys that the request needs were brought into the caches instead of being fetched.
    pub(crate) relies_on_caches: bool,
    /// Whether the idempotency records that a flush keeps were brought into the block cache.
    pub(crate) has_loaded_records: bool,
    /// The record of the request's idempotency key. An inner `None` means that it does not exist.
    pub(crate) record: Option<(Option<Found>, PendingRead)>,
    /// The result of a keyspace command.
    pub(crate) scanned: Option<KeyspaceResult>,
    /// The seed of the request's random choices, if it has made any.
    pub(crate) seed: Option<u64>,
    /// Whether the request needs all shards of its namespace.
    pub(crate) all_shards: bool,
    pub long: LongState,
    /// How long the request has waited for capacity in the write buffers.
    pub(crate) waited: Duration,
    /// How long the request has waited for eviction.
    pub(crate) awaited_space: Duration,
    /// The error with which the prefetch failed. It becomes the reply to the blocked request.
    pub error: Option<Error>,
}

/// A key that was read from disk for a blocked request.
pub(crate) struct FetchedKey {
    namespace: NamespaceId,
    key: Vec<u8>,
    with_value: bool,
    pub(crate) record: Option<Found>,
    pub(crate) version: Option<FoundVersion>,
    /// The key's write counter in `PendingReads` when the read began. If set, the record is valid only until
    /// the key is written again.
    pub(crate) mark: Option<u64>,
    _pending_read: Option<PendingRead>,
}

/// Elements of a collection that were read from disk for a blocked request.
pub(crate) struct FetchedElements {
    wanted: WantedElements,
    /// Tree keys and values, in the order in which they were wanted.
    pub(crate) entries: Vec<(Bytes, Bytes)>,
    /// The collection's write counter in `PendingReads` when the read began. The elements are valid only
    /// until the collection is written again.
    pub(crate) mark: Option<u64>,
    _pending_read: Option<PendingRead>,
}

impl FetchedElements {
    fn bytes(&self) -> u64 {
        self.entries.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum()
    }
}

impl FetchedKey {
    fn value_bytes(&self) -> u64 {
        self.record.as_ref().map_or(0, |record| record.value.len() as u64)
    }
}

impl Fetched {
    /// Returns a shared instance that holds no prefetched data.
    pub fn none() -> &'static Fetched {
        static NONE: Fetched = Fetched {
            attempts: 0,
            keys: Vec::new(),
            elements: Vec::new(),
            prefetches: 0,
            rank_scans: 0,
            window_scans: 0,
            latched: false,
            has_read_ahead: false,
            relies_on_caches: false,
            has_loaded_records: false,
            record: None,
            scanned: None,
            seed: None,
            all_shards: false,
            long: LongState::NONE,
            waited: Duration::ZERO,
            awaited_space: Duration::ZERO,
            error: None,
        };
        &NONE
    }

    /// Returns whether this holds no prefetched data, retry state or error for the request's next attempt.
    pub(crate) fn is_empty(&self) -> bool {
        let has_data = !self.keys.is_empty()
            || !self.elements.is_empty()
            || self.record.is_some()
            || self.scanned.is_some();
        let has_retry_state = self.latched
            || self.all_shards
            || !self.long.is_empty()
            || self.seed.is_some()
            || !self.waited.is_zero()
            || !self.awaited_space.is_zero();
        !has_data && !has_retry_state && self.error.is_none()
    }

    /// Bytes of the values that were read.
    pub fn value_bytes(&self) -> u64 {
        let key_bytes: u64 = self.keys.iter().map(FetchedKey::value_bytes).sum();
        let element_bytes: u64 = self.elements.iter().map(FetchedElements::bytes).sum();
        key_bytes + self.long.reply_bytes() + element_bytes
    }

    /// Forgets the attempts of a request if it is among the `answered` ones that a fast path has served.
    #[inline]
    pub(crate) fn forget_if_answered(&mut self, answered: usize) {
        if answered > 0 && self.attempts > 0 {
            *self = Fetched::default();
        }
    }

    pub(super) fn count_attempt(&mut self, local: &LocalStore) {
        self.attempts += 1;
        local.timings.attempts.note(self.attempts);
    }

    /// Fails a request that would otherwise never end.
    pub(super) fn check_attempts(&self) -> Result<()> {
        debug_assert!(
            self.attempts <= ATTEMPTS_MAX,
            "a request has made no progress in {ATTEMPTS_MAX} attempts"
        );
        if self.attempts > ATTEMPTS_MAX {
            return Err(Error::TryAgain(format!(
                "no progress in {ATTEMPTS_MAX} attempts: nothing was executed"
            )));
        }
        Ok(())
    }

    /// Frees the data that the slow path reads for itself. The versions of watched keys are still needed.
    pub(super) fn drop_values(&mut self) {
        self.elements.clear();
        for key in &mut self.keys {
            key.record = None;
            key.with_value = false;
        }
    }

    /// Sends the request to the slow path, because it needs more data than a prefetch may keep.
    fn send_to_slow_path(&mut self) {
        self.drop_values();
        // A request that has used up its prefetches takes the slow path.
        self.prefetches = usize::MAX;
    }

    /// Reads the idempotency record whose key is in `pending_read`. Blocks.
    pub(super) fn read_record(
        &mut self,
        local: &LocalStore,
        shard: ShardId,
        tree: Option<&Tree>,
        pending_read: Option<PendingRead>,
    ) -> Result<()> {
        let (Some(tree), Some(pending_read)) = (tree.or_else(|| local.tree(shard)), pending_read) else {
            return Ok(());
        };

        let record = tree.get(&pending_read.key, &View::newest())?;
        self.record = Some((record, pending_read));
        Ok(())
    }

    /// Whether elements were fetched.
    pub(crate) fn has_elements(&self) -> bool {
        !self.elements.is_empty()
    }

    /// Returns the elements that `wanted` describes, if they were fetched.
    pub(crate) fn elements(&self, wanted: &WantedElements) -> Option<&FetchedElements> {
        let index = self.elements.binary_search_by(|found| found.wanted.cmp(wanted)).ok()?;
        self.elements.get(index)
    }

    /// Returns the first elements that were fetched of a collection.
    fn first_of(&self, collection: (NamespaceId, &[u8])) -> Option<&FetchedElements> {
        let index = self.elements.partition_point(|found| found.wanted.collection() < collection);
        self.elements.get(index).filter(|found| found.wanted.collection() == collection)
    }

    /// Drops the elements of a collection that has been written since they were read.
    fn forget_outdated(&mut self, collection: (NamespaceId, &[u8]), mark: Option<u64>) {
        if self.first_of(collection).is_some_and(|found| found.mark != mark) {
            self.elements.retain(|found| found.wanted.collection() != collection);
        }
    }

    /// Reads elements of collections, or sends the request to the slow path if they are too large. Blocks. The slow
    /// path evaluates the request on a thread that reads for itself. `should_continue` receives the bytes read so far,
    /// and the read fails if it returns `false`.
    pub(super) fn read_elements(
        &mut self,
        local: &LocalStore,
        all: Vec<(WantedElements, Source)>,
        should_continue: &mut dyn FnMut(u64) -> bool,
    ) -> Result<()> {
        // Only under the latch can the next attempt tell whether the elements are still current. A `mark` is the write
        // counter of a collection, so elements that were fetched under another one are outdated.
        self.latched = true;
        for (wanted, (_, pending_read)) in &all {
            let mark = pending_read.as_ref().map(|pending_read| pending_read.mark);
            self.forget_outdated(wanted.collection(), mark);
        }

        let mut bytes = self.value_bytes();
        let bytes_max = local.limits.reply_bytes_max.min(bytes + local.limits.thresholds.prefetch_bytes);
        let mut is_abandoned = false;
        let mut new = Vec::with_capacity(all.len());

        for (wanted, (tree, pending_read)) in all {
            let shard = shard_of(wanted.namespace, &wanted.owner);
            let Some(tree) = tree.as_ref().or_else(|| local.tree(shard)) else { continue };

            let mut read = |should_continue: ProgressCallback<'_>| {
                wanted.read(tree, &mut |more| {
                    bytes += more;
                    is_abandoned = !should_continue(bytes);
                    !is_abandoned && bytes <= bytes_max
                })
            };
            // Long reads of one collection take turns, because the first of them usually serves the others too.
            let entries = match &pending_read {
                Some(pending_read) if wanted.are_many() => {
                    pending_read.read_exclusively(should_continue, read)
                }
                _ => Some(read(should_continue)),
            };
            // The collection was written while this read waited for its turn, so the result would be outdated.
            let Some(entries) = entries.transpose()? else {
                continue;
            };

            if bytes > bytes_max {
                self.send_to_slow_path();
                return Ok(());
            }
            if is_abandoned {
                return Err(Error::Storage("the request was abandoned while its elements were read".into()));
            }

            let mark = pending_read.as_ref().map(|pending_read| pending_read.mark);
            new.push(FetchedElements { wanted, entries, mark, _pending_read: pending_read });
        }

        self.elements.append(&mut new);
        self.elements.sort_by(|one, other| one.wanted.cmp(&other.wanted));
        self.elements.dedup_by(|one, other| one.wanted == other.wanted);
        Ok(())
    }

    /// Returns the key's record if it was fetched. If `with_value` is set, a record fetched without its value
    /// does not count.
    pub(crate) fn get(&self, namespace: NamespaceId, key: &[u8], with_value: bool) -> Option<&FetchedKey> {
        let index = self.index(namespace, key).ok()?;
        self.keys.get(index).filter(|found| found.with_value || !with_value)
    }

    fn index(&self, namespace: NamespaceId, key: &[u8]) -> std::result::Result<usize, usize> {
        self.keys.binary_search_by(|found| (found.namespace, found.key.as_slice()).cmp(&(namespace, key)))
    }

    /// Reads the keys of the blocked request, and those of later requests up to a limit. Blocks. If the values exceed the
    /// reply size limit, the request takes the slow path in a strong namespace, and fails in an available one.
    pub(super) fn read_keys(
        &mut self,
        local: &Arc<LocalStore>,
        keys: Vec<WantedKey>,
        should_continue: &mut dyn FnMut(u64) -> bool,
    ) -> Result<()> {
        let mut bytes = self.value_bytes();
        let bytes_max = local.limits.reply_bytes_max;
        self.has_read_ahead |= keys.iter().any(|wanted| !wanted.needed);

        for mut wanted in keys {
            if !wanted.needed && bytes >= LOOKAHEAD_BYTES_MAX {
                continue;
            }
            // Keys for later requests are valid only if no write intervenes, so writes must be detected.
            if self.has_read_ahead {
                wanted.detect_writes(local);
            }

            let fetched = read(local, wanted)?;
            bytes += fetched.value_bytes();
            if bytes > bytes_max && fetched.namespace.mode() == Mode::Strong {
                self.send_to_slow_path();
                return Ok(());
            }
            if bytes > bytes_max {
                self.keys.clear();
                return Err(Error::TooLarge(format!(
                    "the reply is over the limit of {bytes_max} bytes (a quarter of memory)"
                )));
            }
            if !should_continue(bytes) {
                return Err(Error::Storage("the request was abandoned while its keys were read".into()));
            }

            match self.index(fetched.namespace, &fetched.key) {
                // Replace an older record, or one fetched without its value.
                Ok(index) => {
                    if let Some(former) = self.keys.get_mut(index) {
                        *former = fetched;
                    }
                }
                Err(index) => self.keys.insert(index, fetched),
            }
        }
        Ok(())
    }
}

/// Reads one key for a blocked request: its version, and its value if that is wanted. The result keeps `pending_read`
/// and its write counter (`mark`), by which the request can tell whether the key has been written since. Blocks.
fn read(local: &LocalStore, wanted: WantedKey) -> Result<FetchedKey> {
    let WantedKey { namespace, shard, key, with_value, tree, pending_read, .. } = wanted;
    let mut record = None;
    let mut version = None;
    if let Some(tree) = tree.as_ref().or_else(|| local.tree(shard)) {
        let view = View::newest();
        if with_value {
            record = with_user_key(&key, |tree_key| tree.get(tree_key, &view))?.map(detach_value);
            version = record.as_ref().map(version_of);
        } else {
            version = with_user_key(&key, |tree_key| tree.version_of(tree_key, &view))?;
        }
    }

    let mark = pending_read.as_ref().map(|pending_read| pending_read.mark);
    Ok(FetchedKey { namespace, key, with_value, record, version, mark, _pending_read: pending_read })
}

/// Copies a small value so that it does not pin the block it was read from. Otherwise each key could pin a
/// block.
fn detach_value(mut found: Found) -> Found {
    if found.value.len() <= SHARED_BYTES_MAX {
        found.value = Bytes::copy_from_slice(&found.value);
    }
    found
}

/// Returns the metadata of an entry without its value.
pub(crate) fn version_of(found: &Found) -> FoundVersion {
    let Found { version, sequence, kind, expires_at, tag, .. } = *found;
    FoundVersion { version, sequence, kind, expires_at, tag }
}
