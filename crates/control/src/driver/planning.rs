//! Runs the planner on the Raft leader, and proposes its changes to the cluster map.

use crate::Inner;
use crate::change::Change;
use crate::detector::HEARTBEAT_EVERY_MICROS;
use crate::pace::next_beat;
use crate::planner::Planner;
use crate::voters::DepartedNodes;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// The interval between planning rounds on the Raft leader.
const PLAN_EVERY: Duration = Duration::from_micros(HEARTBEAT_EVERY_MICROS);

/// The interval at which a node that is not the Raft leader checks whether it should plan changes to the
/// cluster map. It is also notified when it becomes the leader.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The minimum time between two planning rounds, so that changes in between are batched into one entry.
const PLAN_PAUSE: Duration = Duration::from_millis(10);

impl Inner {
    /// Runs planning rounds whenever this node is the Raft leader. A round proposes the planner's changes to the
    /// cluster map, and starts the next change of the voters unless one is running. Without a map, it proposes the
    /// founding instead.
    pub(super) async fn run_planner(self: Arc<Inner>) {
        let mut planner = None;
        let mut departed = DepartedNodes::default();
        let mut voter_change: Option<JoinHandle<()>> = None;
        let mut last_round = tokio::time::Instant::now();

        loop {
            let due =
                if self.leads() { next_beat(PLAN_EVERY) } else { tokio::time::Instant::now() + CHECK_EVERY };
            if tokio::time::timeout_at(due, self.plan_now.notified()).await.is_ok() {
                // After an early wake-up, pause briefly, so that further changes are batched into one log entry.
                tokio::time::sleep_until(last_round + PLAN_PAUSE).await;
            }

            self.update_raft_timeouts();
            let map = self.map();
            let now = self.now();
            self.detector.lock().refresh(&map, now);

            if self.is_diverged() || self.claims.is_displaced() {
                // The cluster has no use for the plans of a node that has another history, or whose place is taken.
                continue;
            }
            if !self.leads() {
                // A new leader starts with a fresh planner.
                planner = None;
                continue;
            }

            // A map from before the migration is left alone, because no replica runs with it.
            if map.is_migrated() {
                let mut view = self.detector.lock().view(now);
                // These are the nodes whose wall clocks are wrong.
                view.off = self.compared.lock().off();
                view.unix_ms = self.time.machine().unix_ms;
                let planner = planner.get_or_insert_with(|| Planner::new(self.planner_config.clone()));
                self.change_map(planner.plan(&map, &view)).await;

                if voter_change.as_ref().is_none_or(JoinHandle::is_finished) {
                    let step = self.next_voters(&mut departed, now);
                    voter_change = step.map(|step| tokio::spawn(self.clone().change_voters(step)));
                }
            } else if !map.is_founded() {
                self.change_map(self.first_changes()).await;
            }

            last_round = tokio::time::Instant::now();
        }
    }

    /// Proposes the changes of a planning round. Changes that have become outdated are skipped when they are
    /// applied.
    async fn change_map(&self, changes: Vec<Change>) {
        if changes.is_empty() {
            return;
        }

        tracing::debug!(?changes, "proposing planned changes");
        // A decision that ends is looked up for the log in the earlier map, where it is still running.
        let before = self.map();
        match self.propose(changes.clone()).await {
            Ok(answers) => {
                for outcome in changes.iter().zip(&answers.0) {
                    match outcome {
                        (_, Err(refused)) => {
                            tracing::warn!(%refused, "a planned change to the cluster map was refused");
                        }
                        (Change::Decide(step), Ok(crate::change::Applied::Done)) => {
                            crate::decision_log::log(&before, step);
                        }
                        _ => {}
                    }
                }
            }
            Err(error) => tracing::warn!(%error, "could not propose the planned changes to the cluster map"),
        }
    }
}
