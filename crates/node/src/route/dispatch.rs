//! The entry points through which connections execute commands on a cluster.

use super::detached::Detached;
use super::forward_codec::{CommandOutcome, ForwardReply, Work};
use super::partial_replies::PartialReplies;
use super::retry::Kind;
use super::router::{Asked, ReadOptions, Router};
use super::single_member::{ExecutionSite, settle, shards_of};
use super::split::{cross_shard, without_key, without_keys};
use crate::available;
use crate::execute::Bound;
use crate::limits::Length;
use crate::node::Node;
use crate::prefetch::dropped;
use crate::runtime::{Cluster, now};
use crate::session::{Outcome, Progress, Request, Session, Watched, has_scan};
use crate::standalone::ReplicationMode;
use crate::watched::{Watch, told};
use bytes::Bytes;
use kvorum_catalog::ShardId;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::namespace::{Mode, NamespaceId};
use kvorum_catalog::tasks::Boxed;
use kvorum_catalog::words::ReadMode;
use kvorum_catalog::{Error, Result};
use kvorum_model::{ErrorReply, Keyspace, Reply, Run};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// The outcome of a transaction.
#[derive(Debug)]
pub enum Served {
    /// Executed: a reply for each request.
    Done(Vec<Reply>),
    /// Not executed: a watched key has changed.
    Changed,
    /// An error that replaces all replies.
    Error(ErrorReply),
}

impl Node {
    /// Returns whether the node belongs to a cluster. If so, requests may have to go through
    /// [`serve`](Node::serve) and related methods. The standalone methods report when that is the case.
    pub fn is_clustered(&self) -> bool {
        self.inner.cluster.get().is_some()
    }

