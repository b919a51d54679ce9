//! Whether this node is standalone: then it executes commands directly on the trees, and no shard
//! has a replica.
//!
//! A node without a cluster always is. In a cluster it is standalone until the map has a second
//! node, whose replicas need a log: from then on every write is an item. The whole node becomes
//! replicated at one moment. Each evaluation in standalone mode holds a [`StandaloneGuard`], and
//! [`StandaloneMode::end`] waits for all guards, so no such evaluation runs when the first replica
//! is opened. Its writes may still be on their way to the disk, but come in the log before the
//! first record of any replica.

use crate::namespaces::Namespace;
use kvorum_catalog::Mode;
use parking_lot::{RwLock, RwLockReadGuard};
use std::sync::atomic::{AtomicU8, Ordering::*};

/// Whether a node of a cluster runs standalone or replicated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum ReplicationMode {
    /// The mode is not known yet, because the node has no cluster map.
    Unknown,
    /// Commands are executed directly on the trees. A node never returns to this mode, because only replicas
    /// understand the data of a store that was once replicated.
    Standalone,
    /// Commands are executed through the shards' replicas.
    Replicated,
}

/// The replication mode of a node of a cluster.
#[derive(Default)]
pub struct StandaloneMode {
    replication_mode: AtomicU8,
    /// Held for reading by each command that runs in standalone mode, so that the switch to replication can
    /// wait for them.
    held: RwLock<()>,
}

impl StandaloneMode {
    pub fn replication_mode(&self) -> ReplicationMode {
        match self.replication_mode.load(Acquire) {
            0 => ReplicationMode::Unknown,
            1 => ReplicationMode::Standalone,
            _ => ReplicationMode::Replicated,
        }
    }

    /// Enters standalone mode.
    pub fn begin(&self) {
        debug_assert_eq!(
            self.replication_mode(),
            ReplicationMode::Unknown,
            "a replicated node never becomes standalone again"
        );
        self.replication_mode.store(ReplicationMode::Standalone as u8, Release);
    }

    /// Switches to replicated mode. Waits for running evaluations, which are short and never block on I/O.
    pub fn end(&self) {
        // New evaluations are refused, and do not queue behind the running ones.
        self.replication_mode.store(ReplicationMode::Replicated as u8, Release);
        drop(self.held.write());
    }

    /// Returns a guard for executing commands, if the node is standalone.
    pub(crate) fn guard(&self) -> Option<StandaloneGuard<'_>> {
        Some(StandaloneGuard { held: Some(self.lock_shared()?) })
    }

    fn lock_shared(&self) -> Option<RwLockReadGuard<'_, ()>> {
        if self.replication_mode() != ReplicationMode::Standalone {
            return None;
        }
        let held = self.held.read();
        (self.replication_mode() == ReplicationMode::Standalone).then_some(held)
    }
}

/// Keeps the node in standalone mode while it is held.
pub struct StandaloneGuard<'n> {
    /// The read lock that delays the switch to replication. Set only in a cluster.
    held: Option<RwLockReadGuard<'n, ()>>,
}

impl StandaloneGuard<'_> {
    /// Returns the guard of a node without a cluster, which is always standalone.
    pub(crate) fn without_cluster() -> StandaloneGuard<'static> {
        StandaloneGuard { held: None }
    }

    /// Returns whether commands in `namespace` run in standalone mode. In a cluster this requires a strong
    /// namespace whose shards are in the cluster map, because a node that joins later must find them there.
    pub fn covers(&self, namespace: &Namespace) -> bool {
        self.held.is_none() || (namespace.id().mode() == Mode::Strong && namespace.is_in_use())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicBool;

    #[test]
    fn the_switch_to_replicated_waits_for_running_evaluations() {
        let (standalone, is_done) = (StandaloneMode::default(), AtomicBool::new(false));
        assert!(standalone.lock_shared().is_none(), "it is not known yet");
        standalone.begin();
        let first = standalone.lock_shared().unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                standalone.end();
                assert!(is_done.load(SeqCst), "one was still running");
            });
            while standalone.replication_mode() == ReplicationMode::Standalone {
                std::thread::yield_now();
            }
            assert!(
                standalone.lock_shared().is_none(),
                "no evaluation begins any more, and none waits for that"
            );
            is_done.store(true, SeqCst);
            drop(first);
        });
        assert_eq!(standalone.replication_mode(), ReplicationMode::Replicated);
        assert!(standalone.lock_shared().is_none());
    }
}
