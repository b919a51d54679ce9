//! Measures how much of a namespace counts towards its `max-size`.
//!
//! The size of the trees includes overwritten and deleted entries. Compaction may not remove those before the
//! history has passed, so near the limit the live entries are counted instead.

use super::Namespace;
use kvorum_catalog::Result;
use kvorum_catalog::keys::KeyKind;
use kvorum_catalog::purged::PurgeFilter;
use kvorum_engine::{CountBudget, Direction, ScanLimit, Sequence, Tree, View, Visited};
use kvorum_model::{Incarnation, ValueType, incarnation_in};
use std::collections::HashSet;
use std::ops::{Bound, ControlFlow};
use std::time::Duration;

/// The work allowed for one count of a namespace's live data. For a larger namespace, the stored size counts
/// towards `max-size` instead. The number of entries allows for several seconds of history under a high write
/// rate.
const COUNT_BUDGET: CountBudget = CountBudget { keys: 500_000, entries: 4_000_000 };

/// The length of the id with which the key of each element of a large collection begins.
const INCARNATION_BYTES: usize = size_of::<Incarnation>();

/// How long to wait before counting a namespace's live data again after a count was given up.
const COUNT_BACKOFF: Duration = Duration::from_secs(30);

/// How often the live data of a full namespace is counted even if nothing was written, because keys may have
/// expired meanwhile.
const RECOUNT_EVERY: Duration = Duration::from_secs(10);

/// The part of one copy of a namespace that this node stores.
#[derive(Debug, Clone)]
pub struct LocalShare {
    /// Indexes of the shards that have no replica on this node, in ascending order.
    pub absent_shards: Vec<u16>,
    /// The shards that this node stores hold the fraction `part / whole` of one copy of the namespace.
    pub part: u64,
    pub whole: u64,
}

impl Default for LocalShare {
    fn default() -> LocalShare {
        LocalShare { absent_shards: Vec::new(), part: 1, whole: 1 }
    }
}

impl LocalShare {
    fn extrapolate(&self, bytes: u64) -> u64 {
        let total = u128::from(bytes) * u128::from(self.whole) / u128::from(self.part.max(1));
        u64::try_from(total).unwrap_or(u64::MAX)
    }
}

/// The size of one copy of a namespace.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Usage {
    /// The size of the namespace's memtables, tables and blob files. In an available namespace, the keys that have
    /// expired by the statistics of the tables are left out.
    pub(super) stored_bytes: u64,
    /// The part of `stored_bytes` that may have expired too. Only a count can tell.
    doubtful_bytes: u64,
    /// The size without garbage, if that was counted. At most `stored_bytes`.
    pub(super) live_bytes: Option<u64>,
    /// The number of entries on this node, old versions included.
    entries: u64,
    /// The latest write to any tree. Overwriting a hot object changes neither the size nor the number of entries.
    last_write: Sequence,
}

impl Usage {
    /// Returns the usage of a namespace of which only the live size is known.
    pub(super) fn of_live(bytes: u64) -> Usage {
        Usage { stored_bytes: bytes, live_bytes: Some(bytes), ..Usage::default() }
    }

    /// The bytes that count towards `max-size`.
    pub(super) fn charged_bytes(&self) -> u64 {
        self.live_bytes.unwrap_or(self.stored_bytes.saturating_sub(self.doubtful_bytes))
    }

    /// Returns whether both measurements found the trees in the same state.
    pub(super) fn is_unchanged_since(&self, earlier: &Usage) -> bool {
        (self.stored_bytes, self.entries, self.last_write)
            == (earlier.stored_bytes, earlier.entries, earlier.last_write)
    }
}

/// The state that is kept between the measurements of a namespace.
#[derive(Default)]
pub(super) struct UsageMeter {
    pub(super) share: LocalShare,
    /// The time of the last periodic measurement, on the node's monotonic clock.
    pub(super) now: Duration,
    /// Keys that expired by this Unix time in milliseconds do not count, even if the trees must still keep them.
    pub(super) expired_by_ms: Option<u64>,
    pub(super) last: Usage,
    counted_at: Duration,
    no_count_before: Duration,
}

