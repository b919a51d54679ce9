//! Bounds the memory of concurrent long units.

use parking_lot::{Condvar, Mutex};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

/// How often a waiting unit checks whether it must end.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// The right to keep much data in memory, which one unit has at a time.
#[derive(Default)]
pub(crate) struct MemoryRight {
    is_taken: Mutex<bool>,
    released: Condvar,
    waiting: AtomicUsize,
}

impl MemoryRight {
    /// Waits for the right until `check` fails.
    pub(super) fn acquire<E>(&self, check: impl Fn() -> Result<(), E>) -> Result<(), E> {
        while !self.try_acquire() {
            check()?;
        }
        Ok(())
    }

    /// Waits up to `CHECK_EVERY` for the right, and returns whether it has got it.
    fn try_acquire(&self) -> bool {
        let mut is_taken = self.is_taken.lock();
        self.waiting.fetch_add(1, Relaxed);
        self.released.wait_while_for(&mut is_taken, |is_taken| *is_taken, CHECK_EVERY);
        self.waiting.fetch_sub(1, Relaxed);

        !std::mem::replace(&mut is_taken, true)
    }

    pub(super) fn release(&self) {
        *self.is_taken.lock() = false;
        self.released.notify_one();
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.waiting.load(Relaxed) > 0
    }
}
