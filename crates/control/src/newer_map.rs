//! Fetches the map from another node when the log does not reach this one, because the link to the
//! leader is broken or this node has been away for so long that it does not know the leader.
//!
//! A map only ever contains committed changes, so the newest one is valid whichever node it comes from. The exception
//! is a node with another history, after disks were rolled back. The two nodes therefore compare their logs first.
//!
//! A fetched map is stored before it is used. Otherwise a restart would return to the older map of the log, which
//! would undo the changes of namespaces and users that the node has made in its store.

use super::Inner;
use crate::diverged::OTHER_HISTORY;
use crate::log_tree::{FETCHED, LogTree};
use crate::map::Map;
use crate::message::{Call, decode, encode};
use crate::state_machine::publish;
use kvorum_catalog::tasks::spawn_blocking;
use kvorum_engine::Batch;
use kvorum_sync::StoreId;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long this node waits for the Raft log to deliver a newer map, before it fetches the map from another
/// node.
const LOG_DELAY_MAX: Duration = Duration::from_millis(400);

/// A large map takes long on a narrow link, and a second request would only queue another copy ahead of the heartbeats. The
/// call fails sooner if the other node falls silent, because that ends the session.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout for storing a fetched map. After it the map is used anyway, because a node whose disk hangs must still
/// learn where to forward requests.
const STORE_DELAY_MAX: Duration = Duration::from_millis(500);

/// Publishes the stored map that an earlier run has fetched, if there is one. May block on disk I/O.
pub(crate) fn publish_stored(log_tree: &LogTree, maps: &watch::Sender<Arc<Map>>) -> io::Result<()> {
    if let Some(map) = log_tree.get_json(FETCHED)? {
        publish(maps, &map);
    }
    Ok(())
}

impl Inner {
    /// Adopts a map that the node `from` has sent, unless this node has that version already. Fails if the sender has
    /// another history, or does not confirm its history within `timeout`.
    pub(super) async fn adopt_fetched(
        &self,
        from: StoreId,
        map: Map,
        timeout: Duration,
    ) -> Result<(), String> {
        if map.version <= self.map().version {
            return Ok(());
        }

        if self.has_other_history(from, timeout).await? {
            return Err(OTHER_HISTORY.to_owned());
        }

        self.store_and_publish(Arc::new(map)).await;
        Ok(())
    }

    pub(super) async fn store_and_publish(&self, map: Arc<Map>) {
        let stored = tokio::time::timeout(STORE_DELAY_MAX, self.store_fetched(Arc::clone(&map))).await;
        if let Err(error) = stored.map_err(io::Error::other).flatten() {
            tracing::debug!(%error, "could not store a fetched cluster map");
        }

        if let Some(sender) = &*self.map_sender.lock() {
            publish(sender, &map);
        }
    }

    /// Writes a fetched map to the store, unless a newer one is there. No sync is needed: whatever the node stores
    /// because of the map comes later in the write-ahead log, and so does not become durable without it.
    async fn store_fetched(&self, map: Arc<Map>) -> io::Result<()> {
        // The thread keeps the lock if the caller gives up, so that a hanging disk blocks only one thread.
        let mut stored_version = Arc::clone(&self.stored_fetched_version).lock_owned().await;
        if map.version <= *stored_version {
            return Ok(());
        }

        let log_tree = Arc::clone(&self.log_tree);
        let write = move || {
            let mut batch = Batch::new();
            log_tree.put_json(&mut batch, FETCHED, &*map)?;
            log_tree.write_reserved(&batch)?;
            *stored_version = map.version;
            Ok(())
        };
        spawn_blocking(write).await.map_err(io::Error::other)?
    }

    /// Records the version of the map that a heartbeat has announced.
    pub(super) fn note_map_version(&self, from: StoreId, version: u64) {
        let map = self.map();
        if map.is_founded() && version > map.version {
            self.ahead.send_replace(Some((from, version)));
        }
    }

    /// Whenever a heartbeat announces a newer cluster map that the Raft log does not deliver soon, fetches that map
    /// from the announcing node. This keeps a node up to date that the Raft leader cannot reach.
    pub(super) async fn fetch_newer_maps(self: Arc<Inner>) {
        let mut ahead = self.ahead.subscribe();
        while ahead.changed().await.is_ok() {
            let Some((store, version)) = *ahead.borrow_and_update() else { continue };
            tokio::time::sleep(LOG_DELAY_MAX).await;
            if self.map().version >= version || self.is_diverged() {
                continue;
            }

            if let Err(error) = self.fetch_map(store).await {
                tracing::debug!(%store, error, "could not fetch a newer cluster map");
            }
        }
    }

    async fn fetch_map(&self, store: StoreId) -> Result<(), String> {
        let answer = self.links.call(store, encode(&Call::Map)?, REPLY_TIMEOUT).await;
        let map: Map = decode(&answer.map_err(|error| error.to_string())?)?;
        if map.cluster != self.map().cluster {
            return Err("the map belongs to another cluster".to_owned());
        }

        self.adopt_fetched(store, map, REPLY_TIMEOUT).await
    }
}
