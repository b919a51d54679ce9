//! What the link of a whole cluster requires of the changes to its namespaces and function libraries.

use super::namespaces::Namespaces;
use kvorum_catalog::link::{HISTORY_MS_DEFAULT, Link, Role};
use kvorum_catalog::settings::{NamespaceChange, NamespaceSettings};
use kvorum_catalog::{Error, Mode, NamespaceId, Result};
use kvorum_execute::namespaces::{NamespaceInfo, info};
use std::time::Duration;

/// How long the creation of a namespace waits until it accepts writes. After that, the writes wait by themselves.
const FIRST_ROLE_WITHIN: Duration = Duration::from_secs(3);

impl Namespaces {
    /// Returns a handle for the tasks of a standby, whose changes are accepted although the cluster is not the primary.
    #[must_use]
    pub fn as_follower(self) -> Namespaces {
        Namespaces { is_follower: true, ..self }
    }

    /// Returns the namespace that holds the link of the cluster, if there is one.
    pub fn cluster_link(&self) -> Option<NamespaceInfo> {
        self.node.inner.namespaces.cluster_link().map(info)
    }

    /// Like [`Namespaces::cluster_link`], with every change that any node has acknowledged.
    pub async fn latest_cluster_link(&self) -> Result<Option<NamespaceInfo>> {
        self.refresh_for_change().await?;
        Ok(self.cluster_link())
    }

    /// Returns the namespaces whose keys the link of the cluster replicates.
    pub fn members(&self) -> Vec<NamespaceInfo> {
        let mut all = self.list();
        all.retain(|info| info.settings.is_replicated_with_cluster());
        all
    }

    /// Returns the namespaces that have no history, although the link of the cluster needs one.
    pub fn lacking_history_for_cluster(&self) -> Vec<NamespaceInfo> {
        let mut all = self.list();
        all.retain(|info| info.settings.history_ms == 0 && self.needs_history(&info.settings));
        all
    }

    fn needs_history(&self, settings: &NamespaceSettings) -> bool {
        settings.needs_history_for_cluster(self.node.inner.cluster_version())
    }

    /// Returns whether the roles of a namespace and of its cluster allow writes.
    pub fn allows_writes(&self, namespace: NamespaceId) -> bool {
        self.node.inner.namespaces.get(namespace.id()).is_some_and(|known| known.access().allows_writes())
    }

    /// Returns the highest id that a namespace has ever had.
    pub fn last_id(&self) -> u16 {
        let inner = &self.node.inner;
        match inner.cluster.get() {
            Some(cluster) => cluster.control.map().namespaces.keys().next_back().copied().unwrap_or(0),
            None => inner.system.next_namespace().map_or(u16::MAX, |next| next - 1),
        }
    }

    /// Returns whether this cluster decides on its namespaces and functions, instead of copying them from a source.
    pub fn accepts_changes(&self) -> bool {
        let is_primary = |holder: NamespaceInfo| holder.settings.link().role.access().allows_writes();
        self.is_follower || self.cluster_link().is_none_or(is_primary)
    }

    fn has_standby_cluster(&self) -> bool {
        self.cluster_link().is_some_and(|holder| !holder.settings.link().standbys.is_empty())
    }

    /// Prepares a change that a standby cluster copies from its source, and fails if this cluster is one.
    pub(super) async fn begin_copied_change(&self) -> Result<()> {
        self.refresh_for_change().await?;
        self.check_accepts_changes()
    }

    pub(super) fn check_accepts_changes(&self) -> Result<()> {
        if self.accepts_changes() {
            return Ok(());
        }
        Err(Error::Standby("This cluster takes its namespaces and functions from its primary.".to_owned()))
    }

    /// Prepares a change of users, which a standby may make too. Returns whether this cluster is a linked primary, so
    /// that the change needs [`Namespaces::confirm_copied_change`].
    pub async fn begin_change_of_users(&self) -> Result<bool> {
        if self.cluster_link().is_none() {
            return Ok(false);
        }

        self.refresh_for_change().await?;
        let is_handing_over =
            |holder: NamespaceInfo| matches!(holder.settings.link().role, Role::HandingOver { .. });
        // A switch exchanges the roles of the primary and its standby.
        if self.cluster_link().is_some_and(is_handing_over) {
            return Err(Error::TryAgain("users cannot be changed during a switch".to_owned()));
        }
        Ok(self.accepts_changes())
    }

