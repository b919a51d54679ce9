//! The engine tree in which the control plane stores its log, vote and snapshots.
//!
//! ```text
//! log/ index (u64, big-endian)   an entry, as JSON
//! vote · committed · purged      openraft's values, as JSON
//! snapshot                       header length (u32, little-endian) · header: `SnapshotHeader` as JSON ·
//!                                the state as JSON
//! fetched                        the newest map that came from another node instead of the log, as JSON
//! founding                       the cluster that has admitted this node, until the log has it, as JSON
//! removed                        set once this store has permanently left its cluster, as JSON
//! lives                          the id of the data directory and its recent starts, as JSON
//! diverged                       whether this node has committed data that the majority has lost, as JSON
//! probe                          never present; it is deleted to measure a sync
//! ```

use crate::pace::QUICK_MICROS;
use kvorum_catalog::tasks::spawn_blocking;
use kvorum_engine::{
    Attributes, Batch, Commit, Direction, Durability, Error, Store, Tree, TreeSettings, View,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

pub(crate) use kvorum_catalog::keys::CONTROL_TREE as TREE;
pub(crate) const VOTE: &[u8] = b"vote";
pub(crate) const COMMITTED: &[u8] = b"committed";
pub(crate) const PURGED: &[u8] = b"purged";
pub(crate) const SNAPSHOT: &[u8] = b"snapshot";
pub(crate) const FETCHED: &[u8] = b"fetched";
pub(crate) const FOUNDING: &[u8] = b"founding";
pub(crate) const REMOVED: &[u8] = b"removed";
pub(crate) const LIVES: &[u8] = b"lives";
pub(crate) const DIVERGED: &[u8] = b"diverged";
const LOG: &[u8] = b"log/";

/// The delay before a write is retried after the disk was full.
const DISK_FULL_WAIT: Duration = Duration::from_millis(200);

/// The pause before a disk that was slow is measured again.
const PROBE_PAUSE: Duration = Duration::from_secs(1);

/// The control plane's tree, and the store that contains it.
pub(crate) struct LogTree {
    store: Store,
    tree: Tree,
    /// The version assigned to the last write to the control plane's tree. The tree keeps only the highest
    /// version of each key.
    version: AtomicU64,
    /// The recent sync latency, in microseconds.
    sync_micros: AtomicU64,
    slow_sync: Notify,
}

/// Returns whether the store belongs to a cluster, or is about to. May block on disk I/O.
pub fn has_cluster_state(store: &Store) -> kvorum_engine::Result<bool> {
    let Some(tree) = store.find_tree(TREE) else { return Ok(false) };
    for entry in tree.range(.., &View::newest(), Direction::Forward)? {
        // Ignore the key `LIVES`: it records every start of the process, even if the node never belonged to a
        // cluster.
        if entry?.0 != LIVES {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Reads a JSON value without creating the tree, for a store that may never have belonged to a cluster. May
/// block on disk I/O.
pub(crate) fn find_json<T: DeserializeOwned>(store: &Store, key: &[u8]) -> io::Result<Option<T>> {
    match store.find_tree(TREE) {
        Some(_) => LogTree::open(store)?.get_json(key),
        None => Ok(None),
    }
}

impl LogTree {
    /// Opens or creates the control plane's tree, and scans it to find the version at which writes continue. May block
    /// on disk I/O.
    pub(crate) fn open(store: &Store) -> io::Result<LogTree> {
        let tree = store.tree(TREE, TreeSettings::newest_only()).map_err(io::Error::other)?;
        let mut version = 0;
        for entry in tree.range(.., &View::newest(), Direction::Forward).map_err(io::Error::other)? {
            version = version.max(entry.map_err(io::Error::other)?.1.version);
        }

        // Continue far above the highest version found, because deleted keys may have had higher versions.
        // One run of the process never uses enough versions to close this gap.
        let version = AtomicU64::new(version + VERSION_GAP);
        Ok(LogTree {
            store: store.clone(),
            tree,
            version,
            sync_micros: AtomicU64::new(0),
            slow_sync: Notify::new(),
        })
    }

    pub(crate) fn put(&self, batch: &mut Batch, key: &[u8], value: &[u8]) {
        let version = self.version.fetch_add(1, Relaxed) + 1;
        batch.put(&self.tree, key, version, value, Attributes::default());
    }

    pub(crate) fn put_json<T: Serialize>(&self, batch: &mut Batch, key: &[u8], value: &T) -> io::Result<()> {
        self.put(batch, key, &serde_json::to_vec(value)?);
        Ok(())
    }

    pub(crate) fn delete(&self, batch: &mut Batch, key: &[u8]) {
        let version = self.version.fetch_add(1, Relaxed) + 1;
        batch.delete(&self.tree, key, version, Attributes::default());
    }

    /// Reads a value. May block on disk I/O.
    pub(crate) fn get(&self, key: &[u8]) -> io::Result<Option<bytes::Bytes>> {
        let found = self.tree.get(key, &View::newest()).map_err(io::Error::other)?;
        Ok(found.filter(|found| found.is_value()).map(|found| found.value))
    }

    /// Reads a JSON value. May block on disk I/O.
    pub(crate) fn get_json<T: DeserializeOwned>(&self, key: &[u8]) -> io::Result<Option<T>> {
        self.get(key)?.map(|bytes| decode(key, &bytes)).transpose()
    }

    /// Returns the log's entries in order. May block on disk I/O.
    pub(crate) fn entries<T: DeserializeOwned>(&self) -> io::Result<Vec<(u64, T)>> {
        let range = self.tree.prefix(LOG, &View::newest(), Direction::Forward).map_err(io::Error::other)?;
        let mut entries = Vec::new();
        for entry in range {
            let (key, found) = entry.map_err(io::Error::other)?;
            if !found.is_value() {
                continue;
            }

            let index = key.strip_prefix(LOG).and_then(|rest| rest.try_into().ok()).map(u64::from_be_bytes);
            let index = index.ok_or_else(|| damaged(&key, "an index of eight bytes"))?;
            entries.push((index, decode(&key, &found.value)?));
        }
        Ok(entries)
    }

    /// Writes a batch, retrying while the store is busy or its disk is full. Both conditions are temporary,
    /// but openraft stops permanently at the first error that it sees.
    pub(crate) async fn write(&self, batch: &Batch, durability: Durability) -> io::Result<Commit> {
        let mut has_warned = false;
        loop {
            let written = match self.store.write(batch, durability) {
                // Use the reserved space: the control plane must keep working in a cluster whose disks are
                // full.
                Err(Error::DiskFull { .. }) => self.store.write_reserved(batch, durability),
                written => written,
            };

            let wait = match written {
                Ok(commit) => return Ok(commit),
                Err(Error::Busy { retry_after }) => retry_after,
                Err(error @ Error::DiskFull { .. }) => {
                    if !has_warned {
                        tracing::warn!(%error, "the control plane is waiting for disk space");
                        has_warned = true;
                    }
                    DISK_FULL_WAIT
                }
                Err(error) => return Err(io::Error::other(error)),
            };
            tokio::time::sleep(wait).await;
        }
    }

    /// Writes a batch without retrying or syncing.
    pub(crate) fn write_once(&self, batch: &Batch) -> io::Result<()> {
        self.store.write(batch, Durability::Written).map(drop).map_err(io::Error::other)
    }

    /// Writes a batch without syncing, even if the store is busy or its disk is full. May block on disk I/O.
    pub(crate) fn write_reserved(&self, batch: &Batch) -> io::Result<()> {
        self.store.write_reserved(batch, Durability::Written).map(drop).map_err(io::Error::other)
    }

    /// Writes a batch and waits, on a thread that may block, until it is durable.
    pub(crate) async fn write_synced(&self, batch: &Batch) -> io::Result<()> {
        let began = Instant::now();
        let commit = self.write(batch, Durability::Synced).await?;
        self.wait_until_durable(commit, began).await
    }

    /// Waits, on a thread that may block, for a write that started at `began`, and records its latency.
    pub(crate) async fn wait_until_durable(&self, commit: Commit, began: Instant) -> io::Result<()> {
        let waited = spawn_blocking(move || commit.wait()).await;
        self.record_sync_latency(began);
        waited.map_err(io::Error::other)?.map_err(io::Error::other)
    }

    /// Records the latency of a write that started at `began` and has just become durable.
    fn record_sync_latency(&self, began: Instant) {
        let took = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
        // A slow sync raises the estimate at once, while fast ones lower it gradually.
        let updated = |before: u64| Some(took.max(lowered(before)));
        let _ = self.sync_micros.try_update(Relaxed, Relaxed, updated);

        if took > QUICK_MICROS {
            self.slow_sync.notify_one();
        }
    }

    /// Returns the estimated sync latency.
    pub(crate) fn sync_micros(&self) -> u64 {
        self.sync_micros.load(Relaxed)
    }

    /// Measures syncs for as long as the estimate delays elections, because an idle log does not show that its disk
    /// has recovered. Ends when the store fails.
    pub(crate) async fn probe_while_slow(self: Arc<Self>) {
        loop {
            self.slow_sync.notified().await;
            tokio::time::sleep(PROBE_PAUSE).await;

            while self.sync_micros() > QUICK_MICROS {
                let before = self.sync_micros();
                let mut batch = Batch::new();
                // Deleting a key that never exists gives the store something to sync. `write_synced` updates the
                // estimate.
                self.delete(&mut batch, b"probe");

                if self.write_synced(&batch).await.is_err() {
                    return;
                }
                // The disk is still slow, so pause before the next probe. Fast syncs are repeated at once.
                if self.sync_micros() > lowered(before) {
                    break;
                }
            }
        }
    }
}

/// Returns the estimate of the sync latency after a sync that was much faster.
fn lowered(estimate: u64) -> u64 {
    estimate / 4 * 3
}

/// The gap between the highest version found at startup and the first one used. It exceeds the number of
/// versions that deletes can have used since the last snapshot of the tree.
const VERSION_GAP: u64 = 1 << 32;

/// The key of a log entry.
pub(crate) fn log_key(index: u64) -> Vec<u8> {
    [LOG, &index.to_be_bytes()].concat()
}

fn decode<T: DeserializeOwned>(key: &[u8], bytes: &[u8]) -> io::Result<T> {
    serde_json::from_slice(bytes).map_err(|error| damaged(key, &error.to_string()))
}

/// Returns a corruption error that names the entry.
pub(crate) fn damaged(key: &[u8], expected: &str) -> io::Error {
    let key = key.escape_ascii();
    io::Error::new(io::ErrorKind::InvalidData, format!("the entry `{key}` of the tree {TREE}: {expected}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_catalog::testing::store_on;
    use kvorum_engine::fs::sim::SimFs;

    /// Regression: after one sync of 14 s, election timeouts stayed stretched although the disk was fast again.
    #[tokio::test(start_paused = true)]
    async fn a_disk_that_has_recovered_stops_delaying_elections() {
        let (store, _) = store_on(&SimFs::new(1), TreeSettings::newest_only());
        let log_tree = Arc::new(LogTree::open(&store).unwrap());
        let began = Instant::now();
        tokio::time::advance(Duration::from_secs(14)).await;
        log_tree.record_sync_latency(began);
        assert_eq!(log_tree.sync_micros(), 14_000_000);
        tokio::time::timeout(2 * PROBE_PAUSE, Arc::clone(&log_tree).probe_while_slow()).await.unwrap_err();
        assert!(log_tree.sync_micros() <= QUICK_MICROS);
        assert!(!has_cluster_state(&store).unwrap());
    }
}
