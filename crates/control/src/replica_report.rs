//! The state of a node's replicas, as reported in every heartbeat.

use crate::map::ShardId;
use kvorum_sync::StoreId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The maximum number of groups in each list of a report. The others follow as the first ones are resolved.
const SHARDS_MAX: usize = 1024;
/// The maximum number of data transfers between replicas that one heartbeat reports.
const TRANSFERS_MAX: usize = 64;

/// The state of a node's replicas. It is empty on a healthy node with little data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaReport {
    /// Replicas that have dropped their data, and count in no majority until they have it again.
    pub rebuilding: BTreeSet<ShardId>,
    /// Replicas that are receiving a transfer.
    pub receiving: BTreeSet<ShardId>,
    /// Replicas with a damaged file.
    pub damaged: BTreeSet<ShardId>,
    /// The shards of those replicas in which the files are.
    pub damaged_shards: BTreeSet<ShardId>,
    /// Replicas that need a new copy of their data, which does not fit beside the outdated one.
    pub without_space_for_copy: BTreeSet<ShardId>,
    /// Whether the disk is full, but all replicas still serve reads and deletes.
    pub is_full: bool,
    /// Whether the disk is so full that some replicas have halted.
    pub is_exhausted: bool,
    /// Whether the node is about to shut down.
    pub is_stopping: bool,
    /// Nodes that have not caught up in some group that this node leads.
    pub lagging: BTreeSet<StoreId>,
    /// The mean size of a shard in bytes, by namespace. Namespaces with small shards are left out.
    pub shard_bytes: Vec<(u16, u64)>,
    /// The transfers that this node is sending.
    pub transfers: Vec<Transfer>,
}

/// The progress of a transfer, as its source sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    /// The group whose data is sent.
    pub shard: ShardId,
    /// The store that receives the replica's data.
    pub to: StoreId,
    /// Bytes sent so far.
    pub sent_bytes: u64,
    /// The size of the replica at the source. A transfer of recent changes ends before it has sent this much.
    pub total_bytes: u64,
    /// The time since the data transfer began, in milliseconds.
    pub millis: u64,
}

impl ReplicaReport {
    /// Shards below this size all weigh the same when replicas are balanced.
    pub const SMALL_SHARD_BYTES: u64 = 16 << 20;

    pub(crate) fn is_empty(&self) -> bool {
        *self == ReplicaReport::default()
    }

    pub(crate) fn has_full_disk(&self) -> bool {
        self.is_full || self.is_exhausted
    }

    /// Returns a copy of the report with its lists truncated so that it fits into a heartbeat.
    pub(crate) fn bounded(&self) -> ReplicaReport {
        let first = |shards: &BTreeSet<ShardId>| shards.iter().copied().take(SHARDS_MAX).collect();
        ReplicaReport {
            rebuilding: first(&self.rebuilding),
            receiving: first(&self.receiving),
            damaged: first(&self.damaged),
            damaged_shards: first(&self.damaged_shards),
            without_space_for_copy: first(&self.without_space_for_copy),
            is_full: self.is_full,
            is_exhausted: self.is_exhausted,
            is_stopping: self.is_stopping,
            lagging: self.lagging.clone(),
            shard_bytes: self.shard_bytes.clone(),
            transfers: self.transfers.iter().take(TRANSFERS_MAX).cloned().collect(),
        }
    }
}
