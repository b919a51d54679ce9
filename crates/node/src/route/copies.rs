//! Continues requests in the copy that has replaced their namespace.
//!
//! From the replacement on, requests for the old namespace are refused and reads of its trees fail. So a reply that is
//! no error comes from the old data as a whole, and a request that has failed without an effect can run again.

use crate::node::Node;
use kvorum_catalog::NamespaceId;
use kvorum_catalog::link::{Access, Role};
use kvorum_catalog::tasks::Boxed;
use kvorum_execute::disk::Fetched;
use kvorum_execute::{Request, Session, Watched};
use kvorum_model::{Cause, Code, ErrorReply, Flags, Reply};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

const MAP_PAUSE: Duration = Duration::from_millis(20);
const MAP_WAIT_MAX: Duration = Duration::from_secs(5);

/// Bounds the attempts of a request that waits for a change of roles to reach all nodes.
#[derive(Default)]
pub(super) struct MapWait {
    start: Option<Instant>,
}

impl MapWait {
    /// Pauses, and returns whether another attempt is allowed.
    pub(super) async fn pause(&mut self) -> bool {
        let start = *self.start.get_or_insert_with(Instant::now);
        tokio::time::sleep(MAP_PAUSE).await;
        start.elapsed() < MAP_WAIT_MAX
    }
}

/// Returns whether a request with this reply has certainly changed nothing.
fn had_no_effect(request: &Request<'_>, reply: &Reply) -> bool {
    !request.spec.is_write() || reply.error().is_some_and(ErrorReply::is_temporary_refusal)
}

