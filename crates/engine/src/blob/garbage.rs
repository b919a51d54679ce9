//! Selects the blob files that are worth garbage collecting.

use super::BlobSet;
use crate::sst::TableMeta;
use std::collections::HashMap;

/// A blob file is garbage collected when its dead bytes reach its size divided by this number.
const DEAD_PART: u64 = 2;
/// The blob file with the most dead bytes is garbage collected, whatever its own ratio, when the dead bytes
/// of all blob files reach their total size divided by this number.
const DEAD_PART_OF_ALL: u64 = 4;

/// Returns the bytes that tables refer to in each blob file. Unreferenced files are omitted.
pub(crate) fn live_bytes<'a>(tables: impl Iterator<Item = &'a TableMeta>) -> HashMap<u64, u64> {
    let mut live = HashMap::new();
    for blob in tables.flat_map(TableMeta::blobs) {
        *live.entry(blob.file).or_insert(0) += blob.bytes;
    }
    live
}

/// Returns the blob files to garbage collect. Only a few are chosen at a time, because their live values are
/// moved out table by table.
pub(crate) fn victims(blobs: &BlobSet, live: &HashMap<u64, u64>) -> Vec<u64> {
    let mut files: Vec<(u64, u64, u64)> = blobs
        .iter()
        .map(|blob| (blob.meta.id, blob.meta.value_bytes, live.get(&blob.meta.id).copied().unwrap_or(0)))
        .map(|(id, all, live)| (all.saturating_sub(live), all, id))
        .filter(|&(dead, all, _)| dead > 0 && dead < all)
        .collect();
    files.sort_unstable_by(|a, b| b.cmp(a));
    let all: u64 = blobs.iter().map(|blob| blob.meta.value_bytes).sum();
    let dead: u64 = files.iter().map(|(dead, ..)| dead).sum();
    let worst = files.first().filter(|_| dead >= all / DEAD_PART_OF_ALL).map(|(_, _, id)| *id);
    let half = files.iter().filter(|(dead, all, _)| *dead >= all / DEAD_PART).map(|(_, _, id)| *id);
    let mut victims: Vec<u64> = worst.into_iter().chain(half).collect();
    victims.sort_unstable();
    victims.dedup();
    victims
}
