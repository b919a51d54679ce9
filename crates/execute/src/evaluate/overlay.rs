//! The changes made by the commands of one buffer that may not be in the trees yet.

use crate::base::limits::effect_bytes;
use hashbrown::HashTable;
use kvorum_catalog::{NamespaceId, ShardId};
use kvorum_model::{Effect, ElementChanges, WRITE_OVERHEAD_BYTES};
use std::hash::BuildHasher;

/// Up to this number of changes, lookups use a linear search.
const SCANNED_MAX: usize = 16;

/// The initial capacity of the hash index over the keys that a pipeline has changed.
const FIRST_INDEXED: usize = 56;

/// One key's newest change.
pub(crate) struct Change<'r> {
    pub(crate) namespace: NamespaceId,
    /// The version (log position or timestamp) that the change has, or in a transaction will have.
    pub(crate) version: u64,
    pub(crate) effect: Effect<'r>,
    /// The shard whose tree gets the change with the next batch, unless a later command replaces it. `None`
    /// if it need not be added to a batch.
    pub(crate) waits_for: Option<ShardId>,
}

/// The newest change that a pipeline has made to each key, so that its later commands see it before it is
/// stored. Borrows keys and values from the input buffer.
#[derive(Default)]
pub(crate) struct Overlay<'r> {
    changes: Vec<Change<'r>>,
    /// The total size of `changes` in a write batch, in bytes.
    change_bytes: u64,
    /// Has the [bit](bit_of) of each changed key. Most keys that are looked up have not been changed.
    key_bits: u128,
    index: HashTable<u32>,
    hasher: foldhash::fast::FixedState,
    /// The namespaces that were cleared. Only the keys in `changes` exist in them.
    cleared: Vec<NamespaceId>,
    /// The changes to the elements of expanded collections, which store each element as a separate entry.
    elements: Vec<(NamespaceId, ElementChanges<'r>)>,
    /// The highest use of space among the commands of a transaction.
    pub(crate) space_use: kvorum_model::SpaceUse,
}

/// The result of an overlay lookup.
pub(crate) enum OverlayLookup<'o, 'r> {
    /// The key is not in the overlay: read the tree.
    Nothing,
    /// The key is absent: its namespace was cleared, and the key was not written since.
    Cleared,
    /// The key's newest change.
    Change(&'o Change<'r>),
}

/// Returns one of 128 bits, chosen by the length and the end of a key, where keys usually differ.
#[inline]
fn bit_of(key: &[u8]) -> u128 {
    let end = key.last_chunk().copied().map_or(0, u32::from_le_bytes);
    1 << ((end ^ key.len() as u32).wrapping_mul(0x9e37_79b9) >> 25)
}

impl<'r> Overlay<'r> {
    pub(crate) fn get(&self, namespace: NamespaceId, key: &[u8]) -> OverlayLookup<'_, 'r> {
        if self.changes.is_empty() && self.cleared.is_empty() {
            return OverlayLookup::Nothing;
        }
        match self.position(namespace, key).and_then(|position| self.changes.get(position)) {
            Some(change) => OverlayLookup::Change(change),
            None if self.is_cleared(namespace) => OverlayLookup::Cleared,
            None => OverlayLookup::Nothing,
        }
    }

    /// The version of the key's change, if it has one.
    pub(crate) fn version(&self, namespace: NamespaceId, key: &[u8]) -> Option<u64> {
        let position = self.position(namespace, key)?;
        self.changes.get(position).map(|change| change.version)
    }

