//! The enabled keyspace events of all namespaces.

use kvorum_model::EventClasses;
use parking_lot::{Mutex, RwLock};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64};

/// The enabled events, with flags that let commands skip the details while there are none.
#[derive(Default)]
pub(super) struct EnabledEvents {
    /// Whether changes of keys have to be published, for keyspace notifications, client-side caching or
    /// blocked clients.
    pub(super) is_any: AtomicBool,
    /// Whether lookups of missing keys have to be published.
    pub(super) is_missed: AtomicBool,
    /// Serialises the recomputation of the flags that say which keyspace events must be published.
    pub(super) reviewing: Mutex<()>,
    /// Whether any node has clients that use client-side caching.
    pub(super) is_cached: AtomicBool,
    /// Whether clients of any node wait for elements of lists or sorted sets.
    pub(super) is_awaited: AtomicBool,
    /// How often one of the two flags above was set.
    pub(super) audience_changes: AtomicU64,
    /// The id of database 0, whose events all numbered ones share.
    pub(super) zero: AtomicU16,
    /// The strong namespaces by id, with name and enabled events.
    pub(super) namespaces: RwLock<HashMap<u16, (Arc<str>, EventClasses)>>,
}
