//! The types exchanged between a connection and the node.

use crate::base::consistency::Consistency;
use crate::base::request::TransactionMode;
use crate::base::waits::{Waited, Waits};
use crate::base::watched::Watch;
use crate::evaluate::ChunkProgress;
use crate::evaluate::disk::fetched::Fetched;
use crate::evaluate::disk::prefetch::Prefetch;
use crate::history::moment::PastMoment;
use bytes::Bytes;
use kvorum_catalog::receipts::Receipts;
use kvorum_catalog::{Commit, Error, NamespaceId, Result, ShardId};
use kvorum_engine::Sequence;
use kvorum_model::{ErrorReply, Reply};
use std::any::Any;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

pub use crate::base::request::Request;

/// The maximum number of keys that a connection may watch.
const WATCHED_KEYS_MAX: usize = 65_536;

/// The per-connection state that the node keeps between calls.
#[derive(Default)]
pub struct Session {
    /// Whether keyspace commands cover only the shards that this node leads, as Redis Cluster clients expect.
    pub own_shards: bool,
    /// The connection's consistency and durability options.
    pub consistency: Consistency,
    /// The idempotency key of the next write request. A retry with the same key, on any connection, is not
    /// executed again.
    pub request_id: Option<Bytes>,
    /// The mode of the session's transactions.
    pub transaction_mode: TransactionMode,
    /// The rules that the scripts and scans of this connection obey; `None`: its user has all rights.
    pub rules: Option<Bytes>,
    /// An upper bound on the staleness of the last reads, in milliseconds. Zero unless they were stale reads.
    pub age_ms: u64,
    /// Whether the next replies are probably short, so that they can share a message with those of other
    /// connections.
    pub expects_short_replies: bool,
    /// The past state that `Node::run` and transactions read instead of the present. Callers of
    /// the other methods must use `Node::read_past` while it is set.
    pub as_of: Option<PastMoment>,
    /// Whether a request continues in the copy that replaces its namespace. That suits clients, who know namespaces by
    /// name. The server's own tasks mean one particular namespace.
    pub follows_copies: bool,
    /// The replaced namespaces of the last requests, each with the copy in which they ran.
    pub copies: Vec<(NamespaceId, NamespaceId)>,
    pub(crate) fetched: Fetched,
    /// Whether the connection has read elements of collections that are stored with one entry per element.
    /// Such reads need the shard's latch, so the connection's later collection reads take it from the start.
    pub(crate) reads_elements: bool,
    /// The number of further rounds with scripts that take all latches of their namespaces at once, because a script of
    /// the connection has used a key that it did not declare.
    pub(crate) wide_rounds: u16,
    /// The progress of a request that is executed in chunks.
    pub(crate) chunk_progress: Option<ChunkProgress>,
    /// Requests that other nodes have partially executed.
    pub partial_replies: Option<Box<dyn HeldReplies>>,
    /// The log positions of the connection's writes, for `WAIT`.
    pub written: Written,
    /// Whether a reply from another node was lost since the last call of [`Session::lost_answer`].
    pub lost_answer: Arc<AtomicBool>,
    /// The total wait times of the connection's requests, and the part that [`Session::waited`] has reported.
    pub waits: Arc<Waits>,
    reported_waits: Waited,
}

/// The state that routing keeps for requests whose replies have not all been returned.
pub trait HeldReplies: Any + Send + Sync {
    /// Returns the number of requests without a reply.
    fn requests(&self) -> usize;
    /// Returns the size of the buffered replies, in bytes.
    fn bytes(&self) -> u64;
    /// Returns whether a group has executed one of the requests without a reply, or a part of one.
    fn has_executed(&self) -> bool;
}

/// The position of a connection's writes whose outcome is known. `WAIT` checks which replicas have reached
/// it.
#[derive(Default)]
pub struct Written {
    /// An upper bound on the log sequence of the writes made in standalone mode.
    pub sequence: Sequence,
    /// The highest op id written in each replicated shard. Bounded by the number of shards.
    pub shards: BTreeMap<ShardId, u64>,
    /// The copies of the writes to available namespaces of a cluster, once the connection has used one.
    pub receipts: Option<Arc<Receipts>>,
}

