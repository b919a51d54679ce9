//! Finds out which shards the damaged files of a backup belong to, and removes the damage from a copy of those files.

use super::copy::filling_settings;
use super::options::{OnDamage, RestoreOptions};
use super::page::BackupFile;
use kvorum_catalog::files::{failed, remove_all};
use kvorum_catalog::namespace_row::Row;
use kvorum_catalog::{Error, NamespaceId, Result, ShardId};
use kvorum_engine::{empty_trees, files_by_tree, salvage};
use kvorum_execute::NodeParts;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const ADVICE: &str = "--restore-damaged omit restores the intact shards, and names the others";

const LOSS_OF_SYSTEM: &str = "the users, the functions and the settings of the namespaces, and with those settings all keys of any namespace that has a name or its own number of shards";

/// What a restore has found damaged.
#[derive(Default)]
pub(super) struct Damage {
    pub(super) files: Vec<BackupFile>,
    pub(super) shards: BTreeSet<ShardId>,
    /// Whether the settings of the namespaces, the users and the functions are affected.
    pub(super) has_system: bool,
}

/// Returns the error for a damaged file, with advice on how to restore the rest.
pub(super) fn refusal(damage: &dyn std::fmt::Display) -> Error {
    Error::Storage(format!("{damage}; {ADVICE}"))
}

/// Turns the files of one store in `dir` into a store without damage. `listed` has the names of all of them. A tree
/// with a `damaged` file is emptied, or with `OnDamage::Salvage` keeps its readable entries. Returns the trees that
/// have lost data, or `None` if the store's manifest is lost, without which no file can be used.
pub(super) fn remove_damage(
    parts: &NodeParts,
    dir: &Path,
    listed: &[&str],
    damaged: &BTreeSet<&str>,
    on_damage: OnDamage,
) -> Result<Option<Vec<String>>> {
    let fs = &*parts.storage.fs;
    // These files have no checksum, so the engine would trust a damaged one. It can recreate a missing one.
    for name in ["FORMAT", "CURRENT"].into_iter().filter(|name| damaged.contains(name)) {
        let path = dir.join(name);
        fs.remove(&path).map_err(|error| failed("remove", &path, error))?;
    }

    let trees = match files_by_tree(dir, &parts.storage) {
        Err(kvorum_engine::Error::Damaged { .. }) => return Ok(None),
        trees => trees?,
    };
    let known: BTreeSet<&str> = trees.values().flatten().map(String::as_str).collect();
    // Only data files are in subdirectories. If the manifest lacks one of them, it is incomplete.
    if listed.iter().any(|name| name.contains('/') && !known.contains(name)) {
        return Ok(None);
    }

    let is_affected = |files: &Vec<String>| files.iter().any(|file| damaged.contains(file.as_str()));
    let affected: Vec<&str> =
        trees.iter().filter(|(_, files)| is_affected(files)).map(|(name, _)| name.as_str()).collect();

    if on_damage == OnDamage::Salvage && !affected.is_empty() {
        // This empties no tree. It only restores `FORMAT`, `CURRENT` and the manifest.
        empty_trees(dir, &[], &parts.storage)?;
        replace_with_salvaged(parts, dir)?;
    } else {
        empty_trees(dir, &affected, &parts.storage)?;
    }
    Ok(Some(affected.into_iter().map(str::to_owned).collect()))
}

fn replace_with_salvaged(parts: &NodeParts, dir: &Path) -> Result<()> {
    let fs = &*parts.storage.fs;
    let salvaged = dir.with_file_name("salvaged");
    salvage(dir, &salvaged, &filling_settings(parts, dir), &parts.storage)?;

    remove_all(fs, dir)?;
    fs.rename(&salvaged, dir).map_err(|error| failed("rename", &salvaged, error))
}

/// Returns the name of a namespace, unless it has been dropped. `rows` are those of the store.
pub(super) fn namespace_name(rows: &BTreeMap<u16, Row>, id: u16) -> Option<String> {
    match rows.get(&id) {
        Some(Row::Kept { name, .. }) => Some(name.clone()),
        Some(_) => None,
        None if id == NamespaceId::ENTITY.id() => Some("entity".to_owned()),
        None => Some(id.to_string()),
    }
}

impl Damage {
    /// Describes the damaged parts of the requested namespaces. Fails if there are any, unless the options accept damage.
    pub(super) fn losses(&self, rows: &BTreeMap<u16, Row>, options: &RestoreOptions) -> Result<Vec<String>> {
        let mut indexes: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for shard in &self.shards {
            if let Some(name) = namespace_name(rows, shard.namespace).filter(|name| options.is_wanted(name)) {
                indexes.entry(name).or_default().push(shard.index.to_string());
            }
        }

        let mut losses = Vec::new();
        for (name, indexes) in indexes {
            let noun = if indexes.len() == 1 { "shard" } else { "shards" };
            losses.push(format!("{noun} {} of namespace {name}", indexes.join(", ")));
        }
        if self.has_system {
            losses.push(LOSS_OF_SYSTEM.to_owned());
        }

        if options.on_damage == OnDamage::Refuse && !losses.is_empty() {
            return Err(refusal(&format_args!("the backup is damaged in {}", losses.join("; "))));
        }
        Ok(losses)
    }
}
