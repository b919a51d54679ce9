//! Refuses the rest of a pipeline after a write that the cluster could not complete, so that what takes effect is a
//! prefix of it. The connection decides where the pipeline ends.

use super::pipeline::Pipeline;
use super::wire::ClientSocket;
use crate::session::Admitted;
use kvorum_model::{ErrorReply, Reply, Run, SessionCommand};
use kvorum_node::Request;
use std::io;

impl Pipeline {
    /// Interrupts the pipeline if `reply` says that a write had no leader or got no reply.
    pub(super) fn note_failure(&mut self, reply: &Reply) {
        if let Some(error) = reply.error().filter(|_| self.refusal.is_none()) {
            let session = &self.session;
            self.refusal = session.shared.node.interruption_by(&session.node, session.namespace, error);
        }
    }

    /// Refuses `requests` if the pipeline is interrupted, and returns their number. Otherwise returns 0.
    pub(super) async fn refuse_all(
        &mut self,
        requests: &[Request<'_>],
        wire: &mut ClientSocket,
    ) -> io::Result<usize> {
        let Some(refusal) = self.refusal.clone().map(Reply::Error) else { return Ok(0) };
        for request in requests {
            self.session.node.request_id.take_if(|_| request.spec.is_write());
            self.session.shared.command_stats.failed(&refusal);
            self.add(refusal.clone());
        }
        self.send_if_long(wire).await?;
        Ok(requests.len())
    }

    /// Returns the error for a command that is not a data command, if it must not be executed. Commands that
    /// change only the connection always are, so that its state is what the client expects.
    pub(super) fn refusal_of(&mut self, admitted: &Admitted<'_>) -> Option<ErrorReply> {
        match admitted {
            Admitted::Exec => {
                let refusal = self.refusal.clone()?;
                self.session.discard().ok()?;
                self.session.node.request_id = None;
                Some(refusal)
            }
            Admitted::Watch(_) => self.refusal.clone(),
            Admitted::Own(spec, _) if spec.is_publish() => self.refusal.clone(),
            Admitted::Own(spec, _) if spec.is_write() => {
                let writes_keys =
                    matches!(spec.run, Run::Session(SessionCommand::Move | SessionCommand::CopyToDatabase));
                let unused_id =
                    self.session.node.request_id.take_if(|_| self.refusal.is_some() || !writes_keys);
                self.refusal.clone().or_else(|| {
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
