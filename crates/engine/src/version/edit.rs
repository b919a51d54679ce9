//! Manifest edits: lists of changes to a store's file set that are applied atomically.
//!
//! ```text
//! edit   = change · change · …
//! change = tag: varint · length: varint · body
//! ```
//! The tags are part of the format. An unknown tag is damage, because the format version is recorded in
//! `FORMAT`.
#![warn(clippy::indexing_slicing)]

use super::past::{RunRecord, Until};
use crate::codec::{Reader, put_prefixed, put_varint};
use crate::error::{Error, Result};
use crate::fs::Fs;
use crate::sst::{TableMeta, hash_file};
use crate::types::{Sequence, TreeId, Version};
use std::path::Path;

/// One change to the file set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Change {
    /// A tree is created.
    TreeCreated { tree: TreeId, name: String, newest_only: bool },
    /// A tree is dropped, with all its files.
    TreeDropped { tree: TreeId },
    /// A tree is renamed.
    TreeNamed { tree: TreeId, name: String },
    /// A table is added to a level. In level 0, a table that is added later is newer.
    TableAdded { tree: TreeId, level: u8, meta: Box<TableMeta>, foreign: Option<IngestedMeta> },
    /// A table is removed.
    TableRemoved { tree: TreeId, table: u64 },
    /// A table moves to a level unchanged. In level 0 it becomes the newest table.
    TableMoved { tree: TreeId, table: u64, level: u8 },
    /// A run is added to the past.
    RunAdded { tree: TreeId, number: u64, run: RunRecord },
    /// A run of the past is removed, with its tables.
    RunRemoved { tree: TreeId, number: u64 },
    /// A blob file is added.
    BlobAdded { tree: TreeId, blob: BlobFile },
    /// A blob file is removed.
    BlobRemoved { tree: TreeId, blob: u64 },
    /// All writes to the tree up to this sequence are in tables.
    Flushed { tree: TreeId, upto: Sequence },
    /// One of a tree's garbage collection limits ("floors") has risen.
    Floor { tree: TreeId, floor: FloorKind, value: u64 },
    /// The log must keep the records from this sequence on.
    NeededFrom { sequence: Sequence },
    /// The lowest file id and tree id that have not been allocated.
    NextIds { file: u64, tree: TreeId },
    /// The log begins at this sequence, because the files were copied from another store without its log.
    LogBegins { sequence: Sequence },
    /// The store was closed cleanly, so all earlier edits are complete.
    Closed,
}

/// The additional metadata of a table that was ingested from another store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IngestedMeta {
    /// Entries above this version are invisible, and are dropped when the table is rewritten.
    pub(crate) ceiling: Version,
}

/// The manifest's metadata of a blob file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BlobFile {
    /// The file id. Tables and blob files share one sequence of ids.
    pub(crate) id: u64,
    /// The size of the file in bytes.
    pub(crate) file_bytes: u64,
    /// XXH3 of the whole file.
    pub(crate) hash: u128,
    /// The total stored size of the values, in bytes.
    pub(crate) value_bytes: u64,
}

impl BlobFile {
    /// Computes the metadata of an ingested file by reading it. `id` is its id in this store.
    pub(crate) fn of_file(fs: &dyn Fs, path: &Path, id: u64) -> Result<BlobFile> {
        let file = fs.open(path, false).map_err(|e| Error::io("open", path, e))?;
        let (file_bytes, hash) = hash_file(&*file, path)?;
        let value_bytes = file_bytes.saturating_sub(crate::blob::HEAD_BYTES as u64);
        Ok(BlobFile { id, file_bytes, hash, value_bytes })
    }

    /// Reads the whole file and checks its length and hash against the manifest.
    pub(crate) fn verify(&self, fs: &dyn Fs, path: &Path) -> Result<()> {
        let found = BlobFile::of_file(fs, path, self.id)?;
        if (found.file_bytes, found.hash) == (self.file_bytes, self.hash) {
            return Ok(());
        }
        let describe = |file: &BlobFile| format!("{} bytes with hash {:032x}", file.file_bytes, file.hash);
        Err(Error::damaged(path, 0, describe(self), describe(&found)))
    }
}