    /// Adds a change, and returns the key's previous change that it replaces. Up to `SCANNED_MAX` changes are searched
    /// linearly, and the next one starts a hash index. `key_bits` is a filter that answers most lookups of unchanged keys.
    pub(crate) fn set(&mut self, change: Change<'r>) -> Option<Change<'r>> {
        let namespace = change.namespace;
        let key = change.effect.key();

        self.change_bytes += effect_bytes(&change.effect);
        if let Some(former) =
            self.position(namespace, key).and_then(|position| self.changes.get_mut(position))
        {
            self.change_bytes -= effect_bytes(&former.effect);
            return Some(std::mem::replace(former, change));
        }

        self.key_bits |= bit_of(key);
        if self.changes.capacity() == 0 {
            self.changes.reserve(SCANNED_MAX / 2);
        }
        self.changes.push(change);

        if self.changes.len() == SCANNED_MAX + 1 {
            self.index_all();
        } else if self.changes.len() > SCANNED_MAX {
            self.add_to_index(self.changes.len() - 1);
        }
        None
    }

    /// Returns the changes that have yet to be added to a write batch, each with its shard, and marks them as
    /// added.
    pub(crate) fn take_waiting(&mut self) -> impl Iterator<Item = (ShardId, &Change<'r>)> {
        self.changes.iter_mut().filter_map(|change| Some((change.waits_for.take()?, &*change)))
    }

    /// Adds the changes in `later`, which affect collection elements that are stored as separate entries.
    pub(crate) fn extend_elements(&mut self, namespace: NamespaceId, later: &ElementChanges<'r>) {
        if later.is_empty() {
            return;
        }

        match self.elements.iter_mut().find(|(other, _)| *other == namespace) {
            Some((_, changes)) => changes.extend(later),
            None => self.elements.push((namespace, later.clone())),
        }
    }

    /// Drops the element changes once the trees have them.
    pub(crate) fn forget_elements(&mut self) {
        self.elements.clear();
    }

    /// Returns a namespace's changes to collection elements that are stored as separate entries.
    pub(crate) fn elements(&self, namespace: NamespaceId) -> Option<&ElementChanges<'r>> {
        self.elements.iter().find(|(other, _)| *other == namespace).map(|(_, changes)| changes)
    }

    /// Returns, for each namespace, the changes to collection elements that are stored as separate entries.
    pub(crate) fn all_elements(&self) -> &[(NamespaceId, ElementChanges<'r>)] {
        &self.elements
    }

    /// Records that `namespace` was cleared, so that later commands see it as empty, and drops its earlier
    /// changes.
    pub(crate) fn clear(&mut self, namespace: NamespaceId) {
        if !self.is_cleared(namespace) {
            self.cleared.push(namespace);
        }

        self.changes.retain(|change| change.namespace != namespace);
        self.change_bytes = self.changes.iter().map(|change| effect_bytes(&change.effect)).sum();
        self.elements.retain(|(other, _)| *other != namespace);

        // The remaining changes have moved, so their positions are indexed again.
        self.index.clear();
        if self.changes.len() > SCANNED_MAX {
            self.index_all();
        }
    }

    /// Drops all changes.
    pub(crate) fn reset(&mut self) {
        self.changes.clear();
        self.change_bytes = 0;
        self.key_bits = 0;
        self.index.clear();
        self.cleared.clear();
        self.elements.clear();
        self.space_use = kvorum_model::SpaceUse::Removes;
    }

    /// Returns the size of all changes in a write batch, in bytes.
    pub(crate) fn batch_bytes(&self) -> u64 {
        self.change_bytes + self.elements.iter().map(|(_, changes)| changes.batch_bytes()).sum::<u64>()
    }

    /// Returns the size of the changed keys and values, which is a lower bound for any encoding of them.
    pub(crate) fn content_bytes(&self) -> u64 {
        let elements: usize = self.elements.iter().map(|(_, changes)| changes.len()).sum();
        self.batch_bytes() - (self.changes.len() + elements) as u64 * WRITE_OVERHEAD_BYTES
    }

    /// Returns whether the overlay has no changes.
    pub(crate) fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.cleared.is_empty()
    }

    pub(crate) fn is_cleared(&self, namespace: NamespaceId) -> bool {
        self.cleared.contains(&namespace)
    }

    /// The namespaces that were cleared.
    pub(crate) fn cleared(&self) -> &[NamespaceId] {
        &self.cleared
    }

