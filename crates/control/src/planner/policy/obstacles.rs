//! Finds out what keeps overloaded groups together, for the operator.

use super::limits::{CROSSING_LOW, OVERLOADED, RUNNING_MAX, SPLIT_OFF_MIN};
use super::pass::{Group, Pass};
use super::splits::Cut;
use super::streaks::Condition;
use crate::decisions::{Hold, Step};
use crate::obstacle::Obstacle;

/// A shard is hot if it has more than this multiple of the mean rate of the other shards of its namespace.
const HOT_FACTOR: f64 = 2.0;

impl Pass<'_> {
    /// Finds the groups that cause much of an overload and cannot be split, each with the obstacle, and records the
    /// list for operators if it has changed. An obstacle is listed once it has lasted for a while, or if the map has it
    /// already.
    pub(super) fn explain_overloads(&mut self, groups: &[Group<'_>]) {
        let known = &self.map.decisions.obstacles;
        let mut obstacles = Vec::new();
        for group in groups {
            let first = group.shards.first;
            let load = self.bottleneck(group);
            // The group counts as a cause if it accounts for at least a third of the overload.
            let is_cause = load > OVERLOADED && group.usage.load.max(group.usage.latch) >= load / 3.0;
            if is_cause
                && !self.map.decisions.is_on_trial(group.shards)
                && let Some(obstacle) = self.obstacle(group)
                && (self.streaks.confirm_lasted(Condition::Kept(first, obstacle), self.limits.overloaded_for)
                    || known.contains(&(first, obstacle)))
            {
                obstacles.push((first, obstacle));
            }
        }

        obstacles.truncate(RUNNING_MAX);
        if obstacles != *known {
            self.steps.push(Step::Explain(obstacles));
        }
    }

    /// Returns why an overloaded group is not split if no boundary divides its load: one shard is hot, or the load
    /// is even and the namespace has too few shards, or no node has room.
    fn obstacle_without_cuts(&self, group: &Group<'_>) -> Obstacle {
        let mut other_shards = 0;
        let mut other_rate = 0.0;
        for (shards, _) in self.map.groups_of(group.shards.first.namespace) {
            if shards != group.shards {
                other_shards += shards.count;
                other_rate += self.usages.sum(shards).rate;
            }
        }

        // This compares the group's rate with the mean rate of the other shards, without a division.
        let is_hot = group.usage.rate * f64::from(other_shards) > HOT_FACTOR * other_rate;
        if is_hot || group.shards.count > 1 {
            return Obstacle::HotShard;
        }

        // A node that leads further groups could give them to new nodes.
        let is_overloaded_alone = group.usage.load.max(group.usage.latch) > OVERLOADED;
        let has_room = self.ready.nodes.iter().any(|store| self.headroom.load(*store) < OVERLOADED);
        if is_overloaded_alone || has_room { Obstacle::FewShards } else { Obstacle::NoRoom }
    }

    /// Returns why an overloaded group is not split, or `None` if nothing prevents a split. Applies the conditions
    /// of a split one after the other, and reports the one that leaves no boundary to split at.
    fn obstacle(&self, group: &Group<'_>) -> Option<Obstacle> {
        let usage = group.usage;
        let mut cuts = self.cuts(group);
        cuts.retain(|cut| cut.smaller(|usage| usage.load.max(usage.latch)) >= SPLIT_OFF_MIN);
        let Some(lowest_crossing_rate) = cuts.iter().map(Cut::crossing).min_by(f64::total_cmp) else {
            return Some(self.obstacle_without_cuts(group));
        };

        // The obstacle to report if commands across the boundaries turn out to be the cause.
        let crossing = if usage.pipelined > lowest_crossing_rate / 2.0 {
            Obstacle::Pipelines
        } else {
            Obstacle::Crossing
        };
        cuts.retain(|cut| cut.crossing() < CROSSING_LOW * usage.rate);
        if cuts.is_empty() {
            return Some(crossing);
        } else if !group.is_automatic {
            return Some(Obstacle::Setting);
        } else if self.headroom.is_held(Hold::Splits(group.shards.first.namespace)) {
            return Some(Obstacle::Held);
        } else if usage.latch > OVERLOADED {
            // A split relieves the latch even if no other node takes a part.
            return None;
        }

        let targets = self.targets();
        cuts.retain(|cut| self.has_room(&targets, group, cut));
        if cuts.is_empty() {
            Some(Obstacle::NoRoom)
        } else if cuts.iter().any(|cut| self.split_pays_off(group, cut)) {
            None
        } else if usage.received > usage.rate / 2.0 {
            // A split would not pay off, because the leader would still have to forward the commands of its own
            // clients.
            Some(Obstacle::Forwarding)
        } else {
            Some(if usage.pipelined + lowest_crossing_rate >= 1.0 { crossing } else { Obstacle::HotShard })
        }
    }
}
