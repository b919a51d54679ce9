//! Reads a replica's entries in key order across all of its shards, for cluster-wide ranges and scans.

use super::{FETCHED_BYTES, LISTED_MAX, LeaderlessReplica, Refusal, entry_of};
use crate::wire::ReplicaResponse;
use bytes::Bytes;
use kvorum_catalog::keys::{USER_KEYS_END, keys_estimate, user_key};
use kvorum_catalog::random_key::{random_key, weighted_start};
use kvorum_catalog::scan_cursors::is_cursor_of;
use kvorum_engine::{Direction, Sequence, Tree, View};
use std::collections::BTreeMap;
use std::ops::Bound;

/// The maximum number of keys in a keys-only response.
pub const KEYS_MAX: u16 = 4096;

impl LeaderlessReplica {
    /// Returns one page of entries from all shards in key order, including tombstones. If `keys_max` is set,
    /// returns at most that many entries and replaces their values with empty ones.
    ///
    /// Also returns the log sequence that must be durable before the page is sent.
    pub(super) fn range(
        &self,
        from: &[u8],
        includes_from: bool,
        end: Option<&[u8]>,
        keys_max: Option<u16>,
    ) -> Result<(ReplicaResponse, Sequence), Refusal> {
        let from = user_key(from);
        let end = end.map(user_key);
        let low = if includes_from { Bound::Included(&from[..]) } else { Bound::Excluded(&from[..]) };
        let high = Bound::Excluded(end.as_deref().unwrap_or(USER_KEYS_END));
        let most = keys_max.map_or(LISTED_MAX, |most| most.clamp(1, KEYS_MAX).into());

        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut sequence = 0;
        if end.as_ref().is_some_and(|end| *end <= from) {
            return Ok((ReplicaResponse::Fetched(entries), sequence));
        }

        // Merge the shards: this map has the next entry of each, with the iterator that it came from.
        let mut heads = BTreeMap::new();
        for tree in &self.trees {
            let mut range = tree.range((low, high), &View::newest(), Direction::Forward)?.with_tombstones();
            if keys_max.is_some() {
                range = range.keys_only();
            }
            if let Some(found) = range.next() {
                let (key, found) = found?;
                heads.insert(key, (found, range));
            }
        }

        while entries.len() < most
            && let Some((key, (found, mut range))) = heads.pop_first()
        {
            sequence = sequence.max(found.sequence);
            let mut entry = entry_of(found);
            if keys_max.is_some() {
                // An empty value keeps a live key distinct from a tombstone.
                entry.value = entry.value.map(|_| Bytes::new());
            }

            bytes += key.len() + entry.value.as_ref().map_or(0, Bytes::len);
            if bytes > FETCHED_BYTES && !entries.is_empty() {
                break;
            }
            // The first byte of a key in the tree is its kind.
            entries.push((key.slice(1..), entry));

            if let Some(found) = range.next() {
                let (key, found) = found?;
                heads.insert(key, (found, range));
            }
        }

        Ok((ReplicaResponse::Fetched(entries), sequence))
    }

    /// Returns the first key, deleted or not, that hashes to `cursor`. Scans all keys until it finds one.
    pub(super) fn key_of_cursor(&self, cursor: u64) -> Result<Option<Bytes>, Refusal> {
        let namespace = self.namespace.id();
        for tree in &self.trees {
            let (low, high) = (Bound::Included(user_key(b"")), Bound::Excluded(USER_KEYS_END.to_vec()));
            let bounds = (low.as_ref().map(Vec::as_slice), high.as_ref().map(Vec::as_slice));
            let range = tree.range(bounds, &View::newest(), Direction::Forward)?;
            for found in range.with_tombstones().keys_only() {
                // The first byte of a key in the tree is its kind.
                let (tree_key, _) = found?;
                let key = tree_key.slice(1..);
                if is_cursor_of(cursor, namespace, &key) {
                    return Ok(Some(key));
                }
            }
        }
        Ok(None)
    }

    /// Returns a random key, or `None` if the replica has no keys.
    pub(super) fn pick_random_key(&self, seed: u64) -> Result<Option<Bytes>, Refusal> {
        let mut dice = fastrand::Rng::with_seed(seed);
        let snapshot = self.store.snapshot();
        let trees: Vec<&Tree> = self.trees.iter().collect();
        let weights: Vec<u64> = trees.iter().map(|tree| keys_estimate(tree)).collect();
        // Begin at a random shard, weighted by its number of keys, and go on to the others if it has none.
        let (before, from) = trees.split_at(weighted_start(&weights, &mut dice));

        for tree in from.iter().chain(before) {
            if let Some(key) = random_key(tree, &View::newest().of(&snapshot), &mut dice, &mut |_, _| true)? {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }
}
