//! The data that was read from disk for a blocked request, and the reads themselves.

use crate::evaluate::disk::pending_read::{PendingRead, ProgressCallback};
use crate::evaluate::keyspace::KeyspaceResult;
use crate::evaluate::long::call::LongState;
use crate::evaluate::{Source, SpeculationResult, WantedElements};
use crate::local_store::LocalStore;
use bytes::Bytes;
use kvorum_catalog::keys::{shard_of, with_user_key};
use kvorum_catalog::version::Feature;
use kvorum_catalog::{Error, NamespaceId, Result, ShardId};
use kvorum_engine::{Cached, Found, FoundVersion, Tree, View};
use kvorum_sync::OpId;
use std::sync::Arc;
use std::time::Duration;

/// The total size up to which values are read ahead for the requests after the blocked one.
const LOOKAHEAD_BYTES_MAX: u64 = 1 << 20;

/// Elements read from disk are discarded if their collection is written meanwhile. A request is refused once
/// the bytes discarded for it exceed this multiple of the reply size limit. A request whose elements stay
/// cached discards about three reads.
const LOST_REPLIES_MAX: u64 = 8;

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
        let find = |tree: &Tree| with_user_key(&self.key, |key| tree.version_of_cached(key, &View::newest()));
        matches!(self.tree.as_ref().or_else(|| local.tree(self.shard)).map(find), Some(Ok(Cached::Ready(_))))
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
    /// How often fetched elements were discarded because their collection was written meanwhile.
    pub(crate) lost_reads: u32,
    /// The total size in bytes of the discarded elements that `lost_reads` counts.
    lost_bytes: u64,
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
    /// The results of keyspace commands, by the command's index in its transaction.
    pub(crate) scanned: Vec<(usize, KeyspaceResult)>,
    /// The number of keyspace scans run for this transaction.
    pub(crate) scans: usize,
    /// The seed of the request's random choices, if it has made any.
    pub(crate) seed: Option<u64>,
    /// Whether the request needs all shards of its namespace.
    pub(crate) all_shards: bool,
    /// The last speculative run of each of the request's long scripts.
    pub speculated: Vec<SpeculationResult>,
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
            lost_reads: 0,
            lost_bytes: 0,
            rank_scans: 0,
            window_scans: 0,
            latched: false,
            has_read_ahead: false,
            relies_on_caches: false,
            has_loaded_records: false,
            record: None,
            scanned: Vec::new(),
            scans: 0,
            seed: None,
            all_shards: false,
            speculated: Vec::new(),
            long: LongState::NONE,
            waited: Duration::ZERO,
            awaited_space: Duration::ZERO,
            error: None,
        };
        &NONE
    }

    /// Returns whether this holds no data, retry state or error to pass to the next request.
    pub(crate) fn is_empty(&self) -> bool {
        let has_read = !self.keys.is_empty()
            || !self.elements.is_empty()
            || self.record.is_some()
            || !self.scanned.is_empty();
        let has_more = self.latched
            || self.all_shards
            || !self.speculated.is_empty()
            || !self.long.is_empty()
            || self.seed.is_some()
            || !self.waited.is_zero()
            || !self.awaited_space.is_zero();
        !has_read && !has_more && self.error.is_none()
    }

    /// Returns whether the read was abandoned because its total size exceeds the limit.
    pub fn is_too_large(&self) -> bool {
        matches!(self.error, Some(Error::TooLarge(_)))
    }

    /// Bytes of the values that were read.
    pub fn value_bytes(&self) -> u64 {
        let keys = self.keys.iter().map(FetchedKey::value_bytes).sum::<u64>();
        keys + self.elements.iter().map(FetchedElements::bytes).sum::<u64>()
    }

    /// Returns the time at which a keyspace scan checked expiry, provided that the shard's log has not grown
    /// since the scan, that is, the op id of its next entry is still `next`.
    pub fn time_before(&self, next: OpId) -> Option<u64> {
        if !self.speculated.is_empty() {
            // A long script has run at a later time, and cannot be validated at an earlier one.
            return None;
        }
        let scanned = self.scanned.iter().find(|(_, scanned)| scanned.seen.next == Some(next));
        scanned.map(|(_, scanned)| scanned.now_ms)
    }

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
        self.record = Some((tree.get(&pending_read.key, &View::newest())?, pending_read));
        Ok(())
    }

    pub(super) fn add_scanned(&mut self, at: usize, scanned: KeyspaceResult) {
        self.scans += 1;
        self.scanned.retain(|(other, _)| *other != at);
        self.scanned.push((at, scanned));
    }

    /// Whether elements were fetched.
    pub(crate) fn has_elements(&self) -> bool {
        !self.elements.is_empty()
    }

    /// Returns the elements that `wanted` describes, if they were fetched.
    pub(crate) fn elements(&self, wanted: &WantedElements) -> Option<&FetchedElements> {
        self.elements.get(self.elements.binary_search_by(|found| found.wanted.cmp(wanted)).ok()?)
    }

    /// Returns the collection's write counter in `PendingReads` at the time when its elements were fetched. A
    /// different value now means that the collection has been written since.
    pub(crate) fn mark_of_elements(&self, namespace: NamespaceId, owner: &[u8]) -> Option<u64> {
        self.first_of((namespace, owner))?.mark
    }

    fn first_of(&self, collection: (NamespaceId, &[u8])) -> Option<&FetchedElements> {
        let at = self.elements.partition_point(|found| found.wanted.collection() < collection);
        self.elements.get(at).filter(|found| found.wanted.collection() == collection)
    }

    /// Drops the elements of a collection that has been written since they were read.
    fn forget_outdated(&mut self, collection: (NamespaceId, &[u8]), mark: Option<u64>) {
        if self.first_of(collection).is_some_and(|found| found.mark != mark) {
            let lost = self.elements.extract_if(.., |found| found.wanted.collection() == collection);
            self.lost_bytes += lost.map(|found| found.bytes()).sum::<u64>();
            self.lost_reads += 1;
        }
    }

    pub(super) fn read_elements(
        &mut self,
        local: &LocalStore,
        all: Vec<(WantedElements, Source)>,
        should_continue: &mut dyn FnMut(u64) -> bool,
    ) -> Result<()> {
        self.latched = true;
        for (wanted, (_, pending_read)) in &all {
            self.forget_outdated(
                wanted.collection(),
                pending_read.as_ref().map(|pending_read| pending_read.mark),
            );
        }
        let (mut bytes, bytes_max) = (self.value_bytes(), local.limits.reply_bytes_max);
        if self.lost_bytes / LOST_REPLIES_MAX > bytes_max {
            self.elements.clear();
            return Err(Error::TooLarge(
                "command aborted without changes: it needs more of a collection than the caches hold, while others keep writing to it".into(),
            ));
        }
        // The first read that is too large for a short command is abandoned, so that the command can become a
        // long one. If it cannot, it asks again.
        let may_become_long = local.has(Feature::LongCommands) && !self.long.has_read_too_much;
        let bytes_max = if may_become_long {
            bytes_max.min(bytes + local.limits.thresholds.prefetch_bytes)
        } else {
            bytes_max
        };
        let (mut is_given_up, mut is_lost, mut new) = (false, false, Vec::with_capacity(all.len()));
        for (wanted, (tree, pending_read)) in all {
            let shard = shard_of(wanted.namespace, &wanted.owner);
            let Some(tree) = tree.as_ref().or_else(|| local.tree(shard)) else { continue };
            let mut read = |should_continue: ProgressCallback<'_>| {
                wanted.read(tree, &mut |more| {
                    bytes += more;
                    is_given_up = !should_continue(bytes);
                    !is_given_up && bytes <= bytes_max
                })
            };
            let entries = match pending_read.as_ref().filter(|_| wanted.are_many()) {
                Some(pending_read) => pending_read.read_exclusively(should_continue, read),
                None => Some(read(should_continue)),
            };
            let Some(entries) = entries.transpose()? else {
                is_lost = true;
                continue;
            };
            if bytes > bytes_max {
                self.elements.clear();
                if may_become_long {
                    self.long.has_read_too_much = true;
                    return Ok(());
                }
                return Err(Error::TooLarge(format!(
                    "the command reads more than {bytes_max} bytes of elements (a quarter of memory)"
                )));
            }
            if is_given_up {
                return Err(Error::Storage("the request was abandoned while its elements were read".into()));
            }
            let mark = pending_read.as_ref().map(|pending_read| pending_read.mark);
            new.push(FetchedElements { wanted, entries, mark, _pending_read: pending_read });
        }
        self.lost_reads += u32::from(is_lost);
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

    pub(super) fn read_all(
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
            if self.has_read_ahead {
                wanted.detect_writes(local);
            }

            let fetched = read(local, wanted)?;
            bytes += fetched.value_bytes();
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

fn read(local: &LocalStore, wanted: WantedKey) -> Result<FetchedKey> {
    let WantedKey { namespace, shard, key, with_value, tree, pending_read, .. } = wanted;
    let (mut record, mut version) = (None, None);
    if let Some(tree) = tree.as_ref().or_else(|| local.tree(shard)) {
        let view = View::newest();
        if with_value {
            record = with_user_key(&key, |tree_key| tree.get(tree_key, &view))?.map(standalone);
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
fn standalone(mut found: Found) -> Found {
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
