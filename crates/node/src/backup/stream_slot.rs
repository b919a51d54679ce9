//! Holds this node's checkpoint until the node that coordinates the backup has read it.

use super::folder::PAGE;
use super::page::{FILES, is_safe};
use super::saves::CheckpointTracker;
use bytes::Bytes;
use kvorum_catalog::files::{PIECE_BYTES, failed, join, remove_quietly};
use kvorum_catalog::{Error, Result, ShardId};
use kvorum_sync::{OpId, StoreId};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Release};
use std::time::Duration;

/// This node's state for a backup of the cluster that is in progress.
pub(crate) struct Participation {
    pub(super) backup: u64,
    /// The node that coordinates the backup.
    pub(super) taker: StoreId,
    pub(super) slot: Arc<StreamSlot>,
    pub(super) marks: BTreeMap<ShardId, OpId>,
    /// The time of the last request by which the backup has made progress.
    pub(super) touched: Duration,
    /// The rounds of upkeep in which the coordinator could have sent a request, since it last did. They are counted
    /// only if it is another node.
    pub(super) silent_rounds: u32,
    /// The rounds of upkeep since the coordinator could last be reached.
    pub(super) unreachable_rounds: u32,
}

/// The exclusive right to stream a backup from this node, and the directory of its checkpoint.
pub(super) struct StreamSlot {
    saves: Arc<CheckpointTracker>,
    pub(super) dir: PathBuf,
}

impl StreamSlot {
    pub(super) fn take(saves: &Arc<CheckpointTracker>) -> Option<StreamSlot> {
        if saves.streaming.swap(true, AcqRel) {
            return None;
        }
        let dir = saves.next_stream_dir();
        Some(StreamSlot { saves: Arc::clone(saves), dir })
    }

    /// Reads a piece of the checkpoint's manifest or of a file under `files/`, and continues with the `following` files
    /// while the piece has room. The piece is empty if nothing is left of these files. Blocks.
    pub(super) fn read(&self, name: &str, offset: u64, following: &[String]) -> Result<Bytes> {
        let mut piece = Vec::with_capacity(PIECE_BYTES);
        self.append(&mut piece, name, offset)?;
        for name in following {
            self.append(&mut piece, name, 0)?;
        }
        Ok(piece.into())
    }

    /// Appends the contents of the checkpoint's file `name` from `offset` on to `piece`, until that has `PIECE_BYTES`.
    /// The name may come from another node, so one that leads outside the checkpoint is refused.
    fn append(&self, piece: &mut Vec<u8>, name: &str, offset: u64) -> Result<()> {
        let is_ours =
            name == PAGE || name.split_once('/').is_some_and(|(first, rest)| first == FILES && is_safe(rest));
        if !is_ours {
            return Err(Error::Invalid(format!("{name:?} is not a file of a backup")));
        }

        let path = join(&self.dir, name);
        let file = self.saves.fs.open(&path, false).map_err(|error| failed("open", &path, error))?;
        let length = file.len().map_err(|error| failed("read", &path, error))?;

        let start = piece.len();
        let wanted = length.saturating_sub(offset).min((PIECE_BYTES - start) as u64);
        piece.resize(start + wanted as usize, 0);
        let (_, room) = piece.split_at_mut(start);
        let read = file.read_at(room, offset).map_err(|error| failed("read", &path, error))?;
        piece.truncate(start + read);
        Ok(())
    }
}

impl Drop for StreamSlot {
    fn drop(&mut self) {
        // Removing the checkpoint frees the files that the store has compacted away meanwhile. That is too
        // slow for a network thread, so use a separate one.
        let saves = Arc::clone(&self.saves);
        let dir = self.dir.clone();
        let remove = move || remove_stream(&saves, &dir);
        let spawned = std::thread::Builder::new().name("backup-end".to_owned()).spawn(remove);
        if spawned.is_err() {
            remove_stream(&self.saves, &self.dir);
        }
        self.saves.streaming.store(false, Release);
    }
}

fn remove_stream(saves: &CheckpointTracker, dir: &Path) {
    remove_quietly(&*saves.fs, dir);
    // Fails harmlessly if the next backup has already created its directory there.
    if let Some(parent) = dir.parent() {
        let _ = saves.fs.remove_dir(parent);
    }
}
