//! Collects a batch's changes to sorted sets, and the pending entries that it adds to streams. They are
//! applied to the caches only after the store has accepted the batch, because the tree does not show them
//! before.
//!
//! All writes to large sets are recorded, because a later command in the same buffer may be the first to
//! cache something about the set.

use super::{IfMissing, Ranks, SetId, VersionedSet};
use kvorum_catalog::keys::with_user_key;
use kvorum_engine::{Cached, FoundKind, Tree, Version, View};
use kvorum_model::{Effect, ElementChanges, TreeKey, ValueType, incarnation_in};
use smallvec::SmallVec;

/// The changes that a write batch makes to sorted sets, in version order. They are applied to the sets'
/// caches once the store has accepted the batch.
#[derive(Debug, Default)]
pub struct RankChanges(Vec<SetChange>);

#[derive(Debug)]
struct SetChange {
    id: SetId,
    tree: Tree,
    owner: Box<[u8]>,
    /// The version of the set's metadata entry before the change; `after` is its version afterwards.
    before: Version,
    after: Version,
    /// The tree keys of the changed members in the score index, and whether each was added.
    members: SmallVec<(TreeKey, bool), 2>,
}

/// Returns the version of a key in a tree, if the entry is in memory and is not a tombstone. `is_write` means that the
/// key is about to be written.
pub(crate) fn version_in(tree: &Tree, key: &[u8], is_write: bool) -> Option<Version> {
    let found = with_user_key(key, |key| {
        if is_write { tree.version_to_write(key) } else { tree.version_of_cached(key, &View::newest()) }
    });
    match found {
        Ok(Cached::Ready(Some(found))) if found.kind == FoundKind::Value => Some(found.version),
        _ => None,
    }
}

impl RankChanges {
    /// Returns whether [`RankChanges::add`] may record anything for this effect.
    pub fn may_concern(effect: &Effect<'_>) -> bool {
        matches!(effect, Effect::Put { value_type: ValueType::SortedSet | ValueType::Stream, .. })
    }

    /// If `effect` writes the metadata entry (the entry under the user's key) of a large sorted set or
    /// stream, records the accompanying changes to its members or pending entries, taken from `elements`.
    pub fn add(
        &mut self,
        ranks: &Ranks,
        tree: &Tree,
        version: Version,
        effect: &Effect<'_>,
        shard: u16,
        elements: &ElementChanges<'_>,
    ) {
        let Effect::Put {
            key,
            value,
            value_type: value_type @ (ValueType::SortedSet | ValueType::Stream),
            ..
        } = effect
        else {
            return;
        };

        // A small collection holds its elements in its value, and has no incarnation (the id in its elements' keys).
        let Some(incarnation) = incarnation_in(value.as_slice()) else { return };
        let are_caches_disabled = ranks.every().is_none();
        if are_caches_disabled {
            return;
        }

        let members = if *value_type == ValueType::Stream {
            // For a stream, the cache holds only the key ranges that contain no pending entries. Only a write
            // can invalidate such a range, so record the writes and ignore the deletions.
            let added = elements.pending(shard, incarnation).filter(|(_, change)| change.value.is_some());
            added.map(|(key, _)| (TreeKey::from_slice(key), true)).collect()
        } else {
            // Only members that appear or disappear in the score index matter.
            let changed = elements.by_score(shard, incarnation).filter_map(|(key, change)| {
                let is_there = change.value.is_some();
                (is_there != change.was_there).then(|| (TreeKey::from_slice(key), is_there))
            });
            changed.collect()
        };

        self.0.push(SetChange {
            id: SetId { tree: tree.id(), incarnation },
            tree: tree.clone(),
            owner: key.as_slice().into(),
            // `begin` fills this in, just before the batch is written.
            before: 0,
            after: version,
            members,
        });
    }

    /// Records the version that each changed sorted set has before the batch, so that `taken` can check that
    /// the cached data is current. Drops the changes of sets that are not cached. Called just before the batch is
    /// written.
    pub fn begin(&mut self, ranks: &Ranks) {
        if ranks.is_empty() {
            self.0.clear();
        }
        self.0.retain(|change| ranks.knows(change.id));

        let mut latest: SmallVec<(SetId, Version), 2> = SmallVec::new();
        for SetChange { id, tree, owner, before, after, .. } in &mut self.0 {
            match latest.iter_mut().find(|(other, _)| other == id) {
                // An earlier change in this batch has given the set the version from which this one starts.
                Some((_, version)) => *before = std::mem::replace(version, *after),
                None => {
                    // If the batch renames the set, `owner` is its new key. The version read here then
                    // differs from the cached one, and `taken` evicts the set from the caches.
                    let is_write = true;
                    *before = version_in(tree, owner, is_write).unwrap_or(0);
                    latest.push((*id, *after));
                }
            }
        }
    }

    /// Applies the changes to the caches after the store has accepted the batch. A set is evicted if its cached data
    /// has another version than the one before the change, or contradicts the change.
    pub fn taken(&mut self, ranks: &Ranks) {
        for SetChange { id, owner, before, after, members, .. } in self.0.drain(..) {
            let set = VersionedSet { id, owner: &owner, version: before };
            ranks.with_entry(set, IfMissing::Skip, |cached| {
                cached.version = after;
                let is_consistent =
                    members.iter().all(|(key, is_added)| cached.change(after, key, *is_added));
                is_consistent.then_some(())
            });
        }
    }

    /// Discards the changes after the store has refused the batch.
    pub(crate) fn refused(&mut self) {
        self.0.clear();
    }
}
