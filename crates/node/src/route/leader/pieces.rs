//! Replicates the pieces of the collections that a long command stages on a group's leader.

use super::leader_executor::{LeaderExecutor, NotExecuted};
use crate::node::Node;
use crate::route::wire::hindrance::Hindrance;
use crate::runtime::{Cluster, Completion, now};
use kvorum_catalog::{NamespaceId, ShardId};
use kvorum_engine::{Batch, Durability};
use kvorum_execute::long::{Piece, PieceError, PieceWriter};
use kvorum_replica::{Done, Draft, WriteSet};
use kvorum_sync::Epoch;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of uncommitted pieces. Other writes of the group are replicated after them.
const UNCOMMITTED_MAX: usize = 2;

/// How long a piece may take to be committed.
const COMMIT_WITHIN: Duration = Duration::from_secs(30);

/// The pause after the leader had no capacity for a piece.
const RETRY_AFTER: Duration = Duration::from_millis(2);

/// Proposes pieces as long as this node leads in the epoch in which the command began. Any other leader may
/// have purged the earlier pieces as orphans.
pub(super) struct ReplicatedWriter {
    node: Node,
    cluster: Arc<Cluster>,
    namespace: NamespaceId,
    epoch: Epoch,
    uncommitted: VecDeque<Completion<Done>>,
}

impl ReplicatedWriter {
    pub(super) fn new(leader: &LeaderExecutor<'_>, epoch: Epoch) -> ReplicatedWriter {
        let node = leader.node.clone();
        let cluster = Arc::clone(leader.cluster);
        ReplicatedWriter { node, cluster, namespace: leader.namespace, epoch, uncommitted: VecDeque::new() }
    }

    /// Waits until at most `uncommitted_max` pieces are uncommitted.
    fn await_commits(&mut self, uncommitted_max: usize) -> Result<(), PieceError> {
        while self.uncommitted.len() > uncommitted_max {
            let answers = self.uncommitted.pop_front().and_then(|wait| wait.wait_blocking(COMMIT_WITHIN));
            let is_committed = answers.is_some_and(|answers| matches!(answers[..], [(_, Done::Committed)]));
            if !is_committed {
                return Err(PieceError::Interrupted);
            }
        }
        Ok(())
    }
}

impl PieceWriter for ReplicatedWriter {
    /// Proposes one piece of a staged collection as a log item, and returns its version without waiting for its commit.
    /// First blocks while too many earlier pieces are uncommitted. Fails with `Busy` if the caller should try again,
    /// and with `Interrupted` if this node no longer leads in the command's epoch.
    fn write(&mut self, shard: ShardId, piece: Piece<'_>) -> Result<u64, PieceError> {
        self.await_commits(UNCOMMITTED_MAX - 1)?;

        let ReplicatedWriter { node, cluster, namespace, .. } = &*self;
        let leader = LeaderExecutor::new(node, cluster, *namespace, shard, now());
        let mut wait = cluster.completions.begin();
        let proposed = leader.at_leader(|replica, _, batch_context, out| {
            if let Some(full) = batch_context.full
                && let Err(refusal) = full.check(kvorum_model::SpaceUse::Adds)
            {
                return Ok(Err(PieceError::Failed(refusal)));
            }
            replica.capacity().map_err(|_| NotExecuted::Retry(Hindrance::Overloaded))?;
            let op = replica.next_op().ok_or(NotExecuted::Retry(Hindrance::Unconfirmed))?;
            if op.epoch() != self.epoch {
                return Err(NotExecuted::NotLeader(None));
            }
            let offset = replica.group().shards.offset(shard).ok_or(NotExecuted::NotLeader(None))?;

            let mut writes = WriteSet::new();
            writes.in_shard(offset);
            piece.entries(op.version(), |key, value, attributes| match value {
                Some(value) => writes.put(key, value, attributes),
                None => writes.delete(key, attributes),
            });

            let token = Some(wait.token().ok_or(NotExecuted::Retry(Hindrance::Overloaded))?);
            let draft = Draft { token, wall_ms: node.inner.time.now(), writes, ..Draft::default() };
            let mut batch = Batch::new();
            replica
                .propose(batch_context.now, draft, &mut batch, out)
                .map_err(|_| NotExecuted::Retry(Hindrance::Overloaded))?;

            match node.inner.store.write_reserved(&batch, Durability::Synced) {
                Ok(commit) => replica.stored(commit.sequence(), out),
                Err(error) => replica.lost(error, out),
            }
            Ok(Ok(op.version()))
        });

        match proposed {
            Ok(Ok(version)) => {
                self.uncommitted.push_back(wait);
                Ok(version)
            }
            Ok(Err(error)) => Err(error),
            Err(NotExecuted::Retry(_)) => Err(PieceError::Busy(RETRY_AFTER)),
            Err(_) => Err(PieceError::Interrupted),
        }
    }

    /// Sync may commit an item before an earlier one, so every piece must be committed before the item that
    /// publishes them is proposed.
    fn finish(&mut self) -> Result<(), PieceError> {
        self.await_commits(0)
    }
}
