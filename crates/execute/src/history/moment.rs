//! The state that a connection reads after `ASOF`.

use crate::base::request::Request;
use kvorum_catalog::NamespaceId;
use kvorum_history::{Position, Stamp};
use kvorum_model::{ErrorReply, Origin, Run};

/// A past state of a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PastMoment {
    pub namespace: NamespaceId,
    pub stamp: Stamp,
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
            .with_origin(Origin::Command)
    }
}

impl PastMoment {
    /// Fails if a request cannot run in this past state, because it is a write other than a script, or uses another
    /// namespace.
    pub fn check(self, request: &Request<'_>) -> Result<(), ErrorReply> {
        if request.spec.is_write() && !request.spec.runs_scripts() {
            return Err(PastMoment::read_only());
        }
        if request.namespace != self.namespace && !matches!(request.spec.run, Run::Answer(_)) {
            return Err(ErrorReply::new(
                "ERR ASOF was set for another namespace: set it again, or use ASOF NOW",
            ));
        }
        Ok(())
    }
}
