//! What a request that can't go on needs first.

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

/// Keys that are fetched together at most, those that the blocked request itself needs not counted.
const LOOKAHEAD_KEYS_MAX: usize = 64;

/// What a blocked request needs.
#[derive(Debug)]
pub(crate) enum Needs {
    /// Keys, all with their values or all without.
    Keys { keys: Vec<(NamespaceId, Vec<u8>)>, with_values: bool },
    /// Elements of expanded collections.
    Elements(Vec<WantedElements>),
    /// What is to be remembered of a large sorted set.
    Ranks(Box<RankScan>),
    /// Members of a large set for pops to choose among.
    Window(Box<WindowScan>),
    /// The latches of its keys: it reads elements.
    Latches,
    /// A store that may have elements: it writes the first.
    Format,
    /// The record of its idempotency key, by the record's key in the tree of this shard.
    Record(ShardId, Vec<u8>),
    /// All keys, for the command at this place.
    Keyspace(usize, Box<Reading>),
    /// Capacity in the write buffers.
    Capacity(Capacity),
    /// The latches of all shards of its namespace: a script has asked for a key of a shard that it
    /// has not named.
    AllShards,
    /// A script takes long.
    Script(Arc<LongScript>),
    /// Nothing but another turn: what came before is stored first, and its replies are sent.
    Turn,
    /// As `Turn`, and one answer to another node takes no more replies.
    NextAnswer,
}

/// The write buffers are full: the requests from a place on were not executed after all.
#[derive(Debug)]
pub(crate) struct Capacity {
    pub(crate) from: usize,
    pub(crate) retry_after: Duration,
}

/// The tree that a key is to be read from, unless that is the shard's, and the interest in its
/// writes meanwhile.
pub(crate) type Source = (Option<Tree>, Option<Interest>);

impl Needs {
    /// The work that has to be done first. `rest`: the requests from the blocked one on.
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

/// The keys that the blocked request needs, and some of the requests like it that follow, which it
/// does not need.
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
