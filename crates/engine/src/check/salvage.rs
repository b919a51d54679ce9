//! Copies the intact data of a damaged store into a new one. Sources are copied from oldest to newest, so
//! that the later write of a key and version still wins.

use super::{Checked, Source, each_block, file_bytes};
use crate::batch::{Attributes, Batch};
use crate::blob::BlobSet;
use crate::error::{Error, Result};
use crate::options::{Parts, PurgeKeys, Settings, TreeSettings};
use crate::record::{CLEAR_BELOW_TAG, Operation, Operations};
use crate::recovery::FORMAT_WITH_PURGES;
use crate::sst::{Space, Table, TableIter};
use crate::store::Store;
use crate::tree::Tree;
use crate::types::{Durability, Kind, TreeId, Version};
use crate::version::{FloorKind, TreeRecord};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The maximum number of operations per batch.
const BATCH_OPERATIONS: usize = 256;

/// The result of [`salvage`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Salvaged {
    /// The number of operations copied from tables and the log, including shadowed ones.
    pub operations: u64,
    /// The number of lost operations, as far as the contents of the damaged parts are known.
    pub lost: u64,
    /// The damage that was found.
    pub checked: Checked,
}

/// Copies the intact data of the damaged store in `from` into a new store in the empty directory `into`. Does
/// not modify `from`.
///
/// Intact log records after a damaged one are copied too, so the most recent batches may have gaps.
///
/// # Errors
/// As [`check`](super::check); `Invalid` if `into` is not empty, or if the log is not that of the store; any error from writing the new store.
pub fn salvage(
    from: impl AsRef<Path>,
    into: impl AsRef<Path>,
    settings: &Settings,
    parts: &Parts,
) -> Result<Salvaged> {
    let source = Source::open(from.as_ref(), settings, parts)?;
    source.refuse_other_log()?;
    save(&source, into.as_ref(), settings, parts)
}

/// Builds a new store in the empty directory `into` from only a fully retained log
/// ([`WalRetention::All`](crate::WalRetention::All)), for when the data directory is lost. Does not modify
/// `log`. The trees get the GC watermarks of the last flush before the loss. Ingested files are not in the
/// log and cannot be recovered.
///
/// # Errors
/// `Damaged` if the catalog of tree names in the log directory is damaged; otherwise as [`salvage`].
pub fn rebuild(
    log: impl AsRef<Path>,
    into: impl AsRef<Path>,
    settings: &Settings,
    parts: &Parts,
) -> Result<Salvaged> {
    save(&Source::of_log(log.as_ref(), settings, parts)?, into.as_ref(), settings, parts)
}

/// Copies the intact tables, log records and GC watermarks of `source` into a new store in `into`, which must be
/// empty or absent.
fn save(source: &Source, into: &Path, settings: &Settings, parts: &Parts) -> Result<Salvaged> {
    let exists = parts.fs.exists(into).map_err(|e| Error::io("look for", into, e))?;
    if exists && !parts.fs.list(into).map_err(|e| Error::io("list", into, e))?.is_empty() {
        return Err(Error::Invalid(format!("{} is not empty", into.display())));
    }

    let store = Store::open(into, Settings { wal_dir: None, ..settings.clone() }, parts.clone())?;
    let salvaged = Salvaged { checked: source.initial_result(), ..Salvaged::default() };
    let mut saver = Saver { store: &store, batch: Batch::new(), salvaged, has_purges: false };

    let mut trees = BTreeMap::new();
    for (id, record) in source.trees() {
        let settings =
            if record.newest_only { TreeSettings::newest_only() } else { TreeSettings::with_history() };
        let tree = store.tree(&record.name, settings)?;
        saver.copy_tables(source, record, &tree)?;
        trees.insert(id, tree);
    }

    saver.copy_log(source, &trees)?;

    // The floors are raised last, because a tree rejects writes at or below them.
    for (id, record) in source.trees() {
        if let Some(tree) = trees.get(&id) {
            for floor in FloorKind::ALL {
                store.shared.raise_floor(tree.state(), floor, record.lasting_floor(floor));
            }
        }
    }

    let salvaged = saver.salvaged;
    store.flush()?;
    store.close()?;
    Ok(salvaged)
}