impl Written {
    /// Returns whether the replicas of an available namespace have stored a write that no command can make them sync.
    pub fn has_unsynced_copies(&self) -> bool {
        self.receipts.as_ref().is_some_and(|receipts| receipts.has_unsynced())
    }

    /// Records a write to a shard. A `version` of zero means that nothing was written.
    pub fn note(&mut self, shard: ShardId, version: u64) {
        if version > 0 {
            let highest = self.shards.entry(shard).or_default();
            *highest = version.max(*highest);
        }
    }

    /// Adds the writes that another session has made on behalf of this connection.
    pub fn include(&mut self, other: &Written) {
        self.sequence = self.sequence.max(other.sequence);
        for (shard, version) in &other.shards {
            self.note(*shard, *version);
        }
    }
}

impl Session {
    /// Creates the session of a new connection.
    pub fn new() -> Session {
        Session::default()
    }

    /// Returns the size in bytes of the replies that are buffered until earlier ones arrive.
    pub fn held_bytes(&self) -> usize {
        let bytes = self.partial_replies.as_ref().map_or(0, |held| held.bytes());
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }

    /// Returns whether some requests have been executed whose replies have not been returned yet.
    pub fn has_partial_replies(&self) -> bool {
        self.partial_replies.is_some()
    }

    /// Returns whether a request that has no reply yet may have had an effect.
    pub fn has_begun_requests(&self) -> bool {
        self.chunk_progress.is_some() || self.partial_replies.as_ref().is_some_and(|held| held.has_executed())
    }

    /// Returns whether a reply from another node was lost since the last call. If so, the client-side cache
    /// invalidations attached to that reply were lost too, and the caller must invalidate all keys.
    pub fn lost_answer(&mut self) -> bool {
        self.lost_answer.swap(false, Relaxed)
    }

    /// Like [`Session::lost_answer`], but does not reset the flag.
    pub fn has_lost_answer(&self) -> bool {
        self.lost_answer.load(Relaxed)
    }

    /// Returns the wait times of `Node::serve` and related methods since the last call.
    pub fn waited(&mut self) -> Waited {
        self.waits.since(&mut self.reported_waits)
    }

    /// Forgets the progress of the requests after `retained`, which will run again. `request_id` is the idempotency key
    /// that the session had before `retained`.
    pub fn rewind(&mut self, request_id: Option<Bytes>, retained: &[Request<'_>]) {
        // The key applies to the next write, so it is restored unless a retained write has used it.
        if !retained.iter().any(|request| request.spec.is_write()) {
            self.request_id = request_id;
        }

        self.fetched = Fetched::default();
        self.chunk_progress = None;
        self.partial_replies = None;
    }

    /// Takes what a [`Prefetch`] has read. The blocked request is then executed again: by
    /// `Node::execute` with the requests from `executed` on, by
    /// `Node::transaction` and `Node::watch` with
    /// all of them.
    pub fn resume(&mut self, fetched: Fetched) {
        self.fetched = fetched;
    }
}

impl AsMut<Session> for Session {
    fn as_mut(&mut self) -> &mut Session {
        self
    }
}

/// The result of `Node::execute`.
#[must_use]
#[derive(Default)]
pub struct Progress {
    /// The number of requests executed. One reply was appended for each.
    pub executed: usize,
    /// Set if the next request needs the disk. Call [`Prefetch::run`] on a thread that may block, pass the
    /// result to [`Session::resume`], then execute the rest, which may block again.
    pub blocked: Option<Prefetch>,
    /// Set if the replies depend on writes that are not durable yet. They may be sent once it resolves. If it
    /// fails, its error replaces every one of them.
    pub commit: Option<Commit>,
    /// Set if the next request involves other nodes or replicated shards and must be executed by
    /// `Node::serve`. Never set on a node without a cluster.
    pub elsewhere: bool,
    /// Set if execution has stopped because a reply is an [`Interruption`](crate::Interruption).
    pub is_interrupted: bool,
}

/// The result of one attempt at an operation that is executed as a whole, such as a transaction.
#[must_use]
pub enum Step<T> {
    /// The operation has finished.
    Done(T),
    /// The operation needs the disk and had no effect. Proceed as for [`Progress::blocked`], then repeat it.
    Blocked(Prefetch),
    /// The operation must be forwarded and had no effect. See [`Progress::elsewhere`].
    Elsewhere,
}

/// A transaction that has finished.
#[must_use]
pub struct Transaction {
    /// The replies of the transaction, or why there are none.
    pub outcome: TransactionOutcome,
    /// Set if the outcome depends on writes that are not durable yet. See [`Progress::commit`].
    pub commit: Option<Commit>,
}

impl Transaction {
    /// Waits until the outcome may be sent, and returns it.
    pub async fn durable(self) -> Result<TransactionOutcome> {
        if let Some(commit) = self.commit {
            commit.durable().await?;
        }
        Ok(self.outcome)
    }
}

/// The outcome of a transaction.
#[derive(Debug)]
pub enum TransactionOutcome {
    /// The transaction was executed. There is one reply for each request.
    Done(Vec<Reply>),
    /// The transaction was not executed, because a watched key has changed.
    Changed,
    /// An error that replaces all replies. Unless its code is `UNKNOWN`, the transaction was not executed.
    Error(ErrorReply),
}

/// The keys that a connection watches, with their state at the time of `WATCH`.
#[derive(Default)]
pub struct Watched {
    pub keys: Vec<(NamespaceId, Bytes, Watch)>,
    /// The temporary error of a `WATCH`. The next transaction fails with it, instead of running without its condition.
    pub refusal: Option<kvorum_model::ErrorReply>,
    /// The keys after the first `SEARCHED_KEYS_MAX`, so that adding many keys does not take quadratic time.
    later_keys: Option<HashSet<(NamespaceId, Bytes)>>,
}

/// Up to this many watched keys, a linear search for a duplicate is cheaper than a hash table.
const SEARCHED_KEYS_MAX: usize = 16;

impl Watched {
    /// Creates an empty set of watched keys.
    pub fn new() -> Watched {
        Watched::default()
    }

