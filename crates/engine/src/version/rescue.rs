//! Recovers as much of the file set as possible from damaged manifests, for checks and salvage. The normal
//! reader fails on damage, because opening a store removes unreferenced files. No file is removed based on
//! what this module reads.
#![warn(clippy::indexing_slicing)]

use super::edit::{self, Change};
use super::legacy_order::sort_legacy_level_0;
use super::manifest::{
    CURRENT, EDIT_HEAD_BYTES, HEAD_BYTES, MANIFEST_BYTES_MAX, any_edit_at, manifest_path, number_of,
    read_whole,
};
use super::state::StoreState;
use crate::closed;
use crate::error::{Error, Result};
use crate::fs::Fs;
use std::collections::BTreeMap;
use std::path::Path;

/// The prefix of the name that a tree gets if the manifest has lost the edit that created it.
const UNNAMED: &str = "lost+found/";

/// Returns the most complete state in any manifest in `dir`, whether or not `CURRENT` names it, unless the state at the
/// last clean shutdown is at least as new. Returns `None` if none of them has a tree.
pub(crate) fn rescue(fs: &dyn Fs, dir: &Path) -> Result<Option<StoreState>> {
    let entries = fs.list(dir).map_err(|e| Error::io("list", dir, e))?;
    let remnants = entries.iter().filter_map(|entry| number_of(&entry.name)).filter_map(|number| {
        let bytes = read_whole(fs, &manifest_path(dir, number), MANIFEST_BYTES_MAX).ok()?;
        Some((number, rescued(&bytes, number)))
    });

    // Prefer the state with the most trees, then with the most tables, and then that of the newest manifest.
    let worth = |(number, Remnant { state, .. }): &(u64, Remnant)| {
        (state.trees.len(), state.tables().count(), *number)
    };
    let knows_trees = |remnant: &Remnant| !remnant.state.trees.is_empty();
    let fullest = remnants.max_by_key(worth).map(|(_, remnant)| remnant).filter(knows_trees);
    let at_shutdown = closed::copied_manifest(fs, dir).map(|bytes| rescued(&bytes, 0)).filter(knows_trees);

    // If the manifest is the newer one, the copy still supplies the names of trees whose creation it has lost.
    Ok(match (fullest, at_shutdown) {
        (Some(fullest), Some(copy)) if fullest.is_newer_than(&copy.state) => {
            Some(with_names(fullest.state, &copy.state))
        }
        (fullest, copy) => copy.or(fullest).map(|remnant| remnant.state),
    })
}

/// What is left of a manifest.
struct Remnant {
    state: StoreState,
    /// The result of the intact edits alone. Its counters can be trusted, whereas random bytes of a damaged edit often
    /// parse as a change of a counter.
    certain: StoreState,
}

impl Remnant {
    /// Returns whether the manifest shows a change since the shutdown at which `copy` was written.
    fn is_newer_than(&self, copy: &StoreState) -> bool {
        let has_new_table = self.state.tables().any(|table| table.id >= copy.next_file);
        let has_new_ids = self.certain.next_file > copy.next_file || self.certain.next_tree > copy.next_tree;
        has_new_table || has_new_ids || self.certain.needed_from > copy.needed_from
    }
}

/// Gives the trees whose creation is lost the names that they have in the `older` state, unless those are now in use.
fn with_names(mut state: StoreState, older: &StoreState) -> StoreState {
    for (id, known) in &older.trees {
        let is_free = state.trees.values().all(|tree| tree.name != known.name);
        if let Some(tree) = state.trees.get_mut(id).filter(|tree| is_free && tree.name.starts_with(UNNAMED)) {
            tree.name.clone_from(&known.name);
            tree.newest_only = known.newest_only;
        }
    }
    state
}

/// Returns the error for a missing `CURRENT`.
pub(crate) fn current_is_missing(dir: &Path) -> Error {
    Error::damaged(&dir.join(CURRENT), 0, "the name of the store's manifest", "no file")
}

/// Returns the state that results from the intact edits of the manifest with this number, and from the intact changes
/// of a damaged first edit. The remnant's `certain` state has only the former, because the latter have no checksum.
fn rescued(bytes: &[u8], number: u64) -> Remnant {
    // Collect one copy of each edit by its serial, skipping damage byte by byte.
    let mut edits = BTreeMap::new();
    let mut offset = HEAD_BYTES;
    while offset + EDIT_HEAD_BYTES <= bytes.len() {
        match any_edit_at(bytes, offset, number) {
            Some((serial, body)) => {
                edits.entry(serial).or_insert(body);
                offset += EDIT_HEAD_BYTES + body.len();
            }
            None => offset += 1,
        }
    }

    let mut state = StoreState::default();
    if !edits.contains_key(&1) {
        // The first edit extends to the next intact edit, or to the end of the file.
        let begin = HEAD_BYTES + EDIT_HEAD_BYTES;
        let end = (begin..bytes.len()).find(|&offset| any_edit_at(bytes, offset, number).is_some());
        let body = bytes.get(begin..end.unwrap_or(bytes.len())).unwrap_or_default();
        for change in intact_changes(body) {
            apply_leniently(&mut state, change);
        }
    }

    let mut certain = StoreState::default();
    for body in edits.into_values() {
        for change in edit::decode(body).into_iter().flatten() {
            apply_leniently(&mut certain, change.clone());
            apply_leniently(&mut state, change);
        }
    }

    // A misparsed `needed_from` that is too high would make the salvage skip the log.
    if certain.needed_from > 0 {
        state.needed_from = certain.needed_from;
    }
    sort_legacy_level_0(&mut state);
    Remnant { state, certain }
}

/// Extracts the changes from a damaged first edit. That edit describes the whole state and only adds things,
/// so a change that removes something must be a misparse. Where no acceptable change begins, the next byte is tried.
fn intact_changes(body: &[u8]) -> Vec<Change> {
    let adds = |change: &Change| {
        matches!(
            change,
            Change::TreeCreated { .. }
                | Change::TableAdded { .. }
                | Change::RunAdded { .. }
                | Change::BlobAdded { .. }
                | Change::Flushed { .. }
                | Change::Floor { .. }
                | Change::NeededFrom { .. }
                | Change::LogBegins { .. }
                | Change::NextIds { .. }
        )
    };
    let mut changes = Vec::new();
    let mut offset = 0;
    while let Some(rest) = body.get(offset..).filter(|rest| !rest.is_empty()) {
        match edit::decode_one(rest) {
            Some((change, bytes)) if adds(&change) => {
                changes.push(change);
                offset += bytes;
            }
            _ => offset += 1,
        }
    }
    changes
}

/// Applies a change. If it adds a file to a tree whose creation is lost, the tree is created under
/// `lost+found/`.
fn apply_leniently(state: &mut StoreState, change: Change) {
    if let Some(tree) = change.needs_tree()
        && !state.trees.contains_key(&tree)
        && matches!(change, Change::TableAdded { .. } | Change::RunAdded { .. } | Change::BlobAdded { .. })
    {
        let name = format!("{UNNAMED}{tree}");
        let _ = state.apply(Change::TreeCreated { tree, name, newest_only: false });
    }
    // Ignore changes that do not apply, because their context is lost. The tables themselves show whether
    // they are complete.
    let _ = state.apply(change);
}
