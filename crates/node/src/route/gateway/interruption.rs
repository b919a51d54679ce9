//! Applies an [`Interruption`] to the pipelines of a session.

use crate::node::Node;
use kvorum_catalog::{Mode, NamespaceId, has_test_mutation, reach};
use kvorum_execute::{Interruption, Request, Session};
use kvorum_model::{ErrorReply, Invariant, Reply};

impl Node {
    /// Returns the interruption of a pipeline, if one of the writes among `requests` has failed for a temporary
    /// reason. `replies` belong to the leading requests.
    pub fn interruption(
        &self,
        session: &Session,
        requests: &[Request<'_>],
        replies: &[Reply],
    ) -> Option<Interruption> {
        requests.iter().zip(replies).find_map(|(request, reply)| {
            Interruption::by_reply(request.spec, reply)
                .filter(|_| self.keeps_order(session, request.namespace))
        })
    }

    /// Like [`Node::interruption`], for the error of a write that is not a data command, such as a transaction.
    pub fn interruption_by(
        &self,
        session: &Session,
        namespace: NamespaceId,
        error: &ErrorReply,
    ) -> Option<Interruption> {
        Interruption::by_error(error).filter(|_| self.keeps_order(session, namespace))
    }

    /// Returns the interruption by one of the replies from index `from` on, and refuses the requests that follow them.
    /// The caller must then return its replies, or apply the interruption to the requests that still have none.
    /// An interruption is a write that has failed for a temporary reason, and that later requests must not overtake.
    pub(crate) fn refuse_after_interruption(
        &self,
        session: &mut Session,
        requests: &[Request<'_>],
        replies: &mut Vec<Reply>,
        from: usize,
    ) -> Option<Interruption> {
        if replies.len() >= requests.len() || has_test_mutation!("pipeline-continues") {
            return None;
        }

        let asked = requests.get(from..).expect_or_default();
        let answered = replies.get(from..).expect_or_default();
        let interruption = self.interruption(session, asked, answered)?;
        reach!("call/pipeline-interrupted");

        refuse_next(&interruption, requests, replies);
        // The idempotency key was meant for one of these writes, not for the connection's next one.
        session.request_id = None;
        Some(interruption)
    }

    /// Returns whether the session's pipeline must take effect in order in this namespace. That of a Redis Cluster
    /// client (`own_shards`) need not.
    fn keeps_order(&self, session: &Session, namespace: NamespaceId) -> bool {
        let known = self.inner.namespaces.get(namespace.id());
        // With partial replies, other groups have already executed later commands.
        !session.own_shards
            && !session.has_partial_replies()
            && namespace.mode() == Mode::Strong
            && known.is_none_or(|known| !known.settings().unordered_pipelines)
    }
}

/// Refuses the requests that have no reply yet, up to the first that may run despite `interruption`.
pub(crate) fn refuse_next(interruption: &Interruption, requests: &[Request<'_>], replies: &mut Vec<Reply>) {
    while requests.get(replies.len()).is_some_and(|request| interruption.refuses(request.spec)) {
        replies.push(Reply::Error(interruption.error()));
    }
}
