//! Moves leaders into the zone that their namespace prefers, and away from distant nodes.

use super::pass::{Group, Pass};
use super::streaks::Condition;
use crate::decisions::{Action, Reason};
use kvorum_sync::StoreId;

impl Pass<'_> {
    /// Moves leaders into the zone that their namespace prefers, and away from nodes that are far from the others.
    pub(super) fn place_leaders(&mut self, groups: &[Group<'_>]) {
        for group in groups {
            let Some((to, reason)) = self.better_place(group) else { continue };

            // A distance is a measurement that may be temporary, so it must last for a while. A zone is acted on at
            // once.
            let delay = if reason == Reason::Zone { 0 } else { self.limits.crossed_for };
            if self.streaks.confirm_lasted(Condition::Misplaced(group.shards.first), delay)
                && self.is_ready(group)
            {
                let ms = |store| {
                    self.view.loads.get(&store).and_then(|report| report.majority_micros).unwrap_or(0) / 1000
                };
                let old = self.name(group.leader);
                let new = self.name(to);
                let detail = match reason {
                    Reason::Zone => format!("{new} is in the namespace's leader-zone, and {old} is not"),
                    _ => format!(
                        "{old} reaches a majority in {} ms, and {new} in {} ms",
                        ms(group.leader),
                        ms(to)
                    ),
                };
                self.begin_decision(group.shards, Action::MoveLeader(to), reason, detail);
            }
        }
    }

    /// Returns a better node for a leader that is outside its namespace's preferred zone or far from the other
    /// nodes, and which of the two is the reason. Only an operator's choice of a zone is worth a copy of the data,
    /// or a busy node.
    fn better_place(&self, group: &Group<'_>) -> Option<(StoreId, Reason)> {
        let first = group.shards.first;
        let members = group.row.members();
        let drawbacks = |store| self.places.drawbacks(first.namespace, store);
        let leader_drawbacks = drawbacks(group.leader);
        if !leader_drawbacks.is_outside_zone && !leader_drawbacks.is_distant {
            return None;
        }

        let better = self.ready.nodes.iter().copied().filter(|to| drawbacks(*to) < leader_drawbacks);
        let possible = better.filter_map(|to| {
            if leader_drawbacks.is_outside_zone && !drawbacks(to).is_outside_zone {
                (members.contains(to) || self.has_space(group.shards, to)).then_some((to, Reason::Zone))
            } else {
                (members.contains(to) && self.headroom.accepts(first, to)).then_some((to, Reason::Distance))
            }
        });

        // Prefer the best place, then a node that needs no copy of the data. A hash breaks ties.
        possible.min_by_key(|(to, _)| {
            (drawbacks(*to), !members.contains(*to), crate::placement::weight(first, *to))
        })
    }
}