    /// Fails if a switch has overtaken a change, so that the new primary may lack it.
    pub async fn confirm_copied_change(&self) -> Result<()> {
        if self.is_follower || self.cluster_link().is_none() {
            return Ok(());
        }
        if self.refresh_for_change().await.is_ok() && self.accepts_changes() {
            return Ok(());
        }
        Err(Error::Unknown("a switch to the standby may have overtaken the change".to_owned()))
    }

    /// Returns the settings for a new namespace. If a standby cluster is going to follow it, it gets a history, and a role
    /// in which its writes wait for that to start. The standby then needs no copy of it.
    pub(super) fn with_link_to_cluster(&self, mut settings: NamespaceSettings) -> NamespaceSettings {
        if self.is_follower || !self.has_standby_cluster() || !self.needs_history(&settings) {
            return settings;
        }

        if settings.history_ms == 0 {
            settings.history_ms = HISTORY_MS_DEFAULT;
        }
        settings.link = Some(Box::new(Link::default().next(Role::Replacing)));
        settings
    }

    /// Waits a limited time until a new namespace has left the role from [`Namespaces::with_link_to_cluster`].
    pub(super) async fn await_first_role(&self, id: NamespaceId) {
        let mut changes = self.changes();
        let is_starting = || self.by_id(id).is_some_and(|info| info.settings.link().role == Role::Replacing);
        // A caller without a standby need not have timers.
        if !is_starting() {
            return;
        }

        let started = async { while is_starting() && changes.changed().await.is_ok() {} };
        _ = tokio::time::timeout(FIRST_ROLE_WITHIN, started).await;
    }

    /// Fails if changes to the settings of the namespace `name` would break the link between this cluster and its
    /// standby. A standby follows a namespace through its history, so that history must not end, and a policy that ends
    /// the replication may be set only together with an explicit end of it. The namespace that holds an active link
    /// accepts no changes that a standby would copy.
    pub(super) fn check_keeps_link(&self, name: &str, changes: &[NamespaceChange]) -> Result<()> {
        if changes.iter().any(NamespaceChange::is_copied_to_standby) {
            self.check_is_not_active_link(name)?;
        }
        // The other checks do not apply to a standby's own tasks, which only repeat the changes of their source.
        let Some(before) = self.get(name.as_bytes()).filter(|_| !self.is_follower) else { return Ok(()) };

        let evicts = |change: &NamespaceChange| match *change {
            NamespaceChange::Eviction(eviction) => {
                !self.needs_history(&NamespaceSettings { eviction, ..NamespaceSettings::new(Mode::Strong) })
            }
            _ => false,
        };
        let keeps_history =
            before.settings.history_ms > 0 && !changes.contains(&NamespaceChange::HistoryMs(0));
        if changes.iter().any(evicts) && keeps_history && self.has_standby_cluster() {
            return Err(Error::Invalid(format!(
                "the standby of this cluster would not get the keys of a cache: to accept that, use NAMESPACE SET {name} history 0 eviction POLICY"
            )));
        }

        let after = before.settings.with(changes)?;
        let ends_history = before.settings.history_ms > 0 && after.history_ms == 0;
        if ends_history && self.needs_history(&after) && self.has_standby_cluster() {
            return Err(Error::Invalid(format!(
                "namespace {name} needs a history for the standby of this cluster"
            )));
        }
        Ok(())
    }

    /// Fails if the standby of this cluster follows the numbered database `name`, which therefore always counts as used.
    pub(super) fn check_is_not_followed(&self, name: &str) -> Result<()> {
        let is_member =
            self.get(name.as_bytes()).is_some_and(|info| info.settings.is_replicated_with_cluster());
        if is_member && self.has_standby_cluster() && !self.is_follower {
            return Err(Error::NotNow(format!(
                "database {name} cannot be recreated while this cluster has a standby: use NAMESPACE SET, or kvorum standby switch to change its number of shards"
            )));
        }
        Ok(())
    }

    /// Fails if `name` holds the link of the cluster, and that link is in use.
    pub(super) fn check_is_not_active_link(&self, name: &str) -> Result<()> {
        let holder = self.cluster_link().filter(|holder| holder.name == name);
        if holder.is_some_and(|holder| holder.settings.link().is_active()) {
            return Err(Error::NotNow(format!(
                "namespace {name} holds the link of this cluster: first run kvorum standby remove"
            )));
        }
        Ok(())
    }
}
