//! Tests of the compaction strategy without files: its choices, and that it converges to a tree that needs no
//! compaction.

use super::garbage::{Baseline, GARBAGE_MIN, GcLimits};
use super::purge::Purges;
use super::rules::MemorySpan;
use super::strategy::{Choice, Demands, LEVELS, Shape, Sizes, choose};
use crate::sst::{BlobUse, Compression, ExpirySampler, Properties, TableMeta};
use bytes::Bytes;
use proptest::prelude::*;
use std::collections::HashMap;
use std::sync::LazyLock;

const SIZES: Sizes = Sizes {
    level_0_bytes: 1000,
    table_bytes: 400,
    idle: false,
    aim: super::strategy::Aim::Any,
    garbage_min: GARBAGE_MIN,
    step_bytes: u64::MAX,
};

static NO_PURGES: LazyLock<Purges> = LazyLock::new(Purges::default);
static NO_BASELINE: LazyLock<HashMap<u64, Baseline>> = LazyLock::new(HashMap::new);

fn keep_all() -> GcLimits<'static> {
    GcLimits {
        floor: Some(0),
        present: None,
        present_clear: None,
        smallest_in_past: u64::MAX,
        tombstone_floor: 0,
        expiry_floor: 0,
        notes_floor: 0,
        settled_clear: None,
        oldest_view: u64::MAX,
        purges: &NO_PURGES,
        memory: MemorySpan::EMPTY,
        baseline: &NO_BASELINE,
    }
}

fn table(id: u64, smallest: u32, largest: u32, bytes: u64) -> TableMeta {
    let mut properties = Properties::empty(id, 0, 0, Compression::Lz4);
    properties.entries = 100;
    properties.smallest_key = Bytes::copy_from_slice(&smallest.to_be_bytes());
    properties.largest_key = Bytes::copy_from_slice(&largest.to_be_bytes());
    (properties.smallest_version, properties.largest_version) = (1, 100);
    properties.largest_sequence = id;
    TableMeta { id, file_bytes: bytes, hash: 0, properties }
}

fn with(mut table: TableMeta, change: impl FnOnce(&mut Properties)) -> TableMeta {
    change(&mut table.properties);
    table
}

type Levels = [Vec<TableMeta>; LEVELS];

fn levels(filled: Vec<(usize, TableMeta)>) -> Levels {
    let mut levels: Levels = Default::default();
    filled.into_iter().for_each(|(level, table)| levels[level].push(table));
    levels
}

fn chosen(levels: &Levels, gc_limits: &GcLimits<'_>) -> Option<Choice> {
    chosen_with(levels, &SIZES, gc_limits, &Demands::default())
}

fn chosen_with(
    levels: &Levels,
    sizes: &Sizes,
    gc_limits: &GcLimits<'_>,
    demands: &Demands,
) -> Option<Choice> {
    let shape = Shape { levels: std::array::from_fn(|level| levels[level].iter().collect()) };
    choose(&shape, sizes, gc_limits, demands)
}

#[test]
fn a_tree_within_its_size_targets_is_not_compacted() {
    assert_eq!(chosen(&Levels::default(), &keep_all()), None);
    let small = levels(vec![(0, table(3, 0, 9, 300)), (6, table(1, 0, 9, 5000))]);
    assert_eq!(chosen(&small, &keep_all()), None);
}

#[test]
fn a_full_level_0_is_merged_with_all_overlapping_tables() {
    let full = levels(vec![
        (0, table(9, 0, 50, 600)),
        (0, table(8, 20, 90, 600)),
        (6, table(1, 0, 30, 3000)),
        (6, table(2, 31, 95, 3000)),
        (6, table(3, 96, 99, 3000)),
    ]);
    assert_eq!(chosen(&full, &keep_all()), Some(Choice::Merge { inputs: vec![9, 8, 1, 2], to: 6 }));
}

#[test]
fn a_table_without_overlap_is_moved_instead_of_rewritten() {
    let rising =
        levels(vec![(0, table(9, 60, 90, 600)), (0, table(8, 40, 50, 600)), (6, table(1, 0, 30, 3000))]);
    assert_eq!(chosen(&rising, &keep_all()), Some(Choice::Move { table: 8, to: 6 }));
}

