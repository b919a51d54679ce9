//! Prefetches the keys of an input buffer into the CPU caches before the first lookup. Otherwise each lookup
//! would stall on memory several times in sequence.

use super::plan::Plan;
use crate::local_store::LocalStore;
use crate::session::Request;
use kvorum_catalog::keys::{shard_of, with_user_key};
use kvorum_catalog::{NamespaceId, ShardId};
use kvorum_engine::{Store, Tree, View, key_hash};
use kvorum_model::{Args, CommandSpec};
use smallvec::SmallVec;

/// The minimum number of keys for which prefetching into the CPU caches pays off.
const KEYS_MIN: usize = 4;
/// The maximum number of keys that are prefetched into the CPU caches. More would evict each other before
/// they are looked up.
pub(super) const KEYS_MAX: usize = 256;

/// The keys to prefetch, each as its tree and its hash.
#[derive(Default)]
struct HashedKeys<'t>(SmallVec<(&'t Tree, u64), 32>);

impl<'t> HashedKeys<'t> {
    /// Adds a key, unless it repeats the previous one.
    #[inline]
    fn add(&mut self, tree: &'t Tree, key: &[u8]) {
        let hash = with_user_key(key, key_hash);
        if self.0.last().is_none_or(|(_, last)| *last != hash) {
            self.0.push((tree, hash));
        }
    }

    fn prefetch(&self, store: &Store) {
        if self.0.len() >= KEYS_MIN {
            store.prefetch(&self.0);
        }
    }
}

/// Prefetches keys, each with its tree.
pub(crate) fn load_from<'t, 'k>(store: &Store, keys: impl Iterator<Item = (&'t Tree, &'k [u8])>) {
    let mut hashed = HashedKeys::default();
    for (tree, key) in keys.take(KEYS_MAX) {
        hashed.add(tree, key);
    }
    hashed.prefetch(store);
}

/// Prefetches keys, each with its namespace.
pub fn load<'k>(local: &LocalStore, keys: impl Iterator<Item = (NamespaceId, &'k [u8])>) {
    let with_tree = |(namespace, key)| Some((local.tree(shard_of(namespace, key))?, key));
    load_from(&local.store, keys.filter_map(with_tree));
}

/// Looks up the keys that the commands will read, if another thread holds the latch of their replica group. Their tables are
/// then searched in the time that this thread would have waited, instead of under the latch.
pub fn load_while_latched(
    local: &LocalStore,
    namespace: NamespaceId,
    group: ShardId,
    commands: &[(&CommandSpec, Args<'_>)],
) {
    if !local.namespaces.first_of_group(group).is_some_and(|(_, shard)| shard.is_latched()) {
        return;
    }

    // Plain writes of strings do not look up their keys.
    let readers = commands.iter().filter(|(spec, _)| spec.writes_string.is_none());
    for key in readers.flat_map(|(spec, args)| spec.keys_of(*args)).take(KEYS_MAX) {
        let Some(tree) = local.tree(shard_of(namespace, key)) else { continue };
        // The evaluation repeats the lookup, and deals with its errors.
        _ = with_user_key(key, |key| tree.version_of_cached(key, &View::newest()));
    }
}

/// Prefetches the keys of the requests that a plan is for into the CPU caches, unless they are too few for that to pay.
pub(crate) fn load_planned(local: &LocalStore, requests: &[Request<'_>], plan: &Plan) {
    let word_count: usize = requests.iter().take(KEYS_MIN).map(|request| request.args.len() - 1).sum();
    if requests.len() < KEYS_MIN && word_count < 2 * KEYS_MIN {
        return;
    }

    let mut hashed = HashedKeys::default();
    let mut keys_left = KEYS_MAX;
    // The plan may already know the shard of each request's first key.
    for (request, mut first_shard) in requests.iter().zip(plan.shards.iter().copied()) {
        for key in request.spec.keys_of(request.args).take(keys_left) {
            keys_left -= 1;
            let shard = first_shard.take().unwrap_or_else(|| shard_of(request.namespace, key));
            if let Some(tree) = local.tree(shard) {
                hashed.add(tree, key);
            }
        }
    }
    hashed.prefetch(&local.store);
}