    /// The changes, in the order in which their keys were first changed.
    pub(crate) fn changes(&self) -> &[Change<'r>] {
        &self.changes
    }

    /// Returns the position of a key's change in `changes`.
    #[inline]
    fn position(&self, namespace: NamespaceId, key: &[u8]) -> Option<usize> {
        if self.key_bits & bit_of(key) == 0 { None } else { self.search(namespace, key) }
    }

    /// Finds the position of a key's change, linearly among few changes and otherwise through the hash index.
    fn search(&self, namespace: NamespaceId, key: &[u8]) -> Option<usize> {
        let is_match = |change: &Change<'_>| change.effect.key() == key && change.namespace == namespace;
        if self.changes.len() <= SCANNED_MAX {
            return self.changes.iter().position(is_match);
        }

        let hash = self.hash(namespace, key);
        let found =
            self.index.find(hash, |position| self.changes.get(*position as usize).is_some_and(is_match));
        found.map(|position| *position as usize)
    }

    fn hash(&self, namespace: NamespaceId, key: &[u8]) -> u64 {
        self.hasher.hash_one((namespace, key))
    }

    /// Adds the positions of all changes to the hash index, which must be empty.
    fn index_all(&mut self) {
        let Overlay { changes, index, hasher, .. } = self;
        let hash = |position: &u32| {
            changes
                .get(*position as usize)
                .map_or(0, |change| hasher.hash_one((change.namespace, change.effect.key())))
        };
        index.reserve(FIRST_INDEXED, hash);

        for position in 0..self.changes.len() {
            self.add_to_index(position);
        }
    }

    fn add_to_index(&mut self, position: usize) {
        let Overlay { changes, index, hasher, .. } = self;
        let hash = |position: usize| {
            changes.get(position).map_or(0, |change| hasher.hash_one((change.namespace, change.effect.key())))
        };
        index.insert_unique(hash(position), position as u32, |other| hash(*other as usize));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_model::Value;

    fn delete(key: &'static [u8], version: u64) -> Change<'static> {
        let effect = Effect::Delete { key: Value::Borrowed(key) };
        Change { namespace: NamespaceId::ZERO, version, effect, waits_for: None }
    }

    const KEYS: &[u8] = b"abcdefghijklmnopqrstuvwxyz";

    #[test]
    fn the_overlay_keeps_the_newest_change_of_each_key() {
        let mut overlay = Overlay::default();
        assert!(matches!(overlay.get(NamespaceId::ZERO, b"a"), OverlayLookup::Nothing));
        for round in 0..3 {
            for (at, key) in KEYS.chunks(1).enumerate() {
                overlay.set(delete(key, (round * 100 + at) as u64));
                assert_eq!(overlay.version(NamespaceId::ZERO, key), Some((round * 100 + at) as u64));
                assert_eq!(overlay.version(NamespaceId::ENTITY, key), None);
            }
        }
        assert_eq!(overlay.changes().len(), KEYS.len());
        assert_eq!(overlay.version(NamespaceId::ZERO, b"a"), Some(200));
    }

    #[test]
    fn a_clear_hides_only_its_own_namespace() {
        let mut overlay = Overlay::default();
        for (at, key) in KEYS.chunks(1).enumerate() {
            let namespace = if at % 2 == 0 { NamespaceId::ZERO } else { NamespaceId::numbered(1).unwrap() };
            overlay.set(Change { namespace, ..delete(key, 1) });
        }
        overlay.clear(NamespaceId::ZERO);
        assert!(matches!(overlay.get(NamespaceId::ZERO, b"a"), OverlayLookup::Cleared));
        assert_eq!(overlay.changes().len(), KEYS.len() / 2);
        assert_eq!(overlay.version(NamespaceId::numbered(1).unwrap(), b"b"), Some(1));
        overlay.set(delete(b"a", 2));
        assert!(
            matches!(overlay.get(NamespaceId::ZERO, b"a"), OverlayLookup::Change(change) if change.version == 2)
        );
    }
}
