//! The errors that a node returns. There are few kinds, so that a caller can tell whether the request may
//! have been executed.

use kvorum_model::{Cause, ErrorReply, Reply};
use std::time::Duration;

/// A result whose error type defaults to the node's error.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// An error returned by a node.
///
/// All kinds except [`Error::Unknown`] and [`Error::TooFew`] mean that the request was *definitely not*
/// executed (or had no effects to execute).
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The write buffers are full: nothing was written. Try again after the given time.
    #[error("the write buffers are full, try again in {} ms", retry_after.as_millis())]
    Busy {
        /// The delay after which a retry is likely to be accepted.
        retry_after: Duration,
    },
    /// The disk is full and nothing was written. The condition clears automatically once space is available.
    #[error("{0}")]
    DiskFull(String),
    /// The namespace has reached its `max-size`; only commands that delete data are executed.
    #[error("{0}")]
    NamespaceFull(String),
    /// An earlier write or sync of the store failed. The store rejects writes until the node is restarted,
    /// but still serves reads.
    #[error("{0}")]
    ReadOnly(String),
    /// The outcome of a write is unknown: it may have been executed, and may or may not survive.
    #[error("the outcome of the write is unknown: {0}")]
    Unknown(String),
    /// Too few replicas answered in time. Some of them may have stored a write, and it may take
    /// effect later.
    #[error("Not Enough Replicas: {wanted} must answer, {at_most} can")]
    TooFew {
        /// The number of replicas that had answered, or could still answer, when the request was known to
        /// fail.
        at_most: u32,
        /// The number of replicas required.
        wanted: u32,
    },
    /// The request is over a limit; the message names the limit's setting.
    #[error("{0}")]
    TooLarge(String),
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The namespace does not exist or has been dropped.
    #[error("there is no namespace {0}")]
    NoNamespace(String),
    /// A namespace with this name already exists.
    #[error("namespace {0} already exists")]
    Exists(String),
    /// No search index has this name.
    #[error("Unknown index name")]
    NoIndex,
    /// A search index with this name already exists.
    #[error("Index already exists")]
    IndexExists,
    /// No node has this name; the message lists the existing nodes.
    #[error("{0}")]
    NoNode(String),
    /// The operation is impossible or would lose something in the cluster's current state; the message gives
    /// the reason.
    #[error("{0}")]
    NotNow(String),
    /// The cluster is a standby, so the change has to be made at its primary.
    #[error("You can't write against a read only replica. {0}")]
    Standby(String),
    /// The control plane could not be reached in time, and nothing was executed.
    #[error("{0}")]
    TryAgain(String),
    /// The namespace or replica that the request was using has been replaced, dropped or moved.
    #[error("the data was replaced, dropped or moved meanwhile: nothing was executed")]
    Replaced,
    /// The request needs a part of the history that does not exist any more; the message says what does.
    #[error("{0}")]
    HistoryGone(String),
    /// The operation is not supported in an available namespace.
    #[error("needs a strong namespace")]
    NeedsStrong,
    /// The store could not be read or opened: the message names file, offset, what was expected and what was
    /// found.
    #[error("{0}")]
    Storage(String),
    /// The store cannot be opened, because it is damaged or was rolled back.
    #[error("{0}")]
    Unusable(String),
}

impl Error {
    /// Formats the error for a RESP client: an upper-case code followed by the message, without the leading
    /// `-`. Redis' codes are used where one applies. `UNKNOWN` is specific to Kvorum, because clients retry
    /// the other codes automatically.
    pub fn resp(&self) -> String {
        match self {
            Error::Busy { .. } => format!("BUSY {self}"),
            Error::DiskFull(_) => format!("ERR {self}"),
            Error::NamespaceFull(_) => format!("OOM {self}"),
            Error::ReadOnly(_) => format!("MISCONF {self}"),
            Error::Standby(_) => format!("READONLY {self}"),
            Error::TooFew { .. } => format!("NOREPLICAS {self}"),
            Error::Unknown(_) => format!("UNKNOWN {self}"),
            Error::TryAgain(_) | Error::Replaced => format!("TRYAGAIN {self}"),
            Error::HistoryGone(_) => format!("HISTORYGONE {self}"),
            // Clients compare the whole text with that of Redis, which has no code.
            Error::NoIndex | Error::IndexExists => self.to_string(),
            Error::TooLarge(_)
            | Error::Invalid(_)
            | Error::NoNamespace(_)
            | Error::Exists(_)
            | Error::NoNode(_)
            | Error::NotNow(_)
            | Error::NeedsStrong => format!("ERR {self}"),
            Error::Storage(_) | Error::Unusable(_) => format!("ERR storage: {self}"),
        }
    }

    /// Converts the error to a reply.
    pub fn reply(&self) -> Reply {
        Reply::Error(self.error_reply())
    }

    /// Converts the error to an error reply that also carries its cause, so that callers need not parse the text.
    pub fn error_reply(&self) -> ErrorReply {
        let cause = match self {
            Error::TooLarge(_) => Cause::TooLarge,
            Error::DiskFull(_) => Cause::DiskFull,
            Error::Standby(_) => Cause::Role,
            Error::NamespaceFull(_) => Cause::NamespaceFull,
            Error::Storage(_) | Error::Unusable(_) => Cause::Storage,
            Error::Busy { .. } | Error::ReadOnly(_) | Error::Replaced => Cause::NotWritable,
            _ => Cause::Coded,
        };
        ErrorReply::new(self.resp()).because_of(cause)
    }
}

impl From<Error> for ErrorReply {
    fn from(error: Error) -> Self {
        error.error_reply()
    }
}

impl From<kvorum_engine::Error> for Error {
    /// Converts an error from a read, from opening the store, or from a write that the engine rejected.
    fn from(error: kvorum_engine::Error) -> Self {
        use kvorum_engine::Error as Engine;
        match error {
            Engine::Busy { retry_after } => Error::Busy { retry_after },
            Engine::DiskFull { .. } => Error::DiskFull(error.to_string()),
            _ if error.is_full() => Error::DiskFull(format!("disk full: {error}")),
            Engine::Poisoned { .. } | Engine::Closed => Error::ReadOnly(error.to_string()),
            Engine::TooLarge { .. } => Error::TooLarge(error.to_string()),
            Engine::Dropped => Error::Replaced,
            Engine::Invalid(message) => Error::Invalid(message),
            _ => Error::Storage(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failed_commit_is_reported_as_unknown() {
        let busy: Error = kvorum_engine::Error::Busy { retry_after: Duration::from_millis(7) }.into();
        assert_eq!(busy.resp(), "BUSY the write buffers are full, try again in 7 ms");
        let poisoned: Error = kvorum_engine::Error::Poisoned { reason: "a sync failed".into() }.into();
        assert!(poisoned.resp().starts_with("MISCONF the store rejects writes"), "{}", poisoned.resp());
        assert_eq!(Error::NeedsStrong.resp(), "ERR needs a strong namespace");
        assert!(Error::Unknown("a sync failed".into()).resp().starts_with("UNKNOWN "));
    }
}
