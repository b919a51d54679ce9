//! Restores a backup as a new store, which gets its own id and a much higher epoch.

use super::damage::Damage;
use super::extract::Source;
use super::folder::{PAGE, Progress, files_dir, verify_file};
use super::merge::merge;
use super::moment::go_back;
use super::options::{OnDamage, RestoreOptions};
use super::page::{BackupFile, Page};
use kvorum_catalog::files::{create_durably, damaged, failed, list, remove_all, remove_quietly, sync_tree};
use kvorum_catalog::keys::{shard_of_tree, store_settings};
use kvorum_catalog::op_id::op_id;
use kvorum_catalog::system::System;
use kvorum_catalog::{Error, Result, ShardId};
use kvorum_engine::fs::{File, Fs};
use kvorum_engine::{Attributes, Batch, Durability, Store, View};
use kvorum_execute::NodeParts;
use kvorum_history::Window;
use kvorum_replica::promised_epoch;
use std::collections::BTreeSet;
use std::io::{self, BufReader, Read};
use std::path::Path;
use std::sync::Arc;

/// The working directory of a restore, inside the target directory.
pub(super) const WORK: &str = "restore.tmp";

/// The subdirectory of [`WORK`] with the files that have been fetched, named after their hashes.
pub(super) const DOWNLOADS: &str = "downloads";

/// The file that marks a directory as a store.
const FORMAT: &str = "FORMAT";

/// The memory budget of the store while its id is written, in bytes.
const MEMORY_BYTES: u64 = 16 << 20;

/// The result of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restored {
    /// The manifest of the restored backup.
    pub page: Page,
    /// The id of the new store.
    pub store_id: String,
    /// The epoch of the new store. Its first start uses the next one.
    pub epoch: u64,
    /// Whether the backup was taken of a single node of a cluster, which may have stored only part of the
    /// data.
    pub is_part: bool,
    /// After a restore to a moment, the namespaces that are in a later state.
    pub without_history: Option<Vec<String>>,
    /// The files of the backup that are damaged or missing.
    pub damaged_files: Vec<BackupFile>,
    /// Descriptions of the requested shards that have lost data because of those files.
    pub losses: Vec<String>,
}

/// Creates a store in `data` from the backup in `source`. `data` must be missing, empty, or hold an
/// interrupted restore, which is then started over. All hashes are verified before any file of the store is
/// put in place, and an incomplete store is never served. Blocks.
pub fn restore(
    parts: &NodeParts,
    source: &Path,
    data: &Path,
    options: &RestoreOptions,
    progress: &mut dyn FnMut(Progress),
) -> Result<Restored> {
    let fs = &*parts.storage.fs;
    let page = read_page(fs, source)?;
    let files = files_dir(fs, source, &page)?;
    restore_with(parts, data, options, |copy| {
        // The files of a cluster are only read, so hard links suffice. Those of a single store become the new one, and
        // are copied.
        let source = Source { parts, page: &page, files: &files, options, may_link: page.parts.is_some() };
        let damage = build(&source, copy, progress)?;
        Ok((page, damage))
    })
}

/// Creates the store of a backup in `copy`.
pub(super) fn build(source: &Source<'_>, copy: &Path, progress: &mut dyn FnMut(Progress)) -> Result<Damage> {
    let mut advance = Progress::counter(source.page.bytes(), progress);
    match &source.page.parts {
        Some(given) => merge(source, given, copy, &mut advance),
        None => source.extract_whole(copy, &mut advance),
    }
}

