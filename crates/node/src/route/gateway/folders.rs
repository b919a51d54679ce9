//! Folder listings of a namespace, across the nodes that have its shards.

use super::detached::DetachedRouting;
use super::execution_site::ExecutionSite;
use super::router::Router;
use super::scan::unexpected_reply;
use crate::available;
use crate::node::Node;
use crate::route::wire::forward_codec::{CommandOutcome, ForwardReply, Work};
use kvorum_catalog::tasks::{Boxed, spawn_blocking};
use kvorum_catalog::{Error, Mode, NamespaceId, Result};
use kvorum_control::Map;
use kvorum_engine::{Sequence, Snapshot};
use kvorum_execute::keyspace::{FolderPage, FolderQuery, ShardListing, Walk};
use kvorum_execute::standalone::commit;
use kvorum_model::{ErrorReply, Reply};
use std::collections::BTreeSet;

impl Node {
    /// Lists the keys of a namespace as folders, in key order across all shards. Waits until the listed state
    /// is durable.
    ///
    /// # Errors
    /// Fails like a read command.
    pub fn folders<'f>(
        &'f self,
        namespace: NamespaceId,
        query: &'f FolderQuery,
    ) -> Boxed<'f, Result<FolderPage, ErrorReply>> {
        Box::pin(async move {
            let Some(cluster) = self.inner.cluster.get() else {
                return self.own_folders(namespace, query, self.inner.store.snapshot()).await;
            };

            let is_unused = |map: &Map| {
                map.namespaces.get(&namespace.id()).is_some_and(|row| !row.active && !row.dropped)
            };
            if namespace.mode() == Mode::Strong
                && is_unused(&cluster.control.map())
                // This node's map may be outdated, so ask the control plane too.
                && is_unused(&*cluster.current_map().await.map_err(|error| error.error_reply())?)
            {
                // The namespace has no shards yet, and a listing should not create them.
                return Ok(FolderPage::default());
            }

            let detached = DetachedRouting::default();
            let router = detached.router(self, cluster);
            loop {
                match router.execution_site(namespace).await {
                    ExecutionSite::None(error) => return Err(error),
                    ExecutionSite::Members if namespace.mode() == Mode::Available => {
                        let found = available::folders(self, &cluster.available, namespace, query).await;
                        return found.map_err(|error| error.error_reply());
                    }
                    ExecutionSite::Members => return router.folders(namespace, query).await,
                    ExecutionSite::Standalone => {
                        // If standalone mode has ended meanwhile, the next pass finds the new site.
                        let snapshot = self.inner.standalone().map(|_guard| self.inner.store.snapshot());
                        if let Some(snapshot) = snapshot {
                            return self.own_folders(namespace, query, snapshot).await;
                        }
                    }
                }
            }
        })
    }

    /// Lists a namespace in standalone mode, from `snapshot` on a blocking thread, and waits until that state is
    /// durable.
    async fn own_folders(
        &self,
        namespace: NamespaceId,
        query: &FolderQuery,
        snapshot: Snapshot,
    ) -> Result<FolderPage, ErrorReply> {
        let node = self.clone();
        let query = query.clone();
        let reading = spawn_blocking(move || node.read_folders(namespace, &query, &snapshot));
        let read = reading.await.unwrap_or_else(|error| Err(Error::Storage(error.to_string())));
        let (page, depends_on) = read.map_err(|error| error.error_reply())?;

        if let Some(commit) = commit(&self.inner.local, depends_on, self.durability()) {
            commit.durable().await.map_err(|error| error.error_reply())?;
        }
        Ok(page)
    }

    /// Lists each shard of the namespace in `snapshot`, and merges the results into one page. Also returns the log
    /// sequence that must be durable before the page is sent. Blocks.
    fn read_folders(
        &self,
        namespace: NamespaceId,
        query: &FolderQuery,
        snapshot: &Snapshot,
    ) -> Result<(FolderPage, Sequence)> {
        let local = &self.inner.local;
        let now_ms = local.expiry_now(namespace);
        let hidden = BTreeSet::new();
        let expiry_time = local.namespaces.expiry_time(namespace.id(), now_ms);
        let mut walk = Walk::new(snapshot, namespace.mode(), expiry_time, &hidden);

        let parts = local.trees(namespace).map(|(_, tree)| query.read(tree, snapshot, &mut walk));
        let page = query.merge(parts.collect::<Result<_>>()?);

        // If the listing has left out an expired key, persist the time, so that the key stays expired after a restart.
        let expiry_sequence = match walk.expired() {
            Some(expires_at) => local.note_expiry(expires_at, now_ms, local.durability())?,
            None => 0,
        };
        Ok((page, expiry_sequence.max(snapshot.sequence())))
    }
}

impl Router<'_> {
    /// Asks the leaders of all shards at the same time for their part of a folder listing, and merges the parts into
    /// one page. Fails if any shard fails.
    async fn folders(&self, namespace: NamespaceId, query: &FolderQuery) -> Result<FolderPage, ErrorReply> {
        let work = Work::Folders(query.clone());
        let mut parts = Vec::new();

        for (shard, response) in self.ask_each_shard(namespace, &work).await {
            let answer = self.read(shard, response)?;
            let outcome = match &answer {
                ForwardReply::CommandOutcome { all, .. } => all.first(),
                _ => None,
            };

            match outcome {
                Some(CommandOutcome::Reply(Reply::Error(error))) => return Err(error.clone()),
                Some(CommandOutcome::Reply(reply)) => {
                    let listing =
                        ShardListing::of_reply(reply.clone()).ok_or_else(|| unexpected_reply(&answer))?;
                    parts.push(listing);
                }
                _ => return Err(unexpected_reply(&answer)),
            }
        }

        Ok(query.merge(parts))
    }
}
