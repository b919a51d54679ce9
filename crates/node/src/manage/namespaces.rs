//! Creates, changes and drops namespaces.

use crate::node::Node;
use kvorum_catalog::namespace::{DATABASES_MAX, Mode, NamespaceId, database_number};
use kvorum_catalog::settings::{NamespaceChange, NamespaceSettings, check_name};
use kvorum_catalog::tasks::{Boxed, blocking};
use kvorum_catalog::{Error, Result};
use kvorum_engine::Durability;
use kvorum_execute::consistency::{Consistency, EffectiveConsistency, NODES, Quorum};
use kvorum_execute::namespaces::{Namespace, NamespaceInfo, info};
use std::ops::Range;

/// A handle for managing a node's namespaces, returned by [`Node::namespaces`](crate::Node::namespaces).
#[derive(Clone)]
pub struct Namespaces {
    pub(super) node: Node,
    /// Whether the changes repeat those of a source, so that a standby cluster accepts them.
    pub(super) is_follower: bool,
}

impl Node {
    /// Returns the namespace that has taken the place of this one, or else the namespace itself. A database is replaced
    /// when it is recreated, and any namespace by a new copy of it.
    pub fn current(&self, namespace: NamespaceId) -> NamespaceId {
        self.inner.namespaces.current(namespace)
    }

    /// Returns a handle to list, create, change and drop namespaces.
    pub fn namespaces(&self) -> Namespaces {
        Namespaces { node: self.clone(), is_follower: false }
    }

    /// Returns the effective consistency settings in a namespace for a connection that has requested `asked`.
    ///
    /// # Errors
    /// [`Error::NoNamespace`]; [`Error::Invalid`] if the quorum needs more replicas than there are.
    pub fn effective_consistency(
        &self,
        namespace: NamespaceId,
        asked: &Consistency,
    ) -> Result<EffectiveConsistency> {
        let entry = self.inner.namespaces.get(namespace.id()).filter(|entry| !entry.is_dropped());
        let entry =
            entry.ok_or_else(|| Error::NoNamespace(format!("with the id {} any more", namespace.id())))?;
        let settings = entry.settings();

        // Validate the quorum in strong namespaces too, because the connection may switch to an available
        // one.
        let nodes = self.inner.cluster.get().map_or(NODES, |cluster| cluster.available.nodes().max(NODES));
        let quorum = Quorum { ack: asked.ack, from: asked.from }.resolve(nodes, settings.replication)?;

        let (read, quorum) = match namespace.mode() {
            Mode::Strong => (Some(asked.read.unwrap_or(settings.read)), None),
            Mode::Available => (None, Some(quorum)),
        };

        // The replicas of a strong namespace sync every write, whatever the class.
        let is_replicated_log = namespace.mode() == Mode::Strong && self.inner.standalone().is_none();
        let durability = if is_replicated_log {
            Durability::Synced
        } else {
            entry.durability(asked.durability, self.durability())
        };
        Ok(EffectiveConsistency { read, quorum, durability })
    }
}

impl Namespaces {
    /// Returns all namespaces: the numbered databases first, then the others in order of creation.
    pub fn list(&self) -> Vec<NamespaceInfo> {
        self.node.inner.namespaces.all().map(info).collect()
    }

    /// Returns the namespace with this name.
    pub fn get(&self, name: &[u8]) -> Option<NamespaceInfo> {
        self.node.inner.namespaces.named(name).map(info)
    }

    /// Returns the namespace with this handle, unless it was dropped.
    pub fn by_id(&self, id: NamespaceId) -> Option<NamespaceInfo> {
        self.node.inner.namespaces.get(id.id()).filter(|namespace| !namespace.is_dropped()).map(info)
    }

    /// Returns the bytes that counted towards a namespace's `max-size` at the last measurement on this node, or
    /// 0 if it has no limit.
    pub fn used_bytes(&self, id: NamespaceId) -> u64 {
        self.node.inner.namespaces.get(id.id()).map_or(0, Namespace::used_bytes)
    }

