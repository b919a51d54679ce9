//! Decides whether a write is accepted now, by the memory, the disk and the log.

use super::{Shared, Store};
use crate::background::check_disk_space;
use crate::error::{Error, Result};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Duration;

/// The size that is assumed for a write whose size is unknown.
const ANY_BYTES: u64 = u64::MAX;

/// Whether a batch may still be rejected as `Busy`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Admission {
    /// The store has yet to decide, and may reject the batch.
    Pending,
    /// The batch is already admitted, so it is never rejected as `Busy`.
    Granted,
    /// The batch is already admitted, and may also use the reserved space of a full disk.
    Reserved,
}

/// A future that waits for space in the write buffers. See [`Store::room`].
#[must_use = "futures do nothing unless they are awaited"]
pub struct Room {
    shared: Arc<Shared>,
    /// The number of times that write buffer memory had been freed or compaction had caught up
    /// (`Stall::easings`) when this future was created.
    easings_at_creation: u64,
}

impl Future for Room {
    type Output = ();

    /// Resolves if a write would not get `Busy` now, or if memory has been freed or compaction has caught up since the
    /// future was created.
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let shared = &*self.shared;
        // A full disk accepts only writes that remove data, so those are the ones that can be waiting.
        let frees = shared.disk.is_full();
        let is_busy = matches!(shared.admission(ANY_BYTES, frees), Err(Error::Busy { .. }));
        if !is_busy {
            return Poll::Ready(());
        }

        // The registration fails if the awaited event has already happened.
        if shared.stall.register_capacity_waker(self.easings_at_creation, context.waker()) {
            Poll::Pending
        } else {
            Poll::Ready(())
        }
    }
}

impl std::fmt::Debug for Room {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Room").finish_non_exhaustive()
    }
}

impl Store {
    /// Checks whether the store would accept a write now. This is for callers that must know before they
    /// commit to a write, and then use [`Store::write_admitted`]. It reserves nothing, so several writers may
    /// pass the check at the same time.
    ///
    /// It is slightly stricter than [`Store::write`]: it fails when half of the log buffer is waiting to be
    /// written, so that admitted batches fit into the other half. The buffer is written by a caller that
    /// waits for a commit, or by [`Store::lead`].
    ///
    /// # Errors
    /// The errors of [`Store::write`] that depend on the store's state: `Busy` with the retry delay,
    /// `DiskFull`, `Poisoned`, `Closed`.
    pub fn admission(&self) -> Result<()> {
        self.shared.admission(ANY_BYTES, false)
    }

    /// Like [`Store::admission`], for a write of about this size. Small writes are still accepted while large ones must
    /// wait.
    ///
    /// # Errors
    /// As [`Store::admission`].
    pub fn admission_of(&self, bytes: u64) -> Result<()> {
        self.shared.admission(bytes, false)
    }

    /// Returns how long a writer should pause after it has written `bytes`, which is zero unless flushes or compactions
    /// are behind. Writers that pause share the possible rate fairly, and rarely get `Busy`.
    #[inline]
    pub fn pause_after(&self, bytes: u64) -> Duration {
        self.shared.stall.pause_after(bytes, &*self.shared.parts.clock)
    }

    /// Like [`Store::admission`], for a write that removes data and may therefore use the reserve of a full disk. The
    /// caller then uses [`Store::write_reserved`].
    ///
    /// # Errors
    /// As [`Store::admission`]; `DiskFull` only when nearly all of the reserve is used up.
    pub fn admission_to_reserve(&self) -> Result<()> {
        self.shared.admission(ANY_BYTES, true)
    }

    /// Returns the error for writes that add data, if the free disk space is below the reserve. Such writes
    /// resume automatically once there is space.
    pub fn out_of_space(&self) -> Option<Error> {
        self.shared.disk.out_of_space().or_else(|| self.shared.log.out_of_space())
    }

