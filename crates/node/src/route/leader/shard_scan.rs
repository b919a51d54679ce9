//! Scans over all keys of a shard: pages of `SCAN`, lists of keys, their number. Reads a snapshot
//! that was taken under the latch, on a thread that may wait. The result is released once
//! everything that was pending in the snapshot is committed.

use super::in_flight::InFlight;
use super::leader_executor::{LeaderExecutor, NotExecuted, check_shards};
use super::prefetched::Reservation;
use crate::route::gateway::retry::is_long_timeout;
use crate::route::wire::forward_codec::{CommandOutcome, ForwardReply};
use crate::route::wire::hindrance::Hindrance;
use crate::runtime::now;
use kvorum_catalog::{Error, ShardRange};
use kvorum_commit::Contact;
use kvorum_execute::keyspace::{Cursors, ScanPosition};
use kvorum_execute::leader::{Leader, Ops, ReadDependencies};
use kvorum_execute::search::{SearchJob, SearchRequest};
use kvorum_execute::shard_scan::{ScanAnswer, ShardScan, ShardSnapshot};
use kvorum_replica::ShardReplica;
use std::sync::Arc;

/// The number of keys that a scan can be expected to read within the usual timeout, even from the disk.
const QUICK_KEYS_MAX: u64 = 200_000;

