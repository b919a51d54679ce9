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
use bytes::Bytes;
use kvorum_catalog::keys::keys_estimate;
use kvorum_catalog::version::Feature;
use kvorum_catalog::{Error, Mode, Result, ShardRange};
use kvorum_commit::Contact;
use kvorum_engine::{Found, Snapshot, Tree, View};
use kvorum_execute::{
    Cursor, Cursors, FolderQuery, Leader, LocalStore, Ops, Page, ReadDependencies, ScanPosition, SearchJob,
    SearchRequest, SearchedShards, Walk, idempotency_record_key,
};
use kvorum_model::{ScanOptions, expired_since};
use kvorum_replica::ShardReplica;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The number of keys that a scan can be expected to read within the usual timeout, even from the disk.
const QUICK_KEYS_MAX: u64 = 200_000;

/// The kind of scan.
#[derive(Clone)]
pub(crate) enum ShardScan {
    Page {
        after: Option<Bytes>,
        looked_at_max: u32,
        pattern: Option<Bytes>,
        type_name: Option<Bytes>,
    },
    Keys(Bytes),
    Folders(FolderQuery),
    Search(Arc<SearchJob>),
    /// The key that a cursor names.
    ResolveCursor(Cursor),
    Count,
    /// The idempotency records of this request id.
    Records(Bytes),
    /// A random key, chosen with this seed.
    RandomKey {
        seed: u64,
    },
}

/// A shard as it was at one moment.
pub(crate) struct ShardSnapshot {
    /// The trees of the shards, in order. Only `Page`, `Count`, `Keys`, `Records` and `Search` read more than the
    /// first.
    trees: Vec<Tree>,
    /// The index of the first shard.
    first: u16,
    snapshot: Snapshot,
    now_ms: u64,
    /// The timestamp of the group's last log entry, in Unix milliseconds.
    last_time_ms: u64,
    /// The size limit of a key list, in bytes.
    bytes_max: u64,
}

/// The result of a scan.
struct ScanOutput {
    answer: ForwardReply,
    /// The latest expiry time among the keys that were skipped as expired.
    expired_at: u64,
}

