//! Serves the history of a group on its leader: closes the stamp of a request, and then reads a snapshot.

use super::in_flight::InFlight;
use super::leader_executor::{BatchContext, LeaderExecutor, NotExecuted, check_shards};
use super::shard_scan::uncommitted_ops;
use crate::route::wire::forward_codec::ForwardReply;
use crate::route::wire::hindrance::Hindrance;
use crate::runtime::now;
use kvorum_catalog::ShardRange;
use kvorum_execute::history::{
    AWAIT_MAX, ClosedShards, Extent, HistoryReply, HistoryRequest, HistoryWork, RequestRecord, no_history,
};
use kvorum_execute::idempotency::IdempotencyRecord;
use kvorum_execute::leader::{Item, ReadDependencies};
use kvorum_execute::namespaces::PendingReads;
use kvorum_history::{Recorder, Stamp, WindowChange};
use kvorum_replica::{Outbox, ShardReplica};
use std::sync::Arc;
use std::time::Duration;

/// How long a request waits for the transactions across groups that may still commit at or before its stamp.
const LOCKS_WAIT_MICROS: u64 = 500_000;
/// How often it checks for locks that have ended without waking it.
const CHECK_EVERY: Duration = Duration::from_millis(20);

/// The state of a group after it has closed a stamp.
struct Closed {
    shards: ClosedShards,
    extent: Extent,
    has_locks: bool,
}