    /// Executes requests wherever their keys are, and returns their replies in order once they may be sent.
    /// Returns at least one reply, but fewer than there are requests if the replies are large. In that case,
    /// send them and call again with the remaining requests.
    pub async fn serve(&self, session: &mut Session, requests: &[Request<'_>]) -> Vec<Reply> {
        let Some(cluster) = self.inner.cluster.get() else {
            let mut replies = Vec::with_capacity(requests.len());
            self.serve_alone(session, requests, &mut replies).await;
            return replies;
        };
        let Some(spelled) = self.spell_out(requests) else {
            return self.serve_bound(cluster, session, requests).await;
        };
        let words = spelled.words(requests);
        let requests = spelled.requests(requests, &words);
        self.serve_bound(cluster, session, &requests).await
    }

    /// Serves requests, attaching the session's access rules to scripts.
    fn serve_bound<'s>(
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
            let bound = Bound::of(rules.as_ref(), requests);
            let bound = bound.as_ref().map(|bound| bound.requests(requests));
            self.serve_clustered(cluster, session, bound.as_deref().unwrap_or(requests)).await
        })
    }

    /// Serves requests on a cluster. Rare paths are boxed, because this future is created for every buffer
    /// and is as large as its largest path.
    async fn serve_clustered(
        &self,
        cluster: &Arc<Cluster>,
        session: &mut Session,
        requests: &[Request<'_>],
    ) -> Vec<Reply> {
        let (lost, waits) = (Arc::clone(&session.lost_answer), Arc::clone(&session.waits));
        let router =
            Router { node: self, cluster, own_shards: session.own_shards, lost_answer: &lost, waits: &waits };
        let (mut replies, mut length) = (Vec::with_capacity(requests.len()), Length::default());
        loop {
            if length.is_enough(&replies) {
                return replies;
            }
            let rest = requests.get(replies.len()..).unwrap_or_default();
            if let Some(begun) = session.partial_replies.as_ref().map(PartialReplies::len) {
                replies.extend(self.serve_keys(&router, session, rest.get(..begun).unwrap_or(rest)).await);
                continue;
            }
            if cluster.standalone.replication_mode() != ReplicationMode::Replicated {
                self.serve_alone(session, requests, &mut replies).await;
            }
            let Some(first) = requests.get(replies.len()) else { return replies };
            let rest = requests.get(replies.len()..).unwrap_or_default();
            if !self.has(first.namespace) {
                replies.push(dropped(&self.inner, first.namespace).reply());
                continue;
            }
            // `FLUSHALL` empties the numbered namespaces, regardless of the selected one.
            let is_for_all = matches!(first.spec.run, Run::Keyspace(Keyspace::FlushAll));
            let namespace = if is_for_all { self.current(NamespaceId::ZERO) } else { first.namespace };
            match router.way(namespace).await {
                ExecutionSite::Members => {}
                ExecutionSite::Standalone => {
                    if namespace != first.namespace {
                        let mut reply = Vec::new();
                        self.serve_alone(session, &[Request { namespace, ..*first }], &mut reply).await;
                        replies.append(&mut reply);
                    }
                    continue;
                }
                ExecutionSite::None(error) => {
                    replies.push(Reply::Error(error));
                    continue;
                }
            }
            if let Run::Keyspace(kind) = first.spec.run {
                replies.push(self.serve_all_keys(&router, session, kind, first).await);
                continue;
            }
            if router.spans_own(first) {
                match Box::pin(self.serve_spanning(&router, session, first)).await {
                    Some(reply) => replies.push(reply),
                    None => replies
                        .extend(self.serve_keys(&router, session, rest.get(..1).unwrap_or_default()).await),
                }
                continue;
            }
            // Take the run of consecutive requests of the same kind. Keyspace commands end it, so that they
            // see the earlier writes.
            let mode = first.namespace.mode();
            let is_alike = |request: &&Request<'_>| {
                request.namespace.mode() == mode
                    && !matches!(request.spec.run, Run::Keyspace(_))
                    && (mode == Mode::Available || self.has(request.namespace) && !router.spans_own(request))
            };
            let alike = rest.get(..rest.iter().take_while(is_alike).count().max(1)).unwrap_or_default();
            if first.namespace.mode() == Mode::Available {
                replies.extend(Box::pin(self.serve_available(cluster, session, alike)).await);
                continue;
            }
            replies.extend(self.serve_keys(&router, session, alike).await);
        }
    }

    /// Serves a keyspace command.
    async fn serve_all_keys(
        &self,
        router: &Router<'_>,
        session: &mut Session,
        kind: Keyspace,
        request: &Request<'_>,
    ) -> Reply {
        // Boxed to keep the nesting of futures within the compiler's limits.
        let all: Boxed<'_, Reply> = if request.namespace.mode() == Mode::Strong || request.spec.is_write() {
            Box::pin(router.keyspace(kind, request, &mut session.written))
        } else {
            let (shell, consistency) = (&router.cluster.available, &session.consistency);
            Box::pin(available::keyspace(self, shell, consistency, kind, request))
        };
        all.await
    }

    /// Serves requests in strong namespaces, each on the shards of its keys.
    async fn serve_keys(
        &self,
        router: &Router<'_>,
        session: &mut Session,
        requests: &[Request<'_>],
    ) -> Vec<Reply> {
        let Some(first) = requests.first() else { return Vec::new() };
        let first_write = requests.iter().position(|request| request.spec.is_write());
        let id = if first_write.is_some() { session.request_id.take() } else { None };
        let read = self.read_mode(session, first.namespace);
        let (age_ms, replied) = (AtomicU64::new(0), AtomicU64::new(0));
        let options =
            ReadOptions { read, id: first_write.zip(id.as_deref()), age_ms: &age_ms, replied: &replied };
        let replies = router.requests(requests, options, session).await;
        session.age_ms = age_ms.into_inner();
        replies
    }

    /// Atomically serves a request over several shards whose only replica is on this node. Returns `None` if
    /// other nodes have replicas of them.
    async fn serve_spanning(
        &self,
        router: &Router<'_>,
        session: &mut Session,
        request: &Request<'_>,
    ) -> Option<Reply> {
        let requests = std::slice::from_ref(request);
        // The idempotency key is reserved for the next write.
        let kept = session.request_id.take_if(|_| !request.spec.is_write());
        let databases = self.inner.namespaces.databases();
        let shards = shards_of(databases, requests, &Watched::new());
        let served = router.execute_alone(session, requests, &Watched::new(), &shards).await;
        session.request_id = session.request_id.take().or(kept);
        match served? {
            Served::Done(replies) => replies.into_iter().next(),
            Served::Error(error) => Some(Reply::Error(error)),
            // Cannot happen: no key is watched.
            Served::Changed => None,
        }
    }

    /// Serves requests in available namespaces on the replicas of their keys.
    async fn serve_available(
        &self,
        cluster: &Cluster,
        session: &mut Session,
        requests: &[Request<'_>],
    ) -> Vec<Reply> {
        if session.request_id.is_some() && requests.iter().any(|request| request.spec.is_write()) {
            session.request_id = None;
            let error = ErrorReply::new("ERR request ids need a strong namespace");
            return requests.iter().map(|_| Reply::Error(error.clone())).collect();
        }
        let begun = now();
        let replies = available::serve(self, &cluster.available, &session.consistency, requests).await;
        session.waits.forwarded(begun);
        replies
    }

    /// Returns whether a namespace still exists.
    fn has(&self, namespace: NamespaceId) -> bool {
        self.inner.namespaces.get(namespace.id()).is_some_and(|kept| !kept.is_dropped())
    }

    fn read_mode(&self, session: &Session, namespace: NamespaceId) -> ReadMode {
        let of_namespace = || self.inner.namespaces.get(namespace.id()).map(|kept| kept.settings().read);
        session.consistency.read.or_else(of_namespace).unwrap_or_default()
    }

    /// Executes the requests that have no reply yet, as far as this node is the only replica of
    /// their keys, and waits until the replies may be sent.
    async fn serve_alone(&self, session: &mut Session, requests: &[Request<'_>], replies: &mut Vec<Reply>) {
        while let Some(rest) = requests.get(replies.len()..).filter(|rest| !rest.is_empty()) {
            let before = replies.len();
            let Progress { commit, blocked, elsewhere, .. } = self.execute(session, rest, replies);
            if let Some(commit) = commit {
                let executed_at = now();
                if let Err(error) = commit.durable().await {
                    replies.iter_mut().skip(before).for_each(|reply| *reply = error.reply());
                }
                session.waits.committed(executed_at, 0);
            }
            if elsewhere {
                return;
            }
            if let Some(prefetch) = blocked {
                let begun = now();
                match tokio::task::spawn_blocking(move || prefetch.run()).await {
                    Ok(fetched) => session.resume(fetched),
                    Err(error) => replies.push(Error::Storage(error.to_string()).reply()),
                }
                session.waits.read(begun);
            }
        }
    }

    /// Serves a transaction in standalone mode, or returns `None` if it cannot run in that mode.
    async fn serve_transaction_alone(
        &self,
        session: &mut Session,
        requests: &[Request<'_>],
        watched: &Watched,
    ) -> Option<Served> {
        loop {
            let done = self.transaction(session, requests, watched);
            if matches!(done.outcome, Outcome::Elsewhere) {
                return None;
            }
            if let Some(served) = settle(session, done).await {
                return Some(served);
            }
        }
    }

    /// Executes requests atomically on the shard that has all their keys, unless a watched key has changed.
    pub async fn serve_transaction(
        &self,
        session: &mut Session,
        requests: &[Request<'_>],
        watched: &Watched,
    ) -> Served {
        let Some(cluster) = self.inner.cluster.get() else {
            return Served::Error(ErrorReply::new("ERR this node is not one of a cluster"));
        };
        let spelled = self.spell_out(requests);
        let words = spelled.as_ref().map(|spelled| spelled.words(requests));
        let spelled = spelled.as_ref().zip(words.as_ref());
        let spelled = spelled.map(|(spelled, words)| spelled.requests(requests, words));
        let requests = spelled.as_deref().unwrap_or(requests);
        let rules = session.rules.clone();
        let bound = Bound::of(rules.as_ref(), requests);
        let bound = bound.as_ref().map(|bound| bound.requests(requests));
        let requests = bound.as_deref().unwrap_or(requests);
        let serving: Boxed<'_, _> =
            Box::pin(self.serve_transaction_clustered(cluster, session, requests, watched));
        serving.await
    }

    async fn serve_transaction_clustered(
        &self,
        cluster: &Arc<Cluster>,
        session: &mut Session,
        requests: &[Request<'_>],
        watched: &Watched,
    ) -> Served {
        let (lost, waits) = (Arc::clone(&session.lost_answer), Arc::clone(&session.waits));
        let router =
            Router { node: self, cluster, own_shards: session.own_shards, lost_answer: &lost, waits: &waits };
        // `SCAN` in a transaction cannot work in a larger cluster, so it is refused in a small one as well.
        while !has_scan(requests) {
            if let Some(served) = self.serve_transaction_alone(session, requests, watched).await {
                return served;
            }
            match router.way_of_all(requests, watched).await {
                ExecutionSite::Members => break,
                ExecutionSite::Standalone => {}
                ExecutionSite::None(error) => return Served::Error(error),
            }
        }
        let (namespace, shard) = match one_shard(requests, watched) {
            Ok(Some(shard)) => shard,
            Ok(None) => return answered_by_words(requests),
            Err(error) if error.code() != "CROSSSLOT" || has_scan(requests) => return Served::Error(error),
            Err(error) => {
                let shards = shards_of(self.inner.namespaces.databases(), requests, watched);
                let standalone: Boxed<'_, _> =
                    Box::pin(router.execute_alone(session, requests, watched, &shards));
                let served = standalone.await;
                session.request_id = None;
                return served.unwrap_or(Served::Error(error));
            }
        };
        let id = session.request_id.take();
        let words = |request: &Request<'_>| {
            request.args.words().iter().map(|word| Bytes::copy_from_slice(word)).collect()
        };
        let work = Work::Transaction {
            watched: told(&watched.keys),
            commands: requests.iter().map(words).collect(),
        };
        let kind = match (requests.iter().any(|request| request.spec.is_write()), &id) {
            (false, _) => Kind::Read,
            (true, Some(_)) => Kind::IdempotencyKey,
            (true, None) => Kind::Write,
        };
        match router.ask(shard, namespace, kind, &work, id.as_deref()).await {
            Asked::ForwardReply(ForwardReply::Changed) => Served::Changed,
            Asked::ForwardReply(ForwardReply::CommandOutcome { all, last }) => {
                session.written.note(shard, last);
                match all.into_iter().next() {
                    Some(CommandOutcome::Reply(reply)) => transacted(reply, requests.len()),
                    _ => Served::Error(unknown_transaction()),
                }
            }
            Asked::ForwardReply(_) | Asked::Unknown => Served::Error(unknown_transaction()),
            Asked::Refused(error) => Served::Error(error),
        }
    }

    /// Adds `keys` to `watched` with their current state.
    ///
    /// # Errors
    /// Fails if a shard cannot be reached or too many keys are watched.
    pub async fn serve_watch(
        &self,
        namespace: NamespaceId,
        keys: &[&[u8]],
        watched: &mut Watched,
    ) -> Result<(), ErrorReply> {
        let Some(cluster) = self.inner.cluster.get() else {
            return Err(ErrorReply::new("ERR this node is not one of a cluster"));
        };
        if namespace.mode() == Mode::Available {
            return Err(ErrorReply::needs_strong());
        }
        watched.check_capacity(keys.len()).map_err(|error| ErrorReply::new(error.resp()))?;
        let detached = Detached::default();
        let router = detached.router(self, cluster);
        let mut session = Session::new();
        loop {
            match self.watch_alone(&mut session, namespace, keys, watched) {
                Some(Ok(None)) => return Ok(()),
                Some(Err(error)) => return Err(ErrorReply::new(error.resp())),
                Some(Ok(Some(prefetch))) => match tokio::task::spawn_blocking(move || prefetch.run()).await {
                    Ok(fetched) => session.resume(fetched),
                    Err(error) => return Err(ErrorReply::new(Error::Storage(error.to_string()).resp())),
                },
                None => match router.way(namespace).await {
                    ExecutionSite::Members => break,
                    ExecutionSite::Standalone => {}
                    ExecutionSite::None(error) => return Err(error),
                },
            }
        }
        for key in keys {
            let work = Work::Versions(vec![Bytes::copy_from_slice(key)]);
            let asked = router.ask(shard_of(namespace, key), namespace, Kind::Read, &work, None).await;
            match asked {
                Asked::ForwardReply(ForwardReply::Versions(versions)) => {
                    watched.add(namespace, key, Watch::of_numbers(&versions));
                }
                Asked::Refused(error) => return Err(error),
                Asked::ForwardReply(_) | Asked::Unknown => {
                    return Err(router.refusal(shard_of(namespace, key)));
                }
            }
        }
        Ok(())
    }
}

type Shard = (NamespaceId, ShardId);

/// The shard of all keys of a transaction, and of all that are watched; `None` if there are no
/// keys.
fn one_shard(requests: &[Request<'_>], watched: &Watched) -> Result<Option<Shard>, ErrorReply> {
    let mut one: Option<Shard> = None;
    let mut add = |namespace: NamespaceId, key: &[u8]| {
        if namespace.mode() == Mode::Available {
            return Err(ErrorReply::needs_strong());
        }
        let shard = (namespace, shard_of(namespace, key));
        if *one.get_or_insert(shard) == shard { Ok(()) } else { Err(cross_shard()) }
    };
    for request in requests {
        if let Run::Keyspace(kind) = request.spec.run {
            let is_of_one_shard =
                request.namespace.shards() == 1 && !matches!(kind, Keyspace::Scan | Keyspace::FlushAll);
            if is_of_one_shard {
                add(request.namespace, b"")?;
                continue;
            }
            let text = format!(
                "CROSSSLOT {} concerns all shards: inside MULTI it needs a node that is the only member of all of them",
                request.spec.name.to_ascii_uppercase()
            );
            return Err(ErrorReply::new(text));
        }
        for key in request.spec.keys_of(request.args) {
            add(request.namespace, key)?;
        }
    }
    for (namespace, key, _) in &watched.keys {
        add(*namespace, key)?;
    }
    let script = requests.iter().find(|request| request.spec.runs_scripts());
    match script.filter(|_| one.is_none()).map(|script| script.namespace) {
        Some(namespace) if namespace.mode() == Mode::Available => Err(ErrorReply::needs_strong()),
        Some(namespace) => Ok(Some((namespace, without_keys(namespace)))),
        None => Ok(one),
    }
}

fn answered_by_words(requests: &[Request<'_>]) -> Served {
    Served::Done(requests.iter().map(without_key).collect())
}

/// Unpacks the leader's reply to a transaction into a reply per command. Its pub/sub messages are attached to
/// the last one.
fn transacted(mut reply: Reply, commands: usize) -> Served {
    let mut messages = Vec::new();
    if matches!(reply, Reply::Publishing(_)) {
        reply.take_messages(&mut messages);
    }
    match reply {
        Reply::Array(mut replies) if replies.len() == commands => {
            let last = replies.pop().map(|last| last.publishing(messages));
            replies.extend(last);
            Served::Done(replies)
        }
        Reply::Error(error) => Served::Error(error),
        _ => Served::Error(unknown_transaction()),
    }
}

fn unknown_transaction() -> ErrorReply {
    ErrorReply::new(
        "UNKNOWN the outcome of the transaction is not known: it may have been executed, or may yet be",
    )
}