/// Runs a restore in which `make_copy` creates the store in the given directory, and returns the backup's manifest. It
/// may put other files beside that directory; they are removed even after a crash. The store is then turned back to the
/// requested moment, if any, gets a new identity, and is moved into `data`. After a failure, only downloaded files are
/// kept.
pub(super) fn restore_with(
    parts: &NodeParts,
    data: &Path,
    options: &RestoreOptions,
    make_copy: impl FnOnce(&Path) -> Result<(Page, Damage)>,
) -> Result<Restored> {
    let fs = &*parts.storage.fs;
    let existed = fs.exists(data).map_err(|error| failed("look for", data, error))?;
    if is_unfinished(fs, data)? {
        remove_unfinished(fs, data)?;
    }

    // The root of a new volume has `lost+found`, and the log may have its mount point here.
    let is_harmless = |name: &str| {
        [WORK, "lost+found"].contains(&name)
            || list(fs, &data.join(name)).is_ok_and(|inside| inside.is_empty())
    };
    if !list(fs, data)?.iter().all(|entry| entry.is_dir && is_harmless(&entry.name)) {
        ensure_empty(fs, data)?;
    }

    let restored = install_store(parts, data, |copy| {
        let (page, damage) = make_copy(copy)?;

        // If all tables are damaged, omitting the damaged shards would restore nothing.
        let is_table = |file: &&BackupFile| file.name.contains("tables/");
        let mut tables = page.files.iter().filter(is_table).peekable();
        if options.on_damage == OnDamage::Omit
            && tables.peek().is_some()
            && tables.all(|file| damage.files.contains(file))
        {
            return Err(Error::Storage(
                "no table of the backup is intact: restore another backup".to_owned(),
            ));
        }

        if options.on_damage == OnDamage::Refuse {
            require_complete(parts, copy, &page)?;
        }
        let losses = describe_losses(parts, copy, &damage, options)?;
        let turn_back = |time_ms| go_back(parts, copy, page.taken_ms, time_ms, options, &damage.shards);
        let without_history = options.time_ms.map(turn_back).transpose()?;
        let outcome = (page, damage.files, losses, without_history);
        Ok((outcome, damage.shards))
    });

    if restored.is_err() && is_unfinished(fs, data)? {
        if let Err(error) = remove_unfinished(fs, data) {
            tracing::warn!("{} is left over and may be deleted: {error}", data.display());
        }
        if !existed {
            // Fails, as intended, if the directory contains anything else.
            let _ = fs.remove_dir(data);
        }
    }

    let ((page, damaged_files, losses, without_history), NewIdentity { epoch, was_member }) = restored?;
    Ok(Restored {
        page,
        store_id: id_text(&parts.seed.to_le_bytes()),
        epoch,
        is_part: was_member,
        without_history,
        damaged_files,
        losses,
    })
}

/// Fails if a backup has never held all data: because it is partial, or is the store of one node of a cluster, which
/// can lack shards or lag behind in them. `copy` has the backup's store.
fn require_complete(parts: &NodeParts, copy: &Path, page: &Page) -> Result<()> {
    let refuse =
        |why: &str| Err(Error::Invalid(format!("{why}; --restore-damaged omit restores what it has")));
    if !page.missing().is_empty() {
        return refuse(&format!("the backup is partial, and lacks {}", page.missing().join("; ")));
    }
    if page.parts.is_some() {
        return Ok(());
    }

    let store = open_store(parts, copy)?;
    let (system, _) = System::open(&store)?;
    let was_member = system.is_replicated()?;
    store.close()?;

    if was_member {
        return refuse(
            "it holds only one node of a cluster, which may lack whole namespaces and the latest writes: restore a backup from `kvorum backup` instead",
        );
    }
    Ok(())
}

/// Describes the requested shards, and the settings, that have lost data because of damaged files. Fails if there are
/// any, unless the options accept damage. The names of the namespaces are read from the store in `copy`.
fn describe_losses(
    parts: &NodeParts,
    copy: &Path,
    damage: &Damage,
    options: &RestoreOptions,
) -> Result<Vec<String>> {
    if damage.files.is_empty() {
        return Ok(Vec::new());
    }

    let store = open_store(parts, copy)?;
    let (_, found) = System::open(&store)?;
    store.close()?;
    damage.losses(&found.namespaces, options)
}

/// Returns whether a directory has no part of a store, except what an interrupted restore has left.
pub fn is_unused(fs: &dyn Fs, data: &Path) -> Result<bool> {
    let has_parts = list(fs, data)?.iter().any(|entry| entry.name == FORMAT || is_restored_part(&entry.name));
    Ok(!has_parts || is_unfinished(fs, data)?)
}

/// Creates a store in an [unused](is_unused) directory, whose other files stay as they are. `make` builds the store in
/// the directory that it is given. As with a restore, an incomplete store is never served. Blocks.
pub fn create_store(parts: &NodeParts, data: &Path, make: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    let fs = &*parts.storage.fs;
    if !is_unused(fs, data)? {
        return Err(Error::Invalid(format!("{} already holds a store", data.display())));
    }
    remove_unfinished(fs, data)?;

    // The empty set says that no shard lacks any data.
    let created = install_store(parts, data, |copy| make(copy).map(|()| ((), BTreeSet::new())));
    if created.is_err() && is_unfinished(fs, data)? {
        remove_unfinished(fs, data)?;
    }
    created.map(drop)
}

/// Returns whether a restore puts an entry of this name into the data directory before `FORMAT`.
fn is_restored_part(name: &str) -> bool {
    matches!(name, "CURRENT" | "tables" | "blobs") || name.starts_with("MANIFEST-")
}

/// Fails if the directory is not empty.
pub(super) fn ensure_empty(fs: &dyn Fs, dir: &Path) -> Result<()> {
    match list(fs, dir)?.first() {
        Some(entry) => Err(Error::Invalid(format!(
            "{} is not empty: it holds {}. Choose a directory that does not exist or is empty",
            dir.display(),
            entry.name
        ))),
        None => Ok(()),
    }
}

