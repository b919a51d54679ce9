//! Hinted handoff: stores writes for unreachable replicas until they return. Hints are durable and limited in
//! size; anti-entropy repairs the writes that do not fit.

use super::Entry;
use super::wire::{entry, put_entry};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use hashbrown::HashMap;
use kvorum_catalog::Result;
use kvorum_catalog::reach;
use kvorum_engine::{
    Attributes, Batch, Direction, Durability, KEY_BYTES_MAX, Sequence, Store, Tree, TreeSettings, View,
};
use kvorum_sync::StoreId;
use std::ops::Bound;

/// The tree of hints. A key consists of the store id (8 bytes, big-endian), the namespace id (2 bytes,
/// big-endian) and the user key. The version is that of the entry.
use kvorum_catalog::keys::HINTS_TREE as TREE;

const HEAD_BYTES: usize = 10;

/// The approximate size of a hint in addition to its key and value.
const OVERHEAD_BYTES: u64 = 64;

/// The number of hints read at a time during bulk removal.
const REMOVED_AT_ONCE: usize = 256;

/// A write that is waiting to be delivered to a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Hint {
    pub(crate) to: StoreId,
    pub(crate) namespace: u16,
    pub(crate) key: Bytes,
    pub(crate) entry: Entry,
}

/// The hints of this node.
pub(crate) struct Hints {
    store: Store,
    tree: Tree,
    bytes_max_per_node: u64,
    bytes: HashMap<StoreId, u64>,
    /// How often the hints of each node have all been delivered since the start. Each time ends a round.
    rounds: HashMap<StoreId, u64>,
    dropped: u64,
}

impl Hints {
    /// Opens the hints tree, and adds up the size of each node's hints from before a restart. Blocks on disk I/O.
    pub(crate) fn open(store: &Store, bytes_max_per_node: u64) -> Result<Hints> {
        let tree = store.tree(TREE, TreeSettings::newest_only())?;
        let mut bytes = HashMap::new();
        for found in tree.range(.., &View::newest(), Direction::Forward)? {
            let (key, found) = found?;
            if let Some((to, ..)) = read_key(&key) {
                *bytes.entry(to).or_default() += size(key.len(), found.value.len());
            }
        }

        Ok(Hints {
            store: store.clone(),
            tree,
            bytes_max_per_node,
            bytes,
            rounds: HashMap::new(),
            dropped: 0,
        })
    }

    /// Stores a hint, which is a write kept for an unreachable node, unless there is one for that key that is at least as
    /// new. Returns the log sequence of the stored hint, or `None` if the node's hints are at their size limit or the key
    /// is too long.
    ///
    /// If one that is at least as new exists, returns its log sequence.
    pub(crate) fn add(&mut self, hint: &Hint) -> Result<Option<Sequence>> {
        let key = key_of(hint);
        let mut value = BytesMut::new();
        put_entry(&hint.entry, &mut value);
        let size = size(key.len(), value.len());

        let bytes = self.bytes.entry(hint.to).or_default();
        if *bytes + size > self.bytes_max_per_node || key.len() > KEY_BYTES_MAX {
            self.dropped += 1;
            return Ok(None);
        }

        let before = self.tree.get(&key, &View::newest())?;
        if let Some(before) = &before
            && before.version >= hint.entry.version
        {
            return Ok(Some(before.sequence));
        }

        let mut batch = Batch::new();
        let mut replaced_bytes = 0;
        if let Some(before) = before {
            replaced_bytes = self::size(key.len(), before.value.len());
            batch.retract(&self.tree, &key, before.version);
        }
        batch.put(&self.tree, &key, hint.entry.version, &value, Attributes::default());
        let commit = self.store.write(&batch, Durability::Written)?;

        *bytes = bytes.saturating_sub(replaced_bytes) + size;
        Ok(Some(commit.sequence()))
    }