impl UsageMeter {
    /// Measures `namespace`. Takes no latch, because a writer that holds one may be waiting for the result. Near
    /// `bytes_max`, it also counts the size without garbage, unless such a count has recently been given up or the last
    /// one still holds. Sizes are extrapolated from the shards on this node to the whole namespace.
    pub(super) fn measure(&mut self, namespace: &Namespace, bytes_max: u64) -> Usage {
        let local =
            namespace.shards().filter(|(id, _)| self.share.absent_shards.binary_search(&id.index).is_err());
        let trees: Vec<&Tree> = local.filter_map(|(_, shard)| shard.tree.get()).collect();

        let mut usage = Usage::default();
        let mut bytes = 0;
        for stats in trees.iter().map(|tree| tree.stats()) {
            bytes += stats.memtable_bytes + stats.table_bytes + stats.blob_bytes;
            usage.entries += stats.entries;
            usage.last_write = usage.last_write.max(stats.last_write);
        }

        // The statistics give only a range for the size of expired keys. Its lower end is deducted, and the rest is
        // recorded as doubtful.
        if let Some(time) = self.expired_by_ms {
            for tree in &trees {
                let (lowest, highest) = tree.expired_bytes(time).into_inner();
                bytes = bytes.saturating_sub(lowest);
                usage.doubtful_bytes += self.share.extrapolate(highest - lowest);
            }
        }
        usage.stored_bytes = self.share.extrapolate(bytes);

        let is_near_limit = usage.stored_bytes >= bytes_max / 4 * 3;
        let was_full = self.last.charged_bytes() >= bytes_max;
        // Expiry can free space in a full namespace although nothing is written.
        let is_recount_due = was_full
            && self.now >= self.counted_at + RECOUNT_EVERY
            && (self.expired_by_ms.is_some() || trees.iter().any(|tree| has_expiry_times(tree)));

        if usage.is_unchanged_since(&self.last) && self.last.live_bytes.is_some() && !is_recount_due {
            usage = self.last;
        } else if is_near_limit && self.now >= self.no_count_before {
            let live = count_live_bytes(&trees, self.expired_by_ms.unwrap_or(0));
            usage.live_bytes = live.map(|live| self.share.extrapolate(live.min(bytes)));
            self.counted_at = self.now;
            if usage.live_bytes.is_none() {
                self.no_count_before = self.now + COUNT_BACKOFF;
            }
        }

        self.last = usage;
        usage
    }
}

/// Returns whether the tree's tables have entries that can expire. The memtables of a full namespace are soon flushed.
fn has_expiry_times(tree: &Tree) -> bool {
    *tree.expired_bytes(u64::MAX).end() > 0
}

/// Returns the total size of the live entries in `trees`, or `None` if the trees have too many entries for
/// `COUNT_BUDGET` or cannot be read.
fn count_live_bytes(trees: &[&Tree], expired_by_ms: u64) -> Option<u64> {
    let mut budget = COUNT_BUDGET;
    let count = |tree: &&Tree| {
        let live = live_bytes(tree, expired_by_ms, &mut budget);
        live.inspect_err(|error| tracing::debug!("cannot measure {}: {error}", tree.name())).ok().flatten()
    };
    trees.iter().map(count).sum()
}

/// Returns the size of a tree's live entries like [`Tree::live_bytes_after`], but without the elements of collections
/// that were deleted, replaced or trimmed. Returns `None` if `budget` does not suffice.
fn live_bytes(tree: &Tree, expired_by_ms: u64, budget: &mut CountBudget) -> Result<Option<u64>> {
    if tree.entries_with(KeyKind::Element as u8) == 0 {
        return Ok(tree.live_bytes_after(expired_by_ms, budget)?);
    }

    let table_bytes = tree.stats().table_bytes;
    let limit = *budget;
    let Some(mut dead) = dead_elements(tree, limit)? else { return Ok(None) };

    // The engine counts dead elements as live keys, and they must not use up the budget.
    budget.keys += dead.count;
    let Some(bytes) = tree.live_bytes_after(expired_by_ms, budget)? else { return Ok(None) };

    // A compaction may have removed dead elements between the two scans.
    if dead.count > 0 && tree.stats().table_bytes != table_bytes {
        dead = dead_elements(tree, limit)?.unwrap_or_default();
    }
    Ok(Some(bytes.saturating_sub(dead.bytes)))
}

/// Elements that no key refers to. They have no tombstones, so the engine takes them for live entries.
#[derive(Default)]
struct DeadElements {
    count: u64,
    bytes: u64,
}

/// Counts the stored elements of collections that were deleted, replaced or trimmed, and their size. Returns `None` if
/// `budget` does not suffice. The key of an element begins with the id of its collection (its incarnation). The element
/// is dead if no user key refers to that id, or if a purge marker covers it.
fn dead_elements(tree: &Tree, budget: CountBudget) -> Result<Option<DeadElements>> {
    let view = View::newest();
    let limit = ScanLimit { entries: budget.entries, bytes: u64::MAX };
    let first = [KeyKind::User as u8];
    let end = [KeyKind::Owner as u8];

    let mut purged = PurgeFilter::read(tree, &view)?;
    let scan = tree.scan(
        (Bound::Included(&first[..]), Bound::Excluded(&end[..])),
        &view,
        Direction::Forward,
        limit,
    )?;

    let mut in_use = HashSet::new();
    let mut dead = DeadElements::default();
    let mut live_count = 0;
    // User keys precede elements, so all incarnations in use are known before the first element.
    let visited = scan.visit_sizes(&mut |key, found, bytes| {
        let is_dead = match key.strip_prefix(&[KeyKind::Element as u8]) {
            Some(name) => {
                let is_in_use =
                    name.get(..INCARNATION_BYTES).is_some_and(|incarnation| in_use.contains(incarnation));
                // The engine leaves out an element with an expiry time by itself, once that has passed.
                found.expires_at.is_none() && (!is_in_use || purged.has(key, found.version))
            }
            None => {
                let is_collection = ValueType::from_tag(found.tag) != ValueType::String;
                let incarnation = if is_collection { incarnation_in(&found.value) } else { None };
                in_use.extend(incarnation.map(|incarnation| incarnation.as_bytes().to_vec()));
                false
            }
        };

        if is_dead {
            dead.count += 1;
            dead.bytes += bytes;
        } else if found.expires_at.is_none() {
            live_count += 1;
        }

        if live_count > budget.keys { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;

    Ok((visited == Visited::End).then_some(dead))
}