/// The kinds of floors, which are the limits up to which a tree's old data may be garbage collected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum FloorKind {
    /// The history below this version may be dropped.
    History = 1,
    /// Tombstones and clears up to this version may be dropped.
    Tombstone = 2,
    /// Entries that expired by this time may become tombstones.
    Expiry = 3,
    /// The version up to which compaction may already have dropped tombstones, whether of single keys or of
    /// the whole tree.
    Gc = 4,
    /// Notes (the caller's opaque records, stored by version) below this version may be dropped.
    Notes = 5,
}

impl FloorKind {
    pub(crate) const ALL: [FloorKind; 5] =
        [FloorKind::History, FloorKind::Tombstone, FloorKind::Expiry, FloorKind::Gc, FloorKind::Notes];

    fn from_number(number: u64) -> Option<FloorKind> {
        FloorKind::ALL.into_iter().find(|kind| *kind as u64 == number)
    }
}

mod tag {
    pub(super) const TREE_CREATED: u64 = 1;
    pub(super) const TREE_DROPPED: u64 = 2;
    pub(super) const TREE_NAMED: u64 = 3;
    pub(super) const TABLE_ADDED: u64 = 4;
    pub(super) const TABLE_REMOVED: u64 = 5;
    pub(super) const TABLE_MOVED: u64 = 6;
    pub(super) const BLOB_ADDED: u64 = 7;
    pub(super) const BLOB_REMOVED: u64 = 8;
    pub(super) const FLUSHED: u64 = 9;
    pub(super) const FLOOR: u64 = 10;
    pub(super) const NEEDED_FROM: u64 = 11;
    pub(super) const NEXT_IDS: u64 = 12;
    pub(super) const CLOSED: u64 = 13;
    pub(super) const LOG_BEGINS: u64 = 14;
    pub(super) const RUN_ADDED: u64 = 15;
    pub(super) const RUN_REMOVED: u64 = 16;
}

/// Appends an edit.
pub(crate) fn encode(changes: &[Change], out: &mut Vec<u8>) {
    let mut body = Vec::new();
    for change in changes {
        body.clear();
        let tag = change.encode(&mut body);
        put_varint(out, tag);
        put_prefixed(out, &body);
    }
}

/// Decodes an edit. An error gives the offset and a description of what was expected.
pub(crate) fn decode(bytes: &[u8]) -> Result<Vec<Change>, (usize, &'static str)> {
    let mut reader = Reader::new(bytes);
    let mut changes = Vec::new();
    while !reader.is_empty() {
        let offset = reader.position();
        let decoded = decode_one(bytes.get(offset..).unwrap_or_default());
        let (change, length) = decoded.ok_or((offset, "a known change of the file set"))?;
        changes.push(change);
        reader = Reader::at(bytes, offset + length);
    }
    Ok(changes)
}

/// Decodes one change from the start of `bytes`, and also returns its encoded length.
pub(crate) fn decode_one(bytes: &[u8]) -> Option<(Change, usize)> {
    let mut reader = Reader::new(bytes);
    let tag = reader.varint()?;
    let change = Change::decode(tag, &mut Reader::new(reader.prefixed()?))?;
    Some((change, reader.position()))
}

impl Change {
    /// Returns the tree that must exist for the change to be valid.
    pub(crate) fn needs_tree(&self) -> Option<TreeId> {
        match self {
            Change::TreeCreated { .. }
            | Change::NeededFrom { .. }
            | Change::NextIds { .. }
            | Change::LogBegins { .. }
            | Change::Closed => None,
            Change::TreeDropped { tree }
            | Change::TreeNamed { tree, .. }
            | Change::TableAdded { tree, .. }
            | Change::TableRemoved { tree, .. }
            | Change::TableMoved { tree, .. }
            | Change::RunAdded { tree, .. }
            | Change::RunRemoved { tree, .. }
            | Change::BlobAdded { tree, .. }
            | Change::BlobRemoved { tree, .. }
            | Change::Flushed { tree, .. }
            | Change::Floor { tree, .. } => Some(*tree),
        }
    }

