//! The key layout of a shard's tree, and the names of trees. A tree key is a kind byte followed by the raw
//! key, so that range scans return keys in order.

use crate::error::Result;
use crate::namespace::NamespaceId;
use crate::shard_id::ShardId;
use kvorum_engine::{Direction, KeySections, PurgeKeys, Settings, Snapshot, Tree, View};
use std::ops::Bound;

/// The kind of a tree key: its first byte. The numbers are part of the format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum KeyKind {
    /// A key that a client has written, as opposed to the internal entries of the other kinds.
    User = 0x10,
    /// An element of a large collection.
    Element = 0x20,
    /// An owner record, which maps an incarnation (the id of one lifetime of a large collection) to the user
    /// key of that collection.
    Owner = 0x21,
    /// A purge marker, which lets compaction drop a range of elements of a large collection.
    Purge = 0x22,
    /// An idempotency record, which holds the reply for retries of a request with the same idempotency key.
    Request = 0x30,
    /// Values of a user key that lost against a concurrent write.
    Sibling = 0x40,
    /// A prepare record or a decision record of a transaction across replica groups.
    Transaction = 0x50,
    /// A change record, or the window that says how far back the shard's history reaches.
    History = 0x60,
}

/// Estimates the number of user keys in a tree, including older versions and tombstones.
pub fn keys_estimate(tree: &Tree) -> u64 {
    tree.entries_with(KeyKind::User as u8)
}

/// The store setting that describes the purge markers of large collections. The markers are in the trees of
/// shards ([`tree_name`]).
pub const PURGE_KEYS: PurgeKeys =
    PurgeKeys { marker: KeyKind::Purge as u8, covered: KeyKind::Element as u8, trees: "n" };

/// The key prefix by which a memtable groups the elements of large collections into independently sorted
/// sections. Each kind of element of each collection is scanned separately, so it forms a section. The prefix
/// consists of the key kind (1 byte), the collection's incarnation id (10) and the kind of element, called
/// its space (1).
const ELEMENT_SECTIONS: KeySections = KeySections { first: KeyKind::Element as u8, bytes: 12 };

/// The start of the tree keys of change records, which continue with their stamps.
pub const CHANGE_RECORD_PREFIX: [u8; 2] = [KeyKind::History as u8, 1];

/// Returns the storage engine's default settings, extended by the key prefixes of large collections' elements,
/// of the markers that let compaction drop them, and of change records. Every store of a node is opened with
/// settings derived from these, in tests too.
pub fn store_settings() -> Settings {
    let mut settings = Settings::default();
    settings.purge = Some(PURGE_KEYS);
    settings.sections = Some(ELEMENT_SECTIONS);
    settings.past_keys = Some(KeyKind::History as u8);
    settings.counter_keys = Some(CHANGE_RECORD_PREFIX);
    settings
}

/// Keys up to this length are built on the stack.
const STACK_KEY_BYTES: usize = 63;

/// The maximum length of a user key: the engine's limit minus the kind byte.
pub const USER_KEY_BYTES_MAX: usize = kvorum_engine::KEY_BYTES_MAX - 1;

/// Calls `then` with the tree key for a user key, which is the key behind a kind byte. A short key is built on the
/// stack, to avoid an allocation.
pub fn with_user_key<R>(key: &[u8], then: impl FnOnce(&[u8]) -> R) -> R {
    let mut stack = [0; STACK_KEY_BYTES + 1];
    if let Some(space) = stack.get_mut(..=key.len())
        && let Some((kind, rest)) = space.split_first_mut()
    {
        *kind = KeyKind::User as u8;
        rest.copy_from_slice(key);
        return then(space);
    }

    then(&user_key(key))
}

/// Returns the tree key for a user key.
pub fn user_key(key: &[u8]) -> Vec<u8> {
    let mut tree_key = Vec::with_capacity(key.len() + 1);
    tree_key.push(KeyKind::User as u8);
    tree_key.extend_from_slice(key);
    tree_key
}

/// Returns the tree key for the siblings of a user key: its values that lost against a concurrent write.
pub fn sibling_key(key: &[u8]) -> Vec<u8> {
    [&[KeyKind::Sibling as u8], key].concat()
}

