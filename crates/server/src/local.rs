//! What the connections of a worker thread share: a pool of buffers, and the number of active
//! connections.

use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use tokio::sync::Notify;

/// Size of an input buffer in the pool.
pub(crate) const INPUT_BYTES: usize = 64 * 1024;

/// Larger output buffers are not returned to the pool.
const KEPT_OUTPUT_BYTES_MAX: usize = 64 * 1024;

/// Buffers of each kind in the pool.
const KEPT_BUFFERS_MAX: usize = 64;

/// What the connections of one thread share: a pool of buffers, and the number of active ones. Only
/// this thread uses it, and those of its connections that have moved to another, so the locks are seldom contended.
#[derive(Default)]
pub(crate) struct Local {
    /// Commands of the Redis protocol, and those of them that were answered as plain reads of a string.
    pub(crate) commands: AtomicU64,
    pub(crate) string_reads: AtomicU64,
    busy: AtomicUsize,
    quiet: Notify,
    /// Set while something waits for the next connection that becomes active.
    is_awaited: AtomicBool,
    works: Notify,
    inputs: Mutex<Vec<Vec<u8>>>,
    outputs: Mutex<Vec<Vec<u8>>>,
}

/// Marks a connection as active; the shutdown waits for it.
pub(crate) struct Busy<'l>(&'l Local);

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        if self.0.busy.fetch_sub(1, Relaxed) == 1 {
            self.0.quiet.notify_waiters();
        }
    }
}

impl Local {
    /// Marks a connection as active.
    pub(crate) fn begin(&self) -> Busy<'_> {
        self.busy.fetch_add(1, Relaxed);
        if self.is_awaited.load(Relaxed) {
            self.is_awaited.store(false, Relaxed);
            self.works.notify_one();
        }
        Busy(self)
    }

    /// Waits until a connection becomes active.
    pub(crate) async fn works(&self) {
        self.is_awaited.store(true, Relaxed);
        self.works.notified().await;
    }

    /// An input buffer of [`INPUT_BYTES`] with arbitrary content.
    pub(crate) fn input(&self) -> Vec<u8> {
        self.inputs.lock().pop().unwrap_or_else(|| vec![0; INPUT_BYTES])
    }

    /// Returns an input buffer to the pool.
    pub(crate) fn return_input(&self, buffer: Vec<u8>) {
        let mut kept = self.inputs.lock();
        if buffer.len() == INPUT_BYTES && kept.len() < KEPT_BUFFERS_MAX {
            kept.push(buffer);
        }
    }

    /// An empty output buffer.
    pub(crate) fn output(&self) -> Vec<u8> {
        self.outputs.lock().pop().unwrap_or_default()
    }

    /// Returns an output buffer to the pool.
    pub(crate) fn return_output(&self, mut buffer: Vec<u8>) {
        buffer.clear();
        let mut kept = self.outputs.lock();
        if (1..=KEPT_OUTPUT_BYTES_MAX).contains(&buffer.capacity()) && kept.len() < KEPT_BUFFERS_MAX {
            kept.push(buffer);
        }
    }

    pub(crate) async fn until_quiet(&self) {
        loop {
            let quiet = self.quiet.notified();
            if self.busy.load(Relaxed) == 0 {
                return;
            }
            quiet.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn a_connection_that_becomes_active_wakes_the_one_who_waits_for_it() {
        let local = Local::default();
        let within = Duration::from_secs(60);
        assert!(tokio::time::timeout(within, local.works()).await.is_err());
        drop(local.begin());
        // It was awaited in vain, and is told of the next one all the same.
        assert!(tokio::time::timeout(within, local.works()).await.is_ok());
        let (woken, ()) = tokio::join!(tokio::time::timeout(within, local.works()), async {
            tokio::task::yield_now().await;
            drop(local.begin());
        });
        assert!(woken.is_ok());
    }
}
