//! The roles of a replica: follower → candidate (leader unreachable) → manager (gathering promises,
//! synchronising) → leader.

pub(crate) mod follower;
pub(crate) mod leader;
pub(crate) mod manager;
pub(crate) mod progress;

use leader::Leader;
use manager::Manager;

/// The current role of a replica, with the state of that role.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Role {
    /// Follows the manager to which it made its promise.
    Follower,
    /// A follower whose leader is unreachable. The control plane has been notified.
    Candidate,
    /// Nominated for an epoch: gathers promises and has the members adopt the basis.
    Manager(Box<Manager>),
    /// Orders and replicates the writes.
    Leader(Box<Leader>),
}
