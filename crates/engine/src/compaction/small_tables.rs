//! Joins small tables in the last level.
//!
//! If keys are written in ascending order, the table of each flush moves down unchanged. With many trees or little memory
//! those tables are small, and a large store would consist of hundreds of thousands of files.

use super::strategy::{Aim, Choice, LEVELS, Shape, Sizes, bytes_of, ids};
use crate::sst::TableMeta;

/// Up to this number of tables, writing their data again would cost more than it saves.
const TOLERATED_TABLES: usize = 128;
/// A table is small below this part of the usual size.
const SMALL_PART: u64 = 8;
const INPUTS_MAX: usize = 32;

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
