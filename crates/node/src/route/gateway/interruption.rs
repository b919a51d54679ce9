//! Ends a pipeline at a write that the cluster could not complete.
//!
//! Later commands may rely on that write, as `LPUSH queue job` relies on `HSET job …`. So they are refused, and what
//! takes effect of a pipeline is a prefix of it.

use crate::node::Node;
use kvorum_catalog::{Mode, NamespaceId, is_mutated, reach};
use kvorum_execute::{Request, Session};
use kvorum_model::{Code, ErrorReply, Invariant, Reply};

/// Returns the error for the commands that follow a write which has failed with `error`, unless that is an error of
/// the write itself.
pub(crate) fn refusal_after(error: &ErrorReply) -> Option<ErrorReply> {
    // After `TRYAGAIN`, some clients repeat the whole pipeline.
    let code = match error.code() {
        Code::Unknown | Code::Unavailable => "UNAVAILABLE",
        Code::TryAgain => "TRYAGAIN",
        _ => return None,
    };
    Some(ErrorReply::new(format!(
        "{code} an earlier write of the pipeline was interrupted: nothing was executed"
    )))
}

/// Like [`refusal_after`], for any request and its reply.
pub(crate) fn refusal_after_reply(request: &Request<'_>, reply: &Reply) -> Option<ErrorReply> {
    reply.error().filter(|_| request.spec.is_write()).and_then(refusal_after)
}

impl Node {
    /// Returns the error for the rest of a pipeline, if one of the writes among `requests` was interrupted: it was
    /// not executed, or its outcome is unknown, for lack of a leader or of a reply. `replies` belong to the leading
    /// requests.
    pub fn interruption(
        &self,
        session: &Session,
        requests: &[Request<'_>],
        replies: &[Reply],
    ) -> Option<ErrorReply> {
        requests.iter().zip(replies).find_map(|(request, reply)| {
            refusal_after_reply(request, reply).filter(|_| self.keeps_order(session, request.namespace))
        })
    }

    /// Like [`Node::interruption`], for the error of a transaction or of a command that is built from transactions.
    pub fn interruption_by(
        &self,
        session: &Session,
        namespace: NamespaceId,
        error: &ErrorReply,
    ) -> Option<ErrorReply> {
        refusal_after(error).filter(|_| self.keeps_order(session, namespace))
    }

    /// Gives the requests that have no reply yet an error, if one of the replies from index `from` on has
    /// interrupted the pipeline.
    pub(crate) fn refuse_after_interruption(
        &self,
        session: &mut Session,
        requests: &[Request<'_>],
        replies: &mut Vec<Reply>,
        from: usize,
    ) {
        if replies.len() >= requests.len() || is_mutated!("pipeline-continues") {
            return;
        }
        let (asked, answered) =
            (requests.get(from..).expect_or_default(), replies.get(from..).expect_or_default());
        if let Some(refusal) = self.interruption(session, asked, answered) {
            reach!("call/pipeline-interrupted");
            replies.resize(requests.len(), Reply::Error(refusal));
            // The idempotency key was meant for one of these writes, not for the connection's next one.
            session.request_id = None;
        }
    }

    fn keeps_order(&self, session: &Session, namespace: NamespaceId) -> bool {
        let known = self.inner.namespaces.get(namespace.id());
        // With partial replies, other groups have already executed later commands.
        !session.own_shards
            && !session.has_partial_replies()
            && namespace.mode() == Mode::Strong
            && known.is_some_and(|known| !known.settings().unordered_pipelines)
    }
}