impl LeaderExecutor<'_> {
    /// Answers a request about the history.
    pub(crate) async fn history(&self, request: &HistoryRequest) -> ForwardReply {
        match self.with_outbound_batching(self.answer_history(request)).await {
            Ok(reply) => ForwardReply::History(Box::new(reply)),
            Err(not_executed) => not_executed.answer(1),
        }
    }

    /// Executes a request about the group's history. Most requests first close their stamp (a position in the order of
    /// commits), so that no later commit can get it or a lower one, and then read a snapshot. Closing waits a limited
    /// time for transactions across groups. If that time runs out, a feed gets the changes that are closed so far, and
    /// other reads must be retried.
    async fn answer_history(&self, request: &HistoryRequest) -> Result<HistoryReply, NotExecuted> {
        match request.work {
            HistoryWork::Await => {
                self.await_commit_after(request.stamp).await?;
                return Ok(HistoryReply::Done);
            }
            HistoryWork::Stop => {
                self.stop_history(request.shards).await?;
                return Ok(HistoryReply::Done);
            }
            HistoryWork::StoreRequests { ref records } => {
                self.store_requests(request.shards, records).await?;
                return Ok(HistoryReply::Done);
            }
            HistoryWork::Fence { revision } => self.check_writes_stopped(self.shard.namespace, revision)?,
            HistoryWork::FenceByCluster { holder, revision } => {
                self.check_writes_stopped(holder, revision)?;
            }
            _ => {}
        }

        let until = now().after_micros(LOCKS_WAIT_MICROS);
        let shards = loop {
            let unlocked = self.cluster.signals.unlocked.notified();
            let Closed { shards, extent, has_locks } = match self.close(request).await {
                Err(refusal @ NotExecuted::Refused(_)) => return Err(self.confirm_refusal(refusal).await),
                closed => closed?,
            };

            match request.work {
                HistoryWork::Start => return Ok(HistoryReply::Done),
                HistoryWork::Activity => return Ok(HistoryReply::Activity { extent, has_locks }),
                _ if request.work.asks_for_extent() => return Ok(HistoryReply::Extent { extent }),
                _ if shards.closed >= request.stamp => break shards,
                // Locks keep the requested stamp open: wait until one ends, and try to close it again.
                _ if now() < until => _ = tokio::time::timeout(CHECK_EVERY, unlocked).await,
                HistoryWork::Feed { .. } => break shards,
                _ => return Err(NotExecuted::Retry(Hindrance::Locked)),
            }
        };

        let local = Arc::clone(&self.node.inner.local);
        let reply = shards.answer(local, request.clone()).await;

        // After damage was found, another replica takes over and can answer.
        let is_damaged = || self.is_damaged() && self.cluster.control.has_successor(self.shard);
        reply.map_err(|error| {
            if is_damaged() {
                NotExecuted::Retry(Hindrance::Damaged)
            } else {
                NotExecuted::Refused(error.error_reply())
            }
        })
    }

    /// Returns the refusal of a namespace without a history if the current map agrees. This node may have been cut
    /// off while the history began, and not know yet that it no longer leads.
    async fn confirm_refusal(&self, refusal: NotExecuted) -> NotExecuted {
        let is_current = Box::pin(self.cluster.current_map()).await.is_ok();
        let is_confirmed = is_current && self.node.inner.wanted_history_ms(self.shard.namespace) == 0;
        if is_confirmed { refusal } else { NotExecuted::Retry(Hindrance::OutdatedMap) }
    }

    /// Fails unless neither this leader nor a later one can propose another write of a client. The namespace `holder`
    /// stores the link (the relation between a primary and its standby) whose role forbids them. This node's map must
    /// have that link at `revision`, and its role is applied here at once. The group must also have no later nomination
    /// and no prepared transaction.
    fn check_writes_stopped(&self, holder: u16, revision: u64) -> Result<(), NotExecuted> {
        let map = self.cluster.control.map();
        let link = map.namespaces.get(&holder).map(|row| row.settings.link());
        let link = link
            .filter(|link| link.revision == revision)
            .ok_or(NotExecuted::Retry(Hindrance::OutdatedMap))?;
        self.node.inner.namespaces.set_access(holder, link);

        self.at_leader_unthrottled(|replica, _, _, _| {
            // Any successor is then nominated by a later map, and so knows the role before it leads.
            let nomination = map.groups.get(&replica.shard()).and_then(|row| row.nomination.as_ref());
            let is_latest =
                nomination.zip(replica.next_op()).is_some_and(|(latest, op)| latest.epoch == op.epoch());
            let is_settled =
                replica.transactions().is_some_and(|transactions| transactions.prepared().is_empty());
            if is_latest && is_settled { Ok(()) } else { Err(NotExecuted::Retry(Hindrance::Unconfirmed)) }
        })
    }

    /// Discards the group's history, if it has one, and waits until that is committed. Asks for a retry while this
    /// node's settings still want a history.
    async fn stop_history(&self, shards: ShardRange) -> Result<(), NotExecuted> {
        let in_flight = self.at_leader_unthrottled(|replica, pending_reads, batch_context, out| {
            check_shards(replica, shards)?;
            if self.node.inner.wanted_history_ms(self.shard.namespace) > 0 {
                // The setting has not reached this node yet.
                return Err(NotExecuted::Retry(Hindrance::OutdatedMap));
            }

            let item =
                replica.has_history().then(|| Item { window: Some(WindowChange::Stop), ..Item::default() });
            self.submit_and_confirm(item, replica, pending_reads, batch_context, out)
        })?;
        self.await_confirmation(in_flight).await
    }

    /// Replicates idempotency records that were copied from another namespace into the first of `shards`, and waits
    /// until they are committed.
    async fn store_requests(&self, shards: ShardRange, records: &[RequestRecord]) -> Result<(), NotExecuted> {
        let mut item = Item::default();
        for RequestRecord { key, value, expires_at, .. } in records {
            let record =
                IdempotencyRecord { key: key.to_vec(), value: value.to_vec(), expires_at: *expires_at };
            item.bytes += key.len() + value.len();
            item.records.push((shards.first, record));
        }

        let in_flight = self.at_leader_unthrottled(|replica, pending_reads, batch_context, out| {
            check_shards(replica, shards)?;
            self.submit_and_confirm(Some(item), replica, pending_reads, batch_context, out)
        })?;
        self.await_confirmation(in_flight).await
    }

    /// Waits until the history's clock has passed `stamp`, but at most for `AWAIT_MAX`.
    async fn await_commit_after(&self, stamp: Stamp) -> Result<(), NotExecuted> {
        let namespaces = &self.node.inner.namespaces;
        let namespace =
            namespaces.get(self.shard.namespace).ok_or(NotExecuted::Retry(Hindrance::OutdatedMap))?;
        let until = tokio::time::Instant::now() + AWAIT_MAX;

        loop {
            let changed = namespace.changed.notified();
            let clock = namespaces.read_replica(self.shard, |replica| replica.history().map(Recorder::clock));
            let clock = clock.flatten().ok_or(NotExecuted::NotLeader(None))?;
            if clock > stamp || tokio::time::timeout_at(until, changed).await.is_err() {
                return Ok(());
            }
        }
    }

    /// Closes the stamps (positions in the order of commits) up to that of the request, so that no later commit can get
    /// one of them. The locks of transactions across groups may keep the last ones open. Returns a snapshot of the
    /// shards with the highest closed stamp, once that state is committed.
    async fn close(&self, request: &HistoryRequest) -> Result<Closed, NotExecuted> {
        let (closed, in_flight, epoch) =
            self.at_leader_unthrottled(|replica, pending_reads, batch_context, out| {
                check_shards(replica, request.shards)?;
                let confirmed =
                    replica.history().ok_or(NotExecuted::Retry(Hindrance::Unconfirmed))?.confirmed();
                let reads_past = request.work != HistoryWork::Start && !request.work.asks_for_extent();
                let is_already_closed = reads_past && request.stamp <= confirmed;

                let in_flight = if is_already_closed {
                    None
                } else {
                    Some(self.propose_closing(request, replica, pending_reads, batch_context, out)?)
                };
                let closed = if is_already_closed { Some(confirmed) } else { replica.closed_stamp() };
                let closed = closed.ok_or(NotExecuted::Retry(Hindrance::Unconfirmed))?;
                let history = replica.history().ok_or(NotExecuted::Retry(Hindrance::Unconfirmed))?;

                let horizon = history.windows().iter().flatten().map(|window| window.horizon).max();
                let extent = Extent { horizon: horizon.unwrap_or_default(), clock: history.clock() };
                let has_locks = replica
                    .transactions()
                    .is_none_or(|transactions| transactions.locks.ids().next().is_some());
                let trees = request.shards.iter().filter_map(|shard| replica.tree(shard)).cloned().collect();
                let snapshot = self.node.inner.store.snapshot();
                let shards = ClosedShards { namespace: self.namespace, trees, snapshot, closed };

                let epoch = replica.next_op().ok_or(NotExecuted::Retry(Hindrance::Unconfirmed))?.epoch();
                Ok((Closed { shards, extent, has_locks }, in_flight, epoch))
            })?;

        if let Some(in_flight) = in_flight {
            self.await_confirmation(in_flight).await?;
            // Later requests up to this stamp then need no further confirmation.
            let stamp = closed.shards.closed;
            self.cluster.with_replica(self.shard, |replica, _, _| replica.confirm_closed(epoch, stamp));
        }
        Ok(closed)
    }

    /// Proposes an item that starts the history or advances it as far as `request` asks, if one is needed. In any case,
    /// asks for the commit of all pending items. Fails if the group has no history and the settings want none.
    fn propose_closing(
        &self,
        request: &HistoryRequest,
        replica: &mut ShardReplica,
        pending_reads: &mut PendingReads,
        batch_context: BatchContext<'_>,
        out: &mut Outbox,
    ) -> Result<InFlight, NotExecuted> {
        let history = replica.history().ok_or(NotExecuted::Retry(Hindrance::Unconfirmed))?;
        // A shard without a window (the record of its history's extent) has no history yet.
        let window = history.windows().contains(&None).then_some(WindowChange::Start);
        if window.is_some() && self.node.inner.wanted_history_ms(self.shard.namespace) == 0 {
            // `Start` follows a change of the setting, so it is retried until that change has reached this node.
            return Err(match self.node.inner.namespaces.get(self.shard.namespace) {
                Some(namespace) if request.work != HistoryWork::Start => {
                    NotExecuted::Refused(no_history(&namespace.name()))
                }
                _ => NotExecuted::Retry(Hindrance::OutdatedMap),
            });
        }

        let mut stamp = request.stamp;
        let now_ms = self.node.inner.time.now();
        // The history of an idle group lags behind the clock. Advance it to now, unless the store refuses writes.
        if let HistoryWork::Extent { max_age_ms } = request.work
            && history.clock().is_older_than(max_age_ms, now_ms)
            && self.node.inner.store.admission().is_ok()
        {
            stamp = stamp.max(Stamp::first_of(now_ms));
        }

        let is_needed = window.is_some() || history.clock() < stamp;
        let item = is_needed.then(|| Item { stamp: Some(stamp), window, ..Item::default() });
        self.submit_and_confirm(item, replica, pending_reads, batch_context, out)
    }

    /// Proposes `item`, if there is one, and asks for the commit of all pending items.
    fn submit_and_confirm(
        &self,
        item: Option<Item<'_>>,
        replica: &mut ShardReplica,
        pending_reads: &mut PendingReads,
        batch_context: BatchContext<'_>,
        out: &mut Outbox,
    ) -> Result<InFlight, NotExecuted> {
        let reads = ReadDependencies {
            wanted: true,
            ops: uncommitted_ops(replica)?,
            on_time: item.is_some(),
            met: None,
        };
        Ok(self.submit(replica, pending_reads, item.into_iter().collect(), reads, None, batch_context, out))
    }

    async fn await_confirmation(&self, in_flight: InFlight) -> Result<(), NotExecuted> {
        let is_confirmed = in_flight.all_accepted && self.settle(in_flight).await.are_reads_confirmed();
        if is_confirmed { Ok(()) } else { Err(NotExecuted::Retry(Hindrance::Unconfirmed)) }
    }
}
