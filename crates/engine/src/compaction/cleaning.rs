//! Chooses the compactions that remove garbage from a tree whose levels all have their proper sizes.

use super::garbage::GcLimits;
use super::strategy::{
    Choice, Demands, LEVELS, MEETS_FACTOR_MAX, Shape, Sizes, bytes_of, ids, into_next_level, overlapping,
};
use crate::sst::TableMeta;

/// The cost of a compaction, measured in entries that a scan skips. This fixed part covers its files and its syncs,
/// and `SKIPPED_ENTRIES_EACH` is added for each entry that it reads.
pub(super) const SKIPPED_ENTRIES_MIN: u64 = 1 << 17;
const SKIPPED_ENTRIES_EACH: u64 = 4;

/// Chooses a compaction that removes garbage, or returns `None` if none is worth its cost. `base` is the level below
/// level 0.
///
/// The reasons, in order of priority: a large share of garbage in a table; overwritten data, if the disk is short of
/// space or the store is idle; blob files that should be emptied; any expired value, if the disk is full; garbage
/// that slows down scans.
pub(super) fn clean(
    shape: &Shape<'_>,
    sizes: &Sizes,
    gc_limits: &GcLimits<'_>,
    demands: &Demands,
    base: usize,
) -> Option<Choice> {
    if let Some((level, table)) = gc_limits.table_with_most_garbage(shape, sizes.garbage_min) {
        return Some(remove_garbage(shape, gc_limits, level, table, base));
    }

    let seeks_overwrites = sizes.is_short() || sizes.idle;
    let overwriting =
        if seeks_overwrites { most_overwriting(shape, gc_limits, sizes.garbage_min) } else { None };
    let for_space = overwriting
        .or_else(|| table_referring_to(shape, &demands.victims))
        // The threshold falls to 0 when the disk is full.
        .or_else(|| if sizes.garbage_min == 0 { gc_limits.any_expired(shape) } else { None });

    match for_space {
        Some((level, table)) => Some(merge_with_older_data(shape, level, table, base)),
        None => remove_garbage_for_scans(shape, gc_limits, demands, base),
    }
}

/// Chooses how to remove the garbage of a table. It is rewritten on its own if purge markers (range deletions) cover
/// much of it, or if it comes from a flush and overlaps far more data in the level `base`. Otherwise it is compacted
/// together with the tables beneath it.
fn remove_garbage(
    shape: &Shape<'_>,
    gc_limits: &GcLimits<'_>,
    level: usize,
    table: &TableMeta,
    base: usize,
) -> Choice {
    // The garbage of a flush is mostly what the floors had not yet passed, and needs no other table to be removed.
    // Only tables that a compaction has written have a baseline.
    let is_from_flush = level == 0 && gc_limits.baseline(table).is_none();
    let overlaps_much =
        || bytes_of(&overlapping(&shape.levels[base], &[table])) > table.file_bytes * MEETS_FACTOR_MAX;

    if gc_limits.is_purged(table) || is_from_flush && overlaps_much() {
        Choice::Merge { inputs: vec![table.id], to: level }
    } else {
        merge_with_older_data(shape, level, table, base)
    }
}

/// Returns a compaction that removes dead entries which slow down scans, if scans have already spent more on
/// skipping those of one table than the compaction costs. Both are measured in skipped entries. `base` is the level
/// into which level 0 is merged.
fn remove_garbage_for_scans(
    shape: &Shape<'_>,
    gc_limits: &GcLimits<'_>,
    demands: &Demands,
    base: usize,
) -> Option<Choice> {
    shape.tables().find_map(|(level, table)| {
        let skipped = *demands.skipped.get(&table.id)?;
        // Garbage that the table already had when it was written would survive again, unless the table can be
        // merged with deeper ones.
        let excused = if level > 0 && shape.is_bottom(level, table) { gc_limits.excused(table) } else { 0 };
        if !gc_limits.may_have_garbage(&table.properties, excused) {
            return None;
        }

        let choice = remove_garbage(shape, gc_limits, level, table, base);
        let entries: u64 = match &choice {
            Choice::Merge { inputs, .. } => {
                let inputs = shape.tables().filter(|(_, table)| inputs.contains(&table.id));
                inputs.map(|(_, table)| table.properties.entries).sum()
            }
            _ => 0,
        };
        (skipped >= SKIPPED_ENTRIES_MIN + entries * SKIPPED_ENTRIES_EACH).then_some(choice)
    })
}

