//! Ends a pipeline at a write that has failed for a temporary reason.
//!
//! Later commands may rely on that write, as `LPUSH queue job` relies on `HSET job …`, and the reason may have passed
//! when their turn comes. So the evaluation of a list of commands stops after such a write, and the gateway node refuses
//! the rest. What takes effect of a pipeline is thus a prefix of it.

use kvorum_model::{Cause, CommandSpec, ErrorReply, Flags, Reply};

/// The state of a pipeline after a write has failed for a temporary reason.
#[derive(Debug, Clone)]
pub struct Interruption {
    error: ErrorReply,
}

impl Interruption {
    /// Returns the interruption of a pipeline by a write that has failed with `error`, if that is temporary. It holds
    /// the error with which the later commands are refused, because they may rely on that write.
    pub fn by_error(error: &ErrorReply) -> Option<Interruption> {
        if !error.is_temporary() {
            return None;
        }
        // A standby refuses all writes alike. The error keeps its cause, by which `refuses_all` lets reads pass.
        if error.cause() == Cause::Role {
            return Some(Interruption { error: error.clone() });
        }

        // If the write may have run, the code is `UNAVAILABLE`, because some clients repeat the whole pipeline after
        // the other codes.
        let code = if error.is_unknown() { "UNAVAILABLE" } else { error.first_word() };
        let text = format!("{code} an earlier write of the pipeline was interrupted: nothing was executed");
        Some(Interruption { error: ErrorReply::new(text) })
    }

    /// Like [`Interruption::by_error`], for any command and its reply.
    #[inline]
    pub fn by_reply(spec: &CommandSpec, reply: &Reply) -> Option<Interruption> {
        let error = reply.error()?;
        if spec.is_write() { Interruption::by_error(error) } else { None }
    }

    /// Returns whether even reads are refused. A standby refuses writes for as long as it has that role, and must
    /// serve the reads that share a connection with them.
    pub fn refuses_all(&self) -> bool {
        self.error.cause() != Cause::Role
    }

    /// Returns whether a later command of the pipeline is refused.
    pub fn refuses(&self, spec: &CommandSpec) -> bool {
        self.refuses_all() || spec.is_write() || spec.is_publish() || spec.flags.has(Flags::BLOCKING)
    }

    /// Returns the error for a refused command.
    pub fn error(&self) -> ErrorReply {
        self.error.clone()
    }
}
