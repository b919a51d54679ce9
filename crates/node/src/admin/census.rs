//! Counts a namespace's keys on this node, with the number and mean TTL of those that expire. Small
//! namespaces are counted exactly; larger ones are estimated by sampling key ranges.

use bytes::Bytes;
use kvorum_catalog::keys::{USER_KEYS_END, user_key};
use kvorum_catalog::{Mode, NamespaceId, Result};
use kvorum_engine::{ChangeMark, Direction, Snapshot, Tree, TreeId, View};
use kvorum_execute::LocalStore;
use kvorum_model::{ValueType, expired_since, is_internal_key, key_expiry};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Duration;

/// The maximum number of keys that are counted exactly.
const COUNTED_MAX: u64 = 100_000;

/// The maximum number of ranges that a namespace is split into, and the minimum entries per range.
const PARTS_MAX: u64 = 1 << 16;
const PART_ENTRIES_MIN: u64 = 64;

/// The minimum and maximum number of key ranges that are sampled to estimate the number of keys.
const COUNTED_PARTS_MIN: u64 = 500;
const COUNTED_PARTS_MAX: u64 = 20_000;

/// The relative standard error at which sampling stops. The estimate is rarely off by more than three times
/// this.
const ERROR_ENOUGH: f64 = 0.015;

/// A count that took longer than `QUICK` is cached for four times its duration, up to `GOOD_FOR_MAX`, because
/// some clients request it on every connection.
const QUICK: Duration = Duration::from_millis(5);
const GOOD_FOR_MAX: Duration = Duration::from_secs(10);

/// Key counts of a namespace on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Census {
    /// The number of keys: exact up to 100,000, otherwise usually within 5 %.
    pub keys: u64,
    /// The number of keys with an expiry.
    pub expires: u64,
    /// The mean time to live of the keys with an expiry, in milliseconds.
    pub mean_ttl_ms: u64,
}

/// A cache of the latest key counts of each namespace.
#[derive(Default)]
pub(crate) struct Censuses {
    known: Mutex<Option<HashMap<u16, Counted>>>,
    /// When the cached counts expire, on the node's monotonic clock. Locked while keys are counted.
    good_until: Mutex<Duration>,
}

/// A census, and what it depends on. It is repeated until a key is written or expires.
#[derive(Clone)]
struct Counted {
    census: Census,
    marks: Option<Vec<(TreeId, ChangeMark)>>,
    at_ms: u64,
    first_expiry_ms: Option<u64>,
}

/// Totals over the counted keys: their number, the number with an expiry, and the sum of their TTLs.
#[derive(Debug, Clone, Copy, Default)]
struct KeyCounts {
    keys: u64,
    expires: u64,
    ttl_ms: u64,
    first_expiry_ms: Option<u64>,
}

impl Censuses {
    /// Counts the keys of all namespaces, unless a recent count is cached or another thread is in a long
    /// count. Blocks, for about a second if there are many keys.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub(crate) fn count(&self, local: &LocalStore) -> Result<()> {
        let is_first = self.known.lock().is_none();
        // The lock admits one counting thread. Wait for it without a limit only if there is no earlier result to show.
        let turn = if is_first { Some(self.good_until.lock()) } else { self.good_until.try_lock_for(QUICK) };
        let Some(mut good_until) = turn else { return Ok(()) };

        let begun = local.clock.monotonic();
        if begun < *good_until {
            return Ok(());
        }

        let snapshot = local.store.snapshot();
        let mut counted = HashMap::new();
        for namespace in used_namespaces(local) {
            let count = match self.still_valid_count(local, namespace, &snapshot) {
                Some(count) => count,
                None => count_namespace(local, namespace, &snapshot)?,
            };
            counted.insert(namespace.id(), count);
        }
        *self.known.lock() = Some(counted);

