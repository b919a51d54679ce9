//! Paged reads of one large collection, or of the keys of a namespace. All pages come from the same snapshot,
//! and only one is in memory at a time. In a cluster the group's leader holds the snapshot and builds each
//! page on request.

use super::key_list::KeyList;
use crate::node::Node;
use crate::route::RemoteRead;
use bytes::Bytes;
use kvorum_catalog::tasks::Boxed;
use kvorum_catalog::{Commit, Error, Result};
use kvorum_engine::{Durability, Sequence, Snapshot};
use kvorum_execute::disk::{LongRequest, Pages, State, blocking};
use kvorum_execute::namespaces::TreeLease;
use kvorum_execute::standalone::commit;
use kvorum_execute::{LocalStore, Request, Session};
use kvorum_model::{Keyspace, Reply, Run};
use std::sync::Arc;

/// A reply that is made page by page.
pub struct LongRead {
    left: usize,
    /// The first page, if it was read together with the number of elements.
    first: Option<Reply>,
    source: Source,
    lease: TreeLease,
}

enum Source {
    Here { pages: Box<Pages>, depends_on: (Sequence, Durability) },
    Leader(RemoteRead),
    Keys(Box<KeyList>),
}

impl Node {
    /// Returns whether `request` is a `KEYS` command that [`Node::read_long`] can serve.
    pub fn lists_keys_by_pages(&self, request: &Request<'_>) -> bool {
        matches!(request.spec.run, Run::Keyspace(Keyspace::Keys)) && !self.is_clustered()
    }

    /// Starts a paged reply to a request. Returns `None` if the request reads no large collection and must be
    /// executed normally. Nothing may be sent before [`LongRead::commit`] resolves.
    ///
    /// # Errors
    /// Fails if the group's leader cannot produce the reply.
    pub fn read_long<'f>(
        &'f self,
        session: &'f Session,
        request: &'f Request<'_>,
    ) -> Boxed<'f, Result<Option<LongRead>>> {
        Box::pin(async move {
            let copy = self.inner.namespaces.copy_of(request.namespace).filter(|_| session.follows_copies);
            let request = &Request { namespace: copy.unwrap_or(request.namespace), ..*request };
            let Some(lease) = self.inner.namespaces.lease_trees(request.namespace) else { return Ok(None) };

            if self.lists_keys_by_pages(request) {
                // If the arguments are invalid, normal execution reports the error.
                let Ok(list) = KeyList::new(self, request) else { return Ok(None) };
                return blocking(move || LongRead::of_keys(list, lease)).await?.map(Some);
            }

            let long_request = LongRequest::of(request.namespace, request.spec, request.args);
            let namespace_entry = self.inner.namespaces.get(request.namespace.id());
            let (Some(long_request), Some(namespace_entry)) = (long_request, namespace_entry) else {
                return Ok(None);
            };

            // A standalone namespace is read from a local snapshot, which is taken under the guard. Otherwise the
            // group's leader holds the snapshot.
            let guard = self.inner.standalone().filter(|guard| guard.covers(namespace_entry));
            let Some((snapshot, now_ms)) =
                guard.map(|_guard| self.inner.snapshot_for_scan(request.namespace))
            else {
                let begun = self.read_remotely(&long_request).await?;
                let remote = |(left, first, remote)| LongRead {
                    left,
                    first: Some(first),
                    source: Source::Leader(remote),
                    lease,
                };
                return Ok(begun.map(remote));
            };

            let local = Arc::clone(&self.inner.local);
            let durability = namespace_entry.durability(session.consistency.durability, local.durability());
            blocking(move || LongRead::begin(&local, snapshot, now_ms, &long_request, durability, lease))
                .await?
        })
    }
}

impl LongRead {
    /// Starts a paged reply from `snapshot` on a standalone node. Returns `None` if the request must be executed
    /// normally. Blocks.
    fn begin(
        local: &Arc<LocalStore>,
        snapshot: Snapshot,
        now_ms: u64,
        request: &LongRequest,
        durability: Durability,
        lease: TreeLease,
    ) -> Result<Option<LongRead>> {
        let state = State { local: Arc::clone(local), snapshot, tree: None, now_ms };
        let Some(pages) = Pages::begin(state, request) else { return Ok(None) };

        let mut sequence = pages.sequence;
        // What the reply treats as expired must stay so after a restart. So the time is recorded in the store, and the
        // reply waits for that write.
        if let Some(expired) = pages.expired {
            sequence = sequence.max(local.note_expiry(expired, now_ms, durability)?);
        }

        let left = pages.left();
        let source = Source::Here { pages: Box::new(pages), depends_on: (sequence, durability) };
        Ok(Some(LongRead { left, first: None, source, lease }))
    }

    /// Starts the reply to `KEYS`. Blocks.
    fn of_keys(mut list: KeyList, lease: TreeLease) -> Result<LongRead> {
        let (left, first) = list.begin()?;
        Ok(LongRead { left, first: Some(key_page(first)), source: Source::Keys(Box::new(list)), lease })
    }

    /// Returns the commit to await, if the reply depends on writes that are not durable yet.
    pub fn commit(&self) -> Option<Commit> {
        match &self.source {
            Source::Here { pages, depends_on: (sequence, durability) } => {
                commit(&pages.state.local, *sequence, *durability)
            }
            // The leader has already waited for the commit.
            Source::Leader(_) => None,
            Source::Keys(list) => list.commit(),
        }
    }

    /// Returns the number of remaining elements. A pair counts as one.
    pub fn left(&self) -> usize {
        self.left
    }

    /// Returns the next page: an array, a set or a map. A page may be empty even though elements remain.
    ///
    /// # Errors
    /// After an error the rest of the reply is lost.
    pub fn next_page(mut self) -> Boxed<'static, Result<(Reply, LongRead)>> {
        Box::pin(async move {
            if let Some(first) = self.first.take() {
                self.left = match (&self.source, &first) {
                    (Source::Leader(remote), _) => remote.left(),
                    (_, Reply::Array(keys)) => self.left - keys.len(),
                    _ => self.left,
                };
                return Ok((first, self));
            }

            match self.source {
                Source::Here { mut pages, depends_on } => {
                    let (page, pages) = blocking(move || (pages.next_page(), pages)).await?;
                    let left = pages.left();
                    let page = page?;

                    let source = Source::Here { pages, depends_on };
                    Ok((page, LongRead { left, first: None, lease: self.lease, source }))
                }
                Source::Keys(mut list) => {
                    let (keys, list) = blocking(move || (list.next_page(), list)).await?;
                    let keys = keys?;
                    // The total has been announced, so the keys must neither exceed it nor end before it.
                    let left = self.left.checked_sub(keys.len()).filter(|_| !keys.is_empty());
                    let left =
                        left.ok_or_else(|| Error::Storage("the keys differ from those counted".into()))?;

                    let source = Source::Keys(list);
                    Ok((key_page(keys), LongRead { left, first: None, lease: self.lease, source }))
                }
                Source::Leader(mut remote) => {
                    let page = remote.next().await?;
                    let left = remote.left();

                    let source = Source::Leader(remote);
                    Ok((page, LongRead { left, first: None, lease: self.lease, source }))
                }
            }
        })
    }
}

fn key_page(keys: Vec<Bytes>) -> Reply {
    Reply::Array(keys.into_iter().map(Reply::Bulk).collect())
}
