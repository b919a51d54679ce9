//! Lets a caller wait until `n` members store an item durably, which the leader learns from their
//! acknowledgements.

use crate::outbox::{Done, Outbox};
use crate::replica::ShardReplica;
use kvorum_sync::{Holders, Moment, OpId, Token};

/// A caller that waits until the replicas specified by `wanted` have acknowledged that they durably store the
/// log item `op`.
#[derive(Debug, Clone, Copy)]
pub(super) struct AckWatcher {
    token: Token,
    op: OpId,
    wanted: Holders,
    until: Moment,
}

impl AckWatcher {
    pub(super) fn token(&self) -> Token {
        self.token
    }
}

impl ShardReplica {
    /// Waits until the replicas in `wanted` store the item durably, or until the deadline `until`. `token`
    /// then completes with [`Done::Held`], which reports the replicas that store the item. It completes with
    /// [`Done::Again`] as soon as this replica is not the leader.
    pub fn watch(
        &mut self,
        now: Moment,
        token: Token,
        op: OpId,
        wanted: Holders,
        until: Moment,
        out: &mut Outbox,
    ) {
        self.watchers.push(AckWatcher { token, op, wanted, until });
        self.notify_watchers(now, out);
    }

    /// Completes the waits for acknowledgements whose item is stored by enough replicas, or whose deadline has
    /// passed. If this replica no longer leads, all of them end with `Done::Again`.
    pub(super) fn notify_watchers(&mut self, now: Moment, out: &mut Outbox) {
        if self.watchers.is_empty() {
            return;
        }

        let leads = self.leads();
        let replica = &self.replica;
        self.watchers.retain(|watcher| {
            let holders = if leads { replica.holders(watcher.op) } else { None };
            let Some(held) = holders else {
                out.done.push((watcher.token, Done::Again));
                return false;
            };

            let wanted = watcher.wanted;
            let is_enough = held.others >= wanted.others && (held.leader || !wanted.leader);
            let keeps_waiting = !is_enough && now < watcher.until;
            if !keeps_waiting {
                out.done.push((watcher.token, Done::Held(held)));
            }
            keeps_waiting
        });
    }
}
