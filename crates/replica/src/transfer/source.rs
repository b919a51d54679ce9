//! The source of one transfer, which reads consecutive pieces from the snapshot pinned when the transfer
//! started.

use super::chunk::PieceOut;
use super::files_out::FilesOut;
use crate::log_entry;
use crate::write_set::Write;
use bytes::Bytes;
use kvorum_engine::fs::Fs;
use kvorum_engine::{Delta, DeltaEntry, Error, FoundKind, Snapshot, Store, Tree, View};
use kvorum_sync::{OpId, TransferKind, Want};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// A piece that has been read and is ready to be sent.
#[derive(Debug, Clone)]
pub(crate) struct ReadPiece {
    pub(crate) payload: Bytes,
    /// The items that the piece contains whole or, for a delta, the `doubtful` items of which it contains a
    /// write.
    pub(crate) items: Vec<OpId>,
    pub(crate) cursor: Arc<[u8]>,
    pub(crate) last: bool,
}

/// The reason why a source cannot continue.
#[derive(Debug)]
pub(crate) struct SourceFailed {
    /// The op id at or below which history turned out to be gone, which the core did not know yet. `gc_floor`
    /// is the equivalent for tombstones.
    pub(crate) floor: OpId,
    pub(crate) gc_floor: OpId,
    pub(crate) why: String,
}

impl SourceFailed {
    fn of(why: impl std::fmt::Display) -> SourceFailed {
        SourceFailed { floor: OpId::ZERO, gc_floor: OpId::ZERO, why: why.to_string() }
    }
}

/// The reading state of one transfer. It is moved into a job, which returns it with the piece.
pub(crate) struct Source {
    pub(super) abandoned: Arc<AtomicBool>,
    fs: Arc<dyn Fs>,
    tree: Tree,
    snapshot: Snapshot,
    way: TransferKind,
    want: Want,
    piece_bytes: usize,
    /// The directory for the hard links of a file transfer.
    dir: PathBuf,
    state: State,
}

enum State {
    /// Reading has not started. It will start after this cursor.
    Fresh(Arc<[u8]>),
    /// The items that remain to be sent, with their notes.
    Items(VecDeque<(OpId, Bytes)>),
    Delta(Box<DeltaOut>),
    Files(Box<FilesOut>),
}

struct DeltaOut {
    delta: Delta,
    /// The next entry, which has been read but not sent.
    next: Option<DeltaEntry>,
    /// The receiver's items whose outcome it does not know, sorted.
    doubtful: Vec<OpId>,
    /// The clears, which are sent with the first piece.
    clears: Option<Vec<u64>>,
}

impl Source {
    /// Creates a source that pins a snapshot of the current state.
    pub(super) fn pin(
        (fs, store, tree): (&Arc<dyn Fs>, &Store, &Tree),
        (way, want, cursor): (TransferKind, Want, &Arc<[u8]>),
        dir: PathBuf,
        piece_bytes: usize,
    ) -> Source {
        Source {
            abandoned: Arc::default(),
            fs: Arc::clone(fs),
            tree: tree.clone(),
            snapshot: store.snapshot(),
            way,
            want,
            piece_bytes,
            dir,
            state: State::Fresh(Arc::clone(cursor)),
        }
    }

    /// Returns the op id that the tree's history floor must not pass while the source is reading.
    pub(super) fn needs(&self) -> OpId {
        match (&self.want, self.way) {
            (Want::Items(ops), _) => {
                let lowest = ops.iter().min().map_or(0, |op| op.version());
                OpId::from_version(lowest.saturating_sub(1))
            }
            (Want::Final { since, .. }, TransferKind::Items) => *since,
            (Want::Final { upto, .. }, _) => *upto,
        }
    }

