//! Ties the locks and records of transactions across groups to the epoch that a replica leads.

use crate::history::RecoveredHistory;
use crate::outbox::Outbox;
use crate::replica::ShardReplica;
use bytes::Bytes;
use kvorum_catalog::ShardId;
use kvorum_catalog::keys::KeyKind;
use kvorum_commit::{Participant, Rules};
use kvorum_sync::{Epoch, Moment};
use std::collections::BTreeMap;

/// A leader's locks, and its records in their stored form.
pub type Transactions = Participant<ShardId, Bytes>;

impl ShardReplica {
    /// Returns the leader's locks and records. Returns `None` if this replica does not lead, or if its records
    /// have not been passed to [`ShardReplica::recover`] yet. It must then serve nothing.
    pub fn transactions(&self) -> Option<&Transactions> {
        if self.leads() { self.transactions.as_deref() } else { None }
    }

    /// Like [`ShardReplica::transactions`], but for changing them.
    pub fn transactions_mut(&mut self) -> Option<&mut Transactions> {
        if self.leads() { self.transactions.as_deref_mut() } else { None }
    }

    /// Supplies the state that a new leader has read from its trees. It is ignored if the epoch has changed since.
    pub fn recover(&mut self, found: Transactions, history: RecoveredHistory, out: &mut Outbox) {
        if self.transactions.is_none()
            && self.next_op().is_some_and(|next| next.epoch() == found.locks.epoch())
        {
            self.transactions = Some(Box::new(found));
            out.capacity = true;
            self.recover_history(history);
        }
    }

    /// Returns whether this replica leads, and its trees lack no write of a committed transaction.
    pub fn has_resolved_all(&self) -> bool {
        self.transactions().is_some_and(|transactions| transactions.prepared().is_empty())
    }

    /// Starts a leader without locks if its trees cannot contain a record or a history. Otherwise they must be read first.
    pub(super) fn reset_transactions(&mut self, epoch: Epoch, now: Moment) {
        let has_nothing_to_read = self.history.is_some()
            && self.trees.as_slice().iter().all(|tree| tree.entries_with(KeyKind::Transaction as u8) == 0);

        self.transactions = if has_nothing_to_read {
            Some(Box::new(Participant::recover(epoch, Rules::default(), BTreeMap::new(), Vec::new(), now)))
        } else {
            None
        };
    }

    /// Releases the locks whose last item has been committed.
    ///
    /// Sets `out.unlocked` if the number of locks has fallen. Does nothing unless this replica leads.
    pub(super) fn settle_transactions(&mut self, out: &mut Outbox) {
        if self.leads()
            && let Some(transactions) = self.transactions.as_deref_mut()
            && !transactions.locks.is_empty()
        {
            let locks_before = transactions.locks.len();
            transactions.settle(|op| self.replica.is_committed(op));
            out.unlocked |= transactions.locks.len() < locks_before;
        }
    }
}
