//! How far the map and this node's store have been migrated.

use crate::map::Map;
use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;

/// The lowest cluster version at which replicas and commands run. It is that of release 0.5.0, which can still open a
/// migrated store.
pub const MIGRATED_VERSION: u16 = 6;

impl Map {
    /// Returns whether replicas and commands may run with this map.
    pub(crate) fn is_migrated(&self) -> bool {
        self.finalized >= MIGRATED_VERSION
    }
}

/// This node's progress in the migration.
pub(crate) struct Migration {
    /// Set until both the store and the map of a node that has started as a member have the version.
    pub(super) is_running: AtomicBool,
    /// The reason why this node must stop, once it has met a running node of an earlier release.
    pub(super) obstacle: OnceLock<String>,
}

impl Migration {
    /// `logged` is the map after all entries of the stored log, `applied` that after the committed ones, and
    /// `stored_version` the cluster version of the store.
    pub(crate) fn new(logged: &Map, applied: &Map, stored_version: u16) -> Migration {
        // After a crash, it may not be known yet that even the first entry is committed.
        let is_old_map = applied.is_founded() && !applied.is_migrated();
        let is_done = stored_version >= MIGRATED_VERSION && !is_old_map;
        Migration { is_running: AtomicBool::new(logged.is_founded() && !is_done), obstacle: OnceLock::new() }
    }
}
