//! The reads of a namespace that a standby needs.

use super::calls::unexpected;
use super::points::HistoryPoint;
use crate::node::Node;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_catalog::tasks::Boxed;
use kvorum_catalog::{ShardId, ShardRange};
use kvorum_execute::{HistoryReply, HistoryWork};
use kvorum_history::{FeedPage, FeedQuery, Position, Stamp, StoredPage, StoredPlace, Wanted};
use kvorum_model::ErrorReply;

impl Node {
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
            let wanted = Some(Wanted { patches: true, ..Wanted::default() });
            let query = FeedQuery { count: u64::MAX, bytes_max: bytes_max.into(), value_tag: None, wanted };
            Ok((self.read_feed(namespace, after, present, &[], &query).await?, present.stamp))
        })
    }

    /// Returns keys in their stored form at a stamp: those of `shard` from a place on, or without a shard one key.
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

    /// Returns a stamp after which no client's write can be committed, as long as the namespace's link has `revision`.
    /// Its role must not allow writes.
    pub fn fence(&self, namespace: NamespaceId, revision: u64) -> Boxed<'_, Result<Stamp, ErrorReply>> {
        Box::pin(async move {
            let work = HistoryWork::Fence { revision };
            Ok(self
                .extent_after(namespace, ShardRange::all_of(namespace), Stamp::default(), &work)
                .await?
                .clock)
        })
    }
}
