//! Prefetches the keys of an input buffer into the CPU caches before the first lookup. Otherwise each lookup
//! would stall on memory several times in sequence.

use super::plan::Plan;
use crate::local_store::LocalStore;
use crate::session::Request;
use kvorum_catalog::keys::{shard_of, with_user_key};
use kvorum_engine::{Store, key_hash};
use smallvec::SmallVec;

/// The minimum number of keys for which prefetching into the CPU caches pays off.
const KEYS_MIN: usize = 4;
/// The maximum number of keys that are prefetched into the CPU caches. More would evict each other before
/// they are looked up.
const KEYS_MAX: usize = 256;

pub fn load<'k, K: Iterator<Item = &'k [u8]>>(store: &Store, keys: impl Fn() -> K) {
    if keys().take(KEYS_MIN).count() == KEYS_MIN {
        let hashes: SmallVec<[u64; 64]> =
            keys().take(KEYS_MAX).map(|key| with_user_key(key, key_hash)).collect();
        store.load_early(&hashes);
    }
}

/// Prefetches the keys of read-modify-write requests. Consecutive duplicates are skipped.
pub(crate) fn load_to_write(local: &LocalStore, requests: &[Request<'_>], plan: &Plan) {
    let mut keys = SmallVec::<[_; 64]>::new();
    for (request, first_shard) in requests.iter().zip(&plan.shards) {
        if !request.spec.is_write() || request.spec.writes_string.is_some() {
            continue;
        }
        let mut known = *first_shard;
        for key in request.spec.keys_of(request.args).take(KEYS_MAX - keys.len()) {
            let shard = known.take().unwrap_or_else(|| shard_of(request.namespace, key));
            if keys.last().is_none_or(|(_, last)| *last != key) {
                keys.extend(local.tree(shard).map(|tree| (tree, key)));
            }
        }
    }
    if keys.len() >= KEYS_MIN {
        local.store.load_early_to_write(keys.iter().map(|(tree, key)| (*tree, with_user_key(key, key_hash))));
    }
}
