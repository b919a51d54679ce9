//! The sending side of one transfer between replicas. It reads the data in consecutive pieces, one per
//! message, from a snapshot that was pinned when the transfer started.

use super::chunk::PieceBuilder;
use super::delta_out::OutgoingDelta;
use super::files_out::OutgoingFiles;
use crate::config::ReplicaConfig;
use crate::group::Trees;
use crate::log_entry;
use crate::mutations::ReplicaRule;
use bytes::Bytes;
use kvorum_engine::fs::Fs;
use kvorum_engine::{Snapshot, Store};
use kvorum_sync::{OpId, TransferKind, Want};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// A piece of an outgoing transfer's data that has been read from disk and is ready to be sent.
#[derive(Debug, Clone)]
pub(crate) struct ReadPiece {
    pub(crate) payload: Bytes,
    /// The log items that the piece contains whole. For a delta transfer, the items whose outcome the
    /// receiver asked about and of which the piece contains a write.
    pub(crate) items: Vec<OpId>,
    pub(crate) cursor: Arc<[u8]>,
    pub(crate) last: bool,
}

/// The reason why a replica cannot continue to send a transfer.
#[derive(Debug)]
pub(crate) struct SourceFailed {
    /// The op id at or below which the sending replica's history turned out to be purged, which the
    /// replication core did not know yet. `gc_floor` is the equivalent for tombstones.
    pub(crate) floor: OpId,
    pub(crate) gc_floor: OpId,
    pub(crate) why: String,
}

impl SourceFailed {
    pub(super) fn of(why: impl std::fmt::Display) -> SourceFailed {
        SourceFailed { floor: OpId::ZERO, gc_floor: OpId::ZERO, why: why.to_string() }
    }
}

/// The reading state of one outgoing transfer. It is moved into a disk job, which returns it together with
/// the data that was read.
pub(crate) struct Source {
    pub(super) abandoned: Arc<AtomicBool>,
    fs: Arc<dyn Fs>,
    store: Store,
    trees: Trees,
    snapshot: Snapshot,
    transfer_kind: TransferKind,
    want: Want,
    piece_bytes: usize,
    /// See [`ReplicaRule::TransferFlushedHistory`].
    sends_history: bool,
    /// The directory for the hard links of a file transfer.
    dir: PathBuf,
    state: State,
}

enum State {
    /// No data of the transfer has been read yet. Holds the receiver's cursor, the position after which
    /// reading starts.
    Fresh(Arc<[u8]>),
    /// The items that remain to be sent, with their encoded log entries.
    Items(VecDeque<(OpId, Bytes)>),
    Delta(Box<OutgoingDelta>),
    Files(Box<OutgoingFiles>),
}

impl Source {
    /// Creates the reader of an outgoing transfer, and pins a snapshot of the store for it to read from.
    pub(super) fn pin(
        (fs, store, trees): (&Arc<dyn Fs>, &Store, &Trees),
        (transfer_kind, want, cursor): (TransferKind, Want, &Arc<[u8]>),
        dir: PathBuf,
        config: &ReplicaConfig,
    ) -> Source {
        Source {
            abandoned: Arc::default(),
            fs: Arc::clone(fs),
            store: store.clone(),
            trees: trees.clone(),
            snapshot: store.snapshot(),
            transfer_kind,
            want,
            piece_bytes: config.piece_bytes,
            sends_history: config.holds(ReplicaRule::TransferFlushedHistory),
            dir,
            state: State::Fresh(Arc::clone(cursor)),
        }
    }

    /// Returns the lowest op id whose history this source needs. The tree's GC watermark must not pass it
    /// while the source is reading.
    pub(super) fn needs(&self) -> OpId {
        match (&self.want, self.transfer_kind) {
            (Want::Items(ops), _) => {
                let lowest = ops.iter().min().map_or(0, |op| op.version());
                OpId::from_version(lowest.saturating_sub(1))
            }
            // Whole items are read at their own versions, but a delta or files are read as of the target `upto`.
            (Want::Final { since, .. }, TransferKind::Items) => *since,
            (Want::Final { upto, .. }, _) => *upto,
        }
    }

    /// Reads the data for the transfer's next message. The first call also prepares the transfer. The piece has a
    /// cursor from which another source can continue, which for files names only the kind of transfer. Blocks.
    pub(crate) fn read(&mut self) -> Result<ReadPiece, SourceFailed> {
        if self.abandoned.load(Relaxed) {
            return Err(SourceFailed::of("the receiver abandoned the transfer"));
        }

        if let State::Fresh(cursor) = &self.state {
            let cursor = Arc::clone(cursor);
            self.begin(&cursor)?;
        }

        match &mut self.state {
            State::Fresh(_) => Err(SourceFailed::of("the transfer did not start")),
            State::Items(remaining) => read_items(&self.trees, &self.snapshot, remaining, self.piece_bytes),
            State::Delta(delta) => delta.read(self.piece_bytes),
            State::Files(files) => {
                let (payload, last) = files.next(self.piece_bytes).map_err(SourceFailed::of)?;
                let cursor: Arc<[u8]> = Arc::new([TransferKind::Files as u8]);
                Ok(ReadPiece { payload, items: Vec::new(), cursor, last })
            }
        }
    }

