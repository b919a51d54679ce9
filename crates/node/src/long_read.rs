//! Paged reads of one large collection. All pages come from the same snapshot, and only one is in memory at a
//! time. In a cluster the shard's leader holds the snapshot and builds each page on request.

use crate::execute::commit;
use crate::local_store::LocalStore;
use crate::long_pages::{LongRequest, Pages, State, blocking};
use crate::node::Node;
use crate::route::RemoteRead;
use crate::session::{Request, Session};
use kvorum_catalog::{Commit, Result};
use kvorum_engine::{Durability, Sequence, Snapshot};
use kvorum_model::Reply;
use std::sync::Arc;

/// A reply that is made page by page.
pub struct LongRead {
    left: usize,
    /// The first page, if it came with the leader's initial response.
    first: Option<Reply>,
    source: Source,
}

enum Source {
    Here { pages: Box<Pages>, rests_on: (Sequence, Durability) },
    Leader(RemoteRead),
}

impl Node {
    /// Starts a paged reply to a request. Returns `None` if the request reads no large collection and must be
    /// executed normally. Nothing may be sent before [`LongRead::commit`] resolves.
    ///
    /// # Errors
    /// Fails if the shard's leader cannot produce the reply.
    pub async fn read_long(&self, session: &Session, request: &Request<'_>) -> Result<Option<LongRead>> {
        let asked = LongRequest::of(request.namespace, request.spec, request.args);
        let kept = self.inner.namespaces.get(request.namespace.id());
        let (Some(asked), Some(kept)) = (asked, kept) else { return Ok(None) };
        let alone = self.inner.standalone().filter(|hold| hold.covers(kept));
        let Some(snapshot) = alone.map(|_hold| self.inner.store.snapshot()) else {
            let begun = self.read_remotely(&asked).await?;
            let remote =
                |(left, first, remote)| LongRead { left, first: Some(first), source: Source::Leader(remote) };
            return Ok(begun.map(remote));
        };
        let local = Arc::clone(&self.inner.local);
        let durability = kept.durability(session.consistency.durability, local.durability());
        let begun = blocking(move || LongRead::begin(&local, snapshot, &asked, durability)).await??;
        if begun.is_some() {
            let command = (request.namespace, request.spec, request.args);
            self.inner.tools().accesses.note(self.now_ms(), command, || 0);
        }
        Ok(begun)
    }
}

impl LongRead {
    /// Starts a reply on a standalone node. Blocks.
    fn begin(
        local: &Arc<LocalStore>,
        snapshot: Snapshot,
        asked: &LongRequest,
        durability: Durability,
    ) -> Result<Option<LongRead>> {
        // Read after the snapshot was taken, so that it is not earlier than any write in it.
        let now_ms = local.expiry_now(asked.namespace);
        let state = State { local: Arc::clone(local), snapshot, tree: None, now_ms };
        let Some(pages) = Pages::begin(state, asked) else { return Ok(None) };
        let mut sequence = pages.sequence;
        if let Some(expired) = pages.expired {
            sequence = sequence.max(local.note_expiry(expired, now_ms, durability)?);
        }
        let (left, pages) = (pages.left(), Box::new(pages));
        Ok(Some(LongRead {
            left,
            first: None,
            source: Source::Here { pages, rests_on: (sequence, durability) },
        }))
    }

    /// Returns the commit to await, if the reply depends on writes that are not durable yet.
    pub fn commit(&self) -> Option<Commit> {
        match &self.source {
            Source::Here { pages, rests_on } => commit(&pages.state.local, rests_on.0, rests_on.1),
            // The leader has already waited for the commit.
            Source::Leader(_) => None,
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
    pub async fn next_page(mut self) -> Result<(Reply, LongRead)> {
        if let (Some(first), Source::Leader(remote)) = (self.first.take(), &self.source) {
            self.left = remote.left();
            return Ok((first, self));
        }
        match self.source {
            Source::Here { mut pages, rests_on } => {
                let (page, pages) = blocking(move || (pages.next(), pages)).await?;
                let left = pages.left();
                Ok((page?, LongRead { left, first: None, source: Source::Here { pages, rests_on } }))
            }
            Source::Leader(mut remote) => {
                let page = remote.next().await?;
                Ok((page, LongRead { left: remote.left(), first: None, source: Source::Leader(remote) }))
            }
        }
    }
}
