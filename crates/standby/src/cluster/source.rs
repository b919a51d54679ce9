//! Answers the requests to a whole cluster.

use super::cut::CutReader;
use crate::concurrency::for_each;
use crate::messages::{Description, Request, encode, to_json};
use crate::peer::NAMESPACES_CHANGED;
use crate::site::{Result, Site, failure};
use crate::target::{Write, internal_key};
use bytes::Bytes;
use kvorum_catalog::link::{Access, Link, Point};
use kvorum_catalog::version::Feature;
use kvorum_history::{Position, Stamp};
use kvorum_model::{Code, ErrorReply};
use kvorum_node::{NamespaceId, NamespaceInfo, ReplyMemory};
use std::collections::BTreeMap;

/// The key that is deleted in order to create a barrier. Unlike a write, a deletion works on a full disk.
const BARRIER: &str = "barrier";

impl Site {
    /// Answers a `STANDBY READ` request that is addressed to the whole cluster, and returns the encoded reply. `reader`
    /// keeps the connection's position between two requests for changes (cuts).
    pub(crate) async fn answer_for_cluster(
        &self,
        request: Request,
        reader: &mut Option<Box<CutReader>>,
        memory: &mut impl ReplyMemory,
    ) -> Result<Bytes> {
        // Find the namespace that holds the cluster's link. This node's list may be outdated, but a cut refreshes it
        // after it has read the changes, and a description does so by itself.
        let namespaces = self.namespaces();
        let refreshes_later = matches!(request, Request::Cut { .. } | Request::Describe { .. });
        let holder = match namespaces.cluster_link() {
            Some(holder) if refreshes_later => Some(holder),
            _ => namespaces.latest_cluster_link().await?,
        };

        let Some(holder) = holder else { return self.answer_without_link(&request) };
        let is_loading = holder.settings.link().role.access() == Access::Loading;
        Ok(match request {
            Request::Catalog { closes: true } | Request::Cut { .. } if is_loading => {
                return Err(failure("the source has no complete data itself"));
            }
            Request::Catalog { closes: true } => to_json(&self.closed_catalog(&holder).await?),
            Request::Catalog { closes: false } => to_json(&self.catalog(Stamp::default())),
            Request::Cut { members, revision, bytes } => {
                // The reader is taken out, so that nothing continues after a failed request.
                let continued = reader.take();
                // A request that lists the members starts a new reader.
                let begun = members.map(|members| CutReader::new(self, &members)).transpose()?.map(Box::new);
                let mut current =
                    begun.or(continued).ok_or_else(|| failure("the connection has been replaced"))?;

                let mut changes = namespaces.changes();
                changes.mark_unchanged();
                let cut = current.read(self, &holder, revision, bytes, memory).await;
                // A member that is dropped during the read makes it fail, perhaps for lack of a history, but the standby
                // need neither copy again nor pause.
                if cut.as_ref().is_err_and(|error| error.code() != Code::RolledBack) {
                    namespaces.refresh().await?;
                    if changes.has_changed().unwrap_or(true) {
                        return Err(ErrorReply::new(NAMESPACES_CHANGED));
                    }
                }

                let cut = cut?;
                *reader = Some(current);
                encode(&cut)
            }
            Request::Forks => to_json(&self.forks(holder.id).await?),
            Request::UnreplicatedWithKeys => to_json(&self.unreplicated_with_keys(&holder).await?),
            Request::Lacks { state } => to_json(&self.cluster_lacks(&holder, state).await?),
            other => {
                let reads_own_past = false;
                self.answer(holder.id, other, reads_own_past, memory).await?
            }
        })
    }

    /// Answers a request to a cluster that has no link. Only the description, the catalog and the rollback check are
    /// available.
    fn answer_without_link(&self, request: &Request) -> Result<Bytes> {
        match request {
            Request::Describe { .. } => Ok(to_json(&Description {
                history: self.cluster_point(),
                link: Link { covers_cluster: true, ..Link::default() },
                follows_caches: self.node.has_feature(Feature::WholeStandbys),
                ..Description::default()
            })),
            Request::Catalog { closes: false } => Ok(to_json(&self.catalog(Stamp::default()))),
            // The standby learns from the description that this is not the source that it has followed.
            Request::Lacks { .. } => Ok(to_json(&false)),
            _ => Err(failure("this cluster has no standby")),
        }
    }

