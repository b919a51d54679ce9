//! Finds the keys that read wrongly because a release up to 0.2.0 misplaced a table of level 0. The cause is
//! described in `version/legacy_order.rs`.

use crate::error::Result;
use crate::iter::{Bounds, Cursor, TableCursor};
use crate::sst::{LateBits, Reading};
use crate::types::{Kind, Space};
use crate::version::{Files, Levels, TableFile, TreeRecord, may_hide_newer};
use std::cmp::Reverse;
use std::ops::Bound;
use std::sync::Arc;

/// A tree whose tables are in the wrong order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Misordered {
    /// The name of the tree.
    pub tree: String,
    /// The number of entries that lookups missed because an older version of their key came first. Opening
    /// the store repairs these.
    pub hidden_entries: u64,
    /// The number of undone ("retracted") entries that may be visible again because the tables are in the
    /// wrong order. The store does not record whether they were written before or after their retraction, so
    /// the tree must be replaced with a correct copy.
    pub revived_entries: u64,
}

/// Finds the entries of a tree that a misplaced table hides. Each table that 0.2.0 or earlier may have misplaced in
/// level 0 is compared with the older tables whose versions it may hide. Returns `None` if no entry reads wrongly.
pub(super) fn check(record: &TreeRecord, files: &Arc<Files>) -> Result<Option<Misordered>> {
    let levels = Levels::of(record, files);
    let tables: Vec<_> = levels.tables().collect();
    let mut found = Misordered { tree: record.name.clone(), ..Misordered::default() };

    for (index, table) in tables.iter().enumerate() {
        let properties = &table.meta.properties;
        // Only a table that such a release wrote in this store, and that has not been verified since, can be misplaced.
        if properties.late_bits != LateBits::Unverified || table.foreign.is_some() {
            continue;
        }
        for older in &tables[index + 1..] {
            if may_hide_newer(properties, &older.meta.properties) {
                compare(table, older, &mut found)?;
            }
        }
    }
    Ok((found.hidden_entries + found.revived_entries > 0).then_some(found))
}

/// Counts the entries of `older` that read wrongly because `table` is searched first: higher versions that a lookup
/// misses because it stops in `table`, and retract markers whose undone write is visible again in `table`.
fn compare(table: &TableFile, older: &TableFile, found: &mut Misordered) -> Result<()> {
    let properties = &table.meta.properties;
    let older_properties = &older.meta.properties;
    let ingested_together =
        older.foreign.is_some() && properties.largest_sequence == older_properties.largest_sequence;
    let common = Bounds {
        low: Bound::Included((&properties.smallest_key).max(&older_properties.smallest_key).clone()),
        high: Bound::Included((&properties.largest_key).min(&older_properties.largest_key).clone()),
    };

    let backward = false;
    let mut front = TableCursor::new(table, Space::Data, &common, backward, Reading::Bulk)?;
    let mut behind = TableCursor::new(older, Space::Data, &common, backward, Reading::Bulk)?;

    // Both tables are sorted by key, then by descending version. `front` stops at its first entry that is not
    // before the current entry of `behind`. If the keys are equal, that is the first entry that a lookup at
    // the version of `behind` finds.
    while let (Some(&first), Some(&second)) = (front.head(), behind.head()) {
        if (front.key(), Reverse(first.version)) < (behind.key(), Reverse(second.version)) {
            front.advance()?;
            continue;
        }

        if front.key() == behind.key() && first.kind != Kind::Retract {
            let is_retract = second.kind == Kind::Retract;
            // An entry that is marked as late makes a lookup search the older tables too, so it hides nothing.
            found.hidden_entries += u64::from(first.version < second.version && !first.late && !is_retract);
            found.revived_entries +=
                u64::from(first.version == second.version && is_retract && ingested_together);
        }
        behind.advance()?;
    }
    Ok(())
}
