//! Joins small tables in the last level.
//!
//! If keys are written in ascending order, the table of each flush moves down unchanged. With many trees or little memory
//! those tables are small, and a large store would consist of hundreds of thousands of files.

use crate::sst::TableMeta;

/// Up to this number of tables, writing their data again would cost more than it saves.
const TOLERATED_TABLES: usize = 128;
/// A table is small below this part of the usual size.
const SMALL_PART: u64 = 8;
const INPUTS_MAX: usize = 32;

/// Returns adjacent small tables of a level, if there are enough of them to join. `table_bytes` is the usual size.
/// Enough means half of that size together, or `INPUTS_MAX` tables, and the first such range is returned. A level with
/// at most `TOLERATED_TABLES` tables is left alone, because rewriting would cost more than it saves.
pub(super) fn small_neighbours<'l, 't>(
    tables: &'l [&'t TableMeta],
    table_bytes: u64,
) -> Option<&'l [&'t TableMeta]> {
    if tables.len() <= TOLERATED_TABLES {
        return None;
    }

    let is_small =
        |table: &TableMeta| table.properties.entries > 0 && table.file_bytes < table_bytes / SMALL_PART;
    let is_enough = |inputs: &&[&TableMeta]| {
        let bytes: u64 = inputs.iter().map(|table| table.file_bytes).sum();
        inputs.len() == INPUTS_MAX || bytes >= table_bytes / 2
    };

    let mut runs = tables.chunk_by(|one, next| is_small(one) && is_small(next));
    runs.find_map(|run| (2..=run.len()).map(|length| &run[..length]).find(is_enough))
}
