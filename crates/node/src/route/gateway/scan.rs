//! Commands over all shards of a namespace: `SCAN`, `KEYS`, `DBSIZE`, `FLUSHDB`, `FLUSHALL`.

use super::retry::RetrySafety;
use super::router::{Router, ShardResponse};
use crate::route::wire::forward_codec::{CommandOutcome, ForwardReply, Work};
use bytes::Bytes;
use kvorum_catalog::keys::keys_estimate;
use kvorum_catalog::random_key::weighted_start;
use kvorum_catalog::tasks::{Boxed, join};
use kvorum_catalog::{Mode, NamespaceId, ShardId, ShardRange};
use kvorum_execute::keyspace::{
    KEY_OVERHEAD_BYTES, SCAN_COUNT_MAX, ScanPosition, VisibleKeys, too_many_keys,
};
use kvorum_execute::{Request, Written};
use kvorum_model::{ErrorReply, Keyspace, Reply, ScanOptions, check_flush};
use std::collections::VecDeque;

/// The maximum number of requests that one `SCAN` call sends in a row.
const SCAN_REQUESTS_MAX: usize = 16;

type Outcome = Result<Reply, ErrorReply>;

impl Router<'_> {
    /// Executes a command over all keys of a namespace. Its writes are noted in `written`.
    pub(crate) async fn keyspace(
        &self,
        kind: Keyspace,
        request: &Request<'_>,
        written: &mut Written,
    ) -> Reply {
        let namespace = request.namespace;
        let args = request.args;

        if self.is_flush_across(kind, request) {
            let mut replies = Box::pin(self.run_across(std::slice::from_ref(request), None, written)).await;
            return replies.pop().unwrap_or_else(|| Reply::Error(super::split::unknown(request.spec)));
        }
        // The namespace's role may forbid reads, as on a standby that is still loading its copy.
        if !request.spec.is_write()
            && let Err(error) = self.node.inner.namespaces.check_access(namespace, request.spec)
        {
            return Reply::Error(error);
        }

        let done = match kind {
            Keyspace::Scan => self.scan(request).await,
            Keyspace::Keys => self.keys(namespace, args.at(1)).await,
            Keyspace::DbSize => self.count(namespace).await,
            Keyspace::RandomKey => self.random_key(namespace).await,
            Keyspace::FlushDb => match check_flush(args) {
                Ok(()) => self.clear(&[namespace], written).await,
                Err(error) => Err(error),
            },
            Keyspace::FlushAll => {
                let flush = async {
                    check_flush(args)?;
                    self.clear(&self.databases_in_use().await?, written).await
                };
                flush.await
            }
        };
        done.unwrap_or_else(Reply::Error)
    }

    /// Returns whether a request is a flush that runs as one transaction across groups. That requires several groups.
    /// A cluster client (`own_shards`) flushes each node separately instead, unless a namespace has a history, whose
    /// feed can only report a flush of all shards.
    fn is_flush_across(&self, kind: Keyspace, request: &Request<'_>) -> bool {
        let namespaces = match kind {
            Keyspace::FlushDb if request.namespace.mode() == Mode::Strong => vec![request.namespace],
            Keyspace::FlushAll => self.node.inner.namespaces.databases().all().collect(),
            _ => return false,
        };

        let layout = self.layout();
        let is_one_group = matches!(namespaces[..], [only] if layout.is_one_group(ShardRange::all_of(only)));
        let has_history =
            namespaces.iter().any(|namespace| self.node.inner.wanted_history_ms(namespace.id()) > 0);
        (!self.own_shards || has_history) && !is_one_group
    }

    /// Sends a request to each shard of a namespace, and returns the results in shard order. For a Redis Cluster client
    /// (`own_shards`), only the shards that this node leads are asked.
    pub(crate) async fn ask_each_shard(
        &self,
        namespace: NamespaceId,
        work: &Work<Bytes>,
    ) -> Vec<(ShardId, ShardResponse)> {
        let shards: Vec<ShardId> =
            ShardId::all_of(namespace).filter(|shard| self.is_wanted(*shard)).collect();

        let ask = |shard: &ShardId| -> Boxed<'_, _> {
            Box::pin(self.ask((*shard).into(), namespace, RetrySafety::Read, work, None))
        };
        let answers = join(shards.iter().map(ask).collect()).await;
        shards.into_iter().zip(answers).collect()
    }

    /// Sends one request to each replica group of the namespaces, and returns the results. `work` makes the
    /// request for a number of shards.
    pub(super) async fn ask_each_group(
        &self,
        namespaces: &[NamespaceId],
        safety: RetrySafety,
        work: impl Fn(u16) -> Work<Bytes> + Sync,
    ) -> Vec<(ShardRange, ShardResponse)> {
        let mut left: Vec<_> =
            namespaces.iter().map(|namespace| (*namespace, ShardRange::all_of(*namespace))).collect();
        let mut responses = Vec::new();

        while !left.is_empty() {
            let groups = left.drain(..).flat_map(|(namespace, shards)| {
                self.wanted_groups(shards).into_iter().map(move |group| (namespace, group))
            });
            let groups: Vec<_> = groups.collect();

            let work = &work;
            let ask = |&(namespace, group): &(NamespaceId, ShardRange)| -> Boxed<'_, _> {
                Box::pin(async move { self.ask(group, namespace, safety, &work(group.count), None).await })
            };
            let answers = join(groups.iter().map(ask).collect()).await;

            for ((namespace, group), answer) in groups.into_iter().zip(answers) {
                match answer {
                    // The replica group was split meanwhile, so its shards must be queried again.
                    ShardResponse::SeveralGroups { .. } => left.push((namespace, group)),
                    answer => responses.push((group, answer)),
                }
            }
        }
        responses
    }

    /// Divides `shards` by replica group. With `own_shards`, leaves out the groups that this node does not
    /// lead.
    fn wanted_groups(&self, shards: ShardRange) -> Vec<ShardRange> {
        let mut groups = self.layout().divide(shards);
        groups.retain(|group| self.is_wanted(group.first));
        groups
    }

    /// Returns whether a command over all keys covers this shard. With `own_shards`, it covers only the
    /// shards that this node leads.
    fn is_wanted(&self, shard: ShardId) -> bool {
        let map = self.cluster.control.map();
        let leader = map.group_of(shard).and_then(|(_, row)| row.manager());
        !self.own_shards || leader.is_some_and(|(_, leader)| leader == self.cluster.me)
    }

    /// Executes `DBSIZE`: adds up the numbers of keys in the namespace's replica groups.
    async fn count(&self, namespace: NamespaceId) -> Outcome {
        let mut sum = 0;
        for (group, response) in self.ask_each_group(&[namespace], RetrySafety::Read, Work::CountShards).await
        {
            match self.read(group.first, response)? {
                ForwardReply::Count(count) => sum += count,
                answer => return Err(unexpected_reply(&answer)),
            }
        }

        Ok(Reply::Integer(i64::try_from(sum).unwrap_or(i64::MAX)))
    }

    /// Executes `KEYS`: collects the matching keys of the namespace's replica groups. Fails if they exceed the size
    /// limit of a reply.
    async fn keys(&self, namespace: NamespaceId, pattern: &[u8]) -> Outcome {
        let pattern = Bytes::copy_from_slice(pattern);
        let mut all = Vec::new();
        let mut bytes = 0;
        let bytes_max = self.node.inner.limits.reply_bytes_max;

        // Query the groups sequentially, so that an oversized list fails before all of it has arrived.
        let mut left = VecDeque::from(self.wanted_groups(ShardRange::all_of(namespace)));
        while let Some(group) = left.pop_front() {
            let work = Work::KeysOfShards(group.count, pattern.clone());
            let response = self.ask(group, namespace, RetrySafety::Read, &work, None).await;
            if matches!(response, ShardResponse::SeveralGroups { .. }) {
                // The group has been split meanwhile, so each of its parts is asked.
                left.extend(self.wanted_groups(group));
                continue;
            }

            let keys = match self.read(group.first, response)? {
                ForwardReply::Page { keys, .. } => keys,
                answer => return Err(unexpected_reply(&answer)),
            };
            bytes += keys.iter().map(|key| (key.len() + KEY_OVERHEAD_BYTES) as u64).sum::<u64>();
            if bytes > bytes_max {
                return Err(too_many_keys(bytes_max).error_reply());
            }
            all.extend(keys.into_iter().map(Reply::Bulk));
        }

        Ok(Reply::Array(all))
    }

    /// Picks a random shard, weighted by estimated size, and tries it and the following ones until one has a
    /// key.
    async fn random_key(&self, namespace: NamespaceId) -> Outcome {
        let shards: Vec<ShardId> =
            ShardId::all_of(namespace).filter(|shard| self.is_wanted(*shard)).collect();
        let inner = &*self.node.inner;

        let estimates: Vec<Option<u64>> =
            shards.iter().map(|shard| inner.tree(*shard).map(keys_estimate)).collect();
        // Slots are spread evenly, so assume the mean size for shards that are stored elsewhere.
        let sum: u64 = estimates.iter().flatten().sum();
        let count = estimates.iter().flatten().count() as u64;
        let weights: Vec<u64> =
            estimates.iter().map(|estimate| estimate.unwrap_or(1 + sum / count.max(1))).collect();

        let start = weighted_start(&weights, &mut fastrand::Rng::with_seed(inner.cursors.lock().draw()));
        let (before, from) = shards.split_at(start);
        for shard in from.iter().chain(before) {
            let response =
                self.ask((*shard).into(), namespace, RetrySafety::Read, &Work::RandomKey, None).await;
            match self.read(*shard, response)? {
                ForwardReply::Page { keys, .. } => {
                    if let Some(key) = keys.into_iter().next() {
                        return Ok(Reply::Bulk(key));
                    }
                }
                answer => return Err(unexpected_reply(&answer)),
            }
        }
        Ok(Reply::Nil)
    }

    /// Returns the reply in the response to a read of `shard`, or the error for the client.
    pub(crate) fn read(&self, shard: ShardId, response: ShardResponse) -> Result<ForwardReply, ErrorReply> {
        match response {
            ShardResponse::Reply(answer) => Ok(answer),
            ShardResponse::Refused(error) => Err(error),
            ShardResponse::Unknown | ShardResponse::SeveralGroups { .. } => Err(self.refusal(shard)),
        }
    }

    /// Deletes all keys of the namespaces, with one log item per replica group. This is not atomic: if only some groups
    /// confirm it, the error is `UNKNOWN` and names the others. Fails for an available namespace.
    async fn clear(&self, namespaces: &[NamespaceId], written: &mut Written) -> Outcome {
        let map = self.cluster.control.map();
        if let Some(available) = namespaces.iter().find(|namespace| namespace.mode() == Mode::Available) {
            let name = map.namespaces.get(&available.id()).map_or_else(String::new, |row| row.name.clone());
            let remedy = if available.is_built_in() { "" } else { ": drop and create it" };
            let text = format!("ERR {name} is an available namespace, which cannot be flushed{remedy}");
            return Err(ErrorReply::new(text));
        }

        let mut maybe_cleared = 0;
        let mut unconfirmed = Vec::new();
        let mut refused = None;
        for (group, response) in self.ask_each_group(namespaces, RetrySafety::Write, Work::ClearShards).await
        {
            match response {
                ShardResponse::Reply(ForwardReply::CommandOutcome { all, last })
                    if matches!(all.as_slice(), [CommandOutcome::Reply(Reply::Ok)]) =>
                {
                    written.note(group.first, last);
                    maybe_cleared += 1;
                }
                ShardResponse::Refused(error) => {
                    refused = Some(error);
                    unconfirmed.push(group);
                }
                ShardResponse::Reply(_) | ShardResponse::Unknown | ShardResponse::SeveralGroups { .. } => {
                    maybe_cleared += 1;
                    unconfirmed.push(group);
                }
            }
        }

        match refused {
            _ if unconfirmed.is_empty() => Ok(Reply::Ok),
            Some(error) if maybe_cleared == 0 => Err(error),
            _ => {
                let names: Vec<String> =
                    unconfirmed.iter().map(|group| format!("{}/{group}", group.first.namespace)).collect();
                let text = format!(
                    "UNKNOWN the flush may be incomplete: the shards {} (namespace/index) did not confirm it",
                    names.join(" ")
                );
                Err(ErrorReply::new(text))
            }
        }
    }

    /// Executes `SCAN`: asks one group after the other for keys from the cursor on, until one stops before its end,
    /// there are enough keys, or `SCAN_REQUESTS_MAX` requests have been made.
    async fn scan(&self, request: &Request<'_>) -> Outcome {
        let namespace = request.namespace;
        let options = ScanOptions::parse(request.args)?;
        let mut position = self.resolve_cursor(request, options.cursor).await?;
        let count = options.count.min(SCAN_COUNT_MAX);
        let mut keys: Vec<Reply> = Vec::new();

        for _ in 0..SCAN_REQUESTS_MAX {
            if position.shard >= namespace.shards() || keys.len() as u64 >= count {
                break;
            }

            let first = ShardId::of(namespace, position.shard);
            // A request covers the rest of a replica group.
            let end = self.layout().group(first).end();
            let shards = ShardRange { first, count: end - first.index };
            if !self.is_wanted(first) {
                // A Redis Cluster client scans only the shards that this node leads.
                position = ScanPosition { shard: end, after: None };
                continue;
            }

            let owned = |bytes: Option<&[u8]>| bytes.map(Bytes::copy_from_slice);
            let work = Work::Page {
                shards: shards.count,
                after: position.after.clone(),
                looked_at_max: count as u32,
                pattern: owned(options.pattern),
                type_name: owned(options.type_name),
            };
            let response = self.ask(shards, namespace, RetrySafety::Read, &work, None).await;
            if matches!(response, ShardResponse::SeveralGroups { .. }) {
                // The group has been split meanwhile. The next pass uses the new groups.
                continue;
            }

            match self.read(first, response)? {
                ForwardReply::Page { next, keys: page } => {
                    keys.extend(page.into_iter().map(Reply::Bulk));
                    let shard = next.as_ref().map_or(end, |key| namespace.index_of(key));
                    position = ScanPosition { shard, after: next };
                }
                answer => return Err(unexpected_reply(&answer)),
            }
            if position.after.is_some() {
                break;
            }
        }

        let is_over = position.shard >= namespace.shards();
        let cursor = if is_over { 0 } else { self.node.inner.cursors.lock().give(namespace, &position) };
        Ok(Reply::Array(vec![Reply::bulk(cursor.to_string()), Reply::Array(keys)]))
    }

    /// Resolves a cursor to a scan position. If another node issued the cursor, the group's leader remembers
    /// it or searches for it.
    async fn resolve_cursor(&self, request: &Request<'_>, number: u64) -> Result<ScanPosition, ErrorReply> {
        let namespace = request.namespace;
        let inner = &*self.node.inner;
        let cursor = inner.cursors.lock().read(namespace, number)?;

        let mut key = inner.cursors.lock().key(namespace, cursor);
        if key.is_none() && !cursor.is_at_start() && cursor.shard() < namespace.shards() {
            let shard = ShardId::of(namespace, cursor.shard());
            let work = Work::ResolveCursor(number);
            let response = self.ask(shard.into(), namespace, RetrySafety::Read, &work, None).await;
            match self.read(shard, response)? {
                ForwardReply::Page { next, .. } => key = next,
                answer => return Err(unexpected_reply(&answer)),
            }
        }

        let visible = VisibleKeys::of(&inner.scripts.guards, request)?;
        // Do not continue from a key that the client's access rules hide.
        Ok(cursor.position(key.filter(|key| visible.contains(key))))
    }
}

pub(crate) fn unexpected_reply(answer: &ForwardReply) -> ErrorReply {
    tracing::warn!(?answer, "the response does not match the request");
    ErrorReply::new("ERR the nodes of this cluster do not agree on the request type")
}
