//! Auxiliary reads: the concurrently written values (siblings) of a key, the version that a new write is
//! based on, and the key that a scan cursor refers to.

use super::preference_list::Quorum;
use super::request::{ClientRequest, RequestContext};
use super::service::{LeaderlessService, keeps_siblings};
use super::siblings::Siblings;
use super::{Entry, Operation, Outcome, ReplicaRequest, ReplicaResponse};
use bytes::Bytes;
use kvorum_catalog::scan_cursors::is_cursor_of;
use kvorum_catalog::tasks::{Boxed, join};
use kvorum_catalog::{Error, Result};
use kvorum_model::{ErrorReply, slot};
use std::sync::Arc;
use tokio::task::JoinSet;

impl LeaderlessService {
    /// Returns the siblings of a key's newest entry, newest first. Merges the responses of all replicas, and
    /// fails if fewer than `ack` respond.
    ///
    /// Siblings are values that lost against a concurrent write. `from` is the number of replicas that store the key.
    pub async fn conflicts(
        self: &Arc<Self>,
        namespace: u16,
        key: &[u8],
        ack: u8,
        from: u8,
    ) -> Result<Vec<Entry>> {
        let placement = self.placement();
        let key = Bytes::copy_from_slice(key);
        let context = RequestContext::for_client(namespace, &placement, None);
        let own = Quorum { ack, from };
        let former = placement.former_quorum(namespace, own).unwrap_or(own);

        let request = ReplicaRequest::Siblings { key: key.clone(), ack: former.ack, from: former.from };
        let ask = |store| -> Boxed<'_, _> { Box::pin(self.ask(&context, store, request.clone())) };
        let replicas = placement.preference_list(slot(&key)).into_iter().take(from.max(former.from).into());

        let mut answered_ranks = Vec::new();
        let mut versions = Vec::new();
        for (answer, rank) in join(replicas.map(ask).collect()).await.into_iter().zip(0..) {
            if let Some(ReplicaResponse::Fetched(entries)) = answer {
                answered_ranks.push(rank);
                versions.extend(entries.into_iter().map(|(_, entry)| entry));
            }
        }

        for Quorum { ack, from } in [own, former] {
            let answered = answered_ranks.iter().filter(|rank| **rank < from).count();
            if answered < ack.into() {
                return Err(Error::TooFew { at_most: answered as u32, wanted: ack.into() });
            }
        }
        Ok(Siblings::of(versions).concurrent)
    }

    /// Returns the base version for the next write of a key, which is used to detect concurrent writes.
    /// Returns `None` if the namespace does not keep siblings.
    ///
    /// The base is the version that a quorum read finds, or 0 if the key has no entry. The read asks `from` replicas
    /// and needs `ack` responses.
    pub async fn base(
        self: &Arc<Self>,
        namespace: u16,
        key: &[u8],
        ack: u8,
        from: u8,
    ) -> Result<Option<u64>> {
        if !self.host().is_some_and(|host| keeps_siblings(&host, namespace)) {
            return Ok(None);
        }

        let key = Bytes::copy_from_slice(key);
        let operation = Operation::Read { from };
        match self.coordinate(ClientRequest { namespace, key, operation, ack, durability: None }).await? {
            Outcome::Read(Some(entry)) => Ok(Some(entry.version)),
            _ => Ok(Some(0)),
        }
    }
}

impl LeaderlessService {
    /// Answers a `KeyOfCursor` request from the cursor cache. Returns `None` for other requests, and if the
    /// keys must be searched.
    pub(super) fn cached_cursor(&self, namespace: u16, ask: &ReplicaRequest) -> Option<ReplicaResponse> {
        let ReplicaRequest::KeyOfCursor { cursor, search } = ask else { return None };
        let key = self.scan_cursors.lock().get(namespace, *cursor);
        (key.is_some() || !search).then_some(ReplicaResponse::Key(key))
    }

    /// Returns the cursor for the key at which a scan stopped, and caches it.
    pub fn cursor(&self, namespace: u16, key: &Bytes) -> u64 {
        self.scan_cursors.lock().add(namespace, key)
    }

    /// Resolves a cursor issued by any node to its key. Asks the cursor caches of all nodes first, and then
    /// has the nodes search their keys.
    pub async fn key_of_cursor(self: &Arc<Self>, namespace: u16, cursor: u64) -> Result<Bytes, ErrorReply> {
        let context = RequestContext::internal(namespace, &self.placement());
        let mut unanswered = 0;
        for search in [false, true] {
            let mut asked = JoinSet::new();
            for store in context.placement.stores() {
                let service = Arc::clone(self);
                let context = context.clone();
                asked.spawn(async move {
                    service.ask(&context, store, ReplicaRequest::KeyOfCursor { cursor, search }).await
                });
            }

            unanswered = 0;
            while let Some(answer) = asked.join_next().await {
                match answer {
                    // A cursor is derived from a hash of its key, so the answer can be checked.
                    Ok(Some(ReplicaResponse::Key(Some(key)))) if is_cursor_of(cursor, namespace, &key) => {
                        self.scan_cursors.lock().add(namespace, &key);
                        return Ok(key);
                    }
                    Ok(Some(_)) => {}
                    _ => unanswered += 1,
                }
            }
        }

        if unanswered == 0 {
            return Err(ErrorReply::new("ERR invalid cursor"));
        }

        // A node that did not respond may know the cursor.
        let nodes = context.placement.node_count() as u32;
        Err(Error::TooFew { at_most: nodes - unanswered, wanted: nodes }.error_reply())
    }
}
