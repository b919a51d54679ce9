//! The fast path for single-string reads at the start of an input buffer. They are served straight from the
//! trees, without a plan, latches, an overlay or an evaluation.
//!
//! The writes of all earlier commands are in the trees, and a single-key read needs no latch. The general
//! path takes over at the first request that needs more: another command, a value of another type, an expired
//! value, a disk read, or an error.

use super::early_loads;
use super::strings::{BufferSink, STRINGS_BYTES, StringEncoding, StringSink};
use crate::base::paths::ExecutionPath;
use crate::local_store::LocalStore;
use crate::namespaces::Namespace;
use crate::namespaces::standalone::StandaloneGuard;
use crate::session::{Request, Session};
use kvorum_catalog::keys::{shard_of, with_user_key};
use kvorum_catalog::{has_test_mutation, reach};
use kvorum_engine::{Cached, Durability, FoundKind, FoundVersion, Sequence, Tree};
use kvorum_model::{Invariant, ValueType, expired_since};
use smallvec::SmallVec;

/// Serves as many leading requests as possible. Returns their number, the log sequence that the replies
/// depend on, and the durability that this sequence must reach before they are sent. Only reads of single strings in
/// the namespace of the first request are served, into `strings`. Their size is deducted from `capacity`. `mutation`
/// plants bugs in tests, and is otherwise off.
pub(super) fn answer(
    local: &LocalStore,
    session: &Session,
    requests: &[Request<'_>],
    strings: &mut impl StringSink,
    guard: &StandaloneGuard<'_>,
    capacity: &mut u64,
) -> (usize, Sequence, Durability) {
    let nothing_served = (0, 0, Durability::Buffered);
    let Some(first) = requests.first().filter(|first| first.spec.reads_string) else { return nothing_served };
    let namespace = first.namespace;
    let Some(durability) = fast_path_durability(local, session, local.for_plain_reads(namespace), guard)
    else {
        return nothing_served;
    };

    let is_alike = |request: &&Request<'_>| {
        (request.spec.reads_string || has_test_mutation!("direct-read-of-any-command"))
            && request.namespace == namespace
    };
    let alike_count = requests.iter().take_while(is_alike).count();
    let alike = requests.get(..alike_count).expect_or_default();

    let mut depends_on = 0;
    let tree_of = |key: &[u8]| {
        let tree = local.tree(shard_of(namespace, key))?;
        if local.mutation.is(ExecutionPath::DirectRead) { None } else { Some(tree) }
    };
    // A standalone node has no group whose time could be ahead of its own.
    let group_ms = 0;
    let lengths = read(local, alike, tree_of, group_ms, strings, capacity, |found| {
        depends_on = depends_on.max(found.sequence);
    });
    if has_test_mutation!("direct-read-does-not-wait") {
        depends_on = 0;
    }

    if !lengths.is_empty() {
        reach!("path/direct-read");
        local.note_plain_reads(namespace, alike.iter().map(Request::command), &lengths, local.time.now());
    }
    (lengths.len(), depends_on, durability)
}

/// Returns the durability class of the session in a namespace. Returns `None` if the fast paths do not apply, because
/// the namespace is replicated or the session holds data that was prefetched for its next request.
pub(super) fn fast_path_durability(
    local: &LocalStore,
    session: &Session,
    namespace: Option<&Namespace>,
    guard: &StandaloneGuard<'_>,
) -> Option<Durability> {
    let namespace = namespace.filter(|namespace| guard.covers(namespace) && session.fetched.is_empty())?;
    Some(namespace.durability(session.consistency.durability, local.durability()))
}

/// The result of [`read_into_buffer`].
pub struct BufferedStrings {
    /// The size of the value of each request that was served.
    pub lengths: SmallVec<u64, 16>,
    /// The number of those whose key exists.
    pub found: usize,
    /// Whether the reads ended because the replies are large enough to be sent.
    pub is_full: bool,
}

/// Encodes the strings of the leading requests into `buffer`, until one needs the general path. Each entry that a reply
/// depends on is passed to `depend_on`. Expiry is checked against the node's time or `group_ms`, whichever is later.
pub fn read_into_buffer<'t>(
    local: &LocalStore,
    requests: &[Request<'_>],
    tree_of: impl Fn(&[u8]) -> Option<&'t Tree>,
    group_ms: u64,
    buffer: &mut Vec<u8>,
    form: &StringEncoding,
    depend_on: impl FnMut(FoundVersion),
) -> BufferedStrings {
    let mut strings = BufferSink::new(buffer, form);
    let mut capacity = STRINGS_BYTES;
    let lengths = read(local, requests, tree_of, group_ms, &mut strings, &mut capacity, depend_on);
    BufferedStrings { lengths, found: strings.found, is_full: capacity == 0 }
}

/// Reads the strings of the leading requests, until one needs the general path or their size reaches `capacity`.
/// Returns the size of each value, and passes each entry that a reply depends on to `depend_on`. Expiry is checked
/// against the node's time or `group_ms`, whichever is later. The general path is needed for a disk read, an error, a
/// value of another type and an expired value.
fn read<'t>(
    local: &LocalStore,
    requests: &[Request<'_>],
    tree_of: impl Fn(&[u8]) -> Option<&'t Tree>,
    group_ms: u64,
    strings: &mut impl StringSink,
    capacity: &mut u64,
    mut depend_on: impl FnMut(FoundVersion),
) -> SmallVec<u64, 16> {
    let keys = requests.iter().map(|request| request.args.at(1));

    // Several keys are first prefetched into the CPU caches. Finding a tree costs as much as a lookup, so their trees are
    // kept.
    let mut trees = SmallVec::<Option<&Tree>, 32>::new();
    if requests.len() > 1 {
        trees.extend(keys.clone().take(early_loads::KEYS_MAX).map(&tree_of));
        let keys_with_trees = trees.iter().zip(keys.clone()).filter_map(|(tree, key)| Some(((*tree)?, key)));
        early_loads::load_from(&local.store, keys_with_trees);
    }

    let mut lengths = SmallVec::new();
    for (index, key) in keys.enumerate() {
        let tree = trees.get(index).copied().unwrap_or_else(|| tree_of(key));
        let found = match tree {
            Some(tree) => match with_user_key(key, |key| strings.append_value(tree, key)) {
                Ok(Cached::Ready(found)) => found,
                Ok(Cached::WouldRead) if has_test_mutation!("plain-read-skips-disk") => None,
                Ok(Cached::WouldRead) | Err(_) => break,
            },
            None => None,
        };

        match found {
            Some(found) if found.kind == FoundKind::Value => {
                let has_expired = || {
                    found.expires_at.is_some()
                        && expired_since(found.expires_at, local.time.now().max(group_ms)).is_some()
                };
                let is_other_type =
                    found.tag != ValueType::String.tag() && !has_test_mutation!("plain-read-of-any-type");
                if is_other_type || (has_expired() && !has_test_mutation!("plain-read-of-expired")) {
                    strings.undo_last();
                    break;
                }
            }
            _ => strings.add_none(),
        }

        if let Some(found) = found {
            depend_on(found);
        }
        lengths.push(strings.last_bytes());
        *capacity = capacity.saturating_sub(strings.last_bytes());
        if *capacity == 0 {
            break;
        }
    }
    lengths
}

#[cfg(test)]
pub(crate) mod tests;
