//! Tracks the items proposed and the reads submitted under a group's latch until their outcome is known.

use super::leader_executor::{BatchContext, LeaderExecutor};
use crate::route::gateway::retry::TIMEOUT_MS;
use crate::route::wire::forward_codec::CommandOutcome;
use crate::runtime::{Completion, now};
use kvorum_catalog::{SpareBatch, has_test_mutation};
use kvorum_engine::Durability;
use kvorum_execute::leader::{
    self, BlindWrites, Command, Evaluated, Item, Ops, RankChanges, ReadDependencies,
};
use kvorum_execute::namespaces::PendingReads;
use kvorum_replica::{Done, Draft, Outbox, ShardReplica};
use kvorum_sync::{Moment, OpId, ShortList};
use std::time::Duration;

/// The proposed log entries and the reads of one batch, whose outcome is not known yet.
pub(crate) struct InFlight {
    wait: Completion<Done>,
    /// The number of log entries in the batch, including those that could not be proposed.
    items: usize,
    /// `None` if the replies need not wait for their reads to be confirmed. Otherwise, whether there was
    /// capacity to request that confirmation.
    reads: Option<bool>,
    /// The op ids (log positions) of the entries that the replica accepted.
    ops: Ops,
    /// The log entry in which a retried request with an idempotency key was already executed.
    met: Option<OpId>,
    /// Whether the replica accepted all proposed log entries.
    pub(crate) all_accepted: bool,
}

/// The outcomes of a batch's proposed log entries and of its reads.
pub(crate) struct ItemOutcomes {
    items: Vec<ItemOutcome>,
    reads: ItemOutcome,
    /// The number of proposed log entries that the replica has accepted.
    accepted: usize,
    /// The highest committed log entry that a client wrote, or zero.
    pub(crate) last_committed: OpId,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ItemOutcome {
    Confirmed,
    Again,
    Unknown,
}

impl InFlight {
    /// Returns the number of log entries in the batch, including those that could not be proposed.
    pub(crate) fn items(&self) -> usize {
        self.items
    }

    /// Returns the op id (log position) of the last entry that the replica accepted.
    pub(crate) fn last(&self) -> Option<OpId> {
        self.ops.last().copied()
    }
}

impl LeaderExecutor<'_> {
    /// Proposes `items` to the group's log, writes them to the store in one batch, and requests the confirmation of
    /// what the commands have read. Stops at the first item that the replica refuses. `after` is the connection's
    /// preceding item. The caller holds the latch, and passes the result to `settle` after releasing it.
    #[expect(clippy::too_many_arguments, reason = "the state under the latch is borrowed separately")]
    pub(crate) fn submit(
        &self,
        replica: &mut ShardReplica,
        pending_reads: &mut PendingReads,
        mut items: Vec<Item<'_>>,
        dependencies: ReadDependencies,
        after: Option<OpId>,
        batch_context: BatchContext<'_>,
        out: &mut Outbox,
    ) -> InFlight {
        // The evaluation may have taken seconds, if it ran a long script.
        let now = batch_context.now.max(crate::runtime::now());
        let mut wait = self.cluster.completions.begin();
        let item_count = items.len();

        if dependencies.on_time && items.is_empty() {
            // Propose an empty log entry, which only records the current time.
            items.push(Item::default());
        }
        if let Some(first) = items.first_mut() {
            depend_on_reads(replica, first, &dependencies);
        }
        // An item that clears a shard must write its idempotency records again, and below its decision records.
        leader::keep_records(&self.node.inner, replica, &mut items);

        let wall_ms = self.node.inner.time.now();
        let mut batch = SpareBatch::take();
        let mut ops = Ops::new();
        let mut rank_changes = RankChanges::default();
        let ranks = &self.node.inner.ranks;
        let shards = replica.group().shards;
        for item in &mut items {
            let Some(token) = wait.token() else { break };

            let reads = chained_reads(item, ops.last().copied().or(after));

            item.keep_decisions(replica);
            let draft = Draft {
                token: Some(token),
                wall_ms: wall_ms.max(item.time_ms),
                writes: item.take_writes(self.namespace, shards),
                reads: ShortList::of(&reads),
                stamp: item.stamp,
                window: item.window,
            };

            match replica.propose(now, draft, &mut batch, out) {
                Ok(op) => {
                    ops.push(op);
                    item.note_ranks(&mut rank_changes, &self.node.inner, self.namespace, replica, op);
                }
                Err(why) => {
                    self.cluster.completions.complete(token, Done::Refused(why));
                    break;
                }
            }
            item.outdate_reads(pending_reads);
        }

        if !ops.is_empty() {
            // The cached ranks of sorted sets change only once the store has taken the batch.
            rank_changes.begin(ranks);
            // Admission was checked earlier: there is capacity, or the batch only deletes.
            match self.node.inner.store.write_reserved(&*batch, Durability::Synced) {
                Ok(commit) => {
                    replica.stored(commit.sequence(), out);
                    rank_changes.taken(ranks);
                    self.wake_feeds(replica);
                }
                Err(error) => replica.lost(error, out),
            }
        }

        let all_accepted = ops.len() == items.len();
        // `met` is the log item in which a retried request with an idempotency key was already executed.
        let met = dependencies.met;
        let last = ops.last().copied();
        // Read-only replies need not wait if a follower's confirmation of the epoch already covers what they
        // read.
        let is_ready = dependencies.wanted
            && items.is_empty()
            && met.is_none()
            && self
                .confirmation
                .is_some_and(|confirmation| replica.is_confirmed(confirmation, &dependencies.ops));
        let reads = if dependencies.wanted && !is_ready {
            Some(ask_for_reads(replica, &mut wait, dependencies, last, all_accepted, now, out))
        } else {
            None
        };

        InFlight { wait, items: item_count, reads, ops, met, all_accepted }
    }

