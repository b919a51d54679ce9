//! The disk jobs of a replica that receives a transfer.

use super::chunk::{self, Change, is_last};
use super::files_in::IncomingFiles;
use super::write;
use crate::group::Trees;
use crate::log_entry::{self, Origin};
use bytes::Bytes;
use kvorum_catalog::ShardRange;
use kvorum_catalog::keys::tree_name;
use kvorum_engine::fs::Fs;
use kvorum_engine::{Batch, Durability, Error, Store, Tree};
use kvorum_sync::{OpId, TransferId, TransferKind};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;

/// A [`super::Work`] item together with everything needed to run it as a job.
pub(crate) enum ReceiveJob {
    /// Creates an empty tree for each shard of a replica that is being rebuilt.
    Empty {
        /// The shards of the replica's group.
        shards: ShardRange,
        /// The suffix that makes the names of the new trees unique.
        suffix: String,
    },
    /// Creates the directory and the tree for a file transfer.
    Begin {
        /// The file system on which the received files are stored.
        fs: Arc<dyn Fs>,
        /// The directory in which the received files are stored.
        dir: PathBuf,
        /// The shards of the replica's group.
        shards: ShardRange,
        /// The suffix that makes the names of the new trees unique.
        suffix: String,
        /// The id of the transfer that delivers the files.
        transfer: TransferId,
        /// The op id up to which the transfer brings the replica. Received entries with higher versions are
        /// dropped.
        ceiling: OpId,
    },
    /// Writes the chunks of one piece of a file transfer.
    Files {
        /// The files received so far.
        files: Box<IncomingFiles>,
        /// The sequence number of this piece of data within its transfer.
        number: u64,
        /// The encoded file chunks that the transfer's source sent in this piece.
        payload: Bytes,
        /// The replica's current trees, which the trees built from the received files will replace.
        current_trees: Trees,
        /// The replica's own log items above the op id up to which the transfer brings it. They are copied
        /// into the new tree.
        tail: Vec<OpId>,
    },
    /// Stores transferred log items, or the key versions of a delta transfer.
    Data {
        /// The replica's trees, to which the received data is written.
        trees: Trees,
        /// The id of the transfer that delivered the data.
        transfer: TransferId,
        /// Whether the transfer carries whole log items or a delta (the newest version of each changed key).
        transfer_kind: TransferKind,
        /// The op id up to which the transfer brings the replica. Received entries with higher versions are
        /// dropped.
        ceiling: OpId,
        /// Consecutive pieces with their numbers. They are stored in one batch, so they need only one sync.
        pieces: Vec<(u64, Bytes)>,
        /// The replica's own log items above its applied index, which the transfer leaves unchanged.
        tail: Vec<OpId>,
    },
    /// Removes files that are no longer needed.
    Discard(Box<IncomingFiles>),
    /// Drops a tree that has been replaced.
    Retire {
        /// The shards of the replica's group, whose names the new trees must get.
        shards: ShardRange,
        /// The replica's previous trees, which are to be dropped.
        old: Trees,
        /// The trees that hold the replica's data from now on.
        new: Trees,
    },
}

/// The result of a receiver job.
pub(crate) enum Received {
    /// The job has no result to process.
    Nothing,
    /// The empty tree that was created.
    Empty(kvorum_engine::Result<Trees>),
    /// The result of preparing a file transfer.
    Began {
        /// The id of the transfer for which the directory and the trees were created.
        transfer: TransferId,
        /// The destination of the files, or an error message.
        files: Result<Box<IncomingFiles>, String>,
    },
    /// The result of writing a piece of a file transfer.
    Files {
        /// The files received so far.
        files: Box<IncomingFiles>,
        /// The sequence number, within its transfer, of the piece of data that was written.
        number: u64,
        /// Whether the piece of data that was written is the last one of its transfer.
        last: bool,
        /// The result of writing the received file chunks, with an error message on failure.
        result: Result<(), String>,
    },
    /// The result of storing items or a delta.
    Data {
        /// The id of the transfer that delivered the stored data.
        transfer: TransferId,
        /// The sequence numbers, within their transfer, of the pieces of data that were stored.
        numbers: RangeInclusive<u64>,
        /// Set when a delta transfer has ended: the op id up to which the replica's history is incomplete,
        /// because a delta carries only the newest version of each key.
        upto: Option<OpId>,
        /// The result of writing the received data to the store.
        result: kvorum_engine::Result<()>,
    },
    /// The job was not run, because the queue of disk jobs was full. It is returned so that it can be
    /// retried.
    Refused(ReceiveJob),
}

