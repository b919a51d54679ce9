//! Whose disk is far slower than the others': such a node should lead nothing. What its leader takes in is held back once its buffers are full, and it
//! counts in no quick majority.

use super::super::detector::View;
use kvorum_sync::StoreId;
use std::collections::BTreeMap;

/// Syncs that take less are no reason for anything.
const SLOW_MICROS_MIN: u64 = 100_000;

/// A sync that takes this long is slow even if the other nodes are idle, as they are while they wait for its node.
const STALLED_MICROS: u64 = 1_000_000;
/// So many times as slow as the middle one of the other nodes.
const SLOW_TIMES: u64 = 8;

/// For so long without a break: a compaction or a neighbour on the same device may slow down any disk for a moment.
const SLOW_FOR_MICROS: u64 = 3_000_000;

/// Nodes with slow disks, and since when.
#[derive(Debug, Default)]
pub(super) struct SlowDisks {
    slow: BTreeMap<StoreId, u64>,
}

impl SlowDisks {
    /// Takes in what the living nodes say of their disks.
    pub(super) fn observe(&mut self, view: &View) {
        self.slow.retain(|store, _| is_slow(view, *store));
        for store in view.sync_micros.keys().filter(|store| is_slow(view, **store)) {
            self.slow.entry(*store).or_insert(view.now);
        }
    }

    /// Whose disk has been slow for long enough.
    pub(super) fn slow(&self, now: u64) -> impl Iterator<Item = StoreId> {
        let long = move |(_, since): &(&StoreId, &u64)| now.saturating_sub(**since) >= SLOW_FOR_MICROS;
        self.slow.iter().filter(long).map(|(store, _)| *store)
    }
}

/// Compared with the others that have synced anything lately: of two the slower counts, and a
/// single disk is never slow.
fn is_slow(view: &View, store: StoreId) -> bool {
    let own = view.sync_micros.get(&store).copied().unwrap_or_default();
    let others = view.sync_micros.iter().filter(|(other, micros)| **other != store && **micros > 0);
    let mut others: Vec<u64> = others.map(|(_, micros)| *micros).collect();
    others.sort_unstable();
    let middle = others.get(others.len() / 2);
    match middle {
        Some(middle) => own >= SLOW_MICROS_MIN && own >= SLOW_TIMES.saturating_mul(*middle),
        None => own >= STALLED_MICROS && view.sync_micros.len() > 1,
    }
}
