//! The leadership of the Raft group: who has it, how the leader keeps it, and how it is transferred.

use super::Inner;
use crate::detector::HEARTBEAT_EVERY_MICROS;
use crate::pace::{self, LEASE, PacedInstant};
use kvorum_catalog::reach;
use kvorum_sync::StoreId;
use openraft::Instant;
use openraft::async_runtime::WatchReceiver;
use std::sync::Arc;
use std::time::Duration;

/// The timeout for another voter to take over the leadership: two elections.
const YIELD_WITHIN: Duration = Duration::from_secs(4);

impl Inner {
    /// Returns the Raft leader as far as this node knows; `None` if the local openraft has stopped.
    pub(super) fn leader(&self) -> Option<StoreId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        // openraft goes on naming a silent leader for as long as pre-votes fail, as they do without a majority.
        let is_given_up = self.last_pre_vote.lock().is_some_and(|round| round.is_unresolved(&metrics));
        if metrics.running_state.is_err() || is_given_up {
            return None;
        }
        metrics.current_leader.map(StoreId)
    }

    pub(super) fn leads(&self) -> bool {
        self.leader() == Some(self.me)
    }

    /// Returns whether this node leads, and a majority has recently confirmed that. A leader that is cut off does not
    /// step down by itself, but openraft refuses its proposals. Must be called on the control plane's thread.
    pub(super) fn leads_a_majority(&self) -> bool {
        if !self.leads() {
            return false;
        }

        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_sole_voter = metrics.membership_config.voter_ids().eq([self.me.0]);
        is_sole_voter || metrics.last_quorum_acked.is_some_and(|acked| PacedInstant::now() < *acked + LEASE)
    }

    /// Makes openraft send heartbeats whenever this node leads, until openraft stops. Its own timer would be slowed
    /// down together with the election timeouts. On any other node, each beat makes openraft recompute its election
    /// deadline at the current pace.
    pub(super) async fn send_raft_heartbeats(self: Arc<Inner>) {
        while self.raft.trigger().heartbeat().await.is_ok() {
            pace::beat_after(Duration::from_micros(HEARTBEAT_EVERY_MICROS)).await;
        }
    }

    pub(super) fn take_part_in_elections(&self, takes_part: bool) {
        self.raft.runtime_config().elect(takes_part);
    }

    /// Lets another voter become the Raft leader, preferably `successor`. This leader accepts and sends nothing more,
    /// so the voters hold an election even if the request to take over does not reach the successor. If no other node
    /// leads in time, this one stands for election again.
    pub(super) async fn yield_lead(&self, successor: StoreId) {
        reach!("control/leader-yields");
        // openraft would stand for election again before the other voters have noticed the silence.
        self.take_part_in_elections(false);

        let me = self.me.0;
        let mut metrics = self.raft.metrics();
        let succeeded = async {
            // An error means that openraft has stopped, which also ends the leadership.
            drop(self.raft.trigger().transfer_leader(successor.0).await);
            drop(metrics.wait_until(|latest| latest.current_leader.is_some_and(|id| id != me)).await);
        };
        if tokio::time::timeout(self.time_limit(YIELD_WITHIN), succeeded).await.is_err() {
            tracing::warn!("no other node has become the control plane's leader yet; will retry");
        }

        // A node that holds committed data which the majority has forgotten stays out of elections.
        self.take_part_in_elections(!self.is_diverged());
    }
}
