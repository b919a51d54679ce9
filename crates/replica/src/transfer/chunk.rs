//! The encoding of the payload of a transfer piece.
//!
//! ```text
//! items   flags (1: the last piece) │ op id u64 · note (with length) · writes (with length) │ …
//! delta   flags (4: each clear has a shard) │ clears (count, each [shard varint] · version u64) │ version u64 · write │ …
//! files   flags (2: the list of files) │ [list: name (with length) · bytes varint] │ chunk │ …
//!         name = [shard · "/"] · the name of the file
//!         chunk = file varint · offset varint · bytes (with length) · [1 · hash of the file u128 | 0]
//! ```

use crate::bytes_in::{Expected, Reader, put_counted, put_u64, put_varint};
use crate::write_set::{Payload, Write, push_write, read_shard};
use bytes::Bytes;
use kvorum_sync::{OpId, TransferKind};

const LAST: u8 = 1;
const LISTS: u8 = 2;
const CLEARS_HAVE_SHARDS: u8 = 4;

/// A builder for the payload of one piece (chunk) of a transfer between replicas.
#[derive(Debug)]
pub(super) struct PieceBuilder(Vec<u8>);

impl PieceBuilder {
    pub(super) fn new() -> PieceBuilder {
        PieceBuilder(vec![0])
    }

    /// Creates a builder with room for about `bytes` bytes. Growing the buffer incrementally would cost as
    /// much as reading the data.
    pub(super) fn with_capacity(bytes: usize) -> PieceBuilder {
        let mut piece = Vec::with_capacity(bytes + bytes / 16);
        piece.push(0);
        PieceBuilder(piece)
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.len()
    }

    pub(super) fn item(&mut self, op: OpId, note: &[u8], payload: &Payload) {
        put_u64(&mut self.0, op.version());
        put_counted(&mut self.0, note);
        put_counted(&mut self.0, payload.bytes());
    }

    /// Adds the clears (tombstones for a whole shard) of a delta transfer, each as the shard's offset within
    /// the replica group and a version.
    pub(super) fn clears(&mut self, clears: &[(u16, u64)]) {
        let has_shards = clears.iter().any(|(shard, _)| *shard > 0);
        if has_shards {
            self.set_flag(CLEARS_HAVE_SHARDS);
        }

        put_varint(&mut self.0, clears.len() as u64);
        for (shard, version) in clears {
            if has_shards {
                put_varint(&mut self.0, u64::from(*shard));
            }
            put_u64(&mut self.0, *version);
        }
    }

    pub(super) fn entry<B: AsRef<[u8]>>(&mut self, version: u64, write: &Write<B>) {
        put_u64(&mut self.0, version);
        push_write(&mut self.0, write);
    }

    /// Adds the list of files, which must precede all chunks.
    pub(super) fn list<'f>(&mut self, files: impl ExactSizeIterator<Item = (u16, &'f str, u64)>) {
        self.set_flag(LISTS);
        put_varint(&mut self.0, files.len() as u64);
        for (shard, name, bytes) in files {
            let name = if shard == 0 { name.to_owned() } else { format!("{shard}/{name}") };
            put_counted(&mut self.0, name.as_bytes());
            put_varint(&mut self.0, bytes);
        }
    }

    pub(super) fn chunk(&mut self, file: usize, offset: u64, bytes: &[u8], hash: Option<u128>) {
        put_varint(&mut self.0, file as u64);
        put_varint(&mut self.0, offset);
        put_counted(&mut self.0, bytes);

        self.0.push(u8::from(hash.is_some()));
        if let Some(hash) = hash {
            self.0.extend_from_slice(&hash.to_le_bytes());
        }
    }

    pub(super) fn finish(mut self, last: bool) -> Bytes {
        if last {
            self.set_flag(LAST);
            // The last piece may be short and is cached for a while, so release its spare capacity.
            self.0.shrink_to_fit();
        }
        self.0.into()
    }

    fn set_flag(&mut self, flag: u8) {
        if let Some(flags) = self.0.first_mut() {
            *flags |= flag;
        }
    }
}

/// Returns whether a piece is flagged as the last one of its transfer.
pub(super) fn is_last(piece: &Bytes) -> bool {
    piece.first().is_some_and(|flags| flags & LAST != 0)
}