    /// Refuses more keys than a connection may watch.
    pub fn check_capacity(&self, keys: usize) -> Result<()> {
        if self.keys.len() + keys > WATCHED_KEYS_MAX {
            return Err(Error::Invalid(format!("a connection can watch {WATCHED_KEYS_MAX} keys")));
        }
        Ok(())
    }

    /// Unwatches all keys (`UNWATCH`, and after `EXEC` and `DISCARD`).
    pub fn clear(&mut self) {
        self.keys.clear();
        self.later_keys = None;
        self.refusal = None;
    }

    /// Makes the transaction conditional on the key having this version, where 0 means absent. If the key is
    /// already watched, the first version applies.
    pub fn expect(&mut self, namespace: NamespaceId, key: &[u8], version: u64) {
        self.add(namespace, key, if version == 0 { Watch::ABSENT } else { Watch::Version(version) });
    }

    /// Adds a key. If it is already watched, the first watch is kept, because the key may have changed since.
    pub fn add(&mut self, namespace: NamespaceId, key: &[u8], watch: Watch) {
        // The first few keys are searched linearly. Only later ones are also kept in a hash table.
        let mut first_keys = self.keys.iter().take(SEARCHED_KEYS_MAX);
        if first_keys.any(|(id, watched, _)| *id == namespace && *watched == key) {
            return;
        }

        let key = Bytes::copy_from_slice(key);
        let is_new = self.keys.len() < SEARCHED_KEYS_MAX
            || self.later_keys.get_or_insert_default().insert((namespace, key.clone()));
        if is_new {
            self.keys.push((namespace, key, watch));
        }
    }

    /// How many keys are watched.
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Whether no key is watched and no `WATCH` has been refused.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.refusal.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_of_the_most_keys_that_can_be_watched_keeps_its_first_watch() {
        let mut watched = Watched::new();
        for _ in 0..2 {
            for version in [1, 2] {
                for key in 0..WATCHED_KEYS_MAX {
                    watched.expect(NamespaceId::ZERO, &key.to_be_bytes(), version);
                }
            }

            assert_eq!(watched.len(), WATCHED_KEYS_MAX);
            assert!(watched.keys.iter().all(|(_, _, watch)| matches!(watch, Watch::Version(1))));
            watched.clear();
        }
    }
}