    /// Returns whether the free disk space was below the reserve when it was last measured. Takes no lock.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.shared.disk.is_full()
    }

    /// Claims disk space for files that the caller will write and [ingest](crate::Tree::ingest) in place of other data.
    /// All claims together must leave half of the reserve free, or half of the free space if that is less. Blocks.
    ///
    /// # Errors
    /// `DiskFull`.
    pub fn claim_space(&self, bytes: u64) -> Result<crate::SpaceClaim> {
        self.shared.disk.claim(bytes)
    }

    /// Like [`Store::out_of_space`], but measures the free space first.
    pub fn measure_space(&self) -> Option<Error> {
        self.shared.disk.measure();
        self.out_of_space()
    }

    /// Returns a future that resolves when memory is freed or compaction catches up, or immediately if
    /// [`Store::admission`] is not `Busy`. After `Busy`, a caller should retry when this resolves or the
    /// retry delay has passed, whichever is first, because throttling also ends with time.
    pub fn room(&self) -> Room {
        Room { easings_at_creation: self.shared.stall.easings(), shared: Arc::clone(&self.shared) }
    }

    /// Returns how long writes have been refused because the write buffers are full, or nearly so, and no flush has ended.
    /// Time in which flushes wait for a compaction that advances does not count.
    pub fn blocked_for(&self) -> Duration {
        self.shared.stall.blocked_for(self.shared.disk.is_full(), &*self.shared.parts.clock)
    }

    /// Reports how long a writer that got `Busy` has been delayed so far. The maximum appears in
    /// [`StoreStats::longest_pause`](crate::StoreStats::longest_pause). [`Store::write_waiting`] reports its
    /// own delays.
    pub fn held_back(&self, time: Duration) {
        self.shared.stall.paused(time);
    }
}

impl Shared {
    /// Checks whether a write of `bytes` would be accepted now, without reserving anything.
    ///
    /// `frees` means that the write removes data, and may therefore use the reserve of a full disk.
    fn admission(&self, bytes: u64, frees: bool) -> Result<()> {
        self.check_open()?;
        self.check_space(0, frees)?;
        self.disk.check_pace(self.stall.used())?;
        if !self.ignores_memory(frees) {
            self.stall.check(bytes, &*self.parts.clock)?;
        }
        self.log.admission()
    }

    /// Accepts or rejects a write of `bytes`, and charges it to the rate limits if it is accepted. A `Pending` write
    /// must pass all checks, a `Granted` one fails only on a full disk, and a `Reserved` one never fails. `frees`
    /// means that it removes data. The caller holds the writer lock.
    pub(super) fn admit(&self, bytes: u64, frees: bool, admission: Admission) -> Result<()> {
        let clock = &*self.parts.clock;
        let space = self.check_space(bytes, frees);

        if admission == Admission::Pending {
            let mut admitted = space.and_then(|()| self.disk.check_pace(self.stall.used()));
            if admitted.is_ok() && !self.ignores_memory(frees) {
                admitted = self.stall.check(bytes, clock);
            }

            if matches!(admitted, Err(Error::Busy { .. })) {
                self.stall.note_refusal();
            }
            admitted?;
        } else if admission == Admission::Granted && space.as_ref().is_err_and(Error::is_full) {
            return space;
        }

        self.stall.charge(bytes, clock);
        self.disk.charge(bytes, self.stall.used());
        Ok(())
    }

    /// Checks that the disk has space for a write of `bytes`. A write that removes data (`frees`) may use the
    /// reserve. If a flush would make room, requests one and fails with `Busy`. A removal on a full disk requests the
    /// release of the ballast file, which holds space for emergencies.
    fn check_space(&self, bytes: u64, frees: bool) -> Result<()> {
        if !frees {
            let mut space = self.disk.check_space(bytes, self.stall.used());
            // `disk` does not cover a log on a device of its own. `await_flush` does not block, but returns `Busy` if a
            // flush can succeed.
            if space.is_ok() && self.log.needs_flush() {
                space = self.disk.await_flush(self.stall.used());
            }

            if matches!(space, Err(Error::Busy { .. })) {
                self.wants_full_flush.store(true, Relaxed);
                self.signals.flush_wanted();
            }
            return space;
        }

        let check_reserve = || self.disk.check_reserve(|| self.log.unused_bytes());
        let reserve = check_reserve();
        if self.disk.is_full() {
            self.ballast.want();
        }

        reserve.or_else(|_| {
            // The ballast file may still be there, because the background thread has not had its turn. This call
            // releases it if that is due.
            check_disk_space(self);
            self.disk.measure();
            check_reserve()
        })
    }

    /// Deletions on a full disk do not wait for memory, because the memtables may have no space to be flushed to.
    fn ignores_memory(&self, frees: bool) -> bool {
        frees && self.disk.is_full()
    }
}
