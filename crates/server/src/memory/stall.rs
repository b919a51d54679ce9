//! Decides whether a client has stalled, which it has also if it keeps moving, but too slowly for the memory that it holds.

use super::{Account, EVICTION_DELAY};
use crate::base::time;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::Instant;

/// A client must send or read this fraction of its memory, and at least `PROGRESS_BYTES_MIN`, in [`EVICTION_DELAY`].
const PROGRESS_DIVISOR: u64 = 8;
const PROGRESS_BYTES_MIN: u64 = 16 << 10;

/// How long the server has waited for a client since it last made progress.
#[derive(Default)]
pub(super) struct Stall {
    /// The beginning of the current wait, if there is one.
    since: Option<Instant>,
    earlier: Duration,
    moved_bytes: u64,
    progressed_at: Option<Instant>,
}

impl Account {
    /// Records whether the server waits for the client to send or to read.
    pub(crate) fn set_awaited(&self, is_awaited: bool) {
        let mut stall = self.stall.lock();
        let now = time::now();
        let ended = std::mem::replace(&mut stall.since, is_awaited.then_some(now));
        if let Some(since) = ended {
            stall.earlier += now.duration_since(since);
        }
    }

    /// Returns whether the server waits for the client to send or to read.
    pub(crate) fn is_awaited(&self) -> bool {
        self.stall.lock().since.is_some()
    }

    /// Like [`Account::set_awaited`], until the result is dropped.
    pub(crate) fn awaited(&self) -> Awaited<'_> {
        self.set_awaited(true);
        Awaited(self)
    }

    /// Records that the client has sent or read some bytes. Once they add up to a sufficient part of the memory that it
    /// holds, that counts as progress, and restarts the time after which it is considered stalled. A client that holds
    /// no memory is not tracked.
    pub(crate) fn note_moved(&self, bytes: usize) {
        let held_bytes = self.held_bytes.load(Relaxed);
        if held_bytes > 0 {
            let mut stall = self.stall.lock();
            stall.moved_bytes += bytes as u64;
            if stall.moved_bytes >= PROGRESS_BYTES_MIN.max(held_bytes / PROGRESS_DIVISOR) {
                stall.restart();
                stall.progressed_at = Some(time::now());
            }
        }
    }

    /// Returns whether the client sends or reads fast enough to release its memory soon.
    pub(super) fn is_progressing(&self) -> bool {
        self.own_bytes() > 0
            && self.stall.lock().progressed_at.is_some_and(|at| at.elapsed() < EVICTION_DELAY)
    }

    pub(super) fn has_stalled(&self, now: Instant) -> bool {
        let stall = self.stall.lock();
        stall.since.is_some_and(|since| stall.earlier + now.duration_since(since) >= EVICTION_DELAY)
    }
}

impl Stall {
    pub(super) fn restart(&mut self) {
        *self = Stall { since: self.since.map(|_| time::now()), ..Stall::default() };
    }
}

/// See [`Account::awaited`].
pub(crate) struct Awaited<'a>(&'a Account);

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        self.0.set_awaited(false);
    }
}
