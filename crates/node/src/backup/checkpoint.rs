//! Creates a checkpoint of this node's store, with a page (the backup manifest) that describes it.

use super::page::{BackupFile, FILES, Page};
use kvorum_catalog::Result;
use kvorum_catalog::files::{self, hash_file, join, list};
use kvorum_catalog::keys::INDEX_TREES;
use kvorum_engine::TreeId;
use kvorum_execute::LocalStore;
use std::path::Path;

/// Creates a checkpoint of `trees`, or of all but those of search indexes, in `dir/files`. Returns its page (the backup manifest)
/// without writing it.
pub(super) fn checkpoint(local: &LocalStore, dir: &Path, trees: Option<&[TreeId]>) -> Result<Page> {
    let fs = &*local.fs;
    let root = dir.join(FILES);
    fs.create_dir_all(dir).map_err(|error| files::failed("create", dir, error))?;

    // A restore to a moment relies on the backup having every write up to this time.
    let taken_ms = local.time.now();
    let created = match trees {
        Some(trees) => local.store.checkpoint_of(&root, trees)?,
        None => local.store.checkpoint_without(&root, INDEX_TREES)?,
    };

    let mut entries = Vec::with_capacity(created.files.len() + 3);
    for (path, bytes, hash) in created.files {
        let relative = path.strip_prefix(&root).unwrap_or(&path);
        let parts: Vec<_> = relative.components().map(|part| part.as_os_str().to_string_lossy()).collect();
        entries.push(BackupFile { name: parts.join("/"), bytes, hash, held: false });
    }

    // Add the files that the checkpoint does not list: its manifest and format files, which are small.
    for entry in list(fs, &root)?.into_iter().filter(|entry| !entry.is_dir) {
        let (bytes, hash) = hash_file(fs, &join(&root, &entry.name))?;
        entries.push(BackupFile { name: entry.name, bytes, hash, held: false });
    }
    entries.sort_by(|a, b| a.name.cmp(&b.name));

    Ok(Page {
        store_id: local.store_id.iter().map(|byte| format!("{byte:02x}")).collect(),
        epoch: local.system.epoch(),
        sequence: created.sequence,
        taken_ms,
        program: env!("CARGO_PKG_VERSION").to_owned(),
        parts: None,
        files: entries,
    })
}
