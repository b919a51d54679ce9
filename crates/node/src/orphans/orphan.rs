//! Finds orphans: large collections whose elements are still stored as separate entries although no key
//! refers to them any more.
//!
//! Purging the elements is replicated and cannot be undone, so one wrong read must not cause it. Each such
//! collection has an owner record, which maps its id to its key. The collection is an orphan only if a lookup
//! shows that the key no longer refers to it, a scan of the same snapshot finds the same entry, that entry is
//! not older than the owner record, and another lookup under the shard's latch agrees.

use super::entries::{OWNER, key, may_be_expanded, names};
use bytes::Bytes;
use kvorum_catalog::Result;
use kvorum_catalog::clock::TrustedTime;
use kvorum_catalog::keys::{KeyKind, end_of_prefix, user_key};
use kvorum_engine::{
    Cached, Direction, Found, FoundKind, FoundVersion, ScanLimit, Scanned, Snapshot, Tree, Version, View,
};
use kvorum_execute::LocalStore;
use kvorum_execute::long::STAGED_TAG;
use kvorum_model::{ValueType, earliest_field_expiry, expired_since};
use std::ops::Bound;

/// The grace period after a key has expired, because replies that read it may still be in flight.
const EXPIRED_FOR_MS: u64 = 60_000;

/// The maximum number of elements that are counted to estimate the size of a collection that is to be purged.
/// A larger collection fills whole tables, which compaction examines in any case.
const COUNTED_MAX: u64 = 16 << 10;
const UNCOUNTED: u64 = u32::MAX as u64;

/// The times by which the sweep takes data to have expired.
#[derive(Clone, Copy)]
pub(super) struct Expiry {
    keys: TrustedTime,
    fields_ms: u64,
}

impl Expiry {
    /// Returns the times before which keys, and fields of hashes, count as expired for the sweep. Keys get a grace
    /// period, because replies that read them may still be in flight. `visible_ms` is the earliest time at which a
    /// client can still read the shard.
    pub(super) fn new(local: &LocalStore, namespace: u16, visible_ms: u64) -> Expiry {
        let visible_ms = local.namespaces.discard_time(namespace, visible_ms);
        let trusted = local.time.trusted();

        // `REAP` removes all fields that have expired by the plain clock, so that clock must be trusted right now.
        // Otherwise the time 0 keeps any field from counting as expired.
        let is_trusted = trusted.without_margin_ms() >= visible_ms;
        Expiry {
            keys: trusted.at_most(visible_ms.saturating_sub(EXPIRED_FOR_MS)),
            fields_ms: if is_trusted { visible_ms } else { 0 },
        }
    }
}

/// A stored record that maps the id of a large collection back to the user key that it was created under.
pub(super) struct OwnerRecord {
    /// The tree key of the record that maps a collection's id to its user key.
    pub(super) record: Bytes,
    /// The user key that the collection belongs to.
    pub(super) owner: Bytes,
    /// The version of this record. The metadata entry under the collection's key was written together with
    /// it.
    version: Version,
    /// Whether a long command has staged the collection without publishing it. The key may then have an older
    /// value.
    is_staged: bool,
}

/// A large collection whose elements are garbage: no key referred to them when they were read.
pub(super) struct Orphan {
    pub(super) owned: OwnerRecord,
    /// The approximate number of entries that the orphaned collection's elements occupy.
    pub(super) entries: u64,
}

/// Whether the stored elements of a large collection are still in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CollectionState {
    /// The collection is live: its key still refers to these elements.
    Live,
    /// The collection is a live hash with expired fields.
    HasDueFields,
    /// No key refers to these elements any more.
    IsOrphan,
}

impl OwnerRecord {
    pub(super) fn incarnation(&self) -> &[u8] {
        // A purge marker with an empty id would cover the elements of all collections.
        assert!(self.record.len() > 1, "an owner record names its collection");
        &self.record[1..]
    }