    /// Reads the next piece. Blocks.
    pub(crate) fn read(&mut self) -> Result<ReadPiece, SourceFailed> {
        if self.abandoned.load(Relaxed) {
            return Err(SourceFailed::of("the receiver has given it up"));
        }
        if let State::Fresh(cursor) = &self.state {
            let cursor = Arc::clone(cursor);
            self.begin(&cursor)?;
        }
        match &mut self.state {
            State::Fresh(_) => Err(SourceFailed::of("it did not begin")),
            State::Items(left) => read_items(&self.tree, &self.snapshot, left, self.piece_bytes),
            State::Delta(out) => out.read(self.piece_bytes),
            State::Files(out) => {
                let (payload, last) = out.next(self.piece_bytes).map_err(SourceFailed::of)?;
                Ok(ReadPiece {
                    payload,
                    items: Vec::new(),
                    cursor: Arc::new([TransferKind::Files as u8]),
                    last,
                })
            }
        }
    }

    fn begin(&mut self, cursor: &[u8]) -> Result<(), SourceFailed> {
        let behind = cursor.split_first().filter(|(way, _)| **way == self.way as u8).map(|(_, index)| index);
        self.state = match (&self.want, self.way) {
            (Want::Items(ops), _) => State::Items(behind_op(self.items_of(ops)?, behind)),
            (Want::Final { since, upto, .. }, TransferKind::Items) => {
                State::Items(behind_op(self.items_between(*since, *upto)?, behind))
            }
            (Want::Final { since, upto, doubtful }, TransferKind::Delta) => {
                State::Delta(Box::new(self.delta(*since, *upto, doubtful, behind)?))
            }
            // Ignore the cursor: files of two sources never mix, so a position at another source is
            // meaningless here.
            (Want::Final { .. }, TransferKind::Files) => {
                let out = FilesOut::export(&self.fs, &self.tree, &self.dir).map_err(SourceFailed::of)?;
                State::Files(Box::new(out))
            }
        };
        Ok(())
    }

    /// Returns the notes of the items in a small gap within one epoch. Fails unless all of them are present.
    fn items_between(&self, since: OpId, upto: OpId) -> Result<Vec<(OpId, Bytes)>, SourceFailed> {
        let notes = self.tree.notes(since.version() + 1..=upto.version()).map_err(SourceFailed::of)?;
        let wanted = upto.version().saturating_sub(since.version());
        if notes.len() as u64 != wanted {
            let why = format!("{} of {wanted} notes are here", notes.len());
            return Err(SourceFailed { floor: upto, ..SourceFailed::of(why) });
        }
        Ok(notes.into_iter().map(|(version, note)| (OpId::from_version(version), note)).collect())
    }

    fn items_of(&self, ops: &[OpId]) -> Result<Vec<(OpId, Bytes)>, SourceFailed> {
        let notes = log_entry::of_items(&self.tree, ops).map_err(SourceFailed::of)?;
        match ops.iter().find(|op| !notes.contains_key(op)) {
            Some(op) => Err(gone(*op)),
            None => Ok(notes.into_iter().collect()),
        }
    }

    fn delta(
        &self,
        since: OpId,
        upto: OpId,
        doubtful: &[OpId],
        behind: Option<&[u8]>,
    ) -> Result<DeltaOut, SourceFailed> {
        let view = View::at(upto.version()).of(&self.snapshot);
        let mut delta = self.tree.delta(since.version(), &view).map_err(|error| match error {
            Error::HistoryGone { asked, floor } if asked == since.version() => {
                SourceFailed { gc_floor: OpId::from_version(floor), ..SourceFailed::of(&error) }
            }
            error => SourceFailed::of(error),
        })?;
        let mut doubtful = doubtful.to_vec();
        doubtful.sort_unstable();
        // A receiver that resumes from a cursor already has the clears. A receiver that runs an older build
        // would apply them again, and so delete the entries that it received at their versions.
        let clears = behind.is_none().then(|| delta.clears().to_vec());
        let sent = |entry: &DeltaEntry| {
            behind.and_then(<[u8]>::split_first_chunk::<8>).is_some_and(|(version, key)| {
                let version = u64::from_le_bytes(*version);
                // Entries are ordered by key, and within a key by descending version.
                (&entry.key[..], std::cmp::Reverse(entry.version)) <= (key, std::cmp::Reverse(version))
            })
        };
        let next = loop {
            match delta.next().transpose().map_err(SourceFailed::of)? {
                Some(entry) if sent(&entry) => {}
                next => break next,
            }
        };
        Ok(DeltaOut { delta, next, doubtful, clears })
    }

