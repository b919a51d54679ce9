//! Errors as clients see them.

use std::borrow::Cow;
use std::fmt;

/// An error reply: a code in capitals, a space, a sentence; without the leading `-`. The texts are those of Redis 7.2, which clients match on.
#[derive(Debug, Clone)]
pub struct ErrorReply(Cow<'static, str>, Cause);

/// The cause of an error whose code does not identify it: Redis uses the code `ERR` for all of these causes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Cause {
    /// The error's code, such as `WRONGTYPE`, already describes the cause. With the code `ERR`, the command
    /// itself is at fault.
    #[default]
    Coded,
    /// A limit is exceeded.
    TooLarge,
    /// The disk is full: nothing was written.
    DiskFull,
    /// The node's storage engine could not read the data.
    Storage,
    /// The store accepts no writes at present.
    NotWritable,
}

/// Compares only the text, because clients and other nodes see nothing else.
impl PartialEq for ErrorReply {
    fn eq(&self, other: &ErrorReply) -> bool {
        self.0 == other.0
    }
}

impl Eq for ErrorReply {}

impl ErrorReply {
    /// The limit for a reply in a cluster, however much memory the nodes have.
    pub const FORWARDED_BYTES_MAX: u64 = 62 << 20;

    /// An error with this text. Line ends become spaces, because they would break the protocol.
    pub fn new(text: impl Into<Cow<'static, str>>) -> ErrorReply {
        let text = text.into();
        if text.contains(['\r', '\n']) {
            return ErrorReply(Cow::Owned(text.replace(['\r', '\n'], " ")), Cause::Coded);
        }
        ErrorReply(text, Cause::Coded)
    }

    /// Sets the error's cause, such as a full disk, which its code `ERR` does not reveal.
    pub fn because_of(self, cause: Cause) -> ErrorReply {
        ErrorReply(self.0, cause)
    }

    /// Returns the error's cause, such as a full disk.
    pub fn cause(&self) -> Cause {
        self.1
    }

    /// Returns whether the command has failed because of the node's store, and not because of the data or a setting.
    pub fn is_store_failure(&self) -> bool {
        matches!(self.1, Cause::DiskFull | Cause::Storage | Cause::NotWritable) && self.code() != "OOM"
    }

    /// Encodes the error for other nodes. The cause is encoded as trailing newlines, since no error text
    /// contains any; a release without this encoding shows them as spaces.
    pub fn to_wire(&self) -> String {
        let line_ends = match self.1 {
            Cause::Coded => "",
            Cause::TooLarge => "\n",
            Cause::DiskFull => "\n\n",
            Cause::Storage => "\n\n\n",
            Cause::NotWritable => "\n\n\n\n",
        };
        format!("{}{line_ends}", self.0)
    }

    /// Decodes an error from another node.
    pub fn from_wire(to_wire: &str) -> ErrorReply {
        let text = to_wire.trim_end_matches('\n');
        let cause = match to_wire.len() - text.len() {
            1 => Cause::TooLarge,
            2 => Cause::DiskFull,
            3 => Cause::Storage,
            4 => Cause::NotWritable,
            _ => Cause::Coded,
        };
        ErrorReply::new(text.to_owned()).because_of(cause)
    }

    /// The whole text, code first.
    pub fn text(&self) -> &str {
        &self.0
    }

    /// The code: the first word.
    pub fn code(&self) -> &str {
        self.0.split(' ').next().unwrap_or_default()
    }

    /// Unknown or conflicting options.
    pub fn syntax() -> ErrorReply {
        ErrorReply::new("ERR syntax error")
    }

    /// An integer was expected, or it overflows.
    pub fn not_an_integer() -> ErrorReply {
        ErrorReply::new("ERR value is not an integer or out of range")
    }

    /// The key contains another data type.
    pub fn wrong_type() -> ErrorReply {
        ErrorReply::new("WRONGTYPE Operation against a key holding the wrong kind of value")
    }

    /// The key does not have the version required by `IFVERSION`.
    pub fn conflict(current: u64) -> ErrorReply {
        ErrorReply::new(format!("CONFLICT {current}"))
    }

    /// Returns the error for a command that an available (leaderless) namespace cannot execute, because it
    /// has to read before it writes, or needs types other than strings.
    pub fn needs_strong() -> ErrorReply {
        ErrorReply::new("ERR needs a strong namespace")
    }

    /// The requested values exceed the limit for one reply.
    pub fn long_reply(bytes_max: u64) -> ErrorReply {
        let limit = match bytes_max {
            ErrorReply::FORWARDED_BYTES_MAX => "the largest reply between nodes",
            _ => "a quarter of memory",
        };
        let text = format!("ERR the reply is over the limit of {bytes_max} bytes ({limit})");
        ErrorReply(Cow::Owned(text), Cause::TooLarge)
    }

    /// Wrong number of arguments; `name` as in the table (`get`, `client|setname`).
    pub fn wrong_arity(name: &str) -> ErrorReply {
        ErrorReply::new(format!("ERR wrong number of arguments for '{name}' command"))
    }
}

impl fmt::Display for ErrorReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ErrorReply {}

/// Why a command has no regular reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stop {
    /// Data must be read from the disk first; then evaluate the command again.
    WouldRead,
    /// The command exceeds the budget of a [short](crate::Pace::Short) evaluation.
    TooLong,
    /// The client gets this error; the command has no effects.
    Error(ErrorReply),
}

impl From<ErrorReply> for Stop {
    fn from(error: ErrorReply) -> Stop {
        Stop::Error(error)
    }
}
