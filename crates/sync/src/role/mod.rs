//! The roles of a replica: follower → candidate (the leader is unreachable) → manager (the leader-elect,
//! which collects the members' log tails and synchronises their logs) → leader.

pub(crate) mod follower;
pub(crate) mod leader;
pub(crate) mod manager;
pub(crate) mod progress;

use leader::Leader;
use manager::Manager;

/// The current role of a replica, with the state of that role.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Role {
    /// Follows the leader, or leader-elect, of the epoch that it has promised.
    Follower,
    /// A follower whose leader is unreachable. The control plane has been notified.
    Candidate,
    /// The leader-elect of an epoch, which collects promises and log tails, and has the members adopt the
    /// resulting log.
    Manager(Box<Manager>),
    /// Orders and replicates the writes.
    Leader(Box<Leader>),
}
