//! Routes transactions and `WATCH` to the replica group that has their keys.

use super::detached::DetachedRouting;
use super::execution_site::ExecutionSite;
use super::layout::{Layout, shards_used, without_keys};
use super::retry::RetrySafety;
use super::router::{Router, ShardResponse};
use super::split::{unknown_transaction, without_key};
use crate::node::Node;
use crate::route::driver::{drive, drive_to_commit};
use crate::route::wire::forward_codec::{CommandOutcome, ForwardReply, Work};
use crate::route::wire::{repeated_words, transaction_mode};
use crate::runtime::Cluster;
use bytes::Bytes;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::tasks::Boxed;
use kvorum_catalog::{Mode, NamespaceId, ShardRange};
use kvorum_execute::watched::{decode_versions, decode_watches, encode_watches};
use kvorum_execute::{Request, RestrictedRequests, Session, TransactionMode, TransactionOutcome, Watched};
use kvorum_model::{Args, ErrorReply, Keyspace, Reply, Run, as_block, can_be_block};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The maximum number of keys that a leader looks up for `WATCH` under one acquisition of its latch.
const WATCHED_AT_ONCE_MAX: usize = 256;

impl Node {
    /// Executes requests atomically wherever their keys are, unless a watched key has changed.
    pub fn serve_transaction<'f>(
        &'f self,
        session: &'f mut Session,
        requests: &'f [Request<'_>],
        watched: &'f Watched,
    ) -> Boxed<'f, TransactionOutcome> {
        Box::pin(async move {
            let Some(cluster) = self.inner.cluster.get() else {
                return TransactionOutcome::Error(ErrorReply::new("ERR this node is not part of a cluster"));
            };

            // Where possible, the transaction is packed into one internal command (a block) and routed like any other,
            // so that it can share a log item with other commands.
            if let Some(namespace) = self.namespace_of_block(session, requests)
                && watched.is_empty()
            {
                let (spec, words) = as_block(&requests.iter().map(Request::command));
                let block = [Request { namespace, spec, args: Args::new(&words) }];
                let reply = self.serve(session, &block).await.pop().unwrap_or(Reply::Nil);
                return outcome_of(reply, requests.len());
            }

            self.count_for_leader(session, requests, Some(watched));

            // Replace the digests of scripts with their text.
            let scripts = self.resolve_scripts(requests);
            let words = scripts.as_ref().map(|scripts| scripts.words(requests));
            let rewritten = scripts
                .as_ref()
                .zip(words.as_ref())
                .map(|(scripts, words)| scripts.requests(requests, words));
            let requests = rewritten.as_deref().unwrap_or(requests);

            // Attach the session's access rules to scripts.
            let rules = session.rules.clone();
            let restricted = RestrictedRequests::of(rules.as_ref(), requests);
            let bound = restricted.as_ref().map(|restricted| restricted.requests(requests));
            let requests = bound.as_deref().unwrap_or(requests);

            let serving: Boxed<'_, _> =
                Box::pin(self.serve_transaction_clustered(cluster, session, requests, watched));
            serving.await
        })
    }

    /// Returns the namespace of a transaction that can be sent as a block: one internal command for the whole `MULTI`,
    /// which shares a log item with other commands. Returns `None` if it cannot, as when it only reads or has an
    /// idempotency key.
    fn namespace_of_block(&self, session: &Session, requests: &[Request<'_>]) -> Option<NamespaceId> {
        let namespace = requests.first()?.namespace;
        // A retry under a request id must have the same form as its first attempt, even across an upgrade.
        let is_possible = session.request_id.is_none()
            && session.transaction_mode == TransactionMode::Multi
            && namespace.mode() == Mode::Strong
            && self.is_replicated()
            && requests.iter().all(|request| request.namespace == namespace)
            && requests.iter().any(|request| request.spec.is_write())
            && can_be_block(requests.iter().map(Request::command));
        is_possible.then_some(namespace)
    }

    /// Executes a transaction on a node of a cluster: in standalone mode while that applies, and otherwise through the
    /// leaders of its groups.
    async fn serve_transaction_clustered(
        &self,
        cluster: &Arc<Cluster>,
        session: &mut Session,
        requests: &[Request<'_>],
        watched: &Watched,
    ) -> TransactionOutcome {
        let lost = Arc::clone(&session.lost_answer);
        let waits = Arc::clone(&session.waits);
        let router =
            Router { node: self, cluster, own_shards: session.own_shards, lost_answer: &lost, waits: &waits };

        loop {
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

        router.route_transaction(session, requests, watched).await
    }

    /// Adds `keys` to `watched` with their current state.
    ///
    /// # Errors
    /// Fails if a group cannot be reached or too many keys are watched.
    pub fn serve_watch<'f>(
        &'f self,
        namespace: NamespaceId,
        keys: &'f [&'f [u8]],
        watched: &'f mut Watched,
    ) -> Boxed<'f, Result<(), ErrorReply>> {
        Box::pin(async move {
            let Some(cluster) = self.inner.cluster.get() else {
                return Err(ErrorReply::new("ERR this node is not part of a cluster"));
            };
            if namespace.mode() == Mode::Available {
                return Err(ErrorReply::needs_strong());
            }
            watched.check_capacity(keys.len()).map_err(|error| error.error_reply())?;

            let detached = DetachedRouting::default();
            let router = detached.router(self, cluster);
            // Try standalone mode first. If that does not apply, wait until it is known where the namespace is served.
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

            router.watch(namespace, keys.iter().copied().collect(), watched).await
        })
    }
}

