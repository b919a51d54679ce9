//! Decides which commands of a session are refused after a temporary error, or because of their request id.

use super::kinds::routes_writes;
use super::{Admitted, Session};
use kvorum_model::{Args, CommandSpec, ErrorReply, Reply, Run, SessionCommand, resolve};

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
            Run::Session(SessionCommand::Exec) => _ = self.discard(),
            Run::Session(SessionCommand::Watch) => self.watched.refusal = Some(error.clone()),
            // Close the connection, so that no later write uses the previous namespace or durability. Client
            // libraries repeat `SELECT` when they reconnect.
            run => self.closing |= routes_writes(run) && self.queue.is_none(),
        }
    }

    /// Returns the error for the rest of the pipeline if `reply` says that a transaction had no leader or got no reply.
    pub(crate) fn interruption_by(&self, reply: &Reply) -> Option<ErrorReply> {
        self.shared.node.interruption_by(&self.node, self.namespace, reply.error()?)
    }

    /// Returns the error for a command that is not a data command, if it must not be executed. `interruption` is set
    /// while the pipeline is interrupted. Commands that change only the connection are always executed, so that its
    /// state is what the client expects.
    pub(crate) fn refusal_of(
        &mut self,
        admitted: &Admitted<'_>,
        args: Args<'_>,
        interruption: Option<&ErrorReply>,
    ) -> Option<ErrorReply> {
        match admitted {
            Admitted::Refused(error) => {
                self.note_refusal(resolve(args).ok()?, error);
                None
            }
            Admitted::Exec => {
                let refusal = interruption?;
                self.discard().ok()?;
                self.node.request_id = None;
                Some(refusal.clone())
            }
            Admitted::Watch(_) => interruption.cloned(),
            Admitted::Own(spec, _) if spec.is_publish() => interruption.cloned(),
            Admitted::Own(spec, _) if spec.is_write() || drops_namespace(spec.run) => {
                let unused_id =
                    self.node.request_id.take_if(|_| interruption.is_some() || !writes_keys(spec.run));
                interruption.cloned().or_else(|| {
                    let name = spec.name.to_ascii_uppercase().replace('|', " ");
                    unused_id.map(|_| {
                        ErrorReply::new(format!("ERR request ids do not cover {name}: nothing was executed"))
                    })
                })
            }
            _ => None,
        }
    }
}

/// Returns whether a command of the session writes keys, which it does with transactions.
pub(crate) fn writes_keys(run: Run) -> bool {
    matches!(run, Run::Session(SessionCommand::Move | SessionCommand::CopyToDatabase))
}

fn drops_namespace(run: Run) -> bool {
    matches!(run, Run::Session(SessionCommand::NamespaceDrop))
}
