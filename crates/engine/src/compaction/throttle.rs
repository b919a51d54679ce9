//! Limits compactions to the configured background I/O rate. They sleep between steps, on the compaction
//! thread. That can only delay other compactions, so they do not sleep while a caller is waiting for one.

use crate::disk::EASE_MAX;
use crate::error::{Error, Result};
use crate::store::Shared;
use crate::version::TableFile;
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;
use std::time::Duration;

/// The shortest time that a rate-limited compaction sleeps. A shorter delay is carried over to the next
/// check.
const WAIT_MIN: Duration = Duration::from_millis(2);
/// The interval at which a waiting compaction checks whether it still has to wait.
const WAIT_MAX: Duration = Duration::from_millis(50);

/// A callback that receives the number of entries read since its last call and the total bytes written.
pub(super) type Progress<'a> = &'a mut dyn FnMut(u64, u64) -> Result<()>;

/// Charges a running compaction for the bytes that it has read, estimated as a fraction of its inputs, and
/// written.
pub(super) struct Throttle<'a> {
    shared: &'a Shared,
    input_bytes: u64,
    input_entries: u64,
    entries: u64,
    charged_bytes: u64,
}

impl<'a> Throttle<'a> {
    pub(super) fn new(shared: &'a Shared, inputs: &[Arc<TableFile>]) -> Throttle<'a> {
        let input_bytes = inputs.iter().map(|file| file.meta.file_bytes).sum();
        let input_entries = inputs.iter().map(|file| file.meta.properties.entries).sum();
        Throttle { shared, input_bytes, input_entries, entries: 0, charged_bytes: 0 }
    }

    pub(super) fn progress(&mut self, entries: u64, written_bytes: u64) -> Result<()> {
        self.entries += entries;
        let part = u128::from(self.input_bytes) * u128::from(self.entries.min(self.input_entries));
        let read_bytes = u64::try_from(part / u128::from(self.input_entries.max(1))).unwrap_or(u64::MAX);
        let done = read_bytes + written_bytes;
        self.shared
            .rate_limiter
            .charge(done.saturating_sub(self.charged_bytes), self.shared.parts.clock.monotonic());
        self.charged_bytes = self.charged_bytes.max(done);
        if self.shared.settings.background_threads { self.shared.wait_for_rate() } else { Ok(()) }
    }
}

impl Shared {
    /// Returns whether the rate limit allows a compaction to start. With background threads, waits until it
    /// does.
    pub(super) fn may_compact_now(&self) -> Result<bool> {
        if self.settings.background_threads {
            self.wait_for_rate()?;
        }
        Ok(self.owed().is_zero())
    }

    /// Returns the time to wait, which is zero if a caller is waiting for compaction or soon would be.
    fn owed(&self) -> Duration {
        let now = self.parts.clock.monotonic();
        let is_urgent = self.stall.is_backlog_urgent() || self.disk.ease(self.stall.used()) < EASE_MAX;
        if is_urgent || self.compactions.hurry.0.load(Acquire) > 0 {
            self.rate_limiter.forgive(now);
        }
        let owed = self.rate_limiter.owed(now);
        if owed < WAIT_MIN { Duration::ZERO } else { owed }
    }

    fn wait_for_rate(&self) -> Result<()> {
        loop {
            let owed = self.owed();
            if owed.is_zero() {
                return Ok(());
            }
            let begun = self.parts.clock.monotonic();
            let goes_on = self.signals.pause(owed.min(WAIT_MAX));
            self.rate_limiter.waited(self.parts.clock.monotonic().saturating_sub(begun));
            if !goes_on {
                return Err(Error::Closed);
            }
        }
    }
}