#[test]
fn small_tables_are_merged_within_level_0_if_they_overlap_much_more_data() {
    let mut tables: Vec<_> = (0..8).map(|i| (0, table(20 - i, 0, 90, 10))).collect();
    tables.push((6, table(1, 0, 90, 9000)));
    assert_eq!(
        chosen(&levels(tables), &keep_all()),
        Some(Choice::Merge { inputs: (13..=20).rev().collect(), to: 0 })
    );
}

#[test]
fn an_idle_store_compacts_level_0_if_that_is_cheap() {
    let shape = |bytes| levels(vec![(0, table(9, 0, 50, 100)), (6, table(1, 0, 30, bytes))]);
    let quiet = |levels: &Levels| {
        let shape = Shape { levels: std::array::from_fn(|level| levels[level].iter().collect()) };
        choose(&shape, &Sizes { idle: true, ..SIZES }, &keep_all(), &Demands::default())
    };
    assert_eq!(chosen(&shape(900), &keep_all()), None);
    assert_eq!(quiet(&shape(900)), Some(Choice::Merge { inputs: vec![9, 1], to: 6 }));
    assert_eq!(quiet(&shape(9000)), None, "it would cost far more than it is worth");
    assert_eq!(quiet(&levels(vec![(0, table(9, 0, 50, 10))])), Some(Choice::Move { table: 9, to: 6 }));
}

#[test]
fn level_sizes_follow_the_largest_level() {
    // The last level is 100 times the target of level 0, so two levels above it are used, and level 0 goes to
    // the upper one.
    let large = levels(vec![(0, table(9, 0, 9, 1100)), (6, table(1, 5, 9, 100_000))]);
    assert_eq!(chosen(&large, &keep_all()), Some(Choice::Move { table: 9, to: 4 }));
    // A level that exceeds a tenth of the next compacts the table with the least overlap.
    let grown = levels(vec![
        (5, table(2, 0, 9, 9_000)),
        (5, table(3, 10, 19, 9_000)),
        (6, table(4, 0, 9, 60_000)),
        (6, table(5, 10, 19, 40_000)),
    ]);
    assert_eq!(chosen(&grown, &keep_all()), Some(Choice::Merge { inputs: vec![3, 5], to: 6 }));
}

#[test]
fn garbage_is_rewritten_though_no_level_is_too_large() {
    let deleted = |p: &mut Properties| (p.tombstones, p.largest_tombstone) = (30, Some(80));
    let tree = levels(vec![(6, with(table(1, 0, 9, 500), deleted)), (6, table(2, 10, 19, 500))]);
    assert_eq!(chosen(&tree, &keep_all()), None);
    let may = GcLimits { floor: Some(90), tombstone_floor: 80, ..keep_all() };
    assert_eq!(chosen(&tree, &may), Some(Choice::Merge { inputs: vec![1], to: 6 }));
    let looked_at = GcLimits { oldest_view: 0, ..may };
    assert_eq!(chosen(&tree, &looked_at), None, "a snapshot may still need it");
    let tried = HashMap::from([(1, may.baseline_of(&tree[6][0].properties, 6))]);
    assert_eq!(chosen(&tree, &GcLimits { baseline: &tried, ..may }), None, "it was tried");
    let shadowed = levels(vec![(6, with(table(1, 0, 9, 500), |p| p.shadowed = 40))]);
    assert_eq!(chosen(&shadowed, &may), Some(Choice::Merge { inputs: vec![1], to: 6 }));
}

#[test]
fn tombstones_are_compacted_towards_the_entries_that_they_shadow() {
    let deleted = |p: &mut Properties| (p.tombstones, p.largest_tombstone) = (90, Some(80));
    let may = GcLimits { floor: Some(90), tombstone_floor: 80, ..keep_all() };
    let far = levels(vec![(4, with(table(1, 0, 9, 50), deleted)), (6, table(2, 0, 19, 5000))]);
    assert_eq!(chosen(&far, &may), Some(Choice::Move { table: 1, to: 5 }));
    let near = levels(vec![(5, with(table(1, 0, 9, 50), deleted)), (6, table(2, 0, 19, 5000))]);
    assert_eq!(chosen(&near, &may), Some(Choice::Merge { inputs: vec![1, 2], to: 6 }));
}

