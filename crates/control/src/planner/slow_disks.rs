//! Detects nodes whose disks are much slower than the others'. Such a node should lead nothing: its leaders
//! stall writes once their buffers are full, and it is never part of a fast majority.

use super::super::detector::View;
use kvorum_sync::StoreId;
use std::collections::BTreeMap;

/// A sync latency below this is never considered slow.
const SLOW_MICROS_MIN: u64 = 100_000;

/// A sync that takes this long counts as slow even if no other node has synced recently, as happens when they
/// all wait for the slow node.
const STALLED_MICROS: u64 = 1_000_000;

/// A disk is slow if its latency is this many times the median of the other nodes.
const SLOW_TIMES: u64 = 8;

/// A disk must be slow for this long without a break, because a compaction or another user of the device can
/// slow any disk for a moment.
const SLOW_FOR_MICROS: u64 = 3_000_000;

/// Nodes with slow disks, and since when.
#[derive(Debug, Default)]
pub(super) struct SlowDisks {
    slow: BTreeMap<StoreId, u64>,
}

impl SlowDisks {
    /// Records the sync latencies that the live nodes report.
    pub(super) fn observe(&mut self, view: &View) {
        self.slow.retain(|store, _| is_slow(view, *store));
        for store in view.sync_micros.keys().filter(|store| is_slow(view, **store)) {
            self.slow.entry(*store).or_insert(view.now);
        }
    }

    /// Returns the nodes whose disks have been slow for at least `SLOW_FOR_MICROS`.
    pub(super) fn slow(&self, now: u64) -> impl Iterator<Item = StoreId> {
        let is_lasting = move |(_, since): &(&StoreId, &u64)| now.saturating_sub(**since) >= SLOW_FOR_MICROS;
        self.slow.iter().filter(is_lasting).map(|(store, _)| *store)
    }
}

/// Returns whether a node's syncs take so long that its disk counts as slow whatever the other nodes report.
pub(super) fn is_stalled(view: &View, store: StoreId) -> bool {
    view.sync_micros.get(&store).is_some_and(|micros| *micros >= STALLED_MICROS)
}

/// Returns whether a node's disk is much slower than the median of the others that have synced recently. With two
/// others the slower one counts. If none has synced, only a stalled disk is slow, and the disk of a single node
/// never is.
pub(crate) fn is_slow(view: &View, store: StoreId) -> bool {
    let latency = view.sync_micros.get(&store).copied().unwrap_or_default();
    if latency < SLOW_MICROS_MIN {
        return false;
    }

    let others = view.sync_micros.iter().filter(|(other, micros)| **other != store && **micros > 0);
    let mut others: Vec<u64> = others.map(|(_, micros)| *micros).collect();
    others.sort_unstable();

    match others.get(others.len() / 2) {
        Some(median) => latency >= SLOW_TIMES.saturating_mul(*median),
        None => latency >= STALLED_MICROS && view.sync_micros.len() > 1,
    }
}
