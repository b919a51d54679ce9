//! Detects copied data directories. Each run of a node's process on a store is a *life*, identified by a
//! random number. The directory records its lives, and the cluster map holds the one that was registered
//! last.
//!
//! A copied data directory has the store id, the log and the votes of the original. If both were in use, the
//! store would vote twice, and one of them would acknowledge writes that the other does not have. Their lives
//! distinguish them: a directory that finds an unknown life in the map has been permanently superseded by
//! another directory.

use crate::log_tree::{LIVES, LogTree};
use crate::map::Life;
use kvorum_engine::Batch;
use kvorum_sync::Epoch;
use serde::{Deserialize, Serialize};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

/// The maximum number of lives (runs of the process) that a directory records. It is reached only by many
/// restarts in a row without a cluster.
const LIVES_MAX: usize = 1024;

/// The number of earlier runs of the process that stay recorded once a later one is registered in the map. A
/// starting node replays the control log and sees maps with earlier runs, and so does a peer that was down.
const FORMER_LIVES: usize = 64;

/// The persisted list of the process runs on a data directory, which is used to detect copies of the
/// directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct StoredLives {
    /// Identifies the directory. A copy has a different id.
    #[serde(rename = "place")]
    folder_id: String,
    /// The ids of runs of the process: the last one known to be registered in the map, some before it, and
    /// all after it.
    lives: Vec<u64>,
    /// Whether the last run of the process ended with a clean shutdown, so that the directory has all
    /// acknowledged writes.
    #[serde(default)]
    is_whole: bool,
}

/// The lives of the store: the runs of the node's process that this directory has recorded.
#[derive(Debug)]
pub(super) struct Lives {
    /// The random number that identifies the current run of the process.
    pub(super) own: u64,
    /// Whether the directory was copied, or moved to another file system, since the last run of the process.
    pub(super) is_copy: bool,
    /// Whether the last run of the process ended with a clean shutdown.
    pub(super) is_whole: bool,
    /// The epoch in this node's row of the locally stored cluster map, when this process started. It rises
    /// with every restart that the map registers, so it shows whether another node's map is older.
    pub(super) registered: Epoch,
    stored: StoredLives,
}

impl Lives {
    /// Reads the runs of the process that are recorded in the directory, and detects whether the directory was copied
    /// since the last one. Adds the current run `own`, which is not stored until `note` is called. May block on disk
    /// I/O.
    pub(super) fn read(log_tree: &LogTree, folder: &Path, own: u64) -> io::Result<Lives> {
        let mut stored: StoredLives = log_tree.get_json(LIVES)?.unwrap_or_default();
        let folder_id = directory_id_of(folder);
        let are_ids_known = !folder_id.is_empty() && !stored.folder_id.is_empty();
        let is_copy = are_ids_known && folder_id != stored.folder_id;
        // The mark of a clean shutdown applies only to the previous run, so it is cleared for this one.
        let is_whole = std::mem::replace(&mut stored.is_whole, false);

        stored.folder_id = folder_id;
        if stored.lives.len() == LIVES_MAX {
            // Drop the second oldest record of a process run. The oldest may be the one registered in the
            // cluster map.
            stored.lives.remove(1);
        }
        stored.lives.push(own);
        Ok(Lives { own, is_copy, is_whole, registered: Epoch::ZERO, stored })
    }

    /// Creates the record of a directory on which only the process run `own` has been started.
    #[cfg(test)]
    pub(super) fn of(own: u64) -> Lives {
        let stored = StoredLives { lives: vec![own], ..StoredLives::default() };
        Lives { own, is_copy: false, is_whole: false, registered: Epoch::ZERO, stored }
    }

    /// Returns whether `life` is a run of the process that this directory has recorded, or is unspecified.
    pub(super) fn knows(&self, life: Life) -> bool {
        life.number == 0 || self.stored.lives.contains(&life.number)
    }

    /// Returns whether a map that lists this store with `epoch` is at least as recent as the map stored in
    /// the directory. An older map may name a run of the process that the directory has forgotten, so it does
    /// not prove that a copy is in use.
    pub(super) fn is_recent(&self, epoch: Option<Epoch>) -> bool {
        epoch.is_none_or(|epoch| epoch >= self.registered)
    }

    /// Returns the ids of all runs of the process that this directory has recorded.
    pub(super) fn all(&self) -> &[u64] {
        &self.stored.lives
    }