impl Node {
    /// Returns `requests`, with each namespace that has been replaced by a copy changed to that copy. The replacements
    /// are cached in `session`, and refreshed only if it follows copies and has no partly answered requests. A change
    /// discards the session's prefetched data.
    #[inline]
    pub(crate) fn in_copies<'q, 'r>(
        &self,
        session: &mut Session,
        requests: &'q [Request<'r>],
    ) -> Cow<'q, [Request<'r>]> {
        // Requests that some groups have already executed must finish where they have begun.
        if session.follows_copies && !session.has_partial_replies() {
            let copies = self.copies_of(requests);
            if copies != session.copies {
                session.copies = copies;
                session.resume(Fetched::default());
            }
        }

        let mut requests = Cow::Borrowed(requests);
        for (old, copy) in &session.copies {
            for request in requests.to_mut().iter_mut().filter(|request| request.namespace == *old) {
                request.namespace = *copy;
            }
        }
        requests
    }

    /// Returns the namespaces of `requests` that a copy has replaced, each with that copy.
    fn copies_of(&self, requests: &[Request<'_>]) -> Vec<(NamespaceId, NamespaceId)> {
        let mut copies = Vec::new();
        for run in requests.chunk_by(|one, next| one.namespace == next.namespace) {
            let old = run[0].namespace;
            if let Some(copy) = self.inner.namespaces.copy_of(old)
                && !copies.contains(&(old, copy))
            {
                copies.push((old, copy));
            }
        }
        copies
    }

    /// Returns the index from which `requests` must run again, because a copy has replaced their namespace meanwhile.
    /// `replies` belong to the leading requests.
    pub(crate) fn repeat_from(
        &self,
        session: &Session,
        requests: &[Request<'_>],
        replies: &[Reply],
    ) -> Option<usize> {
        let is_interrupted = |(request, reply): (&Request<'_>, &Reply)| {
            reply.is_error()
                && had_no_effect(request, reply)
                && self.inner.namespaces.copy_of(request.namespace).is_some()
        };
        let from = requests.iter().zip(replies).position(is_interrupted)?;
        self.can_repeat(session, requests, replies, from).then_some(from)
    }

    /// Returns whether all requests from the index `from` on may run again: the session follows replaced namespaces,
    /// none of these requests has had an effect, and no earlier write has interrupted the pipeline.
    fn can_repeat(
        &self,
        session: &Session,
        requests: &[Request<'_>],
        replies: &[Reply],
        from: usize,
    ) -> bool {
        // An earlier write that cannot be repeated has ended the pipeline.
        if self.interruption(session, requests, &replies[..from]).is_some() {
            return false;
        }

        // To keep their order, all later requests run again too.
        let can_repeat = |(index, request): (usize, &Request<'_>)| match replies.get(index) {
            Some(reply) => had_no_effect(request, reply),
            // A write without a reply may still have run in some groups, if the session has partial replies.
            None => !request.spec.is_write() || !session.has_partial_replies(),
        };
        session.follows_copies && requests.iter().enumerate().skip(from).all(can_repeat)
    }

    /// Returns whether a request was refused for a role that is about to end: the namespace is being switched, or this
    /// node knows it in another role than the leader does.
    pub(super) fn is_role_changing(&self, request: &Request<'_>, error: &ErrorReply) -> bool {
        let Some(known) = self.inner.namespaces.get(request.namespace.id()) else { return false };
        // A flush may have been refused by another namespace.
        if !error.is_temporary_refusal() || request.spec.flags.has(Flags::FLUSHES) {
            return false;
        }

        if error.code() == Code::Loading {
            return known.access() != Access::Loading;
        }
        let is_switching = self.delays_writes(request.namespace);
        error.cause() == Cause::Role && (known.access().allows_writes() || is_switching)
    }

    /// Returns the copy that has replaced a namespace in which a request has failed with `error`, if there is one.
    pub fn copy_after<'f>(
        &'f self,
        namespace: NamespaceId,
        error: &'f ErrorReply,
    ) -> Boxed<'f, Option<NamespaceId>> {
        Box::pin(async move {
            if let Some(cluster) = self.inner.cluster.get()
                && error.is_temporary_refusal()
                && self.expects_copy(namespace)
            {
                // The node that has refused may have a newer map. If this fails, the client gets that refusal.
                _ = cluster.unless_cut_off(cluster.current_namespaces()).await;
            }
            self.inner.namespaces.copy_of(namespace)
        })
    }

    /// Returns whether a transaction has failed without an effect, and a copy has replaced one of its namespaces.
    pub(super) async fn is_replaced_after(
        &self,
        requests: &[Request<'_>],
        watched: &Watched,
        error: &ErrorReply,
    ) -> bool {
        if error.is_unknown() {
            return false;
        }

        let mut namespaces: BTreeSet<NamespaceId> =
            requests.iter().map(|request| request.namespace).collect();
        namespaces.extend(watched.keys.iter().map(|(namespace, ..)| *namespace));
        for namespace in namespaces {
            if self.copy_after(namespace, error).await.is_some() {
                return true;
            }
        }
        false
    }

    /// Returns whether the role of a namespace is one in which a new copy may be about to replace it.
    fn expects_copy(&self, namespace: NamespaceId) -> bool {
        let known = self.inner.namespaces.get(namespace.id()).filter(|known| !known.is_dropped());
        known.is_some_and(|known| {
            matches!(
                known.settings().link().role,
                Role::Copying { has_state: true, .. } | Role::Pausing { .. } | Role::HandingOver { .. }
            )
        })
    }

    /// Executes requests wherever their keys are, and returns their replies in order once they may be sent.
    /// Returns at least one reply, but fewer than there are requests if the replies are large, or after an
    /// [interruption](Node::interruption). In that case, send them and call again with the requests that may still run.
    ///
    /// Requests that have failed without an effect are repeated if a new copy has replaced their namespace, or its role
    /// as a primary or standby is changing.
    pub fn serve<'f>(
        &'f self,
        session: &'f mut Session,
        requests: &'f [Request<'_>],
    ) -> Boxed<'f, Vec<Reply>> {
        Box::pin(async move {
            let mut replies = Vec::new();
            let mut map_wait = MapWait::default();

            // Each further pass needs another replacement, or a pause.
            loop {
                // Serving consumes the idempotency key, so it is saved for a repetition.
                let request_id = session.request_id.clone();
                let rest = self.in_copies(session, &requests[replies.len()..]);
                // Nested calls get `rest`, in which they find nothing to replace.
                let copies = std::mem::take(&mut session.copies);
                let mut served = self.serve_once(session, &rest).await;
                session.copies = copies;

                let refused = rest.iter().zip(&served).find_map(|(request, reply)| {
                    Some((request.namespace, reply.error().filter(|error| error.is_temporary_refusal())?))
                });
                if session.follows_copies
                    && let Some((namespace, error)) = refused
                {
                    // Called only to refresh this node's namespaces, so that `repeat_from` sees a new copy.
                    self.copy_after(namespace, error).await;
                }

                let mut from = self.repeat_from(session, &rest, &served);
                // Without a copy, a refusal is still repeated after a pause if the namespace's role as a primary or
                // standby is changing.
                if from.is_none()
                    && refused.is_some()
                    && let Some(first) = rest.iter().zip(&served).position(|(request, reply)| {
                        reply.error().is_some_and(|error| self.is_role_changing(request, error))
                    })
                    && self.can_repeat(session, &rest, &served, first)
                    && map_wait.pause().await
                {
                    from = Some(first);
                }

                // The requests from the index `from` on run again, so their replies are dropped.
                served.truncate(from.unwrap_or(served.len()));
                if replies.is_empty() {
                    replies = served;
                } else {
                    replies.append(&mut served);
                }

                let Some(from) = from else { return replies };
                session.rewind(request_id, &rest[..from]);
            }
        })
    }
}
