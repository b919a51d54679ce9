//! Keeps commands from running in a context that their sender has failed to leave.
//!
//! The commands behind a `SELECT` in a pipeline were sent on the assumption that it succeeds. If it fails, they are
//! refused until the pipeline corrects the context, or ends. A client that has read the error may go on, as in Redis.

use super::kinds::changes_connection;
use super::replies::Replies;
use super::tracking::CachingMode;
use super::{Queue, Session};
use crate::acl::DEFAULT;
use kvorum_model::{Args, CommandSpec, ErrorReply, Reply, Run, SessionCommand, find, lookup};

/// A part of a connection's state that decides what later commands do.
///
/// The protocol version, the client's names and `READONLY` are not among them. Libraries send these when they connect
/// and ignore a failure, which changes the effect of no command.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Context {
    Namespace,
    Past,
    User,
    Consistency,
    Transaction,
    Condition,
    RequestId,
    Tracking,
    Everything,
}

impl Context {
    /// Returns the command that usually changes this context.
    fn command(self) -> &'static str {
        match self {
            Context::Namespace => "SELECT",
            Context::Past => "ASOF",
            Context::User => "AUTH",
            Context::Consistency => "CONSISTENCY",
            Context::Transaction => "MULTI",
            Context::Condition => "WATCH",
            Context::RequestId => "CLIENT REQUESTID",
            Context::Tracking => "CLIENT TRACKING or CLIENT CACHING",
            Context::Everything => "RESET",
        }
    }

    /// Whether a successful change makes up for a failed one. It does not if each change adds to the earlier ones.
    fn can_be_corrected(self) -> bool {
        !matches!(self, Context::Consistency | Context::Condition)
    }
}

/// A change of the context that has failed.
pub(super) struct FailedChange {
    context: Context,
    /// Whether a retry may succeed, which then also holds for the commands behind it.
    is_temporary: bool,
}

impl FailedChange {
    fn refusal(&self) -> ErrorReply {
        let reason = format!("not executed, because the preceding {} failed", self.context.command());
        if self.is_temporary {
            ErrorReply::new(format!("UNAVAILABLE {reason}"))
        } else {
            ErrorReply::new(format!("ERR {reason}"))
        }
    }
}

/// Returns the command that `args` name, even if they are too few or too many.
fn named_command(args: Args<'_>) -> Option<SessionCommand> {
    let mut spec = lookup(args.name())?;
    if !spec.subcommands.is_empty() {
        spec = find(&[args.name(), b"|", args.at(1)].concat())?;
    }
    match spec.run {
        Run::Session(command) => Some(command),
        _ => None,
    }
}

/// Whether a command runs whatever the context: it only sets up or describes the connection, or checks the server.
fn is_independent(run: Run) -> bool {
    use SessionCommand as C;
    match run {
        Run::Session(C::Watch) => false,
        Run::Answer(_)
        | Run::Session(
            C::Info | C::ClientId | C::ClientInfo | C::AclWhoAmI | C::ClientTracking | C::ClientReply,
        ) => true,
        Run::Session(command) => changes_connection(command),
        _ => false,
    }
}

impl Session {
    /// Returns whether a change of the context has failed in the current pipeline.
    pub(crate) fn has_wrong_context(&self) -> bool {
        !self.failed_changes.is_empty()
    }

    /// Returns whether nothing but `WATCH` has failed in the current pipeline.
    pub(crate) fn lacks_only_condition(&self) -> bool {
        self.failed_changes.iter().all(|failed| failed.context == Context::Condition)
    }

    /// Forgets the failures at the end of a pipeline. The client knows of them from then on, if it gets replies.
    pub(super) fn forget_failed_changes(&mut self) {
        if self.replies == Replies::On {
            self.failed_changes.clear();
        }
    }

    /// Refuses a command if an earlier one of its pipeline has failed to change the connection's context, as a failed
    /// `SELECT` has. Commands that do not depend on the context pass. Inside `MULTI`, the `EXEC` is refused instead.
    pub(super) fn check_context(&mut self, spec: &CommandSpec) -> Result<(), ErrorReply> {
        // A failed `WATCH` (`Context::Condition`) concerns only `EXEC`.
        let failed = self.failed_changes.iter().find(|failed| failed.context != Context::Condition);
        let Some(failed) = failed else { return Ok(()) };
        if is_independent(spec.run) {
            return Ok(());
        }

        if let Some(queue) = &mut self.queue {
            queue.refusal = Some(failed.refusal());
            return Ok(());
        }

        // The request id would otherwise apply to the next, unrelated write.
        if spec.is_write() {
            self.node.request_id = None;
        }
        Err(failed.refusal())
    }