impl Router<'_> {
    /// Watches keys in a replicated namespace, with one request for each of their groups.
    async fn watch(
        &self,
        namespace: NamespaceId,
        mut left: BTreeSet<&[u8]>,
        watched: &mut Watched,
    ) -> Result<(), ErrorReply> {
        while let Some(first) = left.first() {
            let group = self.layout().group(shard_of(namespace, first));
            let in_group = left.iter().filter(|key| group.contains(shard_of(namespace, key)));
            let keys: Vec<Bytes> =
                in_group.take(WATCHED_AT_ONCE_MAX).map(|key| Bytes::copy_from_slice(key)).collect();

            let work = Work::Versions(keys.clone());
            let numbers = match self.ask(group, namespace, RetrySafety::Read, &work, None).await {
                ShardResponse::Reply(ForwardReply::Versions(numbers)) => numbers,
                // The group has been split meanwhile. The next pass uses the new groups.
                ShardResponse::SeveralGroups { .. } => continue,
                ShardResponse::Refused(error) => return Err(error),
                ShardResponse::Reply(_) | ShardResponse::Unknown => {
                    return Err(self.refusal(group.first));
                }
            };

            let pairs = decode_versions(keys.clone(), &numbers).ok_or_else(|| self.refusal(group.first))?;
            for (key, watch) in decode_watches(&pairs) {
                watched.add(namespace, key, watch);
            }
            for key in &keys {
                left.remove(&key[..]);
            }
        }
        Ok(())
    }

    /// Executes a transaction in replicated namespaces.
    async fn route_transaction(
        &self,
        session: &mut Session,
        requests: &[Request<'_>],
        watched: &Watched,
    ) -> TransactionOutcome {
        match place(&self.layout(), requests, watched) {
            Ok(Place::Nowhere) => serve_without_keys(requests),
            Ok(Place::Group(namespace, shards)) => {
                self.transact(namespace, shards, session, requests, watched).await
            }
            Ok(Place::SeveralGroups) => self.transact_in_several(session, requests, watched).await,
            Err(error) => TransactionOutcome::Error(error),
        }
    }

    /// Executes a transaction on the leader of the replica group that contains `shards`. If it turns out to need
    /// several groups, it is executed across them instead. Consumes the session's idempotency key.
    async fn transact(
        &self,
        namespace: NamespaceId,
        shards: ShardRange,
        session: &mut Session,
        requests: &[Request<'_>],
        watched: &Watched,
    ) -> TransactionOutcome {
        // A mode other than plain `MULTI` is sent as an extra command before those of the transaction.
        let mode = transaction_mode::encode(session.transaction_mode);
        let id = session.request_id.take();
        let commands = repeated_words::encode(requests.iter().map(|request| request.args));
        let work = Work::Transaction {
            watched: encode_watches(&watched.keys),
            commands: mode.into_iter().chain(commands).collect(),
        };

        let has_writes = requests.iter().any(|request| request.spec.is_write());
        let safety = match (has_writes, &id) {
            (false, _) => RetrySafety::Read,
            (true, Some(_)) => RetrySafety::IdempotencyKey,
            (true, None) => RetrySafety::Write,
        };

        match self.ask(shards, namespace, safety, &work, id.as_deref()).await {
            ShardResponse::Reply(ForwardReply::Changed) => TransactionOutcome::Changed,
            ShardResponse::Reply(ForwardReply::CommandOutcome { all, last }) => {
                session.written.note(shards.first, last);
                match all.into_iter().next() {
                    Some(CommandOutcome::Reply(reply)) => outcome_of(reply, requests.len()),
                    _ => TransactionOutcome::Error(unknown_transaction()),
                }
            }
            ShardResponse::Reply(_) | ShardResponse::Unknown => {
                TransactionOutcome::Error(unknown_transaction())
            }
            ShardResponse::Refused(error) => TransactionOutcome::Error(error),
            ShardResponse::SeveralGroups { may_be_done } => {
                session.request_id = id;
                match self.transact_in_several(session, requests, watched).await {
                    // An earlier attempt may have run before the split, so a failure now proves nothing.
                    TransactionOutcome::Error(_) if may_be_done => {
                        TransactionOutcome::Error(unknown_transaction())
                    }
                    outcome => outcome,
                }
            }
        }
    }

    /// Executes a transaction that no single leader can execute: with this node as its coordinator across groups.
    /// Consumes the session's idempotency key.
    fn transact_in_several<'f>(
        &'f self,
        session: &'f mut Session,
        requests: &'f [Request<'f>],
        watched: &'f Watched,
    ) -> Boxed<'f, TransactionOutcome> {
        Box::pin(async move {
            let id = session.request_id.take();
            let mode = session.transaction_mode;
            self.transact_across(requests, watched, id.as_deref(), mode, &mut session.written).await
        })
    }
}

