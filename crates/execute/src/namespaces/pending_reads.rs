//! Tracks the keys that are being read from disk for commands that must see their newest state.
//!
//! Such a command is evaluated under its shards' latches, which are never held across a disk read. The
//! evaluation therefore stops, the keys are read without latches, and the command is evaluated again. A
//! record read in between is the newest unless the key was written meanwhile, which this module detects. The
//! trees cannot: the newer write may already have been flushed and evicted from the cache.

use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// The keys of one shard that are being read, under the shard's latch.
#[derive(Default)]
pub struct PendingReads {
    keys: HashMap<Box<[u8]>, KeyReaders>,
    /// The number of writes of any user key, for commands that have read all keys.
    write_count: u64,
}

struct KeyReaders {
    readers: usize,
    writes: u64,
    /// The lock that serializes large reads of this key's elements. Created on first use.
    turn: Option<Arc<ReadLock>>,
}

/// Serializes large reads of the elements of one collection.
#[derive(Default)]
pub(crate) struct ReadLock {
    lock: Mutex<()>,
    /// Whether the reader that holds the lock is waiting for memory.
    is_asking: AtomicBool,
    /// How often a reader that waits for the lock timed out and continued to wait.
    #[cfg(test)]
    waits: std::sync::atomic::AtomicU64,
}

impl ReadLock {
    /// Waits for the lock, checking on its holder at intervals of `every`. Returns `None` if the holder is
    /// waiting for memory, which the caller may be holding.
    pub(crate) fn take(&self, every: Duration) -> Option<MutexGuard<'_, ()>> {
        loop {
            let held = self.lock.try_lock_for(every);
            if held.is_some() || self.is_asking.load(Relaxed) {
                return held;
            }
            #[cfg(test)]
            self.waits.fetch_add(1, Relaxed);
        }
    }

    /// Runs `ask`, a request for memory that may take long, and marks the holder as waiting meanwhile.
    pub(crate) fn asking<T>(&self, ask: impl FnOnce() -> T) -> T {
        self.is_asking.store(true, Relaxed);
        let answer = ask();
        self.is_asking.store(false, Relaxed);
        answer
    }
}

impl PendingReads {
    /// Registers a reader of `key` and returns the key's current write counter, to be passed to
    /// [`PendingReads::is_newest`].
    pub(crate) fn begin(&mut self, key: &[u8]) -> u64 {
        if let Some(entry) = self.keys.get_mut(key) {
            entry.readers += 1;
            return entry.writes;
        }
        self.keys.insert(key.into(), KeyReaders { readers: 1, writes: 0, turn: None });
        0
    }

    /// Returns the lock that serializes large reads of the key's elements.
    pub(crate) fn turn(&mut self, key: &[u8]) -> Option<Arc<ReadLock>> {
        Some(Arc::clone(self.keys.get_mut(key)?.turn.get_or_insert_default()))
    }

    /// Unregisters one reader of `key`.
    pub(crate) fn end(&mut self, key: &[u8]) {
        if let Some(entry) = self.keys.get_mut(key) {
            entry.readers -= 1;
            if entry.readers == 0 {
                self.keys.remove(key);
            }
        }
    }

    /// Returns whether the key has a registered reader.
    pub(crate) fn is_wanted(&self, key: &[u8]) -> bool {
        !self.keys.is_empty() && self.keys.contains_key(key)
    }

    /// Returns a number that rises with each write of any user key.
    pub(crate) fn write_count(&self) -> u64 {
        self.write_count
    }

    /// Notes that a user key is written.
    pub fn written(&mut self, key: &[u8]) {
        self.write_count += 1;
        self.outdate_readers(key);
    }

    /// Invalidates the disk reads of `key` without counting a write. That suits an idempotency record, which commands
    /// cannot see. No hold delays a record, so a script that reads all keys could otherwise lose every run to them.
    pub(crate) fn outdate_readers(&mut self, key: &[u8]) {
        if !self.keys.is_empty()
            && let Some(entry) = self.keys.get_mut(key)
        {
            entry.writes += 1;
        }
    }

    /// Records that the shard was cleared, which invalidates all of its disk reads in progress.
    pub fn all_written(&mut self) {
        self.write_count += 1;
        for entry in self.keys.values_mut() {
            entry.writes += 1;
        }
    }

    /// Returns whether the key has not been written since [`PendingReads::begin`] returned `mark`.
    pub(crate) fn is_newest(&self, key: &[u8], mark: u64) -> bool {
        self.keys.get(key).is_some_and(|entry| entry.writes == mark)
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_during_a_prefetch_invalidates_every_earlier_reader() {
        let mut pending_reads = PendingReads::default();
        let first = pending_reads.begin(b"k");
        pending_reads.written(b"other");
        assert!(pending_reads.is_newest(b"k", first));
        pending_reads.written(b"k");
        let second = pending_reads.begin(b"k");
        assert!(!pending_reads.is_newest(b"k", first));
        assert!(pending_reads.is_newest(b"k", second));
        pending_reads.all_written();
        assert!(!pending_reads.is_newest(b"k", second));
        pending_reads.end(b"k");
        pending_reads.end(b"k");
        assert!(pending_reads.is_empty());
        pending_reads.written(b"k");
        assert!(pending_reads.is_empty());
    }

    // Regression test: readers gave up waiting after half a second, so a slower read, such as across millions
    // of tombstones, was run by all of them at once.
    #[test]
    fn a_turn_is_awaited_until_its_holder_asks_for_memory() {
        let turn = ReadLock::default();
        let held = turn.take(Duration::ZERO);
        assert!(turn.asking(|| turn.take(Duration::ZERO).is_none()));
        std::thread::scope(|scope| {
            let waiter = scope.spawn(|| turn.take(Duration::ZERO).is_some());
            // The holder keeps reading while the waiter times out repeatedly.
            while turn.waits.load(Relaxed) < 100 && !waiter.is_finished() {
                std::thread::yield_now();
            }
            drop(held);
            assert!(waiter.join().unwrap());
        });
    }
}
