//! State shared by the connections of a worker thread: a buffer pool and the number of active connections.

use super::turns::{INPUT_BYTES_MAX, Turns, WAITING_MAX};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use tokio::sync::Notify;

/// Size of an input buffer in the pool.
pub(crate) const INPUT_BYTES: usize = 64 * 1024;
const _: () =
    assert!(INPUT_BYTES_MAX < INPUT_BYTES, "input that waits for its turn must not fill its buffer");

/// Larger output buffers are not returned to the pool.
const KEPT_OUTPUT_BYTES_MAX: usize = 64 * 1024;

/// The maximum number of pooled buffers of each kind.
const KEPT_BUFFERS_MAX: usize = WAITING_MAX;

/// State shared by the connections of one thread: a buffer pool and the number of active connections. Only
/// this thread and connections that have migrated from it use the state, so the locks are rarely contended.
#[derive(Default)]
pub(crate) struct WorkerState {
    /// The number of Redis protocol commands, and the number of them that were served as plain string reads.
    pub(crate) commands: AtomicU64,
    pub(crate) string_reads: AtomicU64,
    pub(crate) turns: Turns,
    busy: AtomicUsize,
    quiet: Notify,
    /// Set while a task is waiting for any connection of this thread to start serving input.
    is_awaited: AtomicBool,
    until_active: Notify,
    inputs: Mutex<Vec<Vec<u8>>>,
    outputs: Mutex<Vec<Vec<u8>>>,
}

/// Marks a connection as active; the shutdown waits for it.
pub(crate) struct Busy<'l>(&'l WorkerState);

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        if self.0.busy.fetch_sub(1, Relaxed) == 1 {
            self.0.quiet.notify_waiters();
        }
    }
}

impl WorkerState {
    /// Marks a connection as active.
    pub(crate) fn begin(&self) -> Busy<'_> {
        self.busy.fetch_add(1, Relaxed);
        if self.is_awaited.load(Relaxed) {
            self.is_awaited.store(false, Relaxed);
            self.until_active.notify_one();
        }
        Busy(self)
    }

    /// Waits until a connection becomes active.
    pub(crate) async fn until_active(&self) {
        self.is_awaited.store(true, Relaxed);
        self.until_active.notified().await;
    }

    /// An input buffer of [`INPUT_BYTES`] with arbitrary content.
    pub(crate) fn input(&self) -> Vec<u8> {
        self.inputs.lock().pop().unwrap_or_else(|| vec![0; INPUT_BYTES])
    }

    /// Returns an input buffer to the pool.
    pub(crate) fn return_input(&self, buffer: Vec<u8>) {
        if buffer.len() == INPUT_BYTES {
            add_to_pool(&self.inputs, buffer);
        }
    }

    /// An empty output buffer.
    pub(crate) fn output(&self) -> Vec<u8> {
        self.outputs.lock().pop().unwrap_or_default()
    }

    /// Returns an output buffer to the pool.
    pub(crate) fn return_output(&self, mut buffer: Vec<u8>) {
        buffer.clear();
        if (1..=KEPT_OUTPUT_BYTES_MAX).contains(&buffer.capacity()) {
            add_to_pool(&self.outputs, buffer);
        }
    }

    pub(crate) async fn until_idle(&self) {
        loop {
            let quiet = self.quiet.notified();
            if self.busy.load(Relaxed) == 0 {
                return;
            }
            quiet.await;
        }
    }
}

fn add_to_pool(pool: &Mutex<Vec<Vec<u8>>>, buffer: Vec<u8>) {
    let mut buffers = pool.lock();
    if buffers.len() < KEPT_BUFFERS_MAX {
        buffers.push(buffer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn a_connection_that_becomes_active_wakes_the_waiting_task() {
        let local = WorkerState::default();
        let within = Duration::from_secs(60);
        assert!(tokio::time::timeout(within, local.until_active()).await.is_err());
        drop(local.begin());
        // The first wait timed out, but the notification is still delivered to the next wait.
        assert!(tokio::time::timeout(within, local.until_active()).await.is_ok());
        let (woken, ()) = tokio::join!(tokio::time::timeout(within, local.until_active()), async {
            tokio::task::yield_now().await;
            drop(local.begin());
        });
        assert!(woken.is_ok());
    }
}
