//! Finds the keys that differ between two snapshots, without reading the tables that both have in common.

use super::{Tree, Wanted};
use crate::error::Result;
use crate::iter::{Bounds, Cursor as _, Merge, Visibility};
use crate::snapshot::Snapshot;
use crate::sst::Reading;
use crate::types::{Space, TreeId, Version};
use crate::view::View;
use bytes::Bytes;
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

impl Tree {
    /// Makes `snapshot` a baseline. Call this before reading the state that is to be compared later.
    pub fn baseline(&self, snapshot: &Snapshot) -> Baseline {
        let unlogged_changes = self.state.unlogged_changes.load(Acquire);
        Baseline { tree: self.id(), snapshot: snapshot.clone(), unlogged_changes }
    }

    /// Returns, in order, the keys with this prefix whose newest entry may differ between `baseline` and `snapshot`,
    /// which may be the earlier of the two. Entries that the expiry floor has removed do not count as changed.
    ///
    /// Returns `None` if there are more than `keys_max` such keys, or if any key may differ because the tree was
    /// cleared, has ingested files, or had its expiry floor lowered.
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
        let (one, other) = (baseline.snapshot.sequence(), snapshot.sequence());
        let (earlier, later) = (one.min(other), one.max(other));
        let (sources, _) = self.pin(&View::newest().of(snapshot));
        let clear_at = |upto| {
            let view: Visibility = Visibility { at: Version::MAX, upto, hidden: Vec::new() };
            sources.clears.as_ref().and_then(|clears| clears.seen(&view))
        };
        if baseline.tree != self.id()
            || baseline.unlogged_changes != self.state.unlogged_changes.load(Acquire)
            || clear_at(earlier) != clear_at(later)
        {
            return Ok(None);
        }
        let (bounds, wanted) = (Bounds::prefix(prefix), Wanted::SequencesAbove(earlier));
        let cursors = sources.cursors_of(Space::Data, &bounds, false, wanted, Reading::Cache)?;
        let (mut merge, mut keys) = (Merge::new(cursors, Space::Data, false), Vec::<Bytes>::new());
        while let Some(head) = merge.head() {
            let is_between = earlier < head.sequence && head.sequence <= later;
            if is_between && keys.last().is_none_or(|last| last != merge.key()) {
                if keys.len() >= keys_max {
                    return Ok(None);
                }
                // Copy the key so that it does not pin the block it was read from.
                keys.push(Bytes::copy_from_slice(merge.key()));
            }
            merge.advance()?;
        }
        Ok(Some(keys))
    }
}
