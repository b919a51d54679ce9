//! Executes Redis commands in the available namespaces of a cluster. A command reads its keys from the
//! replicas and writes its effects to them. Commands with disjoint keys run concurrently.

use crate::node::Node;
use bytes::Bytes;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::receipts::Receipts;
use kvorum_catalog::tasks::{Boxed, blocking, join};
use kvorum_catalog::{Error, NamespaceId, Result};
use kvorum_engine::Durability;
use kvorum_execute::Request;
use kvorum_execute::consistency::{Consistency, Quorum};
use kvorum_execute::counters::ExecutionPath;
use kvorum_execute::limits::ReplySizeCounter;
use kvorum_leaderless::{COPIES_MAX, ClientRequest, Entry, LeaderlessService, Operation, Outcome, TRIES};
use kvorum_model::{
    Code, DataFn, Effect, Effects, ErrorReply, Invariant, Record, Reply, Run, Stop, StringView, ValueType,
    expired_since,
};
use std::cell::LazyCell;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// The maximum number of concurrent commands per connection.
const AT_ONCE_MAX: usize = 128;

/// The namespace, quorum and durability with which a connection's commands are executed.
#[derive(Clone, Copy)]
pub(crate) struct QuorumRequest<'n> {
    node: &'n Node,
    service: &'n Arc<LeaderlessService>,
    namespace: NamespaceId,
    ack: u8,
    from: u8,
    /// The replica count (`from`) that is stored with written entries.
    stored_from: u8,
    durability: Option<Durability>,
    receipts: &'n Arc<Receipts>,
}