/// A log item decoded from one piece (chunk) of a transfer.
pub(super) struct ReceivedItem {
    pub(super) op: OpId,
    pub(super) note: Bytes,
    pub(super) payload: Payload,
}

/// Decodes a piece of a transfer of log items. Each has its op id, its encoded log entry (`note`) and its writes.
pub(super) fn items(piece: &Bytes) -> Result<Vec<ReceivedItem>, Expected> {
    let mut reader = begin(piece)?;
    let mut items = Vec::new();
    while !reader.is_done() {
        let op = reader.op("an op id")?;
        let note = reader.counted("a note")?;
        let payload = Payload::parse(reader.counted("writes")?)?;
        items.push(ReceivedItem { op, note, payload });
    }
    Ok(items)
}

/// A change decoded from a delta transfer, which carries the newest version of each changed key.
pub(super) enum Change<'p> {
    /// A clear: a tombstone for the whole shard at this version. In a transfer, clears precede all entries.
    Clear { shard: u16, version: u64 },
    /// The version of a changed key, and the put or delete at that version.
    Entry(u64, Write<&'p [u8]>),
}

/// Decodes a piece of a delta and calls `on_change` for every change. The changes are not collected, because there
/// may be thousands of short entries.
pub(super) fn delta(piece: &Bytes, mut on_change: impl FnMut(Change<'_>)) -> Result<(), Expected> {
    let mut reader = begin(piece)?;
    let has_shards = piece.first().is_some_and(|flags| flags & CLEARS_HAVE_SHARDS != 0);

    let clears = reader.list(8, "clears", |reader| {
        let shard = if has_shards { read_shard(reader)? } else { 0 };
        Ok(Change::Clear { shard, version: reader.u64("a version")? })
    })?;
    for clear in clears {
        on_change(clear);
    }

    while !reader.is_done() {
        let version = reader.u64("a version")?;
        on_change(Change::Entry(version, Write::borrow(&mut reader)?));
    }
    Ok(())
}

/// A part of a file.
pub(super) struct Chunk {
    pub(super) file: usize,
    pub(super) offset: u64,
    pub(super) bytes: Bytes,
    /// The hash of the whole file, set on its last chunk.
    pub(super) hash: Option<u128>,
}

/// A decoded piece of a file transfer. The first piece also contains the list of all files.
pub(super) struct FilesPiece {
    pub(super) list: Option<Vec<ListedFile>>,
    pub(super) chunks: Vec<Chunk>,
}

/// A file of a transfer.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ListedFile {
    /// The shard that the file belongs to, numbered from 0 within its replica group.
    pub(super) shard: u16,
    pub(super) name: String,
    pub(super) bytes: u64,
}

/// Decodes a piece of a file transfer: the list of all files if the piece has it, and then chunks of those files.
pub(super) fn files(piece: &Bytes) -> Result<FilesPiece, Expected> {
    let mut reader = begin(piece)?;
    let has_list = piece.first().is_some_and(|flags| flags & LISTS != 0);
    let list = if has_list { Some(reader.list(2, "files", listed_file)?) } else { None };

    let mut chunks = Vec::new();
    while !reader.is_done() {
        let file = usize::try_from(reader.varint("a file")?).map_err(|_| "a file")?;
        let offset = reader.varint("an offset")?;
        let bytes = reader.counted("a part of a file")?;
        let ends_file = reader.flag("the end-of-file flag")?;
        let hash = if ends_file { Some(u128::from_le_bytes(reader.array("a hash")?)) } else { None };
        chunks.push(Chunk { file, offset, bytes, hash });
    }
    Ok(FilesPiece { list, chunks })
}

/// Checks that a piece can be decoded completely, and is for a group of `shards` shards.
pub(crate) fn check(transfer_kind: TransferKind, piece: &Bytes, shards: u16) -> Result<(), Expected> {
    let mut fits = true;
    match transfer_kind {
        TransferKind::Items => fits = items(piece)?.iter().all(|item| item.payload.fits(shards)),
        TransferKind::Delta => delta(piece, |change| match change {
            Change::Clear { shard, .. } | Change::Entry(_, Write { shard, .. }) => fits &= shard < shards,
        })?,
        TransferKind::Files => fits = files(piece)?.list.iter().flatten().all(|file| file.shard < shards),
    }
    if fits { Ok(()) } else { Err("shards of this group") }
}