    /// Creates a namespace durably. A numbered database that exists but is unused is recreated with these
    /// settings, which allows a different number of shards.
    ///
    /// # Errors
    /// [`Error::Exists`]; [`Error::Invalid`] if the name or the settings are invalid, or a limit is reached.
    pub fn create<'f>(
        &'f self,
        name: &'f str,
        settings: NamespaceSettings,
    ) -> Boxed<'f, Result<NamespaceInfo>> {
        Box::pin(async move {
            // A standby cluster copies its namespaces from its primary. So this fails on a standby, and the last step
            // fails if a switch of the two has overtaken the change.
            self.begin_copied_change().await?;
            let info = self.store_new(name, self.with_link_to_cluster(settings)).await?;
            // With a standby cluster, the namespace accepts writes only once its history has started.
            let info = self.start_or_stop_history(info, false).await?;
            self.await_first_role(info.id).await;
            self.confirm_copied_change().await.map(|()| info)
        })
    }

    /// Starts or discards the history of a namespace, as its new settings say, and returns `info`. `had_history` says
    /// whether it had one before.
    async fn start_or_stop_history(&self, info: NamespaceInfo, had_history: bool) -> Result<NamespaceInfo> {
        if had_history || info.settings.history_ms > 0 {
            Box::pin(self.node.apply_history_setting(info.id)).await?;
        }
        Ok(info)
    }

    /// Validates the name and the settings of a new namespace, and creates it. A name that consists of digits is that
    /// of a numbered database. A hold on expiry begins now, unless it is copied from a source cluster.
    async fn store_new(&self, name: &str, mut settings: NamespaceSettings) -> Result<NamespaceInfo> {
        // A standby holds the same keys as its source.
        if let Some(since) = &mut settings.expiry_held_since
            && !self.is_follower
        {
            *since = self.node.now_ms();
        }
        settings.check()?;

        if name.bytes().all(|byte| byte.is_ascii_digit()) && !name.is_empty() {
            self.check_is_not_followed(name)?;
            return self.create_database(name, settings).await;
        }

        check_name(name)?;
        self.add(name, settings).await
    }

    /// Creates a namespace whose name and settings are valid.
    async fn add(&self, name: &str, settings: NamespaceSettings) -> Result<NamespaceInfo> {
        if let Some(cluster) = self.node.inner.cluster.get() {
            return self.agree_on_new(&cluster.control, name, settings).await;
        }

        let node = self.node.clone();
        let name = name.to_owned();
        blocking(move || node.inner.create_namespace(&name, &settings)).await
    }

    /// Changes the settings of a namespace durably.
    ///
    /// # Errors
    /// [`Error::NoNamespace`]; [`Error::Invalid`] if the settings are invalid.
    pub fn set<'f>(
        &'f self,
        name: &'f str,
        changes: Vec<NamespaceChange>,
    ) -> Boxed<'f, Result<NamespaceInfo>> {
        Box::pin(async move {
            // A standby cluster copies some settings from its primary. Changing those fails on a standby, and if a
            // switch of the two has overtaken the change.
            let is_copied = changes.iter().any(NamespaceChange::is_copied_to_standby);
            if is_copied {
                self.begin_copied_change().await?;
            }
            self.check_keeps_link(name, &changes)?;

            let info = self.set_unless_replaced(name, None, changes).await?;
            if is_copied {
                self.confirm_copied_change().await?;
            }
            Ok(info)
        })
    }

    /// Like [`Namespaces::set`], but fails if the name no longer belongs to `expected_id`, and makes none of the checks
    /// that concern a standby. If the setting `history` changes, the history is started or discarded before this
    /// returns.
    pub(super) async fn set_unless_replaced(
        &self,
        name: &str,
        expected_id: Option<u16>,
        changes: Vec<NamespaceChange>,
    ) -> Result<NamespaceInfo> {
        self.refresh_for_change().await?;
        let sets_history = changes.iter().any(|change| matches!(change, NamespaceChange::HistoryMs(_)));
        let had_history = self.get(name.as_bytes()).is_some_and(|info| info.settings.history_ms > 0);

        let info = self.store_changes(name, expected_id, changes).await?;
        if sets_history { self.start_or_stop_history(info, had_history).await } else { Ok(info) }
    }

    /// Durably changes the settings of a namespace: in a cluster through the control plane, and otherwise in the store.
    /// A hold on expiry begins now, unless it is copied from a source cluster.
    async fn store_changes(
        &self,
        name: &str,
        expected_id: Option<u16>,
        mut changes: Vec<NamespaceChange>,
    ) -> Result<NamespaceInfo> {
        for change in &mut changes {
            if let NamespaceChange::ExpiryHeldSince(Some(since)) = change
                && !self.is_follower
            {
                *since = self.node.now_ms();
            }
        }

        if let Some(cluster) = self.node.inner.cluster.get() {
            return self.agree_on_settings(&cluster.control, name, expected_id, changes).await;
        }

        let node = self.node.clone();
        let name = name.to_owned();
        blocking(move || node.inner.change_namespace(&name, expected_id, &changes)).await
    }

    /// Creates the databases with these numbers, unless they exist. They get the shard count of the node's settings.
    ///
    /// # Errors
    /// As [`Namespaces::create`].
    pub fn add_databases(&self, numbers: Range<u16>) -> Boxed<'_, Result<()>> {
        Box::pin(async move {
            let shards = self.node.settings().database_shards;
            for number in numbers {
                let name = number.to_string();
                if self.get(name.as_bytes()).is_some() {
                    continue;
                }

                self.refresh_for_change().await?;
                let settings = NamespaceSettings { shards, ..NamespaceSettings::new(Mode::Strong) };
                if let Err(error) = self.add(&name, self.with_link_to_cluster(settings)).await {
                    // Another node or connection may have been faster.
                    self.refresh_for_change().await?;
                    self.get(name.as_bytes()).ok_or(error)?;
                }
            }
            Ok(())
        })
    }

    /// Returns the numbered databases in order.
    pub fn databases(&self) -> Vec<NamespaceId> {
        self.node.inner.namespaces.databases().all().collect()
    }

    /// Creates a numbered database, or gives an unused one other settings.
    async fn create_database(&self, name: &str, settings: NamespaceSettings) -> Result<NamespaceInfo> {
        if database_number(name).is_none() {
            let last = DATABASES_MAX - 1;
            return Err(Error::Invalid(format!(
                "{name:?} is not a valid namespace name: numbers are reserved for the databases 0 to {last}"
            )));
        }
        if settings.mode != Mode::Strong {
            return Err(Error::Invalid(format!("{name} is a numbered database, which must be strong")));
        }

        if self.get(name.as_bytes()).is_none() {
            return self.add(name, settings).await;
        }
        if self.get(name.as_bytes()).is_some_and(|info| info.settings == settings) {
            return Err(Error::Exists(name.to_owned()));
        }

        self.recreate_database(name, Some(settings)).await
    }

    /// Replaces a numbered database with an empty one. New `settings` require that it has not been used. Without them,
    /// it keeps its own, except for its search indexes and its role as a primary or standby.
    async fn recreate_database(
        &self,
        name: &str,
        settings: Option<NamespaceSettings>,
    ) -> Result<NamespaceInfo> {
        // If this cluster has a standby, the empty database begins in the same role as a new namespace.
        let link = self
            .get(name.as_bytes())
            .and_then(|old| self.with_link_to_cluster(NamespaceSettings { link: None, ..old.settings }).link);

        if let Some(cluster) = self.node.inner.cluster.get() {
            return self.agree_on_database(&cluster.control, name, settings, link).await;
        }

        let node = self.node.clone();
        let name = name.to_owned();
        blocking(move || node.inner.create_database(&name, settings, link)).await
    }

    /// Durably drops a namespace and all its data. The name can be reused, and connections that have selected
    /// the namespace find it gone. A numbered database is emptied instead: it keeps its name and settings,
    /// and can be recreated with other settings.
    ///
    /// # Errors
    /// [`Error::NoNamespace`]; [`Error::Invalid`] for the built-in available namespace.
    pub fn drop<'f>(&'f self, name: &'f str) -> Boxed<'f, Result<()>> {
        Box::pin(async move {
            self.begin_copied_change().await?;
            self.check_is_not_active_link(name)?;
            self.remove(name).await?;
            self.confirm_copied_change().await
        })
    }

    /// Drops a namespace, or replaces it with an empty one if it is a numbered database.
    async fn remove(&self, name: &str) -> Result<()> {
        if self.get(name.as_bytes()).is_some_and(|info| info.id.number().is_some()) {
            let emptied = self.recreate_database(name, None).await?;
            // As after a creation: with a standby cluster, it accepts writes only once its history has started.
            let emptied = self.start_or_stop_history(emptied, false).await?;
            self.await_first_role(emptied.id).await;
            return Ok(());
        }

        if let Some(cluster) = self.node.inner.cluster.get() {
            return self.agree_on_drop(&cluster.control, name).await;
        }

        let node = self.node.clone();
        let name = name.to_owned();
        blocking(move || node.inner.drop_namespace(&name)).await
    }
}