/// Executes data commands, each in the available namespace that it names. Returns one reply per request, but
/// stops early once the replies are large in total.
pub(crate) async fn serve(
    node: &Node,
    service: &Arc<LeaderlessService>,
    consistency: &Consistency,
    receipts: &Arc<Receipts>,
    requests: &[Request<'_>],
) -> Vec<Reply> {
    let _running = service.begin_commands();
    let mut replies = Vec::with_capacity(requests.len());
    let mut reply_size = ReplySizeCounter::default();

    while let Some(first) = requests.get(replies.len())
        && !reply_size.is_enough(&replies)
    {
        let quorum = match QuorumRequest::of(node, service, consistency, receipts, first.namespace) {
            Ok(quorum) => quorum,
            Err(error) => {
                replies.push(error.reply());
                continue;
            }
        };

        let rest = requests.get(replies.len()..).expect_or_default();
        let round = rest.get(..concurrent_count(rest)).unwrap_or(rest);
        let running: Vec<Boxed<'_, Reply>> =
            round.iter().map(|request| -> Boxed<'_, Reply> { Box::pin(quorum.run(request)) }).collect();
        replies.extend(join(running).await);
    }
    replies
}

/// Returns the number of leading requests that can run concurrently: those in one namespace with disjoint
/// keys.
fn concurrent_count(requests: &[Request<'_>]) -> usize {
    let mut seen: HashSet<&[u8]> = HashSet::new();
    let namespace = requests.first().map(|request| request.namespace);
    for (count, request) in requests.iter().enumerate().take(AT_ONCE_MAX) {
        let keys: HashSet<&[u8]> = request.spec.keys_of(request.args).collect();
        if Some(request.namespace) != namespace || !keys.is_disjoint(&seen) {
            return count;
        }
        seen.extend(keys);
    }
    requests.len().min(AT_ONCE_MAX)
}

impl<'n> QuorumRequest<'n> {
    /// Resolves the connection's quorum. Fails if the namespace cannot provide that many replicas.
    fn of(
        node: &'n Node,
        service: &'n Arc<LeaderlessService>,
        consistency: &Consistency,
        receipts: &'n Arc<Receipts>,
        namespace: NamespaceId,
    ) -> Result<QuorumRequest<'n>> {
        let quorum = Quorum { ack: consistency.ack, from: consistency.from };
        let (ack, from) = copies(node, service, namespace.id(), quorum)?;
        let stored_from = stored_from(node, namespace, quorum, from);
        Ok(QuorumRequest {
            node,
            service,
            namespace,
            ack,
            from,
            stored_from,
            durability: consistency.durability,
            receipts,
        })
    }

    /// Executes one request in the available namespace, and returns its reply, which may be an error.
    async fn run(self, request: &Request<'_>) -> Reply {
        let done = match request.spec.run {
            Run::Data(_) if request.spec.name.eq_ignore_ascii_case("conflicts") => {
                // `CONFLICTS` needs the siblings of its key (concurrent writes that have lost), which the normal
                // evaluation does not read. So the access is recorded for the hot-key statistics here.
                let inner = &*self.node.inner;
                inner.accesses.note(inner.time.now(), (request.namespace, request.spec, request.args), || 0);
                self.conflicts(request.args.at(1)).await
            }
            Run::Data(run) => self.execute(run, request).await,
            Run::Answer(answer) => answer(request.args),
            _ => {
                let name = request.spec.name;
                Err(ErrorReply::new(format!("ERR {name} is a connection command, not a data command")))
            }
        };

        kvorum_catalog::reach!("path/available");
        // This changes the reply only in a test that plants a bug on purpose.
        self.node.inner.mutation.apply(ExecutionPath::Available, done.unwrap_or_else(Reply::Error))
    }

    /// Executes a command. An error after a write was sent becomes `UNKNOWN`: it must not claim that nothing
    /// was written, because clients retry such commands automatically.
    async fn execute(self, run: DataFn, request: &Request<'_>) -> Result<Reply, ErrorReply> {
        request.spec.check_available(request.args, self.node.inner.keeps_siblings(self.namespace))?;

        let mut has_written = false;
        let done = self.try_execute(run, request, &mut has_written).await;
        // A conflict is a definite outcome: the write lost against a newer version.
        match done {
            Err(error) if has_written && error.code() != Code::Conflict => Err(unknown(&error)),
            done => done,
        }
    }

    /// Evaluates a command and writes its effects to the replicas. If a replica has a newer version of a written key,
    /// starts again, for at most `TRIES` attempts in all. Sets `has_written` before any write is sent.
    async fn try_execute(
        self,
        run: DataFn,
        request: &Request<'_>,
        has_written: &mut bool,
    ) -> Result<Reply, ErrorReply> {
        let inner = &*self.node.inner;
        let mut tries_left = TRIES;
        let mut bases = HashMap::new();

        loop {
            let (reply, writes) = self.evaluate_reading(run, request, &mut bases).await?;

            // Versions must stay below a persisted bound, above which the clock resumes after a restart. The reads may
            // have advanced the clock, so that bound is checked after the writes have their versions.
            if !writes.is_empty() && !inner.hybrid.is_bounded(inner.time.now()) {
                let node = self.node.clone();
                let raised = blocking(move || node.inner.raise_stamp_bound()).await;
                raised.map_err(|error| error.error_reply())?;
            }

            tries_left -= 1;
            *has_written |= !writes.is_empty();
            // If a replica had a newer version, the reply may be different, so execute the command again.
            let is_newest = self.write(writes).await?;
            if is_newest || tries_left == 0 {
                return Ok(reply);
            }
        }
    }

    /// Evaluates a command, reading the keys that it needs from the replicas. Returns its reply and the entries to
    /// write. In a namespace that keeps siblings (concurrently written values that have lost), each entry names its
    /// base: the version that it replaces. `bases` keeps those of the first attempt, because a version that a retry
    /// finds was written concurrently.
    async fn evaluate_reading(
        self,
        run: DataFn,
        request: &Request<'_>,
        bases: &mut HashMap<Bytes, u64>,
    ) -> Result<(Reply, Vec<(Bytes, Entry)>), ErrorReply> {
        let mut known = HashMap::new();
        let keeps_siblings = self.node.inner.keeps_siblings(self.namespace);

        // Even a write that does not read its keys needs their current versions, as its bases.
        if keeps_siblings && request.spec.is_write() {
            self.read(request, &mut known).await?;
        }

        loop {
            match self.evaluate(run, request, &known) {
                Ok((reply, mut writes)) => {
                    if keeps_siblings {
                        for (key, entry) in &mut writes {
                            let seen = known.get(&key[..]).and_then(Option::as_ref);
                            let seen_version = seen.map_or(0, |seen: &Entry| seen.version);
                            entry.base = Some(*bases.entry(key.clone()).or_insert(seen_version));
                        }
                    }
                    return Ok((reply, writes));
                }
                Err(Stop::Error(error)) => return Err(error),
                Err(Stop::WouldRead | Stop::TooLong) => self.read(request, &mut known).await?,
            }
        }
    }

    /// Evaluates a command on the `known` entries, and returns its reply and the entries to write. Fails with
    /// `Stop::WouldRead` if the command needs a key that has not been read yet. In `known`, `None` stands for a key
    /// that has no entry on the replicas.
    fn evaluate(
        self,
        run: DataFn,
        request: &Request<'_>,
        known: &HashMap<&[u8], Option<Entry>>,
    ) -> Result<(Reply, Vec<(Bytes, Entry)>), Stop> {
        let inner = &*self.node.inner;
        let now_ms = inner.hybrid.expiry_ms(inner.time.now());
        // The version of all writes of the command. It is taken from the clock only if one is needed.
        let stamp = LazyCell::new(|| inner.hybrid.stamp(inner.time.now()));

        let record = |entry: &Entry| {
            let Entry { version, expires_at, .. } = *entry;
            Some(Record { version, value: entry.value.clone()?, expires_at, value_type: ValueType::String })
        };
        let view = StringView {
            settings: inner.limits.view_settings(),
            get: &|key| Ok(known.get(key).ok_or(Stop::WouldRead)?.as_ref().and_then(record)),
            next_version: &|| *stamp,
            accesses: &|key| inner.accesses.of(inner.time.now(), self.namespace, key),
        };

        let mut effects = Effects::new();
        let reply = inner.evaluate(run, request, &view, now_ms, None, &mut effects)?;

        let entry = |effect: &Effect<'_>| {
            let (value, expires_at) = match effect {
                Effect::Put { value, expires_at, .. } => (Some(value.to_bytes()), *expires_at),
                Effect::Delete { .. } => (None, None),
            };
            let entry = Entry {
                version: *stamp,
                value,
                expires_at,
                from: self.stored_from,
                shadow: false,
                base: None,
            };
            (Bytes::copy_from_slice(effect.key()), entry)
        };
        Ok((reply, effects.as_slice().iter().map(entry).collect()))
    }

    /// Reads from the replicas all keys of a request that are not in `known` yet, and adds their entries to
    /// it. Fails if no key is left to read, because the command then needs one that it does not declare, and if the
    /// values exceed the limit on a reply.
    async fn read<'r>(
        self,
        request: &Request<'r>,
        known: &mut HashMap<&'r [u8], Option<Entry>>,
    ) -> Result<(), ErrorReply> {
        let keys: HashSet<&[u8]> =
            request.spec.keys_of(request.args).filter(|key| !known.contains_key(key)).collect();
        if keys.is_empty() {
            return Err(ErrorReply::new(format!(
                "ERR {} reads a key that is not among its arguments",
                request.spec.name
            )));
        }

        // A command with several keys that accesses none of their values, such as `DEL`, only needs to know which exist.
        let spec = request.spec;
        let needs_values =
            keys.len() == 1 || spec.key_flags.contains(&"access") || !spec.key_specs.is_empty();
        let read_key = |key: &'r [u8]| -> Boxed<'_, _> {
            Box::pin(async move { (key, self.read_entry(key, needs_values).await) })
        };

        let inner = &*self.node.inner;
        let mut bytes = 0;
        let bytes_max = inner.limits.reply_bytes_max;
        let now_ms = inner.hybrid.expiry_ms(inner.time.now());
        for (key, entry) in join(keys.into_iter().map(read_key).collect()).await {
            let entry = entry?;
            let value = entry.as_ref().and_then(|entry| entry.value.as_ref());
            bytes += value.map_or(0, |value| value.len() as u64);
            if bytes > bytes_max {
                return Err(ErrorReply::long_reply(bytes_max));
            }

            // An expired value is counted in the statistics of expired keys.
            if let Some(Entry { version, expires_at, value: Some(_), .. }) = entry
                && expired_since(expires_at, now_ms).is_some()
            {
                inner.timings.expired.found(shard_of(self.namespace, key), key, version);
            }
            known.insert(key, entry);
        }
        Ok(())
    }

    /// Returns the newest entry that the replicas have for a key. Without `needs_value`, its value is replaced with an
    /// empty one, which frees the memory but still shows that the key exists.
    async fn read_entry(self, key: &[u8], needs_value: bool) -> Result<Option<Entry>, ErrorReply> {
        let read = Operation::Read { from: self.from };
        let mut entry = match self.coordinate(Bytes::copy_from_slice(key), read).await {
            Ok(Outcome::Read(entry)) => entry,
            Ok(_) => return Err(ErrorReply::new("ERR a read got the response of a write")),
            Err(error) => return Err(error.error_reply()),
        };

        if !needs_value && let Some(Entry { value: Some(value), .. }) = &mut entry {
            *value = Bytes::new();
        }
        Ok(entry)
    }

    /// Writes the entries. Returns `false` if a replica reported a newer version of any of them.
    async fn write(self, writes: Vec<(Bytes, Entry)>) -> Result<bool, ErrorReply> {
        let mut is_newest = true;
        let write_entry = |(key, entry)| -> Boxed<'_, _> {
            Box::pin(async move { self.coordinate(key, Operation::Write(entry)).await })
        };

        for outcome in join(writes.into_iter().map(write_entry).collect()).await {
            let outcome = outcome.map_err(|error| error.error_reply())?;
            is_newest &= !matches!(outcome, Outcome::Written { newer: Some(_) });
        }
        Ok(is_newest)
    }

    /// `CONFLICTS key`: returns the values that were written concurrently with the newest one and lost,
    /// newest first.
    async fn conflicts(self, key: &[u8]) -> Result<Reply, ErrorReply> {
        let siblings = self.service.conflicts(self.namespace.id(), key, self.ack, self.from).await;
        let sibling = |entry: Entry| {
            let value = entry.value.map_or(Reply::Nil, Reply::Bulk);
            Reply::Array(vec![value, Reply::version(entry.version)])
        };
        let mut siblings = siblings.map_err(|error| error.error_reply())?;

        let inner = &*self.node.inner;
        let now_ms = inner.hybrid.expiry_ms(inner.time.now());
        siblings.retain(|entry| expired_since(entry.expires_at, now_ms).is_none());
        Ok(Reply::Array(siblings.into_iter().map(sibling).collect()))
    }

    async fn coordinate(self, key: Bytes, operation: Operation) -> Result<Outcome> {
        let namespace = self.namespace.id();
        let request = ClientRequest { namespace, key, operation, ack: self.ack, durability: self.durability };
        self.service.coordinate_for(request, self.receipts).await
    }
}