impl ReceiveJob {
    /// Does the disk work for an incoming transfer or a rebuild, and returns the result for the replica. A failure to
    /// remove obsolete files or trees is only logged, because the next start removes them. Blocks.
    pub(crate) fn run(self, store: &Store) -> Received {
        match self {
            ReceiveJob::Empty { shards, suffix } => Received::Empty(Trees::create(store, shards, &suffix)),
            ReceiveJob::Begin { fs, dir, shards, suffix, transfer, ceiling } => {
                let files = IncomingFiles::begin(&fs, store, &dir, shards, &suffix, transfer, ceiling);
                Received::Began { transfer, files: files.map(Box::new).map_err(|error| error.to_string()) }
            }
            ReceiveJob::Files { mut files, number, payload, current_trees, tail } => {
                let last = is_last(&payload);
                let result = store_file_piece(&mut files, store, &payload, &current_trees, &tail);
                Received::Files { files, number, last, result }
            }
            ReceiveJob::Data { trees, transfer, transfer_kind, ceiling, pieces, tail } => {
                let has_last_piece = pieces.last().is_some_and(|(_, payload)| is_last(payload));
                // A delta has only the newest version of each key, so it leaves the history incomplete.
                let upto = (has_last_piece && transfer_kind == TransferKind::Delta).then_some(ceiling);
                let result = store_data(store, &trees, transfer_kind, ceiling, &pieces, &tail);

                let number = |piece: Option<&(u64, Bytes)>| piece.map_or(0, |(number, _)| *number);
                let numbers = number(pieces.first())..=number(pieces.last());
                Received::Data { transfer, numbers, upto, result }
            }
            ReceiveJob::Discard(files) => {
                if let Err(error) = files.remove(store) {
                    tracing::warn!(%error, "cannot remove the files of a failed transfer until the next start");
                }
                Received::Nothing
            }
            ReceiveJob::Retire { shards, old, new } => {
                if let Err(error) = rename_new_and_drop_old(store, shards, &old, &new) {
                    tracing::warn!(%error, tree = tree_name(shards.first), "cannot drop a replaced tree until the next start");
                }
                Received::Nothing
            }
        }
    }
}

