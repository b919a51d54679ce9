//! The state of a group's leader. `S` identifies a shard, and `R` is the content of a stored record.
//!
//! The caller asks whether a step is allowed, proposes its log item, and reports that, all under one latch.

use crate::decisions::{BatchId, DECISION_KEPT_MICROS, Decision, Outcome};
use crate::locks::{GrantId, Locks};
use crate::rules::{Rule, Rules};
use crate::scope::Scope;
use kvorum_sync::{Epoch, Moment, OpId};
use std::collections::{BTreeMap, BTreeSet};

/// How long a prepared group waits for the coordinator before it asks the home.
const ASK_AFTER_MICROS: u64 = 200_000;
/// The number of decision records at which a group refuses further decisions.
const DECISIONS_MAX: usize = 4_096;

/// The part of a prepared batch that concerns one shard.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PrepareRecord<S, R> {
    /// The shard that stores the record.
    pub shard: S,
    /// The number under which the record is stored in its shard.
    pub slot: u16,
    /// The keys that the batch has read or written.
    pub used: Scope,
    /// The keys that the batch has written.
    pub written: Scope,
    /// The record, which includes the writes.
    pub content: R,
}

/// A batch that a group has prepared.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Prepared<S, R> {
    /// One record for each of the group's shards that the batch has used.
    pub records: Vec<PrepareRecord<S, R>>,
    /// When this leader proposed or found the records.
    pub since: Moment,
    lock: GrantId,
    /// The item that deletes the records, once it has been proposed.
    resolving: Option<OpId>,
}

/// What a leader must do when it learns the outcome of a batch.
#[derive(Debug, PartialEq, Eq)]
pub enum Resolution<'p, S, R> {
    /// Nothing, because the group has no records of the batch.
    Done,
    /// Nothing, but it must not report the batch as resolved.
    Later,
    /// Propose an item that deletes these records and, if the batch is committed, stores their writes.
    Propose(&'p [PrepareRecord<S, R>]),
}

/// The locks and records of one group, as its leader of one epoch knows them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Participant<S, R> {
    /// The group's lock table.
    pub locks: Locks,
    rules: Rules,
    prepared: BTreeMap<BatchId<S>, Prepared<S, R>>,
    prepares: u64,
    decisions: Vec<Decision<S, R>>,
    /// The slots of the decision records that are still stored but no longer needed.
    forgotten: BTreeSet<(S, u16)>,
}

impl<S: Copy + Ord, R> Participant<S, R> {
    /// Returns the state of a new leader whose shards store these records. It locks the keys of the prepared batches
    /// again. All `rules` hold, except in tests that switch one off.
    pub fn recover(
        epoch: Epoch,
        rules: Rules,
        prepared: BTreeMap<BatchId<S>, Vec<PrepareRecord<S, R>>>,
        decisions: Vec<Decision<S, R>>,
        now: Moment,
    ) -> Self {
        let locks = Locks::new(epoch, rules);
        let forgotten = BTreeSet::new();
        let mut participant =
            Participant { locks, rules, prepared: BTreeMap::new(), prepares: 0, decisions, forgotten };

        for (batch, records) in prepared {
            let lock = participant.locks.next_id();
            participant.prepare(lock, batch, records, now);
            if !rules.holds(Rule::RecoverLocks) {
                participant.locks.remove(lock);
            }
        }
        participant
    }

    /// Returns whether a prepare may be proposed under this lock.
    pub fn may_prepare(&self, lock: GrantId) -> bool {
        self.locks.is_granted(lock) || !self.rules.holds(Rule::PrepareUnderLock)
    }

    /// Returns the slot for the next prepare record of a shard.
    pub fn prepare_slot(&self, shard: S) -> u16 {
        let records = self.prepared.values().flat_map(|prepared| &prepared.records);
        lowest_free(records.filter(|record| record.shard == shard).map(|record| record.slot))
    }

    /// Records that a log item with these prepare records was proposed under `lock`. The lock then covers only the keys
    /// that the batch has used, and stays until the batch is resolved.
    pub fn prepare(
        &mut self,
        lock: GrantId,
        batch: BatchId<S>,
        records: Vec<PrepareRecord<S, R>>,
        now: Moment,
    ) {
        let mut used = Scope::default();
        let mut written = Scope::default();
        for record in &records {
            used.extend(&record.used);
            written.extend(&record.written);
        }

        self.locks.set_logged(lock, used, written, now);
        self.prepared.insert(batch, Prepared { records, since: now, lock, resolving: None });
        self.prepares += 1;
    }

    /// Returns the batches that have prepare records.
    pub fn prepared(&self) -> &BTreeMap<BatchId<S>, Prepared<S, R>> {
        &self.prepared
    }

    /// Returns the number of prepares so far, or `None` while one is unresolved. A read that ignores the locks is
    /// valid if this returns the same number before and after it.
    pub fn settled_prepares(&self) -> Option<u64> {
        self.prepared.is_empty().then_some(self.prepares)
    }

    /// Returns the slot for the decision record of a batch. Returns `None` if the decision must not be proposed, because
    /// the batch has lost its lock or the group has too many decision records. A slot is the number under which the
    /// record is stored in the batch's home shard.
    pub fn decision_slot(&self, batch: BatchId<S>) -> Option<u16> {
        let is_granted = self.locks.is_granted(batch.grant);
        if is_granted {
            assert!(self.decisions.iter().all(|other| other.batch != batch), "a batch is decided only once");
        }

        let is_locked = is_granted || !self.rules.holds(Rule::DecideUnderLock);
        let taken =
            self.decisions.iter().filter(|other| other.batch.home == batch.home).map(|other| other.slot);
        (is_locked && self.decisions.len() < DECISIONS_MAX).then(|| lowest_free(taken))
    }

