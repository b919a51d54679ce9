//! The entry points through which connections execute commands on a cluster.

use super::cancel::Losses;
use super::execution_site::ExecutionSite;
use super::router::{FirstAttempt, RouteOptions, Router};
use crate::available;
use crate::node::Node;
use crate::route::reply_limit::ReplyLimit;
use crate::runtime::{Cluster, now};
use kvorum_catalog::tasks::Boxed;
use kvorum_catalog::words::ReadMode;
use kvorum_catalog::{Mode, NamespaceId};
use kvorum_execute::counters::Unit;
use kvorum_execute::disk::dropped;
use kvorum_execute::limits::ReplySizeCounter;
use kvorum_execute::namespaces::ReplicationMode;
use kvorum_execute::{Request, RestrictedRequests, Session, Watched};
use kvorum_model::{ErrorReply, Invariant, Keyspace, Reply, Run};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

impl Node {
    /// Returns whether the node belongs to a cluster. If so, requests may have to go through
    /// [`serve`](Node::serve) and related methods. The standalone methods report when that is the case.
    pub fn is_clustered(&self) -> bool {
        self.inner.cluster.get().is_some()
    }

    /// Returns whether all commands in strong namespaces are forwarded to leaders. This never changes back.
    pub fn is_replicated(&self) -> bool {
        let mode = self.inner.cluster.get().map(|cluster| cluster.standalone.replication_mode());
        mode == Some(ReplicationMode::Replicated)
    }

