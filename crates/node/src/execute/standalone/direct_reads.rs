//! The fast path for single-string reads at the start of an input buffer. They are served straight from the
//! trees, without a plan, latches, an overlay or an evaluation.
//!
//! No earlier command in the buffer has changed anything, and a single-key read needs no latch. The general
//! path takes over at the first request that needs more: another command, a value of another type, an expired
//! value, a disk read, or an error.

use super::early_loads;
use super::strings::StringSink;
use crate::local_store::LocalStore;
use crate::namespaces::standalone::StandaloneGuard;
use crate::session::{Request, Session};
use kvorum_catalog::keys::{shard_of, with_user_key};
use kvorum_catalog::namespace::Mode;
use kvorum_engine::{Cached, Durability, FoundKind, Sequence};
use kvorum_model::{TAG_STRING, expired_since};
use smallvec::SmallVec;

/// Serves as many leading requests as possible. Returns their number, the log sequence that the replies
/// depend on, and the durability that this sequence must reach before they are sent.
pub(crate) fn answer(
    local: &LocalStore,
    session: &Session,
    requests: &[Request<'_>],
    strings: &mut impl StringSink,
    guard: &StandaloneGuard<'_>,
    capacity: &mut u64,
) -> (usize, Sequence, Durability) {
    let none = (0, 0, Durability::Buffered);
    let Some(first) = requests.first().filter(|first| first.spec.reads_string) else { return none };
    let namespace = first.namespace;
    let namespace_entry = local.namespaces.get(namespace.id());
    let namespace_entry = namespace_entry.filter(|namespace_entry| {
        namespace.mode() == Mode::Strong && !namespace_entry.is_dropped() && guard.covers(namespace_entry)
    });
    let Some(namespace_entry) = namespace_entry else { return none };
    // Leave two cases to the general path: the session holds data that was prefetched for the first request,
    // or reads of missing keys may have to publish keyspace notifications.
    if !session.fetched.is_empty() || local.pubsub.notices(namespace, false).is_some() {
        return none;
    }
    let durability = namespace_entry.durability(session.consistency.durability, local.durability());
    let keys = || {
        let is_alike = |request: &&Request<'_>| request.spec.reads_string && request.namespace == namespace;
        requests.iter().take_while(is_alike).map(|request| request.args.at(1))
    };
    early_loads::load(&local.store, keys);
    let (mut lengths, mut depends_on) = (SmallVec::<[u64; 16]>::new(), 0);
    for key in keys() {
        let found = match local.tree(shard_of(namespace, key)) {
            Some(tree) => match with_user_key(key, |key| strings.take(tree, key)) {
                Ok(Cached::Ready(found)) => found,
                Ok(Cached::WouldRead) | Err(_) => break,
            },
            None => None,
        };
        match found {
            Some(found) if found.kind == FoundKind::Value => {
                let has_expired = || {
                    found.expires_at.is_some() && expired_since(found.expires_at, local.time.now()).is_some()
                };
                if found.tag != TAG_STRING || has_expired() {
                    strings.undo_last();
                    break;
                }
            }
            _ => strings.add_none(),
        }
        depends_on = depends_on.max(found.map_or(0, |found| found.sequence));
        lengths.push(strings.last_bytes());
        *capacity = capacity.saturating_sub(strings.last_bytes());
        if *capacity == 0 {
            break;
        }
    }
    if !lengths.is_empty() {
        note(local, local.time.now(), requests, &lengths);
    }
    (lengths.len(), depends_on, durability)
}

/// Records the key accesses of executed requests. `lengths` holds the size of each reply's value.
pub(crate) fn note(local: &LocalStore, now_ms: u64, requests: &[Request<'_>], lengths: &[u64]) {
    if !local.accesses.passes(now_ms, lengths.len() as u64) {
        for (request, length) in requests.iter().zip(lengths) {
            local.accesses.note(now_ms, (request.namespace, request.spec, request.args), || *length);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