    /// Prepares to read the data that follows `cursor`. The cursor of another kind of transfer is ignored. Blocks.
    fn begin(&mut self, cursor: &[u8]) -> Result<(), SourceFailed> {
        let resume_after = cursor.strip_prefix(&[self.transfer_kind as u8]);

        self.state = match (&self.want, self.transfer_kind) {
            (Want::Items(ops), _) => State::Items(items_after(self.items_of(ops)?, resume_after)),
            (Want::Final { since, upto, .. }, TransferKind::Items) => {
                State::Items(items_after(self.items_between(*since, *upto)?, resume_after))
            }
            (Want::Final { since, upto, doubtful }, TransferKind::Delta) => {
                let delta = OutgoingDelta::new(
                    &self.trees,
                    &self.snapshot,
                    *since,
                    *upto,
                    doubtful,
                    resume_after,
                    self.sends_history,
                )?;
                State::Delta(Box::new(delta))
            }
            // A file transfer always starts from the beginning. The receiver's cursor may refer to the files
            // of another replica, and files from two replicas must not be mixed.
            (Want::Final { .. }, TransferKind::Files) => {
                let files = OutgoingFiles::export(&self.fs, &self.store, &self.trees, &self.dir)
                    .map_err(SourceFailed::of)?;
                State::Files(Box::new(files))
            }
        };
        Ok(())
    }

    /// Returns the encoded log entries of the items in `(since, upto]`, a small gap within one epoch. Fails
    /// unless all of them are present.
    fn items_between(&self, since: OpId, upto: OpId) -> Result<Vec<(OpId, Bytes)>, SourceFailed> {
        let notes = self.trees.log().notes(since.version() + 1..=upto.version()).map_err(SourceFailed::of)?;
        let wanted = upto.version().saturating_sub(since.version());
        if notes.len() as u64 != wanted {
            let why = format!("only {} of {wanted} notes are available", notes.len());
            return Err(SourceFailed { floor: upto, ..SourceFailed::of(why) });
        }

        Ok(notes.into_iter().map(|(version, note)| (OpId::from_version(version), note)).collect())
    }

    fn items_of(&self, ops: &[OpId]) -> Result<Vec<(OpId, Bytes)>, SourceFailed> {
        let notes = log_entry::of_items(self.trees.log(), ops).map_err(SourceFailed::of)?;
        match ops.iter().find(|op| !notes.contains_key(op)) {
            Some(op) => Err(item_missing(*op)),
            None => Ok(notes.into_iter().collect()),
        }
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

fn item_missing(op: OpId) -> SourceFailed {
    SourceFailed { floor: op, ..SourceFailed::of(format!("item {op} is missing or incomplete")) }
}

/// Returns the items that follow the op id encoded in `cursor`, in order.
fn items_after(mut items: Vec<(OpId, Bytes)>, cursor: Option<&[u8]>) -> VecDeque<(OpId, Bytes)> {
    let last_sent = cursor.and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_le_bytes);
    items.retain(|(op, _)| op.version() > last_sent);
    items.sort_unstable_by_key(|(op, _)| *op);
    items.into()
}

/// Reads the writes of the log items at the front of `remaining` from the trees, until they fill a piece. The piece's
/// cursor names its last item. If an item's writes cannot be read, the error's `floor` says that this replica cannot
/// serve the history up to that item. Blocks.
fn read_items(
    trees: &Trees,
    snapshot: &Snapshot,
    remaining: &mut VecDeque<(OpId, Bytes)>,
    piece_bytes: usize,
) -> Result<ReadPiece, SourceFailed> {
    let mut out = PieceBuilder::new();
    let mut items = Vec::new();
    while let Some((op, bytes)) = remaining.pop_front() {
        let note = log_entry::decode(op, &bytes).map_err(SourceFailed::of)?;
        let payload = note.read_back(trees, snapshot);
        let payload = payload.map_err(|error| SourceFailed { floor: op, ..SourceFailed::of(error) })?;
        let payload = payload.ok_or_else(|| item_missing(op))?;

        out.item(op, &bytes, &payload);
        items.push(op);
        if out.bytes() >= piece_bytes {
            break;
        }
    }

    let end = items.last().map_or(0, |op| op.version());
    let cursor = [&[TransferKind::Items as u8], &end.to_le_bytes()[..]].concat().into();
    let last = remaining.is_empty();
    Ok(ReadPiece { payload: out.finish(last), items, cursor, last })
}