/// Checks the flags of a piece, and returns a reader of the bytes after them.
fn begin(piece: &Bytes) -> Result<Reader<'_>, Expected> {
    let mut reader = Reader::new(piece);
    if reader.u8("flags")? & !(LAST | LISTS | CLEARS_HAVE_SHARDS) != 0 {
        return Err("known flags of a piece");
    }
    Ok(reader)
}

/// Reads an entry of the list of files. The stem of the name must be a number, so that the name cannot refer
/// to a path outside the directory.
fn listed_file(reader: &mut Reader<'_>) -> Result<ListedFile, Expected> {
    let bytes = reader.counted("a file's name")?;
    let name = std::str::from_utf8(&bytes).map_err(|_| "a file's name")?;
    let (shard, name) = match name.split_once('/') {
        Some((shard, name)) => (shard.parse().map_err(|_| "a shard")?, name),
        None => (0, name),
    };

    let stem = [".sst", ".blob", ".origin", ".run"]
        .iter()
        .find_map(|end| name.strip_suffix(end))
        .unwrap_or_default();
    let is_number = !stem.is_empty() && stem.len() <= 20 && stem.bytes().all(|byte| byte.is_ascii_digit());
    if !is_number {
        return Err("the name of a table or blob file");
    }

    Ok(ListedFile { shard, name: name.to_owned(), bytes: reader.varint("a length")? })
}

/// Returns a sample piece for each kind of transfer.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn one_of_each(payload: &Payload) -> [(TransferKind, Bytes); 3] {
    let mut items = PieceBuilder::new();
    items.item(OpId::from_version(4), b"note", payload);

    let mut delta = PieceBuilder::new();
    delta.clears(&[(0, 3), (2, 4)]);
    for write in payload.writes() {
        delta.entry(9, &write);
    }

    let mut files = PieceBuilder::new();
    files.list([(2, "000000000007.sst", 3)].into_iter());
    files.chunk(0, 0, b"abc", Some(17));

    [
        (TransferKind::Items, items.finish(true)),
        (TransferKind::Delta, delta.finish(false)),
        (TransferKind::Files, files.finish(false)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::write_set::WriteSet;
    use kvorum_engine::Attributes;

    #[test]
    fn pieces_round_trip() {
        let mut writes = WriteSet::new();
        writes.put(b"k", b"v", Attributes::default());
        let payload = writes.finish();
        let [(_, piece), (_, of_delta), (_, of_files)] = one_of_each(&payload);
        assert!(is_last(&piece));
        let back = items(&piece).unwrap();
        assert_eq!((back.len(), back[0].op, &back[0].payload), (1, OpId::from_version(4), &payload));

        let (mut clears, mut entries) = (Vec::new(), Vec::new());
        let sort = |change: Change<'_>| match change {
            Change::Clear { shard, version } => clears.push((shard, version)),
            Change::Entry(version, write) => entries.push((version, write.key.to_vec())),
        };
        delta(&of_delta, sort).unwrap();
        assert_eq!((clears, entries), (vec![(0, 3), (2, 4)], vec![(9, b"k".to_vec())]));

        for (transfer_kind, piece) in [(TransferKind::Delta, &of_delta), (TransferKind::Files, &of_files)] {
            assert_eq!(check(transfer_kind, piece, 3), Ok(()));
            assert_eq!(check(transfer_kind, piece, 2), Err("shards of this group"));
        }

        let back = files(&of_files).unwrap();
        assert_eq!(
            back.list.unwrap(),
            [ListedFile { shard: 2, name: "000000000007.sst".to_owned(), bytes: 3 }]
        );
        assert_eq!((back.chunks[0].hash, &back.chunks[0].bytes[..]), (Some(17), &b"abc"[..]));
    }

    #[test]
    fn file_names_other_than_those_of_tables_and_blobs_are_rejected() {
        for name in ["../7.sst", "7.txt", ".sst", "a.sst", "7.sst/", "1/../7.sst", "/7.sst"] {
            let mut out = PieceBuilder::new();
            out.list([(0, name, 3)].into_iter());
            assert!(files(&out.finish(false)).is_err(), "{name}");
        }
    }
}
