//! Decides which incarnations are orphans.
//!
//! A purge is replicated and cannot be undone, so one wrong read must not cause it. An incarnation is an orphan
//! only if a lookup of its key says so, a scan of the same snapshot finds the same entry, that entry is not older
//! than the owner record, and another lookup under the latch agrees.

use super::entries::{OWNER, key, may_be_expanded, names};
use bytes::Bytes;
use kvorum_catalog::Result;
use kvorum_catalog::keys::{KeyKind, end_of_prefix, user_key};
use kvorum_engine::{
    Cached, Direction, Found, FoundKind, FoundVersion, ScanLimit, Scanned, Snapshot, Tree, Version, View,
};
use kvorum_model::{TAG_HASH, fields_due_from, gone_since};
use std::ops::Bound;

/// A key that expired is kept for so long: its last answers may be in flight still.
const EXPIRED_FOR_MS: u64 = 60_000;

/// Elements that are counted. With more a collection fills tables, which are looked through in any case.
const COUNTED_MAX: u64 = 16 << 10;
const UNCOUNTED: u64 = u32::MAX as u64;

/// An owner record.
pub(super) struct Owned {
    /// Its key in the tree.
    pub(super) record: Bytes,
    /// The key that the incarnation belongs to.
    owner: Bytes,
    /// The record's version. The key's metadata entry was written with it.
    version: Version,
}

/// An incarnation that nothing names, as it was when it was read.
pub(super) struct Orphan {
    pub(super) owned: Owned,
    /// About how many entries its elements take.
    pub(super) entries: u64,
}

/// What became of the collection that an owner record was written for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// Its key names it.
    Lives,
    /// It is a hash with fields that are due.
    HasDueFields,
    /// Nothing names it.
    IsOrphan,
}

impl Owned {
    pub(super) fn incarnation(&self) -> &[u8] {
        self.record.get(1..).unwrap_or_default()
    }

    /// What the metadata entry of its owner says. `None`: that can't be said now.
    fn fate(&self, now_ms: u64, look: &Look<'_>) -> Result<Option<Fate>> {
        let metadata = user_key(&self.owner);
        // Without the value, which may be a long string.
        let version = match (look.version)(&metadata)? {
            None => return Ok(None),
            Some(version) => version,
        };
        let is_gone = |found: &FoundVersion| {
            let expired = gone_since(found.expires_at, now_ms.saturating_sub(EXPIRED_FOR_MS)).is_some();
            found.kind == FoundKind::Tombstone || expired || !may_be_expanded(found.tag)
        };
        if version.as_ref().is_none_or(is_gone) {
            return Ok(Some(Fate::IsOrphan));
        }
        let Some(found) = (look.value)(&metadata)? else { return Ok(None) };
        let Some(found) = found.filter(|found| names(&found.value, self.incarnation())) else {
            return Ok(Some(Fate::IsOrphan));
        };
        let is_hash = version.is_some_and(|version| version.tag == TAG_HASH);
        let has_due = is_hash && fields_due_from(&found.value).is_some_and(|at| at < now_ms);
        Ok(Some(if has_due { Fate::HasDueFields } else { Fate::Lives }))
    }
}

/// Looks up an entry; `None`: what was found can't be relied on now.
type Lookup<'l, T> = &'l dyn Fn(&[u8]) -> Result<Option<Option<T>>>;

struct Look<'l> {
    version: Lookup<'l, FoundVersion>,
    value: Lookup<'l, Found>,
}

/// Owner records behind one, in order. Blocks.
pub(super) fn page(tree: &Tree, after: Option<&[u8]>, records: u64) -> Result<Vec<Owned>> {
    let first = [OWNER];
    let low = after.map_or(Bound::Included(&first[..]), Bound::Excluded);
    let range = tree.range((low, Bound::Excluded(&[OWNER + 1][..])), &View::newest(), Direction::Forward)?;
    let owned = |entry: kvorum_engine::Result<(Bytes, Found)>| {
        let (record, found) = entry?;
        Ok(Owned { record, owner: found.value, version: found.version })
    };
    range.take(usize::try_from(records).unwrap_or(usize::MAX)).map(owned).collect()
}

