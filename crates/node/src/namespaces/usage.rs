//! Measures how much of a namespace counts towards its `max-size`.
//!
//! The size of the trees includes overwritten and deleted entries. Compaction may not remove those before the
//! history has passed, so near the limit the live entries are counted instead.

use super::Namespace;
use kvorum_engine::{CountBudget, Tree};
use std::time::Duration;

/// The work allowed for one count of a namespace's live data. For a larger namespace, the stored size counts
/// towards `max-size` instead. The number of entries allows for several seconds of history under a high write
/// rate.
const COUNT_BUDGET: CountBudget = CountBudget { keys: 500_000, entries: 4_000_000 };

/// How long to wait before counting a namespace's live data again after a count was given up.
const COUNT_BACKOFF: Duration = Duration::from_secs(30);

/// The part of one copy of a namespace that this node stores.
#[derive(Debug, Clone)]
pub(crate) struct LocalShare {
    /// Indexes of the shards that have no replica on this node, in ascending order.
    pub(crate) absent_shards: Vec<u16>,
    /// The shards that this node stores hold the fraction `part / whole` of one copy of the namespace.
    pub(crate) part: u64,
    pub(crate) whole: u64,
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
    /// The size of the namespace's memtables, tables and blob files.
    pub(super) stored_bytes: u64,
    /// The size without garbage, if that was counted. At most `stored_bytes`.
    pub(super) live_bytes: Option<u64>,
    /// The number of entries on this node, old versions included.
    entries: u64,
}

impl Usage {
    /// Returns the usage of a namespace of which only the live size is known.
    pub(super) fn of_live(bytes: u64) -> Usage {
        Usage { stored_bytes: bytes, live_bytes: Some(bytes), entries: 0 }
    }

    /// The bytes that count towards `max-size`.
    pub(super) fn charged_bytes(&self) -> u64 {
        self.live_bytes.unwrap_or(self.stored_bytes)
    }

    /// Returns whether both measurements found the same size and number of entries, in which case the trees
    /// are assumed to be unchanged.
    pub(super) fn is_unchanged_since(&self, earlier: &Usage) -> bool {
        (self.stored_bytes, self.entries) == (earlier.stored_bytes, earlier.entries)
    }
}

/// The state that is kept between the measurements of a namespace.
#[derive(Default)]
pub(super) struct UsageMeter {
    pub(super) share: LocalShare,
    /// The time of the last periodic measurement, on the node's monotonic clock.
    pub(super) now: Duration,
    pub(super) last: Usage,
    no_count_before: Duration,
}

impl UsageMeter {
    /// Measures `namespace`. Takes no latch, because a writer that holds one may be waiting for the result.
    pub(super) fn measure(&mut self, namespace: &Namespace, bytes_max: u64) -> Usage {
        let local =
            namespace.shards().filter(|(id, _)| self.share.absent_shards.binary_search(&id.index).is_err());
        let trees: Vec<&Tree> = local.filter_map(|(_, shard)| shard.tree.get()).collect();
        let (mut bytes, mut entries) = (0, 0);
        for stats in trees.iter().map(|tree| tree.stats()) {
            bytes += stats.memtable_bytes + stats.table_bytes + stats.blob_bytes;
            entries += stats.entries;
        }
        let mut usage = Usage { stored_bytes: self.share.extrapolate(bytes), live_bytes: None, entries };
        let is_near_limit = usage.stored_bytes >= bytes_max / 4 * 3;
        if usage.is_unchanged_since(&self.last) && self.last.live_bytes.is_some() {
            usage = self.last;
        } else if is_near_limit && self.now >= self.no_count_before {
            usage.live_bytes = count_live_bytes(&trees).map(|live| self.share.extrapolate(live.min(bytes)));
            if usage.live_bytes.is_none() {
                self.no_count_before = self.now + COUNT_BACKOFF;
            }
        }
        self.last = usage;
        usage
    }
}

/// Returns the total size of the live entries in `trees`, or `None` if the trees have too many entries for
/// `COUNT_BUDGET` or cannot be read.
fn count_live_bytes(trees: &[&Tree]) -> Option<u64> {
    let mut budget = COUNT_BUDGET;
    let count = |tree: &&Tree| {
        let live = tree.live_bytes(&mut budget);
        live.inspect_err(|error| tracing::debug!("cannot measure {}: {error}", tree.name())).ok().flatten()
    };
    trees.iter().map(count).sum()
}
