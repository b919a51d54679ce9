//! Advances the index of one shard to a new snapshot.
//!
//! The store can usually name the keys that have changed since the baseline. If it cannot, as after a restart, a flush
//! or a transfer, the versions in the index are compared with those in the data, some keys in each step.

use super::layout::{Entries, HEAD_BYTES, Header, NEVER, Section};
use super::published::ShardIndex;
use super::stored::StoredDocuments;
use super::writer::{IndexWriter, STEP_KEYS};
use bytes::Bytes;
use kvorum_catalog::Result;
use kvorum_engine::{Baseline, ChangeMark, Tree, View};
use kvorum_search::{KEY_BYTES_MAX, Totals};
use std::collections::{BTreeMap, BTreeSet};

/// With more changed keys than this, all versions are compared.
const CHANGED_KEYS_MAX: usize = 65_536;

/// The index of a shard without writes takes a step this often, to remove expired keys and to release its snapshot.
const IDLE_STEP_MS: u64 = 10_000;

/// The keys for which the index agrees with its baseline.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Covered {
    Nothing,
    UpTo(Bytes),
    All,
}

pub(super) struct ShardIndexer {
    baseline: Baseline,
    /// The content of the data and the time at the last step, unless that has left work for the next one.
    settled: Option<(ChangeMark, u64)>,
    covered: Covered,
    /// The totals of the covered keys.
    totals: Totals,
    swept_before: u64,
    expired: Option<u64>,
}

/// What a step has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Activity {
    Idle,
    /// Only keys outside the index have changed. A search must still skip them until the baseline has passed them.
    Followed,
    Updated,
    /// The next step should follow at once.
    Behind,
}

impl ShardIndexer {
    fn new(stored: &StoredDocuments<'_>) -> ShardIndexer {
        ShardIndexer {
            baseline: stored.tree.baseline(stored.snapshot),
            settled: None,
            covered: Covered::Nothing,
            totals: Totals::default(),
            swept_before: stored.now_ms,
            expired: None,
        }
    }

    /// Moves the index of a shard, in `tree`, to the snapshot of `stored`: updates the keys that have changed, and then
    /// removes some expired keys or, while the index is incomplete, compares some more keys with the data. Without a
    /// `former` state, or if its changed keys are unknown, nothing in `tree` is trusted, and that comparison starts anew.
    pub(super) fn step(
        former: Option<ShardIndexer>,
        stored: &StoredDocuments<'_>,
        tree: &Tree,
        shard: u16,
        is_stopped: &dyn Fn() -> bool,
    ) -> Result<(ShardIndexer, Activity)> {
        let mark = stored.tree.change_mark(stored.snapshot);
        let baseline = stored.tree.baseline(stored.snapshot);
        // If the clock was set back, keys that were left out as expired exist again.
        let former =
            former.filter(|former| former.swept_before.max(former.expired.unwrap_or(0)) <= stored.now_ms);
        let changed = former.as_ref().map(|former| stored.changed_keys(&former.baseline, CHANGED_KEYS_MAX));
        let (mut indexer, changed) = match former.zip(changed.transpose()?.flatten()) {
            Some(known) => known,
            None => (ShardIndexer::new(stored), BTreeSet::new()),
        };

        let entries = Entries { tree, shard, view: &View::newest() };
        let mut writer = IndexWriter::new(stored.local, stored.schema, entries, indexer.totals, is_stopped);
        for key in changed.iter().filter(|key| indexer.covers(key)) {
            writer.update(stored, key)?;
        }
        writer.flush()?;

        let has_more = if indexer.covered == Covered::All {
            indexer.sweep(stored, &mut writer)?
        } else {
            indexer.compare(stored, &mut writer)?
        };
        writer.flush()?;

        // Equal marks mean that the data has not changed. The mark of a step that leaves no work lets `is_current` skip
        // the next one.
        let has_writes = mark.is_none() || indexer.settled.map(|(mark, _)| mark) != mark;
        indexer.settled = if has_more { None } else { mark.map(|mark| (mark, stored.now_ms)) };
        indexer.baseline = baseline;
        indexer.totals = writer.totals;
        indexer.expired = indexer.expired.max(stored.expired.get());

        let activity = match writer.updated {
            // After many updates, more have probably arrived meanwhile.
            updated if has_more || updated >= STEP_KEYS / 8 => Activity::Behind,
            0 if has_writes => Activity::Followed,
            0 => Activity::Idle,
            _ => Activity::Updated,
        };
        Ok((indexer, activity))
    }

    /// Returns whether a step would have nothing to do.
    pub(super) fn is_current(&self, stored: &StoredDocuments<'_>) -> bool {
        self.settled.is_some_and(|(mark, time_ms)| {
            stored.now_ms.abs_diff(time_ms) < IDLE_STEP_MS
                && stored.tree.change_mark(stored.snapshot) == Some(mark)
        })
    }