#[test]
fn fully_expired_tables_are_dropped_unless_older_entries_would_reappear() {
    let expired = |p: &mut Properties| (p.expiring, p.expiry) = (100, Some((5, 8)));
    let may = GcLimits { floor: Some(100), tombstone_floor: 100, expiry_floor: 8, ..keep_all() };
    let drop = Some(Choice::Drop { tables: vec![1], collects: 100 });
    let tree = |others: Vec<(usize, TableMeta)>| {
        levels([vec![(5, with(table(1, 0, 9, 50), expired))], others].concat())
    };
    assert_eq!(chosen(&tree(vec![]), &may), drop);
    assert_eq!(chosen(&tree(vec![(6, table(2, 10, 19, 50))]), &may), drop);
    assert_ne!(chosen(&tree(vec![(6, table(2, 5, 19, 50))]), &may), drop, "it hides an older version");
    let late = |p: &mut Properties| p.smallest_late = Some(100);
    assert_ne!(
        chosen(&tree(vec![(0, with(table(2, 5, 19, 50), late))]), &may),
        drop,
        "a late entry would show"
    );
    for blocked in [
        GcLimits { expiry_floor: 7, ..may },
        GcLimits { tombstone_floor: 99, ..may },
        GcLimits { oldest_view: 0, ..may },
        GcLimits { smallest_in_past: 100, ..may },
        GcLimits { memory: MemorySpan { smallest_version: 100, has_retracts: false }, ..may },
    ] {
        assert_ne!(chosen(&tree(vec![]), &blocked), drop);
    }
}

#[test]
fn cleared_tables_and_released_notes_are_dropped_unread() {
    let tree = levels(vec![(6, table(1, 0, 9, 50)), (6, table(2, 10, 19, 50))]);
    let cleared = GcLimits { settled_clear: Some(101), ..keep_all() };
    assert_eq!(chosen(&tree, &cleared), Some(Choice::Drop { tables: vec![1, 2], collects: 101 }));
    assert_ne!(
        chosen(&tree, &GcLimits { settled_clear: Some(100), ..keep_all() }),
        Some(Choice::Drop { tables: vec![1, 2], collects: 100 }),
        "what was written with the clear lives"
    );
    let noted = |p: &mut Properties| (p.entries, p.notes, p.note_versions) = (0, 5, Some((3, 7)));
    let notes = levels(vec![(0, with(table(1, 0, 0, 50), noted))]);
    assert_eq!(chosen(&notes, &GcLimits { notes_floor: 3, ..keep_all() }), None);
    let most = chosen(&notes, &GcLimits { notes_floor: 7, ..keep_all() });
    assert_eq!(most, Some(Choice::Merge { inputs: vec![1], to: 6 }), "most are released");
    let released = GcLimits { notes_floor: 8, ..keep_all() };
    assert_eq!(chosen(&notes, &released), Some(Choice::Drop { tables: vec![1], collects: 0 }));
}

#[test]
fn tables_that_refer_to_a_collected_blob_file_are_rewritten() {
    let emptying = |file| Demands { victims: vec![file], ..Demands::default() };
    let points = |p: &mut Properties| p.blobs.push(BlobUse { file: 70, bytes: 10, values: 1 });
    let tree = levels(vec![(6, table(1, 0, 9, 50)), (6, with(table(2, 10, 19, 50), points))]);
    let shape = Shape { levels: std::array::from_fn(|level| tree[level].iter().collect()) };
    assert_eq!(choose(&shape, &SIZES, &keep_all(), &emptying(71)), None);
    assert_eq!(
        choose(&shape, &SIZES, &keep_all(), &emptying(70)),
        Some(Choice::Merge { inputs: vec![2], to: 6 })
    );
}