    /// Returns up to `count_max` hints for node `to`, starting after `after`. Blocks on disk I/O.
    pub(crate) fn next(&self, to: StoreId, after: Option<&Hint>, count_max: usize) -> Result<Vec<Hint>> {
        // The key of a hint begins with the id of its node, so that node's hints end where the next id begins.
        let first = to.0.to_be_bytes();
        let end = to.0.checked_add(1).map(u64::to_be_bytes);
        let after = after.map(key_of);
        let low = after.as_deref().map_or(Bound::Included(&first[..]), Bound::Excluded);
        let high = end.as_ref().map_or(Bound::Unbounded, |end| Bound::Excluded(&end[..]));

        let mut hints = Vec::new();
        for found in self.tree.range((low, high), &View::newest(), Direction::Forward)?.take(count_max) {
            let (tree_key, mut found) = found?;
            if let Some((to, namespace, key)) = read_key(&tree_key)
                && let Some(entry) = entry(&mut found.value)
            {
                hints.push(Hint { to, namespace, key, entry });
            }
        }
        Ok(hints)
    }

    /// Removes a hint that has been delivered or is no longer needed, unless a newer hint has replaced it.
    pub(crate) fn remove(&mut self, hint: &Hint) -> Result<()> {
        reach!("available/hint-delivered");
        let key = key_of(hint);
        let Some(found) = self.tree.get(&key, &View::newest())? else { return Ok(()) };
        if found.version != hint.entry.version {
            return Ok(());
        }

        let mut batch = Batch::new();
        batch.retract(&self.tree, &key, found.version);
        // If this removal is lost, the hint is delivered again, which is harmless.
        drop(self.store.write(&batch, Durability::Written)?);

        let bytes = self.bytes.entry(hint.to).or_default();
        *bytes = bytes.saturating_sub(size(key.len(), found.value.len()));
        if *bytes == 0 {
            *self.rounds.entry(hint.to).or_default() += 1;
        }
        Ok(())
    }

    /// Returns the number of the round that delivers the present hints of a node. All earlier rounds have ended.
    pub(crate) fn round(&self, to: StoreId) -> u64 {
        self.rounds.get(&to).copied().unwrap_or(0)
    }

    /// Removes all hints for nodes that will not come back. Blocks on disk I/O.
    pub(crate) fn retain(&mut self, comes_back: impl Fn(StoreId) -> bool) -> Result<()> {
        let gone: Vec<StoreId> = self.bytes.keys().copied().filter(|store| !comes_back(*store)).collect();
        for store in gone {
            loop {
                let hints = self.next(store, None, REMOVED_AT_ONCE)?;
                for hint in &hints {
                    self.remove(hint)?;
                }
                if hints.len() < REMOVED_AT_ONCE {
                    break;
                }
            }
            self.bytes.remove(&store);
        }
        Ok(())
    }

