//! The most accessed keys of this node and of its cluster. Each node counts the commands that it executes,
//! which are mostly those of the shards that it leads.
//!
//! ```text
//! request  := version 4 (1)                             a call on the `Forward` channel
//! response := the keys, as JSON
//! ```

use crate::admin::servers;
use crate::node::Node;
use crate::runtime::Cluster;
use bytes::Bytes;
use kvorum_catalog::NamespaceId;
use kvorum_catalog::tasks::{Boxed, join};
use kvorum_execute::counters::{AccessSampler, Counts};
use kvorum_sync::StoreId;
use serde::{Deserialize, Serialize};

const QUESTION: u8 = 4;

/// The maximum number of keys that a node reports to others.
const REPORTED_KEYS_MAX: usize = 128;

/// A frequently accessed key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HotKeyRow {
    /// The name of the hot key's namespace.
    pub namespace: String,
    /// The frequently accessed key.
    pub key: Vec<u8>,
    /// Accesses per second, over the last half minute to minute.
    pub per_second: u64,
    /// The number of reads over the last half minute to minute. Older reads count less.
    pub reads: u64,
    /// The number of writes over the same period as `reads`.
    pub writes: u64,
    /// The total size in bytes of the counted commands and their replies.
    pub bytes: u64,
    /// An upper bound on additional accesses that were not counted.
    pub error: u64,
    /// The name of the reporting node, or `None` for a node without a cluster.
    pub node: Option<String>,
}

/// The most accessed keys of a cluster.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct HotKeys {
    /// The keys, most accessed first.
    pub keys: Vec<HotKeyRow>,
    /// The nodes that did not report their keys.
    pub silent: Vec<SilentNode>,
}

/// A node that did not answer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SilentNode {
    /// The node's name.
    pub name: String,
    /// Why the request for the node's hot keys failed.
    pub reason: String,
}

impl Node {
    /// Returns this node's most accessed keys, most accessed first.
    pub fn hot_keys(&self, keys_max: usize) -> Vec<HotKeyRow> {
        let inner = &*self.inner;
        let accesses: &AccessSampler = &inner.accesses;
        let now_ms = inner.time.now();
        let span_ms = accesses.span_ms(now_ms);

        let name = |namespace: NamespaceId| inner.namespaces.get(namespace.id()).map(|known| known.name());
        let node = inner.settings.cluster.as_ref().map(|cluster| cluster.name.clone());
        let row = |(namespace, key, counts): (_, _, Counts)| {
            let per_second = (counts.accesses() * 1000).div_ceil(span_ms);
            let Counts { reads, writes, bytes, error } = counts;
            // Skip keys of dropped namespaces, which have no name.
            Some(HotKeyRow {
                namespace: name(namespace)?,
                key,
                per_second,
                reads,
                writes,
                bytes,
                error,
                node: node.clone(),
            })
        };

        accesses.most(now_ms, keys_max).into_iter().filter_map(row).collect()
    }

    /// Resets this node's per-key access counts.
    pub fn reset_hot_keys(&self) {
        self.inner.accesses.reset(self.inner.time.now());
    }

    /// Returns the `keys_max` most accessed keys of all nodes, and the nodes that did not answer. The other nodes are
    /// asked concurrently, for at most a second. A key has a separate row for each node that reports it.
    pub async fn hot_keys_of_cluster(&self, keys_max: usize) -> HotKeys {
        let mut found = HotKeys { keys: self.hot_keys(keys_max), silent: Vec::new() };
        if let Some(cluster) = self.inner.cluster.get() {
            let others = servers::others(cluster);
            let asked =
                others.iter().map(|store| -> Boxed<'_, _> { Box::pin(ask(cluster, *store)) }).collect();
            for (store, answer) in others.iter().zip(join(asked).await) {
                match answer {
                    Ok(keys) => found.keys.extend(keys),
                    Err(reason) => {
                        found.silent.push(SilentNode { name: cluster.control.name(*store), reason });
                    }
                }
            }
        }

        found.keys.sort_by_key(|row| std::cmp::Reverse(row.per_second));
        found.keys.truncate(keys_max);
        found
    }
}

async fn ask(cluster: &Cluster, store: StoreId) -> Result<Vec<HotKeyRow>, String> {
    let answer = servers::ask(cluster, store, &Bytes::from_static(&[QUESTION])).await?;
    serde_json::from_slice(&answer).map_err(|error| format!("its response is malformed: {error}"))
}

/// Returns whether the body of a peer call is a request for this node's hot keys.
pub(crate) fn is_question(body: &[u8]) -> bool {
    body == [QUESTION]
}

/// Encodes this node's hot keys for another node.
pub(crate) fn answer(node: &Node) -> Result<Bytes, String> {
    let keys = serde_json::to_vec(&node.hot_keys(REPORTED_KEYS_MAX));
    keys.map(Bytes::from).map_err(|error| error.to_string())
}