/// Returns the table whose move to the next level frees the most space for its cost, if it frees at least
/// `garbage_min` thousandths of what it reads. Each entry is assumed to replace an older one.
fn most_overwriting<'a>(
    shape: &Shape<'a>,
    gc_limits: &GcLimits<'_>,
    garbage_min: u64,
) -> Option<(usize, &'a TableMeta)> {
    let gain = |(level, table): (usize, &'a TableMeta)| {
        if level == LEVELS - 1 || !gc_limits.is_settled(&table.properties) {
            return None;
        }

        let upper = if level == 0 { with_older_of_level_0(shape, table) } else { vec![table] };
        let lower: Vec<_> =
            shape.levels[level + 1..].iter().flat_map(|tables| overlapping(tables, &upper)).collect();
        let all = [&upper[..], &lower].concat();

        let entries =
            |tables: &[&TableMeta]| tables.iter().map(|table| table.properties.entries).sum::<u64>();
        // Assume that keys overlap as much as they can, so that only as many remain as the largest input has. The
        // lower tables count as one input.
        let distinct = upper.iter().map(|table| table.properties.entries).fold(entries(&lower), u64::max);
        let values = entries(&all) - all.iter().map(|table| table.properties.tombstones).sum::<u64>();
        let bytes_per_value = all.iter().map(|table| table.bytes_with_blobs()).sum::<u64>() / values.max(1);

        let freed_bytes = (entries(&all) - distinct) * bytes_per_value;
        let thousandths = freed_bytes.saturating_mul(1000) / bytes_of(&all).max(1);
        (freed_bytes > 0 && thousandths >= garbage_min).then_some((thousandths, level, table))
    };
    let best = shape.tables().filter_map(gain).max_by_key(|(thousandths, _, table)| (*thousandths, table.id));
    best.map(|(_, level, table)| (level, table))
}

fn with_older_of_level_0<'a>(shape: &Shape<'a>, table: &TableMeta) -> Vec<&'a TableMeta> {
    shape.levels[0].iter().copied().skip_while(|other| other.id != table.id).collect()
}

/// Chooses a compaction that brings a table with garbage together with the older data that it overlaps. A table of
/// level 0 is merged into the level `base`. Any other is merged into the next level if that overlaps it, only moved
/// if the first overlap is deeper, and rewritten in place if there is none.
fn merge_with_older_data(shape: &Shape<'_>, level: usize, table: &TableMeta, base: usize) -> Choice {
    if level == 0 {
        // Include all older tables, because the garbage shadows their entries or is shadowed by them.
        let inputs = with_older_of_level_0(shape, table);
        let overlapped = overlapping(&shape.levels[base], &inputs);
        return Choice::Merge { inputs: ids(inputs.into_iter().chain(overlapped)), to: base };
    }

    let next = (level + 1..LEVELS).find(|&below| !overlapping(&shape.levels[below], &[table]).is_empty());
    match next {
        Some(below) if below == level + 1 => into_next_level(shape, level, table),
        // Move the table down to just above the first level that overlaps it.
        Some(below) => Choice::Move { table: table.id, to: below - 1 },
        None => Choice::Merge { inputs: vec![table.id], to: level },
    }
}

/// Returns a table that refers to a blob file that should be emptied. Deeper levels come first, because their
/// data is the most long-lived.
fn table_referring_to<'a>(shape: &Shape<'a>, victims: &[u64]) -> Option<(usize, &'a TableMeta)> {
    let points = |table: &&&TableMeta| table.blobs().iter().any(|blob| victims.contains(&blob.file));
    let level = |level: usize| shape.levels[level].iter().find(points).map(|table| (level, *table));
    (0..LEVELS).rev().find_map(level)
}
