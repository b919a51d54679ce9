//! Decides whether a replica with a full disk stores the items of its leader.

use crate::replica::ShardReplica;
use kvorum_catalog::full_disk::{FullDisk, SpaceUse};

impl ShardReplica {
    /// Returns whether the group needs members with full disks for a majority. Its leader then accepts only the writes
    /// that a full disk accepts, and its followers store those as long as they have any space.
    pub fn is_group_full(&self) -> bool {
        self.is_group_full
    }

    /// Sets [`ShardReplica::is_group_full`].
    pub fn set_group_full(&mut self, is_full: bool) {
        self.is_group_full = is_full;
    }

    /// Returns whether the store accepts an item from the leader now.
    ///
    /// Disks tend to fill up at about the same time, and a replica that falls behind then would miss the deletes that
    /// free its space. So any item may use half of the reserve. The other half is kept for when the group is full.
    pub(super) fn accepts_items(&self) -> bool {
        let space_use = if self.is_group_full { SpaceUse::Removes } else { SpaceUse::Moves };
        match FullDisk::admission(&self.store) {
            Ok(full) => full.is_none_or(|full| full.check(space_use).is_ok()),
            Err(_) => false,
        }
    }
}
