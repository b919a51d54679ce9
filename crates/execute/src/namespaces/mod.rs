//! The namespaces of a node and their shards, and the changes to them in its store.

mod access;
mod contention;
mod copies;
mod databases;
mod eviction;
mod eviction_hooks;
mod idle_times;
pub(crate) mod last_uses;
mod observation;
pub(crate) mod pending_reads;
mod refusals;
pub(crate) mod shard;
mod space;
pub(crate) mod standalone;
mod table;
mod usage;

pub use last_uses::KeyHash;
pub use pending_reads::PendingReads;
pub use shard::{Shard, Writer};
pub use standalone::{ReplicationMode, StandaloneMode};

pub use copies::TreeLease;
pub use databases::Databases;
pub use eviction::{SPACE_WAIT_MAX, active_eviction};
pub(crate) use space::PendingCharge;
pub use table::{Namespace, Table, replaces_namesake};
pub use usage::LocalShare;

use crate::local_store::LocalStore;
use kvorum_catalog::link::Link;
use kvorum_catalog::namespace_row::Row;
use kvorum_catalog::settings::{NamespaceChange, NamespaceSettings};
use kvorum_catalog::{Error, NamespaceId, Result};
use kvorum_engine::{Batch, Durability};
use std::sync::atomic::Ordering::Relaxed;

/// The description of a namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NamespaceInfo {
    /// The namespace's handle.
    pub id: NamespaceId,
    /// The namespace's name.
    pub name: String,
    /// The namespace's settings.
    pub settings: NamespaceSettings,
}

pub fn info(namespace: &Namespace) -> NamespaceInfo {
    NamespaceInfo { id: namespace.id(), name: namespace.name(), settings: namespace.settings() }
}

/// A node without a cluster changes namespaces directly. In a cluster the control plane decides, and the
/// nodes apply its map with `install` and `remove`.
impl LocalStore {
    /// Creates and persists a namespace under a new id. Fails if the name is taken, if there would be too many
    /// namespaces or shards, or if the store's version does not allow the settings.
    pub fn create_namespace(&self, name: &str, settings: &NamespaceSettings) -> Result<NamespaceInfo> {
        let _one = self.changing_namespaces.lock();
        if self.namespaces.named(name.as_bytes()).is_some() {
            return Err(Error::Exists(name.to_owned()));
        }
        self.namespaces.check_capacity(settings.shards)?;
        self.check_version(settings)?;

        let id = self.system.next_namespace()?;
        self.install(id, name, settings).map(info)
    }

    /// Replaces a numbered database with an empty one under a new id. If `settings` are given, this fails for a database
    /// that has ever been written to. Without them, its data and search indexes are dropped, its other settings are
    /// kept, and its link (its role in replication) becomes `link`.
    pub fn create_database(
        &self,
        name: &str,
        settings: Option<NamespaceSettings>,
        link: Option<Box<Link>>,
    ) -> Result<NamespaceInfo> {
        let _one = self.changing_namespaces.lock();
        let before = self.find_namespace(name)?;
        // Trees are created under the same lock, so this check cannot race with the first write.
        if settings.is_some() && before.has_trees() {
            return Err(Error::NotNow(used_database(name)));
        }

        let settings = &settings.unwrap_or_else(|| before.settings().after_drop(link));
        self.namespaces.check_capacity(settings.shards)?;
        self.check_version(settings)?;

        let id = self.system.next_namespace()?;
        self.replace(before.id().id(), id, name, settings).map(info)
    }

    /// Atomically applies `changes` to the settings of a namespace. Fails if `expected_id` is given and the name now
    /// belongs to another namespace.
    pub fn change_namespace(
        &self,
        name: &str,
        expected_id: Option<u16>,
        changes: &[NamespaceChange],
    ) -> Result<NamespaceInfo> {
        self.derive_namespace(name, |id, _| {
            check_not_replaced(name, id, expected_id)?;
            Ok(changes.to_vec())
        })
    }

    /// Atomically applies the changes that `derive` returns for the id and the settings of a namespace.
    pub fn derive_namespace(
        &self,
        name: &str,
        derive: impl FnOnce(u16, &NamespaceSettings) -> Result<Vec<NamespaceChange>>,
    ) -> Result<NamespaceInfo> {
        let _one = self.changing_namespaces.lock();
        let namespace = self.find_namespace(name)?;

        let old = namespace.settings();
        let changes = derive(namespace.id().id(), &old)?;
        let mut settings = old.with(&changes)?;
        // The entries get their copies once the node is part of a cluster.
        if namespace.has_trees() {
            settings.stage_replication(&old, self.version())?;
        }
        self.check_version(&settings)?;

        self.install(namespace.id().id(), name, &settings).map(info)
    }

    /// Drops the namespace `id` and gives its name to `by`, if their links still have these revisions.
    /// `inherit` derives the new settings from those of `id`. Otherwise, or if either has been dropped or `by` is not
    /// the newer one, it does nothing and still succeeds. A link describes a namespace's role in replication, such as
    /// that of a standby.
    pub fn replace_namespace(
        &self,
        id: u16,
        by: u16,
        revisions: [u64; 2],
        inherit: impl Fn(&NamespaceSettings) -> NamespaceSettings,
    ) -> Result<()> {
        let _one = self.changing_namespaces.lock();
        let found = [id, by].map(|id| self.namespaces.get(id).filter(|known| !known.is_dropped()));
        let is_current =
            by > id && found.map(|known| Some(known?.settings().link().revision)) == revisions.map(Some);

        if is_current && let Some(old) = found[0] {
            self.replace(id, by, &old.name(), &inherit(&old.settings()))?;
        }
        Ok(())
    }

