//! Tracks the progress of a compaction, and limits it to the configured background I/O rate. It sleeps between steps, on
//! its own thread. That can only delay other compactions, so it does not sleep while a caller is waiting for one.

use super::backlog::Relief;
use crate::disk::EASE_MAX;
use crate::error::{Error, Result};
use crate::store::Shared;
use crate::tree::TreeState;
use crate::version::TableFile;
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;
use std::time::Duration;

/// The shortest time that a rate-limited compaction sleeps. A shorter delay is carried over to the next
/// check.
const WAIT_MIN: Duration = Duration::from_millis(2);
/// The interval at which a waiting compaction checks whether it still has to wait.
const WAIT_MAX: Duration = Duration::from_millis(50);

/// The number of steps in which a compaction reports its progress to the backlog.
const RELIEF_STEPS: u64 = 256;

/// A callback that receives the number of entries read since its last call and the total bytes written.
pub(super) type Progress<'a> = &'a mut dyn FnMut(u64, u64) -> Result<()>;

/// Charges a running compaction for the bytes that it has read, estimated as a fraction of its inputs, and
/// written. It also takes the same fraction of its relief off the backlog.
pub(super) struct Throttle<'a> {
    shared: &'a Shared,
    tree: &'a TreeState,
    relief: Relief,
    input_bytes: u64,
    input_entries: u64,
    entries: u64,
    charged_bytes: u64,
    /// The number of the [`RELIEF_STEPS`] that have been reported.
    steps: u64,
}

impl<'a> Throttle<'a> {
    pub(super) fn new(
        shared: &'a Shared,
        tree: &'a TreeState,
        inputs: &[Arc<TableFile>],
        relief: Relief,
    ) -> Throttle<'a> {
        let input_bytes = inputs.iter().map(|file| file.meta.file_bytes).sum();
        let input_entries = inputs.iter().map(|file| file.meta.properties.entries).sum();
        Throttle { shared, tree, relief, input_bytes, input_entries, entries: 0, charged_bytes: 0, steps: 0 }
    }

    /// Returns the part of `whole` that corresponds to the entries that have been read.
    fn part_of(&self, whole: u64) -> u64 {
        let part = u128::from(whole) * u128::from(self.entries.min(self.input_entries));
        u64::try_from(part / u128::from(self.input_entries.max(1))).unwrap_or(u64::MAX)
    }

    /// Records that the compaction has read `entries` more entries, and has written `written_bytes` in total. Reduces
    /// the backlog by the part that is done, and charges the I/O to the rate limit. With background threads, sleeps
    /// until that limit allows more.
    pub(super) fn progress(&mut self, entries: u64, written_bytes: u64) -> Result<()> {
        self.entries += entries;
        let steps = self.part_of(RELIEF_STEPS);
        if steps > self.steps {
            self.steps = steps;
            let done =
                Relief { bytes: self.part_of(self.relief.bytes), depth: self.part_of(self.relief.depth) };
            self.shared.note_relief(self.tree, done);
        }

        let read_bytes = self.part_of(self.input_bytes);
        let done = read_bytes + written_bytes;
        let uncharged_bytes = done.saturating_sub(self.charged_bytes);
        self.shared.rate_limiter.charge(uncharged_bytes, self.shared.parts.clock.monotonic());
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

    /// Returns how long a compaction must wait for the rate limit. The debt is forgiven, and the result zero, if a
    /// caller is waiting for compaction, or if memory, disk space or the backlog make it urgent.
    fn owed(&self) -> Duration {
        let now = self.parts.clock.monotonic();
        if self.rate_limiter.owed(now) < WAIT_MIN {
            return Duration::ZERO;
        }

        let is_urgent = self.stall.is_short_of_memory()
            || self.compactions.backlog.is_urgent()
            || self.disk.ease(self.stall.used()) < EASE_MAX;
        if is_urgent || self.compactions.hurry.0.load(Acquire) > 0 {
            self.rate_limiter.forgive(now);
        }
        self.rate_limiter.owed(now)
    }

    /// Sleeps until the limit on background I/O lets a compaction continue. Fails with `Closed` if the store closes
    /// meanwhile.
    fn wait_for_rate(&self) -> Result<()> {
        loop {
            let owed = self.owed();
            if owed.is_zero() {
                return Ok(());
            }

            let begun = self.parts.clock.monotonic();
            let is_open = self.signals.pause(owed.min(WAIT_MAX));
            self.rate_limiter.waited(self.parts.clock.monotonic().saturating_sub(begun));
            if !is_open {
                return Err(Error::Closed);
            }
        }
    }
}