    /// Returns the value that registers the current run of the process in the map, as the successor of the
    /// run `before`.
    pub(super) fn after(&self, before: Life) -> Life {
        if before.number == self.own { before } else { Life { number: self.own, after: before.number } }
    }

    /// Durably records the current run of the process. Must be called before the node takes part in the
    /// cluster.
    pub(super) async fn note(&self, log_tree: &LogTree) -> io::Result<()> {
        let mut batch = Batch::new();
        log_tree.put_json(&mut batch, LIVES, &self.stored)?;
        log_tree.write_synced(&batch).await
    }

    /// Records a clean shutdown. `is_registered` is whether the map has the current run of the process. Does
    /// not wait for a sync: if the record is lost, a copy of the directory is merely treated as possibly
    /// incomplete.
    pub(super) fn record_shutdown(&self, log_tree: &LogTree, is_registered: bool) -> io::Result<()> {
        let all = &self.stored.lives;
        // Until this run is registered, the map may still name any of the earlier ones, so none can be forgotten.
        let dropped = if is_registered { all.len().saturating_sub(FORMER_LIVES) } else { 0 };
        let lives = all.iter().skip(dropped).copied().collect();
        let mut batch = Batch::new();
        log_tree.put_json(
            &mut batch,
            LIVES,
            &StoredLives { lives, is_whole: true, ..self.stored.clone() },
        )?;
        log_tree.write_once(&batch)
    }
}

/// Returns an id that distinguishes a directory from its copies: its inode number and its creation time,
/// which copy tools cannot set. The id is empty if it cannot be determined.
fn directory_id_of(folder: &Path) -> String {
    let Ok(metadata) = std::fs::metadata(folder) else { return String::new() };
    let created = metadata.created().ok().and_then(|created| created.duration_since(UNIX_EPOCH).ok());
    format!("{}.{}", metadata.ino(), created.unwrap_or_default().as_nanos())
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_catalog::keys::store_settings;
    use kvorum_engine::{Parts, Store};

    fn read(folder: &Path, own: u64) -> (Store, LogTree, Lives) {
        let mut settings = store_settings();
        settings.memory_bytes = 16 << 20;
        let store = Store::open(folder, settings, Parts::real()).unwrap();
        let log_tree = LogTree::open(&store).unwrap();
        let lives = Lives::read(&log_tree, folder, own).unwrap();
        (store, log_tree, lives)
    }

    #[tokio::test]
    async fn a_directory_records_its_starts_and_detects_that_it_was_copied() {
        let (first, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (store, log_tree, lives) = read(first.path(), 5);
        assert!(!lives.is_copy && !super::super::has_cluster_state(&store).unwrap());
        lives.note(&log_tree).await.unwrap();
        assert!(
            !super::super::has_cluster_state(&store).unwrap(),
            "it belongs to no cluster because of that"
        );
        drop(log_tree);
        store.close().unwrap();
        drop(store);
        let (store, log_tree, lives) = read(first.path(), 6);
        assert!(!lives.is_copy && !lives.is_whole, "killed, and started where it was");
        let known = |number| lives.knows(Life { number, after: 0 });
        assert!(known(5) && known(6) && known(0) && !known(7));
        lives.note(&log_tree).await.unwrap();
        lives.record_shutdown(&log_tree, true).unwrap();
        drop(log_tree);
        store.close().unwrap();
        kvorum_testkit::copy_directory(first.path(), copy.path());
        let (store, _, lives) = read(copy.path(), 7);
        assert!(lives.is_copy && lives.is_whole);
        // Regression test: a directory had forgotten the process run with id 5. While replaying the log it
        // saw an old map with that run, and concluded that a copy of the directory had superseded it.
        assert_eq!(lives.all(), [5, 6, 7]);
        store.close().unwrap();
    }

    #[test]
    fn only_the_first_of_two_starts_with_the_same_predecessor_is_registered() {
        let life = |number, after| Life { number, after };
        assert!(life(2, 1).may_follow(life(1, 0)) && !life(3, 1).may_follow(life(2, 1)));
        assert!(life(2, 1).may_follow(life(2, 1)), "stored again");
        assert!(life(0, 0).may_follow(life(2, 1)) && life(2, 0).may_follow(life(0, 0)), "earlier releases");
    }
}