    /// Like [`LeaderExecutor::submit`], for a request that writes nothing.
    pub(super) fn submit_reads(
        &self,
        replica: &mut ShardReplica,
        pending_reads: &mut PendingReads,
        dependencies: ReadDependencies,
        batch_context: BatchContext<'_>,
        out: &mut Outbox,
    ) -> InFlight {
        self.submit(replica, pending_reads, Vec::new(), dependencies, None, batch_context, out)
    }

    /// Wakes the consumers that wait for the next change in the history.
    fn wake_feeds(&self, replica: &ShardReplica) {
        if replica.has_history()
            && let Some(namespace) = self.node.inner.namespaces.get(self.namespace.id())
        {
            namespace.changed.notify_waiters();
        }
    }

    /// Builds the log item of `list` without the latch, if its commands are blind writes: they store strings without
    /// reading anything.
    pub(super) fn blind_writes<'l, 'r>(&self, list: &'l [Command<'r>]) -> Option<BlindWrites<'l, 'r>> {
        let mut blind = BlindWrites::of(list, &self.node.inner, self.node.inner.time.now())?;
        // Only a group that begins with shard 0 can have all shards, which the early encoding assumes.
        if self.shard.index == 0 {
            blind.encode_for_all_shards(self.namespace);
        }
        Some(blind)
    }

    /// Waits until the proposed log items of a batch are committed or cancelled and its reads are confirmed, and
    /// returns the outcome of each. The items' outcomes are unknown if that takes beyond the request's deadline or
    /// `TIMEOUT_MS`.
    pub(crate) async fn settle(&self, in_flight: InFlight) -> ItemOutcomes {
        let InFlight { wait, items, reads, ops, met, all_accepted } = in_flight;
        // `reads` is `None` if they need no confirmation, and otherwise says whether one could be requested.
        let unanswered_reads = if reads.is_some() { ItemOutcome::Again } else { ItemOutcome::Confirmed };
        let same_for_all_items = |outcome: ItemOutcome| ItemOutcomes {
            items: vec![outcome; items],
            reads: unanswered_reads,
            accepted: ops.len(),
            last_committed: OpId::ZERO,
        };
        if wait.is_empty() {
            // There is nothing to wait for: no log entry was accepted, or the reads are already confirmed.
            return same_for_all_items(ItemOutcome::Again);
        }

        let began_at = now();
        let timeout =
            Duration::from_micros(self.until.micros_since(began_at)).min(Duration::from_millis(TIMEOUT_MS));
        let settled = tokio::time::timeout(timeout, wait).await;
        if items > 0 {
            let elapsed = Duration::from_micros(now().micros_since(began_at));
            self.node.inner.timings.commits.note(elapsed, 1);
        }
        let Ok(answers) = settled else {
            return same_for_all_items(ItemOutcome::Unknown);
        };

        let mut outcomes: Vec<ItemOutcome> =
            answers.into_iter().map(|(_, done)| ItemOutcome::of(&done)).collect();
        // The confirmation of the reads was requested last.
        let answered_reads = if reads == Some(true) { outcomes.pop() } else { None };

        // A deposed leader drops its waiting reads, but the next epoch may keep its items. That epoch then began after
        // the reads, and has kept what they saw. Retrying them would fail, because later writes have overtaken them.
        let all_committed = all_accepted
            && !outcomes.is_empty()
            && outcomes.iter().all(|outcome| *outcome == ItemOutcome::Confirmed);
        let reads = if all_committed && !has_test_mutation!("read-dropped-by-epoch") {
            ItemOutcome::Confirmed
        } else {
            answered_reads.unwrap_or(unanswered_reads)
        };

        // Skip a log entry that only records the time, because no client wrote it.
        let of_clients = outcomes.iter().zip(&ops).take(items);
        let committed = of_clients.filter(|(outcome, _)| **outcome == ItemOutcome::Confirmed);
        let mut last_committed = committed.map(|(_, op)| *op).max();
        // `met` is the log item in which a retried request with an idempotency key was already executed.
        if reads == ItemOutcome::Confirmed {
            last_committed = last_committed.max(met);
        }
        let last_committed = last_committed.unwrap_or(OpId::ZERO);

        // Log entries that were never proposed are retried.
        outcomes.resize(items.max(outcomes.len()), ItemOutcome::Again);
        ItemOutcomes { items: outcomes, reads, accepted: ops.len(), last_committed }
    }
}

