//! The data that accompanies an input but bypasses the replication core, which never sees values.

use crate::write_set::Payload;
use bytes::Bytes;

/// The values that accompany an input to the replication state machine, which does not see them itself.
#[derive(Debug, Clone)]
pub(super) enum Attachment {
    Nothing,
    /// The writes of a proposal or of a `Write` message.
    WriteSet(Payload),
    /// The data of one piece (chunk) of a transfer between replicas.
    Piece(Bytes),
}

impl Attachment {
    pub(super) fn writes(&self) -> Option<&Payload> {
        match self {
            Attachment::WriteSet(payload) => Some(payload),
            _ => None,
        }
    }
}
