//! Carries out the membership changes of the control plane that `voters` chooses.

use super::Inner;
use crate::voters::{self, DepartedNodes, VoterStep};
use kvorum_catalog::{has_test_mutation, reach};
use kvorum_sync::StoreId;
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use std::collections::BTreeSet;
use std::sync::Arc;

impl Inner {
    /// Returns the next membership change. It reads the heartbeats itself, because those of the planning
    /// round may be many seconds old, and a majority of dead voters would stop the control plane for good.
    ///
    /// `departed` is updated with the nodes that have left. `round_began` only serves a bug that tests plant on
    /// purpose.
    pub(super) fn next_voters(&self, departed: &mut DepartedNodes, round_began: u64) -> Option<VoterStep> {
        if !self.may_change_voters() {
            return None;
        }

        let metrics = self.raft.metrics();
        let (nodes, voters) = {
            let metrics = metrics.borrow_watched();
            let membership = &metrics.membership_config;
            // This Raft leader has no membership change in flight, so a joint configuration was left by an
            // earlier leader and must be resolved.
            if let [old, new] = membership.membership().get_joint_config().as_slice() {
                // A leader that is not a voter makes no progress, so revert the change if it excludes this
                // node.
                reach!("control/joint-voters-resolved");
                let voters = if new.contains(&self.me.0) { new } else { old };
                return Some(VoterStep::Vote(voters.iter().copied().map(StoreId).collect()));
            }

            let nodes = membership.nodes().map(|(id, _)| StoreId(*id)).collect();
            (nodes, membership.voter_ids().map(StoreId).collect())
        };

        let map = self.map();
        let now = if has_test_mutation!("voters-after-recovery") { round_began } else { self.now() };
        let view = self.detector.lock().view(now);
        let forgettable = departed.update(&map, now);
        voters::next_step(&map, &view, self.me, &nodes, &voters, &forgettable)
    }

    /// Returns whether openraft accepts a membership change, which needs a majority and a committed entry of this term.
    fn may_change_voters(&self) -> bool {
        let has_committed = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.last_applied.is_some_and(|id| id.leader_id == metrics.vote.leader_id)
        };
        has_committed && self.leads_a_majority()
    }

    /// Carries out one change to the control plane's Raft membership. A failure is only logged, because a later
    /// planning round chooses the next step again.
    pub(super) async fn change_voters(self: Arc<Inner>, step: VoterStep) {
        let description = step.describe(&self.map());
        tracing::info!(event = "voters_changing", "the control plane: {description}");

        // A node that loses its vote stays a learner, until `VoterStep::Forget` removes it.
        let retain_as_learners = true;
        let outcome = match &step {
            VoterStep::Learn(store) => {
                let info = self.map().nodes.get(store).map(|row| row.info.clone()).unwrap_or_default();
                let wait_until_caught_up = false;
                self.within_term(self.raft.add_learner(store.0, info, wait_until_caught_up)).await
            }
            VoterStep::Vote(stores) => {
                let voters: BTreeSet<u64> = stores.iter().map(|store| store.0).collect();
                reach!("control/voters-chosen");
                self.within_term(self.raft.change_membership(voters, retain_as_learners)).await
            }
            VoterStep::Yield(successor) => return self.yield_lead(*successor).await,
            VoterStep::Forget(store) => {
                let removal = ChangeMembers::RemoveNodes([store.0].into());
                self.within_term(self.raft.change_membership(removal, retain_as_learners)).await
            }
        };

        if let Some(Err(error)) = outcome {
            tracing::warn!(
                "a membership change of the control plane failed and will be retried: {description}: {error}"
            );
        }
    }

    /// Waits for a membership change, or abandons it and returns `None` when the Raft term ends.
    ///
    /// A change of the voters can take two entries. After an election or a recovery in between, the choice is outdated,
    /// and `next_voters` resolves whatever the first entry has left.
    async fn within_term<T>(&self, change: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.until_next_term(), if !has_test_mutation!("voters-after-recovery") => None,
            outcome = change => Some(outcome),
        }
    }

    async fn until_next_term(&self) {
        let mut metrics = self.raft.metrics();
        let term = metrics.borrow_watched().current_term;
        // An error means that openraft has stopped, which also ends the term.
        drop(metrics.wait_until(|latest| latest.current_term != term).await);
    }
}
