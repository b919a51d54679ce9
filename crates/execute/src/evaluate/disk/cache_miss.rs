//! The reasons why a request can block, and the work that unblocks it.

use crate::evaluate::collections::rank_scan::RankScan;
use crate::evaluate::collections::tree_elements::WantedElements;
use crate::evaluate::collections::window_scan::WindowScan;
use crate::evaluate::disk::fetched::WantedKey;
use crate::evaluate::disk::pending_read::PendingRead;
use crate::evaluate::disk::prefetch::Work;
use crate::evaluate::keyspace::KeyspaceCommand;
use crate::evaluate::long::holds::Waiter;
use crate::evaluate::long::job::LongJob;
use crate::evaluate::long::unit::LongUnit;
use crate::session::Request;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::{NamespaceId, ShardId};
use kvorum_commit::Scope;
use kvorum_engine::Tree;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of keys fetched together. The keys of the blocked request are fetched even if they
/// exceed it.
const LOOKAHEAD_KEYS_MAX: usize = 64;

/// The data or the event that a blocked request needs.
#[derive(Debug)]
pub enum Needs {
    /// The request needs these keys from disk, either all with their values or all without.
    Keys { keys: Vec<(NamespaceId, Vec<u8>)>, with_values: bool },
    /// The request needs elements from disk, of collections that store each element as a separate entry.
    Elements(Vec<WantedElements>),
    /// The request needs a scan of a large sorted set, to cache its first members and empty key ranges, or
    /// the ranks of its members.
    Ranks(Box<RankScan>),
    /// The request needs a scan of a large set, to collect candidate members that `SPOP` can choose among.
    Window(Box<WindowScan>),
    /// The request needs the latches of its keys' shards, because it reads elements of a collection.
    Latches,
    /// The request needs an upgrade of the data directory's format, because it is the first to store a
    /// collection's elements as separate entries.
    Format,
    /// The request needs the stored outcome for its idempotency key from disk. Holds the shard and the key of
    /// that record.
    Record(ShardId, Vec<u8>),
    /// The trees of this namespace, for the request's idempotency record.
    Trees(NamespaceId),
    /// The idempotency records of these namespaces in the block cache, because a flush keeps them.
    AllRecords(Vec<NamespaceId>),
    /// A scan of all keys.
    Keyspace(Box<KeyspaceCommand>),
    /// Capacity in the write buffers.
    Capacity(Capacity),
    /// Space under the `max-size` of this namespace, which eviction is about to make.
    Space(NamespaceId),
    /// The latches of all shards of the namespace, because a script accessed a key in a shard that it did not
    /// declare.
    AllShards,
    /// A run on the slow path.
    Long(Arc<LongUnit>),
    /// The end of a long unit that holds one of the keys.
    Turn(Waiter),
    /// The end of the transactions across groups that have locked these keys.
    Unlock(Scope),
    /// No data is missing, but the preceding writes must be stored and their replies sent before the request
    /// is evaluated.
    NewRound,
    /// The response to the forwarding node is full, so it must be sent before the request is evaluated.
    ResponseFull,
}

/// The write buffers are full, so the requests from index `from` on did not take effect.
#[derive(Debug)]
pub struct Capacity {
    pub(crate) from: usize,
    pub(crate) retry_after: Duration,
}

/// The tree to read a key from, if not the shard's, and the registration for concurrent writes to the key.
pub(crate) type Source = (Option<Tree>, Option<PendingRead>);

/// Why a command has no reply yet.
pub(crate) enum Obstacle {
    Needs(Needs),
    /// Its unit must take the slow path.
    TooLong,
}

impl From<Needs> for Obstacle {
    fn from(needs: Needs) -> Obstacle {
        Obstacle::Needs(needs)
    }
}

impl Needs {
    /// Returns whether the request needs data that the slow path could read instead.
    pub(crate) fn is_prefetch(&self) -> bool {
        matches!(self, Needs::Keys { .. } | Needs::Elements(_) | Needs::Ranks(_) | Needs::Window(_))
    }

    /// Returns the work that must be done first. `rest` is the blocked request and those after it. `source` returns the
    /// tree and the write detection for each key that is read from disk.
    pub fn into_work(self, rest: &[Request<'_>], source: &mut dyn FnMut(ShardId, &[u8]) -> Source) -> Work {
        match self {
            Needs::Keys { keys, with_values } => {
                let want = |((namespace, key), needed): ((NamespaceId, &[u8]), bool)| {
                    let shard = shard_of(namespace, key);
                    let (tree, pending_read) = source(shard, key);
                    WantedKey {
                        namespace,
                        shard,
                        key: key.to_vec(),
                        with_value: with_values,
                        needed,
                        tree,
                        pending_read,
                    }
                };
                Work::Keys(with_read_ahead_keys(&keys, rest).into_iter().map(want).collect())
            }
            Needs::Record(shard, key) => {
                let (tree, pending_read) = source(shard, &key);
                Work::Record(shard, tree, pending_read)
            }
            Needs::Elements(wanted) => {
                let want = |wanted: WantedElements| {
                    let source = source(shard_of(wanted.namespace, &wanted.owner), &wanted.owner);
                    (wanted, source)
                };
                Work::Elements(wanted.into_iter().map(want).collect())
            }
            Needs::Ranks(scan) => Work::Ranks(scan),
            Needs::Window(scan) => Work::Window(scan),
            Needs::Latches => Work::Latches,
            Needs::Format => Work::Format,
            Needs::Trees(namespace) => Work::Trees(namespace),
            Needs::AllRecords(namespaces) => Work::AllRecords(namespaces),
            Needs::Keyspace(command) => Work::Keyspace(command),
            Needs::Capacity(capacity) => Work::Capacity(capacity.retry_after),
            Needs::Space(namespace) => Work::Space(namespace),
            Needs::AllShards => Work::AllShards,
            Needs::Long(unit) => Work::Long(LongJob::new(unit)),
            Needs::Turn(waiter) => Work::Turn(waiter),
            Needs::Unlock(keys) => Work::Unlock(keys),
            Needs::NewRound | Needs::ResponseFull => Work::Yield,
        }
    }
}

/// Returns the keys of the blocked request, mapped to `true`, and read-ahead keys of later requests for the
/// same command, mapped to `false`.
fn with_read_ahead_keys<'k>(
    keys: &'k [(NamespaceId, Vec<u8>)],
    rest: &[Request<'k>],
) -> BTreeMap<(NamespaceId, &'k [u8]), bool> {
    let mut wanted: BTreeMap<(NamespaceId, &[u8]), bool> =
        keys.iter().map(|(namespace, key)| ((*namespace, key.as_slice()), true)).collect();
    let Some((blocked, later)) = rest.split_first() else { return wanted };

    for request in later.iter().filter(|request| std::ptr::eq(request.spec, blocked.spec)) {
        if wanted.len() >= LOOKAHEAD_KEYS_MAX {
            break;
        }
        for key in request.spec.keys_of(request.args) {
            wanted.entry((request.namespace, key)).or_insert(false);
        }
    }
    wanted
}