/// Converts a bound on the tree keys of user keys to the matching bound on sibling keys. An unbounded `bound`
/// becomes the start of the sibling keys if `is_low`, and their end otherwise.
pub fn sibling_bound(bound: Bound<&[u8]>, is_low: bool) -> Bound<Vec<u8>> {
    let to_sibling_key = |key: &[u8]| {
        let (kind, rest) = key.split_first().unwrap_or((&(KeyKind::User as u8), &[]));
        // Shift the kind byte instead of replacing it, because an end bound may have the next kind.
        let kind = kind - KeyKind::User as u8 + KeyKind::Sibling as u8;
        [&[kind], rest].concat()
    };

    match bound {
        Bound::Unbounded => {
            let first = KeyKind::Sibling as u8;
            if is_low { Bound::Included(vec![first]) } else { Bound::Excluded(vec![first + 1]) }
        }
        bound => bound.map(to_sibling_key),
    }
}

/// The first tree key after all user keys.
pub const USER_KEYS_END: &[u8] = &[KeyKind::User as u8 + 1];

/// Returns the name of a shard's tree.
pub fn tree_name(shard: ShardId) -> String {
    format!("n{}/s{}", shard.namespace, shard.index)
}

/// Returns the shard whose tree has this name, or `None` if the tree is not a shard's.
pub fn shard_of_tree(name: &str) -> Option<ShardId> {
    let (namespace, index) = name.strip_prefix('n')?.split_once("/s")?;
    Some(ShardId { namespace: namespace.parse().ok()?, index: index.parse().ok()? })
}

/// The start of the names of the trees that hold search indexes. They can be built again from the data.
pub const INDEX_TREES: &str = "search/";

/// The tree that holds the control plane's log and state.
pub const CONTROL_TREE: &str = "control";

/// The tree that holds hints: writes waiting for replicas that were unreachable.
pub const HINTS_TREE: &str = "hints";

/// The tree that holds the store's own metadata.
pub const SYSTEM_TREE: &str = "sys";

/// Returns the shard of a user key. Hash slots are divided evenly among shards.
#[inline]
pub fn shard_of(namespace: NamespaceId, key: &[u8]) -> ShardId {
    ShardId::of_slot(namespace, kvorum_model::slot(key))
}

/// Iterates in order over the user keys that start with `prefix` and sort after `after`. Values in blob files
/// are not read.
pub fn range(
    tree: &Tree,
    prefix: &[u8],
    after: Option<&[u8]>,
    snapshot: &Snapshot,
) -> Result<kvorum_engine::Range> {
    range_in(tree, prefix, after, &View::newest().of(snapshot))
}

/// Iterates in order over the user keys in `view` that start with `prefix` and sort after `after`. Values in blob files
/// are not read.
pub fn range_in(
    tree: &Tree,
    prefix: &[u8],
    after: Option<&[u8]>,
    view: &View<'_>,
) -> Result<kvorum_engine::Range> {
    with_user_key(prefix, |first| {
        let end = if prefix.is_empty() { None } else { end_of_prefix(first) };
        // A key below the prefix must not move the start of the range back.
        let after = after.map(user_key).filter(|after| after.as_slice() >= first);

        let start = after.as_deref().map_or(Bound::Included(first), Bound::Excluded);
        let bounds = (start, Bound::Excluded(end.as_deref().unwrap_or(USER_KEYS_END)));
        Ok(tree.range(bounds, view, Direction::Forward)?.keys_only())
    })
}

/// Returns the first key after all keys that start with `prefix`, or `None` if there is no such key.
pub fn end_of_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    let mut key = prefix.to_vec();
    while let Some(last) = key.pop() {
        if let Some(next) = last.checked_add(1) {
            key.push(next);
            return Some(key);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_and_short_keys_are_encoded_identically() {
        for length in [0, 1, STACK_KEY_BYTES - 1, STACK_KEY_BYTES, STACK_KEY_BYTES + 1, 5000] {
            let key = vec![b'x'; length];
            with_user_key(&key, |built| assert_eq!(built, user_key(&key), "{length}"));
            assert!(user_key(&key).as_slice() < USER_KEYS_END);
        }
    }

    #[test]
    fn keys_with_a_common_tag_share_a_shard() {
        let of = |key: &str| shard_of(NamespaceId::ZERO, key.as_bytes());
        assert_eq!(of("{user1}.a"), of("{user1}.b"));
        assert_eq!(of("{user1}.a"), of("user1"));
        let used: std::collections::HashSet<_> = (0..1000).map(|i| of(&format!("key:{i}"))).collect();
        assert_eq!(used.len(), usize::from(NamespaceId::ZERO.shards()));
    }
}
