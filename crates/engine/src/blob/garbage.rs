//! Selects the blob files that are worth garbage collecting or joining.

use crate::sst::TableMeta;
use crate::tree::Sources;
use crate::version::BlobFile;
use std::cmp::Reverse;
use std::collections::HashMap;

/// A blob file is garbage collected when its dead bytes reach its size divided by this number.
const DEAD_PART: u64 = 2;
/// The blob file with the largest share of dead bytes is garbage collected, whatever its own ratio, when the dead bytes
/// of all blob files reach their total size divided by this number.
const DEAD_PART_OF_ALL: u64 = 4;
/// Up to this number of blob files in a tree, joining them would cost more than it saves.
const TOLERATED_FILES: usize = 128;
/// A blob file is small below this part of the size of a table.
const SMALL_PART: u64 = 8;
/// Fewer blob files are not worth joining.
const JOINED_FILES_MIN: usize = 4;

/// Returns the bytes that tables refer to in each blob file. Unreferenced files are omitted.
pub(crate) fn live_bytes<'a>(tables: impl Iterator<Item = &'a TableMeta>) -> HashMap<u64, u64> {
    let mut live = HashMap::new();
    for blob in tables.flat_map(TableMeta::blobs) {
        *live.entry(blob.file).or_insert(0) += blob.bytes;
    }
    live
}

/// The sizes of the values in a blob file.
struct Usage {
    file: u64,
    all: u64,
    dead: u64,
    /// The bytes that the present refers to. The past is never rewritten for their sake, because it ends by itself.
    movable: u64,
}

impl Usage {
    fn dead_thousandths(&self) -> u64 {
        self.dead * 1000 / self.all.max(1)
    }
}

/// Returns the blob files to garbage collect, whose live values are then moved out table by table. The files with the
/// largest share of dead bytes come first, and more than one is chosen only if their values fit into `moved_bytes_max`.
///
/// If space is short, `dead_min` is the share in thousandths that makes a file worth collecting.
///
/// Only values that the levels (the present) refer to can be moved. Those of the past, which holds old entries for
/// reads of earlier states, count as live but stay where they are.
pub(crate) fn victims(sources: &Sources, dead_min: Option<u64>, moved_bytes_max: u64) -> Vec<u64> {
    let present = live_bytes(sources.levels.tables().map(|table| &table.meta));
    let past = live_bytes(sources.past.tables().map(|table| &table.meta));
    let usage = |blob: &BlobFile| {
        let movable = present.get(&blob.id).copied().unwrap_or(0);
        let live = movable + past.get(&blob.id).copied().unwrap_or(0);
        Usage { file: blob.id, all: blob.value_bytes, dead: blob.value_bytes.saturating_sub(live), movable }
    };

    let mut files: Vec<Usage> = sources.blobs.iter().map(|blob| usage(&blob.meta)).collect();
    let all: u64 = files.iter().map(|usage| usage.all).sum();
    let is_space_short = dead_min.is_some();
    // A file with values of the past cannot be freed now, so copying its other values would only take more space.
    files.retain(|usage| {
        usage.dead > 0 && usage.movable > 0 && !(is_space_short && past.contains_key(&usage.file))
    });
    files.sort_unstable_by_key(|usage| (Reverse(usage.dead_thousandths()), usage.file));
    let has_much_garbage = files.iter().map(|usage| usage.dead).sum::<u64>() >= all / DEAD_PART_OF_ALL;

    let mut victims = Vec::new();
    let mut moved_bytes = 0;
    for usage in files {
        moved_bytes += usage.movable;
        let is_worth_it = usage.dead_thousandths() >= dead_min.unwrap_or(1000 / DEAD_PART);
        // If the files hold much garbage in total, the worst one is collected even if its own share is too low.
        let is_chosen = if victims.is_empty() {
            is_worth_it || has_much_garbage
        } else {
            is_worth_it && moved_bytes <= moved_bytes_max
        };
        if !is_chosen {
            break;
        }
        victims.push(usage.file);
    }
    victims
}

/// Returns the small blob files that a merge of the tables `inputs` should join. Only files whose values are all in these
/// tables qualify, so the merge frees them, and leaves no garbage that would need another one.
pub(crate) fn small_files(
    sources: &Sources,
    inputs: &[u64],
    table_bytes: u64,
    moved_bytes_max: u64,
) -> Vec<u64> {
    if sources.blobs.iter().count() <= TOLERATED_FILES {
        return Vec::new();
    }

    let tables = sources.levels.tables().filter(|table| inputs.contains(&table.id()));
    let in_inputs = live_bytes(tables.map(|table| &table.meta));

    let mut files = Vec::new();
    let mut moved_bytes = 0;
    for blob in sources.blobs.iter().map(|blob| &blob.meta) {
        let is_small = blob.value_bytes < table_bytes / SMALL_PART;
        if is_small && in_inputs.get(&blob.id) == Some(&blob.value_bytes) {
            moved_bytes += blob.value_bytes;
            if moved_bytes > table_bytes.min(moved_bytes_max) {
                break;
            }
            files.push(blob.id);
        }
    }
    if files.len() < JOINED_FILES_MIN { Vec::new() } else { files }
}
