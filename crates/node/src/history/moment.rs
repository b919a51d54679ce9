//! The state that a connection reads after `ASOF`.

use kvorum_catalog::namespace::NamespaceId;
use kvorum_history::{Position, Stamp};
use kvorum_model::ErrorReply;

/// A past state of a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PastMoment {
    pub(crate) namespace: NamespaceId,
    pub(crate) stamp: Stamp,
    /// The time against which expiry is checked, in Unix milliseconds.
    pub time_ms: u64,
}

impl PastMoment {
    /// Returns the namespace.
    pub fn namespace(self) -> NamespaceId {
        self.namespace
    }

    /// Returns the position from which the feed continues this state.
    pub fn position(self) -> Position {
        Position::end_of(self.stamp)
    }

    /// Returns the error for a command that cannot run in the past.
    pub fn read_only() -> ErrorReply {
        ErrorReply::new("READONLY the past cannot be changed: return to the present with ASOF NOW")
    }
}
