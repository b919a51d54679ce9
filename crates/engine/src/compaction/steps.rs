//! Divides a compaction for which the disk has no space into steps for which it has.
//!
//! A merge needs space for its outputs until it ends. The smallest merge has one table of the lower level, and the part
//! of an upper table that overlaps it. So an upper table is first split within its level, and the pieces are then
//! merged one by one. Each step is an ordinary compaction.

use super::strategy::{Choice, Shape, bytes_of, ids, overlapping};
use crate::sst::TableMeta;
use bytes::Bytes;

/// The number of pieces into which one split divides the keys, because each counts as a table of its level.
const PIECES_MAX: usize = 8;
/// A piece takes at most this part of a step. The rest is for the table that it is merged with.
const PIECE_PART: u64 = 4;
/// A table is not split for its size alone below this.
const PIECE_BYTES_MIN: u64 = 256 << 10;

/// Returns `choice` if its inputs fit into `step_bytes`, and otherwise its first step. A step that cannot be made
/// smaller is returned too, because its outputs may be much smaller than its inputs. `base` is the level below level 0.
pub(super) fn within_step(shape: &Shape<'_>, choice: Choice, step_bytes: u64, base: usize) -> Choice {
    let Choice::Merge { inputs, to } = &choice else { return choice };
    let tables: Vec<_> = shape.tables().filter(|(_, table)| inputs.contains(&table.id)).collect();
    let fits = tables.iter().map(|(_, table)| table.file_bytes).sum::<u64>() <= step_bytes;

    match tables[..] {
        _ if fits => choice,
        [] | [_] => choice,
        // The tables are listed newest first, so the first has the upper level. A merge within level 0 that does not
        // fit becomes a merge into `base`, which considers all of level 0, because its older tables must leave it
        // first.
        [(0, _), ..] if *to == 0 => first_step(shape, 0, &shape.levels[0], base, step_bytes),
        [(level, _), ..] => {
            let upper: Vec<_> = tables
                .iter()
                .filter(|(table_level, _)| *table_level == level)
                .map(|(_, table)| *table)
                .collect();
            first_step(shape, level, &upper, *to, step_bytes)
        }
    }
}

/// Returns the first step of merging the tables `upper` of `level`, given newest first, into the level `to`.
///
/// That is a merge of as many of the oldest tables as fit into `step_bytes` together with what they overlap. If not
/// even the oldest fits, it is moved if it overlaps nothing, and merged anyway if it is small or has one key, and
/// overlaps one table. Otherwise it is split into pieces that later steps merge.
fn first_step(shape: &Shape<'_>, level: usize, upper: &[&TableMeta], to: usize, step_bytes: u64) -> Choice {
    let overlapped_by = |tables: &[&TableMeta]| overlapping(&shape.levels[to], tables);
    let merge = |tables: &[&TableMeta]| Choice::Merge {
        inputs: ids(tables.iter().copied().chain(overlapped_by(tables))),
        to,
    };
    // All sets of the oldest tables, the largest first.
    let oldest_sets = || (0..upper.len()).map(|first| &upper[first..]);

    if let Some(tables) =
        oldest_sets().find(|tables| bytes_of(tables) + bytes_of(&overlapped_by(tables)) <= step_bytes)
    {
        return merge(tables);
    }

    let oldest = &upper[upper.len() - 1..];
    let properties = &oldest[0].properties;
    let table_bytes = (step_bytes / PIECE_PART).max(PIECE_BYTES_MIN);
    let is_large = oldest[0].file_bytes > 2 * table_bytes && properties.smallest_key < properties.largest_key;
    match overlapped_by(oldest).len() {
        0 => return Choice::Move { table: oldest[0].id, to },
        1 if !is_large => return merge(oldest),
        _ => {}
    }

    // Splitting several tables together saves merging each of them with the same lower tables. They must not meet
    // more tables than the oldest does, or the pieces of a split could be split again at the same keys without end.
    let is_split_together = |tables: &&[&TableMeta]| {
        bytes_of(tables) <= step_bytes && overlapped_by(tables).len() == overlapped_by(oldest).len()
    };
    let tables = oldest_sets().find(is_split_together).unwrap_or(oldest);
    Choice::Split {
        inputs: ids(tables.iter().copied()),
        level,
        cuts: cuts(tables, &overlapped_by(tables)),
        table_bytes,
    }
}

/// Returns the keys at which `tables` are split, so that each piece overlaps fewer of the tables `met`. There is always
/// a key within their range, so repeated splitting ends.
fn cuts(tables: &[&TableMeta], met: &[&TableMeta]) -> Vec<Bytes> {
    if met.len() == 1 {
        // One key may have so many versions that the limit on the size never cuts before it.
        return tables.iter().map(|table| table.properties.largest_key.clone()).max().into_iter().collect();
    }
    let groups = met.chunks(met.len().div_ceil(PIECES_MAX));
    groups.skip(1).map(|group| group[0].properties.smallest_key.clone()).collect()
}
