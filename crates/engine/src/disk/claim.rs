//! The space for files that the store's owner is about to write, such as a copy of another store's data.

use super::Disk;
use crate::error::Result;
use parking_lot::Mutex;
use std::sync::Arc;

/// The bytes that all claims have yet to write.
pub(super) type Claimed = Arc<Mutex<u64>>;

/// A reservation of free disk space, which later claims cannot use. Dropping it releases what has not been written.
#[derive(Debug)]
pub struct SpaceClaim {
    claimed: Claimed,
    bytes: u64,
}

impl Disk {
    /// Reserves `bytes` of free disk space against other claims, until they are written or the claim is dropped.
    /// Fails with `DiskFull` unless all claims together leave half of the reserve free, or half of the free space if
    /// that is less.
    pub(crate) fn claim(&self, bytes: u64) -> Result<SpaceClaim> {
        let mut claimed = self.claimed.lock();
        let free = self.measure();
        let left_free = free.min(self.reserve) / 2;
        let needed = bytes.saturating_add(left_free).saturating_add(*claimed);
        if needed > free {
            return Err(self.disk_full_error(needed));
        }

        *claimed += bytes;
        Ok(SpaceClaim { claimed: Arc::clone(&self.claimed), bytes })
    }
}

impl SpaceClaim {
    /// Reports that this many of the bytes have been written, and so are no longer part of the free space.
    pub fn written(&mut self, bytes: u64) {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        *self.claimed.lock() -= bytes;
    }
}

impl Drop for SpaceClaim {
    fn drop(&mut self) {
        self.written(self.bytes);
    }
}
