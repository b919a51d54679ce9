//! The jobs of a receiver.

use super::chunk::{self, Change, is_last};
use super::files_in::FilesIn;
use super::write;
use crate::log_entry::{self, Origin};
use bytes::Bytes;
use kvorum_engine::fs::Fs;
use kvorum_engine::{Batch, Durability, Error, Store, Tree, TreeSettings};
use kvorum_sync::{OpId, TransferId, TransferKind};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;

/// A [`super::Work`] item together with everything needed to run it as a job.
pub(crate) enum ReceiveJob {
    /// Creates an empty tree.
    Empty {
        /// The tree's name.
        name: String,
    },
    /// Creates the directory and the tree for a file transfer.
    Begin {
        /// The file system that contains the directory.
        fs: Arc<dyn Fs>,
        /// The directory.
        dir: PathBuf,
        /// The tree's name.
        name: String,
        /// The transfer.
        transfer: TransferId,
        /// The version above which entries are dropped.
        ceiling: OpId,
    },
    /// Writes the chunks of one piece of a file transfer.
    Files {
        /// The files received so far.
        files: Box<FilesIn>,
        /// The number of the piece.
        number: u64,
        /// The piece's payload.
        payload: Bytes,
        /// The replica's current tree.
        own: Tree,
        /// The replica's items above the ceiling.
        tail: Vec<OpId>,
    },
    /// Stores items, or the entries of a delta.
    Data {
        /// The replica's tree.
        tree: Tree,
        /// The transfer.
        transfer: TransferId,
        /// The kind of transfer.
        way: TransferKind,
        /// The version above which entries are dropped.
        ceiling: OpId,
        /// Consecutive pieces with their numbers. They are stored in one batch, so they need only one sync.
        pieces: Vec<(u64, Bytes)>,
        /// The items in the replica's tail, which are left unchanged.
        own: Vec<OpId>,
    },
    /// Removes files that are no longer needed.
    Discard(Box<FilesIn>),
    /// Drops a tree that has been replaced.
    Retire {
        /// The name that the shard's tree must have.
        base: String,
        /// The replaced tree.
        old: Tree,
        /// The tree that replaced it.
        new: Tree,
    },
}

/// The result of a receiver job.
pub(crate) enum Received {
    /// The job has no result to process.
    Nothing,
    /// The empty tree that was created.
    Empty(kvorum_engine::Result<Tree>),
    /// The result of preparing a file transfer.
    Began {
        /// The transfer.
        transfer: TransferId,
        /// The destination of the files, or an error message.
        files: Result<Box<FilesIn>, String>,
    },
    /// The result of writing a piece of a file transfer.
    Files {
        /// The files received so far.
        files: Box<FilesIn>,
        /// The number of the piece.
        number: u64,
        /// Whether the piece was the last one.
        last: bool,
        /// The result of storing the piece.
        result: Result<(), String>,
    },
    /// The result of storing items or a delta.
    Data {
        /// The transfer.
        transfer: TransferId,
        /// The numbers of the pieces.
        numbers: RangeInclusive<u64>,
        /// Set after the last piece of a delta: the op id up to which the history is incomplete.
        upto: Option<OpId>,
        /// The result of storing the pieces.
        result: kvorum_engine::Result<()>,
    },
    /// The job queue was full.
    Refused(ReceiveJob),
}

impl ReceiveJob {
    /// Runs the job. Blocks.
    pub(crate) fn run(self, store: &Store) -> Received {
        match self {
            ReceiveJob::Empty { name } => Received::Empty(store.tree(&name, TreeSettings::with_history())),
            ReceiveJob::Begin { fs, dir, name, transfer, ceiling } => {
                let files = FilesIn::begin((&fs, store), (&dir, &name), (transfer, ceiling));
                Received::Began { transfer, files: files.map(Box::new).map_err(|error| error.to_string()) }
            }
            ReceiveJob::Files { mut files, number, payload, own, tail } => {
                let last = is_last(&payload);
                let result = take_files(&mut files, store, &payload, (&own, &tail));
                Received::Files { files, number, last, result }
            }
            ReceiveJob::Data { tree, transfer, way, ceiling, pieces, own } => {
                let ends = pieces.last().is_some_and(|(_, payload)| is_last(payload));
                let upto = (ends && way == TransferKind::Delta).then_some(ceiling);
                let result = take_data(store, &tree, (way, ceiling), &pieces, &own);
                let number = |piece: Option<&(u64, Bytes)>| piece.map_or(0, |(number, _)| *number);
                let numbers = number(pieces.first())..=number(pieces.last());
                Received::Data { transfer, numbers, upto, result }
            }
            ReceiveJob::Discard(files) => {
                if let Err(error) = files.remove(store) {
                    tracing::warn!(%error, "files of a broken transfer are left until the next start");
                }
                Received::Nothing
            }
            ReceiveJob::Retire { base, old, new } => {
                if let Err(error) = retire(store, &base, &old, &new) {
                    tracing::warn!(%error, tree = base, "a tree of no use is left until the next start");
                }
                Received::Nothing
            }
        }
    }
}

