//! Deletes expired keys while a client is subscribed to notifications about them. Otherwise compaction
//! removes them. Expired hash fields are always removed here, unless a write removes them first.

use crate::http::run_own;
use crate::shared::Shared;
use kvorum_model::Reply;
use kvorum_node::NamespaceId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Interval of the search for expired keys; notifications are late by about as much, unless very
/// many keys expire at once.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The interval while no client is subscribed. The only work then is what a slow sweep has found.
const LOOK_SELDOM: Duration = Duration::from_secs(1);

/// Runs until the server ends.
pub(crate) async fn run(shared: Arc<Shared>) {
    loop {
        tokio::time::sleep(if shared.node.tells_of_keys() { LOOK_EVERY } else { LOOK_SELDOM }).await;
        while shared.node.tells_of_keys() && free(&shared).await {}
        for (namespace, key) in shared.node.hashes_with_due_fields() {
            free_fields(&shared, namespace, &key).await;
        }
    }
}

/// Removes the expired fields of a hash in batches.
async fn free_fields(shared: &Shared, namespace: NamespaceId, key: &[u8]) {
    while let Some(Reply::Integer(1..)) = run_own(shared, namespace, &[b"REAP", key]).await {}
}

/// Deletes some expired keys. Returns whether there may be more.
async fn free(shared: &Shared) -> bool {
    let node = shared.node.clone();
    let keys = match tokio::task::spawn_blocking(move || node.expired_keys()).await {
        Ok(Ok(keys)) => keys,
        Ok(Err(error)) => {
            tracing::warn!("keys that have expired can't be told of: {error}");
            return false;
        }
        Err(_) => return false,
    };
    let mut by_namespace: BTreeMap<NamespaceId, Vec<&[u8]>> = BTreeMap::new();
    for (namespace, key) in &keys {
        by_namespace.entry(*namespace).or_insert_with(|| vec![b"REAP"]).push(key);
    }
    for (namespace, words) in by_namespace {
        if run_own(shared, namespace, &words).await.is_none() {
            // The next full scan finds them again.
            tracing::debug!(keys = words.len() - 1, "expired keys can't be freed now");
        }
    }
    !keys.is_empty()
}
