//! The memory that connections use merely because they are open. The node's caches shrink by it, but it does not count
//! towards the limit at which connections wait, because waiting would not release it.

use super::Memory;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The approximate memory of an idle connection of the Redis protocol, in bytes.
pub(crate) const RESP_BYTES: u64 = 7 << 10;

/// What a connection of the Redis protocol uses in addition while its client is blocked.
pub(crate) const BLOCKED_BYTES: u64 = 8 << 10;

/// The approximate memory of an idle HTTP connection, with its buffers.
pub(crate) const HTTP_BYTES: u64 = 34 << 10;

/// What TLS adds to either.
pub(crate) const TLS_BYTES: u64 = 12 << 10;

/// Counts some bytes until it is dropped.
pub(crate) struct Overhead {
    memory: Arc<Memory>,
    bytes: u64,
}

impl Overhead {
    pub(crate) fn new(memory: &Arc<Memory>, bytes: u64) -> Overhead {
        memory.overhead_bytes.fetch_add(bytes, Relaxed);
        memory.report_if_changed(memory.held_bytes());
        Overhead { memory: Arc::clone(memory), bytes }
    }
}

impl Drop for Overhead {
    fn drop(&mut self) {
        self.memory.overhead_bytes.fetch_sub(self.bytes, Relaxed);
        self.memory.report_if_changed(self.memory.held_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicU64;

    /// Regression: thousands of idle connections took a node far beyond its memory setting.
    #[test]
    fn open_connections_shrink_the_caches_but_never_wait() {
        let reported = Arc::new(AtomicU64::new(0));
        let report = Arc::clone(&reported);
        let memory =
            Arc::new(Memory::new(1 << 20, Arc::default(), move |bytes| report.store(bytes, Relaxed)));
        let connections: Vec<_> = (0..8_192).map(|_| Overhead::new(&memory, RESP_BYTES)).collect();
        assert_eq!((reported.load(Relaxed), memory.is_full()), (8_192 * RESP_BYTES, false));
        drop(connections);
        assert_eq!(reported.load(Relaxed), 0);
    }
}
