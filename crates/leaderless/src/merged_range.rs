//! Range reads across all nodes. Yields, in key order, the newest entry that any node has for each key, and
//! reads ahead one bounded page per node at a time.
//!
//! The result is as consistent as reading each key with the same `ack` and `from`. At least `ack` of every
//! slot's `from` replicas must respond.

use super::host::Host;
use super::preference_list::Quorum;
use super::replica::KEYS_MAX;
use super::request::RequestContext;
use super::service::LeaderlessService;
use super::{Entry, ReplicaRequest, ReplicaResponse};
use bytes::Bytes;
use kvorum_catalog::{Error, Result};
use kvorum_model::expired_since;
use kvorum_sync::StoreId;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

/// How long to wait for nodes whose response is not required. They may hold the only copies of entries that
/// were written with a smaller `from`.
const STRAGGLERS_WAIT: Duration = Duration::from_millis(500);

/// The range to read.
pub struct KeyRange {
    /// The id of the namespace whose keys are read.
    pub namespace: u16,
    /// The start of the range, which is exclusive unless `is_first` is set.
    pub from: Bytes,
    /// Whether the range's start key (`from`) is itself included.
    pub is_first: bool,
    /// The exclusive end of the range, or `None` if it is unbounded.
    pub end: Option<Bytes>,
    /// If set, only keys are read, about this many at a time from each node.
    pub keys: Option<u16>,
}

/// A range iterator over an available namespace, merged from all nodes.
pub struct MergedRange {
    host: Arc<dyn Host>,
    service: Arc<LeaderlessService>,
    /// The part of the range that has not been returned yet.
    key_range: KeyRange,
    /// The quorum as `(ack, from)`: how many replicas must respond, and how many store each entry.
    copies: (u8, u8),
    context: RequestContext,
    /// One cursor for each responsive node.
    cursors: Vec<Cursor>,
}

/// The read position and buffered entries for one node.
struct Cursor {
    store: StoreId,
    ahead: VecDeque<(Bytes, Entry)>,
    /// The start of the next page, which is exclusive unless `is_first` is set.
    from: Bytes,
    is_first: bool,
    is_done: bool,
}

impl MergedRange {
    /// Starts a range read. `copies` is the quorum as `(ack, from)`: how many replicas must respond, and how
    /// many store each entry.
    pub fn begin(
        host: &Arc<dyn Host>,
        service: &Arc<LeaderlessService>,
        copies: (u8, u8),
        key_range: KeyRange,
    ) -> MergedRange {
        let context = RequestContext::for_client(key_range.namespace, &service.placement(), None);
        let host = Arc::clone(host);
        let service = Arc::clone(service);
        let mut merged = MergedRange { host, service, key_range, copies, context, cursors: Vec::new() };
        merged.rejoin_nodes();
        merged
    }

    /// Returns the next keys and values, or an empty list at the end of the range.
    ///
    /// Fails with [`Error::TooFew`] if too many nodes are unresponsive, since they may have entries that no
    /// other node has.
    pub async fn next(&mut self) -> Result<Vec<(Bytes, Bytes)>> {
        loop {
            let looked_at = self.next_keys().await?;
            let is_over = looked_at.is_empty();
            let found: Vec<_> =
                looked_at.into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
            if is_over || !found.is_empty() {
                return Ok(found);
            }
        }
    }

    /// Returns the next keys known to any node, or an empty list at the end of the range. Deleted and expired
    /// keys have no value. Fails like [`MergedRange::next`].
    pub async fn next_keys(&mut self) -> Result<Vec<(Bytes, Option<Bytes>)>> {
        loop {
            self.read_ahead().await?;
            let found = self.merge();
            if !found.is_empty() || self.cursors.iter().all(Cursor::is_over) {
                return Ok(found);
            }
        }
    }

    /// Fails with `TooFew` if some slot may lack its quorum without the nodes that have failed to respond, and those that
    /// are `pending`.
    fn check_quorum(&self, pending: &[StoreId]) -> Result<()> {
        let is_missing =
            |store| pending.contains(&store) || self.cursors.iter().all(|cursor| cursor.store != store);
        let placement = &self.context.placement;
        let (ack, from) = self.copies;
        let own = Quorum { ack, from };

        for Quorum { ack, from } in
            [own].into_iter().chain(placement.former_quorum(self.key_range.namespace, own))
        {
            let replicas = placement.node_count().min(from.into());
            let at_most = replicas - placement.most_replicas_on(from, is_missing);
            if at_most < ack.into() {
                return Err(Error::TooFew { at_most: at_most as u32, wanted: ack.into() });
            }
        }
        Ok(())
    }