impl LeaderExecutor<'_> {
    pub(crate) async fn scan(&self, scan: ShardScan) -> ForwardReply {
        self.scan_shards(self.shard.into(), scan).await
    }

    /// Returns the key that the `SCAN` cursor `number` names, as the `next` of an empty page. If this node does not
    /// remember the key, it scans the shard for it.
    pub(crate) async fn resolve_cursor(&self, number: u64) -> ForwardReply {
        let look_up = |cursors: &Cursors| {
            cursors.read(self.namespace, number).map(|cursor| (cursor, cursors.key(self.namespace, cursor)))
        };
        let found = look_up(&self.node.inner.cursors.lock());

        match found {
            Err(error) => ForwardReply::Refused(error),
            // The gateway node may read the cursor differently for a moment, while a copy replaces the namespace.
            Ok((cursor, _)) if cursor.shard() != self.shard.index => {
                ForwardReply::Page { next: None, keys: Vec::new() }
            }
            Ok((_, next @ Some(_))) => ForwardReply::Page { next, keys: Vec::new() },
            Ok((cursor, None)) => self.scan(ShardScan::ResolveCursor(cursor)).await,
        }
    }

    /// Runs a step of a search in several shards of the group. First waits for the search's turn, and asks for a retry
    /// if the deadline has passed by then.
    pub(crate) async fn search(&self, shards: ShardRange, request: &SearchRequest) -> ForwardReply {
        let is_long = is_long_timeout(self.until.micros_since(now()));
        let admitted =
            SearchJob::admit(&self.node.inner.local, self.namespace, request.clone(), is_long).await;
        // The search ends early if `_interest` is dropped, as it is together with this future.
        let (job, _interest) = match admitted {
            Ok(admitted) => admitted,
            Err(error) => return ForwardReply::Refused(error),
        };

        if now() >= self.until {
            return NotExecuted::Retry(Hindrance::Unconfirmed).answer(1);
        }
        self.scan_shards(shards, ShardScan::Search(Arc::new(job))).await
    }

    /// Returns whether a scan may outlast the timeout of its request, and the gateway node can send a longer one.
    fn needs_time(&self, snapshot: &ShardSnapshot, scan: &ShardScan) -> bool {
        matches!(scan, ShardScan::Count | ShardScan::Keys(_) | ShardScan::ResolveCursor(_))
            && !is_long_timeout(self.until.micros_since(now()))
            && snapshot.keys_estimate() > QUICK_KEYS_MAX
    }

    /// Scans several shards of the group as they are at one moment. If the locks of transactions across groups are in
    /// the way, waits for a gap between them and tries again, until the deadline. `contact` is the kind of lock that
    /// must end, and `gap` keeps new locks away.
    pub(crate) async fn scan_shards(&self, shards: ShardRange, scan: ShardScan) -> ForwardReply {
        kvorum_catalog::reach!("path/keyspace");

        let mut gap = None;
        loop {
            let contact = match self.try_scan(shards, scan.clone(), gap).await {
                Ok(Ok(reply)) => return reply,
                Ok(Err(_)) if now() >= self.until => return NotExecuted::Retry(Hindrance::Locked).answer(1),
                Ok(Err(contact)) => contact,
                Err(not_executed) => return not_executed.answer(1),
            };

            gap = match self.await_gap(contact).await {
                Ok(gap) => Some(gap),
                Err(outcome) => return ForwardReply::one(0, outcome),
            };
        }
    }

    /// Makes one attempt at a scan of a snapshot of `shards`, and returns its reply once everything in that snapshot is
    /// committed. Returns the kind of lock instead if the scan must wait for a transaction across groups. As for a read
    /// of one key, that is the case if a write is prepared, or if a key that may be locked has expired. `gap` keeps new
    /// locks away until the snapshot is taken.
    async fn try_scan(
        &self,
        shards: ShardRange,
        scan: ShardScan,
        gap: Option<Reservation>,
    ) -> Result<Result<ForwardReply, Contact>, NotExecuted> {
        let begun = self.at_leader_unthrottled(|replica, pending_reads, batch_context, out| {
            check_shards(replica, shards)?;
            let transactions = replica.transactions().ok_or(NotExecuted::Retry(Hindrance::Unconfirmed))?;
            let contact = transactions.locks.contact(None);
            if contact == Contact::Written {
                return Ok(None);
            }

            let dependencies = ReadDependencies {
                wanted: true,
                ops: uncommitted_ops(replica)?,
                ..ReadDependencies::default()
            };
            let now_ms = self.time_for_scan(replica);
            let snapshot = ShardSnapshot::take(&self.node.inner, self.namespace, replica, shards, now_ms);
            let in_flight = self.submit_reads(replica, pending_reads, dependencies, batch_context, out);
            Ok(Some((contact, snapshot, in_flight)))
        });
        drop(gap);

        let Some((contact, snapshot, in_flight)) = begun? else { return Ok(Err(Contact::Written)) };
        let last_time_ms = snapshot.last_time_ms;
        if self.needs_time(&snapshot, &scan) {
            return Ok(Ok(ForwardReply::one(0, CommandOutcome::NeedsTime)));
        }

        let is_page = matches!(scan, ShardScan::Page { .. });
        let node = self.node.clone();
        let output = kvorum_catalog::tasks::blocking(move || scan.run(&snapshot, &node.inner.local)).await;
        let output = output.map_err(|error| match error {
            Error::Replaced => NotExecuted::NotLeader(None),
            error => NotExecuted::Refused(error.error_reply()),
        })?;
        if contact == Contact::Locked && output.expired_at > 0 {
            return Ok(Err(contact));
        }

        // What the scan treats as expired must stay so under the next leader, so log the current time.
        let time_item =
            if output.expired_at > last_time_ms { Some(self.propose_current_time()?) } else { None };
        for submitted in std::iter::once(in_flight).chain(time_item) {
            if !self.settle(submitted).await.are_reads_confirmed() {
                return Err(NotExecuted::Retry(Hindrance::Unconfirmed));
            }
        }

        if is_page && let ScanAnswer::Page { next: Some(key), .. } = &output.answer {
            // Remember the cursor: any gateway node resolves unknown cursors at the leader.
            let position = ScanPosition { shard: self.namespace.index_of(key), after: Some(key.clone()) };
            self.node.inner.cursors.lock().give(self.namespace, &position);
        }
        Ok(Ok(forward_reply(output.answer)))
    }

    /// Returns the time for a read of a snapshot that is taken under the same latch.
    pub(super) fn time_for_scan(&self, replica: &ShardReplica) -> u64 {
        let inner = &self.node.inner;
        inner.long_commands.holds.time_for_scan(replica.group().shards, replica.time_ms(inner.time.now()))
    }

    /// Proposes a log item that carries only the current time. This is needed when a result treats a key as
    /// expired whose expiry is later than the time of the last item.
    pub(crate) fn propose_current_time(&self) -> Result<InFlight, NotExecuted> {
        self.at_leader(|replica, pending_reads, batch_context, out| {
            let dependencies =
                ReadDependencies { wanted: true, on_time: true, ..ReadDependencies::default() };
            Ok(self.submit_reads(replica, pending_reads, dependencies, batch_context, out))
        })
    }
}

/// Returns the leader's log entries that are not committed yet and may still be cancelled.
pub(crate) fn uncommitted_ops(replica: &ShardReplica) -> Result<Ops, NotExecuted> {
    replica.next_op().map(|_| replica.pending()).ok_or(NotExecuted::Retry(Hindrance::Unconfirmed))
}

fn forward_reply(answer: ScanAnswer) -> ForwardReply {
    match answer {
        ScanAnswer::Page { next, keys } => ForwardReply::Page { next, keys },
        ScanAnswer::Count(count) => ForwardReply::Count(count),
        ScanAnswer::Reply(reply) => ForwardReply::one(0, CommandOutcome::Reply(reply)),
        ScanAnswer::NeedsTime => ForwardReply::one(0, CommandOutcome::NeedsTime),
    }
}
