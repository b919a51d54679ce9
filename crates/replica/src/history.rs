//! Adds change records to the items that a leader proposes, in a namespace with a history.

use crate::mutations::ReplicaRule;
use crate::propose::Draft;
use crate::replica::ShardReplica;
use kvorum_catalog::Result;
use kvorum_commit::GrantId;
use kvorum_engine::{Attributes, Snapshot, Tree};
use kvorum_history::{
    ItemChanges, Plan, Recorder, Retention, ShardHistory, Stamp, Window, WindowChange, may_have_history,
};
use kvorum_sync::{Epoch, OpId, ShortList};

/// What a new leader must read from its trees before it can record changes.
#[derive(Debug, Clone, Default)]
pub struct RecoveredHistory {
    windows: Vec<Option<Window>>,
    /// The lowest stamp of the transactions across groups that are prepared in the group.
    pub lowest_prepared: Option<Stamp>,
}

impl RecoveredHistory {
    /// Reads the windows of a group's trees. Blocks.
    ///
    /// # Errors
    /// A tree could not be read.
    pub fn read(trees: &[Tree], snapshot: &Snapshot) -> Result<RecoveredHistory> {
        let windows =
            trees.iter().map(|tree| ShardHistory::recover(tree, snapshot)).collect::<Result<_>>()?;
        Ok(RecoveredHistory { windows, lowest_prepared: None })
    }
}

impl ShardReplica {
    /// Returns the state of the history on a leader, once it has been recovered.
    pub fn history(&self) -> Option<&Recorder> {
        if self.leads() { self.history.as_ref() } else { None }
    }

    /// Returns whether this replica leads and records changes.
    pub fn has_history(&self) -> bool {
        self.history().is_some_and(Recorder::is_on)
    }

    /// Returns the highest stamp that is closed once the pending items are committed.
    pub fn closed_stamp(&mut self) -> Option<Stamp> {
        self.forget_ended_locks();
        self.history().map(Recorder::closed)
    }

    /// Reports that the items are committed for which [`ShardReplica::closed_stamp`] has returned `closed` in `epoch`.
    pub fn confirm_closed(&mut self, epoch: Epoch, closed: Stamp) {
        let leads_epoch = self.next_op().is_some_and(|next| next.epoch() == epoch);
        if leads_epoch && let Some(history) = &mut self.history {
            history.confirm(closed);
        }
    }

    /// Returns a stamp that the transaction with the granted `lock` must exceed. Higher stamps stay open until the
    /// lock ends.
    pub fn stamp_for_lock(&mut self, lock: GrantId, now_ms: u64) -> Stamp {
        self.forget_ended_locks();
        match &mut self.history {
            Some(history) => history.grant(lock.version(), now_ms),
            None => Stamp::default(),
        }
    }

    /// Reports that the transaction with the granted `lock` will exceed `stamp`.
    pub fn raise_stamp_of_lock(&mut self, lock: GrantId, stamp: Stamp) {
        if let Some(history) = &mut self.history {
            history.raise(lock.version(), stamp);
        }
    }

    /// Sets the limits for compaction that the history needed at an applied index. Until the first call, a replica
    /// whose trees may have a history drops no versions.
    pub fn retain_history(&mut self, retention: Retention) {
        self.floors.retention = retention;
    }

    /// Returns the limits for compaction that the history sets. Trees without a history have none.
    pub(super) fn retention(&self) -> Retention {
        if !self.trees.as_slice().iter().any(may_have_history) {
            return Retention::UNLIMITED;
        }

        let retention = self.floors.retention;
        // A rule holds unless a test has disabled it.
        if self.config.holds(ReplicaRule::ExpiryLagsHistory) {
            retention
        } else {
            Retention { time_ms: u64::MAX, ..retention }
        }
    }

    /// Starts a leader whose trees cannot have a history. Otherwise they must be read first.
    pub(super) fn reset_history(&mut self) {
        let trees = self.trees.as_slice();
        let must_be_read = trees.iter().any(may_have_history);
        self.history = if must_be_read { None } else { Some(Recorder::new(vec![None; trees.len()], 0)) };
    }

    /// Starts a new leader's recording of changes from what was read from the trees. The leader's locks must have been
    /// recovered, because they keep the stamps open at which prepared transactions may still commit.
    pub(super) fn recover_history(&mut self, found: RecoveredHistory) {
        let time_ms =
            if self.config.holds(ReplicaRule::StampsFollowItems) { self.replica.shard_time() } else { 0 };
        self.history = Some(Recorder::new(found.windows, time_ms));

        if let Some(stamp) = found.lowest_prepared {
            self.hold_stamps_for_locks(stamp.previous());
        }
    }

    /// Adds the history's entries, such as change records, to the writes of `draft`, which will become the item
    /// `op`. Returns the plan that [`ShardReplica::apply_history_plan`] needs once the item has been accepted, or
    /// `None` if no history is kept or being changed.
    ///
    /// Also sets the draft's time to that of the plan. Even if it returns `None`, it makes the draft depend on an
    /// uncommitted item that changes the windows (the extent of the history that the shards keep).
    pub(super) fn add_history_records(&mut self, draft: &mut Draft, op: OpId) -> Option<Plan> {
        let history = self.history.as_ref()?;

        // If the change of the windows were cancelled, this item would have the wrong records, or none.
        if let Some(windows_op) = history.windows_op().map(OpId::from_version)
            && !self.is_committed(windows_op)
            && !draft.reads.as_slice().contains(&windows_op)
        {
            draft.reads = ShortList::of(&[draft.reads.as_slice(), &[windows_op]].concat());
        }
        if !history.is_on() && draft.window.is_none() {
            return None;
        }

        self.forget_ended_locks();
        let history = self.history.as_ref()?;
        let item =
            ItemChanges { shards: draft.writes.changed_keys(), stamp: draft.stamp, window: draft.window };
        let time_ms_max = draft.wall_ms.saturating_add(self.config.core.time_lead_ms);
        let plan = history.plan(&item, op.version(), self.replica.time_at(draft.wall_ms), time_ms_max);

        history.write(&item, &plan, |shard, key, entry| match entry {
            Some((value, attributes)) => draft.writes.in_shard(shard).put(key, value, attributes),
            None => draft.writes.in_shard(shard).delete(key, Attributes::default()),
        });
        draft.wall_ms = plan.time_ms;
        Some(plan)
    }

    /// Updates the history after the item that [`ShardReplica::add_history_records`] planned has been accepted.
    pub(super) fn apply_history_plan(&mut self, plan: Plan, window: Option<WindowChange>) {
        if let Some(history) = &mut self.history {
            history.proposed(plan);
        }
        if window == Some(WindowChange::Start) {
            // The stamps of transactions that took their locks before are unknown.
            self.hold_stamps_for_locks(Stamp::default());
        }
    }

    fn hold_stamps_for_locks(&mut self, stamp: Stamp) {
        if let Some(history) = &mut self.history
            && let Some(transactions) = &self.transactions
        {
            for lock in transactions.locks.ids() {
                history.hold(lock.version(), stamp);
            }
        }
    }

    fn forget_ended_locks(&mut self) {
        if let Some(history) = &mut self.history
            && let Some(transactions) = &self.transactions
        {
            history.retain_locks(|held| transactions.locks.ids().any(|lock| lock.version() == held));
        }
    }
}