    /// Records that a log item with a decision record and the home's writes was proposed. `used` has the keys that the
    /// batch has used in this group, which stay locked until the item is committed. Reads need not wait for them,
    /// because they depend on the item as usual. All `rules` hold, except in tests that switch one off.
    pub fn decide(&mut self, decision: Decision<S, R>, used: Scope) {
        let BatchId { home, grant } = decision.batch;
        self.locks.set_logged(grant, used, Scope::default(), decision.since);
        if !self.rules.holds(Rule::LockUntilCommitted) {
            self.locks.remove(grant);
        }

        // The new record overwrites a forgotten one in the same slot, so that slot must no longer be deleted.
        self.forgotten.remove(&(home, decision.slot));
        self.decisions.push(decision);
    }

    /// Returns the decision records that are still needed.
    pub fn decisions(&self) -> &[Decision<S, R>] {
        &self.decisions
    }

    /// Returns the outcome of a batch whose home shard is in this group. A batch without a decision record counts as
    /// aborted, unless it still holds its lock or was locked in a later epoch than this leader's. In those cases, and
    /// while the record is not committed, the outcome is `Unknown`.
    pub fn outcome(&self, batch: BatchId<S>) -> Outcome {
        match self.decisions.iter().find(|decision| decision.batch == batch) {
            Some(found) if found.pending.is_some() && self.rules.holds(Rule::CommittedDecision) => {
                Outcome::Unknown
            }
            Some(_) => Outcome::Committed,
            None if self.is_deposed_by(batch.grant.epoch()) => Outcome::Unknown,
            None if self.locks.is_granted(batch.grant) && self.rules.holds(Rule::FinalAbort) => {
                Outcome::Unknown
            }
            None => Outcome::Aborted,
        }
    }

    /// Returns what to do about a batch whose outcome is known. `locked_in` is the epoch of its lock in this group.
    /// The answer is `Later` if that epoch shows that this leader has been deposed, or while the item that resolves the
    /// batch is not committed.
    pub fn resolution(&self, batch: BatchId<S>, locked_in: Epoch) -> Resolution<'_, S, R> {
        match self.prepared.get(&batch) {
            _ if self.is_deposed_by(locked_in) => Resolution::Later,
            Some(prepared) if prepared.resolving.is_some() => Resolution::Later,
            Some(prepared) => Resolution::Propose(&prepared.records),
            None => Resolution::Done,
        }
    }

    /// Reports that the item `op`, which resolves a batch, was proposed.
    pub fn resolve(&mut self, batch: BatchId<S>, op: OpId) {
        let Some(prepared) = self.prepared.get_mut(&batch) else { return };
        prepared.resolving = Some(op);
        if !self.rules.holds(Rule::LockUntilCommitted) {
            self.locks.remove(prepared.lock);
        }
    }

    /// Reports that every group has resolved a committed batch. Its decision record may now be overwritten.
    pub fn forget(&mut self, batch: BatchId<S>) {
        let removed = self.decisions.extract_if(.., |other| other.batch == batch && other.pending.is_none());
        self.forgotten.extend(removed.map(|decision| (batch.home, decision.slot)));
    }

    /// Returns the shards and slots of the forgotten decision records that are still stored.
    pub fn forgotten(&self) -> &BTreeSet<(S, u16)> {
        &self.forgotten
    }

    /// Reports that an item which deletes all forgotten decision records was proposed.
    pub fn delete_forgotten(&mut self) {
        self.forgotten.clear();
    }

    /// Releases the locks whose last item is committed. That item stores a decision, or resolves a prepared batch,
    /// whose state is then removed.
    pub fn settle(&mut self, is_committed: impl Fn(OpId) -> bool) {
        for decision in &mut self.decisions {
            if decision.pending.take_if(|op| is_committed(*op)).is_some() {
                self.locks.remove(decision.batch.grant);
            }
        }

        let resolved =
            self.prepared.extract_if(.., |_, prepared| prepared.resolving.is_some_and(&is_committed));
        for (_, prepared) in resolved {
            self.locks.remove(prepared.lock);
        }
    }

    /// Returns the prepared batches for whose outcome the caller must ask the home.
    pub fn unresolved(&self, now: Moment) -> impl Iterator<Item = (BatchId<S>, &Prepared<S, R>)> {
        self.prepared.iter().map(|(batch, prepared)| (*batch, prepared)).filter(move |(_, prepared)| {
            let is_late = now.micros_since(prepared.since) >= ASK_AFTER_MICROS;
            is_late && prepared.resolving.is_none() && self.rules.holds(Rule::AskWhenUnresolved)
        })
    }

    /// Returns the decisions that their coordinators have abandoned. The caller must resolve each in all of its
    /// groups, and then forget it.
    pub fn abandoned(&self, now: Moment) -> impl Iterator<Item = &Decision<S, R>> {
        let committed = self.decisions.iter().filter(|decision| decision.pending.is_none());
        committed.filter(move |decision| now.micros_since(decision.since) >= DECISION_KEPT_MICROS)
    }

    /// Returns whether `epoch` shows that this leader has been deposed.
    fn is_deposed_by(&self, epoch: Epoch) -> bool {
        epoch > self.locks.epoch() && self.rules.holds(Rule::NoLaterEpoch)
    }
}

fn lowest_free(taken: impl Iterator<Item = u16>) -> u16 {
    let taken: BTreeSet<u16> = taken.collect();
    (0..u16::MAX).find(|slot| !taken.contains(slot)).unwrap_or(u16::MAX)
}
