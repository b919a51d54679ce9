//! The leader's write path: turns the writes of commands into items, in a batch that the commands share.

use crate::attachment::Attachment;
use crate::outbox::{NO_TOKEN, Outbox};
use crate::replica::ShardReplica;
use crate::write_set::WriteSet;
use kvorum_catalog::has_test_mutation;
use kvorum_engine::{Batch, Durability, Sequence};
use kvorum_history::{Stamp, WindowChange};
use kvorum_sync::{Input, Moment, OpId, Proposal, Refusal, RoleName, ShortList, Token};

/// The size up to which a write may be proposed although the window of uncommitted bytes is full.
const SMALL_WRITE_BYTES_MAX: usize = 4096;
/// Such writes may exceed the window by this part of it, until it has room again. Large writes then get their turn.
const RESERVE_PART: usize = 16;

/// A write that has not been proposed yet.
#[derive(Debug, Clone, Default)]
pub struct Draft {
    /// The token that identifies the caller that waits for this write to commit, if any.
    pub token: Option<Token>,
    /// The wall clock in Unix milliseconds.
    pub wall_ms: u64,
    /// The item's writes.
    pub writes: WriteSet,
    /// The op ids of the uncommitted log items whose writes this write has read, and on which it therefore
    /// depends.
    pub reads: ShortList<OpId>,
    /// The stamp of a transaction across groups, or the one up to which an item without keys closes the history.
    pub stamp: Option<Stamp>,
    /// A change of the history's extent. The item must have no other writes.
    pub window: Option<WindowChange>,
}

impl ShardReplica {
    /// Checks whether one more proposal of any size would be accepted now. Call this before evaluating a command.
    ///
    /// # Errors
    /// Returns the reason why the proposal would be refused. Nothing has been executed.
    pub fn capacity(&mut self) -> Result<(), Refusal> {
        self.capacity_for(|| usize::MAX)
    }

    /// Checks whether a proposal of `bytes` would be accepted now, like [`ShardReplica::capacity`]. While the limit on
    /// uncommitted bytes (the window) is reached, a small write may use a reserve, so that it does not wait behind large
    /// ones.
    ///
    /// # Errors
    /// As [`ShardReplica::capacity`].
    pub fn capacity_for(&mut self, bytes: impl FnOnce() -> usize) -> Result<(), Refusal> {
        if self.halted.is_some() {
            return Err(Refusal::NotLeader(None));
        }
        if self.pause.is_on() || self.seal.is_on {
            return Err(Refusal::Busy);
        }

        self.replica.capacity()?;
        // A new leader has not yet read the state of its history from the trees.
        if self.history.is_none() {
            return Err(Refusal::Busy);
        }

        if self.is_window_full() && !self.fits_reserve(bytes()) {
            // The replica then announces when the window has room again.
            self.wants_bytes = true;
            return Err(Refusal::Busy);
        }
        Ok(())
    }

    pub(super) fn is_window_full(&self) -> bool {
        self.recent.flight_bytes() >= self.config.window_bytes
    }

    fn fits_reserve(&self, bytes: usize) -> bool {
        let reserve_bytes = self.config.window_bytes / RESERVE_PART;
        bytes <= SMALL_WRITE_BYTES_MAX && self.used_reserve_bytes + bytes <= reserve_bytes
    }

    /// Proposes `draft` as an item, and adds its values and its log entry to `batch`.
    ///
    /// When the batch is complete, the caller must pass it to [`kvorum_engine::Store::write_reserved`] under
    /// the same latch, and then call [`ShardReplica::stored`] or [`ShardReplica::lost`] before doing anything
    /// else with the replica.
    ///
    /// # Errors
    /// Returns the reason why the proposal was refused. `batch` is then unchanged.
    pub fn propose(
        &mut self,
        now: Moment,
        mut draft: Draft,
        batch: &mut Batch,
        out: &mut Outbox,
    ) -> Result<OpId, Refusal> {
        let bytes = draft.writes.bytes();
        self.capacity_for(|| bytes)?;
        // While the limit on uncommitted bytes is reached, small writes draw on a reserve, which is reset afterwards.
        self.used_reserve_bytes = if self.is_window_full() { self.used_reserve_bytes + bytes } else { 0 };

        let op = self.replica.next_op().ok_or(Refusal::SerialsExhausted)?;
        let token = draft.token.unwrap_or(NO_TOKEN);
        let plan = self.add_history_records(&mut draft, op);
        let payload = draft.writes.finish();
        // The draft writes to a shard that is not in this group.
        if !payload.fits(self.group.shards.count) {
            return Err(Refusal::NotLeader(None));
        }

        let proposal = Proposal {
            token,
            time: draft.wall_ms,
            digest: payload.digest(op),
            keys: payload.keys().clone(),
            reads: draft.reads,
        };

        // The effects of the proposal add the item to `self.draft`, or set `self.refused`.
        self.draft = Some(std::mem::take(batch));
        self.proposing = Some(token);
        self.feed(now, Input::Propose(proposal), Attachment::WriteSet(payload), out);
        self.proposing = None;
        *batch = self.draft.take().expect("a proposal returns the batch that it has borrowed");
        if let Some(refusal) = self.refused.take() {
            return Err(refusal);
        }

        if let Some(plan) = plan {
            self.apply_history_plan(plan, draft.window);
        }
        Ok(op)
    }