        let ended = local.clock.monotonic();
        let took = ended.saturating_sub(begun);
        // A slow count is cached for a multiple of its duration, because some clients request it on every connection.
        *good_until = if took > QUICK { ended + GOOD_FOR_MAX.min(4 * took) } else { ended };
        Ok(())
    }

    /// Brings the cached key counts of all namespaces up to date if that needs neither waiting nor reading any keys:
    /// they are recent, or no key has been written or has expired since. Returns `false` if they have to be counted
    /// with [`Censuses::count`].
    pub(crate) fn count_quickly(&self, local: &LocalStore) -> bool {
        let Some(good_until) = self.good_until.try_lock() else { return false };
        if local.clock.monotonic() < *good_until {
            return true;
        }

        let snapshot = local.store.snapshot();
        let counted = used_namespaces(local)
            .map(|namespace| Some((namespace.id(), self.still_valid_count(local, namespace, &snapshot)?)));
        let Some(counted) = counted.collect() else { return false };
        *self.known.lock() = Some(counted);
        true
    }

    /// Returns the cached count of a namespace, with its mean TTL reduced by the time that has passed. Returns `None`
    /// if there is none, or a key may have been written or have expired since.
    fn still_valid_count(
        &self,
        local: &LocalStore,
        namespace: NamespaceId,
        snapshot: &Snapshot,
    ) -> Option<Counted> {
        let mut count = self.known.lock().as_ref()?.get(&namespace.id())?.clone();
        let now_ms = expiry_time(local, namespace);
        let elapsed_ms = now_ms.checked_sub(count.at_ms)?;
        if expired_since(count.first_expiry_ms, now_ms).is_some()
            || *count.marks.as_ref()? != marks(local, namespace, snapshot)?
        {
            return None;
        }

        count.at_ms = now_ms;
        count.census.mean_ttl_ms = count.census.mean_ttl_ms.saturating_sub(elapsed_ms);
        Some(count)
    }

    /// Returns the latest count, or `None` if there is none yet.
    pub(crate) fn get(&self, namespace: NamespaceId) -> Option<Census> {
        self.known.lock().as_ref()?.get(&namespace.id()).map(|count| count.census)
    }
}

fn used_namespaces(local: &LocalStore) -> impl Iterator<Item = NamespaceId> {
    let existing = local.namespaces.all().filter(|namespace| !namespace.is_dropped());
    existing.map(|namespace| namespace.id()).filter(|namespace| local.trees(*namespace).next().is_some())
}

/// Returns the change mark of each of the namespace's trees, which shows later whether a key has been written since.
/// Returns `None` if a tree may have changed since `snapshot`.
fn marks(
    local: &LocalStore,
    namespace: NamespaceId,
    snapshot: &Snapshot,
) -> Option<Vec<(TreeId, ChangeMark)>> {
    local.trees(namespace).map(|(_, tree)| Some((tree.id(), tree.change_mark(snapshot)?))).collect()
}

/// Returns the time against which the keys of a namespace expire.
fn expiry_time(local: &LocalStore, namespace: NamespaceId) -> u64 {
    let wall = local.namespaces.expiry_time(namespace.id(), local.time.now());
    if namespace.mode() == Mode::Available { local.hybrid.now_ms(wall) } else { wall }
}

/// Counts the unexpired keys of a namespace on this node. Once there are more than `COUNTED_MAX`, it estimates the
/// counts from a sample instead. Blocks.
fn count_namespace(local: &LocalStore, namespace: NamespaceId, snapshot: &Snapshot) -> Result<Counted> {
    let marks = marks(local, namespace, snapshot);
    let now_ms = expiry_time(local, namespace);
    let trees: Vec<&Tree> = local.trees(namespace).map(|(_, tree)| tree).collect();

    let mut totals = KeyCounts::default();
    let mut factor = 1.0;
    for tree in &trees {
        totals.count(tree, &user_key(b""), USER_KEYS_END, snapshot, now_ms)?;
        if totals.keys > COUNTED_MAX {
            // The sample covers all trees, and replaces what has been counted so far. The cursors only supply its seed.
            (totals, factor) = count_sample(&trees, snapshot, now_ms, local.cursors.lock().draw())?;
            break;
        }
    }
    Ok(Counted {
        census: totals.scaled_by(factor),
        marks,
        at_ms: now_ms,
        first_expiry_ms: totals.first_expiry_ms,
    })
}

