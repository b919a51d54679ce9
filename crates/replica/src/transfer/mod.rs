//! Data transfers between replicas: the source reads from a pinned snapshot, and the receiver stores the
//! data. Both block on the disk, so both run as jobs.

mod chunk;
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
pub use sender::Sending;
pub(super) use sender::Sources;
pub(super) use source::{ReadPiece, Source, SourceFailed};

use kvorum_catalog::Result;
use kvorum_catalog::ShardId;
use kvorum_catalog::files as disk;
use kvorum_engine::fs::Fs;
use kvorum_engine::{Batch, Commit, Durability, Store};
use std::path::{Path, PathBuf};

/// Separates a shard's name from the number of a tree that is being built.
pub(crate) const MADE: char = '~';

/// The subdirectory of a store that holds the files of running transfers.
const FOLDER: &str = "transfers";

/// Returns the directory for the files of one transfer of a shard.
fn folder(store: &Path, shard: ShardId, which: &str) -> PathBuf {
    store.join(FOLDER).join(format!("{}-{which}", stem(shard)))
}

fn stem(shard: ShardId) -> String {
    format!("{}-{}", shard.namespace, shard.index)
}

/// Writes data that other replicas already store. Waits for capacity, but accepts a batch of any size,
/// because the leader may have had more memory than this store. Blocks.
fn write(store: &Store, batch: &Batch, durability: Durability) -> kvorum_engine::Result<Commit> {
    match store.write_waiting(batch, durability) {
        Err(kvorum_engine::Error::TooLarge { .. }) => store.write_admitted(batch, durability),
        done => done,
    }
}

/// Removes the files that earlier runs left from a shard's transfers. Blocks.
pub(super) fn clean_up(fs: &dyn Fs, store: &Path, shard: ShardId) -> Result<()> {
    let root = store.join(FOLDER);
    let own = format!("{}-", stem(shard));
    for entry in disk::list(fs, &root)? {
        // The prefix ends in a dash, so that it does not match a shard whose index starts with the same
        // digits.
        if entry.is_dir && entry.name.starts_with(&own) {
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