    /// Proposes `draft`, and stores it in a batch of its own without asking the store for room.
    ///
    /// # Errors
    /// As [`ShardReplica::propose`].
    pub fn propose_and_store(
        &mut self,
        now: Moment,
        draft: Draft,
        out: &mut Outbox,
    ) -> Result<OpId, Refusal> {
        let mut batch = Batch::new();
        let op = self.propose(now, draft, &mut batch, out)?;

        match self.store.write_reserved(&batch, Durability::Synced) {
            Ok(commit) => self.stored(commit.sequence(), out),
            Err(error) => self.lost(error, out),
        }
        Ok(op)
    }

    /// Reports that the store accepted the batch of proposals at `sequence`.
    pub fn stored(&mut self, sequence: Sequence, out: &mut Outbox) {
        self.records.stored(sequence);
        self.last_write = sequence;
        out.must_be_durable(sequence);
    }

    /// Reports that the store rejected the batch of proposals. Their op ids are already used, so the replica
    /// halts as if it had crashed.
    pub fn lost(&mut self, error: kvorum_engine::Error, out: &mut Outbox) {
        self.halt(error, out);
    }

    /// Returns whether this replica is the leader.
    pub fn leads(&self) -> bool {
        self.halted.is_none() && self.replica.role() == RoleName::Leader
    }

    /// Returns the sequence of the last batch written for this group since the replica was opened.
    pub fn last_write(&self) -> Sequence {
        self.last_write
    }

    /// Returns the op id of the next proposal, or `None` if this replica is not the leader or the serials of
    /// the epoch have run out.
    pub fn next_op(&self) -> Option<OpId> {
        if self.halted.is_some() { None } else { self.replica.next_op() }
    }

    /// Returns the group's time when the wall clock reads `wall_ms`, in Unix milliseconds. This time decides
    /// expiry. It decreases only if a clock was wrong.
    pub fn time_ms(&self, wall_ms: u64) -> u64 {
        if has_test_mutation!("time-falls") {
            return wall_ms;
        }
        self.replica.time_at(wall_ms)
    }

    /// Returns the time of the newest item, up to which replicas can determine on their own what has expired.
    /// `now_ms` is the group's current time. An item with a later time comes from a wrong clock and proves
    /// nothing, so the result is then 0.
    pub fn item_time_ms(&self, now_ms: u64) -> u64 {
        let item_ms = self.replica.shard_time();
        if item_ms <= now_ms { item_ms } else { 0 }
    }

    /// Returns whether `version`, found in the tree, belongs to an uncommitted log item and may still be
    /// rolled back. A reply that observed such a version must wait for that item to commit.
    pub fn is_pending(&self, version: u64) -> bool {
        !self.replica.is_committed(OpId::from_version(version))
    }

    /// Returns the op id up to which the tree may lack tombstones, because they were purged before the last
    /// restart or by the replica from which the tree's files were copied.
    pub fn without_tombstones(&self) -> OpId {
        self.without_tombstones
    }

    /// Lowers [`ShardReplica::without_tombstones`] to `op`. The stored state of a new group claims that all
    /// earlier tombstones may be missing, but the caller may know better from the trees' previous owner.
    pub fn know_tombstones_after(&mut self, op: OpId) {
        self.without_tombstones = self.without_tombstones.min(op);
    }

    /// Returns the op id of the leader's newest clear (a deletion of a whole shard) that is not known to be
    /// committed. A read that misses a key because of this clear depends on it.
    pub fn pending_clear(&self) -> Option<OpId> {
        self.clears.last().copied()
    }
}
