//! Fetches the map from another node when the log does not reach this one, because the link to the
//! leader is broken or this node has been away for so long that it does not know the leader.
//!
//! A map only ever contains committed changes, so the newest one is valid whichever node it comes from.

use super::Inner;
use crate::map::Map;
use crate::message::{Call, decode, encode};
use kvorum_sync::StoreId;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long this node waits for the Raft log to deliver a newer map, before it fetches the map from another
/// node.
const LOG_DELAY_MAX: Duration = Duration::from_millis(400);

/// A large map takes long on a narrow link, and a second request would only queue another copy ahead of the heartbeats. The
/// call fails sooner if the other node falls silent, because that ends the session.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// Publishes a map unless a newer one is known.
pub(crate) fn publish(maps: &watch::Sender<Arc<Map>>, map: &Map) {
    maps.send_if_modified(|known| {
        let is_news = map.version >= known.version && **known != *map;
        if is_news {
            *known = Arc::new(map.clone());
        }
        is_news
    });
}

impl Inner {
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

            match self.fetch_map(store).await {
                Ok(map) if map.cluster == self.map().cluster => {
                    if let Some(sender) = &*self.map_sender.lock() {
                        publish(sender, &map);
                    }
                }
                Ok(_) => {}
                Err(error) => tracing::debug!(%store, error, "could not fetch a newer cluster map"),
            }
        }
    }

    async fn fetch_map(&self, store: StoreId) -> Result<Map, String> {
        let answer = self.links.call(store, encode(&Call::Map)?, REPLY_TIMEOUT).await;
        decode(&answer.map_err(|error| error.to_string())?)
    }
}
