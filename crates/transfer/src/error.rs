//! Errors, classified by whether another attempt can succeed.

use kvorum_model::{Code, ErrorReply};
use std::fmt::Display;

/// The reason why a transfer has stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The server is unreachable or not ready. A write may have been executed.
    #[error("{0}")]
    Transient(String),
    /// The server has refused this request, and may accept others.
    #[error("{0}")]
    Refused(String),
    /// The namespace or server has reached its size limit.
    #[error("{0}")]
    Full(String),
    /// Another node of a cluster serves the key.
    #[error("{0}")]
    Moved(String),
    /// The transfer cannot continue.
    #[error("{0}")]
    Failed(String),
    /// A local file cannot be read or written.
    #[error("{0}")]
    Io(#[from] std::io::Error),
}

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    /// Classifies the text of an error reply.
    pub(crate) fn of_reply(text: &[u8]) -> Error {
        let mut text = printable(text);
        // A server repeats the arguments of a command that it does not know, and they may be a password.
        text.truncate(text.find(", with args beginning with").unwrap_or(text.len()));

        let error = ErrorReply::new(text.clone());
        match error.code() {
            // A read-only server stays so until an operator changes its role.
            Code::ReadOnly | Code::Misconf | Code::NoAuth | Code::HistoryGone => Error::Failed(text),
            Code::Oom => Error::Full(text),
            Code::Moved | Code::Ask => Error::Moved(text),
            // A full disk has no error code of its own, so it is recognised by its message.
            Code::Err if error.message().starts_with("disk full") => Error::Failed(text),
            _ if error.is_temporary() => Error::Transient(text),
            _ => Error::Refused(text),
        }
    }
}

/// Returns from the function with [`Error::Failed`].
macro_rules! fail {
    ($($text:tt)*) => { return Err($crate::error::Error::Failed(format!($($text)*))) };
}
pub(crate) use fail;

/// Prefixes an error with the file or step that it concerns.
pub(crate) trait Context<T> {
    fn context(self, subject: impl Display) -> Result<T>;
}

impl<T, E: Display> Context<T> for Result<T, E> {
    fn context(self, subject: impl Display) -> Result<T> {
        self.map_err(|error| Error::Failed(format!("{subject}: {error}")))
    }
}

/// Returns the start of `bytes` for a message.
pub(crate) fn printable(bytes: &[u8]) -> String {
    const SHOWN_BYTES_MAX: usize = 400;
    match bytes.get(..SHOWN_BYTES_MAX) {
        Some(start) => escaped(start) + "…",
        None => escaped(bytes),
    }
}

/// Escapes control characters and invalid UTF-8, so that data cannot control a terminal.
pub(crate) fn escaped(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for char in chunk.valid().chars() {
            if char.is_control() { text.extend(char.escape_default()) } else { text.push(char) }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}
