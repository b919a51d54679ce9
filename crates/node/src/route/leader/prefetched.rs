//! What a request on a leader keeps between its evaluations.

use crate::runtime::Cluster;
use kvorum_catalog::ShardId;
use kvorum_commit::GrantId;
use kvorum_execute::disk::{Fetched, Work};
use kvorum_execute::leader::Seeds;
use kvorum_sync::Epoch;
use std::sync::Arc;

/// The data read from disk for blocked commands. Must not be dropped under the latch, because dropping
/// acquires it.
#[derive(Default)]
pub(crate) struct Prefetched {
    pub(super) epoch: Epoch,
    pub(super) fetched: Fetched,
    /// The random seeds of the remaining commands, for commands such as `SPOP`.
    pub(super) seeds: Seeds,
    /// The keys that the next command has waited for.
    pub(super) reservations: Vec<Reservation>,
}

/// The work, such as a disk read, that must be done before the next command can continue, and the epoch
/// (leader term) in which its result is valid.
pub(crate) type CacheMiss = (Epoch, Work);

impl Prefetched {
    /// Advances the per-command random seeds past `done` completed commands.
    pub(crate) fn advance_seeds(&self, done: usize) {
        self.seeds.pass(done);
    }
}

/// Keeps transactions across groups from locking some keys until it is dropped, which takes the group's latch.
pub(crate) struct Reservation {
    pub(super) cluster: Arc<Cluster>,
    pub(super) shard: ShardId,
    pub(super) id: GrantId,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.cluster.with_replica(self.shard, |replica, _, out| {
            if let Some(transactions) = replica.transactions_mut() {
                transactions.locks.release(self.id);
                out.unlocked = !transactions.locks.is_empty();
            }
        });
    }
}
