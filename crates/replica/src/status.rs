//! The state of a replica, for routing and for the status pages.

use crate::group::{Group, Trees};
use crate::replica::ShardReplica;
use kvorum_catalog::ShardId;
use kvorum_engine::Tree;
use kvorum_sync::{Epoch, OpId, RoleName, StoreId};

/// The current role of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaRole {
    /// The replica is the leader.
    Leading {
        /// The epoch (leader term) that the replica leads.
        epoch: Epoch,
    },
    /// The replica was nominated and is not the leader yet.
    Managing {
        /// The epoch (leader term) that the control plane has nominated the replica to lead.
        epoch: Epoch,
    },
    /// The replica is a follower.
    Following {
        /// The leader that the replica follows, if known.
        leader: Option<StoreId>,
    },
    /// The replica's leader is unreachable.
    Alone {
        /// The leader that the replica followed, if known.
        leader: Option<StoreId>,
    },
    /// The replica is halted because the store rejected a record, or an assertion failed.
    Halted,
}

/// A summary of a replica's state, for operators.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The replica's role.
    pub role: ReplicaRole,
    /// The epoch (leader term) whose log the replica has adopted.
    pub epoch: Epoch,
    /// The highest epoch that the replica has promised to follow, as in Paxos. It ignores lower epochs.
    pub promised: Epoch,
    /// The applied index, up to which every item is committed and stored locally.
    pub applied: OpId,
    /// The commit index, as far as this replica knows it.
    pub committed: OpId,
    /// The number of items above the applied index.
    pub tail_items: usize,
    /// The size in bytes of the values that are proposed but not yet committed.
    pub flight_bytes: usize,
    /// Whether reads at the applied index are allowed.
    pub readable: bool,
    /// The number of transfers that this replica is serving.
    pub serving: usize,
    /// Whether this replica is receiving a transfer.
    pub receiving: bool,
}

impl ShardReplica {
    /// Returns the first shard of the replica's group, which identifies the group in the cluster map.
    pub fn shard(&self) -> ShardId {
        self.group.shards.first
    }

    /// Returns the group that this replica belongs to.
    pub fn group(&self) -> Group {
        self.group
    }

    /// Returns the trees that hold the replica's data. A step that replaces them reports this in its outbox.
    pub fn trees(&self) -> &Trees {
        &self.trees
    }

    /// Returns the tree of a shard, or `None` if the shard is not in the replica's group.
    pub fn tree(&self, shard: ShardId) -> Option<&Tree> {
        self.trees.get(self.group.shards.offset(shard)?)
    }

    /// Returns the replica's current role.
    pub fn role(&self) -> ReplicaRole {
        if self.halted.is_some() {
            return ReplicaRole::Halted;
        }

        let leader = self.replica.leader();
        match self.replica.role() {
            RoleName::Leader => ReplicaRole::Leading { epoch: self.replica.epoch() },
            RoleName::Manager => ReplicaRole::Managing { epoch: self.replica.promise().epoch },
            RoleName::Follower => ReplicaRole::Following { leader },
            RoleName::Candidate => ReplicaRole::Alone { leader },
        }
    }

    /// Returns the leader as far as this replica knows, which may be the replica itself.
    pub fn leader(&self) -> Option<StoreId> {
        self.replica.leader()
    }

    /// Returns the promised epoch. A nomination must have a higher one.
    pub fn promised(&self) -> Epoch {
        self.replica.promise().epoch
    }

    /// Returns the error that halted the replica, if any.
    pub fn halted(&self) -> Option<&kvorum_engine::Error> {
        self.halted.as_ref()
    }

    /// Returns whether a member or learner lacks only items that are in flight to it. Always false unless
    /// this replica is the leader.
    pub fn is_caught_up(&self, store: StoreId) -> bool {
        self.halted.is_none() && self.replica.caught_up(store)
    }

    /// Returns the number of items that a member or learner has not acknowledged, or 0 if this replica is not
    /// the leader.
    pub fn lacks(&self, store: StoreId) -> u64 {
        self.replica.lacks(store).unwrap_or(0)
    }

    /// Returns whether this replica is adopting an epoch or catching up. If it were nominated now, it could
    /// lead only after receiving the missing data.
    pub fn is_behind(&self) -> bool {
        self.halted.is_none() && self.replica.is_behind()
    }

    /// Returns whether the replica has dropped its data and counts in no majority until it has caught up.
    pub fn is_rebuilding(&self) -> bool {
        self.replica.replica_state() != kvorum_sync::ReplicaState::Complete
    }

    /// Returns the progress of the transfers that this replica is sending.
    pub fn transfers(&self) -> impl Iterator<Item = crate::transfer::TransferProgress> {
        self.sources.progress()
    }

    /// Returns whether the replica needs no tick until the next input.
    pub fn is_idle(&self) -> bool {
        self.halted.is_some()
            || (self.replica.is_idle()
                && self.records.is_empty()
                && self.repeats.is_empty()
                && self.watchers.is_empty()
                && !self.pause.is_on()
                && !self.seal.is_on
                && self.queued_records.is_empty())
    }

    /// Returns a summary of the replica's state.
    pub fn status(&self) -> ReplicaStatus {
        ReplicaStatus {
            role: self.role(),
            epoch: self.replica.epoch(),
            promised: self.promised(),
            applied: self.replica.applied().op,
            committed: self.replica.commit_index(),
            tail_items: self.tail.len(),
            flight_bytes: self.recent.flight_bytes(),
            readable: self.is_readable(),
            serving: self.sources.len(),
            receiving: self.receiver.is_busy(),
        }
    }
}
