//! The data that accompanies an input but bypasses the replication core, which never sees values.

use crate::write_set::Payload;
use bytes::Bytes;

/// The data attached to an input of the core.
#[derive(Debug, Clone)]
pub(super) enum Attachment {
    Nothing,
    /// The writes of a proposal or of a `Write` message.
    WriteSet(Payload),
    /// The data of a transfer piece.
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
