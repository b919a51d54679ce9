//! Verifies the files of one store in a backup, and lays them out as that store.

use super::damage::{Damage, refusal, remove_damage};
use super::folder::verify_file;
use super::options::{OnDamage, RestoreOptions};
use super::page::{BackupFile, Page};
use kvorum_catalog::files::{Output, create_durably, join, parent_of, sync_tree};
use kvorum_catalog::keys::{SYSTEM_TREE, shard_of_tree};
use kvorum_catalog::{Error, Result};
use kvorum_execute::NodeParts;
use std::collections::BTreeSet;
use std::path::Path;

/// A backup whose files are in a local directory.
pub(super) struct Source<'s> {
    pub(super) parts: &'s NodeParts,
    pub(super) page: &'s Page,
    pub(super) files: &'s Path,
    pub(super) options: &'s RestoreOptions,
    /// Whether the immutable files may be hard-linked instead of copied.
    pub(super) may_link: bool,
}

impl Source<'_> {
    /// Creates the store of a backup that is not that of a cluster. `advance` receives the sizes of the pieces read.
    /// Returns what has been found damaged. Fails if the store's manifest is lost, or if the system tree is damaged and
    /// the options do not ask for a salvage.
    pub(super) fn extract_whole(&self, to: &Path, advance: &mut dyn FnMut(u64)) -> Result<Damage> {
        let mut damage = Damage::default();
        let Some(damaged_trees) = self.extract("", to, &mut damage, advance)? else {
            return Err(Error::Storage(
                "the list of the store's files is damaged or missing: restore another backup".to_owned(),
            ));
        };

        damage.shards = damaged_trees.iter().filter_map(|tree| shard_of_tree(tree)).collect();
        damage.has_system = damaged_trees.iter().any(|tree| tree == SYSTEM_TREE);
        if damage.has_system && self.options.on_damage != OnDamage::Salvage {
            return Err(Error::Storage(
                "the settings of the namespaces, the users and the functions are damaged: restore another backup, or take what is left of them with --restore-damaged salvage".to_owned(),
            ));
        }
        Ok(damage)
    }

    /// Creates a store in `to` from the backup's files whose names begin with `prefix`. A damaged file is an error,
    /// unless the options accept damage, in which case it is added to `damage`. Returns the names of the trees that
    /// have lost data, or `None` if the store's manifest is lost, so that no store was created.
    pub(super) fn extract(
        &self,
        prefix: &str,
        to: &Path,
        damage: &mut Damage,
        advance: &mut dyn FnMut(u64),
    ) -> Result<Option<Vec<String>>> {
        let mut listed = Vec::new();
        let mut damaged = BTreeSet::new();
        for file in &self.page.files {
            let Some(name) = file.name.strip_prefix(prefix) else { continue };
            listed.push(name);

            // Only tables and blob files are in subdirectories, and they never change.
            let is_immutable = name.contains('/');
            if let Err(error) = self.place(file, &join(to, name), is_immutable, advance)? {
                if !self.options.reads_past_damage() {
                    return Err(refusal(&error));
                }
                damaged.insert(name);
                damage.files.push(file.clone());
            }
        }
        sync_tree(&*self.parts.storage.fs, to)?;

        if damaged.is_empty() {
            return Ok(Some(Vec::new()));
        }
        remove_damage(self.parts, to, &listed, &damaged, self.options.on_damage)
    }

    /// Puts as much of a file at `path` as can be read. The outer error is one of writing, and the inner one is damage.
    /// The file is verified against its length and hash meanwhile. An immutable one is hard-linked instead of copied,
    /// where that is allowed and possible. `advance` receives the size of each piece that is read.
    fn place(
        &self,
        file: &BackupFile,
        path: &Path,
        is_immutable: bool,
        advance: &mut dyn FnMut(u64),
    ) -> Result<Result<()>> {
        let fs = &*self.parts.storage.fs;
        create_durably(fs, &parent_of(path))?;

        let is_linked =
            self.may_link && is_immutable && fs.hard_link(&join(self.files, &file.name), path).is_ok();
        let mut output = if is_linked { None } else { Some(Output::create(fs, path)?) };

        // A write error is kept apart, because the result of `verify_file` would not distinguish it from damage.
        let mut written = Ok(());
        let verified = verify_file(fs, self.files, file, &mut |piece| {
            advance(piece.len() as u64);
            if let Some(output) = &mut output {
                written = output.write(piece);
            }
            written.clone()
        });

        written?;
        if let Some(output) = output {
            output.finish()?;
        }
        Ok(verified)
    }
}
