//! Checks the result of each split for load, and undoes those that have not helped. No estimate can know that nodes share
//! their cores or disks, or that clients are limited by latency.

use super::pass::{Group, Pass, percent};
use super::streaks::Condition;
use crate::decisions::{Action, Reason, Step, Trial};
use kvorum_catalog::ShardRange;

/// The share of the former rate below which the groups count as slower. Less demand looks the same as clients that
/// wait longer, so it undoes a split too.
const RATE_MIN: f64 = 0.95;

/// The factor by which the rate must have risen, relative to the load of the busiest leader.
const GAIN_MIN: f64 = 1.05;

impl Pass<'_> {
    /// Records the measurements of a group that is about to be split.
    pub(super) fn begin_trial(&mut self, group: &Group<'_>) {
        let ShardRange { first, count } = group.shards;
        // The slower average still lags if the load has begun only recently.
        let rate = group.usage.steady_rate.max(group.usage.rate) as u64;
        let load_permille = (self.bottleneck(group) * 1000.0) as u64;
        self.steps.push(Step::BeginTrial(Trial { first, count, rate, load_permille }));
    }

    /// Checks each completed split that is on trial, which means that it is undone unless it has helped. Ends the
    /// trials whose two groups no longer exist.
    pub(super) fn check_trials(&mut self, groups: &[Group<'_>]) {
        for trial in &self.map.decisions.trials {
            let shards = trial.shards();
            if self.map.decisions.running.iter().any(|decision| decision.shards().overlaps(shards)) {
                continue;
            }

            let parts: Vec<_> = groups.iter().filter(|group| group.shards.overlaps(shards)).collect();
            match parts[..] {
                [left, right] if left.shards.join(right.shards) == shards => {
                    self.judge_trial(trial, left, right);
                }
                // The split was abandoned or undone, or another rule has changed the groups.
                _ => self.steps.push(Step::EndTrial(trial.first)),
            }
        }
    }

    /// Compares the two groups of a split with the measurements from before it, once they have run undisturbed for
    /// long enough. Merges them again if the split has not helped and the members have space, and otherwise ends
    /// the trial.
    fn judge_trial(&mut self, trial: &Trial, left: &Group<'_>, right: &Group<'_>) {
        let is_due = self.is_ready(left)
            && self.is_ready(right)
            && self.streaks.confirm_lasted(Condition::Undisturbed(trial.first), self.limits.tried_for);
        if !is_due {
            return;
        }

        let rate = left.usage.join(right.usage).steady_rate;
        let load = self.bottleneck(left).max(self.bottleneck(right));
        let speedup = rate / trial.rate.max(1) as f64;
        let former_load = trial.load_permille as f64 / 1000.0;

        // The nodes of a test with lowered limits share one machine.
        let is_as_fast = speedup >= RATE_MIN || self.limits.full_rate.is_some();
        // The split has helped if the rate per unit of load has risen by the factor `GAIN_MIN`.
        let has_helped = is_as_fast && speedup * former_load >= GAIN_MIN * load;
        if has_helped || !self.members_have_space(left, trial.shards()) {
            self.steps.push(Step::EndTrial(trial.first));
            return;
        }

        let before = percent(former_load);
        let after = percent(load);
        let detail = format!(
            "the groups execute {rate:.0} commands a second at a load of {after}, against {} at {before} before the split",
            trial.rate
        );
        self.begin_decision(trial.shards(), Action::Merge, Reason::Ineffective, detail);
    }
}
