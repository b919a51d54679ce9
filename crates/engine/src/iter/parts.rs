//! The inputs of a scan, and the count of the dead entries that it passes over.

use super::visible::{Bounds, Cleared, Visibility};
use super::{Cursor, Merge};
use crate::sst::{Access, Reading};
use crate::tree::{Sources, Wanted};
use crate::view::{FoundKind, FoundVersion};
use std::ops::Bound;
use std::sync::Arc;

/// The number of entries that a scan may examine for each live key without any counting as wasted work.
const ENTRIES_FOR_KEY: i64 = 2;
/// A scan that has skipped fewer entries does not report them, because that would take longer than the skipping.
const SKIPPED_MIN: i64 = 16;

/// The inputs of a scan.
pub(crate) struct ScanParts {
    pub(crate) merge: Merge,
    pub(crate) view: Visibility,
    pub(crate) cleared: Option<Cleared>,
    pub(crate) backward: bool,
    /// Whether the scan may wait for the disk.
    pub(crate) access: Access,
    /// Keeps the files from being removed.
    pub(crate) pin: Arc<Sources>,
    /// The keys of the scan. They are needed, with `wanted` and `reading`, to create new cursors.
    pub(crate) bounds: Bounds,
    pub(crate) wanted: Wanted,
    pub(crate) reading: Reading,
    pub(crate) waste: Waste,
}

impl Drop for ScanParts {
    /// Reports the dead entries that the scan has passed over to the sources in its range, so that a flush or
    /// compaction can remove them. Does nothing if there were only a few, or if the scan is not meant to report them.
    fn drop(&mut self) {
        if !self.waste.is_reported || self.waste.entries < SKIPPED_MIN {
            return;
        }

        // A scan that stopped early reports only the keys up to its position.
        if self.merge.head().is_some() {
            let end = if self.backward { &mut self.bounds.low } else { &mut self.bounds.high };
            *end = Bound::Included(self.merge.key_bytes());
        }
        self.pin.record_skipped(&self.bounds, self.waste.entries.unsigned_abs(), self.waste.expired_by);
    }
}

/// The wasted work of a scan.
pub(crate) struct Waste {
    /// The number of examined entries, minus an allowance for each live key.
    entries: i64,
    is_reported: bool,
    /// Entries that expired by this time are dead, although the scan returns them.
    expired_by: u64,
}

impl Waste {
    pub(crate) fn new(is_reported: bool, expired_by: u64) -> Waste {
        Waste { entries: 0, is_reported, expired_by }
    }

    /// Counts an entry that the scan has examined.
    #[inline]
    pub(super) fn count_examined(&mut self) {
        self.entries += 1;
    }

    /// Takes back some of the count for an entry that the scan returns, unless that is dead too.
    #[inline]
    pub(super) fn count_returned(&mut self, found: FoundVersion) {
        let is_unexpired = found.expires_at.is_none_or(|expiry| expiry > self.expired_by);
        if found.kind == FoundKind::Value && is_unexpired {
            self.entries -= ENTRIES_FOR_KEY;
        }
    }
}