    /// Appends the body of this change, and returns the tag that identifies its kind in the manifest.
    fn encode(&self, out: &mut Vec<u8>) -> u64 {
        let mut numbers = |numbers: &[u64]| numbers.iter().for_each(|number| put_varint(out, *number));

        match self {
            Change::TreeCreated { tree, name, newest_only } => {
                numbers(&[u64::from(*tree), u64::from(*newest_only)]);
                put_prefixed(out, name.as_bytes());
                tag::TREE_CREATED
            }
            Change::TreeDropped { tree } => {
                numbers(&[u64::from(*tree)]);
                tag::TREE_DROPPED
            }
            Change::TreeNamed { tree, name } => {
                numbers(&[u64::from(*tree)]);
                put_prefixed(out, name.as_bytes());
                tag::TREE_NAMED
            }
            Change::TableAdded { tree, level, meta, foreign } => {
                numbers(&[u64::from(*tree), u64::from(*level)]);
                put_table(out, meta, *foreign);
                tag::TABLE_ADDED
            }
            Change::RunAdded { tree, number, run } => {
                numbers(&[u64::from(*tree), *number, run.until.version, run.until.time]);
                run.tables.iter().for_each(|(meta, foreign)| put_table(out, meta, *foreign));
                tag::RUN_ADDED
            }
            Change::RunRemoved { tree, number } => {
                numbers(&[u64::from(*tree), *number]);
                tag::RUN_REMOVED
            }
            Change::TableRemoved { tree, table } => {
                numbers(&[u64::from(*tree), *table]);
                tag::TABLE_REMOVED
            }
            Change::TableMoved { tree, table, level } => {
                numbers(&[u64::from(*tree), *table, u64::from(*level)]);
                tag::TABLE_MOVED
            }
            Change::BlobAdded { tree, blob } => {
                numbers(&[u64::from(*tree), blob.id, blob.file_bytes, blob.value_bytes]);
                out.extend_from_slice(&blob.hash.to_le_bytes());
                tag::BLOB_ADDED
            }
            Change::BlobRemoved { tree, blob } => {
                numbers(&[u64::from(*tree), *blob]);
                tag::BLOB_REMOVED
            }
            Change::Flushed { tree, upto } => {
                numbers(&[u64::from(*tree), *upto]);
                tag::FLUSHED
            }
            Change::Floor { tree, floor, value } => {
                numbers(&[u64::from(*tree), *floor as u64, *value]);
                tag::FLOOR
            }
            Change::NeededFrom { sequence } => {
                numbers(&[*sequence]);
                tag::NEEDED_FROM
            }
            Change::NextIds { file, tree } => {
                numbers(&[*file, u64::from(*tree)]);
                tag::NEXT_IDS
            }
            Change::LogBegins { sequence } => {
                numbers(&[*sequence]);
                tag::LOG_BEGINS
            }
            Change::Closed => tag::CLOSED,
        }
    }

    /// Decodes the body of a manifest change. Returns `None` if the tag is unknown, or the body is malformed or has
    /// bytes left over.
    fn decode(tag: u64, body: &mut Reader<'_>) -> Option<Change> {
        let change = match tag {
            tag::TREE_CREATED => {
                let tree = tree_id(body)?;
                let newest_only = flag(body)?;
                Change::TreeCreated { tree, newest_only, name: name(body)? }
            }
            tag::TREE_DROPPED => Change::TreeDropped { tree: tree_id(body)? },
            tag::TREE_NAMED => Change::TreeNamed { tree: tree_id(body)?, name: name(body)? },
            tag::TABLE_ADDED => {
                let tree = tree_id(body)?;
                let level = u8::try_from(body.varint()?).ok()?;
                let (meta, foreign) = table(body)?;
                Change::TableAdded { tree, level, foreign, meta: Box::new(meta) }
            }
            tag::RUN_ADDED => {
                Change::RunAdded { tree: tree_id(body)?, number: body.varint()?, run: run(body)? }
            }
            tag::RUN_REMOVED => Change::RunRemoved { tree: tree_id(body)?, number: body.varint()? },
            tag::TABLE_REMOVED => Change::TableRemoved { tree: tree_id(body)?, table: body.varint()? },
            tag::TABLE_MOVED => {
                let tree = tree_id(body)?;
                let table = body.varint()?;
                Change::TableMoved { tree, table, level: u8::try_from(body.varint()?).ok()? }
            }
            tag::BLOB_ADDED => {
                let tree = tree_id(body)?;
                let id = body.varint()?;
                let file_bytes = body.varint()?;
                let value_bytes = body.varint()?;
                Change::BlobAdded { tree, blob: BlobFile { id, file_bytes, value_bytes, hash: body.u128()? } }
            }
            tag::BLOB_REMOVED => Change::BlobRemoved { tree: tree_id(body)?, blob: body.varint()? },
            tag::FLUSHED => Change::Flushed { tree: tree_id(body)?, upto: body.varint()? },
            tag::FLOOR => {
                let tree = tree_id(body)?;
                let floor = FloorKind::from_number(body.varint()?)?;
                Change::Floor { tree, floor, value: body.varint()? }
            }
            tag::NEEDED_FROM => Change::NeededFrom { sequence: body.varint()? },
            tag::NEXT_IDS => {
                let file = body.varint()?;
                Change::NextIds { file, tree: tree_id(body)? }
            }
            tag::LOG_BEGINS => Change::LogBegins { sequence: body.varint()? },
            tag::CLOSED => Change::Closed,
            _ => return None,
        };
        body.is_empty().then_some(change)
    }
}

