//! Tracks the items proposed and the reads submitted under a shard's latch until their outcome is known.

use super::forward_codec::CommandOutcome;
use super::leader_executor::{BatchContext, LeaderExecutor};
use crate::execute::group::{Evaluated, Item, Ops, Rests};
use crate::execute::{IdempotencyRecord, add_effect, add_element};
use crate::fetching::Fetching;
use crate::ranks::RankChanges;
use crate::runtime::{Completion, now};
use kvorum_catalog::SpareBatch;
use kvorum_engine::{Attributes, Durability};
use kvorum_replica::{Done, Draft, Outbox, ShardReplica, WriteSet};
use kvorum_sync::{Moment, OpId, ShortList};
use std::time::Duration;

/// Items and reads in flight.
pub(super) struct InFlight {
    wait: Completion<Done>,
    /// The number of items, including those that could not be proposed.
    items: usize,
    /// Set if replies wait for their reads to be confirmed. Holds whether the confirmation was requested.
    reads: Option<bool>,
    /// The op ids of the accepted items.
    ops: Ops,
    /// The item that already executed a retried request.
    met: Option<OpId>,
    /// Whether all items were accepted.
    pub(super) whole: bool,
}

/// The outcomes of the items and reads that were in flight.
pub(super) struct ItemOutcomes {
    items: Vec<ItemOutcome>,
    reads: ItemOutcome,
    /// How many items the replica has accepted.
    accepted: usize,
    /// The highest committed item that a client wrote, or zero.
    pub(super) kept: OpId,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ItemOutcome {
    Kept,
    Again,
    Unknown,
}

impl InFlight {
    /// How many items were to be stored.
    pub(super) fn items(&self) -> usize {
        self.items
    }

    /// Returns the last accepted item.
    pub(super) fn last(&self) -> Option<OpId> {
        self.ops.last().copied()
    }
}

impl LeaderExecutor<'_> {
    /// Proposes items in one batch and requests the confirmation of reads. `after` is the connection's
    /// preceding item.
    #[expect(clippy::too_many_arguments, reason = "what is held under the latch comes apart")]
    pub(super) fn submit(
        &self,
        replica: &mut ShardReplica,
        fetching: &mut Fetching,
        mut items: Vec<Item<'_>>,
        rests: Rests,
        after: Option<OpId>,
        turn: BatchContext<'_>,
        out: &mut Outbox,
    ) -> InFlight {
        let now = turn.now;
        let mut wait = self.cluster.completions.begin();
        let asked = items.len();
        if rests.on_time && items.is_empty() {
            // An empty item that only carries the time.
            items.push(Item::default());
        }
        let wall_ms = self.node.inner.time.now();
        let (mut batch, mut ops, mut rank_changes) = (SpareBatch::take(), Ops::new(), RankChanges::default());
        let ranks = &self.node.inner.ranks;
        for item in &items {
            let Some(token) = wait.token() else { break };
            let mut reads = item.reads.clone();
            // Chain the items, so that cancelling one cancels those after it and they are re-executed in
            // order.
            reads.extend(ops.last().copied().or(after).filter(|before| !item.reads.contains(before)));
            let draft =
                Draft { token: Some(token), wall_ms, writes: writes(item), reads: ShortList::of(&reads) };
            match replica.propose(now, draft, &mut batch, out) {
                Ok(op) => {
                    ops.push(op);
                    let (written, elements) =
                        ((replica.tree(), op.version()), (self.shard.index, &item.elements));
                    item.effects.iter().for_each(|effect| rank_changes.add(ranks, written, effect, elements));
                }
                Err(why) => {
                    self.cluster.completions.complete(token, Done::Refused(why));
                    break;
                }
            }
            if item.clears {
                fetching.all_written();
            }
            item.effects.iter().for_each(|effect| fetching.written(effect.key()));
            if let Some(record) = &item.record {
                fetching.written(&record.key);
            }
        }
        if !ops.is_empty() {
            rank_changes.begin(ranks);
            // Admission was checked earlier: there is capacity, or the batch only deletes.
            match self.node.inner.store.write_reserved(&*batch, Durability::Synced) {
                Ok(commit) => {
                    rank_changes.taken(ranks);
                    replica.stored(commit.sequence(), out);
                }
                Err(error) => replica.lost(error, out),
            }
        }
        let (whole, met) = (ops.len() == items.len(), rests.met);
        let last = ops.last().copied();
        // Replies whose reads are confirmed wait for nothing.
        let is_ready = rests.wanted
            && items.is_empty()
            && met.is_none()
            && self.confirmation.is_some_and(|word| replica.is_confirmed(word, &rests.ops));
        let reads = (rests.wanted && !is_ready)
            .then(|| ask_for_reads(replica, &mut wait, rests, last, whole, (now, out)));
        InFlight { wait, items: asked, reads, ops, met, whole }
    }

