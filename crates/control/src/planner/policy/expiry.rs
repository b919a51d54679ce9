//! Releases holds that have lasted long enough, and gives up decisions that are stuck or have lost their reason.

use super::limits::{CROSSING_LOW, OVERLOADED};
use super::merges::crossing_share;
use super::pass::Pass;
use super::streaks::Condition;
use crate::decisions::{Decision, HoldState, Reason, Step};

impl Pass<'_> {
    /// Releases each hold (a temporary ban on undoing a decision) that has lasted its time, which doubles with each
    /// repeat. A released hold is forgotten after the longest such time.
    pub(super) fn release_holds(&mut self) {
        let doublings_max = self.limits.doublings_max;
        for &HoldState { hold, is_active, repeats } in &self.map.decisions.holds {
            let doublings = if is_active { repeats.min(doublings_max) } else { doublings_max };
            if self.streaks.confirm_lasted(Condition::Held(hold, is_active), self.limits.rest << doublings) {
                // This step deactivates an active hold, and removes an inactive one.
                self.steps.push(Step::Release(hold));
            }
        }
    }

    /// Gives up a running decision that has lost its reason, or that has waited for a long time without copying data to
    /// a learner. One whose groups are already sealed for their split or merge is left to finish.
    pub(super) fn abandon_if_obsolete(&mut self, decision: &Decision) {
        let rows = || self.map.groups_in(decision.shards()).map(|(_, row)| row);
        let is_copying = rows().any(|row| !row.learners.as_slice().is_empty());
        let is_sealed = rows().any(|row| row.sealed_in.is_some());
        let is_stuck =
            !is_copying && self.streaks.confirm_lasted(Condition::Waiting(decision.first), self.limits.rest);

        if !is_sealed && (is_stuck || self.is_needless(decision)) {
            self.steps.push(Step::End { first: decision.first, is_done: false });
        }
    }

    /// Returns whether a running merge has lost its reason: the groups are now overloaded instead of idle, or few
    /// commands still cross their boundaries. A merge may have to copy data for a long time, during which the load
    /// can change completely.
    fn is_needless(&self, decision: &Decision) -> bool {
        let usages = self.map.groups_in(decision.shards()).map(|(shards, _)| self.usages.sum(shards));
        let mut pairs = usages.clone().zip(usages.skip(1));
        match decision.reason {
            Reason::Idle => self.usages.sum(decision.shards()).load > OVERLOADED,
            Reason::Crossing => pairs.all(|(left, right)| crossing_share(left, right) < CROSSING_LOW),
            Reason::Load
            | Reason::Size
            | Reason::Disk
            | Reason::Clients
            | Reason::Ineffective
            | Reason::Zone
            | Reason::Distance => false,
        }
    }
}
