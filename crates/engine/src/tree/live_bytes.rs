//! Measures the data of a tree without the garbage that compaction has yet to remove.

use super::Tree;
use crate::error::Result;
use crate::iter::{CountBudget, ScanLimit};
use crate::sst::Properties;
use crate::view::{Direction, View};
use std::ops::RangeInclusive;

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

    /// Estimates how many bytes of the tree's tables and blob files belong to entries that expired at or before `time`.
    /// Reads no files. The ends of the range differ by up to a sixteenth of the uncompressed size of the entries that
    /// have an expiry time. Both can be too low if the other entries are compressed.
    pub fn expired_bytes(&self, time: u64) -> RangeInclusive<u64> {
        let sources = self.state.sources.load();

        let mut lowest = 0;
        let mut highest = 0;
        for table in sources.tables() {
            let properties = &table.meta.properties;
            let share = expired_thousandths(properties, time);
            lowest += bytes_of_share(properties, table.meta.file_bytes, *share.start());
            highest += bytes_of_share(properties, table.meta.file_bytes, *share.end());
        }
        lowest..=highest
    }
}

/// Estimates the share of a table's uncompressed bytes that have expired by `time`, as a lower and an upper bound in
/// thousandths.
fn expired_thousandths(properties: &Properties, time: u64) -> RangeInclusive<u64> {
    match (properties.expiry, &properties.expiry_spread) {
        (Some((earliest, _)), Some(spread)) if earliest <= time => {
            spread.expired_by(time)..=spread.expired_at_most(time)
        }
        // A table of release 0.4.0 or earlier records only its earliest and latest expiry.
        (Some((_, latest)), None) if latest <= time => {
            let share = 1000 * properties.expiring / properties.entries.max(1);
            share..=share
        }
        _ => 0..=0,
    }
}

/// Estimates the size on disk of a share of a table and its values in blob files, given in thousandths of the
/// uncompressed size. That share may compress better than the rest. To avoid an overestimate, the rest is assumed not
/// to compress at all, and is subtracted from the total.
fn bytes_of_share(properties: &Properties, file_bytes: u64, thousandths: u64) -> u64 {
    if thousandths == 0 {
        return 0;
    }

    let blob_bytes: u64 = properties.blobs.iter().map(|blob| blob.bytes).sum();
    let other_bytes = (properties.raw_bytes + blob_bytes) * (1000 - thousandths) / 1000;
    (file_bytes + blob_bytes).saturating_sub(other_bytes)
}