    pub fn drop_namespace(&self, name: &str) -> Result<()> {
        let _one = self.changing_namespaces.lock();
        let id = self.find_namespace(name)?.id();
        if id.is_built_in() {
            return Err(Error::Invalid(format!("{name} is a built-in namespace and cannot be dropped")));
        }

        self.remove(id.id())
    }

    /// Fails if the version of a store without a cluster does not allow these settings.
    pub(crate) fn check_version(&self, settings: &NamespaceSettings) -> Result<()> {
        match settings.feature() {
            Some(feature) => feature.check(self.version()),
            None => Ok(()),
        }
    }

    pub(crate) fn find_namespace(&self, name: &str) -> Result<&Namespace> {
        self.namespaces.named(name.as_bytes()).ok_or_else(|| Error::NoNamespace(name.to_owned()))
    }

    /// Persists a new or changed namespace and then makes it visible. Its settings are also passed to the table of scan
    /// cursors and to pub/sub, and the table of last uses grows if it evicts. The caller must hold `changing_namespaces`.
    pub fn install(&self, id: u16, name: &str, settings: &NamespaceSettings) -> Result<&Namespace> {
        let mut batch = Batch::new();
        self.system.put_namespace(&mut batch, id, &Row::kept(name, settings.clone()));
        self.write_with_retry(&batch, Durability::Synced)?.wait()?;

        self.cursors.lock().describe(id, settings);
        let namespace = self.namespaces.add(id, name, settings, self.first_epoch.load(Relaxed))?;
        self.pubsub.describe(namespace.id(), name, settings.events);
        self.reserve_last_uses();
        Ok(namespace)
    }

    /// Atomically persists that `name` belongs to `id` instead of the namespace `before`, and makes that visible as
    /// `install` does. Client-side caches are invalidated, because they may hold values of the old namespace. Its trees
    /// are dropped, at once or when their last lease has ended. The caller must hold `changing_namespaces`.
    pub fn replace(
        &self,
        before: u16,
        id: u16,
        name: &str,
        settings: &NamespaceSettings,
    ) -> Result<&Namespace> {
        let mut batch = Batch::new();
        self.system.put_namespace(&mut batch, id, &Row::kept(name, settings.clone()));
        self.persist_drop(before, batch)?;

        self.cursors.lock().describe(id, settings);
        let namespace = self.namespaces.add(id, name, settings, self.first_epoch.load(Relaxed))?;
        self.pubsub.describe(namespace.id(), name, settings.events);
        self.pubsub.forget(before);
        self.pubsub.invalidate_client_caches();
        self.reserve_last_uses();

        self.namespaces.retire(&self.store, before)?;
        Ok(namespace)
    }

    /// Sizes the table of last uses for all namespaces that evict, and counts it against the node's memory.
    pub fn reserve_last_uses(&self) {
        let limits = self.namespaces.all().filter_map(|namespace| active_eviction(&namespace.settings()));
        if let Some(data_bytes) = limits.map(|(_, bytes_max)| bytes_max).reduce(u64::saturating_add) {
            self.namespaces.last_uses.reserve(data_bytes, self.settings.memory_bytes);
            self.lend_ranks();
        }
    }

    /// Persists that a namespace is dropped and then drops its trees. After a crash in between, the next
    /// start drops them. The caller must hold `changing_namespaces`, which prevents the creation of trees.
    pub fn remove(&self, id: u16) -> Result<()> {
        self.persist_drop(id, Batch::new())?;

        self.namespaces.remove(id);
        self.pubsub.forget(id);
        self.pubsub.invalidate_client_caches();
        table::drop_trees(&self.store, id)
    }

    /// Durably records that a namespace is dropped, together with `batch`. Namespaces that are created afterwards begin in
    /// a higher epoch, so that no version which a client has read from this one stands for another value.
    fn persist_drop(&self, id: u16, mut batch: Batch) -> Result<()> {
        self.system.put_namespace(&mut batch, id, &Row::Dropped);

        // Replicas get their epochs from the cluster map, which follows the same rule.
        let is_replicated = self.standalone_mode.replication_mode() == ReplicationMode::Replicated;
        let has_versions = self.namespaces.get(id).is_some_and(Namespace::has_trees);
        let epoch = if has_versions && !is_replicated { self.system.next_epoch(&mut batch)? } else { 0 };

        self.write_with_retry(&batch, Durability::Synced)?.wait()?;
        self.first_epoch.fetch_max(epoch, Relaxed);
        Ok(())
    }
}

/// Fails if a change is meant for the namespace `expected_id`, but its name now belongs to another `id`.
pub fn check_not_replaced(name: &str, id: u16, expected_id: Option<u16>) -> Result<()> {
    if expected_id.is_some_and(|expected| expected != id) {
        return Err(Error::TryAgain(format!("namespace {name} has been replaced meanwhile")));
    }
    Ok(())
}

/// Returns the error text for an attempt to recreate a database that has been used.
pub fn used_database(name: &str) -> String {
    format!(
        "database {name} has been used, and cannot be recreated while it may hold keys: `NAMESPACE DROP {name}` deletes all its data"
    )
}
