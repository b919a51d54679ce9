//! Proposes changes from any node. A proposal is sent to the Raft leader, and retried with the same request
//! id until there is a reply. A node whose openraft has stopped after a disk failure no longer knows the
//! leader, so it asks the voters in its last map, which redirect it.

use super::{Control, Inner};
use crate::change::{Answers, Applied, Change, Proposal, RequestId};
use crate::decommission::name_of;
use crate::message::{Call, ProposeReply, decode, encode_call};
use crate::state_machine::Raft;
use kvorum_catalog::tasks::Boxed;
use kvorum_sync::StoreId;
use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardReason, RaftError};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The timeout for one attempt to get a proposal committed through the Raft leader.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause between two attempts, during which an election may be in progress.
const PAUSE: Duration = Duration::from_millis(100);

/// The number of consecutive durable writes needed to apply a change to the cluster map. The timeout for a
/// proposal allows for each of them.
const STEPS: usize = 3;

/// The timeout for all attempts together: longer than two elections and one attempt.
const DEADLINE: Duration = Duration::from_secs(10);

/// The reason why a change failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ControlError {
    /// The change is invalid for the current map. Nothing was changed.
    #[error("{0}")]
    Refused(String),
    /// No majority of the control plane's voters replied in time. The change may still be applied.
    #[error("the cluster's control plane did not answer in time: {0}")]
    Unknown(String),
}

impl Control {
    /// Changes the map. Takes one consensus round, or up to a few seconds during an election.
    ///
    /// # Errors
    /// [`ControlError::Refused`] if the change is invalid for the map at the time it is applied,
    /// [`ControlError::Unknown`] if no reply arrives in time.
    pub fn change(&self, change: Change) -> Boxed<'_, Result<Applied, ControlError>> {
        Box::pin(async move {
            self.0.await_migrated_map().await?;

            // A node of an earlier release could not read such a change from the log.
            if let Some(feature) = change.feature()
                && let Err(error) = feature.check(self.map().cluster_version())
            {
                return Err(ControlError::Refused(error.to_string()));
            }

            let Answers(answers) = self.0.propose(vec![change]).await?;
            let answer = answers.into_iter().next();
            let answer = answer.ok_or_else(|| ControlError::Unknown("empty reply".to_owned()))?;
            answer.map_err(|refused| ControlError::Refused(refused.0))
        })
    }
}

impl Inner {
    fn proposal(&self, changes: Vec<Change>) -> Proposal {
        let number = self.proposals.fetch_add(1, Relaxed) + 1;
        Proposal { id: RequestId { store: self.me, boot: self.boot, number }, changes }
    }

    /// Proposes changes, retrying until the deadline. The request id ensures that they are applied at most
    /// once.
    pub(super) async fn propose(&self, changes: Vec<Change>) -> Result<Answers, ControlError> {
        // A displaced node has the name and address that another cluster claims for one of its own nodes.
        if self.claims.is_displaced() {
            return Err(ControlError::Refused(
                "this node's name and address belong to another cluster".to_owned(),
            ));
        }

        let proposal = self.proposal(changes);
        let mut last_error = "there is no leader".to_owned();
        let attempts = async {
            // The leader that the last reply has named, which is tried next without a pause.
            let mut hint = None;
            for round in 0.. {
                let leader = hint.take().or_else(|| self.leader()).or_else(|| self.voter_to_ask(round));
                let reply = match self.relay_for(leader, round) {
                    Some(relay) => self.send_proposal(relay, Call::Relay(proposal.clone())).await,
                    None => self.propose_at(leader, &proposal).await,
                };

                match reply {
                    ProposeReply::Applied(answers) => return Some(answers),
                    ProposeReply::NotLeader(Some(other)) if Some(other) != leader => hint = Some(other),
                    ProposeReply::NotLeader(_) => {}
                    ProposeReply::Unknown(why) => last_error = why,
                }

                if hint.is_none() {
                    tokio::time::sleep(PAUSE).await;
                }
            }
            None
        };

        let outcome = tokio::time::timeout(self.timeout_for_change(DEADLINE), attempts).await;
        outcome.ok().flatten().ok_or(ControlError::Unknown(last_error))
    }

