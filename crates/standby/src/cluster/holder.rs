//! The namespace that holds the link of the cluster, and what that link requires of the other namespaces.

use crate::address::is_remote;
use crate::concurrency::for_each;
use crate::site::{Result, Site, failure};
use kvorum_catalog::link::{CLUSTER_LINK_NAME, HISTORY_MS_DEFAULT, Link, Role};
use kvorum_catalog::tasks::Boxed;
use kvorum_node::{Mode, NamespaceChange, NamespaceId, NamespaceInfo, NamespaceSettings};
use std::time::Duration;

const UPGRADE_CHECK_EVERY: Duration = Duration::from_secs(1);

/// How long the namespace that stores the cluster's link keeps its history. It has no user keys, so this can be short.
const HOLDER_HISTORY_MS: u64 = 30_000;

impl Site {
    /// Returns the namespace that holds the link of the cluster, if there is one.
    pub fn cluster_holder(&self) -> Boxed<'_, Result<Option<NamespaceId>>> {
        Box::pin(async move { Ok(self.namespaces().latest_cluster_link().await?.map(|holder| holder.id)) })
    }

    /// Creates the namespace that holds the link of the cluster.
    pub fn create_cluster_holder(&self) -> Boxed<'_, Result<NamespaceId>> {
        Box::pin(async move {
            if self.namespaces().get(CLUSTER_LINK_NAME.as_bytes()).is_some() {
                return Err(failure(format!(
                    "the link of a cluster needs the name of the namespace {CLUSTER_LINK_NAME}"
                )));
            }

            let link = Link { covers_cluster: true, ..Link::default().next(Role::Primary) };
            let settings = NamespaceSettings {
                shards: 1,
                history_ms: HOLDER_HISTORY_MS,
                link: Some(Box::new(link)),
                ..NamespaceSettings::new(Mode::Strong)
            };
            Ok(self.namespaces().create(CLUSTER_LINK_NAME, settings).await?.id)
        })
    }

    /// Drops the namespace of the cluster's link after the command that created it has failed. It stays if the link is in use.
    pub fn drop_unused_cluster_holder(&self) -> Boxed<'_, ()> {
        Box::pin(async move { _ = self.namespaces().drop(CLUSTER_LINK_NAME).await })
    }

    /// Fails if a command for the link of a namespace can only have been meant for that of the cluster. That is so if
    /// `namespace` holds the cluster's link, or if the cluster is linked and `namespace` has no link of its own and the
    /// command creates none.
    pub fn check_is_own_link(&self, namespace: NamespaceId, creates_link: bool) -> Boxed<'_, Result<()>> {
        Box::pin(async move {
            let info = self.latest(namespace).await?;
            let Some(holder) = self.namespaces().cluster_link() else { return Ok(()) };

            let has_own_link = creates_link || info.settings.link().is_active();
            if holder.id == info.id || holder.settings.link().is_active() && !has_own_link {
                return Err(failure(
                    "this cluster is linked as a whole: use STANDBY CLUSTER, or kvorum standby without a namespace",
                ));
            }
            Ok(())
        })
    }

    /// Fails if a namespace has a link to another cluster, because the two links could be promoted separately.
    pub(crate) fn check_no_remote_namespace_links(&self) -> Result<()> {
        for info in self.namespaces().list().iter().filter(|info| !info.settings.link().covers_cluster) {
            let link = info.settings.link();
            let mut addresses = link.standbys.keys().map(String::as_str).chain(link.role.source());
            if let Some(address) = addresses.find(|address| is_remote(address)) {
                return Err(failure(format!(
                    "namespace {} is linked with {address}: first end that link",
                    info.name
                )));
            }
        }
        Ok(())
    }

    /// Starts a history in each member that has none. With `includes_caches`, the namespaces with `volatile-lru` get one
    /// too, which makes them members. That must wait until the standby can store such settings.
    pub(crate) async fn give_members_histories(&self, includes_caches: bool) -> Result<()> {
        let namespaces = &self.namespaces();
        let mut lacking = namespaces.lacking_history_for_cluster();
        lacking.retain(|info| includes_caches || info.settings.eviction.is_off());

        let started = for_each(lacking, |member| {
            let changes = vec![NamespaceChange::HistoryMs(HISTORY_MS_DEFAULT)];
            Box::pin(async move { Ok(namespaces.set(&member.name, changes).await?) })
        });
        started.await.map(drop)
    }

    /// Gives a history to each namespace that becomes a member, such as a cache whose eviction is switched off.
    pub(crate) async fn keep_histories_of_members(&self, holder: &NamespaceInfo) -> Result<()> {
        let mut changes = self.namespaces().changes();
        loop {
            let standbys = self.observed_standbys(holder);
            let includes_caches = standbys.iter().flatten().any(|standby| standby.follows_caches);
            self.give_members_histories(includes_caches).await?;

            // The upgrade of either cluster can be finalized without a change of the namespaces.
            if let Ok(changed) = tokio::time::timeout(UPGRADE_CHECK_EVERY, changes.changed()).await {
                changed.map_err(failure)?;
            }
        }
    }
}
