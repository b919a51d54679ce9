//! Errors and refusals, grouped into the few kinds that callers handle differently.

use thiserror::Error;

/// Result of this crate's fallible functions.
pub type Result<T> = std::result::Result<T, Error>;

/// An error of the replication core.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Error {
    /// The member list is not valid for an epoch.
    #[error("member list refused: {0}")]
    Membership(String),
    /// Epoch numbers, or the serial numbers for log entries within an epoch, have run out.
    #[error("numbers exhausted: {0}")]
    Exhausted(String),
    /// A protocol invariant is violated, because of a bug or memory corruption. The replica must stop.
    #[error("invariant violated: {0}")]
    Invariant(String),
}

/// The reason why a proposal or read was rejected. Every refusal means that the request was **definitely not
/// executed**, so a client library may retry it automatically. An unknown outcome is never a refusal; it is
/// [`crate::Outcome::Unknown`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// This replica is not the leader. Contains the leader that it follows, if known.
    NotLeader(Option<crate::StoreId>),
    /// No majority has room in its flow-control window. [`crate::Effect::Capacity`] follows when there is
    /// room again; the driver fails the request if its own deadline passes first.
    Busy,
    /// The serial numbers for log entries in the current epoch have run out, and a new epoch has been
    /// requested.
    SerialsExhausted,
    /// The leader is finishing its pending items before it transfers leadership.
    Draining,
    /// The replica is rebuilding, is catching up, or has data that is too old to serve the read.
    Unreadable,
}
