//! The catalog of tree names and GC watermarks ("floors") that is stored next to a fully retained log. Log
//! records identify trees only by id, and the data directory that has the other information may be lost.
//!
//! The file is a manifest that contains only trees. Its floors are those of the last manifest edit that
//! included one; outdated floors only retain more data.

use crate::error::{Error, Result};
use crate::fs::Fs;
use crate::version::{Change, Manifest, StoreState, read_manifest};
use std::path::Path;

/// Durably replaces the catalog in the log directory with the trees of `state`. The catalog is a manifest without
/// files. It gives the names and GC limits of the trees, which a rebuild from the log needs because records have only
/// their ids.
pub(crate) fn write_catalog(fs: &dyn Fs, dir: &Path, state: &StoreState) -> Result<()> {
    let mut changes = vec![Change::NextIds { file: 1, tree: state.next_tree }];
    for (&tree, record) in &state.trees {
        let name = record.name.clone();
        let newest_only = record.newest_only;
        changes.push(Change::TreeCreated { tree, name, newest_only });
        changes.extend(record.risen_floors().map(|(floor, value)| Change::Floor { tree, floor, value }));
    }

    let number = read_manifest(fs, dir)?.map_or(0, |stored| stored.number) + 1;
    Manifest::create(fs, dir, number, &changes).map(drop)
}

/// Reads the catalog in the log directory, which is a manifest that has only the trees with their names and GC limits.
///
/// # Errors
/// A missing catalog is also reported as `Damaged`.
pub(crate) fn read_catalog(fs: &dyn Fs, dir: &Path) -> Result<StoreState> {
    let current = dir.join("CURRENT");
    let stored = read_manifest(fs, dir)?;
    let stored =
        stored.ok_or_else(|| Error::damaged(&current, 0, "the tree catalog of a retained log", "no file"))?;

    let mut state = StoreState::default();
    for change in stored.changes {
        let applied = state.apply(change);
        applied.map_err(|what| Error::damaged(&current, 0, "a manifest with consistent edits", what))?;
    }
    Ok(state)
}
