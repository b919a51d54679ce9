//! Joins small tables in the last level, and small blob files.
//!
//! If keys are written in ascending order, the table of each flush moves down unchanged. With many trees or little memory
//! those tables are small, and a large store would consist of hundreds of thousands of files.

use super::strategy::{Aim, Choice, LEVELS, Shape, Sizes, bytes_of, ids};
use crate::blob::live_bytes;
use crate::sst::TableMeta;
use crate::tree::Sources;

/// Up to this number of tables, writing their data again would cost more than it saves.
const TOLERATED_TABLES: usize = 128;
/// A table is small below this part of the usual size.
const SMALL_PART: u64 = 8;
const INPUTS_MAX: usize = 32;
/// Fewer blob files are not worth joining.
const BLOB_FILES_MIN: usize = 4;

/// Returns a merge of adjacent small tables, if there are enough of them and nothing is short.
pub(super) fn join_small_tables(shape: &Shape<'_>, sizes: &Sizes) -> Option<Choice> {
    let tables = &shape.levels[LEVELS - 1];
    let has_space = !sizes.is_short() && sizes.table_bytes <= sizes.step_bytes;
    if tables.len() <= TOLERATED_TABLES || sizes.aim != Aim::Any || !has_space {
        return None;
    }

    let is_small =
        |table: &TableMeta| table.properties.entries > 0 && table.file_bytes < sizes.table_bytes / SMALL_PART;
    let is_enough =
        |inputs: &&[&TableMeta]| inputs.len() == INPUTS_MAX || bytes_of(inputs) >= sizes.table_bytes / 2;

    let mut runs = tables.chunk_by(|one, next| is_small(one) && is_small(next));
    let inputs = runs.find_map(|run| (2..=run.len()).map(|length| &run[..length]).find(is_enough))?;
    Some(Choice::Merge { inputs: ids(inputs.iter().copied()), to: LEVELS - 1 })
}

/// Returns the small blob files that a merge of the tables `inputs` should join. Only files whose values are all in these
/// tables qualify, so the merge frees them, and leaves no garbage that would need another one.
pub(super) fn small_blob_files(sources: &Sources, inputs: &[u64], sizes: &Sizes) -> Vec<u64> {
    if sizes.is_short() || sources.blobs.iter().count() <= TOLERATED_TABLES {
        return Vec::new();
    }

    let tables = sources.levels.tables().filter(|table| inputs.contains(&table.id()));
    let in_inputs = live_bytes(tables.map(|table| &table.meta));
    let is_small = |bytes| bytes < sizes.table_bytes / SMALL_PART;

    let mut files = Vec::new();
    let mut moved_bytes = 0;
    for blob in sources.blobs.iter().map(|blob| &blob.meta) {
        if is_small(blob.value_bytes) && in_inputs.get(&blob.id) == Some(&blob.value_bytes) {
            moved_bytes += blob.value_bytes;
            if moved_bytes > sizes.table_bytes.min(sizes.step_bytes / 2) {
                break;
            }
            files.push(blob.id);
        }
    }
    if files.len() < BLOB_FILES_MIN { Vec::new() } else { files }
}
