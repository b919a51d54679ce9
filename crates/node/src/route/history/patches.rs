//! The reads of a namespace that a standby needs.

use super::calls::{ANY_AGE, unexpected};
use super::points::HistoryPoint;
use crate::node::Node;
use bytes::Bytes;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_catalog::tasks::Boxed;
use kvorum_catalog::version::Feature;
use kvorum_catalog::{ShardId, ShardRange};
use kvorum_execute::history::{Extent, HistoryReply, HistoryWork, RequestPage, RequestRecord};
use kvorum_history::{FeedPage, FeedQuery, Position, Stamp, StoredPage, StoredPlace, Wanted};
use kvorum_model::ErrorReply;

/// The state of a namespace's history, as far as it decides whether a cut through all namespaces must read it.
#[derive(Debug, Clone, Copy, Default)]
pub struct HistoryActivity {
    /// The stamps between which the history lies.
    pub extent: Extent,
    /// Whether a transaction across groups holds a lock, and may commit below the highest stamp of another namespace.
    pub has_locks: bool,
}

fn query_for_patches(bytes_max: u32) -> FeedQuery {
    let wanted = Wanted { patches: true, ..Wanted::default() };
    FeedQuery { count: u64::MAX, bytes_max: bytes_max.into(), values_of: None, wanted }
}

impl Node {
    /// Returns whether the cluster version includes a feature.
    pub fn has_feature(&self, feature: Feature) -> bool {
        feature.is_in(self.inner.cluster_version())
    }

    /// Returns the present state of a namespace's history, without advancing it.
    pub fn history_activity(&self, namespace: NamespaceId) -> Boxed<'_, Result<HistoryActivity, ErrorReply>> {
        Box::pin(async move {
            let shards = ShardRange::all_of(namespace);
            let replies =
                self.ask_groups(namespace, shards, Stamp::default(), |_| HistoryWork::Activity).await?;

            let mut activity = HistoryActivity::default();
            for reply in replies {
                let HistoryReply::Activity { extent, has_locks } = reply else { return Err(unexpected()) };
                activity.extent = activity.extent.and(extent);
                activity.has_locks |= has_locks;
            }
            Ok(activity)
        })
    }

    /// Makes all further commits of a namespace exceed `stamp`, which may come from another namespace.
    pub fn advance_history(
        &self,
        namespace: NamespaceId,
        stamp: Stamp,
    ) -> Boxed<'_, Result<Extent, ErrorReply>> {
        Box::pin(self.extent(namespace, ShardRange::all_of(namespace), stamp, ANY_AGE))
    }

    /// Like [`Node::patches`], up to a stamp to which the history has been [advanced](Node::advance_history).
    pub fn patches_until(
        &self,
        namespace: NamespaceId,
        after: Position,
        last: Stamp,
        bytes_max: u32,
    ) -> Boxed<'_, Result<FeedPage, ErrorReply>> {
        Box::pin(async move {
            self.read_feed(namespace, after, Position::end_of(last), &[], &query_for_patches(bytes_max)).await
        })
    }

    /// Returns about `bytes_max` of the idempotency records that a namespace has after `stamp`, beginning at the key
    /// `from` in `shard`. An empty key means the start of that shard. The page's `next` is the shard and key at which to
    /// continue, or `None` after the last shard.
    pub fn request_records(
        &self,
        namespace: NamespaceId,
        stamp: Stamp,
        shard: u16,
        from: Bytes,
        bytes_max: u32,
    ) -> Boxed<'_, Result<RequestPage, ErrorReply>> {
        Box::pin(async move {
            // The key applies to the first shard of a request, so a shard that is continued is read by itself.
            let rest = ShardRange { first: ShardId::of(namespace, shard), count: namespace.shards() - shard };
            let shards = if from.is_empty() { self.history_groups(rest)[0] } else { rest.first.into() };

            let work = |_| HistoryWork::ReadRequests { from: from.clone(), bytes_max };
            let mut all = RequestPage::default();
            for reply in self.ask_groups(namespace, shards, stamp, work).await? {
                let HistoryReply::Requests { page } = reply else { return Err(unexpected()) };
                all.records.extend(page.records);
                if page.next.is_some() {
                    return Ok(RequestPage { next: page.next, ..all });
                }
            }

            all.next = (shards.end() < namespace.shards()).then(|| (shards.end(), Bytes::new()));
            Ok(all)
        })
    }

    /// Stores idempotency records of another namespace durably in a shard.
    pub fn store_request_records(
        &self,
        namespace: NamespaceId,
        shard: u16,
        records: Vec<RequestRecord>,
    ) -> Boxed<'_, Result<(), ErrorReply>> {
        Box::pin(async move {
            if !records.iter().all(RequestRecord::is_valid) {
                return Err(ErrorReply::new("ERR the source has sent a malformed record of a request id"));
            }

            let shards = ShardId::of(namespace, shard).into();
            let work = |_| HistoryWork::StoreRequests { records: records.clone() };
            self.ask_groups(namespace, shards, Stamp::default(), work).await.map(drop)
        })
    }

    /// Returns about `bytes_max` bytes of the changes after a position, with patches as their values, and the stamp of
    /// the present.
    pub fn patches(
        &self,
        namespace: NamespaceId,
        after: Position,
        bytes_max: u32,
    ) -> Boxed<'_, Result<(FeedPage, Stamp), ErrorReply>> {
        Box::pin(async move {
            let (_, present) = self.feed_range(namespace, HistoryPoint::Position(after)).await?;
            let query = query_for_patches(bytes_max);
            let page = self.read_feed(namespace, after, present, &[], &query).await?;
            Ok((page, present.stamp))
        })
    }

    /// Returns a page of about `bytes_max` bytes with keys in their stored form, as they were at `stamp` (a position in
    /// the history). With `shard`, these are its keys from the place `from` on. Without it, only the key of `from` is
    /// read.
    pub fn stored<'f>(
        &'f self,
        namespace: NamespaceId,
        stamp: Stamp,
        shard: Option<u16>,
        from: &'f StoredPlace,
        bytes_max: u32,
    ) -> Boxed<'f, Result<StoredPage, ErrorReply>> {
        Box::pin(async move {
            let index = shard.unwrap_or_else(|| namespace.index_of(&from.key));
            let work = |_| HistoryWork::Stored { from: from.clone(), is_single: shard.is_none(), bytes_max };

            match self.ask_groups(namespace, ShardId::of(namespace, index).into(), stamp, work).await?.pop() {
                Some(HistoryReply::Stored { page }) => Ok(page),
                _ => Err(unexpected()),
            }
        })
    }

    /// Returns a stamp (a position in the history) after which no client's write can be committed in `namespace`, as
    /// long as the link of `holder` has `revision`. A link is the relation between a primary and its standby. `holder`
    /// is the namespace that stores it: `namespace` itself, or the one that holds the link of the whole cluster. The
    /// link's role must not allow writes.
    pub fn fence(
        &self,
        namespace: NamespaceId,
        holder: NamespaceId,
        revision: u64,
    ) -> Boxed<'_, Result<Stamp, ErrorReply>> {
        Box::pin(async move {
            let work = if holder == namespace {
                HistoryWork::Fence { revision }
            } else {
                HistoryWork::FenceByCluster { holder: holder.id(), revision }
            };
            let extent = self
                .ask_for_extent(namespace, ShardRange::all_of(namespace), Stamp::default(), &work)
                .await?;
            Ok(extent.clock)
        })
    }
}