    pub(super) fn nothing(&self) -> InFlight {
        let wait = self.cluster.completions.begin();
        InFlight { wait, items: 0, reads: None, ops: Ops::new(), met: None, whole: true }
    }

    /// Waits until the outcome is known, or no caller waits for it any more.
    pub(super) async fn settle(&self, in_flight: InFlight) -> ItemOutcomes {
        let InFlight { wait, items, reads, ops, met, .. } = in_flight;
        let none = if reads.is_some() { ItemOutcome::Again } else { ItemOutcome::Kept };
        let all = |fate: ItemOutcome| ItemOutcomes {
            items: vec![fate; items],
            reads: none,
            accepted: ops.len(),
            kept: OpId::ZERO,
        };
        if wait.is_empty() {
            // Nothing was accepted, or the reads are already confirmed.
            return all(ItemOutcome::Again);
        }
        let begun = now();
        let left = Duration::from_micros(self.until.micros_since(begun));
        let settled = tokio::time::timeout(left, wait).await;
        if items > 0 {
            let took = Duration::from_micros(now().micros_since(begun));
            self.node.inner.timings.commits.note(took, 1);
        }
        let Ok(answers) = settled else {
            return all(ItemOutcome::Unknown);
        };
        let mut fates: Vec<ItemOutcome> =
            answers.into_iter().map(|(_, done)| ItemOutcome::of(&done)).collect();
        let asked = if reads == Some(true) { fates.pop() } else { None };
        let reads = asked.unwrap_or(none);
        // Skip an item that only carries the time: no client wrote it.
        let kept = fates.iter().zip(&ops).take(items).filter(|(fate, _)| **fate == ItemOutcome::Kept);
        let kept = kept.map(|(_, op)| *op).max();
        let met = met.filter(|_| reads == ItemOutcome::Kept);
        // Items that were never proposed are retried.
        fates.resize(items.max(fates.len()), ItemOutcome::Again);
        ItemOutcomes { items: fates, reads, accepted: ops.len(), kept: kept.max(met).unwrap_or(OpId::ZERO) }
    }
}

impl ItemOutcome {
    fn of(done: &Done) -> ItemOutcome {
        match done {
            Done::Committed | Done::ReadReady => ItemOutcome::Kept,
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
    pub(super) fn of(&self, done: Evaluated) -> CommandOutcome {
        let fate = match done.item {
            Some(item) => self.items.get(item).copied().unwrap_or(ItemOutcome::Again),
            None => self.reads,
        };
        match fate {
            ItemOutcome::Kept => CommandOutcome::Reply(done.reply),
            ItemOutcome::Again => CommandOutcome::Again,
            ItemOutcome::Unknown => CommandOutcome::Unknown,
        }
    }

    /// The outcomes of a round's commands, in order. Those from the first write that was not
    /// accepted may have read it, so they are executed again.
    pub(super) fn of_all(&self, round: Vec<Evaluated>) -> impl Iterator<Item = CommandOutcome> {
        let valid = round.iter().take_while(|done| done.item.is_none_or(|item| item < self.accepted)).count();
        round
            .into_iter()
            .enumerate()
            .map(move |(at, done)| if at < valid { self.of(done) } else { CommandOutcome::Again })
    }

    pub(super) fn are_reads_kept(&self) -> bool {
        self.reads == ItemOutcome::Kept
    }
}

/// Requests confirmation that the items read are committed, and returns whether there was capacity for the
/// request. `last` is the last accepted item, which carries the time. `whole` says whether all items were
/// accepted; if not, only the reads before the first refused item are confirmed.
fn ask_for_reads(
    replica: &mut ShardReplica,
    wait: &mut Completion<Done>,
    rests: Rests,
    last: Option<OpId>,
    whole: bool,
    (now, out): (Moment, &mut Outbox),
) -> bool {
    let on_time = rests.on_time;
    let mut ops = rests.ops;
    if on_time {
        ops.extend(last.filter(|last| !ops.contains(last)));
    }
    let Some(token) = wait.token() else { return false };
    if whole || last.is_some() {
        ops.retain(|op| whole || Some(*op) <= last);
        replica.read(now, token, &ops, out);
    } else {
        out.done.push((token, Done::Again));
    }
    true
}

fn writes(item: &Item<'_>) -> WriteSet {
    let mut writes = WriteSet::with_capacity(item.effects.len() + item.elements.len(), item.bytes);
    if item.clears {
        writes.clear();
    }
    item.effects.iter().for_each(|effect| add_effect(&mut writes, effect));
    item.elements.iter().for_each(|change| add_element(&mut writes, change));
    if let Some(IdempotencyRecord { key, value, expires_at }) = &item.record {
        writes.put(key, value, Attributes { expires_at: Some(*expires_at), tag: 0 });
    }
    writes
}
