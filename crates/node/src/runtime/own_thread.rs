//! Marks the threads of the cluster runtime, which must not join each other.

use std::cell::Cell;

thread_local! {
    /// Whether this thread belongs to the runtime.
    pub(super) static OWN_THREAD: Cell<bool> = const { Cell::new(false) };
}
