//! Finds the keys that differ between two snapshots, without reading the entries that both have in common.

use super::{Tree, Wanted};
use crate::error::Result;
use crate::iter::{Bounds, Cursor as _, Merge, Visibility};
use crate::objects::first_bytes_of;
use crate::snapshot::Snapshot;
use crate::sst::Reading;
use crate::types::{Sequence, Space, TreeId, Version};
use crate::view::View;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering::Acquire;

/// A snapshot of a tree with which other snapshots can be compared. See [`Tree::changed_keys`].
#[derive(Debug, Clone)]
pub struct Baseline {
    tree: TreeId,
    snapshot: Snapshot,
    unlogged_changes: u64,
}

impl Baseline {
    /// Returns the snapshot.
    pub fn snapshot(&self) -> &Snapshot {
        &self.snapshot
    }
}

/// Identifies the content of a tree. Unlike a [`Baseline`], it keeps no garbage from being freed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChangeMark {
    last_write: Sequence,
    unlogged_changes: u64,
}

impl Tree {
    /// Returns a mark of what `snapshot` sees in this tree, or `None` if the tree may have changed since. Snapshots with
    /// equal marks see the same entries, apart from those that compaction may drop. Does not block.
    pub fn change_mark(&self, snapshot: &Snapshot) -> Option<ChangeMark> {
        let unlogged_changes = self.state.unlogged_changes.load(Acquire);
        let last_write = self.last_write();
        (last_write <= snapshot.sequence()).then_some(ChangeMark { last_write, unlogged_changes })
    }

    pub(super) fn last_write(&self) -> Sequence {
        // A flush raises `flushed` before it removes its memtables, so they are read first.
        let in_memory =
            self.state.sources.load().memtables().map(|memtable| memtable.summary().last_sequence).max();
        in_memory.unwrap_or(0).max(self.state.flushed.load(Acquire))
    }

    /// Makes `snapshot` a baseline. Call this before reading the state that is to be compared later.
    pub fn baseline(&self, snapshot: &Snapshot) -> Baseline {
        let unlogged_changes = self.state.unlogged_changes.load(Acquire);
        Baseline { tree: self.id(), snapshot: snapshot.clone(), unlogged_changes }
    }

    /// Returns, in order, the keys with this prefix whose newest entry may differ between `baseline` and `snapshot`,
    /// which may be the earlier of the two. Entries that the expiry floor has removed do not count as changed.
    ///
    /// Returns `None` if there are more than `keys_max` such keys, or if any key may differ because the tree was
    /// cleared, has ingested files, or had its expiry floor lowered. A handle [that does not wait](Tree::without_waiting)
    /// also returns `None` if some of the changes are in tables, or if they have more entries than it may examine.
    ///
    /// # Errors
    /// `Io` and `Damaged` from reading files.
    pub fn changed_keys(
        &self,
        prefix: &[u8],
        baseline: &Baseline,
        snapshot: &Snapshot,
        keys_max: usize,
    ) -> Result<Option<Vec<Bytes>>> {
        let earlier = baseline.snapshot.sequence().min(snapshot.sequence());
        let later = baseline.snapshot.sequence().max(snapshot.sequence());

        // Snapshots with the same sequence have no writes between them, so they need no sources.
        let mut sources = None;
        if earlier < later {
            let keys = first_bytes_of(&Bounds::prefix(prefix));
            let Some((pinned, _)) = self.pin_keys(&keys, &View::newest().of(snapshot), self.access()) else {
                return Ok(None);
            };
            sources = Some(pinned);
        }

        self.state.check_readable(Version::MAX)?;
        // `unlogged_changes` counts ingestions and lowerings of the expiry floor, which no sequence reveals.
        if baseline.tree != self.id()
            || baseline.unlogged_changes != self.state.unlogged_changes.load(Acquire)
        {
            return Ok(None);
        }

        let Some(sources) = sources else { return Ok(Some(Vec::new())) };
        let clear_at = |upto| {
            let view: Visibility = Visibility { at: Version::MAX, upto, hidden: Vec::new() };
            sources.clears.as_ref().and_then(|clears| clears.seen(&view))
        };
        if clear_at(earlier) != clear_at(later) {
            return Ok(None);
        }

        // A flush raises `flushed` before it removes its memtables, so the pinned ones have all later entries.
        let needs_tables = self.state.flushed.load(Acquire) > earlier;
        if needs_tables && !self.may_wait() {
            return Ok(None);
        }

        let mut keys = BTreeSet::<Bytes>::new();
        let mut entries_left = self.entries_max.map_or(u64::MAX, u64::from);
        let mut add = |key: &[u8]| {
            if key.starts_with(prefix) && !keys.contains(key) {
                // Copy the key so that it does not pin the block or memtable that it was read from.
                keys.insert(Bytes::copy_from_slice(key));
            }
            entries_left = entries_left.saturating_sub(1);
            if keys.len() > keys_max || entries_left == 0 {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        };

        for memtable in sources.memtables() {
            if memtable.keys_between(earlier, later, &mut add).is_break() {
                return Ok(None);
            }
        }

        if needs_tables {
            let wanted = Wanted::FlushedAbove(earlier);
            let backward = false;
            let cursors =
                sources.cursors_of(Space::Data, &Bounds::prefix(prefix), backward, wanted, Reading::Cache)?;
            let mut merge = Merge::new(cursors, Space::Data, backward);
            while let Some(head) = merge.head() {
                if earlier < head.sequence && head.sequence <= later && add(merge.key()).is_break() {
                    return Ok(None);
                }
                merge.advance()?;
            }
        }
        Ok(Some(Vec::from_iter(keys)))
    }
}