    /// Returns the state for searches, unless the index is incomplete.
    pub(super) fn published(
        &self,
        stored: &StoredDocuments<'_>,
        tree: &Tree,
        shard: u16,
    ) -> Result<Option<ShardIndex>> {
        if self.covered != Covered::All {
            return Ok(None);
        }

        let entries = Entries { tree, shard, view: &View::newest() };
        // Before the earliest time at which a key expires or must be read from the data, searches can skip both sections.
        let mut first_due = NEVER;
        for (section, from) in [(Section::Expiry, self.swept_before), (Section::Unindexed, 0)] {
            let first = entries.due(section, from, NEVER)?.next().transpose()?;
            first_due = first_due.min(first.map_or(NEVER, |(time, _)| time));
        }

        Ok(Some(ShardIndex {
            tree: tree.clone(),
            snapshot: stored.local.store.snapshot(),
            baseline: self.baseline.clone(),
            totals: self.totals,
            swept_before: self.swept_before,
            first_due,
            expired: self.expired,
        }))
    }

    fn covers(&self, key: &Bytes) -> bool {
        match &self.covered {
            Covered::Nothing => false,
            Covered::UpTo(last) => key <= last,
            Covered::All => true,
        }
    }

    /// Removes some keys and fields that have expired from the index. Returns whether there may be more.
    fn sweep(&mut self, stored: &StoredDocuments<'_>, writer: &mut IndexWriter<'_>) -> Result<bool> {
        let now_ms = stored.now_ms;
        let due = writer.entries.due(Section::Expiry, self.swept_before, now_ms)?;
        let due: Vec<(u64, Bytes)> = due.take(STEP_KEYS).collect::<Result<_>>()?;

        for (time, key) in &due {
            writer.update(stored, key)?;
            // Compaction may have removed the key, so that reading it does not show that it has expired. A key exists
            // throughout the millisecond `time`.
            stored.note_expired(Some(time + 1));
            self.swept_before = *time;
        }
        // A key may be due in both sections, and an update does not see its own batch.
        writer.flush()?;

        // These hashes have a field that has expired. The time 0 marks keys that the index cannot hold, and is skipped.
        let hashes = writer.entries.due(Section::Unindexed, 1, now_ms)?;
        let hashes: Vec<(u64, Bytes)> = hashes.take(STEP_KEYS).collect::<Result<_>>()?;
        for (time, key) in &hashes {
            writer.update(stored, key)?;
            stored.note_expired(Some(time + 1));
        }
        Ok(due.len() == STEP_KEYS || hashes.len() == STEP_KEYS)
    }

    /// Compares the versions of the next keys in the index with those in the data, and updates the keys that differ. This
    /// extends the range in which the index is known to be correct. Returns whether keys remain to be compared.
    fn compare(&mut self, stored: &StoredDocuments<'_>, writer: &mut IndexWriter<'_>) -> Result<bool> {
        let after = if let Covered::UpTo(last) = &self.covered { Some(&last[..]) } else { None };
        let (versions, last_stored) = stored_versions(stored, after)?;
        let (headers, last_indexed) = indexed_headers(writer.entries, after)?;

        // Both lists are complete only up to the earlier of their ends.
        self.covered = last_stored.into_iter().chain(last_indexed).min().map_or(Covered::All, Covered::UpTo);

        for (key, header) in headers.iter().filter(|(key, _)| self.covers(key)) {
            // The totals include only covered keys, so each is added now, and an update corrects its part.
            writer.totals += header.totals;
            // A `valid_from` in the future means that fields which were left out as expired exist at this time.
            if versions.get(key) != Some(&header.version) || header.valid_from > stored.now_ms {
                writer.update(stored, key)?;
            } else if header.valid_from > 0 {
                stored.note_expired(Some(header.valid_from));
            }
        }
        for key in versions.keys().filter(|key| self.covers(key) && !headers.contains_key(*key)) {
            writer.update(stored, key)?;
        }
        Ok(self.covered != Covered::All)
    }
}

/// The next keys with something about each, and the last key that was examined if others may follow.
type Page<T> = (BTreeMap<Bytes, T>, Option<Bytes>);

/// Returns the versions of the documents among the next `STEP_KEYS` or so keys of the data after `after`, and the last
/// key examined if more may follow. That key is never one that is too long for the index.
fn stored_versions(stored: &StoredDocuments<'_>, after: Option<&[u8]>) -> Result<Page<u64>> {
    let mut versions = BTreeMap::new();
    for (examined, entry) in stored.entries(after).enumerate() {
        let (key, found) = entry?;
        let key = Bytes::copy_from_slice(&key);
        if stored.is_document(&key, &found) {
            versions.insert(key.clone(), found.version);
        }
        if examined >= STEP_KEYS && key.len() <= KEY_BYTES_MAX {
            return Ok((versions, Some(key)));
        }
    }
    Ok((versions, None))
}

/// Returns the headers of the next `STEP_KEYS` or so keys of the index after `after`, and the last of those keys if more
/// may follow.
fn indexed_headers(entries: Entries<'_>, after: Option<&[u8]>) -> Result<Page<Header>> {
    let first = after.map(|after| [after, &[0]].concat()).unwrap_or_default();
    let mut headers = BTreeMap::new();
    for entry in entries.range(Section::Header, &first, b"")? {
        let (key, found) = entry?;
        let key = Bytes::copy_from_slice(&key[HEAD_BYTES..]);
        headers.insert(key.clone(), Header::decode(&found.value)?);
        if headers.len() > STEP_KEYS {
            return Ok((headers, Some(key)));
        }
    }
    Ok((headers, None))
}