    /// Removes the files that the source created. Blocks.
    pub(crate) fn end(&self) -> kvorum_catalog::Result<()> {
        match &self.state {
            State::Files(files) => files.remove(),
            _ => Ok(()),
        }
    }

    /// Returns whether the source has created files on disk.
    pub(crate) fn has_files(&self) -> bool {
        matches!(self.state, State::Files(_))
    }
}

fn gone(op: OpId) -> SourceFailed {
    SourceFailed { floor: op, ..SourceFailed::of(format!("item {op} is not here whole")) }
}

fn behind_op(mut items: Vec<(OpId, Bytes)>, behind: Option<&[u8]>) -> VecDeque<(OpId, Bytes)> {
    let behind = behind.and_then(|index| index.try_into().ok()).map_or(0, u64::from_le_bytes);
    items.retain(|(op, _)| op.version() > behind);
    items.sort_unstable_by_key(|(op, _)| *op);
    items.into()
}

fn read_items(
    tree: &Tree,
    snapshot: &Snapshot,
    left: &mut VecDeque<(OpId, Bytes)>,
    piece_bytes: usize,
) -> Result<ReadPiece, SourceFailed> {
    let mut out = PieceOut::new();
    let mut items = Vec::new();
    while let Some((op, bytes)) = left.pop_front() {
        let note = log_entry::decode(op, &bytes).map_err(SourceFailed::of)?;
        let payload = note.read_back(tree, snapshot);
        let payload = payload.map_err(|error| SourceFailed { floor: op, ..SourceFailed::of(error) })?;
        out.item(op, &bytes, &payload.ok_or_else(|| gone(op))?);
        items.push(op);
        if out.bytes() >= piece_bytes {
            break;
        }
    }
    let end = items.last().map_or(0, |op| op.version());
    let cursor = [&[TransferKind::Items as u8], &end.to_le_bytes()[..]].concat().into();
    let last = left.is_empty();
    Ok(ReadPiece { payload: out.finish(last), items, cursor, last })
}

impl DeltaOut {
    fn read(&mut self, piece_bytes: usize) -> Result<ReadPiece, SourceFailed> {
        let mut out = PieceOut::with_capacity(piece_bytes);
        let clears = self.clears.take().unwrap_or_default();
        let mut seen: Vec<OpId> = Vec::new();
        let mut cursor: Arc<[u8]> = Arc::new([]);
        let mut see = |version: u64| {
            let op = OpId::from_version(version);
            if self.doubtful.binary_search(&op).is_ok() && !seen.contains(&op) {
                seen.push(op);
            }
        };
        clears.iter().for_each(|version| see(*version));
        out.clears(&clears);
        while out.bytes() < piece_bytes
            && let Some(entry) = self.next.take()
        {
            see(entry.version);
            let DeltaEntry { key, version, kind, value, expires_at, tag } = entry;
            let value = (kind == FoundKind::Value).then_some(value);
            let write = Write { key, value, expires_at, tag };
            out.entry(version, &write);
            self.next = self.delta.next().transpose().map_err(SourceFailed::of)?;
            if out.bytes() >= piece_bytes || self.next.is_none() {
                cursor =
                    [&[TransferKind::Delta as u8], &version.to_le_bytes()[..], &write.key].concat().into();
            }
        }
        let last = self.next.is_none();
        Ok(ReadPiece { payload: out.finish(last), items: seen, cursor, last })
    }
}
