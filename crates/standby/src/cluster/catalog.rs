//! What a cluster defines besides its keys and its users.

use crate::concurrency::for_each;
use crate::site::{Result, Site};
use kvorum_catalog::link::Point;
use kvorum_history::{Stamp, StoredPlace};
use kvorum_model::ErrorReply;
use kvorum_node::{Libraries, NamespaceId, NamespaceInfo, NamespaceSettings};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The namespaces, the libraries and the settings of a cluster. Clusters of different releases exchange it as JSON.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Catalog {
    pub(super) namespaces: Vec<CatalogEntry>,
    pub(super) libraries: Libraries,
    /// The settings of the node that has answered.
    pub(super) node_settings: BTreeMap<String, String>,
    /// If the members are at one stamp, the barrier that this state has reached.
    pub(super) barrier: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct CatalogEntry {
    pub(super) name: String,
    pub(super) settings: NamespaceSettings,
    /// A state of the namespace, if it is a member.
    pub(super) member: Option<Point>,
}

/// Returns the last stamp of the millisecond of `stamp`, after that millisecond has passed. If a group closed it earlier,
/// its next commit would get a higher stamp than a later commit of a group that has not closed it yet.
pub(super) async fn end_of_millisecond(stamp: Stamp) -> Stamp {
    tokio::time::sleep(Duration::from_millis(1)).await;
    Stamp::last_of(stamp.time_ms())
}

impl Site {
    /// Returns whether a namespace had any key at a stamp of its history.
    pub(crate) async fn had_keys_at(&self, id: NamespaceId, stamp: Stamp) -> Result<bool> {
        let start = StoredPlace::default();
        let pages =
            for_each(0..id.shards(), |shard| self.node.stored(id, stamp, Some(shard), &start, 1)).await?;
        Ok(pages.iter().any(|page| !page.patches.is_empty()))
    }

    /// Returns the cluster's namespaces, libraries and settings as this node knows them. Each member (a namespace whose
    /// keys are replicated) is listed with its state at `stamp`. The barrier is left at 0.
    pub(super) fn catalog(&self, stamp: Stamp) -> Catalog {
        // The link itself, its copies and the standbys within the cluster belong to this cluster alone.
        let is_copied = |info: &NamespaceInfo| {
            let link = info.settings.link();
            !link.covers_cluster && link.role.is_primary_or_switching()
        };
        let entry = |info: NamespaceInfo| CatalogEntry {
            member: info.settings.is_replicated_with_cluster().then(|| self.point(&info, stamp.0)),
            settings: NamespaceSettings { link: None, ..info.settings },
            name: info.name,
        };

        Catalog {
            namespaces: self.namespaces().list().into_iter().filter(is_copied).map(entry).collect(),
            libraries: self.node.libraries(Libraries::clone),
            node_settings: self.server.settings_for_clients(),
            barrier: 0,
        }
    }

    /// Returns the catalog with all members at one stamp, after closing that stamp in each so that no later commit can
    /// get it. Fails with `TRYAGAIN` if the set of members changes meanwhile.
    ///
    /// Members are the namespaces that the cluster's link replicates, and `holder` is the namespace that stores the
    /// link.
    pub(super) async fn closed_catalog(&self, holder: &NamespaceInfo) -> Result<Catalog> {
        let member_ids = || Vec::from_iter(self.namespaces().members().into_iter().map(|member| member.id));
        // The holder's clock is read first, so the members' stamp covers every write that was acknowledged before it.
        let barrier = self.node.history_activity(holder.id).await?.extent.clock;
        let members = member_ids();

        let activities = for_each(members.clone(), |id| self.node.history_activity(id)).await?;
        let highest = activities.iter().map(|activity| activity.extent.clock).fold(barrier, Stamp::max);
        let stamp = end_of_millisecond(highest).await;
        for_each(members.clone(), |id| self.node.advance_history(id, stamp)).await?;

        // Called only to bring this node's list of namespaces up to date.
        self.namespaces().latest_cluster_link().await?;
        let catalog = Catalog { barrier: barrier.0, ..self.catalog(stamp) };
        if member_ids() != members {
            return Err(ErrorReply::new("TRYAGAIN the namespaces of the source are changing"));
        }
        Ok(catalog)
    }
}