/// Simulates a choice using only properties. The outputs cover the inputs' keys, split at the table size.
fn carry_out(levels: &mut Levels, choice: &Choice, next_id: &mut u64) {
    let mut take = |id: u64| {
        levels.iter_mut().enumerate().find_map(|(level, tables)| {
            let index = tables.iter().position(|table| table.id == id)?;
            Some((level, tables.remove(index)))
        })
    };
    match choice {
        Choice::Drop { tables, .. } => tables.iter().for_each(|id| drop(take(*id))),
        Choice::Move { table, to } => {
            let (from, table) = take(*table).unwrap();
            assert!(from < *to, "tables move down");
            insert(levels, *to, table);
        }
        Choice::Split { inputs, level, cuts, .. } => {
            let inputs: Vec<_> = inputs.iter().map(|id| take(*id).unwrap().1).collect();
            let low = inputs.iter().map(|t| number(&t.properties.smallest_key)).min().unwrap();
            let high = inputs.iter().map(|t| number(&t.properties.largest_key)).max().unwrap();
            let bytes: u64 = inputs.iter().map(|t| t.file_bytes).sum();
            let age = inputs.iter().map(|t| t.properties.largest_sequence).max().unwrap();
            let bounds: Vec<u32> =
                [low].into_iter().chain(cuts.iter().map(number)).chain([high + 1]).collect();
            for piece in bounds.windows(2) {
                *next_id += 1;
                let output = table(*next_id, piece[0], piece[1] - 1, bytes / (bounds.len() as u64 - 1));
                insert(levels, *level, with(output, |p| p.largest_sequence = age));
            }
        }
        Choice::Merge { inputs, to } => {
            let inputs: Vec<_> = inputs.iter().map(|id| take(*id).unwrap().1).collect();
            let low = inputs.iter().map(|t| number(&t.properties.smallest_key)).min().unwrap();
            let high = inputs.iter().map(|t| number(&t.properties.largest_key)).max().unwrap();
            let bytes: u64 = inputs.iter().map(|t| t.file_bytes).sum();
            let pieces = if *to == 0 {
                1
            } else {
                (bytes / SIZES.table_bytes).clamp(1, u64::from(high - low) + 1) as u32
            };
            for piece in 0..pieces {
                let bound =
                    |i: u32| low + ((u64::from(high - low) + 1) * u64::from(i) / u64::from(pieces)) as u32;
                *next_id += 1;
                let output = table(*next_id, bound(piece), bound(piece + 1) - 1, bytes / u64::from(pieces));
                let age = inputs.iter().map(|t| t.properties.largest_sequence).max().unwrap();
                insert(levels, *to, with(output, |p| p.largest_sequence = age));
            }
        }
    }
}

fn number(key: &Bytes) -> u32 {
    u32::from_be_bytes(key[..].try_into().unwrap())
}

fn insert(levels: &mut Levels, level: usize, table: TableMeta) {
    levels[level].push(table);
    if level == 0 {
        levels[0].sort_by_key(|t| std::cmp::Reverse(t.properties.largest_sequence));
    } else {
        levels[level].sort_by(|a, b| a.properties.smallest_key.cmp(&b.properties.smallest_key));
        let apart = |pair: &[TableMeta]| pair[0].properties.largest_key < pair[1].properties.smallest_key;
        assert!(levels[level].windows(2).all(apart), "tables of level {level} overlap");
    }
}

proptest! {
    #[test]
    fn compaction_terminates_with_bounded_write_amplification(flushes in proptest::collection::vec((0u32..1000, 1u32..1000, 20u64..900), 1..60)) {
        let mut levels = Levels::default();
        let mut next_id = 1000;
        let mut written = 0;
        for (i, (low, width, bytes)) in flushes.iter().enumerate() {
            insert(&mut levels, 0, table(i as u64 + 1, *low, low + width, *bytes));
            let mut steps = 0;
            while let Some(choice) = chosen(&levels, &keep_all()) {
                if let Choice::Merge { inputs, .. } = &choice {
                    let inputs = levels.iter().flatten().filter(|t| inputs.contains(&t.id));
                    written += inputs.map(|t| t.file_bytes).sum::<u64>();
                }
                carry_out(&mut levels, &choice, &mut next_id);
                steps += 1;
                prop_assert!(steps < 100, "choosing does not end: {:?}", choice);
            }
            prop_assert!(levels[0].len() < 8 && levels[0].iter().map(|t| t.file_bytes).sum::<u64>() <= 1000);
        }
        let flushed: u64 = flushes.iter().map(|flush| flush.2).sum();
        prop_assert!(written <= flushed * 40, "{} bytes rewritten for {} flushed", written, flushed);
    }
}

/// Returns a table of 100 entries, of which `early` expire at the time 5 and the others at 9000.
fn expiring(early: u64) -> TableMeta {
    let mut sampler = ExpirySampler::default();
    (0..100).for_each(|entry| sampler.add(50, Some(if entry < early { 5 } else { 9000 }), entry));
    with(table(1, 0, 9, 50), |p| {
        (p.expiring, p.expiry) = (100, Some((5, 9000)));
        p.expiry_spread = sampler.finish().map(Box::new);
    })
}

