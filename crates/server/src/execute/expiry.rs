//! Deletes expired keys while a client is subscribed to notifications about them. Otherwise compaction
//! removes them. Expired hash fields are always removed here, unless a write removes them first.

use super::own::run_internal;
use crate::shared::Shared;
use kvorum_model::Reply;
use kvorum_node::NamespaceId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Interval of the search for expired keys; notifications are late by about as much, unless very
/// many keys expire at once.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The polling interval while no client is subscribed to key changes. The only work then is to remove expired
/// hash fields that the node has already found.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Periodically deletes expired keys and hash fields, until the server stops.
pub(crate) async fn run(shared: Arc<Shared>) {
    loop {
        tokio::time::sleep(if shared.node.publishes_key_changes() {
            POLL_INTERVAL
        } else {
            IDLE_POLL_INTERVAL
        })
        .await;
        while shared.node.publishes_key_changes() && free(&shared).await {}
        for (namespace, key) in shared.node.hashes_with_due_fields() {
            free_fields(&shared, namespace, &key).await;
        }
    }
}

/// Removes the expired fields of a hash in batches.
async fn free_fields(shared: &Shared, namespace: NamespaceId, key: &[u8]) {
    while let Some(Reply::Integer(1..)) = run_internal(shared, namespace, &[b"REAP", key]).await {}
}

/// Deletes some expired keys. Returns whether there may be more.
async fn free(shared: &Shared) -> bool {
    let node = shared.node.clone();
    let keys = match tokio::task::spawn_blocking(move || node.expired_keys()).await {
        Ok(Ok(keys)) => keys,
        Ok(Err(error)) => {
            tracing::warn!("cannot find expired keys to send notifications for: {error}");
            return false;
        }
        Err(_) => return false,
    };
    let mut by_namespace: BTreeMap<NamespaceId, Vec<&[u8]>> = BTreeMap::new();
    for (namespace, key) in &keys {
        by_namespace.entry(*namespace).or_insert_with(|| vec![b"REAP"]).push(key);
    }
    for (namespace, words) in by_namespace {
        if run_internal(shared, namespace, &words).await.is_none() {
            // A failure needs no retry here, because the next full scan finds these expired keys again.
            tracing::debug!(keys = words.len() - 1, "could not delete expired keys; will retry");
        }
    }
    !keys.is_empty()
}
