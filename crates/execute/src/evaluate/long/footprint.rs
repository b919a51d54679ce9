//! What a run has used, and whether all of that is still unchanged.

use super::basis::Basis;
use crate::evaluate::disk::pending_read::PendingRead;
use crate::evaluate::site::Site;
use hashbrown::HashMap;
use kvorum_catalog::{NamespaceId, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

type Keys = HashMap<Vec<u8>, PendingRead, foldhash::fast::FixedState>;

/// Must not be dropped under a latch, because that takes the latches of its keys.
pub(super) struct Footprint {
    pub(super) basis: Arc<Basis>,
    /// The keys, each with the registration that detects its writes. They are recorded only for a unit that may write.
    keys: BTreeMap<NamespaceId, Keys>,
    key_bytes: u64,
    pub(super) shards: BTreeSet<ShardId>,
    /// Whether any write makes the run invalid, because it has read all keys, or too many to compare them.
    pub(super) has_all_keys: bool,
    /// Whether a key was written between the snapshot and its first use.
    pub(super) is_outdated: bool,
    /// The earliest expiry time of the keys and hash fields that the run may have seen alive.
    pub(super) first_expiry_ms: Option<u64>,
    /// The latest time that the run has relied on having passed.
    pub(super) expired_ms: Option<u64>,
    /// Whether a command has used versions, and whether a script has seen that of its own write.
    pub(super) uses_versions: bool,
    pub(super) reveals_versions: bool,
    /// A key that a transaction across groups had locked at the snapshot, where `None` stands for all keys.
    pub(super) locked_key: Option<Option<Vec<u8>>>,
    /// Whether the run has stopped at a key of another replica group.
    pub(super) leaves_group: bool,
    pub(super) has_staged: bool,
}

impl Footprint {
    pub(super) fn new(basis: Arc<Basis>, has_all_keys: bool) -> Footprint {
        Footprint {
            basis,
            keys: BTreeMap::new(),
            key_bytes: 0,
            shards: BTreeSet::new(),
            has_all_keys,
            is_outdated: false,
            first_expiry_ms: None,
            expired_ms: None,
            uses_versions: false,
            reveals_versions: false,
            locked_key: None,
            leaves_group: false,
            has_staged: false,
        }
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = (NamespaceId, &[u8])> {
        self.keys.iter().flat_map(|(namespace, keys)| keys.keys().map(|key| (*namespace, &key[..])))
    }

    pub(super) fn covers(&self, namespace: NamespaceId, key: &[u8]) -> bool {
        self.has_all_keys || self.keys.get(&namespace).is_some_and(|keys| keys.contains_key(key))
    }

    /// Adds a key. Returns the number of keys in its namespace, and the size of all keys.
    pub(super) fn add(&mut self, namespace: NamespaceId, read: PendingRead) -> (usize, u64) {
        self.key_bytes += read.key.len() as u64;
        let keys = self.keys.entry(namespace).or_default();
        keys.insert(read.key.clone(), read);
        (keys.len(), self.key_bytes)
    }

    /// Returns whether nothing that the run has used was written since its snapshot. Needs the latches of `shards`. A
    /// run that has used all keys, or too many to compare, is outdated by any write to those shards.
    pub(super) fn is_unwritten(&self, site: &impl Site) -> bool {
        if self.has_all_keys {
            return self.shards.iter().all(|shard| {
                let both = self.basis.group(*shard).zip(site.pending_reads_in(*shard));
                both.is_some_and(|(at_snapshot, current)| at_snapshot.write_count == current.write_count())
            });
        }

        let is_newest = |read: &PendingRead| {
            site.pending_reads_in(read.shard).is_some_and(|reads| reads.is_newest(&read.key, read.mark))
        };
        !self.is_outdated && self.keys.values().flat_map(Keys::values).all(is_newest)
    }
}