impl KeyCounts {
    /// Adds the keys in `from..end` to these totals, except internal and expired ones. Stops once the total exceeds
    /// `COUNTED_MAX`.
    fn count(
        &mut self,
        tree: &Tree,
        from: &[u8],
        end: &[u8],
        snapshot: &Snapshot,
        now_ms: u64,
    ) -> Result<()> {
        if from >= end {
            return Ok(());
        }

        for entry in tree.range(from..end, &View::newest().of(snapshot), Direction::Forward)?.keys_only() {
            let (key, found) = entry?;
            // A tree key is one byte for its kind, followed by the client's key.
            let is_internal = key.get(1..).is_some_and(is_internal_key);
            if is_internal || expired_since(found.expires_at, now_ms).is_some() {
                continue;
            }

            // The TTL is that of the key itself. The entry of a hash may expire earlier, with its last field, and that
            // is when the count becomes outdated.
            let ttl_ms = key_expiry(ValueType::from_tag(found.tag), &found.value, found.expires_at)
                .map(|expires_at| expires_at.saturating_sub(now_ms));

            self.lower_first_expiry(found.expires_at);
            self.keys += 1;
            self.expires += u64::from(ttl_ms.is_some());
            self.ttl_ms = self.ttl_ms.saturating_add(ttl_ms.unwrap_or(0));
            if self.keys > COUNTED_MAX {
                break;
            }
        }

        Ok(())
    }

    fn lower_first_expiry(&mut self, expires_at: Option<u64>) {
        self.first_expiry_ms = self.first_expiry_ms.into_iter().chain(expires_at).min();
    }

    fn scaled_by(self, factor: f64) -> Census {
        let scaled = |count: u64| (count as f64 * factor).round() as u64;
        Census {
            keys: scaled(self.keys),
            expires: scaled(self.expires),
            mean_ttl_ms: self.ttl_ms / self.expires.max(1),
        }
    }
}

/// Estimates the number of keys by counting randomly chosen key ranges of the trees. Sampling stops once the
/// relative standard error of the mean count per range is small (`ERROR_ENOUGH`). Returns the totals of the sample,
/// and the factor by which the trees are larger.
fn count_sample(trees: &[&Tree], snapshot: &Snapshot, now_ms: u64, seed: u64) -> Result<(KeyCounts, f64)> {
    let entries: u64 = trees.iter().map(|tree| tree.stats().entries).sum();
    let entries_per_part = (entries / PARTS_MAX).max(PART_ENTRIES_MIN);
    // Divide the trees into ranges of similar size: the tree's index, the first key, and the exclusive end.
    let mut parts: Vec<(usize, Bytes, Bytes)> = Vec::new();
    for (index, tree) in trees.iter().enumerate() {
        let mut from = Bytes::from(user_key(b""));
        let is_between = |key: &Bytes| *key > from && **key < *USER_KEYS_END;
        let boundaries: Vec<Bytes> =
            tree.landmarks(entries_per_part)?.into_iter().filter(is_between).collect();
        for end in boundaries.into_iter().chain([Bytes::from_static(USER_KEYS_END)]) {
            parts.push((index, std::mem::replace(&mut from, end.clone()), end));
        }
    }
    fastrand::Rng::with_seed(seed).shuffle(&mut parts);

    let mut totals = KeyCounts::default();
    let mut counted = 0;
    let mut squares = 0.0;
    for (index, from, end) in &parts {
        let mut part = KeyCounts::default();
        if let Some(tree) = trees.get(*index) {
            part.count(tree, from, end, snapshot, now_ms)?;
        }

        totals.lower_first_expiry(part.first_expiry_ms);
        totals.keys += part.keys;
        totals.expires += part.expires;
        totals.ttl_ms = totals.ttl_ms.saturating_add(part.ttl_ms);
        squares += (part.keys as f64).powi(2);
        counted += 1;

        if counted >= COUNTED_PARTS_MAX
            || (counted >= COUNTED_PARTS_MIN && relative_error(counted, totals.keys, squares) <= ERROR_ENOUGH)
        {
            break;
        }
    }

    Ok((totals, parts.len() as f64 / counted.max(1) as f64))
}

/// Returns the relative standard error of the mean.
fn relative_error(parts: u64, keys: u64, squares: f64) -> f64 {
    let parts = parts as f64;
    let keys = keys as f64;
    let variance = (squares / parts - (keys / parts).powi(2)).max(0.0);
    (variance / parts).sqrt() / (keys / parts).max(f64::MIN_POSITIVE)
}