    /// Removes hints with a version above `version`, which no node would accept. Blocks on disk I/O.
    pub(crate) fn remove_above(&mut self, version: u64) -> Result<()> {
        for store in self.bytes.keys().copied().collect::<Vec<_>>() {
            let mut last = None;
            loop {
                let hints = self.next(store, last.as_ref(), REMOVED_AT_ONCE)?;
                for hint in hints.iter().filter(|hint| hint.entry.version > version) {
                    self.remove(hint)?;
                }

                last = hints.last().cloned();
                if hints.len() < REMOVED_AT_ONCE {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Returns the total size of all hints, in bytes.
    pub(crate) fn all_bytes(&self) -> u64 {
        self.bytes.values().sum()
    }

    /// Returns the size of the hints for a node, in bytes. Zero means that there are none.
    pub(crate) fn bytes(&self, to: StoreId) -> u64 {
        self.bytes.get(&to).copied().unwrap_or_default()
    }

    /// Returns the number of hints dropped for lack of capacity.
    pub(crate) fn dropped(&self) -> u64 {
        self.dropped
    }
}

fn size(key: usize, value: usize) -> u64 {
    (key + value) as u64 + OVERHEAD_BYTES
}

fn key_of(hint: &Hint) -> Vec<u8> {
    let mut key = Vec::with_capacity(HEAD_BYTES + hint.key.len());
    key.put_u64(hint.to.0);
    key.put_u16(hint.namespace);
    key.put_slice(&hint.key);
    key
}

fn read_key(key: &Bytes) -> Option<(StoreId, u16, Bytes)> {
    let mut key = key.clone();
    let to = StoreId(key.try_get_u64().ok()?);
    let namespace = key.try_get_u16().ok()?;
    Some((to, namespace, key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_catalog::keys::store_settings;
    use kvorum_engine::Parts;

    fn hint(to: u64, key: &'static str, version: u64) -> Hint {
        let entry = Entry {
            version,
            value: Some("value".into()),
            expires_at: None,
            from: 2,
            shadow: false,
            base: None,
        };
        Hint { to: StoreId(to), namespace: 16, key: key.into(), entry }
    }

    #[test]
    fn hints_survive_a_restart_and_are_removed_once_delivered() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Store::open(dir.path(), store_settings(), Parts::real()).unwrap();
        let store = open();
        let mut hints = Hints::open(&store, 1 << 20).unwrap();
        for one in [hint(1, "a", 5), hint(1, "b", 6), hint(2, "a", 5), hint(u64::MAX, "z", 1)] {
            assert!(hints.add(&one).unwrap().is_some());
        }
        store.close().unwrap();
        drop((hints, store));
        let mut hints = Hints::open(&open(), 1 << 20).unwrap();
        assert_eq!(hints.next(StoreId(1), None, 9).unwrap(), [hint(1, "a", 5), hint(1, "b", 6)]);
        assert_eq!(hints.next(StoreId(1), Some(&hint(1, "a", 5)), 9).unwrap(), [hint(1, "b", 6)]);
        assert_eq!(hints.next(StoreId(u64::MAX), None, 9).unwrap(), [hint(u64::MAX, "z", 1)]);
        hints.remove(&hint(1, "a", 5)).unwrap();
        hints.remove(&hint(1, "b", 6)).unwrap();
        assert_eq!(hints.next(StoreId(1), None, 9).unwrap(), []);
        assert_eq!((hints.bytes(StoreId(1)), hints.bytes(StoreId(2)) > 0), (0, true));
        // A hint is accepted even if it is older than one that was already delivered.
        assert!(hints.add(&hint(1, "c", 3)).unwrap().is_some());
        assert_eq!(hints.next(StoreId(1), None, 9).unwrap(), [hint(1, "c", 3)]);
    }

    #[test]
    fn delivering_an_older_hint_does_not_remove_the_newest_one() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), store_settings(), Parts::real()).unwrap();
        let mut hints = Hints::open(&store, 1 << 20).unwrap();
        for version in [5, 9, 7] {
            hints.add(&hint(1, "a", version)).unwrap();
        }
        hints.remove(&hint(1, "a", 5)).unwrap();
        assert_eq!(hints.next(StoreId(1), None, 9).unwrap(), [hint(1, "a", 9)]);
        hints.remove(&hint(1, "a", 9)).unwrap();
        assert_eq!((hints.next(StoreId(1), None, 9).unwrap(), hints.bytes(StoreId(1))), (vec![], 0));
    }

    #[test]
    fn the_hints_of_a_node_are_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), store_settings(), Parts::real()).unwrap();
        let mut hints = Hints::open(&store, 300).unwrap();
        let taken = ["a", "b", "c", "d", "e"].map(|key| hints.add(&hint(1, key, 1)).unwrap().is_some());
        assert_eq!(taken, [true, true, true, false, false]);
        assert_eq!(hints.dropped(), 2);
        assert!(hints.add(&hint(2, "a", 1)).unwrap().is_some(), "another node has its own capacity");
    }

    #[test]
    fn hints_for_removed_nodes_are_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), store_settings(), Parts::real()).unwrap();
        let mut hints = Hints::open(&store, 1 << 20).unwrap();
        for one in [hint(1, "a", 5), hint(2, "a", 6), hint(2, "b", 7)] {
            hints.add(&one).unwrap();
        }
        hints.retain(|store| store == StoreId(1)).unwrap();
        assert_eq!(hints.next(StoreId(2), None, 9).unwrap(), []);
        assert_eq!(hints.next(StoreId(1), None, 9).unwrap(), [hint(1, "a", 5)]);
        assert_eq!(hints.all_bytes(), hints.bytes(StoreId(1)));
    }
}