fn put_table(out: &mut Vec<u8>, meta: &TableMeta, foreign: Option<IngestedMeta>) {
    put_varint(out, u64::from(foreign.is_some()));
    if let Some(foreign) = foreign {
        put_varint(out, foreign.ceiling);
    }
    meta.encode(out);
}

fn table(body: &mut Reader<'_>) -> Option<(TableMeta, Option<IngestedMeta>)> {
    let foreign = if flag(body)? { Some(IngestedMeta { ceiling: body.varint()? }) } else { None };
    Some((TableMeta::decode(body)?, foreign))
}

/// Reads the record of a run of the past (a sorted list of tables with old entries): the version and time from which it
/// is unneeded, and then at least one table, up to the end of the body.
fn run(body: &mut Reader<'_>) -> Option<RunRecord> {
    let until = Until { version: body.varint()?, time: body.varint()? };
    let mut tables = vec![table(body)?];
    while !body.is_empty() {
        tables.push(table(body)?);
    }
    Some(RunRecord { until, tables })
}

fn tree_id(body: &mut Reader<'_>) -> Option<TreeId> {
    TreeId::try_from(body.varint()?).ok()
}

fn flag(body: &mut Reader<'_>) -> Option<bool> {
    match body.varint()? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}

fn name(body: &mut Reader<'_>) -> Option<String> {
    String::from_utf8(body.prefixed()?.to_vec()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sst::{Compression, Properties};

    fn one_of_each() -> Vec<Change> {
        let meta = TableMeta {
            id: 9,
            file_bytes: 77,
            hash: 5,
            properties: Properties::empty(9, 0, 1, Compression::Lz4),
        };
        vec![
            Change::TreeCreated { tree: 3, name: "a tree".into(), newest_only: true },
            Change::TreeDropped { tree: 3 },
            Change::TreeNamed { tree: 3, name: "ü".into() },
            Change::TableAdded {
                tree: 3,
                level: 2,
                meta: Box::new(meta.clone()),
                foreign: Some(IngestedMeta { ceiling: 12 }),
            },
            Change::TableAdded { tree: 3, level: 0, meta: Box::new(meta.clone()), foreign: None },
            Change::RunAdded {
                tree: 3,
                number: 9,
                run: RunRecord {
                    until: Until { version: 40, time: 1 << 41 },
                    tables: vec![(meta.clone(), None), (meta, Some(IngestedMeta { ceiling: 50 }))],
                },
            },
            Change::RunRemoved { tree: 3, number: 9 },
            Change::TableRemoved { tree: 3, table: 300 },
            Change::TableMoved { tree: 3, table: 300, level: 6 },
            Change::BlobAdded {
                tree: 3,
                blob: BlobFile { id: 4, file_bytes: 5, hash: 1 << 90, value_bytes: 6 },
            },
            Change::BlobRemoved { tree: 3, blob: 4 },
            Change::Flushed { tree: 3, upto: u64::MAX },
            Change::Floor { tree: 3, floor: FloorKind::Gc, value: 1 << 40 },
            Change::NeededFrom { sequence: 8 },
            Change::NextIds { file: 10, tree: 4 },
            Change::LogBegins { sequence: 77 },
            Change::Closed,
        ]
    }

    #[test]
    fn every_change_round_trips() {
        let mut bytes = Vec::new();
        encode(&one_of_each(), &mut bytes);
        assert_eq!(decode(&bytes), Ok(one_of_each()));
    }

    #[test]
    fn a_truncated_or_unknown_change_is_rejected() {
        for change in one_of_each() {
            let mut bytes = Vec::new();
            encode(&[change], &mut bytes);
            for cut in 1..bytes.len() {
                assert!(decode(&bytes[..cut]).is_err());
            }
        }
        assert_eq!(decode(&[99, 0]), Err((0, "a known change of the file set")));
    }
}
