//! Routes transactions and `WATCH` to the replica group that has their keys.

use super::detached::DetachedRouting;
use super::driver::{drive, drive_to_commit};
use super::layout::{Layout, shards_used, without_keys};
use super::retry::RetrySafety;
use super::router::{Router, ShardResponse};
use super::single_member::{ExecutionSite, shards_of};
use super::split::{cross_group, without_key};
use super::wire::forward_codec::{CommandOutcome, ForwardReply, Work};
use crate::base::watched::{Watch, encode_watches};
use crate::execute::RestrictedRequests;
use crate::node::Node;
use crate::runtime::Cluster;
use crate::session::{Request, Session, TransactionOutcome, Watched, has_scan};
use bytes::Bytes;
use kvorum_catalog::ShardRange;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::namespace::{Mode, NamespaceId};
use kvorum_catalog::tasks::Boxed;
use kvorum_model::{ErrorReply, Keyspace, Reply, Run};
use std::sync::Arc;

const CROSS_NAMESPACE: &str = "CROSSSLOT Keys in request are in different namespaces: in a cluster, an atomic operation can use only one namespace";

impl Node {
    /// Executes requests atomically on the replica group that has all their keys, unless a watched key has changed.
    pub async fn serve_transaction(
        &self,
        session: &mut Session,
        requests: &[Request<'_>],
        watched: &Watched,
    ) -> TransactionOutcome {
        let Some(cluster) = self.inner.cluster.get() else {
            return TransactionOutcome::Error(ErrorReply::new("ERR this node is not part of a cluster"));
        };
        self.count_for_leader(session, requests, Some(watched));
        let resolved_scripts = self.resolve_scripts(requests);
        let words = resolved_scripts.as_ref().map(|resolved_scripts| resolved_scripts.words(requests));
        let resolved_scripts = resolved_scripts.as_ref().zip(words.as_ref());
        let resolved_scripts =
            resolved_scripts.map(|(resolved_scripts, words)| resolved_scripts.requests(requests, words));
        let requests = resolved_scripts.as_deref().unwrap_or(requests);
        let rules = session.rules.clone();
        let bound = RestrictedRequests::of(rules.as_ref(), requests);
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
    ) -> TransactionOutcome {
        let (lost, waits) = (Arc::clone(&session.lost_answer), Arc::clone(&session.waits));
        let router =
            Router { node: self, cluster, own_shards: session.own_shards, lost_answer: &lost, waits: &waits };
        // `SCAN` in a transaction cannot work in a larger cluster, so it is refused in a small one as well.
        while !has_scan(requests) {
            let attempt = |session: &mut Session| self.transaction(session, requests, watched);
            if let Some(served) = drive_to_commit(session, attempt).await {
                return served;
            }
            match router.execution_site_of_all(requests, watched).await {
                ExecutionSite::Members => break,
                ExecutionSite::Standalone => {}
                ExecutionSite::None(error) => return TransactionOutcome::Error(error),
            }
        }
        let (namespace, shards) = match one_group(&router.layout(), requests, watched) {
            Ok(Some(used)) => used,
            Ok(None) => return serve_without_keys(requests),
            Err(error) if error.code() != "CROSSSLOT" || has_scan(requests) => {
                return TransactionOutcome::Error(error);
            }
            Err(error) => {
                let shards = shards_of(self.inner.namespaces.databases(), requests, watched);
                let id = session.request_id.clone();
                let standalone: Boxed<'_, _> =
                    Box::pin(router.execute_as_sole_replica(session, requests, watched, &shards));
                let served = standalone.await;
                session.request_id = None;
                return match served {
                    Some(served) => served,
                    None => router.refuse_or_recall(requests, id.as_deref(), error).await,
                };
            }
        };
        router.transact((namespace, shards), session, requests, watched).await
    }

    /// Adds `keys` to `watched` with their current state.
    ///
    /// # Errors
    /// Fails if a group cannot be reached or too many keys are watched.
    pub async fn serve_watch(
        &self,
        namespace: NamespaceId,
        keys: &[&[u8]],
        watched: &mut Watched,
    ) -> Result<(), ErrorReply> {
        let Some(cluster) = self.inner.cluster.get() else {
            return Err(ErrorReply::new("ERR this node is not part of a cluster"));
        };
        if namespace.mode() == Mode::Available {
            return Err(ErrorReply::needs_strong());
        }
        watched.check_capacity(keys.len()).map_err(|error| ErrorReply::new(error.resp()))?;
        let detached = DetachedRouting::default();
        let router = detached.router(self, cluster);
        let mut session = Session::new();
        loop {
            let done = drive(&mut session, |session| self.watch(session, namespace, keys, watched)).await;
            if let Some(done) = done.transpose() {
                return done.flatten().map_err(|error| error.error_reply());
            }
            match router.execution_site(namespace).await {
                ExecutionSite::Members => break,
                ExecutionSite::Standalone => {}
                ExecutionSite::None(error) => return Err(error),
            }
        }
        for key in keys {
            let work = Work::Versions(vec![Bytes::copy_from_slice(key)]);
            let asked =
                router.ask(shard_of(namespace, key).into(), namespace, RetrySafety::Read, &work, None).await;
            match asked {
                ShardResponse::ForwardReply(ForwardReply::Versions(versions)) => {
                    watched.add(namespace, key, Watch::of_numbers(&versions));
                }
                ShardResponse::Refused(error) => return Err(error),
                ShardResponse::ForwardReply(_) | ShardResponse::Unknown | ShardResponse::SeveralGroups => {
                    return Err(router.refusal(shard_of(namespace, key)));
                }
            }
        }
        Ok(())
    }
}

impl Router<'_> {
    /// Executes a transaction on the leader of the replica group that contains `shards`.
    async fn transact(
        &self,
        (namespace, shards): (NamespaceId, ShardRange),
        session: &mut Session,
        requests: &[Request<'_>],
        watched: &Watched,
    ) -> TransactionOutcome {
        let id = session.request_id.take();
        let words = |request: &Request<'_>| {
            request.args.words().iter().map(|word| Bytes::copy_from_slice(word)).collect()
        };
        let work = Work::Transaction {
            watched: encode_watches(&watched.keys),
            commands: requests.iter().map(words).collect(),
        };
        let kind = match (requests.iter().any(|request| request.spec.is_write()), &id) {
            (false, _) => RetrySafety::Read,
            (true, Some(_)) => RetrySafety::IdempotencyKey,
            (true, None) => RetrySafety::Write,
        };
        match self.ask(shards, namespace, kind, &work, id.as_deref()).await {
            ShardResponse::ForwardReply(ForwardReply::Changed) => TransactionOutcome::Changed,
            ShardResponse::ForwardReply(ForwardReply::CommandOutcome { all, last }) => {
                session.written.note(shards.first, last);
                match all.into_iter().next() {
                    Some(CommandOutcome::Reply(reply)) => transacted(reply, requests.len()),
                    _ => TransactionOutcome::Error(unknown_transaction()),
                }
            }
            ShardResponse::ForwardReply(_) | ShardResponse::Unknown => {
                TransactionOutcome::Error(unknown_transaction())
            }
            ShardResponse::Refused(error) => TransactionOutcome::Error(error),
            ShardResponse::SeveralGroups => {
                let error = cross_group(&self.layout(), namespace.id());
                self.refuse_or_recall(requests, id.as_deref(), error).await
            }
        }
    }

