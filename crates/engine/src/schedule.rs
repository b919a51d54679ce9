//! Points at which a test may switch to another thread, so that it can explore the orders of their steps.
//!
//! Without the test-only feature `mutations`, they are compiled away. With it, a scheduler such as `shuttle` runs all
//! threads of a test as coroutines. The only lock that other threads want and that is held at such a point is the writer lock.

use parking_lot::{Mutex, MutexGuard};

#[cfg(feature = "mutations")]
thread_local! {
    static SWITCH: std::cell::Cell<Option<fn()>> = const { std::cell::Cell::new(None) };
}

/// Makes this thread call `switch` wherever the engine lets other threads observe or change a tree.
#[cfg(feature = "mutations")]
pub fn schedule_with(switch: Option<fn()>) {
    SWITCH.set(switch);
}

/// Returns the test's function for switching threads, if there is one.
#[inline(always)]
pub(crate) fn scheduler() -> Option<fn()> {
    #[cfg(feature = "mutations")]
    return SWITCH.get();
    #[cfg(not(feature = "mutations"))]
    None
}

/// Lets the scheduler run another thread.
#[inline(always)]
pub(crate) fn switch_point() {
    if let Some(switch) = scheduler() {
        switch();
    }
}

/// Locks a mutex that may be held at a [`switch_point`]. Under a test's scheduler, the holder is a coroutine of the
/// same thread and blocking would deadlock, so this switches to the others until the mutex is free.
#[inline(always)]
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    let Some(switch) = scheduler() else { return mutex.lock() };
    loop {
        switch();
        if let Some(guard) = mutex.try_lock() {
            return guard;
        }
    }
}
