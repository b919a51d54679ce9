//! Decides where a group can be split, and splits groups that are too large or whose latch is overloaded.

use super::limits::{
    CROSSING_HIGH, CROSSING_LOW, GROUP_BYTES_MAX, GROUP_BYTES_MIN, OVERLOADED, RATE_MIN, SPLIT_OFF_MIN,
};
use super::loads::Usage;
use super::pass::{Group, Pass, gib, percent};
use super::streaks::Condition;
use crate::decisions::{Action, Hold, Reason};
use crate::map::ShardId;

/// A boundary inside a group, and the usage on each side of it.
#[derive(Clone, Copy)]
pub(super) struct Cut {
    at: ShardId,
    left: Usage,
    right: Usage,
}

impl Cut {
    /// Returns the commands per second that cross the boundary.
    pub(super) fn crossing(&self) -> f64 {
        self.right.crossing
    }

    /// Returns the measure of the smaller side.
    pub(super) fn smaller(&self, measure: fn(Usage) -> f64) -> f64 {
        measure(self.left).min(measure(self.right))
    }
}

/// Returns the cut that divides `measure` most evenly, and the measure of its smaller side.
pub(super) fn most_even(cuts: &[Cut], measure: fn(Usage) -> f64) -> Option<(Cut, f64)> {
    let with_smaller = cuts.iter().map(|cut| (*cut, cut.smaller(measure)));
    with_smaller.max_by(|(_, one), (_, other)| one.total_cmp(other))
}

impl Pass<'_> {
    /// Returns every boundary between two shards of the group, each with the usage on its two sides.
    pub(super) fn cuts(&self, group: &Group<'_>) -> Vec<Cut> {
        let total = group.usage;
        let mut cuts = Vec::new();
        let mut left = Usage::default();
        for (at, usage) in group.shards.iter().zip(self.usages.each(group.shards)) {
            let right = Usage {
                rate: total.rate - left.rate,
                // This is the rate across the boundary before the shard `at`, which begins the right side.
                crossing: usage.crossing,
                load: total.load - left.load,
                latch: total.latch - left.latch,
                bytes: total.bytes - left.bytes,
                ..Usage::default()
            };
            if at != group.shards.first {
                cuts.push(Cut { at, left, right });
            }
            left = left.join(*usage);
        }
        cuts
    }

    /// Returns the boundaries inside the group that few commands have crossed for a while. An unused group has
    /// none, because nothing shows which keys its clients combine. Neither has a group whose namespace has a fixed
    /// number of groups, or a hold on splits.
    pub(super) fn cheap_cuts(&mut self, group: &Group<'_>) -> Vec<Cut> {
        let first = group.shards.first;
        let usage = group.usage;
        if !group.is_automatic
            || usage.rate < RATE_MIN
            || self.headroom.is_held(Hold::Splits(first.namespace))
        {
            return Vec::new();
        }

        let neighbour = |index: u16| {
            let found = self.map.group_of(ShardId { index, ..first });
            found.map(|(shards, _)| self.usages.sum(shards)).unwrap_or_default()
        };
        let before = first.index.checked_sub(1).map(neighbour).unwrap_or_default();
        let after = neighbour(group.shards.end());

        let mut cuts = self.cuts(group);
        // Each part has fewer commands than the whole, so the share that crosses its outer boundary rises. It
        // must stay well below the share that causes a merge.
        cuts.retain(|cut| {
            cut.right.crossing < CROSSING_LOW * usage.rate
                && usage.crossing <= CROSSING_HIGH / 2.0 * (before.rate + cut.left.rate)
                && after.crossing <= CROSSING_HIGH / 2.0 * (after.rate + cut.right.rate)
                && self.streaks.confirm_lasted(Condition::Separable(cut.at), self.limits.overloaded_for)
        });
        cuts
    }

    /// Decides to split the group at `cut`, and returns whether the decision was made. A split for load goes on
    /// trial, so that it is undone if it does not help.
    pub(super) fn split(&mut self, group: &Group<'_>, cut: Cut, reason: Reason, cause: &str) -> bool {
        let share = percent((cut.right.crossing / group.usage.rate.max(1.0)).min(1.0));
        let detail =
            format!("{cause}, and {share} of the commands cross the boundary before shard {}", cut.at.index);

        // Another split would hide the effect of the one that is on trial.
        let must_wait = reason != Reason::Disk && self.map.decisions.is_on_trial(group.shards);
        let has_begun = !must_wait
            && self.is_ready(group)
            && self.begin_decision(group.shards, Action::Split(cut.at.index), reason, detail);
        if has_begun && reason == Reason::Load {
            self.begin_trial(group);
        }
        has_begun
    }

    fn is_split_due(&mut self, group: &Group<'_>, reason: Reason) -> bool {
        self.streaks.confirm_lasted(Condition::Split(group.shards.first, reason), self.limits.overloaded_for)
    }

    /// Splits a group whose commands have queued for its latch for a while, at the boundary that divides the latch time
    /// most evenly. That helps even if the leader stays the same.
    pub(super) fn split_for_latch(&mut self, group: &Group<'_>) {
        if group.usage.latch <= OVERLOADED {
            return;
        }

        // Call this before the split is due, because it also times how long each boundary has rarely been crossed.
        let best = most_even(&self.cheap_cuts(group), |usage| usage.latch);
        if self.is_split_due(group, Reason::Load)
            && let Some((cut, _)) = best.filter(|(_, smaller)| *smaller >= SPLIT_OFF_MIN)
        {
            let cause =
                format!("the group executes commands {} of the time", percent(group.usage.latch.min(1.0)));
            self.split(group, cut, Reason::Load, &cause);
        }
    }

    /// Splits a large group if there are other nodes to which the balancing of replicas can move a part.
    ///
    /// A group is split if it exceeds `GROUP_BYTES_MAX`, or from `GROUP_BYTES_MIN` on if a member has less
    /// than half of its size free and another node has room. Either condition must have lasted for a while.
    pub(super) fn split_for_size(&mut self, group: &Group<'_>) {
        let bytes = group.usage.bytes;
        let members = group.row.members();
        if bytes <= GROUP_BYTES_MIN || self.ready.nodes.iter().all(|store| members.contains(*store)) {
            return;
        }

        let has_space = |store: &_| !members.contains(*store) && self.free_bytes(*store) >= bytes;
        let full = members.as_slice().iter().find(|store| self.free_bytes(**store) < bytes / 2);
        let (reason, cuts, cause) = match full {
            // Slower commands are better than a full disk, so crossings and holds do not count.
            Some(full) if self.ready.nodes.iter().any(has_space) => {
                let cause = format!(", {} has {} free", self.name(*full), gib(self.free_bytes(*full)));
                (Reason::Disk, self.cuts(group), cause)
            }
            _ if bytes > GROUP_BYTES_MAX => (Reason::Size, self.cheap_cuts(group), String::new()),
            _ => return,
        };

        let best = most_even(&cuts, |usage| usage.bytes as f64);
        if self.is_split_due(group, reason)
            && let Some((cut, _)) = best.filter(|(_, smaller)| *smaller >= SPLIT_OFF_MIN * bytes as f64)
        {
            self.split(group, cut, reason, &format!("the group holds {}{cause}", gib(bytes)));
        }
    }
}
