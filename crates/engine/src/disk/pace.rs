//! Paces writes when the disk is nearly full.
//!
//! Overwritten data becomes free space only after some seconds: the floors must pass it, and a flush and a compaction
//! must run. At full speed, a writer would fill the disk within that time although its data does not grow. So the
//! spare space must last for some seconds, and the rate settles at what compaction frees.

use crate::error::{Error, Result};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The seconds for which the remaining space must last at the permitted rate.
const LASTS_SECONDS: u64 = 4;
/// Writes are not paced while this multiple of the reserve is spare.
const UNPACED_RESERVES: u64 = 64;
/// The lowest rates, as parts of the reserve in each second. That of writes lets a disk become full, so that the
/// writer gets a clear error. That of deletions is lower, because compaction needs the space that they take.
const WRITES_PART: u64 = 32;
const DELETIONS_PART: u64 = 256;
const BYTES_PER_SECOND_MIN: u64 = 64 << 10;
/// Writes may be ahead of their rate by this time, so that a burst is not delayed.
const BURST: Duration = Duration::from_millis(500);
/// The longest delay that one large write causes.
const DELAY_MAX: Duration = Duration::from_secs(1);
const RETRY_MIN: Duration = Duration::from_millis(1);
const RETRY_MAX: Duration = Duration::from_millis(50);

/// Returns the bytes per second that may be written, or `None` if there is plenty of space.
pub(super) fn rate_of_writes(spare_bytes: u64, reserve_bytes: u64) -> Option<u64> {
    let is_paced = spare_bytes / UNPACED_RESERVES < reserve_bytes;
    is_paced.then(|| rate(spare_bytes, reserve_bytes / WRITES_PART))
}

/// Returns the bytes per second that may be written to a full disk, of which `usable_bytes` may be used.
pub(super) fn rate_of_deletions(usable_bytes: u64, reserve_bytes: u64) -> u64 {
    rate(usable_bytes, reserve_bytes / DELETIONS_PART)
}

fn rate(usable_bytes: u64, lowest: u64) -> u64 {
    (usable_bytes / LASTS_SECONDS).max(lowest).max(BYTES_PER_SECOND_MIN)
}

#[derive(Default)]
pub(super) struct Pace {
    /// The time by which the writes so far would have been made at their rates, in nanoseconds of the store's clock.
    due_nanos: AtomicU64,
}

impl Pace {
    /// Counts a write. The caller holds the writer lock.
    pub(super) fn charge(&self, bytes: u64, bytes_per_second: u64, now: Duration) {
        let takes = Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64);
        let due = (self.due().max(now) + takes).min(now + BURST + DELAY_MAX);
        self.due_nanos.store(u64::try_from(due.as_nanos()).unwrap_or(u64::MAX), Relaxed);
    }

    pub(super) fn check(&self, now: Duration) -> Result<()> {
        let delay = self.due().saturating_sub(now + BURST);
        if delay.is_zero() {
            Ok(())
        } else {
            Err(Error::Busy { retry_after: delay.clamp(RETRY_MIN, RETRY_MAX) })
        }
    }

    fn due(&self) -> Duration {
        Duration::from_nanos(self.due_nanos.load(Relaxed))
    }
}