impl ItemOutcome {
    fn of(done: &Done) -> ItemOutcome {
        match done {
            Done::Committed | Done::ReadReady => ItemOutcome::Confirmed,
            Done::Unknown => ItemOutcome::Unknown,
            Done::Cancelled
            | Done::Again
            | Done::Refused(_)
            | Done::ReadHere { .. }
            | Done::Held(_)
            | Done::AtLeader(_) => ItemOutcome::Again,
        }
    }
}

impl ItemOutcomes {
    /// Returns the outcome of a command: that of its item, or that of the reads if it wrote nothing.
    pub(crate) fn of(&self, done: Evaluated) -> CommandOutcome {
        let outcome = match done.item {
            Some(item) => self.items.get(item).copied().unwrap_or(ItemOutcome::Again),
            None => self.reads,
        };

        match outcome {
            ItemOutcome::Confirmed => CommandOutcome::Reply(done.reply),
            ItemOutcome::Again => CommandOutcome::Again,
            ItemOutcome::Unknown => CommandOutcome::Unknown,
        }
    }

    /// Returns the outcomes of a round's commands, in order. The first write that the replica did not accept
    /// is executed again, and so are all later commands, because they may have read it.
    pub(crate) fn of_all(&self, round: Vec<Evaluated>) -> impl Iterator<Item = CommandOutcome> {
        let valid_count =
            round.iter().take_while(|done| done.item.is_none_or(|item| item < self.accepted)).count();
        round
            .into_iter()
            .enumerate()
            .map(move |(index, done)| if index < valid_count { self.of(done) } else { CommandOutcome::Again })
    }

    /// Returns the outcome of the first item.
    pub(crate) fn first(&self) -> ItemOutcome {
        self.items.first().copied().unwrap_or(ItemOutcome::Again)
    }

    pub(crate) fn are_reads_confirmed(&self) -> bool {
        self.reads == ItemOutcome::Confirmed
    }
}

/// Requests confirmation that the log items that a batch has read are committed, and returns whether there
/// was capacity for the request. `last` is the batch's last accepted item; it records the current time, so
/// replies that depend on an expiry wait for it too. `all_accepted` says whether all items were accepted; if not,
/// only the reads before the first refused item are confirmed.
fn ask_for_reads(
    replica: &mut ShardReplica,
    wait: &mut Completion<Done>,
    dependencies: ReadDependencies,
    last: Option<OpId>,
    all_accepted: bool,
    now: Moment,
    out: &mut Outbox,
) -> bool {
    let depends_on_time = dependencies.on_time;
    let mut ops = dependencies.ops;
    if depends_on_time {
        ops.extend(last.filter(|last| !ops.contains(last)));
    }

    let Some(token) = wait.token() else { return false };
    if all_accepted || last.is_some() {
        ops.retain(|op| all_accepted || Some(*op) <= last);
        // The batch's items are stored by now, so a panic must leave their outcome to their tokens.
        if replica.contain(out, |replica, out| replica.read(now, token, &ops, out)).is_err() {
            out.done.push((token, Done::Again));
        }
    } else {
        // Even the first item was refused, so the reads are retried too.
        out.done.push((token, Done::Again));
    }
    true
}

/// Makes the first item of a batch depend on the earlier log entries that the batch has read. The commit of the items
/// then confirms the reads too; see [`LeaderExecutor::settle`].
fn depend_on_reads(replica: &ShardReplica, first: &mut Item<'_>, dependencies: &ReadDependencies) {
    let earlier = dependencies.ops.iter().filter(|op| Some(**op) < replica.next_op());
    let missing: Ops = earlier.filter(|op| !first.reads.contains(op)).copied().collect();
    first.reads.extend(missing);
}

/// Returns the log entries on which an item depends, including the `previous` item. That chains the items, so that
/// cancelling one cancels those after it and they are re-executed in order.
fn chained_reads(item: &Item<'_>, previous: Option<OpId>) -> Ops {
    let mut reads = item.reads.clone();
    reads.extend(previous.filter(|op| !item.reads.contains(op)));
    reads
}
