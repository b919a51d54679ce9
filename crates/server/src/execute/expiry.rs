//! Deletes expired keys while a client is subscribed to notifications about them. Otherwise compaction
//! removes them. Expired hash fields are always removed here, unless a write removes them first.
//!
//! Keys are deleted in batches, in the order of their expiry. If a batch is slow, each of its keys gets a task of its
//! own, so that a key that is held, cold or large does not delay the others.

use super::own::run_internal;
use crate::shared::Shared;
use bytes::Bytes;
use kvorum_model::Reply;
use kvorum_node::{NamespaceId, spawn_blocking};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::{Id, JoinError, JoinSet};

/// Interval of the search for expired keys; notifications are late by about as much, unless very
/// many keys expire at once.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The polling interval while no client is subscribed to key changes. The only work then is to remove expired
/// hash fields that the node has already found.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The time after which the keys of a batch are reaped separately. Only the first `REAP` of a key has an effect.
const BATCH_TIMEOUT: Duration = Duration::from_millis(500);

/// The maximum number of concurrent tasks.
const RUNNING_MAX: usize = 1_024;

/// The maximum number of commands for one hash. The next sweep finds the remaining fields.
const ROUNDS_MAX: usize = 1_000;

type Key = (NamespaceId, Bytes);

/// Periodically deletes expired keys and hash fields, until the server stops. Expired keys are searched for only while a
/// client is subscribed to changes of keys, because otherwise compaction removes them.
pub(crate) async fn run(shared: Arc<Shared>) {
    let mut reapers = Reapers::default();
    loop {
        let is_subscribed = shared.node.publishes_key_changes();
        let keys = if is_subscribed { expired_keys(&shared).await } else { Vec::new() };
        let may_have_more = !keys.is_empty();

        let mut batches: BTreeMap<NamespaceId, Vec<Bytes>> = BTreeMap::new();
        for key in keys {
            // A key that already has a task of its own stays out of the batch, which it might delay.
            if reapers.requested.contains_key(&key) {
                reapers.reap_separately(&shared, key, 1).await;
            } else {
                let (namespace, name) = key;
                batches.entry(namespace).or_default().push(name);
            }
        }

        for (namespace, keys) in batches {
            reapers.reap_batch(&shared, namespace, keys).await;
        }
        for key in shared.node.hashes_with_due_fields() {
            reapers.reap_separately(&shared, key, ROUNDS_MAX).await;
        }

        if !may_have_more {
            tokio::time::sleep(if is_subscribed { POLL_INTERVAL } else { IDLE_POLL_INTERVAL }).await;
        }
        while let Some(ended) = reapers.tasks.try_join_next_with_id() {
            reapers.finish(&shared, ended);
        }
    }
}

/// Returns some expired keys.
async fn expired_keys(shared: &Shared) -> Vec<Key> {
    let _step = shared.node.watch_step("the search for expired keys");
    let node = shared.node.clone();
    let Ok(found) = spawn_blocking(move || node.expired_keys()).await else { return Vec::new() };

    found.unwrap_or_else(|error| {
        tracing::warn!("cannot find expired keys to send notifications for: {error}");
        Vec::new()
    })
}

/// The running tasks: those of slow batches, and at most one for each key.
#[derive(Default)]
struct Reapers {
    tasks: JoinSet<()>,
    keys: HashMap<Id, Key>,
    /// For each key with a task, the rounds that have been requested since it began.
    requested: HashMap<Key, usize>,
}

impl Reapers {
    /// Deletes the expired `keys` with one `REAP` command. If that is slow, also starts a task for each of them, so
    /// that one slow key does not delay the others. Only the first `REAP` of a key has an effect.
    async fn reap_batch(&mut self, shared: &Arc<Shared>, namespace: NamespaceId, keys: Vec<Bytes>) {
        // A slow batch is not cancelled, because it may have deleted keys whose events it has yet to publish.
        let batch = reap(Arc::clone(shared), namespace, keys.clone(), 1);
        // Dropping the sender signals the end of the batch.
        let (running, ended) = oneshot::channel::<()>();
        self.tasks.spawn(async move {
            batch.await;
            drop(running);
        });

        if tokio::time::timeout(BATCH_TIMEOUT, ended).await.is_err() {
            for key in keys {
                self.reap_separately(shared, (namespace, key), 1).await;
            }
        }
    }

    /// Starts a task that runs `REAP` up to `rounds` times, to delete an expired key or the expired fields of a hash.
    /// If the key already has a task, another one follows when that ends. Waits while too many tasks are running.
    async fn reap_separately(&mut self, shared: &Arc<Shared>, key: Key, rounds: usize) {
        if let Some(requested) = self.requested.get_mut(&key) {
            *requested = rounds.max(*requested);
            return;
        }

        while self.tasks.len() >= RUNNING_MAX
            && let Some(ended) = self.tasks.join_next_with_id().await
        {
            self.finish(shared, ended);
        }
        self.start(shared, key, rounds);
    }

    /// Spawns the task for a key, and records that no further rounds have been requested for it yet.
    fn start(&mut self, shared: &Arc<Shared>, key: Key, rounds: usize) {
        let (namespace, name) = &key;
        let task = self.tasks.spawn(reap(Arc::clone(shared), *namespace, vec![name.clone()], rounds));
        self.keys.insert(task.id(), key.clone());
        self.requested.insert(key, 0);
    }

    /// Forgets a task, and starts another one if its key has become due again.
    fn finish(&mut self, shared: &Arc<Shared>, ended: Result<(Id, ()), JoinError>) {
        let id = ended.map_or_else(|error| error.id(), |(id, ())| id);
        if let Some(key) = self.keys.remove(&id)
            && let Some(rounds @ 1..) = self.requested.remove(&key)
        {
            self.start(shared, key, rounds);
        }
    }
}

/// Deletes expired keys, or removes the expired fields of a hash, with the internal command `REAP`. Runs it up to
/// `rounds` times, until it removes nothing.
async fn reap(shared: Arc<Shared>, namespace: NamespaceId, keys: Vec<Bytes>, rounds: usize) {
    let mut words: Vec<&[u8]> = vec![b"REAP"];
    words.extend(keys.iter().map(Bytes::as_ref));

    for _ in 0..rounds {
        let _step = shared.node.watch_step("the removal of an expired key or of expired fields (REAP)");
        match run_internal(&shared, namespace, &words).await {
            Some(Reply::Integer(1..)) => tokio::task::yield_now().await,
            Some(_) => return,
            // A failure needs no retry here, because the next full scan finds the key again.
            None => return tracing::debug!(keys = keys.len(), "could not delete expired keys; will retry"),
        }
    }
}