    /// Returns whether this cluster is known to have lost `state`, a state of one of its replicated namespaces or of
    /// `holder`, because its disks have been rolled back.
    async fn cluster_lacks(&self, holder: &NamespaceInfo, state: Point) -> Result<bool> {
        let members = self.namespaces().members();
        match members.iter().chain([holder]).find(|member| self.point(member, 0).origin == state.origin) {
            Some(member) => self.lacks(member, state).await,
            // A request for changes finds out whether the namespace was dropped or rolled back.
            None => Ok(false),
        }
    }

    /// Returns the member that has the history of each point, or `None` for one that has been dropped or is a cache now.
    pub(crate) async fn find_members(&self, points: &[Point]) -> Result<Vec<Option<NamespaceInfo>>> {
        let found = self.find_known_members(points);
        if found.as_ref().is_ok_and(|found| found.iter().all(Option::is_some)) {
            return found;
        }

        // The standby deletes what is missing here, so refresh this node's map of the namespaces, and look again.
        self.namespaces().latest_cluster_link().await?;
        self.find_known_members(points)
    }

    /// Returns the member that has the history of each point according to this node's map, or `None` for a namespace that
    /// is no longer a member. Fails if a namespace has been replaced by a copy, or if this cluster has no trace of it,
    /// which means that it was rolled back.
    pub(super) fn find_known_members(&self, points: &[Point]) -> Result<Vec<Option<NamespaceInfo>>> {
        let members = self.namespaces().members().into_iter();
        // Unlike its origin, the lineage of a namespace stays the same when a copy replaces it.
        let by_lineage: BTreeMap<_, _> = members.map(|info| (self.point(&info, 0).lineage, info)).collect();

        let find = |point: &Point| match by_lineage.get(&point.lineage) {
            Some(info) if self.point(info, 0).has_history_of(*point) => Ok(Some(info.clone())),
            Some(info) => Err(ErrorReply::new(format!(
                "HISTORYGONE namespace {} has been replaced by a copy",
                info.name
            ))),
            None if self.has_had_namespace(point.origin) => Ok(None),
            None => Err(ErrorReply::new("ROLLEDBACK the source has lost a namespace")),
        };
        points.iter().map(find).collect()
    }

    fn has_had_namespace(&self, origin: u64) -> bool {
        (0..=self.namespaces().last_id()).rev().any(|id| self.node.origin_of_id(id) == origin)
    }

    /// Returns the stamp of a new change in the holder. A standby that reaches it has everything that was acknowledged
    /// before this call. The holder is the namespace that stores the cluster's link. The change deletes a key that need
    /// not exist, and its stamp is then read from the holder's history.
    pub(crate) async fn new_barrier(&self, holder: NamespaceId) -> Result<Stamp> {
        let mut after = Position::end_of(self.node.history_activity(holder).await?.extent.clock);

        // The history lists only the ordinary key, and the internal one marks the transaction as that of the link.
        let writes = [Bytes::from_static(BARRIER.as_bytes()), internal_key(BARRIER)].map(Write::delete);
        // The deletion changes no data, so its unknown outcome must not look like that of a client's write.
        self.write_internal(holder, &writes).await.map_err(|error| match error.code() {
            Code::Unknown => ErrorReply::new("TRYAGAIN the cluster's link has no leader"),
            _ => error,
        })?;

        // The change of a concurrent call may come first. It is just as new.
        loop {
            let (page, present) = self.node.patches(holder, after, 1).await?;
            if let Some(change) = page.changes.first() {
                return Ok(change.position.stamp);
            } else if page.end.completed() >= present {
                return Err(ErrorReply::new("TRYAGAIN the history of the cluster's link has been restarted"));
            }
            after = page.end;
        }
    }

    /// Returns a barrier after the last write of a cluster whose role allows no more.
    pub(crate) async fn fence_cluster(&self, holder: &NamespaceInfo) -> Result<Stamp> {
        let revision = holder.settings.link().revision;
        for_each(self.namespaces().members(), |member| self.node.fence(member.id, holder.id, revision))
            .await?;
        self.new_barrier(holder.id).await
    }
}
