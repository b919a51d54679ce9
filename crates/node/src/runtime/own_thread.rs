//! Marks the threads of the cluster runtime, which must not join each other.

use std::cell::Cell;

thread_local! {
    /// Whether `Cluster::stop` would wait, directly or indirectly, for the current thread. If it is called on such a
    /// thread, it skips its waits for the control plane and the runtime's threads, which could deadlock.
    pub(super) static IS_RUNTIME_THREAD: Cell<bool> = const { Cell::new(false) };
}
