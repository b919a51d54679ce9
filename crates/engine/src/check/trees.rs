//! Separates the trees that a damaged file belongs to from the intact ones, in a checkpoint.

use super::state_around_damage;
use crate::error::Result;
use crate::options::Parts;
use crate::recovery::{self, FORMAT_WITH_PAST, FORMAT_WITH_PURGES};
use crate::version::{Manifest, TreeRecord};
use std::collections::BTreeMap;
use std::path::Path;

/// The number of the manifest that replaces the one of a checkpoint.
const MANIFEST_NUMBER: u64 = 2;

/// Returns the tables and blob files of each tree of the closed store in `path`, with paths relative to it. If
/// the manifest is damaged, the result has only what is left of it.
///
/// # Errors
/// As [`check`](super::check).
pub fn files_by_tree(path: impl AsRef<Path>, parts: &Parts) -> Result<BTreeMap<String, Vec<String>>> {
    let _lock = recovery::lock_closed(&*parts.fs, path.as_ref())?;
    let (state, _) = state_around_damage(&*parts.fs, path.as_ref())?;

    let mut files = BTreeMap::new();
    for record in state.trees.values() {
        let tables = record.tables().map(|(meta, _)| format!("tables/{:012}.sst", meta.id));
        let blobs = record.blobs.keys().map(|id| format!("blobs/{id:012}.blob"));
        files.insert(record.name.clone(), tables.chain(blobs).collect());
    }
    Ok(files)
}

/// Discards the contents of these trees in a [checkpoint](crate::Store::checkpoint) that has never been opened,
/// so that it opens without their files. Also writes `FORMAT`, `CURRENT` and the manifest again, from what
/// [`files_by_tree`] has found.
///
/// # Errors
/// As [`check`](super::check); any error from writing those files.
pub fn empty_trees(path: impl AsRef<Path>, names: &[&str], parts: &Parts) -> Result<()> {
    let path = path.as_ref();
    let fs = &*parts.fs;
    let _lock = recovery::lock_closed(fs, path)?;
    let (mut state, _) = state_around_damage(fs, path)?;

    for record in state.trees.values_mut().filter(|record| names.contains(&record.name.as_str())) {
        *record = TreeRecord {
            name: record.name.clone(),
            newest_only: record.newest_only,
            flushed: record.flushed,
            ..TreeRecord::default()
        };
    }
    drop(Manifest::create(fs, path, MANIFEST_NUMBER, &state.to_changes())?);

    if recovery::read_format(fs, path).is_ok() {
        return Ok(());
    }
    // `FORMAT` is unreadable, so it is written again. The manifest does not show whether there are purge markers, so
    // the format allows for them in any case.
    let has_past = state.trees.values().any(|record| !record.past.is_empty());
    recovery::write_format(fs, path, if has_past { FORMAT_WITH_PAST } else { FORMAT_WITH_PURGES })
}