/// Regression test: the estimate assumed that the expiry times are evenly spread between the first and the last.
#[test]
fn one_entry_that_expires_late_does_not_keep_the_others() {
    let may = GcLimits { floor: Some(100), expiry_floor: 8, ..keep_all() };
    let rewritten = Some(Choice::Merge { inputs: vec![1], to: 6 });
    let most = levels(vec![(6, expiring(99))]);
    assert_eq!(chosen(&most, &may), rewritten);
    assert_eq!(chosen(&most, &GcLimits { expiry_floor: 4, ..may }), None);

    let of_earlier_release = levels(vec![(6, with(expiring(99), |p| p.expiry_spread = None))]);
    assert_eq!(chosen(&of_earlier_release, &may), rewritten);

    let one = levels(vec![(6, expiring(1))]);
    assert_eq!(chosen(&one, &may), None);
    assert_eq!(chosen_with(&one, &Sizes { garbage_min: 0, ..SIZES }, &may, &Demands::default()), rewritten);
}

#[test]
fn a_fresh_table_is_cleaned_in_place_before_it_meets_a_much_larger_level() {
    let deleted = |p: &mut Properties| (p.tombstones, p.largest_tombstone) = (90, Some(80));
    let tree = levels(vec![(0, with(table(2, 0, 9, 50), deleted)), (6, table(1, 0, 9, 5000))]);
    let may = GcLimits { floor: Some(100), tombstone_floor: 100, ..keep_all() };
    assert_eq!(chosen(&tree, &may), Some(Choice::Merge { inputs: vec![2], to: 0 }));

    let survived = HashMap::from([(2, may.baseline_of(&tree[0][0].properties, 0))]);
    let again = chosen(&tree, &GcLimits { baseline: &survived, ..may });
    assert_eq!(again, Some(Choice::Merge { inputs: vec![2, 1], to: 6 }));
}

#[test]
fn a_few_tombstones_are_removed_once_scans_have_paid_for_it() {
    let deleted = |p: &mut Properties| (p.tombstones, p.largest_tombstone) = (5, Some(80));
    let tree = levels(vec![(6, with(table(1, 0, 9, 500), deleted))]);
    let may = GcLimits { floor: Some(100), tombstone_floor: 100, ..keep_all() };
    let skipped = |entries| Demands { skipped: HashMap::from([(1, entries)]), ..Demands::default() };

    assert_eq!(chosen_with(&tree, &SIZES, &may, &skipped(1 << 17)), None);
    assert_eq!(
        chosen_with(&tree, &SIZES, &may, &skipped(1 << 18)),
        Some(Choice::Merge { inputs: vec![1], to: 6 })
    );
    assert_eq!(chosen_with(&tree, &SIZES, &keep_all(), &skipped(1 << 18)), None, "they are still needed");
}

/// Regression test: a merge that needed more than a quarter of the free space never ran on a full disk. The steps must
/// also end, although splits and merges within level 0 can undo each other.
#[test]
fn on_a_full_disk_everything_reaches_the_last_level_in_small_steps() {
    for upper_tables in 1..10 {
        for upper_bytes in [50, 100, 200] {
            for step_bytes in [600, 1000, 1500] {
                compact_in_steps(upper_tables, upper_bytes, step_bytes);
            }
        }
    }
}

fn compact_in_steps(upper_tables: u64, upper_bytes: u64, step_bytes: u64) {
    let lower = (0..40).map(|index| (6, table(u64::from(index) + 1, index * 10, index * 10 + 9, 400)));
    let upper = (0..upper_tables).map(|index| (0, table(60 - index, 0, 399, upper_bytes)));
    let mut tree = levels(upper.chain(lower).collect());
    let full = Sizes { garbage_min: 0, step_bytes, ..SIZES };
    let may = GcLimits { floor: Some(100), ..keep_all() };

    let mut next_id = 1000;
    for _ in 0..1000 {
        let Some(choice) = chosen_with(&tree, &full, &may, &Demands::default()) else { break };
        if let Choice::Merge { inputs, .. } | Choice::Split { inputs, .. } = &choice {
            let bytes: u64 =
                tree.iter().flatten().filter(|t| inputs.contains(&t.id)).map(|t| t.file_bytes).sum();
            // The simulated merges leave tables of up to twice the usual size, and a step needs at least one.
            assert!(bytes <= step_bytes.max(2 * SIZES.table_bytes + upper_bytes), "{choice:?}");
        }
        carry_out(&mut tree, &choice, &mut next_id);
        assert!(tree[0].len() < 32, "flushes would stop");
    }
    assert!(tree[..6].iter().all(Vec::is_empty), "{upper_tables} of {upper_bytes} in steps of {step_bytes}");
}
