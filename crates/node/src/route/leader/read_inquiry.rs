//! Asks the leader which keys have changed, once for the follower reads of all connections that are ready on
//! a thread. The question is sent after the last of these reads has arrived, so its answer is valid for each.

use super::leader_executor::LeaderExecutor;
use super::waiting::KeyStates;
use crate::node::Node;
use crate::route::gateway::retry::TIMEOUT_MS;
use crate::runtime::now;
use kvorum_catalog::{NamespaceId, ShardId};
use kvorum_replica::{Done, ReplicaInput};
use kvorum_sync::{KeyHash, ReadScope, ShortList};
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of keys of a read that shares its question. The leader looks all keys up under its latch.
const JOINED_KEYS_MAX: usize = 128;

impl LeaderExecutor<'_> {
    /// Returns the state of `keys` once this replica has their last committed writes. Returns `None` if the
    /// leader must serve the read. Unless there are many keys, the question to the leader is shared with the other reads
    /// that are ready on this thread.
    pub(super) async fn key_states(&self, keys: Vec<KeyHash>) -> Option<Arc<KeyStates>> {
        if keys.len() > JOINED_KEYS_MAX {
            return self.ask_about(keys).await;
        }

        let inquiries = &self.node.inner.batcher.inquiries;
        let answer = inquiries.join(self.node, (self.namespace, self.shard), keys, ask_for_all);
        tokio::time::timeout(self.time_left(), answer).await.ok()?.ok()
    }

    /// Asks the group's leader, through this node's replica, for the latest writes of `keys`. Returns `None` if there
    /// is no answer in time, or the leader must serve the read.
    async fn ask_about(&self, mut keys: Vec<KeyHash>) -> Option<Arc<KeyStates>> {
        keys.sort_unstable();
        keys.dedup();

        let mut wait = self.cluster.completions.begin();
        let token = wait.token()?;
        let what = ReadScope::Keys(ShortList::of(&keys));
        let group = self.cluster.with_replica(self.shard, |replica, now, out| {
            // Reads that need no label ignore the pending writes in the answer.
            replica.step(now, ReplicaInput::FollowerRead { token, what, labelled: true }, out);
            replica.group()
        })?;

        let answers = tokio::time::timeout(self.time_left(), wait).await.ok()?;
        let (_, Done::ReadHere { applied, keys: states }) = answers.into_iter().next()? else { return None };
        Some(Arc::new(KeyStates { group, applied, keys, states }))
    }

    fn time_left(&self) -> Duration {
        Duration::from_micros(self.until.micros_since(now()))
    }
}

/// Asks one question about the keys of all reads. Returns its answer once for each read, or nothing if it has none.
async fn ask_for_all(
    node: Node,
    (namespace, shard): (NamespaceId, ShardId),
    keys: Vec<Vec<KeyHash>>,
) -> Vec<Arc<KeyStates>> {
    let Some(leader) = LeaderExecutor::shared(&node, namespace, shard, TIMEOUT_MS) else { return Vec::new() };
    match leader.ask_about(keys.concat()).await {
        Some(states) => vec![states; keys.len()],
        None => Vec::new(),
    }
}