    /// Records from its reply whether a command that is not a data command has failed to change the connection's
    /// context, or has corrected such a failure. A command that was only queued has corrected nothing yet.
    pub(crate) fn note_context(&mut self, args: Args<'_>, reply: &Reply) {
        if reply.is_error() {
            self.note_change(args, Err(reply));
        } else if self.has_wrong_context() && !matches!(reply, Reply::Simple(text) if *text == "QUEUED") {
            self.note_change(args, Ok(()));
        }
    }

    /// Records that a transaction has ended with `reply`, and without making its changes of the context.
    pub(super) fn note_abandoned(&mut self, queue: &Queue, reply: &Reply) {
        for words in queue.words() {
            self.note_change(Args::new(&words), Err(reply));
        }
    }

    /// Forgets a failed `MULTI` or `WATCH` at the end of its transaction, and returns the error for that transaction.
    pub(super) fn take_failed_beginning(&mut self) -> Option<ErrorReply> {
        let is_beginning =
            |failed: &FailedChange| matches!(failed.context, Context::Transaction | Context::Condition);
        let refusal =
            self.failed_changes.iter().find(|failed| is_beginning(failed)).map(FailedChange::refusal);
        self.failed_changes.retain(|failed| !is_beginning(failed));
        refusal
    }

    /// Records whether a command such as `SELECT` or `AUTH` has failed to change the connection's context, or has
    /// corrected an earlier failure. While a failure is recorded, the rest of the pipeline is refused.
    fn note_change(&mut self, args: Args<'_>, outcome: Result<(), &Reply>) {
        let Some(command) = named_command(args) else { return };
        if matches!(command, SessionCommand::Exec | SessionCommand::Discard) {
            // The transaction has ended, so its failed `MULTI` or `WATCH` is forgotten.
            self.take_failed_beginning();
        }

        // A failure is harmless if the connection already has what the command asks for.
        let Some((context, is_in_effect)) = self.requested_context(command, args) else { return };
        if let Err(reply) = outcome
            && !is_in_effect
        {
            self.failed_changes.retain(|failed| failed.context != context);
            self.failed_changes.push(FailedChange {
                context,
                is_temporary: reply.error().is_some_and(ErrorReply::is_temporary),
            });
        } else if context.can_be_corrected() {
            self.failed_changes.retain(|failed| failed.context != context);
        }
    }

    /// Returns the context (a part of the connection's state, such as its namespace or user) that a command changes,
    /// and whether the connection has what it asks for anyway. That is so for clients that send `SELECT 0` without the
    /// permission, or a password to a server that needs none. Returns `None` if the command changes no context.
    fn requested_context(&self, command: SessionCommand, args: Args<'_>) -> Option<(Context, bool)> {
        use SessionCommand as C;
        let is = |index: usize, word: &str| args.at(index).eq_ignore_ascii_case(word.as_bytes());
        // Until a client has logged in, its commands are refused anyway.
        let is_user = |name: &[u8]| self.login.rights.user() == name || !self.is_authenticated();

        Some(match command {
            C::Select => {
                let node = &self.shared.node;
                (Context::Namespace, node.namespace(args.at(1)) == Some(node.current(self.namespace)))
            }
            C::AsOf if args.len() > 1 => (Context::Past, is(1, "NOW") && self.node.as_of.is_none()),
            C::Auth => (Context::User, is_user(if args.len() > 2 { args.at(1) } else { DEFAULT })),
            C::Hello => {
                // After `SETNAME`, the word `AUTH` is the client's name and not an option.
                let auth_index =
                    (1..args.len()).find(|index| is(*index, "AUTH") && !is(index - 1, "SETNAME"))?;
                (Context::User, is_user(args.at(auth_index + 1)))
            }
            C::Consistency if args.len() > 1 => (Context::Consistency, false),
            C::ReadWrite => (Context::Consistency, self.node.consistency.read.is_none()),
            C::Multi => (Context::Transaction, self.queue.is_some()),
            C::Watch => (Context::Condition, false),
            C::ClientRequestId => (Context::RequestId, false),
            C::ClientTracking => (Context::Tracking, is(2, "OFF")),
            // In the other modes, the next read is tracked without this command.
            C::ClientCaching if self.tracking.as_ref()?.choice == CachingMode::OptIn && !is(2, "NO") => {
                (Context::Tracking, false)
            }
            C::Reset => (Context::Everything, false),
            _ => return None,
        })
    }
}
