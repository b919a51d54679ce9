//! Relieves overloaded nodes. Every move leaves both nodes with less load than the busier one had, so moves
//! cannot form a cycle while the load stays the same.

use super::limits::{CAUTION, IMPROVEMENT, MOVED_MIN, OVERLOADED, SPLIT_OFF_MIN};
use super::pass::{Group, Pass, percent};
use super::splits::{Cut, most_even};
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
        led.sort_by(|(one, _), (other, _)| self.headroom.load(*other).total_cmp(&self.headroom.load(*one)));
        for (store, groups) in led {
            if self.relieve(store, &groups) {
                // Keep the node from getting load back for a while.
                self.hold(Hold::Node(store));
            }
        }
    }

    /// Tries to take load off the node `store`, which leads `groups`, once its overload has lasted. Tries the
    /// cheapest remedy first: a new leader among the members, then one that needs a copy of the data, and then a
    /// split, after which one part can move. Returns whether a decision was made.
    fn relieve(&mut self, store: StoreId, groups: &[Group<'_>]) -> bool {
        // Call this before the overload has lasted, because it also times how long each boundary has rarely been
        // crossed.
        let split = self.best_split(groups);
        if !self.streaks.confirm_lasted(Condition::Overloaded(store), self.limits.overloaded_for) {
            return false;
        }

        let cause = format!("the load of {} is {}", self.name(store), percent(self.headroom.load(store)));
        // Moves cannot end an overload that one group causes by itself.
        if let Some((group, cut)) = split.filter(|(group, _)| group.usage.load > OVERLOADED)
            && self.split(&group, cut, Reason::Load, &cause)
        {
            return true;
        }

        let move_to_member = self.best_move(groups, true);
        let move_to_any_node = || self.best_move(groups, false);
        if let Some((group, to)) = move_to_member.or_else(move_to_any_node) {
            let part = percent(group.usage.load);
            let other = percent(self.headroom.load(to));
            let detail =
                format!("{cause}, the group causes {part}, and the load of {} is {other}", self.name(to));
            return self.begin_decision(group.shards, Action::MoveLeader(to), Reason::Load, detail);
        }

        // A group that has just been created may be able to move soon, which would make another split needless.
        groups.iter().all(|group| self.is_ready(group))
            && split.is_some_and(|(group, cut)| self.split(&group, cut, Reason::Load, &cause))
    }

    /// Returns the split of one of `groups` that yields the largest part that the least busy node could take over. Only
    /// boundaries that few commands cross count, and only if the split is worth its costs.
    fn best_split<'g>(&mut self, groups: &[Group<'g>]) -> Option<(Group<'g>, Cut)> {
        let targets = self.targets();
        let best_cut = |group: &Group<'g>| {
            let mut cuts = self.cheap_cuts(group);
            cuts.retain(|cut| self.has_room(&targets, group, cut) && self.split_pays_off(group, cut));
            let (cut, load) = most_even(&cuts, |usage| usage.load)?;
            (load >= SPLIT_OFF_MIN).then_some((load, (*group, cut)))
        };

        groups
            .iter()
            .filter_map(best_cut)
            .max_by(|(one_load, _), (other_load, _)| one_load.total_cmp(other_load))
            .map(|(_, best)| best)
    }

    /// Returns whether the first of `targets` that may lead the group could take over the part with less load
    /// after a split at `cut`. `targets` are sorted with the least busy node first.
    pub(super) fn has_room(&self, targets: &[StoreId], group: &Group<'_>, cut: &Cut) -> bool {
        let to = targets.iter().find(|to| self.is_placed_no_worse(group, **to));
        to.is_some_and(|to| self.improves(group.leader, *to, cut.smaller(|usage| usage.load)))
    }

    /// Returns the nodes that can take over a group, the least busy first.
    pub(super) fn targets(&self) -> Vec<StoreId> {
        let mut nodes: Vec<_> =
            self.ready.nodes.iter().map(|store| (self.headroom.load(*store), *store)).collect();
        nodes.sort_by(|(one_load, _), (other_load, _)| one_load.total_cmp(other_load));
        nodes.into_iter().map(|(_, store)| store).collect()
    }

    /// Returns whether moving `load` to the node `to` leaves that node clearly less busy than `from` is now.
    fn improves(&self, from: StoreId, to: StoreId, load: f64) -> bool {
        let target_load = self.headroom.load(to);
        // The load that a group will cause elsewhere is only an estimate. A node that has been overloaded
        // needs a wider margin, or two nodes could pass a group back and forth.
        let overloads = if target_load < SPLIT_OFF_MIN { 0 } else { self.headroom.overloads(to).min(3) };
        let fraction = IMPROVEMENT * CAUTION.powf(overloads.into());
        target_load < OVERLOADED && target_load + load <= fraction * self.headroom.load(from)
    }

    /// Returns the group and the new leader that leave the lowest load on the busier of the two nodes. With
    /// `only_members`, the new leader must already have a replica.
    fn best_move<'g>(&self, groups: &[Group<'g>], only_members: bool) -> Option<(Group<'g>, StoreId)> {
        let nodes = self.targets();
        let target = |group: &Group<'g>| {
            let can_store = |to: &StoreId| {
                group.row.members().contains(*to) || !only_members && self.has_space(group.shards, *to)
            };
            let to =
                nodes.iter().copied().filter(|to| self.is_placed_no_worse(group, *to)).find(can_store)?;
            self.improves(group.leader, to, group.usage.load).then_some((*group, to))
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
