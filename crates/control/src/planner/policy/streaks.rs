//! Measures for how long conditions have held without a break. A new planner starts from zero, so a change of
//! the control plane's leader can delay a decision but never hasten one.

use crate::decisions::{Hold, Reason};
use crate::map::ShardId;
use crate::obstacle::Obstacle;
use kvorum_sync::StoreId;
use std::collections::BTreeMap;

/// A condition that must last before the planner acts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Condition {
    Overloaded(StoreId),
    /// Few commands cross the boundary before this shard.
    Separable(ShardId),
    /// The group that begins at this shard should be split.
    Split(ShardId, Reason),
    /// The boundary before this shard should be removed.
    Merge(ShardId, Reason),
    /// Most commands of a group arrive at this node.
    Gateway(ShardId, StoreId),
    /// A hold is active, or released.
    Held(Hold, bool),
    /// The decision that begins at this shard is running, but copies no data.
    Waiting(ShardId),
    /// The groups of the trial that begins at this shard are healthy, and nothing changes them.
    Undisturbed(ShardId),
    /// A better placed node could lead the group.
    Misplaced(ShardId),
    /// The group is overloaded, and this keeps it together.
    Kept(ShardId, Obstacle),
}

/// The start time of each condition that holds.
#[derive(Debug, Default)]
pub(super) struct Streaks {
    now: u64,
    previous: BTreeMap<Condition, u64>,
    current: BTreeMap<Condition, u64>,
}

impl Streaks {
    /// Begins a new pass. A condition that is not confirmed in every pass starts again.
    pub(super) fn advance(&mut self, now: u64) {
        self.now = now;
        self.previous = std::mem::take(&mut self.current);
    }

    /// Confirms that `condition` holds, and returns whether it has done so for `micros`.
    pub(super) fn confirm_lasted(&mut self, condition: Condition, micros: u64) -> bool {
        let since = self.previous.get(&condition).copied().unwrap_or(self.now);
        self.current.insert(condition, since);
        self.now.saturating_sub(since) >= micros
    }
}
