//! Decides which neighbouring groups of a namespace with `groups auto` are merged.

use super::limits::{CROSSING_HIGH, GROUP_BYTES_MAX, IDLE, OVERLOADED, RATE_MIN};
use super::loads::Usage;
use super::pass::{Group, Pass, gib, percent};
use super::streaks::Condition;
use crate::decisions::{Action, Reason, Step};
use kvorum_catalog::ShardRange;

impl Pass<'_> {
    /// Decides the merges among `groups`, which are all groups of one namespace.
    pub(super) fn merge_groups(&mut self, groups: &[Group<'_>]) {
        self.merge_inherited(groups);
        self.merge_crossed(groups);
        for (left, right) in groups.iter().zip(groups.iter().skip(1)) {
            self.merge_idle(left, right);
        }
    }

    /// Returns whether all members of the group `first` have space for `shards`, because they will store the merged
    /// group.
    pub(super) fn members_have_space(&self, first: &Group<'_>, shards: ShardRange) -> bool {
        first.row.members().as_slice().iter().all(|store| self.has_space(shards, *store))
    }

    /// Merges groups that an upgrade or a former setting has left behind. They undo no decision of the planner, so
    /// the merge need not wait. If one group would be overloaded or too large, the planner adopts the groups as its
    /// own choice instead.
    fn merge_inherited(&mut self, groups: &[Group<'_>]) {
        let [first, .., last] = groups else { return };
        let shards = first.shards.join(last.shards);
        let decisions = &self.map.decisions;

        let has_reported = |(store, _)| {
            let since = self.view.alive.get(&store);
            self.view.loads.contains_key(&store)
                && since.is_some_and(|since| self.view.now.saturating_sub(*since) >= self.limits.settled)
        };
        // Skip groups that the planner has chosen or is changing, and wait until the load of every node is known.
        if decisions.adopted.contains(&shards.first.namespace)
            || decisions.running.iter().any(|decision| decision.shards().overlaps(shards))
            || !self.map.eligible().all(has_reported)
        {
            return;
        }

        let usage = self.usages.sum(shards);
        if usage.load.max(usage.latch) > OVERLOADED || usage.bytes > GROUP_BYTES_MAX {
            self.steps.push(Step::Adopt(shards.first.namespace));
        } else if self.members_have_space(first, shards) {
            self.begin_decision(shards, Action::Merge, Reason::Idle, describe_idle(usage));
        }
    }

    /// Merges each run of groups whose boundaries many commands cross, in one step.
    fn merge_crossed(&mut self, groups: &[Group<'_>]) {
        let is_due = |left: &Group<'_>, right: &Group<'_>| {
            let condition = Condition::Merge(right.shards.first, Reason::Crossing);
            right.usage.crossing >= RATE_MIN
                && crossing_share(left.usage, right.usage) > CROSSING_HIGH
                && self.streaks.confirm_lasted(condition, self.limits.crossed_for)
        };

        for run in groups.chunk_by(is_due).collect::<Vec<_>>() {
            let ([first, second, ..], Some(last)) = (run, run.last()) else { continue };
            let shards = first.shards.join(last.shards);
            if run.iter().all(|group| self.is_ready(group)) && self.members_have_space(first, shards) {
                let share = percent(crossing_share(first.usage, second.usage));
                let detail =
                    format!("{share} of the commands cross the boundary before shard {}", first.shards.end());
                self.begin_decision(shards, Action::Merge, Reason::Crossing, detail);
            }
        }
    }

    /// Merges two neighbouring groups that have long been idle and small even when taken together, if the leader
    /// and the members of `left` can take on `right`.
    fn merge_idle(&mut self, left: &Group<'_>, right: &Group<'_>) {
        let usage = left.usage.join(right.usage);
        let shards = left.shards.join(right.shards);
        if usage.load.max(usage.latch) < IDLE
            && usage.bytes < GROUP_BYTES_MAX / 2
            && self
                .streaks
                .confirm_lasted(Condition::Merge(right.shards.first, Reason::Idle), self.limits.rest)
            && self.is_ready(left)
            && self.is_ready(right)
            && self.headroom.accepts(right.shards.first, left.leader)
            && self.members_have_space(left, shards)
        {
            self.begin_decision(shards, Action::Merge, Reason::Idle, describe_idle(usage));
        }
    }
}

/// Returns the share of the commands of two neighbouring groups that cross the boundary between them.
pub(super) fn crossing_share(left: Usage, right: Usage) -> f64 {
    (right.crossing / (left.rate + right.rate).max(1.0)).min(1.0)
}

fn describe_idle(usage: Usage) -> String {
    format!("together the groups need {} of a node's time and hold {}", percent(usage.load), gib(usage.bytes))
}