/// Fails if the directory holds an interrupted restore, whose data is missing or incomplete.
///
/// # Errors
/// [`Error::Invalid`], with instructions for repeating the restore.
pub fn refuse_unfinished(fs: &dyn Fs, data: &Path) -> Result<()> {
    if !is_unfinished(fs, data)? {
        return Ok(());
    }
    let data = data.display();
    Err(Error::Invalid(format!(
        "{data} holds an interrupted restore: repeat it with kvorum restore SOURCE --data {data}"
    )))
}

/// Returns whether a restore was interrupted. A restore creates its working directory first and `FORMAT`
/// last.
fn is_unfinished(fs: &dyn Fs, data: &Path) -> Result<bool> {
    let exists = |name: &str| {
        let path = data.join(name);
        fs.exists(&path).map_err(|error| failed("look for", &path, error))
    };
    Ok(exists(WORK)? && !exists(FORMAT)?)
}

/// Removes the files of an interrupted restore, except its downloads. The working directory, which marks it, is removed last.
fn remove_unfinished(fs: &dyn Fs, data: &Path) -> Result<()> {
    for entry in list(fs, data)? {
        let path = data.join(&entry.name);
        let is_ours = is_restored_part(&entry.name);
        if is_ours && entry.is_dir {
            remove_all(fs, &path)?;
        } else if is_ours {
            fs.remove(&path).map_err(|error| failed("remove", &path, error))?;
        }
    }

    if fs.exists(data).map_err(|error| failed("look for", data, error))? {
        fs.sync_dir(data).map_err(|error| failed("sync", data, error))?;
    }

    // Downloads are kept, so that the next restore need not fetch them again.
    let work = data.join(WORK);
    if list(fs, &work.join(DOWNLOADS))?.is_empty() {
        return remove_all(fs, &work);
    }
    for entry in list(fs, &work)?.into_iter().filter(|entry| entry.name != DOWNLOADS) {
        remove_all(fs, &work.join(entry.name))?;
    }
    Ok(())
}

/// Lets `make_copy` create a store in a working directory, gives that store a new id and epoch, and moves it into
/// `data`. `make_copy` returns a value that is passed on, and the shards that lack some of their data, whose histories
/// are ended.
fn install_store<T>(
    parts: &NodeParts,
    data: &Path,
    make_copy: impl FnOnce(&Path) -> Result<(T, BTreeSet<ShardId>)>,
) -> Result<(T, NewIdentity)> {
    let fs = &*parts.storage.fs;
    let work = data.join(WORK);
    create_durably(fs, &work)?;

    let copy = work.join("copy");
    let store = work.join("store");
    let (made, incomplete) = make_copy(&copy)?;
    let identity = copy_with_new_identity(parts, &copy, &store, &incomplete)?;

    sync_tree(fs, &work)?;
    move_up(fs, &store, data)?;
    remove_quietly(fs, &work);
    Ok((made, identity))
}

