//! Tells a program's panic hook whether a store can still be used.

use std::cell::Cell;
use std::panic::Location;
use std::path::Path;

thread_local! {
    static IS_CHANGING: Cell<bool> = const { Cell::new(false) };
}

/// Marks the current thread as being in the middle of a change to a store, until it is dropped.
pub(crate) struct Changing {
    was_changing: bool,
}

impl Changing {
    #[inline]
    pub(crate) fn begin() -> Changing {
        Changing { was_changing: IS_CHANGING.replace(true) }
    }
}

impl Drop for Changing {
    #[inline]
    fn drop(&mut self) {
        IS_CHANGING.set(self.was_changing);
    }
}

/// Returns whether the current thread's panic at `location` may leave a store inconsistent in memory, because it
/// interrupts a change or comes from the engine's own code. Must be called before the thread unwinds.
pub fn panic_affects_store(location: &Location<'_>) -> bool {
    let sources = Path::new(file!()).parent();
    IS_CHANGING.get() || sources.is_some_and(|sources| Path::new(location.file()).starts_with(sources))
}