/// Writes the chunks of one piece, and completes the transfer if the piece is its last. Blocks.
fn store_file_piece(
    files: &mut IncomingFiles,
    store: &Store,
    payload: &Bytes,
    current_trees: &Trees,
    tail: &[OpId],
) -> Result<(), String> {
    let piece = chunk::files(payload)?;
    files.write_piece(store, piece).map_err(|error| error.to_string())?;

    if is_last(payload) {
        files.finish(store, current_trees, tail).map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Stores the items or changes in `pieces`, and waits until they are durable. Blocks.
///
/// Data above the op id `ceiling` is dropped. `tail` lists the replica's own unapplied items, which are not stored
/// again when whole items are transferred.
fn store_data(
    store: &Store,
    trees: &Trees,
    transfer_kind: TransferKind,
    ceiling: OpId,
    pieces: &[(u64, Bytes)],
    tail: &[OpId],
) -> kvorum_engine::Result<()> {
    let mut floor = OpId::ZERO;
    loop {
        let batch = data_batch(trees, transfer_kind, floor, ceiling, pieces, tail)?;
        if batch.is_empty() {
            return Ok(());
        }

        match write(store, &batch, Durability::Synced) {
            // Items from the leader have meanwhile advanced the applied index, and with it the GC watermark,
            // past part of this data. The replica already has that part, so retry without it.
            Err(Error::BelowFloor { floor: risen, .. }) if risen > floor.version() => {
                floor = OpId::from_version(risen);
            }
            result => return result?.wait(),
        }
    }
}

/// Builds a batch from the data in `pieces` that is above `floor` and at or below `ceiling`. Whole items that the
/// replica already has in its own log (`tail`) are skipped.
fn data_batch(
    trees: &Trees,
    transfer_kind: TransferKind,
    floor: OpId,
    ceiling: OpId,
    pieces: &[(u64, Bytes)],
    tail: &[OpId],
) -> kvorum_engine::Result<Batch> {
    // Preallocate, because the batch is about as large as the pieces and growing it would copy it several
    // times into fresh pages.
    let bytes: usize = pieces.iter().map(|(_, payload)| payload.len()).sum();
    let mut batch = Batch::with_capacity(bytes + bytes / 8);

    let malformed = |expected| Error::Invalid(format!("a piece of a transfer lacks {expected}"));
    let is_wanted = |version: u64| version > floor.version() && version <= ceiling.version();
    for (_, payload) in pieces {
        if transfer_kind == TransferKind::Items {
            for item in chunk::items(payload).map_err(malformed)? {
                if is_wanted(item.op.version()) && tail.binary_search(&item.op).is_err() {
                    item.payload.add_to(&mut batch, trees, item.op);
                    // Mark the log entry as transferred, so that recovery does not take it for part of the replica's log.
                    let note = log_entry::with_origin(&item.note, Origin::Shipped);
                    batch.note(trees.log(), item.op.version(), &note);
                }
            }
            continue;
        }

        let add = |change: Change<'_>| match change {
            // The receiver may already have stored the log item that deleted all keys of the tree at this
            // version. Delete only lower versions, so that the item's own writes survive: the transfer can be
            // abandoned before it has sent them again.
            Change::Clear { shard, version } if is_wanted(version) => {
                if let Some(tree) = trees.get(shard) {
                    batch.clear_below(tree, version);
                }
            }
            Change::Entry(version, write) if is_wanted(version) => write.add_to(&mut batch, trees, version),
            _ => {}
        };
        chunk::delta(payload, add).map_err(malformed)?;
    }
    Ok(batch)
}

/// Renames each tree in `new` to the regular name of its shard, and drops the replaced trees `old`.
fn rename_new_and_drop_old(
    store: &Store,
    shards: ShardRange,
    old: &Trees,
    new: &Trees,
) -> kvorum_engine::Result<()> {
    let names: Vec<_> = shards.iter().map(tree_name).zip(new.as_slice().iter().map(Tree::name)).collect();
    let pairs: Vec<_> = names.iter().map(|(regular, present)| (&**regular, &**present)).collect();
    store.swap_tree_pairs(&pairs)?;
    old.remove(store)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transfer::chunk::PieceBuilder;
    use kvorum_catalog::testing::store_on;
    use kvorum_engine::fs::sim::SimFs;
    use kvorum_engine::{Attributes, Direction, TreeSettings, View};

    /// Regression: the first message of a delta transfer repeated the flush (deletion of all keys) of a log
    /// item that the replica already held, which deleted what the item wrote after its flush. If the transfer
    /// was then abandoned, those writes were lost.
    #[test]
    fn an_abandoned_delta_keeps_the_writes_of_an_item_that_cleared() {
        let (store, tree) = store_on(&SimFs::new(1), TreeSettings::with_history());
        let mut item = Batch::new();
        item.put(&tree, b"before", 4, b"v", Attributes::default());
        item.clear(&tree, 5);
        item.put(&tree, b"with the clear", 5, b"v", Attributes::default());
        store.write(&item, Durability::Synced).unwrap().wait().unwrap();

        let mut piece = PieceBuilder::new();
        piece.clears(&[(0, 5)]);
        store_data(
            &store,
            &Trees::new(vec![tree.clone()]).unwrap(),
            TransferKind::Delta,
            OpId::from_version(9),
            &[(0, piece.finish(false))],
            &[],
        )
        .unwrap();

        let entries = tree.range(.., &View::newest(), Direction::Forward).unwrap();
        let keys: Vec<Bytes> = entries.map(|entry| entry.unwrap().0).collect();
        assert_eq!(keys, ["with the clear"]);
    }
}
