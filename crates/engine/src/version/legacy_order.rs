//! Upgrades manifests of releases up to 0.2.0, which ordered level 0 by each table's largest sequence number.
//!
//! An entry's *late bit* means that an older table may have a higher version of its key, so that a lookup
//! must not stop at the entry. Ingested tables share one sequence number. When such a build rewrote one of
//! them, it put the output in front of the others and cleared its late bits, so lookups stopped at old
//! versions. The original position is not stored anywhere. The repair does not need it: a table whose entries
//! all count as late hides nothing, and the next compaction of the table computes correct bits.

use super::state::{StoreState, TreeRecord};
use crate::sst::{LateBits, Properties};

/// Sorts the level 0 tables of a store of 0.2.0 or earlier by their largest sequence, as that release did.
/// Its manifest lists the tables in the order in which they were finished, which differs if a flush overtook
/// a compaction.
pub(crate) fn sort_legacy_level_0(state: &mut StoreState) {
    for level_0 in state.trees.values_mut().map(|record| &mut record.levels[0]) {
        if level_0.iter().any(|(meta, _)| meta.properties.late_bits == LateBits::Unverified) {
            level_0.sort_by_key(|(meta, _)| meta.properties.largest_sequence);
        }
    }
}

/// Returns whether `table` may hold a key at a version that is not above the key's version in `older`.
pub(crate) fn may_hide_newer(table: &Properties, older: &Properties) -> bool {
    older.largest_version >= table.smallest_version && table.overlaps(older)
}

/// Makes lookups continue to older tables after a hit in any table that 0.2.0 or earlier may have misplaced
/// in level 0. This reads no table, so it also affects some that are in order; that costs their lookups a
/// probe of the older tables.
pub(crate) fn repair_legacy_order(state: &mut StoreState) {
    for record in state.trees.values_mut() {
        if is_visibly_misordered(record) {
            tracing::warn!(
                event = "table_order_repaired",
                tree = record.name,
                "release 0.2.0 or earlier left the tables of this tree in the wrong order. Reads are correct from now \
                 on, but earlier ones may have returned old values: run `kvorum cluster verify`"
            );
        }
        for level in 0..record.levels.len() {
            for index in 0..record.levels[level].len() {
                classify_late_bits(record, level, index);
            }
        }
    }
}

/// Decides whether a lookup may stop at a hit in this table, if release 0.2.0 or earlier wrote it and it is still
/// unverified. If the table may be misplaced, its late bits (the flags that say whether an older table may have a
/// higher version of a key) are ignored, so that lookups must go on to older tables after a hit in it.
///
/// That applies if the table was ingested from another store (`foreign`), or if an older table overlaps its keys and
/// reaches its versions. Otherwise its late bits are marked as correct.
fn classify_late_bits(record: &mut TreeRecord, level: usize, index: usize) {
    let (meta, foreign) = &record.levels[level][index];
    if meta.properties.late_bits != LateBits::Unverified {
        return;
    }

    // The manifest lists level 0 oldest first. The tables of a deeper level do not overlap each other.
    let older_in_level = if level == 0 { &record.levels[0][..index] } else { &[] };
    let mut older = older_in_level.iter().chain(record.levels[level + 1..].iter().flatten());
    let is_suspect =
        foreign.is_some() || older.any(|(older, _)| may_hide_newer(&meta.properties, &older.properties));

    let (meta, _) = &mut record.levels[level][index];
    let properties = &mut meta.properties;
    if is_suspect {
        properties.ignore_late_bits();
    } else {
        properties.late_bits = LateBits::Correct;
    }
}

/// Returns whether level 0 shows a fault of release 0.2.0 or earlier: a table that it rewrote ranks as newer than
/// an overlapping table that was ingested with it and has later versions. Tables of one ingestion are recognized by
/// their equal largest sequence. `foreign` is set for a table that was ingested and not rewritten since.
fn is_visibly_misordered(record: &TreeRecord) -> bool {
    let level_0 = &record.levels[0];
    level_0.iter().enumerate().any(|(index, (meta, foreign))| {
        let table = &meta.properties;
        let ingested = level_0[..index].iter().filter(|(_, foreign)| foreign.is_some());
        let is_newer = |other: &Properties| {
            other.largest_sequence == table.largest_sequence
                && other.largest_version > table.largest_version
                && other.overlaps(table)
        };
        foreign.is_none()
            && table.late_bits == LateBits::Unverified
            && ingested.map(|(meta, _)| &meta.properties).any(is_newer)
    })
}