    /// Determines whether the collection is live or orphaned, from the metadata entry under its user key.
    /// Returns `None` if that is not possible now.
    fn fate(&self, expiry: Expiry, lookups: &Lookups<'_>) -> Result<Option<CollectionState>> {
        let metadata = user_key(&self.owner);

        // Read only the version first, because the value may be a long string.
        let Some(version) = (lookups.version)(&metadata)? else { return Ok(None) };

        let is_gone = |found: &FoundVersion| {
            let expired = expired_since(found.expires_at, expiry.keys.unix_ms()).is_some();
            found.kind == FoundKind::Tombstone || expired || !may_be_expanded(found.tag)
        };
        if version.as_ref().is_none_or(is_gone) {
            return Ok(Some(CollectionState::IsOrphan));
        }

        let Some(found) = (lookups.value)(&metadata)? else { return Ok(None) };
        // The key may hold another collection by now, whose elements have another id (incarnation).
        let Some(found) = found.filter(|found| names(&found.value, self.incarnation())) else {
            return Ok(Some(CollectionState::IsOrphan));
        };

        let is_hash = version.is_some_and(|version| ValueType::from_tag(version.tag) == ValueType::Hash);
        let has_due =
            is_hash && earliest_field_expiry(&found.value).is_some_and(|time_ms| time_ms < expiry.fields_ms);
        Ok(Some(if has_due { CollectionState::HasDueFields } else { CollectionState::Live }))
    }
}

/// A function that looks up an entry. The outer `None` means that no reliable result is available now.
type Lookup<'l, T> = &'l dyn Fn(&[u8]) -> Result<Option<Option<T>>>;

struct Lookups<'l> {
    version: Lookup<'l, FoundVersion>,
    value: Lookup<'l, Found>,
}

/// Returns up to `records` owner records, which map the id of a large collection to its user key, in key
/// order after the key `after`. May block on the disk.
pub(super) fn page(tree: &Tree, after: Option<&[u8]>, records: u64) -> Result<Vec<OwnerRecord>> {
    let first = [OWNER];
    let low = after.map_or(Bound::Included(&first[..]), Bound::Excluded);
    let range = tree.range((low, Bound::Excluded(&[OWNER + 1][..])), &View::newest(), Direction::Forward)?;

    let to_owner_record = |entry: kvorum_engine::Result<(Bytes, Found)>| {
        let (record, found) = entry?;
        Ok(OwnerRecord {
            record,
            owner: found.value,
            version: found.version,
            is_staged: found.tag == STAGED_TAG,
        })
    };
    range.take(usize::try_from(records).unwrap_or(usize::MAX)).map(to_owner_record).collect()
}

/// Checks the collections in `page`. Returns the orphans, to whose elements no key refers any more, and the
/// keys of hashes with expired fields. May block on the disk.
pub(super) fn find_orphans(
    tree: &Tree,
    snapshot: &Snapshot,
    page: Vec<OwnerRecord>,
    expiry: Expiry,
) -> Result<(Vec<Orphan>, Vec<Bytes>)> {
    let tree = &with_expired_keys(tree);
    let view = View::newest().of(snapshot);
    let lookups = Lookups {
        version: &|key| Ok(Some(tree.version_of(key, &view)?)),
        value: &|key| Ok(Some(tree.get(key, &view)?)),
    };

    let mut orphans = Vec::new();
    let mut with_due_fields = Vec::new();
    for owned in page {
        match owned.fate(expiry, &lookups)? {
            Some(CollectionState::IsOrphan) => orphans.extend(confirm_by_scan(tree, &view, owned)?),
            Some(CollectionState::HasDueFields) => with_due_fields.push(owned.owner),
            Some(CollectionState::Live) | None => {}
        }
    }
    Ok((orphans, with_due_fields))
}

/// Returns a handle that also finds the keys that have expired and moved to the past (the tables of old entries that
/// only reads of earlier states need). The history may still need their elements.
fn with_expired_keys(tree: &Tree) -> Tree {
    tree.with_past(0)
}

/// Confirms with a scan that no key refers to a collection's elements. Unlike a lookup, a scan merges all
/// tables, and relies neither on Bloom filters nor on the flags that tell a lookup whether an older table may
/// hold a higher version. Returns the orphan, or `None` if the scan and a lookup disagree, in which case nothing may be
/// purged.
fn confirm_by_scan(tree: &Tree, view: &View<'_>, owned: OwnerRecord) -> Result<Option<Orphan>> {
    let metadata = user_key(&owned.owner);
    let looked_up = tree.version_of(&metadata, view)?;

    let mut scan =
        tree.scan(&metadata[..]..=&metadata[..], view, Direction::Forward, ScanLimit::NONE)?.keys_only();
    let scanned = match scan.step()? {
        Scanned::Entry(_, found) => Some(found.version),
        _ => None,
    };

    // A staged collection has not been published under its key, so that key may have any older version.
    let owner_version = if owned.is_staged { 0 } else { owned.version };
    if !reads_agree(looked_up, scanned, owner_version) {
        // Compaction may have turned an expired entry into a tombstone between the two reads.
        if tree.version_of(&metadata, view)? == looked_up {
            tracing::error!(
                event = "reads_disagree",
                tree = &*tree.name(),
                "reads of one key contradict each other, so its collection is not purged. Run `kvorum cluster \
                 verify`, and `kvorum check` on the stopped node"
            );
        }
        return Ok(None);
    }

    let entries = count_element_entries(tree, owned.incarnation())?;
    Ok(Some(Orphan { owned, entries }))
}