/// Returns the orphans among these owner records, and the keys of hashes with fields that are due. Blocks.
pub(super) fn among(
    tree: &Tree,
    snapshot: &Snapshot,
    page: Vec<Owned>,
    now_ms: u64,
) -> Result<(Vec<Orphan>, Vec<Bytes>)> {
    let view = View::newest().of(snapshot);
    let look = Look {
        version: &|key| Ok(Some(tree.version_of(key, &view)?)),
        value: &|key| Ok(Some(tree.get(key, &view)?)),
    };
    let (mut orphans, mut with_due_fields) = (Vec::new(), Vec::new());
    for owned in page {
        match owned.fate(now_ms, &look)? {
            Some(Fate::IsOrphan) => orphans.extend(confirm(tree, &view, owned)?),
            Some(Fate::HasDueFields) => with_due_fields.push(owned.owner),
            Some(Fate::Lives) | None => {}
        }
    }
    Ok((orphans, with_due_fields))
}

/// Asks a scan for a second opinion. Unlike a lookup it merges all tables, and relies on neither filters nor
/// late bits.
fn confirm(tree: &Tree, view: &View<'_>, owned: Owned) -> Result<Option<Orphan>> {
    let metadata = user_key(&owned.owner);
    let looked_up = tree.version_of(&metadata, view)?;
    let mut scan =
        tree.scan(&metadata[..]..=&metadata[..], view, Direction::Forward, ScanLimit::NONE)?.keys_only();
    let scanned = match scan.step()? {
        Scanned::Entry(_, found) => Some(found.version),
        _ => None,
    };
    if !reads_agree(looked_up, scanned, owned.version) {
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
    let entries = elements(tree, owned.incarnation())?;
    Ok(Some(Orphan { owned, entries }))
}

/// Whether a lookup and a scan of a metadata entry agree with each other and with the owner record's version.
fn reads_agree(looked_up: Option<FoundVersion>, scanned: Option<Version>, owner_version: Version) -> bool {
    let value = looked_up.filter(|found| found.kind == FoundKind::Value).map(|found| found.version);
    value == scanned && value.is_none_or(|version| version >= owner_version)
}

/// Whether it is an orphan still. Asked under the latch: reads memory only. `is_final`: whether the entry of a version can't be taken back.
pub(super) fn is_still(
    tree: &Tree,
    orphan: &Orphan,
    now_ms: u64,
    is_final: &dyn Fn(u64) -> bool,
) -> Result<bool> {
    let view = View::newest();
    let look = Look {
        version: &|key| match tree.version_of_cached(key, &view)? {
            Cached::Ready(found) => Ok(Some(found).filter(|f| f.is_none_or(|f| is_final(f.version)))),
            Cached::WouldRead => Ok(None),
        },
        value: &|key| match tree.get_cached(key, &view)? {
            Cached::Ready(found) => Ok(Some(found)),
            Cached::WouldRead => Ok(None),
        },
    };
    let Some(Some(record)) = (look.value)(&orphan.owned.record)? else { return Ok(false) };
    // `RENAME` gives it to another key.
    let is_same = record.is_value() && record.value == orphan.owned.owner && is_final(record.version);
    Ok(is_same && orphan.owned.fate(now_ms, &look)? == Some(Fate::IsOrphan))
}

/// About how many elements an incarnation has.
fn elements(tree: &Tree, incarnation: &[u8]) -> Result<u64> {
    let first = key(KeyKind::Element, incarnation);
    let end = end_of_prefix(&first).unwrap_or_default();
    let limit = ScanLimit { entries: COUNTED_MAX, ..ScanLimit::NONE };
    let mut scan = tree.scan(&first[..]..&end[..], &View::newest(), Direction::Forward, limit)?.keys_only();
    let mut count = 0;
    loop {
        match scan.step()? {
            Scanned::Entry(..) => count += 1,
            Scanned::LimitReached => return Ok(UNCOUNTED),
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