    /// Refuses a transaction over several replica groups with `error`, unless it was executed under the
    /// request id `id` before the groups were split.
    async fn refuse_or_recall(
        &self,
        requests: &[Request<'_>],
        id: Option<&[u8]>,
        error: ErrorReply,
    ) -> TransactionOutcome {
        let Some(id) = id else { return TransactionOutcome::Error(error) };
        let recall: Boxed<'_, _> = Box::pin(self.recall_atomic(requests, id));
        recall.await.map_or(TransactionOutcome::Error(error), |reply| transacted(reply, requests.len()))
    }
}

/// Returns the namespace and the range of shards of all keys that a transaction uses or watches; `None` if
/// there are no keys. Fails unless they are in one replica group.
fn one_group(
    layout: &Layout,
    requests: &[Request<'_>],
    watched: &Watched,
) -> Result<Option<(NamespaceId, ShardRange)>, ErrorReply> {
    let mut used: Option<(NamespaceId, ShardRange)> = None;
    let mut add = |namespace: NamespaceId, shards: ShardRange| match *used.get_or_insert((namespace, shards))
    {
        _ if namespace.mode() == Mode::Available => Err(ErrorReply::needs_strong()),
        (first, _) if first != namespace => Err(ErrorReply::new(CROSS_NAMESPACE)),
        (_, before) if !layout.is_one_group(before.join(shards)) => Err(cross_group(layout, namespace.id())),
        (_, before) => {
            used = Some((namespace, before.join(shards)));
            Ok(())
        }
    };
    for Request { namespace, spec, args } in requests {
        if let Run::Keyspace(Keyspace::Scan | Keyspace::FlushAll) = spec.run {
            return Err(ErrorReply::new(format!(
                "CROSSSLOT {} accesses all shards, and cannot be used inside MULTI in this cluster: send it separately",
                spec.name.to_ascii_uppercase()
            )));
        }
        // A script without declared keys runs wherever the rest of the transaction does.
        if !spec.runs_scripts() || spec.keys_of(*args).next().is_some() {
            shards_used(*namespace, spec, *args).map_or(Ok(()), |shards| add(*namespace, shards))?;
        }
    }
    for (namespace, key, _) in &watched.keys {
        add(*namespace, shard_of(*namespace, key).into())?;
    }
    let script = requests.iter().find(|request| request.spec.runs_scripts());
    match script.filter(|_| used.is_none()).map(|script| script.namespace) {
        Some(namespace) if namespace.mode() == Mode::Available => Err(ErrorReply::needs_strong()),
        Some(namespace) => Ok(Some((namespace, without_keys(namespace).into()))),
        None => Ok(used),
    }
}

fn serve_without_keys(requests: &[Request<'_>]) -> TransactionOutcome {
    TransactionOutcome::Done(requests.iter().map(without_key).collect())
}

/// Unpacks the leader's reply to a transaction into a reply per command. Its pub/sub messages are attached to
/// the last one.
fn transacted(mut reply: Reply, commands: usize) -> TransactionOutcome {
    let mut messages = Vec::new();
    if matches!(reply, Reply::Publishing(_)) {
        reply.take_messages(&mut messages);
    }
    match reply {
        Reply::Array(mut replies) if replies.len() == commands => {
            let last = replies.pop().map(|last| last.publishing(messages));
            replies.extend(last);
            TransactionOutcome::Done(replies)
        }
        Reply::Error(error) => TransactionOutcome::Error(error),
        _ => TransactionOutcome::Error(unknown_transaction()),
    }
}

fn unknown_transaction() -> ErrorReply {
    ErrorReply::new(
        "UNKNOWN the outcome of the transaction is not known: it may have been executed, or may still be",
    )
}
