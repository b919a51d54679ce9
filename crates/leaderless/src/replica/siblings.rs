//! Writes and reads in namespaces that keep siblings: the values that lost against a concurrent write.

use super::super::siblings::Siblings;
use super::*;
use kvorum_catalog::clock::HybridClock;
use parking_lot::MutexGuard;

/// The number of striped key locks in a replica. They are needed because a write with siblings is a
/// read-modify-write.
pub(super) const STRIPES: usize = 64;

/// Returns the attributes of the record of a key's siblings. The record expires when its `winner` expires or was
/// deleted, so that it does not outlast the key by more than the namespace's grace period.
fn record_attributes(winner: &Entry) -> Attributes {
    let is_deletion = winner.value.is_none();
    let expires_at = if is_deletion { Some(HybridClock::time_ms(winner.version)) } else { winner.expires_at };
    Attributes { expires_at, ..Attributes::default() }
}

impl LeaderlessReplica {
    /// Sets whether the namespace keeps values that lost against a concurrent write (siblings).
    pub(crate) fn set_keeps_siblings(&self, keeps: bool) {
        if self.keeps_siblings() == keeps {
            return;
        }
        self.keeps_siblings.store(keeps, Relaxed);
        self.may_have_siblings.store(true, Relaxed);

        // The setting decides whether the digests cover the siblings, so the cached ones are out of date.
        for index in 0..self.shards() {
            self.count_change(index);
        }
    }

    pub(super) fn keeps_siblings(&self) -> bool {
        self.keeps_siblings.load(Relaxed)
    }

    /// Returns whether a write of `entry` must look for a leftover record of siblings. That is the case if the namespace
    /// has kept siblings before, and `entry` is a deletion or expires, so that the record would outlast its key.
    pub(super) fn may_end_siblings(&self, entry: &Entry) -> bool {
        self.may_have_siblings.load(Relaxed) && record_attributes(entry).expires_at.is_some()
    }

    /// Adds to `batch` the deletion of the key's record of siblings, if it has one.
    pub(super) fn delete_siblings(&self, key: &[u8], batch: &mut Batch) -> Result<(), Refusal> {
        let (_, tree) = self.tree_of(key)?;
        let row_key = sibling_key(key);
        if let Some(row) = tree.get(&row_key, &View::newest())? {
            batch.delete(tree, &row_key, row.version + 1, Attributes::default());
        }
        Ok(())
    }

    /// Locks the stripe of `key`. The lock is held while the key's siblings are read and written.
    pub(super) fn lock_stripe(&self, key: &[u8]) -> Option<MutexGuard<'_, ()>> {
        self.stripes.get(usize::from(slot(key)) % STRIPES).map(Mutex::lock)
    }

    /// Writes an entry in a namespace that keeps siblings: the entries that lost against a concurrent write. If this node
    /// should store the entry, the key's record of siblings is updated in the same batch, even if the entry loses. Returns
    /// the response, and the log sequence that must be durable before it is sent.
    pub(super) fn write_with_siblings(
        &self,
        key: &[u8],
        entry: &Entry,
        reason: WriteReason,
        placement: &Placement,
    ) -> Result<(ReplicaResponse, Sequence), Refusal> {
        let _stripe = self.lock_stripe(key);
        let (_, tree) = self.tree_of(key)?;
        let found = self.get(key)?;
        let found_version = found.as_ref().map(|found| {
            let Found { version, sequence, kind, expires_at, tag, .. } = *found;
            FoundVersion { version, sequence, kind, expires_at, tag }
        });

        let mut batch = Batch::new();
        if self.is_owner(key, entry, placement) {
            let row_key = sibling_key(key);
            let row = tree.get(&row_key, &View::newest())?;
            let before =
                row.as_ref().map_or_else(Siblings::default, |row| Siblings::decode(row.value.clone()));

            // An entry from a wrong clock is replaced by any write, and its siblings go with it.
            let is_from_wrong_clock = found.as_ref().is_some_and(|found| self.is_wrong(found.version));
            let stored = found.map(entry_of);
            // A record without an entry belongs to a key that has been purged, and only waits for its own removal.
            let mut siblings = if stored.is_some() { before.clone() } else { Siblings::default() };
            if is_from_wrong_clock {
                siblings = Siblings::of(vec![entry.clone()]);
            } else {
                siblings.merge(entry, stored.clone());
            }

            if siblings != before {
                // The record of the siblings can change without a newer entry, and must still replace its predecessor.
                let version = row.map_or(0, |row| row.version + 1).max(entry.version);
                // The record expires together with the winner, which is the stored entry if that is newer.
                let newer =
                    stored.as_ref().filter(|stored| !is_from_wrong_clock && stored.version > entry.version);
                let attributes = record_attributes(newer.unwrap_or(entry));
                batch.put(tree, &row_key, version, &siblings.encode(), attributes);
            }
        }

        self.store_if_newer(key, entry, reason, placement, found_version, batch)
    }

    /// Adds to `batch` the correction of the versions in the key's record of siblings, if it has one. The caller holds
    /// the key's stripe.
    pub(super) fn move_siblings_back(
        &self,
        key: &[u8],
        correct: impl Fn(u64) -> u64,
        batch: &mut Batch,
    ) -> Result<(), Refusal> {
        let (_, tree) = self.tree_of(key)?;
        let row_key = sibling_key(key);
        let Some(row) = tree.get(&row_key, &View::newest())? else { return Ok(()) };

        let attributes = Attributes { expires_at: row.expires_at, ..Attributes::default() };
        let mut siblings = Siblings::decode(row.value);
        siblings.correct_versions(correct);
        batch.put(tree, &row_key, row.version + 1, &siblings.encode(), attributes);
        Ok(())
    }

    /// Fills in an entry's base, the version that its writer had read, if it is known.
    pub(super) fn with_base(&self, key: &[u8], entry: Entry) -> Result<Entry, Refusal> {
        if !self.keeps_siblings() {
            return Ok(entry);
        }
        let base = self.siblings(key)?.base_of(entry.version);
        Ok(Entry { base, ..entry })
    }

    /// Returns the entry of a key, with the version that its writer had read, followed by the concurrently
    /// written entries (siblings).
    pub(super) fn entries_of(&self, key: &[u8], found: Found) -> Result<Vec<Entry>, Refusal> {
        let entry = entry_of(found);
        if !self.keeps_siblings() {
            return Ok(vec![entry]);
        }
        let siblings = self.siblings(key)?;
        let base = siblings.base_of(entry.version);
        Ok([Entry { base, ..entry }].into_iter().chain(siblings.concurrent).collect())
    }

    pub(super) fn siblings(&self, key: &[u8]) -> Result<Siblings, Refusal> {
        let (_, tree) = self.tree_of(key)?;
        let row = tree.get(&sibling_key(key), &View::newest())?;
        Ok(row.map_or_else(Siblings::default, |row| Siblings::decode(row.value)))
    }

    /// Answers a `Siblings` request with the key's entry and its siblings, and returns the log sequence that must be
    /// durable first.
    pub(super) fn conflicts(&self, key: &Bytes) -> Result<(ReplicaResponse, Sequence), Refusal> {
        let Some(found) = self.get(key)? else { return Ok((ReplicaResponse::Fetched(Vec::new()), 0)) };
        let sequence = found.sequence;
        let all = self.entries_of(key, found)?.into_iter().map(|entry| (key.clone(), entry));
        Ok((ReplicaResponse::Fetched(all.collect()), sequence))
    }
}
