//! Waits for the locks of transactions across groups, on behalf of a command or of another such transaction.

use super::leader_executor::{BatchContext, LeaderExecutor, NotExecuted};
use super::prefetched::Reservation;
use crate::route::wire::commit_messages::{CommitReply, LockRequest};
use crate::route::wire::forward_codec::{CommandOutcome, ForwardReply};
use crate::route::wire::hindrance::Hindrance;
use crate::runtime::now;
use kvorum_catalog::reach;
use kvorum_commit::Contact;
use kvorum_commit::{GrantId, Locks, Scope};
use kvorum_execute::long::LockTurn;
use kvorum_execute::namespaces::PendingReads;
use kvorum_replica::{Outbox, ShardReplica, Transactions};
use std::sync::Arc;
use std::time::Duration;

/// How long a request waits before its sender is asked to repeat it.
const WAIT_MICROS_MAX: u64 = 1_000_000;

/// The same for a request that delays others. Its repetition waits alone.
const SHARED_WAIT_MICROS_MAX: u64 = 10_000;

/// How often a waiting request checks for events that do not wake it, such as the end of a long command.
const CHECK_EVERY: Duration = Duration::from_millis(20);

impl LeaderExecutor<'_> {
    /// Runs `work` under the latch on the leader's locks and records, even if the leader accepts no commands.
    pub(crate) fn with_transactions<T>(
        &self,
        work: impl FnOnce(&mut Transactions) -> T,
    ) -> Result<T, NotExecuted> {
        let (_, first_shard) =
            self.node.inner.namespaces.first_of_group(self.shard).ok_or(NotExecuted::NotLeader(None))?;

        let mut writer = first_shard.latch();
        let replica =
            writer.replica.as_deref_mut().filter(|replica| replica.group().shards.contains(self.shard));
        let transactions =
            replica.and_then(ShardReplica::transactions_mut).ok_or(NotExecuted::NotLeader(None))?;
        Ok(work(transactions))
    }

    /// Releases a lock, unless an item was proposed under it.
    pub(super) fn release(&self, grant: GrantId) -> Result<(), NotExecuted> {
        self.with_transactions(|transactions| transactions.locks.release(grant))?;
        self.cluster.signals.unlocked.notify_waiters();
        Ok(())
    }

    /// Waits a limited time until `is_ready` accepts the lock table, and returns whether it has.
    async fn await_locks(&self, is_ready: impl FnMut(&mut Locks) -> bool) -> Result<bool, NotExecuted> {
        let micros_max = if self.delays_others { SHARED_WAIT_MICROS_MAX } else { WAIT_MICROS_MAX };
        self.await_locks_for(micros_max, is_ready).await
    }

    /// Waits until `is_ready` accepts the group's lock table, for at most `micros_max`, and returns whether it has.
    /// Fails if this node no longer leads the group.
    async fn await_locks_for(
        &self,
        micros_max: u64,
        mut is_ready: impl FnMut(&mut Locks) -> bool,
    ) -> Result<bool, NotExecuted> {
        reach!("call/waits-for-locks");
        // Half of the request's time is left for its commit.
        let until = now().after_micros(micros_max.min(self.until.micros_since(now()) / 2));
        loop {
            let unlocked = self.cluster.signals.unlocked.notified();
            let is_ready = self.with_transactions(|transactions| is_ready(&mut transactions.locks))?;
            if is_ready || now() >= until {
                return Ok(is_ready);
            }
            _ = tokio::time::timeout(CHECK_EVERY, unlocked).await;
        }
    }

    fn holders(&self, keys: &Scope) -> Result<Vec<GrantId>, NotExecuted> {
        self.with_transactions(|transactions| transactions.locks.holders(keys).collect())
    }

    /// Returns whether the locks on `keys` all belong to batches that are still being evaluated. Their coordinators
    /// are alive, so waiting longer is worthwhile.
    fn is_occupied(&self, keys: &Scope) -> bool {
        let are_running = |transactions: &mut Transactions| {
            let mut holders = transactions.locks.holders(keys).peekable();
            holders.peek().is_some() && holders.all(|id| transactions.locks.is_granted(id))
        };
        matches!(self.with_transactions(are_running), Ok(true))
    }

    fn reserve(&self, keys: &Scope) -> Result<Reservation, CommandOutcome> {
        let Ok(Some(id)) = self.with_transactions(|transactions| transactions.locks.reserve(keys.clone()))
        else {
            return Err(CommandOutcome::Again);
        };
        Ok(Reservation { cluster: Arc::clone(self.cluster), shard: self.shard, id })
    }

    /// Waits until the locks on `keys` that are held now have ended. For [`Contact::Written`], only those count under
    /// which a log item has been proposed. Keeps waiting while their batches are still being evaluated, unless that
    /// delays other connections. The error is the outcome with which the command is sent again.
    async fn await_holders(&self, keys: &Scope, contact: Contact) -> Result<(), CommandOutcome> {
        let awaited = |transactions: &mut Transactions| {
            let counts = |id: &GrantId| contact != Contact::Written || !transactions.locks.is_granted(*id);
            transactions.locks.holders(keys).filter(counts).collect::<Vec<_>>()
        };
        let holders = self.with_transactions(awaited).map_err(|_| CommandOutcome::Again)?;

        // A lock counts as granted only while its batch is being evaluated, and has proposed no log item.
        let are_running = |transactions: &mut Transactions| {
            transactions
                .locks
                .ids()
                .filter(|id| holders.contains(id))
                .all(|id| transactions.locks.is_granted(id))
        };
        loop {
            let have_ended =
                self.await_locks(|locks| !locks.holders(keys).any(|id| holders.contains(&id))).await;
            if matches!(have_ended, Ok(true)) {
                return Ok(());
            }

            let may_wait_longer =
                !self.delays_others && matches!(self.with_transactions(are_running), Ok(true));
            if !may_wait_longer {
                return Err(CommandOutcome::Again);
            }
            if !self.may_take_long() {
                return Err(CommandOutcome::NeedsTime);
            }
        }
    }

    /// Waits until none of `keys` is locked. They stay free while the result exists.
    pub(super) async fn await_unlock(&self, keys: &Scope) -> Result<Reservation, CommandOutcome> {
        let reservation = self.reserve(keys)?;
        self.await_holders(keys, Contact::Locked).await?;
        Ok(reservation)
    }

    /// Like [`LeaderExecutor::await_unlock`] for a read of all keys, which must not make other transactions wait for a
    /// slow one. It reserves the keys only briefly, because overlapping short transactions would otherwise starve it.
    /// Locks that are weaker than `contact` may remain. Tries three times, each with a longer reservation, and then
    /// asks for a retry. The returned reservation keeps new locks away until it is dropped.
    pub(super) async fn await_gap(&self, contact: Contact) -> Result<Reservation, CommandOutcome> {
        for micros_max in [SHARED_WAIT_MICROS_MAX, WAIT_MICROS_MAX / 10, WAIT_MICROS_MAX] {
            self.await_holders(&Scope::All, contact).await?;
            let reservation = self.reserve(&Scope::All)?;
            let is_free = self.await_locks_for(micros_max, |locks| locks.contact(None) < contact).await;
            if matches!(is_free, Ok(true)) {
                return Ok(reservation);
            }
        }
        Err(CommandOutcome::Again)
    }

    /// Runs `work` on the leader's replica under its latch, like [`LeaderExecutor::at_leader`], but first waits until no
    /// transaction across groups has locked any of `keys`. The error is the reply for the gateway node.
    pub(super) async fn when_unlocked<T>(
        &self,
        keys: Scope,
        work: impl FnOnce(
            &mut ShardReplica,
            &mut PendingReads,
            BatchContext<'_>,
            &mut Outbox,
        ) -> Result<T, NotExecuted>,
    ) -> Result<T, ForwardReply> {
        let is_locked = |transactions: &Transactions| transactions.locks.holders(&keys).next().is_some();
        let _reservation = match self.with_transactions(|transactions| is_locked(transactions)) {
            Ok(true) => {
                Some(self.await_unlock(&keys).await.map_err(|outcome| ForwardReply::one(0, outcome))?)
            }
            _ => None,
        };

        let result = self.at_leader(|replica, pending_reads, batch_context, out| {
            // The latch was released after the first check, so a lock may have been granted since.
            if replica.transactions().is_some_and(is_locked) {
                return Err(NotExecuted::Retry(Hindrance::Locked));
            }
            work(replica, pending_reads, batch_context, out)
        });
        result.map_err(|not_executed| not_executed.answer(1))
    }

    /// Waits a limited time for the long units before `turn`, and returns whether they have ended.
    pub(super) async fn await_turn(&self, turn: Option<&LockTurn>) -> Result<bool, NotExecuted> {
        match turn {
            Some(turn) => self.await_locks(|_| turn.has_come()).await,
            None => Ok(true),
        }
    }

    /// Locks keys of this group for a batch of transactions across groups, waiting a limited time if the request allows
    /// that. If the lock is not granted, the reply is `Occupied` where a long command or other running batches are in
    /// the way, and otherwise `No`.
    pub(super) async fn lock(&self, request: &LockRequest) -> Result<CommitReply, NotExecuted> {
        let LockRequest { shards, scope, may_wait, .. } = request;
        let holds = &self.node.inner.long_commands.holds;
        // There is a turn to wait for only if a long command needs one of the keys.
        let lock_turn = holds.queue_lock(*shards, scope);
        let is_first_in_line =
            lock_turn.is_none() || (*may_wait && self.await_turn(lock_turn.as_ref()).await?);
        if !is_first_in_line {
            return Ok(CommitReply::Occupied);
        }

        let (grant, is_granted) = self.at_leader_unthrottled(|replica, _, batch_context, _| {
            // The group was split or merged, or a backup is waiting for the open transactions to end. `NotLeader`
            // makes the coordinator try again.
            if replica.group().shards != *shards || self.cluster.is_draining_transactions() {
                return Err(NotExecuted::NotLeader(None));
            }
            // Tell the long commands that this transaction may see these keys expire.
            holds.expose(*shards, scope);

            let transactions =
                replica.transactions_mut().ok_or(NotExecuted::Retry(Hindrance::Unconfirmed))?;
            let locks = &mut transactions.locks;
            let grant = locks
                .request(scope.clone(), batch_context.now)
                .ok_or(NotExecuted::Retry(Hindrance::Overloaded))?;
            Ok((grant, locks.is_granted(grant)))
        })?;
        drop(lock_turn);

        let holders = if is_granted { Vec::new() } else { self.holders(scope)? };
        // Each check also renews the lease of the waiting request.
        let is_lost_or_granted = |locks: &mut Locks| !locks.renew(grant, now()) || locks.is_granted(grant);
        if is_granted || (*may_wait && self.await_locks(is_lost_or_granted).await?) {
            let granted = self.describe_grant(grant, &request.reads);
            if granted.is_err() {
                _ = self.release(grant);
            }
            return granted;
        }
        self.release(grant)?;

        // Locks that change hands show contention, which is no reason to give up as for an unavailable group.
        let have_holders_changed =
            || self.holders(scope).is_ok_and(|current| !current.iter().any(|id| holders.contains(id)));
        let is_contended = *may_wait && (self.is_occupied(scope) || have_holders_changed());
        Ok(if is_contended { CommitReply::Occupied } else { CommitReply::No })
    }
}
