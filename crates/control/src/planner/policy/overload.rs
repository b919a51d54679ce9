//! Relieves overloaded nodes. Every move leaves both nodes with less load than the busier one had, so moves
//! cannot form a cycle while the load stays the same.

use super::limits::{IMPROVEMENT, MOVED_MIN, OVERLOADED, SPLIT_OFF_MIN};
use super::pass::{Group, Pass, percent};
use super::splits::most_even;
use super::streaks::Condition;
use crate::decisions::{Action, Hold, Reason};
use kvorum_sync::StoreId;
use std::collections::BTreeMap;

impl Pass<'_> {
    /// Makes at most one decision for each overloaded node, beginning with the busiest.
    pub(super) fn relieve_nodes(&mut self, groups: &[Group<'_>]) {
        let mut led: BTreeMap<StoreId, Vec<Group<'_>>> = BTreeMap::new();
        for group in groups {
            if group.usage.load >= MOVED_MIN && self.headroom.load(group.leader) > OVERLOADED {
                led.entry(group.leader).or_default().push(*group);
            }
        }
        let mut led: Vec<_> = led.into_iter().collect();
        led.sort_by(|one, other| self.headroom.load(other.0).total_cmp(&self.headroom.load(one.0)));
        for (store, groups) in led {
            if self.relieve(store, &groups) {
                self.hold(Hold::Node(store));
            }
        }
    }

    /// Tries the cheapest remedy first: a new leader among the members, then one that needs a copy of the data,
    /// and then a split, after which one part can move. Returns whether a decision was made.
    fn relieve(&mut self, store: StoreId, groups: &[Group<'_>]) -> bool {
        let best_cut = |group| Some((group, most_even(&self.cheap_cuts(group), |usage| usage.load)?));
        let cuts: Vec<_> = groups.iter().filter_map(best_cut).collect();
        if !self.streaks.has_lasted(Condition::Overloaded(store), self.limits.overloaded_for) {
            return false;
        }
        let cause = format!("the load of {} is {}", self.name(store), percent(self.headroom.load(store)));
        let chosen = self.best_move(groups, true).or_else(|| self.best_move(groups, false));
        if let Some((group, to)) = chosen {
            let (part, other) = (percent(group.usage.load), percent(self.headroom.load(to)));
            let detail =
                format!("{cause}, the group causes {part}, and the load of {} is {other}", self.name(to));
            return self.begin(group.shards, Action::MoveLeader(to), Reason::Load, detail);
        }
        // A group that has just been created may be able to move soon, which would make another split needless.
        if !groups.iter().all(|group| self.is_ready(group)) {
            return false;
        }
        let can_move = |load: f64| {
            load >= SPLIT_OFF_MIN && self.ready.nodes.iter().any(|to| self.improves(store, *to, load))
        };
        let useful = cuts.into_iter().filter(|(_, (_, load))| can_move(*load));
        let best = useful.max_by(|(_, (_, one)), (_, (_, other))| one.total_cmp(other));
        best.is_some_and(|(group, (cut, _))| self.split(group, cut, Reason::Load, &cause))
    }

    fn improves(&self, from: StoreId, to: StoreId, load: f64) -> bool {
        let present = self.headroom.load(to);
        present < OVERLOADED && present + load <= IMPROVEMENT * self.headroom.load(from)
    }

    /// Returns the group and the new leader that leave the lowest load on the busier of the two nodes.
    fn best_move<'g>(&self, groups: &[Group<'g>], only_members: bool) -> Option<(Group<'g>, StoreId)> {
        let target = |group: &Group<'g>| {
            let can_lead = |to: &StoreId| {
                let is_member = group.row.members().contains(*to);
                (is_member || !only_members)
                    && self.improves(group.leader, *to, group.usage.load)
                    && (is_member || self.has_space(group.shards, *to))
            };
            let nodes = self.ready.nodes.iter().copied().filter(can_lead);
            Some((
                *group,
                nodes.min_by(|one, other| self.headroom.load(*one).total_cmp(&self.headroom.load(*other)))?,
            ))
        };
        let peak = |(group, to): &(Group<'g>, StoreId)| {
            // Sentinel clients reconnect when the first group of a namespace moves, so a similar group goes first.
            let penalty = if group.shards.first.index == 0 { SPLIT_OFF_MIN } else { 0.0 };
            let remaining = self.headroom.load(group.leader) - group.usage.load;
            remaining.max(self.headroom.load(*to) + group.usage.load) + penalty
        };
        let moves = groups.iter().filter(|group| self.is_ready(group)).filter_map(target);
        moves.min_by(|one, other| peak(one).total_cmp(&peak(other)))
    }
}