impl LeaderExecutor<'_> {
    pub(crate) async fn scan(&self, scan: ShardScan) -> ForwardReply {
        self.scan_shards(self.shard.into(), scan).await
    }

    /// Returns the key that a cursor names, as the `next` of an empty page.
    pub(crate) async fn resolve_cursor(&self, number: u64) -> ForwardReply {
        let look_up = |cursors: &Cursors| {
            cursors.read(self.namespace, number).map(|cursor| (cursor, cursors.key(self.namespace, cursor)))
        };
        let found = look_up(&self.node.inner.cursors.lock());

        match found {
            Err(error) => ForwardReply::Refused(error),
            // The gateway node may read the cursor differently for a moment, while an upgrade is finalized.
            Ok((cursor, _)) if cursor.shard() != self.shard.index => {
                ForwardReply::Page { next: None, keys: Vec::new() }
            }
            Ok((_, next @ Some(_))) => ForwardReply::Page { next, keys: Vec::new() },
            Ok((cursor, None)) => self.scan(ShardScan::ResolveCursor(cursor)).await,
        }
    }

    /// Runs a step of a search in several shards of the group.
    pub(crate) async fn search(&self, shards: ShardRange, request: &SearchRequest) -> ForwardReply {
        let is_long = is_long_timeout(self.until.micros_since(now()));
        let admitted =
            SearchJob::admit(&self.node.inner.local, self.namespace, request.clone(), is_long).await;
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
            && Feature::GroupReads.is_in(self.node.inner.cluster_version())
            && snapshot.trees.iter().map(keys_estimate).sum::<u64>() > QUICK_KEYS_MAX
    }

    /// Scans several shards of the group as they are at one moment.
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

    /// Returns the kind of lock if the scan must wait for one. As for a read of one key, that is the case
    /// if a write is prepared, or if a key that may be locked has expired.
    async fn try_scan(
        &self,
        shards: ShardRange,
        scan: ShardScan,
        gap: Option<Reservation>,
    ) -> Result<Result<ForwardReply, Contact>, NotExecuted> {
        let begun = self.at_leader_to(false, |replica, pending_reads, batch_context, out| {
            check_shards(replica, shards)?;
            let transactions = replica.transactions().ok_or(NotExecuted::Retry(Hindrance::Unconfirmed))?;
            let contact = transactions.locks.contact(None);
            if contact == Contact::Written {
                return Ok(None);
            }

            let dependencies =
                ReadDependencies { wanted: true, ops: pending(replica)?, ..ReadDependencies::default() };
            let snapshot = self.take_snapshot(replica, shards, self.time_for_scan(replica));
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
        let output = kvorum_catalog::tasks::blocking(move || scan.walk(&snapshot, &node.inner.local)).await;
        let output = output.map_err(|error| match error {
            Error::Replaced => NotExecuted::NotLeader(None),
            error => NotExecuted::Refused(error.error_reply()),
        })?;
        if contact == Contact::Locked && output.expired_at > 0 {
            return Ok(Err(contact));
        }

        let time_item = if output.expired_at > last_time_ms { Some(self.carry_time()?) } else { None };
        for submitted in std::iter::once(in_flight).chain(time_item) {
            if !self.settle(submitted).await.are_reads_confirmed() {
                return Err(NotExecuted::Retry(Hindrance::Unconfirmed));
            }
        }

        if is_page && let ForwardReply::Page { next: Some(key), .. } = &output.answer {
            // Remember the cursor: any gateway node resolves unknown cursors at the leader.
            let position = ScanPosition { shard: self.namespace.index_of(key), after: Some(key.clone()) };
            self.node.inner.cursors.lock().give(self.namespace, &position);
        }
        Ok(Ok(output.answer))
    }

    /// Returns the time for a read of a snapshot that is taken under the same latch.
    pub(super) fn time_for_scan(&self, replica: &ShardReplica) -> u64 {
        let inner = &self.node.inner;
        inner.long_commands.holds.time_for_scan(replica.group().shards, replica.time_ms(inner.time.now()))
    }

    /// Takes a snapshot of the shard, with `now_ms` as the time for expiry.
    fn take_snapshot(&self, replica: &ShardReplica, shards: ShardRange, now_ms: u64) -> ShardSnapshot {
        ShardSnapshot {
            trees: shards.iter().filter_map(|shard| replica.tree(shard)).cloned().collect(),
            first: shards.first.index,
            snapshot: self.node.inner.store.snapshot(),
            now_ms: self.node.inner.namespaces.expiry_time(self.namespace.id(), now_ms),
            last_time_ms: replica.item_time_ms(now_ms),
            bytes_max: self.node.inner.limits.reply_bytes_max,
        }
    }

    /// Proposes a log item that carries only the current time. This is needed when a result treats a key as
    /// expired whose expiry is later than the time of the last item.
    pub(crate) fn carry_time(&self) -> Result<InFlight, NotExecuted> {
        self.at_leader(|replica, pending_reads, batch_context, out| {
            let dependencies =
                ReadDependencies { wanted: true, on_time: true, ..ReadDependencies::default() };
            Ok(self.submit_reads(replica, pending_reads, dependencies, batch_context, out))
        })
    }
}

/// Returns the leader's log entries that are not committed yet and may still be cancelled.
pub(crate) fn pending(replica: &ShardReplica) -> Result<Ops, NotExecuted> {
    replica.next_op().map(|_| replica.pending()).ok_or(NotExecuted::Retry(Hindrance::Unconfirmed))
}

impl ShardSnapshot {
    /// Returns the idempotency records of the request id `id` that have not expired. Blocks.
    fn records(&self, id: &[u8]) -> Result<Vec<Bytes>> {
        let key = idempotency_record_key(id);
        let view = View::newest().of(&self.snapshot);
        let is_live =
            |found: &Found| found.is_value() && expired_since(found.expires_at, self.now_ms).is_none();

        let mut records = Vec::new();
        for tree in &self.trees {
            records.extend(tree.get(&key, &view)?.filter(is_live).map(|found| found.value));
        }
        Ok(records)
    }
}

impl ShardScan {
    /// Runs the scan. Blocks.
    fn walk(self, state: &ShardSnapshot, local: &LocalStore) -> Result<ScanOutput> {
        let hidden = BTreeSet::new();
        let tree = state.trees.first().ok_or_else(|| Error::Invalid("a scan needs a shard".into()))?;
        let mut walk = Walk::new(&state.snapshot, Mode::Strong, state.now_ms, &hidden);
        let page = |next, keys| ForwardReply::Page { next, keys };

        let mut expired = None;
        let answer = match &self {
            ShardScan::Search(job) => {
                let trees: Vec<_> = (state.first..).zip(&state.trees).collect();
                let shards =
                    SearchedShards { trees: &trees, snapshot: &state.snapshot, now_ms: state.now_ms };
                let result = job.run(local, &shards);
                expired = result.expired;
                ForwardReply::one(0, result.reply.map_or(CommandOutcome::NeedsTime, CommandOutcome::Reply))
            }
            ShardScan::Count => ForwardReply::Count(walk.count(state.trees.iter(), &local.key_counts)?),
            ShardScan::RandomKey { seed } => page(None, walk.random(&[tree], *seed)?.into_iter().collect()),
            ShardScan::ResolveCursor(cursor) => page(cursor.search(tree, &walk.view(tree))?, Vec::new()),
            ShardScan::Keys(pattern) => page(None, walk.keys(state.trees.iter(), pattern, state.bytes_max)?),
            ShardScan::Records(id) => page(None, state.records(id)?),
            ShardScan::Folders(query) => {
                let part = query.read(tree, &state.snapshot, &mut walk)?;
                ForwardReply::one(0, CommandOutcome::Reply(part.into_reply()))
            }
            ShardScan::Page { after, looked_at_max, pattern, type_name } => {
                let options = ScanOptions {
                    no_values: false,
                    cursor: 0,
                    pattern: pattern.as_deref(),
                    count: u64::from(*looked_at_max),
                    type_name: type_name.as_deref(),
                };

                let mut found = Page::default();
                let mut after = after.clone();
                for tree in &state.trees {
                    after = walk.page(tree, after.as_deref(), &options, &mut found)?;
                    if after.is_some() {
                        break;
                    }
                }
                page(after, found.keys)
            }
        };

        // The replica may have been removed or rebuilt since the snapshot.
        state.trees.iter().try_for_each(Tree::check_not_dropped)?;

        Ok(ScanOutput { answer, expired_at: walk.expired().max(expired).unwrap_or(0) })
    }
}
