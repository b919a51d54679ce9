//! Fetches a paged reply from the leader of a group, one page at a time.

use super::detached::DetachedRouting;
use super::retry::{RetrySafety, TIMEOUT_MS};
use super::router::ShardResponse;
use crate::node::Node;
use crate::route::leader::pages::{RemotePage, next_page};
use crate::route::wire::forward_codec::Work;
use crate::runtime::now;
use bytes::Bytes;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::{Error, Result, ShardId};
use kvorum_execute::disk::LongRequest;
use kvorum_model::Reply;
use kvorum_sync::StoreId;

/// A handle to the rest of a reply, which is held by the node that led the group when the reply started.
pub(crate) struct RemoteRead {
    node: Node,
    at: StoreId,
    shard: ShardId,
    id: u64,
    left: usize,
}

impl Node {
    /// Asks the leader to start a paged reply. Returns the number of elements, the first page and a handle to
    /// the rest, or `None` if the command must be executed normally.
    pub(crate) async fn read_remotely(
        &self,
        request: &LongRequest,
    ) -> Result<Option<(usize, Reply, RemoteRead)>> {
        let (Some(cluster), Some(key)) = (self.inner.cluster.get(), request.words.get(1)) else {
            return Ok(None);
        };

        let namespace = request.namespace;
        let shard = shard_of(namespace, key);
        let detached = DetachedRouting::default();
        let router = detached.router(self, cluster);

        let work = Work::LongRead(request.words.clone());
        let part = match router.ask(shard.into(), namespace, RetrySafety::Read, &work, None).await {
            ShardResponse::Reply(answer) => RemotePage::of(answer)?,
            // Fall back to normal execution.
            ShardResponse::Refused(_) | ShardResponse::Unknown | ShardResponse::SeveralGroups { .. } => None,
        };

        Ok(part.map(|RemotePage { at, id, all, left, page }| {
            (all, page, RemoteRead { node: self.clone(), at, shard, id, left })
        }))
    }
}

impl RemoteRead {
    /// Returns the number of elements left after the last page.
    pub(crate) fn left(&self) -> usize {
        self.left
    }

    /// Fetches the next page of the reply from the node that holds it.
    pub(crate) async fn next(&mut self) -> Result<Reply> {
        let lost = || Error::Storage("the node that holds the rest of the reply cannot be reached".into());
        let cluster = self.node.inner.cluster.get().ok_or_else(lost)?;

        let answer = if self.at == cluster.me {
            next_page(&self.node, self.id).await
        } else {
            let detached = DetachedRouting::default();
            let router = detached.router(&self.node, cluster);
            let until = now().after_micros(TIMEOUT_MS.saturating_mul(1000));
            let work: Work<Bytes> = Work::NextPage(self.id);
            router.forward(self.at, self.shard, work, None, until).await.map_err(|_| lost())?
        };

        let part = RemotePage::of(answer)?.ok_or_else(lost)?;
        self.left = part.left;
        Ok(part.page)
    }
}
