//! Errors as clients see them.

use crate::error_code::{Code, Retry};
use std::borrow::Cow;
use std::fmt;

/// An error reply: a code in capitals, a space, a sentence; without the leading `-`. The texts are those of Redis 7.2,
/// which clients match on.
///
/// The text is only for clients. A script can choose any text, so every decision uses the other fields.
#[derive(Debug, Clone)]
pub struct ErrorReply {
    text: Cow<'static, str>,
    code: Code,
    cause: Cause,
    origin: Origin,
    outcome: Outcome,
}

/// The part of the server that an error comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The command itself, because of its arguments, its user or the data. It would fail in Redis too.
    Command,
    /// A script has returned or raised the error.
    Script,
    /// The node that has the data has refused a valid command, because of its state or one of its limits.
    Store,
    /// The request has not reached the data, or its reply has not come back.
    Routing,
}

/// What has become of a request that got an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The request has had no effect, and will have none.
    NotExecuted,
    /// The request may have been executed, or may still be.
    Unknown,
    /// The request has run, and its writes are kept.
    Executed,
}

/// The cause of an error, where its code does not identify it.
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
    /// The namespace has reached its `max-size`.
    NamespaceFull,
    /// The role of the namespace allows no writes.
    Role,
    /// Kvorum cannot execute the command in this place, for example in a script.
    Unsupported,
    /// The server has ended a script, and discarded its writes.
    ScriptAborted,
    /// Like `ScriptAborted`, at the request of a client.
    ScriptKilled,
    /// The request id has a record of another command.
    ReusedId,
    /// The number of arguments is wrong.
    Arity,
}

/// Compares only the text, because clients see nothing else.
impl PartialEq for ErrorReply {
    fn eq(&self, other: &ErrorReply) -> bool {
        self.text == other.text
    }
}

impl Eq for ErrorReply {}

impl ErrorReply {
    /// The limit for a reply in a cluster, however much memory the nodes have.
    pub const FORWARDED_BYTES_MAX: u64 = 62 << 20;

    /// Creates an error from a text that a server has written. Its code determines the origin and the outcome.
    /// Line ends become spaces, because they would break the protocol.
    pub fn new(text: impl Into<Cow<'static, str>>) -> ErrorReply {
        let mut text = text.into();
        if text.contains(['\r', '\n']) {
            text = Cow::Owned(text.replace(['\r', '\n'], " "));
        }

        let code = Code::of_text(&text);
        // An error that is worth repeating says that the request has not reached the data, or its reply was lost.
        let origin = if code.retry() == Retry::Never { Origin::Command } else { Origin::Routing };
        let outcome = if code == Code::Unknown { Outcome::Unknown } else { Outcome::NotExecuted };
        ErrorReply { text, code, cause: Cause::Coded, origin, outcome }
    }

    /// Creates an error that a script has returned or raised. Its text means nothing to the server.
    pub fn of_script(text: String) -> ErrorReply {
        ErrorReply::new(text).with_origin(Origin::Script).with_outcome(Outcome::Executed)
    }

    /// Creates the error for a valid command that Kvorum cannot execute in this place.
    pub fn unsupported(text: impl Into<Cow<'static, str>>) -> ErrorReply {
        ErrorReply::new(text).because_of(Cause::Unsupported)
    }

    /// Sets the error's cause, and the origin that follows from it.
    pub fn because_of(self, cause: Cause) -> ErrorReply {
        let origin = match cause {
            Cause::Coded | Cause::ReusedId | Cause::Arity => self.origin,
            Cause::TooLarge
            | Cause::DiskFull
            | Cause::Storage
            | Cause::NotWritable
            | Cause::NamespaceFull
            | Cause::Role
            | Cause::Unsupported
            | Cause::ScriptAborted
            | Cause::ScriptKilled => Origin::Store,
        };
        ErrorReply { cause, origin, ..self }
    }

    /// Sets the origin. The error of a script has no [`Code`] that the server knows.
    pub fn with_origin(self, origin: Origin) -> ErrorReply {
        let code = if origin == Origin::Script { Code::Other } else { self.code };
        ErrorReply { code, origin, ..self }
    }

    /// Sets the outcome.
    pub fn with_outcome(self, outcome: Outcome) -> ErrorReply {
        ErrorReply { outcome, ..self }
    }

    /// Returns an error with another text and its code, and with the same cause, origin and outcome.
    pub fn reworded(&self, text: String) -> ErrorReply {
        ErrorReply::new(text).because_of(self.cause).with_origin(self.origin).with_outcome(self.outcome)
    }

    /// The whole text, code first.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The first word of the text, which clients take for the code.
    pub fn first_word(&self) -> &str {
        self.text.split(' ').next().unwrap_or_default()
    }

    /// The text after its first word.
    pub fn message(&self) -> &str {
        self.text.split_once(' ').map_or("", |(_, message)| message)
    }

    /// Returns the code.
    pub fn code(&self) -> Code {
        self.code
    }

    /// Returns the error's cause, such as a full disk.
    pub fn cause(&self) -> Cause {
        self.cause
    }

    /// Returns where the error comes from.
    pub fn origin(&self) -> Origin {
        self.origin
    }

    /// Returns what has become of the request.
    pub fn outcome(&self) -> Outcome {
        self.outcome
    }

    /// Returns whether the request may or may not have been executed.
    pub fn is_unknown(&self) -> bool {
        self.outcome == Outcome::Unknown
    }

    /// Returns whether the server is responsible for the error, and not the command or script.
    pub fn is_from_server(&self) -> bool {
        match self.origin {
            Origin::Store | Origin::Routing => true,
            Origin::Command | Origin::Script => false,
        }
    }

    /// Returns whether the cause of the error may pass at any moment. The outcome may be unknown.
    pub fn is_temporary(&self) -> bool {
        self.is_from_server() && self.code.retry() != Retry::Never
    }

    /// Returns whether the error is temporary, and the request was certainly not executed.
    pub fn is_temporary_refusal(&self) -> bool {
        self.is_temporary() && self.outcome == Outcome::NotExecuted
    }

    /// Returns whether the error is a temporary refusal after which client libraries repeat the request.
    pub fn is_retryable(&self) -> bool {
        self.is_temporary_refusal() && self.code.retry() == Retry::ByLibrary
    }

    /// Returns whether the command has failed because of the state of the node, and not because of a limit.
    pub fn is_store_failure(&self) -> bool {
        self.is_temporary() || matches!(self.cause, Cause::DiskFull | Cause::Storage | Cause::NotWritable)
    }

    /// The request id has a record of another command.
    pub fn reused_id() -> ErrorReply {
        ErrorReply::new("ERR the request id was used for another command").because_of(Cause::ReusedId)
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
        let limit = ErrorReply::origin_of_reply_limit(bytes_max);
        let text = format!("ERR the reply is over the limit of {bytes_max} bytes ({limit})");
        ErrorReply::new(text).because_of(Cause::TooLarge)
    }

    /// Returns what determines a limit on replies, so that an error does not suggest more memory in vain.
    pub fn origin_of_reply_limit(bytes_max: u64) -> &'static str {
        match bytes_max {
            ErrorReply::FORWARDED_BYTES_MAX => "the largest reply between nodes",
            _ => "a quarter of memory",
        }
    }

    /// Wrong number of arguments; `name` as in the table (`get`, `client|setname`).
    pub fn wrong_arity(name: &str) -> ErrorReply {
        ErrorReply::new(format!("ERR wrong number of arguments for '{name}' command"))
            .because_of(Cause::Arity)
    }
}

impl fmt::Display for ErrorReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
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