/// Returns whether a lookup and a scan of a collection's key found the same version, and that version is not
/// older than `owner_version`, the version of the record that maps the collection's id to that key. Two reads
/// that both find no value also agree.
fn reads_agree(looked_up: Option<FoundVersion>, scanned: Option<Version>, owner_version: Version) -> bool {
    let value = looked_up.filter(|found| found.kind == FoundKind::Value).map(|found| found.version);
    value == scanned && value.is_none_or(|version| version >= owner_version)
}

/// Returns whether the elements of `orphan` are still garbage, because no key refers to them. Runs under the
/// shard's latch, so it reads only from memory. `is_final` returns whether the write with a given version can
/// no longer be rolled back.
pub(super) fn is_still_orphan(
    tree: &Tree,
    orphan: &Orphan,
    expiry: Expiry,
    is_final: &dyn Fn(u64) -> bool,
) -> Result<bool> {
    let tree = with_expired_keys(tree);
    let view = View::newest();
    // A lookup returns `Ok(None)` if it has no reliable result now. The collection is then left for the next sweep.
    let lookups = Lookups {
        version: &|key| match tree.version_of_cached(key, &view)? {
            Cached::Ready(Some(found)) if !is_final(found.version) => Ok(None),
            Cached::Ready(found) => Ok(Some(found)),
            Cached::WouldRead => Ok(None),
        },
        value: &|key| match tree.get_cached(key, &view)? {
            Cached::Ready(found) => Ok(Some(found)),
            Cached::WouldRead => Ok(None),
        },
    };

    let Some(Some(record)) = (lookups.value)(&orphan.owned.record)? else { return Ok(false) };
    // `RENAME` may have moved the collection to another key since it was found. Its elements are then live
    // although the old key is gone, so check that the record still maps the collection's id to the same key.
    let is_same = record.is_value() && record.value == orphan.owned.owner && is_final(record.version);
    Ok(is_same && orphan.owned.fate(expiry, &lookups)? == Some(CollectionState::IsOrphan))
}

/// Returns the number of entries stored under the collection id `incarnation`, or `UNCOUNTED` if the scan reaches its
/// limit. An element can have several entries.
fn count_element_entries(tree: &Tree, incarnation: &[u8]) -> Result<u64> {
    let first = key(KeyKind::Element, incarnation);
    let end = end_of_prefix(&first).unwrap_or_default();
    let limit = ScanLimit { entries: COUNTED_MAX, ..ScanLimit::NONE };
    let mut scan = tree.scan(&first[..]..&end[..], &View::newest(), Direction::Forward, limit)?.keys_only();

    let mut count = 0;
    loop {
        match scan.step()? {
            Scanned::Entry(..) => count += 1,
            Scanned::LimitReached => return Ok(UNCOUNTED),
            // This scan waits for the disk, so it never returns `WouldRead`.
            Scanned::End | Scanned::WouldRead => return Ok(count),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lookup_counts_only_if_the_scan_finds_the_same_entry() {
        let found =
            |kind, version| Some(FoundVersion { version, sequence: 0, kind, expires_at: None, tag: 0 });
        let (value, tombstone) = (found(FoundKind::Value, 7), found(FoundKind::Tombstone, 7));
        for (looked_up, scanned) in [(value, Some(7)), (tombstone, None), (None, None)] {
            assert!(reads_agree(looked_up, scanned, 5), "{looked_up:?}");
        }
        for (looked_up, scanned) in [(value, Some(9)), (value, None), (tombstone, Some(9)), (None, Some(9))] {
            assert!(!reads_agree(looked_up, scanned, 5), "{looked_up:?} and {scanned:?}");
        }
    }
}
