//! The state of a replica, for routing and for the status pages.

use crate::replica::ShardReplica;
use kvorum_catalog::ShardId;
use kvorum_engine::Tree;
use kvorum_sync::{Epoch, OpId, RoleName, StoreId};

/// What a member is now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaRole {
    /// It leads.
    Leading {
        /// In this epoch.
        epoch: Epoch,
    },
    /// It was nominated and is on its way to lead.
    Managing {
        /// In this epoch.
        epoch: Epoch,
    },
    /// It follows.
    Following {
        /// Whom, as far as is known.
        leader: Option<StoreId>,
    },
    /// Its leader can't be reached.
    Alone {
        /// Whom it followed.
        leader: Option<StoreId>,
    },
    /// The store refused a record.
    Halted,
}

/// What a member has, for people.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// What it is.
    pub role: ReplicaRole,
    /// The epoch that it has adopted.
    pub epoch: Epoch,
    /// The epoch that it promised.
    pub promised: Epoch,
    /// Everything up to here is final, and here.
    pub applied: OpId,
    /// Everything up to here is committed, as far as is known here.
    pub committed: OpId,
    /// Items above the applied index.
    pub tail_items: usize,
    /// Values of items that are proposed and not committed, in bytes.
    pub flight_bytes: usize,
    /// Whether a view at the applied index may be shown.
    pub readable: bool,
    /// Transfers out of this member.
    pub serving: usize,
    /// Whether data for it is in flight.
    pub receiving: bool,
}

impl ShardReplica {
    /// Which shard it is a member of.
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// The tree with its data. Another one after a step whose outbox says so.
    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    /// What it is.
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

    /// The leader, as far as is known: this member or another.
    pub fn leader(&self) -> Option<StoreId> {
        self.replica.leader()
    }

    /// The epoch that it promised: a nomination must be above it.
    pub fn promised(&self) -> Epoch {
        self.replica.promise().epoch
    }

    /// Why it is halted, if it is.
    pub fn halted(&self) -> Option<&kvorum_engine::Error> {
        self.halted.as_ref()
    }

    /// Whether a member or learner holds everything but what is on its way to it (leader).
    pub fn is_caught_up(&self, store: StoreId) -> bool {
        self.halted.is_none() && self.replica.caught_up(store)
    }

    /// How many items a member or learner has not acknowledged (leader).
    pub fn lacks(&self, store: StoreId) -> u64 {
        self.replica.lacks(store).unwrap_or(0)
    }

    /// Whether data that others have is on its way here: named manager now, it would lead only once it holds it.
    pub fn is_behind(&self) -> bool {
        self.halted.is_none() && self.replica.is_behind()
    }

    /// Whether it has dropped its data, and counts in no majority until it has it again.
    pub fn is_rebuilding(&self) -> bool {
        self.replica.replica_state() != kvorum_sync::ReplicaState::Complete
    }

    /// The progress of the transfers that it is sending.
    pub fn transfers(&self) -> impl Iterator<Item = crate::transfer::Sending> {
        self.sources.progress()
    }

    /// Whether it needs no tick until the next input.
    pub fn is_idle(&self) -> bool {
        self.halted.is_some()
            || (self.replica.is_idle()
                && self.records.is_empty()
                && self.repeats.is_empty()
                && self.watchers.is_empty()
                && !self.pause.is_on()
                && self.waiting.is_empty())
    }

    /// Its figures.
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