pub(super) fn id_text(id: &[u8; 16]) -> String {
    id.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The result of giving a copied store a new identity.
struct NewIdentity {
    epoch: u64,
    /// Whether the original store belonged to a replicated node.
    was_member: bool,
}

/// Gives the store in `copy` a new id and epoch, and writes a checkpoint of it to `target`. A checkpoint has
/// no log, so its first start can put the log wherever its settings say. The histories of the `incomplete` shards are
/// ended, and all histories if the store was that of one node of a cluster.
fn copy_with_new_identity(
    parts: &NodeParts,
    copy: &Path,
    target: &Path,
    incomplete: &BTreeSet<ShardId>,
) -> Result<NewIdentity> {
    let store = open_store(parts, copy)?;
    let (system, _) = System::open(&store)?;
    let was_member = system.is_replicated()?;

    let epoch = system.make_independent(&store, parts.seed.to_le_bytes(), promised_epoch)?;
    end_histories(&store, epoch, |shard| was_member || incomplete.contains(&shard))?;
    store.checkpoint(target)?;
    store.close()?;
    Ok(NewIdentity { epoch, was_member })
}

/// Gives the closed store in `dir` a new id and epoch in place, and returns the id. This is for a store that
/// was derived from another one and lacks some of its acknowledged writes. Blocks.
pub fn assign_new_identity(parts: &NodeParts, dir: &Path) -> Result<String> {
    let store = open_store(parts, dir)?;
    let (system, _) = System::open(&store)?;

    let epoch = system.make_independent(&store, parts.seed.to_le_bytes(), promised_epoch)?;
    end_histories(&store, epoch, |_| true)?;
    store.flush()?;
    store.close()?;
    Ok(id_text(&parts.seed.to_le_bytes()))
}

/// Ends the histories of the shards that may lack the versions that they describe. `epoch` is the new one of the store.
/// This deletes each shard's window, the record of its history's extent.
fn end_histories(store: &Store, epoch: u64, may_be_incomplete: impl Fn(ShardId) -> bool) -> Result<()> {
    let names = store.tree_names();
    let mut batch = Batch::new();
    let shards = names.iter().filter(|name| shard_of_tree(name).is_some_and(&may_be_incomplete));
    for tree in shards.filter_map(|name| store.find_tree(name)) {
        if Window::read(&tree, &View::newest())?.is_some() {
            // The first op id of the new epoch is higher than any version that the shard has.
            batch.delete(&tree, Window::KEY, op_id(epoch, 1), Attributes::default());
        }
    }

    if !batch.is_empty() {
        store.write_reserved(&batch, Durability::Synced)?.wait()?;
    }
    Ok(())
}

/// Opens the store in `dir` for a step of a restore: with little memory and without background threads.
pub(super) fn open_store(parts: &NodeParts, dir: &Path) -> Result<Store> {
    let mut settings = store_settings();
    settings.memory_bytes = MEMORY_BYTES;
    settings.wal_segment_bytes = 1 << 20;
    settings.disk_reserve_bytes = kvorum_catalog::full_disk::reserve_bytes(&*parts.storage.fs, dir);
    settings.background_threads = false;
    Ok(Store::open(dir, settings, parts.storage.clone())?)
}

/// Returns whether a directory holds no store.
pub fn awaits_restore(fs: &dyn Fs, data: &Path) -> Result<bool> {
    Ok(list(fs, data)?.iter().all(|entry| entry.name != FORMAT))
}

/// Returns whether a directory holds a backup.
pub fn is_backup(fs: &dyn Fs, dir: &Path) -> Result<bool> {
    let page = dir.join(PAGE);
    fs.exists(&page).map_err(|error| failed("look for", &page, error))
}

/// Moves a finished store into its directory. `CURRENT` is moved first and `FORMAT` last, because a directory
/// with `CURRENT` but no `FORMAT` cannot be opened.
fn move_up(fs: &dyn Fs, from: &Path, to: &Path) -> Result<()> {
    let rank = |name: &str| match name {
        "CURRENT" => 0,
        FORMAT => 2,
        _ => 1,
    };

    let mut entries = list(fs, from)?;
    entries.sort_by_key(|entry| rank(&entry.name));
    for entry in entries {
        let old = from.join(&entry.name);
        let new = to.join(&entry.name);
        // These syncs make the order survive a crash.
        if entry.name == FORMAT {
            fs.sync_dir(to).map_err(|error| failed("sync", to, error))?;
        }
        fs.rename(&old, &new).map_err(|error| failed("rename", &old, error))?;
        if entry.name == "CURRENT" {
            fs.sync_dir(to).map_err(|error| failed("sync", to, error))?;
        }
    }
    fs.sync_dir(to).map_err(|error| failed("sync", to, error))
}

/// Reads the manifest of the backup in `dir`.
pub(super) fn read_page(fs: &dyn Fs, dir: &Path) -> Result<Page> {
    let path = dir.join(PAGE);
    if !is_backup(fs, dir)? {
        return Err(Error::Invalid(format!("{} is not a backup: it has no file {PAGE}", dir.display())));
    }

    let file = fs.open(&path, false).map_err(|error| failed("open", &path, error))?;
    let mut input = BufReader::new(Cursor { file, offset: 0 });
    let page = Page::read(&mut input)
        .map_err(|error| damaged(&path, 0, "the file list of a backup", error.to_string()))?;

    match input.bytes().next() {
        None => Ok(page),
        Some(_) => Err(damaged(&path, 0, "nothing after the last line", "more bytes")),
    }
}

/// Verifies the files of a backup against its manifest. Returns the manifest and the errors found in the
/// files. Blocks.
///
/// # Errors
/// Fails if the manifest is missing or damaged.
pub fn inspect(fs: &dyn Fs, source: &Path, progress: &mut dyn FnMut(Progress)) -> Result<(Page, Vec<Error>)> {
    let page = read_page(fs, source)?;
    let mut done = Progress { bytes: 0, of_bytes: page.bytes() };
    let files = files_dir(fs, source, &page)?;

    let mut damages = Vec::new();
    for file in &page.files {
        let checked = verify_file(fs, &files, file, &mut |piece| {
            done.bytes += piece.len() as u64;
            progress(done);
            Ok(())
        });
        damages.extend(checked.err());
    }
    Ok((page, damages))
}

/// Reads a file from its start.
struct Cursor {
    file: Arc<dyn File>,
    offset: u64,
}

impl Read for Cursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(buffer, self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }
}
