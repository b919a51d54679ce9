//! The changes between two versions of a tree, which bring a replica from the first version to the second.

use super::{Sources, Tree, Wanted};
use crate::error::{Error, Result};
use crate::iter::{Bounds, Cleared, Cursor, Merge, Visibility};
use crate::objects::ALL_KEYS;
use crate::sst::Access;
use crate::sst::{Head, Reading};
use crate::types::{Kind, Sequence, Space, Version};
use crate::version::FloorKind;
use crate::view::{FoundKind, View};
use bytes::Bytes;
use std::sync::Arc;

/// One change of a [`Delta`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeltaEntry {
    /// The key.
    pub key: Bytes,
    /// The version.
    pub version: Version,
    /// Value or tombstone.
    pub kind: FoundKind,
    /// The value; empty for a tombstone.
    pub value: Bytes,
    /// The expiry time.
    pub expires_at: Option<u64>,
    /// A byte that the caller stored with the entry, and that the store does not interpret.
    pub tag: u8,
}

/// An iterator over the changes of a tree between two versions, in key order and then by descending version.
/// Like a range, it reads a fixed state.
///
/// Apply [`Delta::clears`] with [`Batch::clear_below`](crate::Batch::clear_below). The entries can be applied
/// in any order, because the highest version wins.
pub struct Delta {
    merge: Merge,
    view: Visibility,
    since: Version,
    cleared: Option<Cleared>,
    clears: Vec<Version>,
    /// The last key and version that were processed.
    decided: Option<(Bytes, Version)>,
    failed: bool,
    /// Keeps the files from being removed.
    pin: Arc<Sources>,
}

impl Tree {
    /// Returns the values, tombstones and clears in the view with a version above `since` and at or below
    /// `view.at`, except retracted ones. Tables without a version above `since` are not read.
    ///
    /// # Errors
    /// `HistoryGone` if a tombstone above `since` was already dropped, because the replica would keep deleted
    /// data. `Io` and `Damaged` from reading files; the iterator can also return these, and then ends.
    pub fn delta(&self, since: Version, view: &View<'_>) -> Result<Delta> {
        let (pin, upto) = self.pin_keys(&ALL_KEYS, view, Access::Wait).ok_or(Error::WouldRead)?;
        self.state.check_readable(view.at)?;

        let gc_floor = self.state.floor(FloorKind::Gc);
        if since < gc_floor {
            return Err(Error::HistoryGone { asked: since, floor: gc_floor });
        }

        let view = Visibility { at: view.at, upto, hidden: view.hidden.to_vec() };
        // A clear is a tombstone for the whole tree. The entries that the highest one deletes are left out.
        let cleared = pin.clears.as_ref().and_then(|clears| clears.seen(&view));

        // The receiver gets all clears above `since` that are in the view and have not been retracted.
        let marks = pin.clears.iter().flat_map(|clears| clears.marks.iter());
        let standing = marks.filter(|mark| mark.cleared.version > since && mark.stands(&view));
        let mut clears: Vec<Version> = standing.map(|mark| mark.cleared.version).collect();
        clears.dedup();

        let wanted = Wanted::VersionsAbove(since);
        let backward = false;
        let cursors = pin.cursors_of(Space::Data, &Bounds::all(), backward, wanted, Reading::Cache)?;
        let merge = Merge::new(cursors, Space::Data, backward);
        Ok(Delta { merge, view, since, cleared, clears, decided: None, failed: false, pin })
    }
}

impl Delta {
    /// Also returns the entries that a clear has deleted, as far as the tree still has them. The receiver can then
    /// read the same history below the clear.
    #[must_use]
    pub fn with_cleared(self) -> Delta {
        Delta { cleared: None, ..self }
    }

    /// Returns the versions of the clears (tombstones for the whole tree) in the delta, in ascending order.
    pub fn clears(&self) -> &[Version] {
        &self.clears
    }

    /// Returns the highest sequence that the delta includes.
    pub fn sequence(&self) -> Sequence {
        self.view.upto
    }

    /// Returns the next value or tombstone in the view with a version above `since`, or `None` at the end. Skips
    /// those that were retracted or that the clear in `cleared` deletes.
    fn advance(&mut self) -> Result<Option<DeltaEntry>> {
        while let Some(head) = self.merge.head().copied() {
            let is_visible = head.version > self.since && self.view.admits(head.version, head.sequence);
            let is_undecided = self
                .decided
                .as_ref()
                .is_none_or(|(key, version)| *version != head.version || key[..] != *self.merge.key());

            let mut entry = None;
            if is_visible && is_undecided {
                let key = self.merge.key_bytes();
                self.decided = Some((key.clone(), head.version));
                // For each key and version the newest operation wins. If it is a retract marker, there is no
                // entry.
                if head.kind != Kind::Retract && !self.cleared.is_some_and(|cleared| cleared.deletes(&head)) {
                    let Head { version, expires_at, tag, kind, .. } = head;
                    let value = self.value(&key, &head)?;
                    entry =
                        Some(DeltaEntry { key, version, kind: FoundKind::of(kind), value, expires_at, tag });
                }
            }

            self.merge.advance()?;
            if entry.is_some() {
                return Ok(entry);
            }
        }
        Ok(None)
    }

    fn value(&self, key: &[u8], head: &Head) -> Result<Bytes> {
        let payload = self.merge.payload()?;
        match head.kind {
            Kind::BlobPointer => self.pin.blobs.read_waiting(&payload, key, head.version),
            _ => Ok(payload),
        }
    }
}

impl Iterator for Delta {
    type Item = Result<DeltaEntry>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }

        let entry = self.advance();
        self.failed = entry.is_err();
        entry.transpose()
    }
}

impl std::fmt::Debug for Delta {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let tables = self.pin.levels.tables().count();
        f.debug_struct("Delta")
            .field("since", &self.since)
            .field("view", &self.view)
            .field("tables", &tables)
            .finish_non_exhaustive()
    }
}
