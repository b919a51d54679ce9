//! Lists and cancels the long operations of this node.

use crate::node::Node;
use crate::runtime::ClusterStatus;
use kvorum_catalog::operations::{OperationKind, OperationStatus, Operations, transfer_id};

impl Node {
    /// Returns the register of this node's long operations.
    pub fn operations(&self) -> &Operations {
        &self.inner.operations
    }

    /// Describes the operations that this node carries out, including those that the cluster has given it:
    /// the replica transfers that it sends, and its own removal. The progress of a removal is the number of the
    /// cluster's shards that this node does not store.
    pub fn running_operations(&self, cluster: Option<&ClusterStatus>) -> Vec<OperationStatus> {
        let mut all = self.operations().list();
        let Some(cluster) = cluster else { return all };

        let sent = cluster.transfers.iter().filter(|transfer| Some(&*transfer.from) == self.name());
        all.extend(sent.map(|transfer| OperationStatus {
            id: transfer_id(&transfer.shard, &transfer.to),
            kind: OperationKind::Transfer,
            subject: format!("{} to {}", transfer.shard, transfer.to),
            done: transfer.sent_bytes,
            total: transfer.sent_bytes + transfer.left_bytes,
            unit: "bytes",
        }));

        let me = cluster.nodes.iter().find(|node| node.id == cluster.me);
        if let Some(leaving) = me.and_then(|me| me.leaving.as_ref()) {
            all.push(OperationStatus {
                // A node has only one removal.
                id: OperationKind::Removal.word().to_owned(),
                kind: OperationKind::Removal,
                subject: "this node".to_owned(),
                done: cluster.count_shards(|_| true).saturating_sub(leaving.shards) as u64,
                total: cluster.count_shards(|_| true) as u64,
                unit: "shards",
            });
        }
        all
    }

    /// Cancels this node's operations of one kind other than a removal, or only the one with the id `only`. Returns their
    /// number.
    pub fn cancel_operations(&self, kind: OperationKind, only: Option<&str>) -> usize {
        let running = self.running_operations(self.cluster_summary().as_ref());
        let count = running.iter().filter(|operation| operation.is_chosen(kind, only)).count();

        // An id that names no operation must not be remembered as a paused transfer.
        if only.is_none() || count > 0 {
            self.operations().cancel(kind, only);
        }
        count
    }
}
