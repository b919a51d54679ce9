//! Remembers that this node has given up on its leader, which openraft does not report.

use crate::pace::PacedInstant;
use crate::raft::Metrics;

/// A round in which this node has asked whether the other voters would elect it.
#[derive(Clone, Copy)]
pub(crate) struct PreVote {
    /// The term in which the node would stand.
    pub(crate) term: u64,
    pub(crate) began: PacedInstant,
}

impl PreVote {
    /// Returns whether the node still looks for a new leader: since this round, it has neither heard from one, nor
    /// entered a later term, nor become the leader through late votes of its current term.
    pub(crate) fn is_unresolved(self, metrics: &Metrics) -> bool {
        let has_heard = metrics.last_leader_contact.is_some_and(|heard| *heard >= self.began);
        !has_heard && self.term > metrics.current_term && metrics.current_leader != Some(metrics.id)
    }
}
