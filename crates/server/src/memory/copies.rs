//! Limits the values that are being copied between databases. The node holds several copies of each, which belong to no
//! connection.

use super::Memory;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Values are counted in whole units of this size, so smaller ones never wait.
const UNIT_BYTES: u64 = 64 << 10;

/// The units that may be copied at a time. A larger value is copied alone.
const UNITS_MAX: u16 = 64;

/// Returns the permits for [`Memory::turn_to_copy`].
pub(super) fn permits() -> Semaphore {
    Semaphore::new(UNITS_MAX.into())
}

impl Memory {
    /// Waits until a value of `bytes` may be copied. The turn lasts until the result is dropped.
    pub(crate) async fn turn_to_copy(&self, bytes: u64) -> Option<SemaphorePermit<'_>> {
        let units = u16::try_from(bytes / UNIT_BYTES).unwrap_or(UNITS_MAX).min(UNITS_MAX);
        self.copies.acquire_many(units.into()).await.ok()
    }
}
