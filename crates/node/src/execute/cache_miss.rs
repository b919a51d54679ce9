//! The reasons why a request can block, and the work that unblocks it.

use super::rank_scan::RankScan;
use super::speculation::LongScript;
use super::tree_elements::WantedElements;
use super::window_scan::WindowScan;
use crate::interest::Interest;
use crate::keyspace::Reading;
use crate::prefetch::{WantedKey, Work};
use crate::session::Request;
use kvorum_catalog::ShardId;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_engine::Tree;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of keys fetched together. The keys of the blocked request are fetched even if they
/// exceed it.
const LOOKAHEAD_KEYS_MAX: usize = 64;

/// What a blocked request needs.
#[derive(Debug)]
pub(crate) enum Needs {
    /// Keys, all with their values or all without.
    Keys { keys: Vec<(NamespaceId, Vec<u8>)>, with_values: bool },
    /// Elements of expanded collections.
    Elements(Vec<WantedElements>),
    /// A scan of a large sorted set to fill its boundary cache or rank index.
    Ranks(Box<RankScan>),
    /// Members of a large set for pops to choose among.
    Window(Box<WindowScan>),
    /// The latches of the request's keys, because it reads elements.
    Latches,
    /// The data directory format that supports elements, because the request writes the first one.
    Format,
    /// The record of its idempotency key, by the record's key in the tree of this shard.
    Record(ShardId, Vec<u8>),
    /// A scan of all keys, for the command at this index.
    Keyspace(usize, Box<Reading>),
    /// Capacity in the write buffers.
    Capacity(Capacity),
    /// The latches of all shards of the namespace, because a script accessed a key in a shard that it did not
    /// declare.
    AllShards,
    /// Speculative execution of a long-running script.
    Script(Arc<LongScript>),
    /// Only a new round: the preceding writes are stored and their replies sent first.
    Turn,
    /// Like `Turn`, and the current response to another node is full.
    NextAnswer,
}

/// The write buffers are full, so the requests from index `from` on did not take effect.
#[derive(Debug)]
pub(crate) struct Capacity {
    pub(crate) from: usize,
    pub(crate) retry_after: Duration,
}

/// The tree to read a key from, if not the shard's, and the registration for concurrent writes to the key.
pub(crate) type Source = (Option<Tree>, Option<Interest>);

impl Needs {
    /// Returns the work that must be done first. `rest` is the blocked request and those after it.
    pub(crate) fn into_work(
        self,
        rest: &[Request<'_>],
        source: &mut dyn FnMut(ShardId, &[u8]) -> Source,
    ) -> Work {
        match self {
            Needs::Keys { keys, with_values } => {
                let want = |((namespace, key), needed): ((NamespaceId, &[u8]), bool)| {
                    let shard = shard_of(namespace, key);
                    let (tree, interest) = source(shard, key);
                    WantedKey {
                        namespace,
                        shard,
                        key: key.to_vec(),
                        with_value: with_values,
                        needed,
                        tree,
                        interest,
                    }
                };
                Work::Keys(with_those_alike(&keys, rest).into_iter().map(want).collect())
            }
            Needs::Record(shard, key) => {
                let (tree, interest) = source(shard, &key);
                Work::Record(shard, tree, interest)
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
            Needs::Keyspace(at, reading) => Work::Keyspace(at, reading),
            Needs::Capacity(capacity) => Work::Capacity(capacity.retry_after),
            Needs::AllShards => Work::AllShards,
            Needs::Script(script) => Work::Script(script),
            Needs::Turn | Needs::NextAnswer => Work::Yield,
        }
    }
}

/// Returns the keys of the blocked request, mapped to `true`, and read-ahead keys of later requests for the
/// same command, mapped to `false`.
fn with_those_alike<'k>(
    keys: &'k [(NamespaceId, Vec<u8>)],
    rest: &[Request<'k>],
) -> BTreeMap<(NamespaceId, &'k [u8]), bool> {
    let mut wanted: BTreeMap<(NamespaceId, &[u8]), bool> =
        keys.iter().map(|(namespace, key)| ((*namespace, key.as_slice()), true)).collect();
    let Some((blocked, behind)) = rest.split_first() else { return wanted };
    for request in behind.iter().filter(|request| std::ptr::eq(request.spec, blocked.spec)) {
        if wanted.len() >= LOOKAHEAD_KEYS_MAX {
            break;
        }
        for key in request.spec.keys_of(request.args) {
            wanted.entry((request.namespace, key)).or_insert(false);
        }
    }
    wanted
}