/// Converts the error of a command that may have written something to `UNKNOWN`.
fn unknown(error: &ErrorReply) -> ErrorReply {
    let why = error.message();
    ErrorReply::new(format!("UNKNOWN the write may have reached some replicas and take effect later: {why}"))
}

/// Returns the effective quorum in a namespace for a client that requests `quorum`: the number of replicas that must
/// respond (`ack`), and the number that store each key (`from`). Fails if that quorum is impossible, or this node has
/// no cluster map yet.
pub(crate) fn copies(
    node: &Node,
    service: &LeaderlessService,
    namespace: u16,
    quorum: Quorum,
) -> Result<(u8, u8)> {
    let nodes = service.nodes();
    if nodes == 0 {
        // This node has no cluster map yet, and so no replicas to ask.
        return Err(Error::TooFew { at_most: 0, wanted: quorum.ack.unwrap_or(1) });
    }

    let namespace_entry = node.inner.namespaces.get(namespace);
    let replication = namespace_entry.and_then(|namespace_entry| namespace_entry.settings().replication);
    let (ack, from) = quorum.resolve(nodes, replication)?;

    let copies = |number: u32| u8::try_from(number).ok().filter(|copies| *copies <= COPIES_MAX);
    let too_many = || Error::Invalid(format!("from is {from}, but the maximum is {COPIES_MAX}"));
    Ok((copies(ack).ok_or_else(too_many)?, copies(from).ok_or_else(too_many)?))
}

/// Returns the replica count (`from`) to store with an entry. It exceeds the effective `from` if the client
/// has not chosen one and the cluster has fewer nodes than the namespace's replication factor.
pub(super) fn stored_from(node: &Node, namespace: NamespaceId, quorum: Quorum, from: u8) -> u8 {
    if quorum.from.is_some() { from } else { node.inner.default_copies(namespace) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_with_a_key_in_common_run_one_after_the_other() {
        let lines: [&[&[u8]]; 5] = [
            &[b"SET", b"a", b"1"],
            &[b"MGET", b"b", b"c", b"b"],
            &[b"PING"],
            &[b"GET", b"c"],
            &[b"GET", b"d"],
        ];
        let requests: Vec<Request<'_>> =
            lines.iter().map(|words| Request::resolve(NamespaceId::ENTITY, words).unwrap()).collect();
        assert_eq!(
            (concurrent_count(&requests), concurrent_count(&requests[3..]), concurrent_count(&requests[4..])),
            (3, 2, 1)
        );
    }
}