/// Where the keys of a transaction are.
enum Place {
    Nowhere,
    /// In these shards of one replica group.
    Group(NamespaceId, ShardRange),
    SeveralGroups,
}

/// Returns whether the keys that a transaction uses or watches are in one replica group, in several, or nowhere. Fails
/// if one is in an available namespace.
fn place(layout: &Layout, requests: &[Request<'_>], watched: &Watched) -> Result<Place, ErrorReply> {
    // The leader of a group does not evaluate these two commands.
    let needs_all_groups = |request: &Request<'_>| {
        matches!(request.spec.run, Run::Keyspace(Keyspace::Scan | Keyspace::FlushAll))
    };
    if requests.iter().any(needs_all_groups) {
        return Ok(Place::SeveralGroups);
    }

    // A script without declared keys runs wherever the rest of the transaction does.
    let is_keyless = |request: &&Request<'_>| {
        request.spec.runs_scripts() && request.spec.keys_of(request.args).next().is_none()
    };
    let keyed = requests.iter().filter(|request| !is_keyless(request));
    let of_requests = keyed.filter_map(|request| {
        let shards = shards_used(request.namespace, request.spec, request.args)?;
        Some((request.namespace, Some(shards)))
    });
    let of_watched =
        watched.keys.iter().map(|(namespace, key, _)| (*namespace, Some(shard_of(*namespace, key).into())));

    // Without any declared key, the idempotency record belongs to the shard of such scripts.
    let needs_own_shard = of_requests.clone().next().is_none();
    let of_scripts = requests
        .iter()
        .filter(is_keyless)
        .map(|script| (script.namespace, needs_own_shard.then(|| without_keys(script.namespace).into())));

    // `shards` is `None` for a script that adds no shard of its own.
    let mut place = Place::Nowhere;
    for (namespace, shards) in of_requests.chain(of_watched).chain(of_scripts) {
        place = match place {
            _ if namespace.mode() == Mode::Available => return Err(ErrorReply::needs_strong()),
            Place::Nowhere => {
                Place::Group(namespace, shards.unwrap_or_else(|| without_keys(namespace).into()))
            }
            Place::Group(first, before) if first == namespace => {
                Place::Group(first, before.join(shards.unwrap_or(before)))
            }
            _ => Place::SeveralGroups,
        };
    }

    let spans_groups = matches!(place, Place::Group(_, shards) if !layout.is_one_group(shards));
    Ok(if spans_groups { Place::SeveralGroups } else { place })
}

fn serve_without_keys(requests: &[Request<'_>]) -> TransactionOutcome {
    TransactionOutcome::Done(requests.iter().map(without_key).collect())
}

fn outcome_of(reply: Reply, commands: usize) -> TransactionOutcome {
    transaction_replies(reply, commands).map_or_else(TransactionOutcome::Error, TransactionOutcome::Done)
}

/// Unpacks the leader's reply to a transaction into a reply per command. Pub/sub messages that belong to the whole
/// reply are attached to the last one.
///
/// # Errors
/// Fails with the error of the whole transaction.
pub fn transaction_replies(mut reply: Reply, commands: usize) -> Result<Vec<Reply>, ErrorReply> {
    let mut messages = Vec::new();
    if matches!(reply, Reply::Publishing(_)) {
        reply.take_messages(&mut messages);
    }

    match reply {
        Reply::Array(mut replies) if replies.len() == commands => {
            let last = replies.pop().map(|last| last.publishing(messages));
            replies.extend(last);
            Ok(replies)
        }
        Reply::Error(error) => Err(error),
        _ => Err(unknown_transaction()),
    }
}
