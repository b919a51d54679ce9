//! Decides which commands of a session are refused after a temporary error, or because of their request id.

use super::kinds::routes_writes;
use super::{Admitted, Session};
use kvorum_model::{Args, Code, CommandSpec, ErrorReply, Reply, Run, SessionCommand, resolve};
use kvorum_node::Interruption;

impl Session {
    /// Protects the commands behind one that has failed with a temporary error. The client may have sent them already,
    /// and the cause may have passed when they arrive.
    pub(super) fn note_refusal(&mut self, spec: &CommandSpec, error: &ErrorReply) {
        if !error.is_temporary() {
            return;
        }

        // The refused write consumes its request id, which would otherwise apply to the next, unrelated write.
        if spec.is_write() || self.queue.is_some() {
            self.node.request_id = None;
        }

        match spec.run {
            // The client regards its transaction as ended, so later commands must not be queued.
            Run::Session(SessionCommand::Exec) => _ = self.discard(),
            // The transaction must fail too, instead of running without its condition.
            Run::Session(SessionCommand::Watch) => self.watched.refusal = Some(error.clone()),
            // Close the connection, so that no later write uses the previous namespace or durability. Client
            // libraries repeat `SELECT` when they reconnect.
            run => self.closing |= routes_writes(run) && self.queue.is_none(),
        }
    }

    /// Sets `interruption` if `reply`, which belongs to a write or a transaction, is a temporary error.
    pub(crate) fn note_failure(&self, reply: &Reply, interruption: &mut Option<Interruption>) {
        if let Some(error) = reply.error() {
            self.interrupt(error, interruption);
        }
    }

    /// Lifts the refusals that hold until the end of a pipeline.
    pub(crate) fn end_pipeline(&mut self) {
        self.is_throttled = false;
        self.forget_failed_changes();
    }

    /// Sets `interruption` if `error` interrupts the pipeline and no earlier error has.
    fn interrupt(&self, error: &ErrorReply, interruption: &mut Option<Interruption>) {
        if interruption.is_none() {
            *interruption = self.shared.node.interruption_by(&self.node, self.namespace, error);
        }
    }

    /// Returns the error for a command that is not a data command, if it must not be executed. `interruption` is set
    /// while the pipeline is interrupted. Commands that change only the connection are always executed, so that its
    /// state is what the client expects. A refused `EXEC` ends its transaction. A write that cannot honour a pending
    /// request id is refused as well.
    ///
    /// A command that admission has already refused keeps that error, so the result is `None`. If it is a write or
    /// part of a transaction, its error may set `interruption`.
    pub(crate) fn refusal_of(
        &mut self,
        admitted: &Admitted<'_>,
        args: Args<'_>,
        interruption: &mut Option<Interruption>,
    ) -> Option<ErrorReply> {
        let refusal = interruption.as_ref().map(Interruption::error);
        match admitted {
            Admitted::Refused(error) => {
                let spec = resolve(args).ok()?;
                let is_in_transaction =
                    self.queue.is_some() || matches!(spec.run, Run::Session(SessionCommand::Watch));
                if spec.is_write() || is_in_transaction {
                    self.interrupt(error, interruption);
                    // After a refusal by the user's limit, the rest of the pipeline must not use up the user's rate.
                    self.is_throttled |= interruption.is_some() && error.code() == Code::Limit;
                }

                self.note_refusal(spec, error);
                None
            }
            Admitted::Exec => {
                let interruption = interruption.as_ref()?;
                let queue = self.queue.as_ref()?;
                let is_refused =
                    interruption.refuses_all() || queue.any(|spec, _| interruption.refuses(spec));
                if !is_refused {
                    return None;
                }

                self.node.request_id = None;
                // A transaction that has already failed keeps its own error.
                let own_error = self.take_queue().err();
                self.watched.clear();
                own_error.or(refusal)
            }
            Admitted::Watch(_) if interruption.as_ref()?.refuses_all() => refusal,
            Admitted::Own(spec, _) if spec.is_publish() => refusal,
            Admitted::Own(spec, _) if spec.is_write() || drops_namespace(spec.run) => {
                // A refused write consumes its request id.
                if refusal.is_some() {
                    self.node.request_id = None;
                    return refusal;
                }
                if supports_request_id(spec.run) {
                    return None;
                }

                let unused_id = self.node.request_id.take();
                let name = spec.name.to_ascii_uppercase().replace('|', " ");
                unused_id.map(|_| {
                    ErrorReply::new(format!("ERR request ids do not cover {name}: nothing was executed"))
                })
            }
            _ => None,
        }
    }
}

/// Returns whether a command of the session writes keys, which it does under the request id.
fn supports_request_id(run: Run) -> bool {
    matches!(
        run,
        Run::Session(
            SessionCommand::Move | SessionCommand::CopyToDatabase | SessionCommand::FlushWithIndexes
        )
    )
}

fn drops_namespace(run: Run) -> bool {
    matches!(run, Run::Session(SessionCommand::NamespaceDrop))
}
