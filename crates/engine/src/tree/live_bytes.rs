//! Measures the data of a tree without the garbage that compaction has yet to remove.

use super::Tree;
use crate::error::Result;
use crate::iter::{CountBudget, ScanLimit};
use crate::view::{Direction, View};

impl Tree {
    /// Returns the uncompressed size in bytes of the newest version of every key. Deleted keys and entries
    /// that expired at or before the expiry floor are left out.
    ///
    /// The keys and entries that are examined are subtracted from `budget`, and the result is `None` if that
    /// does not suffice. May wait for the disk, but reads no blob files.
    ///
    /// # Errors
    /// `Io` and `Damaged` from reading files.
    pub fn live_bytes(&self, budget: &mut CountBudget) -> Result<Option<u64>> {
        self.live_bytes_after(0, budget)
    }

    /// Like [`Tree::live_bytes`], but also leaves out the entries that expired at or before `time`, if that is later
    /// than the expiry floor.
    ///
    /// # Errors
    /// `Io` and `Damaged` from reading files.
    pub fn live_bytes_after(&self, time: u64, budget: &mut CountBudget) -> Result<Option<u64>> {
        let scan = self.scan(.., &View::newest(), Direction::Forward, ScanLimit::NONE)?;
        scan.sum_bytes(self.state.expired_by().max(time), budget)
    }
}
