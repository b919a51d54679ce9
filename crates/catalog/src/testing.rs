//! Test helpers shared by several crates.

use crate::keys::store_settings;
use crate::namespace::NamespaceId;
use crate::shard_id::ShardId;
use kvorum_engine::fs::sim::SimFs;
use kvorum_engine::{Clock, Parts, Store, Tree, TreeSettings};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

/// A clock that only moves when it is set.
pub struct TestClock {
    unix_ms: AtomicU64,
    /// The time since boot, or 0 while it follows the wall clock.
    boot_ms: AtomicU64,
}

impl TestClock {
    /// Creates a clock set to `unix_ms`.
    pub fn at(unix_ms: u64) -> Arc<TestClock> {
        Arc::new(TestClock { unix_ms: AtomicU64::new(unix_ms), boot_ms: AtomicU64::new(0) })
    }

    /// Sets the wall clock.
    pub fn set(&self, unix_ms: u64) {
        self.unix_ms.store(unix_ms, SeqCst);
    }

    /// Advances the wall clock.
    pub fn add(&self, ms: u64) {
        self.unix_ms.fetch_add(ms, SeqCst);
    }

    /// Sets the time since boot.
    pub fn boot(&self, boot_ms: u64) {
        self.boot_ms.store(boot_ms, SeqCst);
    }
}

impl Clock for TestClock {
    fn monotonic(&self) -> Duration {
        Duration::from_millis(self.unix_ms())
    }

    fn unix_ms(&self) -> u64 {
        self.unix_ms.load(SeqCst)
    }

    fn boot(&self) -> Duration {
        let boot_ms = self.boot_ms.load(SeqCst);
        if boot_ms == 0 { self.monotonic() } else { Duration::from_millis(boot_ms) }
    }
}

/// Returns the id of a shard of the first namespace.
pub fn shard_id(index: u16) -> ShardId {
    ShardId::of(NamespaceId::ZERO, index)
}

/// Opens a store with one tree and no background threads, on a simulated disk that can inject failures.
pub fn store_on(fs: &SimFs, tree: TreeSettings) -> (Store, Tree) {
    let parts = Parts::new(Arc::new(fs.clone()), TestClock::at(1));
    let mut settings = store_settings();
    settings.background_threads = false;
    settings.memory_bytes = 8 << 20;
    let store = Store::open("/data", settings, parts).expect("a store for a test");
    let tree = store.tree("t", tree).expect("a store for a test");
    (store, tree)
}
