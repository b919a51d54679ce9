//! Refuses the rest of a pipeline after a write that the cluster could not complete, so that what takes effect is a
//! prefix of it. The connection decides where the pipeline ends.

use super::blocks::gather_replies;
use super::pipeline::Pipeline;
use super::wire::ClientSocket;
use kvorum_model::Reply;
use kvorum_node::Request;
use std::io;

impl Pipeline {
    /// Interrupts the pipeline if `reply` says that a write had no leader or got no reply.
    pub(super) fn note_failure(&mut self, reply: &Reply) {
        if self.refusal.is_none() {
            self.refusal = self.session.interruption_by(reply);
        }
    }

    /// Refuses `requests` if the pipeline is interrupted, and returns their number. Otherwise returns 0.
    pub(super) async fn refuse_all(
        &mut self,
        requests: &[Request<'_>],
        wire: &mut ClientSocket,
    ) -> io::Result<usize> {
        let Some(refusal) = self.refusal.clone().map(Reply::Error) else { return Ok(0) };
        self.session.node.request_id.take_if(|_| requests.iter().any(|request| request.spec.is_write()));
        let mut replies = vec![refusal; requests.len()];
        gather_replies(requests, &mut replies);
        for reply in replies {
            self.session.shared.command_stats.failed(&reply);
            self.add(reply);
        }
        self.send_if_long(wire).await?;
        Ok(requests.len())
    }
}