    /// Returns the timeout for a change. The leader's sync, another voter's sync and the apply step happen in
    /// sequence, and retrying too early only adds to their load.
    fn timeout_for_change(&self, at_most: Duration) -> Duration {
        (0..STEPS).fold(at_most, |time, _| self.time_limit(time))
    }

    /// Returns a live voter to ask for the leader, if the local openraft has stopped. Each round uses the
    /// next voter.
    fn voter_to_ask(&self, round: usize) -> Option<StoreId> {
        if self.raft.metrics().borrow_watched().running_state.is_ok() {
            return None;
        }

        let map = self.map();
        let heard = self.detector.lock().heard(self.now());
        let voters: Vec<StoreId> =
            heard.into_iter().filter(|store| *store != self.me && map.voters.contains(store)).collect();
        voters.get(round % voters.len().max(1)).copied()
    }

    /// Returns a node that can relay a proposal if a broken link separates this node from the leader. Each
    /// round tries a different node.
    fn relay_for(&self, leader: Option<StoreId>, round: usize) -> Option<StoreId> {
        if leader.is_some_and(|leader| leader == self.me || self.links.is_up(leader)) {
            return None;
        }

        let view = self.detector.lock().view(self.now());
        let others: Vec<StoreId> = view.alive.keys().copied().filter(|store| *store != self.me).collect();
        let relay = *others.get(round % others.len().max(1))?;
        // Without a broken link, the leader is down or not elected yet, and a relay could not reach it either.
        view.has_broken_link(self.me).then_some(relay)
    }

    pub(super) async fn propose_at(&self, leader: Option<StoreId>, proposal: &Proposal) -> ProposeReply {
        let Some(leader) = leader else { return ProposeReply::NotLeader(None) };
        if leader == self.me {
            return self.propose_here(proposal).await;
        }
        self.send_proposal(leader, Call::Propose(proposal.clone())).await
    }

    /// Sends a call that carries a proposal to another node, and returns its reply. Any failure is returned as
    /// `Unknown`, which makes the proposer try again.
    async fn send_proposal(&self, to: StoreId, mut call: Call) -> ProposeReply {
        let body = match encode_call(&mut call) {
            Ok(body) => body,
            Err(error) => return ProposeReply::Unknown(error),
        };

        match self.links.call(to, body, self.timeout_for_change(ATTEMPT_TIMEOUT)).await {
            Ok(answer) => decode(&answer).unwrap_or_else(ProposeReply::Unknown),
            Err(error) => ProposeReply::Unknown(format!("{}: {error}", name_of(&self.map(), to))),
        }
    }

    /// Proposes to the local Raft instance, or returns `NotLeader` if this node is not the leader.
    pub(super) async fn propose_here(&self, proposal: &Proposal) -> ProposeReply {
        let timeout = self.timeout_for_change(ATTEMPT_TIMEOUT);
        let writing = async {
            // openraft refuses proposals until a majority has confirmed the leader, even just after its election.
            if self.leads() && !self.leads_a_majority() {
                drop(self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await);
            }
            write(&self.raft, proposal.clone()).await
        };
        tokio::time::timeout(timeout, writing).await.unwrap_or_else(|_| no_majority())
    }
}

fn no_majority() -> ProposeReply {
    ProposeReply::Unknown("no majority of the voters accepted the change in time".to_owned())
}

async fn write(raft: &Raft, proposal: Proposal) -> ProposeReply {
    match raft.client_write(proposal).await {
        Ok(response) => ProposeReply::Applied(response.data),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => match forward.reason {
            ForwardReason::NotLeader => ProposeReply::NotLeader(forward.leader_id.map(StoreId)),
            // Until the successor is elected, it would send the proposer straight back here.
            ForwardReason::LeadershipTransfer => ProposeReply::NotLeader(None),
            ForwardReason::LeaseExpired => no_majority(),
        },
        Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_))) => {
            ProposeReply::Unknown("the leader was replaced before it had committed the change".to_owned())
        }
        Err(error) => ProposeReply::Unknown(error.to_string()),
    }
}