    /// Switches to the current placement. Drops the cursors of nodes that have left it, and adds one at the current
    /// position for each node without one, such as those that were unresponsive or have joined since the read began.
    fn rejoin_nodes(&mut self) {
        self.context = RequestContext::for_client(self.key_range.namespace, &self.service.placement(), None);
        let placement = Arc::clone(&self.context.placement);
        self.cursors.retain(|cursor| placement.stores().any(|store| store == cursor.store));

        let KeyRange { from, is_first, end, .. } = &self.key_range;
        for store in placement.stores() {
            if self.cursors.iter().any(|cursor| cursor.store == store) {
                continue;
            }
            let is_done = end.as_ref().is_some_and(|end| end <= from);
            let ahead = VecDeque::new();
            self.cursors.push(Cursor { store, ahead, from: from.clone(), is_first: *is_first, is_done });
        }
    }

    /// Reads the next page from each node whose buffer is empty. Fails with `TooFew` if so many nodes are unresponsive
    /// that some slot may lack its quorum.
    async fn read_ahead(&mut self) -> Result<()> {
        let had_unresponsive = self.cursors.len() < self.context.placement.node_count();
        self.fetch_missing().await;

        let has_placement_changed =
            self.service.placement().fingerprint() != self.context.placement.fingerprint();
        let may_retry_help = had_unresponsive || has_placement_changed;
        if self.check_quorum(&[]).is_err() && may_retry_help {
            // Nodes that did not answer before may do so by now.
            self.rejoin_nodes();
            self.fetch_missing().await;
        }

        self.check_quorum(&[])
    }

    /// Fetches a page for each cursor that needs one, and drops the cursors of nodes that do not respond. Once enough
    /// nodes for a quorum have responded, the others get only until `STRAGGLERS_WAIT` has passed since the start.
    async fn fetch_missing(&mut self) {
        let mut asked = JoinSet::new();
        for cursor in self.cursors.iter().filter(|cursor| cursor.needs_more()) {
            let from = cursor.from.clone();
            let is_first = cursor.is_first;
            let end = self.key_range.end.clone();
            let ask = match self.key_range.keys {
                Some(most) => ReplicaRequest::Keys { from, is_first, end, most: most.min(KEYS_MAX) },
                None => ReplicaRequest::Range { from, is_first, end },
            };

            let service = Arc::clone(&self.service);
            let context = self.context.clone();
            let store = cursor.store;
            asked.spawn(async move { (store, service.ask(&context, store, ask).await) });
        }

        let stragglers_until = Instant::now() + STRAGGLERS_WAIT;
        while !asked.is_empty() {
            let pending = self.cursors.iter().filter(|cursor| cursor.needs_more()).map(|cursor| cursor.store);
            let has_quorum = self.check_quorum(&pending.collect::<Vec<_>>()).is_ok();
            let next = asked.join_next();
            let next = if has_quorum { timeout_at(stragglers_until, next).await } else { Ok(next.await) };

            match next {
                Ok(Some(Ok((store, Some(ReplicaResponse::Fetched(entries)))))) => {
                    self.take_in(store, entries);
                }
                // The node has failed, so its cursor is dropped below.
                Ok(_) => {}
                // The time for the stragglers is over.
                Err(_) => break,
            }
        }

        self.cursors.retain(|cursor| !cursor.needs_more());
    }

    /// Buffers a page from a node, and moves that node's cursor past it. An empty page marks the end of its range.
    fn take_in(&mut self, store: StoreId, entries: Vec<(Bytes, Entry)>) {
        let Some(cursor) = self.cursors.iter_mut().find(|cursor| cursor.store == store) else { return };
        match entries.last() {
            Some((last, _)) => {
                cursor.from = last.clone();
                cursor.is_first = false;
            }
            None => cursor.is_done = true,
        }
        cursor.ahead = entries.into();
    }

    /// Merges and returns the entries that are final: those up to the key that every node has reached. The newest version
    /// of each key wins, and a deleted or expired key has no value.
    fn merge(&mut self) -> Vec<(Bytes, Option<Bytes>)> {
        let now = self.host.hybrid_clock().expiry_ms(self.host.now_ms());
        let mut merged = Vec::new();
        while !self.cursors.iter().any(Cursor::needs_more) {
            let fronts = self.cursors.iter().filter_map(|cursor| cursor.ahead.front());
            let Some(key) = fronts.map(|(key, _)| key).min().cloned() else { break };

            let mut newest: Option<Entry> = None;
            for cursor in &mut self.cursors {
                let Some((_, entry)) = cursor.ahead.pop_front_if(|(other, _)| *other == key) else {
                    continue;
                };
                // At the same version, the real entry wins over a shadow (the marker of a removed copy).
                let rank = |entry: &Entry| (entry.version, !entry.shadow);
                if newest.as_ref().is_none_or(|newest| rank(newest) < rank(&entry)) {
                    newest = Some(entry);
                }
            }

            // A node that rejoins the read continues after this key.
            self.key_range.from = key.clone();
            self.key_range.is_first = false;
            let living = newest.filter(|entry| expired_since(entry.expires_at, now).is_none());
            merged.push((key, living.and_then(|entry| entry.value)));
        }
        merged
    }
}

impl Cursor {
    fn needs_more(&self) -> bool {
        self.ahead.is_empty() && !self.is_done
    }

    fn is_over(&self) -> bool {
        self.ahead.is_empty() && self.is_done
    }
}
