//! Decides how many keys of an available namespace a connection reads or writes at once.
//!
//! The size of a value is unknown until the replicas have sent it, and the coordinator holds all responses of a round
//! in memory. So the number follows from the sizes of the values that this node has recently coordinated.

use kvorum_execute::Request;
use kvorum_execute::namespaces::Namespace;
use std::collections::HashSet;
use std::sync::atomic::Ordering::Relaxed;

/// The maximum number of concurrent commands per connection.
const COMMANDS_MAX: usize = 128;

/// The expected total size of the values of one round.
const ROUND_BYTES: u64 = 4 << 20;

/// The size that is assumed until this node has coordinated a request in the namespace.
const FIRST_ESTIMATE_BYTES: u64 = ROUND_BYTES / 16;

fn estimated_value_bytes(namespace: Option<&Namespace>) -> u64 {
    match namespace.map(|namespace| namespace.recent_value_bytes.load(Relaxed)) {
        None | Some(0) => FIRST_ESTIMATE_BYTES,
        Some(bytes) => bytes,
    }
}

/// Records that a value of this size was read or written. A missing value has size 0. The estimate rises at once and
/// falls slowly, so that a few small values among large ones do not widen the rounds.
pub(super) fn note_value(namespace: &Namespace, value_bytes: usize) {
    let estimate = estimated_value_bytes(Some(namespace));
    let decayed = estimate - estimate / 32;
    let next = decayed.max(value_bytes as u64);

    // All connections share the estimate, so avoid needless writes to its cache line.
    if next != estimate {
        namespace.recent_value_bytes.store(next, Relaxed);
    }
}

/// Returns how many keys of a namespace may be read or written at once. It is at least one.
pub(super) fn keys_per_round(namespace: Option<&Namespace>) -> usize {
    let keys = ROUND_BYTES / estimated_value_bytes(namespace);
    usize::try_from(keys).unwrap_or(usize::MAX).max(1)
}

/// Returns the number of leading requests that can run concurrently: those in one namespace with disjoint keys, and
/// at most `keys_max` keys in all. The first request is always included.
pub(super) fn concurrent_count(requests: &[Request<'_>], keys_max: usize) -> usize {
    let mut seen: HashSet<&[u8]> = HashSet::new();
    let namespace = requests.first().map(|request| request.namespace);

    for (count, request) in requests.iter().enumerate().take(COMMANDS_MAX) {
        let keys: HashSet<&[u8]> = request.spec.keys_of(request.args).collect();
        let is_full = count > 0 && seen.len() + keys.len() > keys_max;
        if is_full || Some(request.namespace) != namespace || !keys.is_disjoint(&seen) {
            return count;
        }
        seen.extend(keys);
    }
    requests.len().min(COMMANDS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_catalog::NamespaceId;

    fn requests() -> Vec<Request<'static>> {
        const LINES: [&[&[u8]]; 5] = [
            &[b"SET", b"a", b"1"],
            &[b"MGET", b"b", b"c", b"b"],
            &[b"PING"],
            &[b"GET", b"c"],
            &[b"GET", b"d"],
        ];
        LINES.iter().map(|words| Request::resolve(NamespaceId::ENTITY, words).unwrap()).collect()
    }

    #[test]
    fn commands_with_a_key_in_common_run_one_after_the_other() {
        let requests = requests();
        assert_eq!([0, 3, 4].map(|from| concurrent_count(&requests[from..], 100)), [3, 2, 1]);
    }

    #[test]
    fn a_round_has_a_limited_number_of_keys_but_at_least_one_command() {
        let requests = requests();
        assert_eq!([1, 2, 3].map(|keys_max| concurrent_count(&requests, keys_max)), [1, 1, 3]);
        assert_eq!(concurrent_count(&requests[1..], 1), 1);
    }
}
