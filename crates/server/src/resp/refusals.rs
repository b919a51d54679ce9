//! Refuses the rest of a pipeline after an [`Interruption`]. The connection decides where the pipeline ends.

use super::blocks::{gather_replies, units};
use super::pipeline::Pipeline;
use super::wire::ClientSocket;
use kvorum_model::{Cause, Code, Invariant, Reply};
use kvorum_node::{Interruption, Request};
use std::io;

fn refuses_unit(interruption: &Interruption, unit: &[Request<'_>]) -> bool {
    unit.iter().any(|request| interruption.refuses(request.spec))
}

impl Pipeline {
    /// Interrupts the pipeline if `reply`, which belongs to a write, is a temporary error.
    pub(super) fn note_failure(&mut self, reply: &Reply) {
        self.session.note_failure(reply, &mut self.refusal);
    }

    /// Like [`Pipeline::note_failure`], for the collected replies. They answer the leading `requests`.
    pub(super) fn note_failures(&mut self, requests: &[Request<'_>]) {
        if self.refusal.is_none() {
            self.refusal = self.shared().node.interruption(&self.session.node, requests, &self.replies);
        }
    }

    /// Returns whether the pipeline is interrupted by an ordinary state, which the next ones will probably meet too: a
    /// limit of its user, the role of a standby, or a `WATCH` that fails.
    pub(super) fn has_lasting_refusal(&self) -> bool {
        let Some(interruption) = &self.refusal else { return self.session.lacks_only_condition() };

        let node = &self.shared().node;
        let error = interruption.error();
        let is_standby =
            error.cause() == Cause::Role && !node.is_writable(node.current(self.session.namespace));
        is_standby || error.code() == Code::Limit
    }

    /// Returns the leading `requests` that may run.
    #[inline]
    pub(super) fn until_refused<'p, 'r>(&self, requests: &'p [Request<'r>]) -> &'p [Request<'r>] {
        let Some(interruption) = &self.refusal else { return requests };
        let count = units(requests).take_while(|unit| !refuses_unit(interruption, unit)).flatten().count();
        requests.get(..count).expect_or_default()
    }

    /// Refuses the leading `requests` that may not run after a command of the pipeline has failed for a temporary
    /// reason, and returns their number. A transaction from `MULTI` to `EXEC` is refused as a whole.
    pub(super) async fn refuse_leading(
        &mut self,
        requests: &[Request<'_>],
        wire: &mut ClientSocket,
    ) -> io::Result<usize> {
        let Some(interruption) = &self.refusal else { return Ok(0) };
        let count = units(requests).take_while(|unit| refuses_unit(interruption, unit)).flatten().count();
        let refused = requests.get(..count).expect_or_default();

        // A refused write uses up the idempotency key that was set for it.
        if self.session.node.request_id.is_some() && refused.iter().any(|request| request.spec.is_write()) {
            self.session.node.request_id = None;
        }

        // As in any failed transaction, `MULTI` gets `OK`, its commands get `QUEUED`, and only `EXEC` keeps the error.
        let mut replies = vec![Reply::Error(interruption.error()); count];
        gather_replies(refused, &mut replies);
        for reply in replies {
            self.session.shared.command_stats.failed(&reply);
            self.add(reply);
        }

        self.send_if_long(wire).await?;
        Ok(count)
    }
}
