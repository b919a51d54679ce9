//! Detects copied data directories. Each start of a store is a *life*, identified by a random number. The
//! directory records its lives, and the map holds the one that was registered last.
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

/// The maximum number of lives that a directory stores. It is reached only by many starts in a row without a
/// cluster.
const LIVES_MAX: usize = 1024;

/// The number of lives that are kept once a later one is registered. A starting node replays the control log
/// and sees maps with earlier lives, and so does a peer that was down.
const FORMER_LIVES: usize = 64;

/// The record persisted in the store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Noted {
    /// Identifies the directory. A copy has a different id.
    #[serde(rename = "place")]
    folder_id: String,
    /// The last life known to be registered, some before it, and all after it.
    lives: Vec<u64>,
    /// Whether the last life ended with a clean shutdown, so that the directory has all acknowledged writes.
    #[serde(default)]
    is_whole: bool,
}

/// The lives of the store in this directory.
#[derive(Debug)]
pub(super) struct Lives {
    /// The current life.
    pub(super) own: u64,
    /// Whether the directory was copied, or moved to another file system, since the last life.
    pub(super) is_copy: bool,
    /// Whether the last life ended with a clean shutdown.
    pub(super) is_whole: bool,
    /// The epoch of this store in its own map, at this start. It rises with every start that the map registers.
    pub(super) registered: Epoch,
    noted: Noted,
}

impl Lives {
    /// Reads the lives recorded in the directory. May block on disk I/O.
    pub(super) fn read(log_tree: &LogTree, folder: &Path, own: u64) -> io::Result<Lives> {
        let mut noted: Noted = log_tree.get_json(LIVES)?.unwrap_or_default();
        let folder_id = folder_id_of(folder);
        let is_copy = ![&folder_id, &noted.folder_id].iter().any(|folder_id| folder_id.is_empty())
            && folder_id != noted.folder_id;
        let is_whole = std::mem::replace(&mut noted.is_whole, false);
        noted.folder_id = folder_id;
        if noted.lives.len() == LIVES_MAX {
            // Keep the first life, which may be the one in the map.
            noted.lives.remove(1);
        }
        noted.lives.push(own);
        Ok(Lives { own, is_copy, is_whole, registered: Epoch::ZERO, noted })
    }

    /// Creates the first life of a directory.
    #[cfg(test)]
    pub(super) fn of(own: u64) -> Lives {
        let noted = Noted { lives: vec![own], ..Noted::default() };
        Lives { own, is_copy: false, is_whole: false, registered: Epoch::ZERO, noted }
    }

    /// Returns whether `life` is one of this directory's lives, or is unspecified.
    pub(super) fn knows(&self, life: Life) -> bool {
        life.number == 0 || self.noted.lives.contains(&life.number)
    }

    /// Returns whether a map with this epoch for the store is as recent as the directory's own. An older map
    /// may name a life that the directory has forgotten, so it proves nothing.
    pub(super) fn is_recent(&self, epoch: Option<Epoch>) -> bool {
        epoch.is_none_or(|epoch| epoch >= self.registered)
    }

    /// Returns all lives that this directory has recorded.
    pub(super) fn all(&self) -> &[u64] {
        &self.noted.lives
    }

    /// Returns the value to register in the map for the current life, as the successor of `before`.
    pub(super) fn after(&self, before: Life) -> Life {
        if before.number == self.own { before } else { Life { number: self.own, after: before.number } }
    }

    /// Durably records the current life. Must be called before the node takes part in anything.
    pub(super) async fn note(&self, log_tree: &LogTree) -> io::Result<()> {
        let mut batch = Batch::new();
        log_tree.put_json(&mut batch, LIVES, &self.noted)?;
        log_tree.write_synced(&batch).await
    }

    /// Records a clean shutdown. `is_registered` is whether the map has the current life. Does not wait for a
    /// sync: if the record is lost, a copy of the directory is merely treated as possibly incomplete.
    pub(super) fn note_end(&self, log_tree: &LogTree, is_registered: bool) -> io::Result<()> {
        let all = &self.noted.lives;
        let dropped = if is_registered { all.len().saturating_sub(FORMER_LIVES) } else { 0 };
        let lives = all.iter().skip(dropped).copied().collect();
        let mut batch = Batch::new();
        log_tree.put_json(&mut batch, LIVES, &Noted { lives, is_whole: true, ..self.noted.clone() })?;
        log_tree.write_once(&batch)
    }
}

/// Returns an id that distinguishes a directory from its copies: its inode number and its creation time,
/// which copy tools cannot set. The id is empty if it cannot be determined.
fn folder_id_of(folder: &Path) -> String {
    let Ok(found) = std::fs::metadata(folder) else { return String::new() };
    let born = found.created().ok().and_then(|born| born.duration_since(UNIX_EPOCH).ok());
    format!("{}.{}", found.ino(), born.unwrap_or_default().as_nanos())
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
    async fn a_folder_knows_its_lives_and_a_copy_knows_that_it_is_one() {
        let (first, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (store, log_tree, lives) = read(first.path(), 5);
        assert!(!lives.is_copy && !super::super::has_something(&store).unwrap());
        lives.note(&log_tree).await.unwrap();
        assert!(!super::super::has_something(&store).unwrap(), "it belongs to no cluster because of that");
        drop(log_tree);
        store.close().unwrap();
        drop(store);
        let (store, log_tree, lives) = read(first.path(), 6);
        assert!(!lives.is_copy && !lives.is_whole, "killed, and started where it was");
        let known = |number| lives.knows(Life { number, after: 0 });
        assert!(known(5) && known(6) && known(0) && !known(7));
        lives.note(&log_tree).await.unwrap();
        lives.note_end(&log_tree, true).unwrap();
        drop(log_tree);
        store.close().unwrap();
        crate::test_network::copy_folder(first.path(), copy.path());
        let (store, _, lives) = read(copy.path(), 7);
        assert!(lives.is_copy && lives.is_whole);
        // Regression test: a directory that had forgotten life 5 mistook the old map, from which the log is
        // replayed, for that of another directory.
        assert_eq!(lives.all(), [5, 6, 7]);
        store.close().unwrap();
    }

    #[test]
    fn of_two_lives_behind_the_same_one_only_the_first_is_registered() {
        let life = |number, after| Life { number, after };
        assert!(life(2, 1).may_follow(life(1, 0)) && !life(3, 1).may_follow(life(2, 1)));
        assert!(life(2, 1).may_follow(life(2, 1)), "stored again");
        assert!(life(0, 0).may_follow(life(2, 1)) && life(2, 0).may_follow(life(0, 0)), "earlier releases");
    }
}