    /// Executes requests wherever their keys are, and returns the replies to the leading ones. This is like
    /// [`Node::serve`], but repeats nothing if a copy replaces a namespace meanwhile.
    pub(in crate::route) async fn serve_once(
        &self,
        session: &mut Session,
        requests: &[Request<'_>],
    ) -> Vec<Reply> {
        let Some(cluster) = self.inner.cluster.get() else {
            let mut replies = Vec::with_capacity(requests.len());
            self.serve_standalone(session, requests, &mut replies).await;
            return replies;
        };

        self.count_for_leader(session, requests, None);

        // The short route sends a pipeline whose keys are all in one replica group unsplit to its leader.
        if let Some(route) = self.short_route(cluster, session, requests) {
            return match self.try_short_route(cluster, route, session, requests).await {
                Ok(replies) => replies,
                Err(tried) => self.continue_from(cluster, session, requests, tried).await,
            };
        }

        // Scripts that are called by their digest are replaced with their text, which the leader may not have.
        let Some(resolved_scripts) = self.resolve_scripts(requests) else {
            return self.serve_with_access_rules(cluster, session, requests).await;
        };
        let words = resolved_scripts.words(requests);
        let requests = resolved_scripts.requests(requests, &words);
        self.serve_with_access_rules(cluster, session, &requests).await
    }

    /// Serves requests of which the short route, a single attempt at the leader of their one replica group, has left
    /// some without a reply. `tried` is the outcome of that attempt.
    fn continue_from<'s>(
        &'s self,
        cluster: &'s Arc<Cluster>,
        session: &'s mut Session,
        requests: &'s [Request<'s>],
        tried: FirstAttempt,
    ) -> Boxed<'s, Vec<Reply>> {
        Box::pin(async move {
            let lost = Arc::clone(&session.lost_answer);
            let waits = Arc::clone(&session.waits);
            let router = Router { node: self, cluster, own_shards: false, lost_answer: &lost, waits: &waits };
            self.serve_keys(&router, session, requests, Some(tried)).await
        })
    }

    /// Serves requests, attaching the session's access rules to scripts.
    fn serve_with_access_rules<'s>(
        &'s self,
        cluster: &'s Arc<Cluster>,
        session: &'s mut Session,
        requests: &'s [Request<'s>],
    ) -> Boxed<'s, Vec<Reply>> {
        // Box the large future, so that it is not embedded in the caller's.
        if session.rules.is_none() {
            return Box::pin(self.serve_clustered(cluster, session, requests));
        }

        Box::pin(async move {
            let rules = session.rules.clone();
            let restricted = RestrictedRequests::of(rules.as_ref(), requests);
            let bound = restricted.as_ref().map(|restricted| restricted.requests(requests));
            self.serve_clustered(cluster, session, bound.as_deref().unwrap_or(requests)).await
        })
    }

    /// Serves requests on a cluster, passing each run of similar ones to the path for their kind. Returns only the
    /// first replies if they are large in total, or if a write has failed for a temporary reason. Rare paths are boxed,
    /// because this future is created for every buffer and is as large as its largest path.
    async fn serve_clustered(
        &self,
        cluster: &Arc<Cluster>,
        session: &mut Session,
        requests: &[Request<'_>],
    ) -> Vec<Reply> {
        let lost = Arc::clone(&session.lost_answer);
        let waits = Arc::clone(&session.waits);
        let router =
            Router { node: self, cluster, own_shards: session.own_shards, lost_answer: &lost, waits: &waits };

        let mut replies = Vec::with_capacity(requests.len());
        let mut reply_size = ReplySizeCounter::default();
        // The number of replies that have been checked for an interruption.
        let mut checked = 0;
        loop {
            let interruption = self.refuse_after_interruption(session, requests, &mut replies, checked);
            checked = replies.len();
            if interruption.is_some() || reply_size.is_enough(&replies) {
                return replies;
            }

            // Requests that an earlier call has begun come first.
            let rest = requests.get(replies.len()..).expect_or_default();
            if let Some(begun) = session.partial_replies.as_ref().map(|held| held.requests()) {
                let unanswered = rest.get(..begun).unwrap_or(rest);
                replies.extend(self.serve_keys(&router, session, unanswered, None).await);
                continue;
            }

            if cluster.standalone.replication_mode() != ReplicationMode::Replicated {
                self.serve_standalone(session, requests, &mut replies).await;
                if replies.len() > checked {
                    continue;
                }
            }

            let Some(first) = requests.get(replies.len()) else { return replies };
            let rest = requests.get(replies.len()..).expect_or_default();
            if !self.has(first.namespace) {
                replies.push(refuse(session, first, self.absence_of(first.namespace)));
                continue;
            }

            // `FLUSHALL` empties the numbered namespaces, regardless of the selected one.
            let is_for_all = matches!(first.spec.run, Run::Keyspace(Keyspace::FlushAll));
            let namespace = if is_for_all { self.current(NamespaceId::ZERO) } else { first.namespace };
            match router.execution_site(namespace).await {
                // The namespace is replicated, and is served below.
                ExecutionSite::Members => {}
                ExecutionSite::Standalone => {
                    // A `FLUSHALL` runs in database 0 here. The next pass executes any other request.
                    if namespace != first.namespace {
                        let mut reply = Vec::new();
                        self.serve_standalone(session, &[Request { namespace, ..*first }], &mut reply).await;
                        replies.append(&mut reply);
                    }
                    continue;
                }
                ExecutionSite::None(error) => {
                    replies.push(refuse(session, first, error));
                    continue;
                }
            }

            if let Run::Keyspace(kind) = first.spec.run {
                replies.push(self.serve_all_keys(&router, session, kind, first).await);
                continue;
            }

            let alike = self.leading_alike(first.namespace.mode(), rest);
            if first.namespace.mode() == Mode::Available {
                replies.extend(Box::pin(self.serve_available(cluster, session, alike)).await);
                continue;
            }
            replies.extend(self.serve_keys(&router, session, alike, None).await);
        }
    }

    /// Returns the leading requests that are served together in namespaces of `mode`, and at least one. Keyspace
    /// commands end the run, so that they see the earlier writes.
    fn leading_alike<'r, 'a>(&self, mode: Mode, requests: &'r [Request<'a>]) -> &'r [Request<'a>] {
        let is_alike = |request: &&Request<'_>| {
            request.namespace.mode() == mode
                && !matches!(request.spec.run, Run::Keyspace(_))
                && (mode == Mode::Available || self.has(request.namespace))
        };

        let count = requests.iter().take_while(is_alike).count().max(1);
        requests.get(..count).expect_or_default()
    }

    /// Serves a command over all keys of a namespace, such as `SCAN`, `DBSIZE` or `FLUSHDB`. A flush consumes the
    /// session's idempotency key, if it has one.
    async fn serve_all_keys(
        &self,
        router: &Router<'_>,
        session: &mut Session,
        kind: Keyspace,
        request: &Request<'_>,
    ) -> Reply {
        if let Some(id) = session.request_id.take_if(|_| request.spec.is_write()) {
            let flush: Boxed<'_, Reply> = Box::pin(router.flush_once(request, &id, &mut session.written));
            return flush.await;
        }

        // The router serves strong namespaces, and any flush. Reads of an available namespace merge the keys of all
        // nodes. Boxed to keep the nesting of futures within the compiler's limits.
        let serving: Boxed<'_, Reply> = if request.namespace.mode() == Mode::Strong || request.spec.is_write()
        {
            Box::pin(router.keyspace(kind, request, &mut session.written))
        } else {
            let service = &router.cluster.available;
            Box::pin(available::keyspace(self, service, &session.consistency, kind, request))
        };
        serving.await
    }

    /// Serves requests in strong namespaces, each on the groups of its keys. The first write consumes the session's
    /// idempotency key. `tried` is the outcome of an attempt that has already been made at one leader, if any. Also
    /// stores in the session how old the data of any stale read may be.
    async fn serve_keys(
        &self,
        router: &Router<'_>,
        session: &mut Session,
        requests: &[Request<'_>],
        tried: Option<FirstAttempt>,
    ) -> Vec<Reply> {
        let Some(first) = requests.first() else { return Vec::new() };

        let first_write = requests.iter().position(|request| request.spec.is_write());
        let id = if first_write.is_some() { session.request_id.take() } else { None };
        let read = self.read_mode(session, first.namespace);
        let age_ms = AtomicU64::new(0);
        let replied = AtomicU64::new(0);
        let options =
            RouteOptions { read, id: first_write.zip(id.as_deref()), age_ms: &age_ms, replied: &replied };

        // If an attempt under a server-generated idempotency key loses its reply, it could still run later.
        // `confirm_command` rules that out.
        let losses = Losses::begin(router.lost_answer);
        let mut replies = router.requests(requests, options, session, tried).await;
        if let Some((index, id)) = first_write.zip(losses.end(id.as_deref()))
            && let Some((request, reply)) = requests.get(index).zip(replies.get_mut(index))
        {
            let confirm: Boxed<'_, ()> = Box::pin(router.confirm_command(request, id, options, reply));
            confirm.await;
        }

        session.age_ms = age_ms.into_inner();
        replies
    }

    /// Serves requests in available namespaces on the replicas of their keys. Returns the replies to the leading ones.
    async fn serve_available(
        &self,
        cluster: &Cluster,
        session: &mut Session,
        requests: &[Request<'_>],
    ) -> Vec<Reply> {
        // Available namespaces do not support request ids (idempotency keys). The write that gets the id is refused,
        // which must not affect its neighbours, so the requests before it are served first.
        let first_write = requests.iter().position(|request| request.spec.is_write());
        let requests = match first_write.filter(|_| session.request_id.is_some()) {
            Some(0) => {
                session.request_id = None;
                return vec![Reply::Error(ErrorReply::new("ERR request ids need a strong namespace"))];
            }
            Some(index) => requests.get(..index).expect_or_default(),
            None => requests,
        };

        let begun = now();
        let receipts = session.written.receipts.get_or_insert_default();
        let replies =
            available::serve(self, &cluster.available, &session.consistency, receipts, requests).await;
        session.waits.forwarded(begun);
        replies
    }

    /// Counts the requests that need a leader, for the planner. `watched` is set for a transaction.
    pub(crate) fn count_for_leader(
        &self,
        session: &Session,
        requests: &[Request<'_>],
        watched: Option<&Watched>,
    ) {
        let needs_leader = |request: &Request<'_>| request.spec.is_write() || request.spec.runs_scripts();
        let unit = || match watched {
            Some(watched) => Some(Unit::Transaction(&watched.keys)),
            None => {
                let is_for_leader = requests.iter().any(needs_leader)
                    || self.read_mode(session, requests.first()?.namespace) == ReadMode::Leader;
                is_for_leader.then_some(Unit::Pipeline { is_cluster_client: session.own_shards })
            }
        };

        self.inner.traffic.count_requests(&self.inner.namespaces, requests, unit);
    }

    /// Returns whether a namespace still exists.
    pub(crate) fn has(&self, namespace: NamespaceId) -> bool {
        self.inner.namespaces.get(namespace.id()).is_some_and(|entry| !entry.is_dropped())
    }

    /// Returns the error for a request whose namespace no longer exists.
    ///
    /// A numbered database always does, but may have got another id while the request was waiting. That is usual on
    /// a node that is joining. The connection's next request uses the new id.
    pub(crate) fn absence_of(&self, namespace: NamespaceId) -> ErrorReply {
        match namespace.number() {
            Some(number) if self.is_clustered() => ErrorReply::new(format!(
                "UNAVAILABLE database {number} was replaced while the command was waiting: nothing was executed"
            )),
            _ => dropped(&self.inner, namespace).error_reply(),
        }
    }

    /// Returns the session's read mode if it has set one, and otherwise that of the namespace.
    pub(crate) fn read_mode(&self, session: &Session, namespace: NamespaceId) -> ReadMode {
        let of_namespace = || self.inner.namespaces.get(namespace.id()).map(|entry| entry.settings().read);
        session.consistency.read.or_else(of_namespace).unwrap_or_default()
    }

    /// Executes the requests that have no reply yet, as far as this node is the only replica of
    /// their keys, and waits until the replies may be sent.
    async fn serve_standalone(
        &self,
        session: &mut Session,
        requests: &[Request<'_>],
        replies: &mut Vec<Reply>,
    ) {
        let answered_before = replies.len();
        let mut commit = None;
        let mut unlimited = ReplyLimit::default();
        if let Err(error) = self.run_standalone(session, requests, replies, &mut commit, &mut unlimited).await
        {
            replies.push(error.reply());
        }

        if let Some(commit) = commit {
            let executed_at = now();
            if let Err(error) = commit.durable().await {
                // Any of these replies may depend on the writes that have not become durable.
                for reply in replies.iter_mut().skip(answered_before) {
                    *reply = error.reply();
                }
            }
            session.waits.committed(executed_at, 0);
        }
    }
}

/// Returns the reply to a request that could not be routed. A write consumes the idempotency key nevertheless.
fn refuse(session: &mut Session, request: &Request<'_>, error: ErrorReply) -> Reply {
    session.request_id.take_if(|_| request.spec.is_write());
    Reply::Error(error)
}