struct Saver<'a> {
    store: &'a Store,
    batch: Batch,
    salvaged: Salvaged,
    /// Whether the new store contains purge markers (range deletions that only compaction applies) or keys
    /// that they cover, so that release 0.1.0 must refuse to open it.
    has_purges: bool,
}

impl Saver<'_> {
    /// Copies the tables of a tree, oldest first.
    ///
    /// Unreadable entries are counted as lost, and their damage is recorded. In a table that was ingested from
    /// another store (`foreign`), the entries above its version ceiling were never visible, and are left out.
    fn copy_tables(&mut self, source: &Source, record: &TreeRecord, tree: &Tree) -> Result<()> {
        let blobs = BlobSet::new(&source.files, record.blobs.values().copied());
        // The result is moved out for the time of the copy, because the visitor below borrows all of `self`.
        let mut checked = std::mem::take(&mut self.salvaged.checked);
        checked.files += (record.tables().count() + record.blobs.len()) as u64;
        checked.bytes += file_bytes(record);

        let mut unread = Unread::default();
        for (meta, foreign) in record.tables() {
            let properties = &meta.properties;
            // Every entry counts as lost until it has been read.
            let mut missing = properties.entries + properties.notes + properties.clears;
            let path = source.files.table_path(meta.id);
            let table = Table::open(Arc::clone(&source.files.fs), &path, meta.clone(), &source.files.cache);

            if let Some(table) = checked.ok_or_record_damage(table)? {
                let ceiling = foreign.map_or(Version::MAX, |foreign| foreign.ceiling);
                let mut visit = |space, iter: &TableIter| {
                    let Some(head) = iter.head().copied() else { return Ok(()) };
                    match value_of(iter, &blobs, head.version, head.kind) {
                        Err(damage) => unread.note(damage),
                        Ok(value) => {
                            missing = missing.saturating_sub(1);
                            if head.version <= ceiling {
                                let attributes = Attributes { expires_at: head.expires_at, tag: head.tag };
                                let kind = (space, head.kind);
                                self.add_splitting(tree, kind, iter.key(), head.version, &value, attributes)?;
                            }
                        }
                    }
                    Ok(())
                };
                each_block(&table, &mut checked, &mut visit)?;
            }
            self.salvaged.lost += missing;
        }

        for damage in unread.by_file.into_values() {
            checked.ok_or_record_damage::<()>(Err(damage))?;
        }

        self.salvaged.checked = checked;
        self.write()
    }

    /// Copies the intact records of the damaged store's write-ahead log into the new store. The log is copied
    /// last, because it is newer than any table, and entries that are in both are identical.
    fn copy_log(&mut self, source: &Source, trees: &BTreeMap<TreeId, Tree>) -> Result<()> {
        let mut checked = std::mem::take(&mut self.salvaged.checked);
        let missing = source.read_log(&mut checked, &mut |_, record| self.copy_record(record, trees, source));
        self.salvaged.checked = checked;
        self.salvaged.lost += missing?;
        self.write()
    }

    /// Copies a log record as one atomic batch, unless it is too large because the source store had more
    /// memory.
    fn copy_record(&mut self, record: &[u8], trees: &BTreeMap<TreeId, Tree>, source: &Source) -> Result<()> {
        // Start with an empty batch, so that the whole record has room in it.
        self.write()?;
        let fits = (record.len() as u64) < self.store.settings().batch_limit_bytes();
        for operation in Operations::new(record) {
            let operation =
                operation.map_err(|what| Error::damaged(&source.wal_dir, 0, what, "other bytes"))?;

            // A missing tree was dropped after this record was written.
            let Some(tree) = trees.get(&operation.tree) else { continue };
            let attributes = Attributes { expires_at: operation.expires_at, tag: operation.tag };
            let kind = (operation.space, operation.kind);
            let Operation { key, version, payload, .. } = operation;

            if fits {
                self.add_unchecked(tree, kind, key, version, payload, attributes);
            } else {
                self.add_splitting(tree, kind, key, version, payload, attributes)?;
            }
        }
        self.write()
    }

    /// Adds an operation to the pending batch, and first writes that batch to the new store if it has no room for it.
    fn add_splitting(
        &mut self,
        tree: &Tree,
        kind: (Space, Kind),
        key: &[u8],
        version: Version,
        value: &[u8],
        attributes: Attributes,
    ) -> Result<()> {
        // The 64 bytes below allow for the operation's header in the log record.
        let limit = self.store.settings().batch_limit_bytes();
        if self.batch.len() >= BATCH_OPERATIONS
            || (self.batch.bytes() + key.len() + value.len()) as u64 + 64 > limit
        {
            self.write()?;
        }
        self.add_unchecked(tree, kind, key, version, value, attributes);
        Ok(())
    }

    /// Adds an operation to the pending batch without checking the size of the batch. Also records whether its key is
    /// a purge marker (a range deletion) or of the kind that one can cover, which requires a newer store format.
    fn add_unchecked(
        &mut self,
        tree: &Tree,
        (space, kind): (Space, Kind),
        key: &[u8],
        version: Version,
        value: &[u8],
        attributes: Attributes,
    ) {
        self.salvaged.operations += 1;
        let purge = self.store.settings().purge.filter(|purge| tree.name().starts_with(purge.trees));
        let is_purge_key =
            |purge: PurgeKeys| key.starts_with(&[purge.marker]) || key.starts_with(&[purge.covered]);
        self.has_purges |= space == Space::Data && purge.is_some_and(is_purge_key);

        let batch = &mut self.batch;
        match (space, kind) {
            (Space::Data, Kind::Tombstone) => batch.delete(tree, key, version, attributes),
            (Space::Data, Kind::Retract) => batch.retract(tree, key, version),
            (Space::Data, _) => batch.put(tree, key, version, value, attributes),
            (Space::Clears, Kind::Retract) => batch.retract_clear(tree, version),
            (Space::Clears, _) if attributes.tag == CLEAR_BELOW_TAG => batch.clear_below(tree, version),
            (Space::Clears, _) => batch.clear(tree, version),
            (Space::Notes, Kind::Retract) => batch.retract_note(tree, version),
            (Space::Notes, _) => batch.note(tree, version, value),
        }
    }

    /// Writes the pending batch to the new store, flushing whenever that is busy. First raises the store's format if
    /// purge markers (range deletions) require it.
    fn write(&mut self) -> Result<()> {
        if self.has_purges {
            self.store.raise_format(FORMAT_WITH_PURGES)?;
        }

        let batch = std::mem::take(&mut self.batch);
        loop {
            match self.store.write(&batch, Durability::Buffered).and_then(|commit| commit.wait()) {
                Err(Error::Busy { .. }) => self.store.flush()?,
                written => return written,
            }
        }
    }
}

/// Returns the value of a table entry, resolving blob pointers.
fn value_of(iter: &TableIter, blobs: &BlobSet, version: Version, kind: Kind) -> Result<Bytes> {
    let payload = iter.payload()?;
    match kind {
        Kind::BlobPointer => blobs.read_waiting(&payload, iter.key(), version),
        _ => Ok(payload),
    }
}

/// The errors for unreadable values. Each file is reported once, however many values it held.
#[derive(Default)]
struct Unread {
    by_file: BTreeMap<PathBuf, Error>,
}

impl Unread {
    fn note(&mut self, damage: Error) {
        let file = match &damage {
            Error::Damaged { path, .. } | Error::Io { path, .. } => path.clone(),
            _ => PathBuf::new(),
        };
        self.by_file.entry(file).or_insert(damage);
    }
}
