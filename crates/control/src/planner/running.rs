//! Follows the decisions that are running: ends those that are complete or impossible, and moves leaders.
//! `regroup` carries out the splits and merges.

use super::policy::Ready;
use super::{Round, SUCCESS_MICROS, ShardProgress};
use crate::change::Change;
use crate::decisions::{Action, Decision, Hold, Reason, Step};
use crate::map::{GroupRow, LeaderChange, ShardId};
use kvorum_catalog::ShardRange;
use kvorum_sync::{Epoch, Members, StoreId};
use std::collections::BTreeMap;

impl<'a> Round<'a> {
    /// Ends the running decisions that are complete or have become impossible, and returns the others. For each move of
    /// a leader, notes the leader and the members that the rest of this round must aim for.
    pub(super) fn follow_decisions(&mut self) -> Vec<&'a Decision> {
        let mut running = Vec::new();
        for decision in &self.map.decisions.running {
            let first = decision.first;
            if let Some(is_done) = self.outcome(decision) {
                self.changes.push(Change::Decide(Step::End { first, is_done }));
                // These merges were needed despite the load, so the namespace is not split again for a while.
                if is_done && matches!(decision.reason, Reason::Crossing | Reason::Ineffective) {
                    self.changes.push(Change::Decide(Step::Hold(Hold::Splits(first.namespace))));
                }
                continue;
            }

            if let (Action::MoveLeader(to), Some(row)) = (decision.action, self.map.groups.get(&first)) {
                // No member is removed until the new leader has taken over, because the best one to remove may
                // be the present leader.
                self.wanted_members.insert(first, Members::of(&[row.members().as_slice(), &[to]].concat()));
                self.wanted_leaders.insert(first, to);
            }
            running.push(decision);
        }
        running
    }

    /// Returns `Some(true)` if a decision is complete, `Some(false)` if it has become impossible, and `None` while
    /// it is still running.
    fn outcome(&self, decision: &Decision) -> Option<bool> {
        let groups = self.map.groups_in(decision.shards());
        let covered = groups.clone().map(|(shards, _)| shards).reduce(ShardRange::join);
        let Some((first_group, row)) = groups.clone().next() else { return Some(false) };
        // Another split or merge has moved the outer boundaries of the decision's groups.
        if covered != Some(decision.shards()) {
            return Some(false);
        }

        let is_one_group = first_group.count == decision.count;
        match decision.action {
            Action::Split(index) if !is_one_group => Some(first_group.end() == index),
            Action::Merge if is_one_group => Some(true),
            // A split or merge that has not happened yet is given up if an operator has fixed the number of groups.
            Action::Split(_) | Action::Merge => {
                (!self.map.has_automatic_groups(first_group.first.namespace)).then_some(false)
            }
            Action::MoveLeader(to) if !is_one_group || !self.is_up_and_fit(to) => Some(false),
            Action::MoveLeader(to) => {
                let (_, leader) = row.manager()?;
                (row.is_led() && leader == to).then_some(true)
            }
        }
    }

    /// Nominates the leader that a decision has chosen for the group, once that node can take over.
    pub(super) fn decided_leader(
        &mut self,
        shard: ShardId,
        row: &GroupRow,
        progress: &ShardProgress,
    ) -> Option<Change> {
        let to = *self.wanted_leaders.get(&shard)?;

        // After a failed attempt, the clients get a long time without another interruption.
        let pause = if progress.attempts > 1 { self.config.limits.overloaded_for } else { SUCCESS_MICROS };
        let is_due = progress.led.is_some_and(|led| self.view.now.saturating_sub(led) >= pause)
            && row.sealed_in.is_none()
            && row.members().contains(to)
            && self.has_majority(row.members())
            && self.view.is_alive(to)
            && self.can_take_over(shard, to);
        if !is_due {
            return None;
        }

        Some(self.nominate(shard, row, Epoch::ZERO, to, row.members().clone(), LeaderChange::Transfer))
    }

    /// Returns the groups and nodes about which new decisions may be made: healthy groups that have had their leader
    /// for a while and are not being changed, and fit nodes that have been alive for as long and are not catching up.
    pub(super) fn ready(&self, progress: &BTreeMap<ShardId, ShardProgress>) -> Ready {
        let is_settled = |since: u64| self.view.now.saturating_sub(since) >= self.config.limits.settled;
        let is_ready = |(shard, row): &(&ShardId, &GroupRow)| {
            progress.get(shard).is_some_and(|group| group.led.is_some_and(is_settled))
                && row.sealed_in.is_none()
                && !self.wanted_members.contains_key(shard)
                && self.is_complete(**shard, row)
        };
        let can_lead = |(store, since): &(&StoreId, &u64)| {
            is_settled(**since) && self.is_up_and_fit(**store) && !self.view.behind.contains(store)
        };

        Ready {
            groups: self.map.groups.iter().filter(is_ready).map(|(shard, _)| *shard).collect(),
            nodes: self.view.alive.iter().filter(can_lead).map(|(store, _)| *store).collect(),
        }
    }
}