fn take_files(
    files: &mut FilesIn,
    store: &Store,
    payload: &Bytes,
    (own, tail): (&Tree, &[OpId]),
) -> Result<(), String> {
    let taken = files.take(chunk::files(payload)?);
    let done = taken.and_then(|()| if is_last(payload) { files.finish(store, own, tail) } else { Ok(()) });
    done.map_err(|error| error.to_string())
}

fn take_data(
    store: &Store,
    tree: &Tree,
    (way, ceiling): (TransferKind, OpId),
    pieces: &[(u64, Bytes)],
    own: &[OpId],
) -> kvorum_engine::Result<()> {
    let mut floor = OpId::ZERO;
    loop {
        let batch = data_batch(tree, (way, floor, ceiling), pieces, own)?;
        if batch.is_empty() {
            return Ok(());
        }
        match write(store, &batch, Durability::Synced) {
            // Items from the leader have meanwhile advanced the applied index, and with it the floor, past
            // part of this data. The replica already has that part, so retry without it.
            Err(Error::BelowFloor { floor: risen, .. }) if risen > floor.version() => {
                floor = OpId::from_version(risen);
            }
            taken => return taken?.wait(),
        }
    }
}

/// Builds a batch from the data in `pieces` that is above `floor` and at or below `ceiling`.
fn data_batch(
    tree: &Tree,
    (way, floor, ceiling): (TransferKind, OpId, OpId),
    pieces: &[(u64, Bytes)],
    own: &[OpId],
) -> kvorum_engine::Result<Batch> {
    // Preallocate, because the batch is about as large as the pieces and growing it would copy it several
    // times into fresh pages.
    let bytes: usize = pieces.iter().map(|(_, payload)| payload.len()).sum();
    let mut batch = Batch::with_capacity(bytes + bytes / 8);
    let strange = |expected| Error::Invalid(format!("a piece of a transfer lacks {expected}"));
    let wanted = |version: u64| version > floor.version() && version <= ceiling.version();
    for (_, payload) in pieces {
        if way == TransferKind::Items {
            for item in chunk::items(payload).map_err(strange)? {
                if wanted(item.op.version()) && own.binary_search(&item.op).is_err() {
                    item.payload.add_to(&mut batch, tree, item.op);
                    let note = log_entry::with_origin(&item.note, Origin::Shipped);
                    batch.note(tree, item.op.version(), &note);
                }
            }
            continue;
        }
        let add = |change: Change<'_>| match change {
            // The replica may already hold the item that cleared. The item's writes must survive,
            // because the transfer can be abandoned before it has sent them again.
            Change::Clear(version) if wanted(version) => batch.clear_below(tree, version),
            Change::Entry(version, write) if wanted(version) => write.add_to(&mut batch, tree, version),
            _ => {}
        };
        chunk::delta(payload, add).map_err(strange)?;
    }
    Ok(batch)
}

/// Gives the shard's name `base` to the tree `new`, and drops the tree `old`.
fn retire(store: &Store, base: &str, old: &Tree, new: &Tree) -> kvorum_engine::Result<()> {
    let name = new.name();
    if &*name != base {
        store.swap_trees(base, &name)?;
    }
    store.drop_tree(&old.name())?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transfer::chunk::PieceOut;
    use kvorum_catalog::testing::store_on;
    use kvorum_engine::fs::sim::SimFs;
    use kvorum_engine::{Attributes, Direction, View};

    /// The first piece of a delta repeated the clear of an item that the replica held. The transfer
    /// was then abandoned, and the replica had lost what the item wrote after its clear.
    #[test]
    fn an_abandoned_delta_keeps_the_writes_of_an_item_that_cleared() {
        let (store, tree) = store_on(&SimFs::new(1), TreeSettings::with_history());
        let mut item = Batch::new();
        item.put(&tree, b"before", 4, b"v", Attributes::default());
        item.clear(&tree, 5);
        item.put(&tree, b"with the clear", 5, b"v", Attributes::default());
        store.write(&item, Durability::Synced).unwrap().wait().unwrap();

        let mut piece = PieceOut::new();
        piece.clears(&[5]);
        let delta = (TransferKind::Delta, OpId::from_version(9));
        take_data(&store, &tree, delta, &[(0, piece.finish(false))], &[]).unwrap();

        let entries = tree.range(.., &View::newest(), Direction::Forward).unwrap();
        let keys: Vec<Bytes> = entries.map(|entry| entry.unwrap().0).collect();
        assert_eq!(keys, ["with the clear"]);
    }
}
