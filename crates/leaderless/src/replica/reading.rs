//! Reads of a replica's contents for anti-entropy and handoff: entries, key lists and digests.

use super::super::siblings::Siblings;
use super::*;
use kvorum_catalog::keys::sibling_bound;

impl LeaderlessReplica {
    /// Answers a `Fetch` request with the entries of `keys` and their siblings, and returns the log sequence that must be
    /// durable first. Omits missing keys, and stops at about `FETCHED_BYTES`.
    pub(super) fn fetch(&self, keys: &[Bytes]) -> Result<(ReplicaResponse, Sequence), Refusal> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut sequence = 0;

        for key in keys {
            let Some(found) = self.get(key)? else { continue };
            bytes += key.len() + found.value.len();
            if bytes > FETCHED_BYTES && !entries.is_empty() {
                break;
            }
            sequence = sequence.max(found.sequence);
            entries.extend(self.entries_to_send(key)?.into_iter().map(|entry| (key.clone(), entry)));
        }

        Ok((ReplicaResponse::Fetched(entries), sequence))
    }

    /// Returns up to [`LISTED_MAX`] keys and versions of the shard `index` in key order, after `after` and up to `upto`.
    /// Only keys in `slots` are listed, unless `slots` is empty. Includes the tombstones that may not be purged yet.
    pub(crate) fn list(
        &self,
        index: u16,
        slots: &BTreeSet<u16>,
        after: Option<&[u8]>,
        upto: Option<&[u8]>,
    ) -> Result<Vec<KeyVersion>, Refusal> {
        let after = after.map(user_key);
        let upto = upto.map(user_key);
        let low = after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let high = upto.as_deref().map_or(Bound::Excluded(USER_KEYS_END), Bound::Included);
        let is_range_empty = after.is_some() && upto.is_some() && after >= upto;
        if is_range_empty {
            return Ok(Vec::new());
        }

        let mut listed = Vec::new();
        self.scan(index, (low, high), Scope::Unpurged, |entry| {
            if slots.is_empty() || slots.contains(&slot(&entry.key)) {
                listed.push(entry);
            }
            listed.len() < LISTED_MAX
        })?;
        Ok(listed)
    }

    /// Returns the digests that anti-entropy compares: those of [`Self::digests_of`] all entries that may not be purged.
    pub(crate) fn digests(
        &self,
        index: u16,
        peer: StoreId,
        placement: &Placement,
    ) -> Result<Vec<(u16, u64)>, Refusal> {
        self.digests_of(Scope::Unpurged, index, peer, placement)
    }

    /// Returns a digest for each slot, covering the entries in `scope` that both this node and `peer` should store.
    ///
    /// `index` is the shard. The sums are cached by slot and number of copies (`from`), and the shard is scanned again
    /// only after it, its tombstone floor or the scope has changed.
    pub(super) fn digests_of(
        &self,
        scope: Scope,
        index: u16,
        peer: StoreId,
        placement: &Placement,
    ) -> Result<Vec<(u16, u64)>, Refusal> {
        let position = usize::from(index);
        let (Some(changes), Some(digests)) = (self.changes.get(position), self.digests.get(position)) else {
            return Err(Refusal::NoShard(index));
        };

        let mut digests = digests.lock();
        let shard_state = (changes.load(Acquire), self.tombstone_floor.load(Acquire), scope);
        if digests.at != Some(shard_state) {
            let mut sums = HashMap::new();
            self.scan(index, (Bound::Unbounded, Bound::Excluded(USER_KEYS_END)), scope, |entry| {
                // A shadow only marks a removed copy, and is no entry that the nodes share.
                if !entry.shadow {
                    let version =
                        if has_test_mutation(Mutation::DigestsWithoutVersions) { 0 } else { entry.version };
                    let mut digest = xxh3_64_with_seed(&entry.key, version);
                    if entry.siblings_digest != 0 {
                        digest = xxh3_64_with_seed(&digest.to_le_bytes(), entry.siblings_digest);
                    }
                    *sums.entry((slot(&entry.key), entry.from)).or_insert(0) ^= digest;
                }
                true
            })?;
            *digests = Digests { at: Some(shard_state), sums };
        }

        // Both nodes store an entry if their ranks in its slot's preference list are below its number of copies.
        let mut shared = std::collections::BTreeMap::new();
        for ((slot, from), sum) in &digests.sums {
            let ranks = [self.me, peer].map(|store| placement.rank(*slot, store));
            if ranks.iter().all(|rank| rank.is_some_and(|rank| rank < *from)) {
                *shared.entry(*slot).or_insert(0) ^= sum;
            }
        }
        Ok(shared.into_iter().collect())
    }

    /// Returns the keys and versions of up to [`LISTED_MAX`] entries after `after`, including tombstones,
    /// that this node has but should not store.
    pub(crate) fn misplaced(
        &self,
        index: u16,
        placement: &Placement,
        after: Option<&[u8]>,
    ) -> Result<Vec<(Bytes, u64)>, Refusal> {
        let after = after.map(user_key);
        let low = after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut misplaced = Vec::new();
        self.scan(index, (low, Bound::Excluded(USER_KEYS_END)), Scope::Unpurged, |entry| {
            let rank = placement.rank(slot(&entry.key), self.me);
            // `from` is the entry's number of copies, which belong on the first nodes of the slot's preference list. A
            // shadow only marks a copy that has already been removed.
            let is_owner =
                rank.is_some_and(|rank| rank < entry.from) || has_test_mutation(Mutation::StoresBeyondFrom);
            if !entry.shadow && !is_owner {
                misplaced.push((entry.key, entry.version));
            }
            misplaced.len() < LISTED_MAX
        })?;
        Ok(misplaced)
    }

    /// Passes the keys and versions of shard `index` within `bounds` to `take` in key order, until it returns false.
    /// Includes only the entries in `scope`, and gives each key a digest of its siblings.
    fn scan(
        &self,
        index: u16,
        bounds: (Bound<&[u8]>, Bound<&[u8]>),
        scope: Scope,
        mut take: impl FnMut(KeyVersion) -> bool,
    ) -> Result<(), Refusal> {
        let tree = self.trees.get(usize::from(index)).ok_or(Refusal::NoShard(index))?;
        let floor = self.tombstone_floor.load(Acquire);

        // The records of siblings have their own key range in the same order, which is read alongside the entries.
        let mut siblings = if self.keeps_siblings() {
            let (low, high) = bounds;
            let low = sibling_bound(low, true);
            let high = sibling_bound(high, false);
            let bounds = (low.as_ref().map(Vec::as_slice), high.as_ref().map(Vec::as_slice));
            Some(tree.range(bounds, &View::newest(), Direction::Forward)?.peekable())
        } else {
            None
        };

        let range = tree.range(bounds, &View::newest(), Direction::Forward)?.with_tombstones();
        for found in range {
            let (key, found) = found?;
            let is_deletion = found.kind == FoundKind::Tombstone;
            let is_left_out = match scope {
                Scope::Unpurged => is_deletion && found.version <= floor,
                Scope::LiveAt(now_ms) => {
                    is_deletion || found.expires_at.is_some_and(|expiry| expiry <= now_ms)
                }
            };
            if is_left_out || (is_deletion && has_test_mutation(Mutation::ComparesNoDeletions)) {
                continue;
            }

            let (from, shadow) = of_tag(found.tag);
            let mut siblings_digest = 0;
            if let Some(siblings) = &mut siblings {
                // A key and its record of siblings (concurrently written values) differ only in their first byte.
                let is_before = |row: &Result<(Bytes, Found), _>| {
                    row.as_ref().is_ok_and(|(other, _)| other.get(1..) < key.get(1..))
                };
                while siblings.next_if(is_before).is_some() {}
                let is_of_key_or_error = |row: &Result<(Bytes, Found), _>| {
                    row.as_ref().map_or(true, |(other, _)| other.get(1..) == key.get(1..))
                };
                if let Some(row) = siblings.next_if(is_of_key_or_error) {
                    let (_, record) = row?;
                    siblings_digest = Siblings::decode(record.value).digest(found.version);
                }
            }

            let siblings_digest =
                if shadow || has_test_mutation(Mutation::SiblingsStay) { 0 } else { siblings_digest };
            let listed =
                KeyVersion { key: key.slice(1..), version: found.version, from, shadow, siblings_digest };
            if !take(listed) {
                break;
            }
        }
        Ok(())
    }

    /// Returns the entry of a key, with the version that its writer had read, followed by the concurrently
    /// written entries (siblings).
    pub(crate) fn entries(&self, key: &[u8]) -> Result<Vec<Entry>, Refusal> {
        match self.get(key)? {
            Some(found) => self.entries_of(key, found),
            None => Ok(Vec::new()),
        }
    }

    /// Returns the entries to send to another replica, which are those of [`LeaderlessReplica::entries`].
    pub(crate) fn entries_to_send(&self, key: &[u8]) -> Result<Vec<Entry>, Refusal> {
        let mut entries = self.entries(key)?;
        if has_test_mutation(Mutation::SiblingsStay) {
            entries.truncate(1);
        }
        Ok(entries)
    }
}
