//! Limits the values that are being copied between databases. The node holds each value in memory several
//! times while it copies it, and that memory is not charged to a connection.

use super::Memory;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The size of a value that one permit stands for. Sizes are rounded down, so smaller values never wait.
const UNIT_BYTES: u64 = 64 << 10;

/// The number of permits. A value that would need more takes all of them, and is therefore copied alone.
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
