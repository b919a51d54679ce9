//! Carries out the membership changes of the control plane that `voters` chooses.

use super::Inner;
use crate::voters::{self, DepartedNodes, VoterStep};
use kvorum_catalog::{has_test_mutation, reach};
use kvorum_sync::StoreId;
use openraft::ChangeMembers;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The timeout for another voter to take over the leadership: two elections.
const YIELD_WITHIN: Duration = Duration::from_secs(4);

impl Inner {
    /// Returns the next membership change. It reads the heartbeats itself, because those of the planning
    /// round may be many seconds old, and a majority of dead voters would stop the control plane for good.
    ///
    /// `departed` is updated with the nodes that have left. `round_began` only serves a bug that tests plant on
    /// purpose.
    pub(super) fn next_voters(&self, departed: &mut DepartedNodes, round_began: u64) -> Option<VoterStep> {
        let metrics = self.raft.metrics();
        let (nodes, voters) = {
            let metrics = metrics.borrow();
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
            VoterStep::Yield => return self.yield_lead().await,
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
    /// openraft never answers a change whose log entry is replaced by a snapshot. Besides, a change of the voters takes two
    /// entries. After an election or a recovery in between, the choice is outdated, and `next_voters` resolves whatever the
    /// first entry has left.
    async fn within_term<T>(&self, change: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.until_next_term(), if !has_test_mutation!("voters-after-recovery") => None,
            outcome = change => Some(outcome),
        }
    }

    async fn until_next_term(&self) {
        let mut metrics = self.raft.metrics();
        let term = metrics.borrow().current_term;
        // An error means that openraft has stopped, which also ends the term.
        drop(metrics.wait_for(|latest| latest.current_term != term).await);
    }

    /// Returns whether this leader is waiting for a successor. It must then neither append nor confirm anything, because
    /// the other voters would take that for a heartbeat.
    pub(super) fn is_yielding(&self) -> bool {
        self.yields.load(Relaxed)
    }

    /// Lets another voter become the Raft leader, by sending nothing until one has or `YIELD_WITHIN` has passed.
    async fn yield_lead(&self) {
        reach!("control/leader-yields");
        self.yields.store(true, Relaxed);
        self.take_part_in_elections(false);

        let mut metrics = self.raft.metrics();
        let me = self.me.0;
        let succeeded = metrics.wait_for(|latest| {
            latest.state != openraft::ServerState::Leader && latest.current_leader.is_some_and(|id| id != me)
        });
        if tokio::time::timeout(YIELD_WITHIN, succeeded).await.is_err() {
            tracing::warn!("no other node has become the control plane's leader yet; will retry");
        }

        // A node that holds committed data which the majority has forgotten stays out of elections.
        self.take_part_in_elections(!self.is_diverged());
        self.yields.store(false, Relaxed);
    }
}
