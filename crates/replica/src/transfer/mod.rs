//! Data transfers between replicas: the source reads from a pinned snapshot, and the receiver stores the
//! data. Both block on the disk, so both run as jobs.

mod chunk;
mod delta_out;
mod files_in;
mod files_out;
mod ingest;
mod receive;
mod receiver;
mod sender;
mod serve;
mod source;

pub(super) use chunk::check as check_piece;
#[cfg(any(test, feature = "fuzzing"))]
pub(super) use chunk::one_of_each;
pub(super) use receive::{ReceiveJob, Received};
pub(super) use receiver::{Receiver, Work};
pub(super) use sender::OutgoingTransfers;
pub use sender::TransferProgress;
pub(super) use source::{ReadPiece, Source, SourceFailed};

use kvorum_catalog::files as disk;
use kvorum_catalog::{Result, ShardId, ShardRange};
use kvorum_engine::fs::Fs;
use kvorum_engine::{Batch, Commit, Durability, Store};
use std::path::{Path, PathBuf};

/// In the name of a tree that is built to replace a shard's current one, separates the shard's name from the
/// suffix that makes the name unique.
pub(crate) const BUILD_SEPARATOR: char = '~';

/// The subdirectory of a store that holds the files of running transfers.
const FOLDER: &str = "transfers";

/// Returns the directory for the files of one transfer of a shard.
fn folder(store: &Path, shard: ShardId, which: &str) -> PathBuf {
    store.join(FOLDER).join(format!("{}-{which}", stem(shard)))
}

/// Returns the directory for one tree's files, given the directory of the transfer and the offset of the
/// tree's shard within the group.
fn folder_of_tree(transfer: &Path, shard: u16) -> PathBuf {
    let mut name = transfer.as_os_str().to_owned();
    if shard > 0 {
        name.push(format!("-{shard}"));
    }
    name.into()
}

/// Removes the directories of a transfer for a group of `shards` shards. Blocks.
fn remove_folders(fs: &dyn Fs, transfer: &Path, shards: usize) -> Result<()> {
    for shard in (0..).take(shards) {
        remove_folder(fs, &folder_of_tree(transfer, shard))?;
    }
    Ok(())
}

fn stem(shard: ShardId) -> String {
    format!("{}-{}", shard.namespace, shard.index)
}

/// Writes data that other replicas already store. Waits for capacity, but accepts a batch of any size,
/// because the leader may have had more memory than this store. Blocks.
fn write(store: &Store, batch: &Batch, durability: Durability) -> kvorum_engine::Result<Commit> {
    match store.write_waiting(batch, durability) {
        Err(kvorum_engine::Error::TooLarge { .. }) => store.write_admitted(batch, durability),
        // Like the leader's items, this data may use half of the reserve of a full disk.
        Err(error) if kvorum_catalog::full_disk::has_half_reserve(store, &error) => {
            store.write_reserved(batch, durability)
        }
        done => done,
    }
}

/// Removes the files that earlier runs left from the transfers of these shards. Blocks.
pub(super) fn clean_up(fs: &dyn Fs, store: &Path, shards: ShardRange) -> Result<()> {
    // The dash keeps shard 1 from matching the directories of shard 10.
    remove_matching(fs, store, |name| {
        shards.iter().any(|shard| name.starts_with(&format!("{}-", stem(shard))))
    })
}

/// Removes the files of the transfers of dropped namespaces, which have no replica to do that. Blocks.
pub fn clean_up_dropped(fs: &dyn Fs, store: &Path, is_dropped: impl Fn(u16) -> bool) -> Result<()> {
    remove_matching(fs, store, |name| {
        name.split_once('-').is_some_and(|(id, _)| id.parse().is_ok_and(&is_dropped))
    })
}

fn remove_matching(fs: &dyn Fs, store: &Path, matches: impl Fn(&str) -> bool) -> Result<()> {
    let root = store.join(FOLDER);
    for entry in disk::list(fs, &root)? {
        if entry.is_dir && matches(&entry.name) {
            remove_folder(fs, &root.join(&entry.name))?;
        }
    }
    Ok(())
}

/// Removes a directory and the files in it. Blocks.
fn remove_folder(fs: &dyn Fs, dir: &Path) -> Result<()> {
    for entry in disk::list(fs, dir)? {
        let path = dir.join(&entry.name);
        fs.remove(&path).map_err(|error| disk::failed("remove", &path, error))?;
    }

    match fs.remove_dir(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(disk::failed("remove", dir, error)),
        _ => Ok(()),
    }
}
