//! Automatic idempotency keys for writes that another node executes, until an upgrade from release 0.3.0 is finalized.
//! From then on the node makes each forwarded write run exactly once by itself.
//!
//! If a leader dies before it replies, the forwarding node cannot know whether the write was executed, and
//! reports an unknown outcome. A popped element would then be lost, and so would a job that a queue library
//! moves with a script or a transaction. With an idempotency key the request can be repeated, and the next
//! leader returns the original reply.
//!
//! The result of other ("plain") writes could be read back, but few programs do that: a worker exits when its
//! heartbeat returns `UNKNOWN`. Plain writes get an idempotency key too if they are not pipelined and their
//! rate is low.

use crate::base::time;
use crate::execute::request_ids::RequestIds;
use crate::shared::Shared;
use kvorum_model::{Flags, Run};
use kvorum_node::{Mode, Request, Session};

/// The maximum number of arguments with which a plain write (neither a pop nor a script) gets an automatic
/// idempotency key. A longer write might be split within a shard.
const PLAIN_WORDS_MAX: usize = 1_000;

/// Returns whether a request is a pop or a writing script, whose reply may hold the only copy of some data.
fn is_pop_or_script(request: &Request<'_>) -> bool {
    let spec = request.spec;
    spec.is_write() && (spec.runs_scripts() || spec.flags.has(Flags::TAKES))
}

impl Shared {
    /// Returns how many of `requests` to forward together, and gives `session` an idempotency key if they need one (see
    /// [`RequestIds::assign`]). None is needed once the node resolves lost replies by itself (`has_calls`).
    pub(crate) fn assign_request_id(&self, session: &mut Session, requests: &[Request<'_>]) -> usize {
        if self.node.has_calls() { requests.len() } else { self.request_ids.assign(session, requests) }
    }

    /// Calls [`RequestIds::assign_to_transaction`], unless the node resolves lost replies by itself (`has_calls`).
    pub(crate) fn assign_transaction_id(&self, session: &mut Session, requests: &[Request<'_>]) {
        if !self.node.has_calls() {
            self.request_ids.assign_to_transaction(session, requests);
        }
    }
}

impl RequestIds {
    /// Gives `session` an idempotency key if `requests` need one, and returns how many of the requests to forward
    /// together. An idempotency key covers one write, so a pipeline of pops or scripts is forwarded in several batches.
    /// Keys for other writes, and such splits, are limited in rate; beyond that rate the requests are forwarded
    /// together without a key.
    fn assign(&self, session: &mut Session, requests: &[Request<'_>]) -> usize {
        let is_write = |index: &usize| requests.get(*index).is_some_and(|request| request.spec.is_write());
        let Some(pop_index) = requests.iter().position(is_pop_or_script) else {
            // A plain write gets a key only if it is not pipelined, and the rate limit for optional keys allows it.
            if let [write] = requests
                && write.spec.is_write()
                && self.take_spare_for(write)
            {
                self.assign_if_unset(session);
            }
            return requests.len();
        };

        let other_write = (0..requests.len()).filter(|index| *index != pop_index).find(is_write);
        // Another write would require a split of the pipeline, which counts against the same rate limit.
        if other_write.is_some() && !self.take_spare(time::now()) {
            return requests.len();
        }
        // Forward the earlier writes first, without a key. The pop or script gets its own in a later batch.
        if other_write.is_some_and(|other_write| other_write < pop_index) {
            return pop_index;
        }

        self.assign_if_unset(session);
        // The batch ends before the next write, which the key must not cover.
        other_write.unwrap_or(requests.len())
    }

    /// Gives `session` an idempotency key if the transaction made of `requests` contains a write.
    fn assign_to_transaction(&self, session: &mut Session, requests: &[Request<'_>]) {
        let writes_data =
            |request: &Request<'_>| request.spec.is_write() && matches!(request.spec.run, Run::Data(_));
        if requests.iter().any(writes_data) {
            self.assign_if_unset(session);
        }
    }

    /// Returns whether a plain write (neither a pop nor a script) gets an idempotency key, and if so counts that
    /// against the rate limit.
    fn take_spare_for(&self, write: &Request<'_>) -> bool {
        let can_have_one = matches!(write.spec.run, Run::Data(_)) && write.namespace.mode() == Mode::Strong;
        can_have_one && write.args.len() <= PLAIN_WORDS_MAX && self.take_spare_for_plain(time::now())
    }

    /// Generates an idempotency key for `session`, unless the client has chosen one.
    fn assign_if_unset(&self, session: &mut Session) {
        session.request_id.get_or_insert_with(|| self.make());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use kvorum_node::NamespaceId;

    /// Regression: `HGETDEL` was not flagged as a command that removes the data it returns, so in a pipeline
    /// it got no automatic idempotency key.
    #[test]
    fn a_pipelined_hgetdel_gets_an_idempotency_key() {
        for (line, gets_key) in [("HGETDEL h FIELDS 1 f", true), ("LPOP l", true), ("HDEL h f", false)] {
            let lines = [line, "GET k"].map(|line| line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
            let requests = lines.each_ref().map(|words| Request::resolve(NamespaceId::ZERO, words).unwrap());
            let mut session = Session::new();
            assert_eq!(RequestIds::default().assign(&mut session, &requests), 2, "{line}");
            assert_eq!(session.request_id.is_some(), gets_key, "{line}");
        }
    }
}
