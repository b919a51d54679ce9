//! Scans over all keys of a shard: pages of `SCAN`, lists of keys, their number. Reads a snapshot
//! that was taken under the latch, on a thread that may wait. The result is released once
//! everything that was pending in the snapshot is committed.

use super::forward_codec::{CommandOutcome, ForwardReply};
use super::in_flight::InFlight;
use super::leader_executor::{LeaderExecutor, NotExecuted};
use crate::cursor::{Cursor, Place};
use crate::execute::group::{Ops, Rests};
use crate::folders::FolderQuery;
use crate::walk::{Page, Walk};
use bytes::Bytes;
use kvorum_catalog::Result;
use kvorum_catalog::namespace::Mode;
use kvorum_engine::{Snapshot, Tree};
use kvorum_model::ScanOptions;
use kvorum_replica::ShardReplica;
use kvorum_sync::OpId;
use std::collections::BTreeSet;

/// The kind of scan.
pub(super) enum ShardScan {
    Page {
        after: Option<Bytes>,
        looked_at_max: u32,
        pattern: Option<Bytes>,
        type_name: Option<Bytes>,
    },
    Keys(Bytes),
    Folders(FolderQuery),
    /// The key that a cursor names.
    Behind(Cursor),
    Count,
    /// A random key, chosen with this seed.
    RandomKey {
        seed: u64,
    },
}

/// A shard as it was at one moment.
pub(super) struct Seen {
    tree: Tree,
    snapshot: Snapshot,
    now_ms: u64,
    /// The time of the shard's last item.
    last_time_ms: u64,
    /// The size limit of a key list, in bytes.
    bytes_max: u64,
}

/// The result of a scan.
struct Walked {
    answer: ForwardReply,
    /// The latest expiry that hid a key.
    expired_at: u64,
}

impl LeaderExecutor<'_> {
    pub(super) async fn scan(&self, whole: ShardScan) -> ForwardReply {
        let looked = self.at_leader(|replica, fetching, turn, out| {
            let inner = &*self.node.inner;
            let rests = Rests { wanted: true, ops: pending(replica)?, ..Rests::default() };
            let seen = self.seen(replica, replica.time_ms(inner.time.now()));
            Ok((seen, self.submit(replica, fetching, Vec::new(), rests, None, turn, out)))
        });
        let (seen, in_flight) = match looked {
            Ok(looked) => looked,
            Err(not) => return not.answer(1),
        };
        let last_time_ms = seen.last_time_ms;
        if let ShardScan::Behind(cursor) = &whole
            && let Some(key) = self.node.inner.cursors.lock().key(self.shard, *cursor)
        {
            return ForwardReply::Page { next: Some(key), keys: Vec::new() };
        }
        let is_page = matches!(whole, ShardScan::Page { .. });
        let walked = match tokio::task::spawn_blocking(move || whole.walk(&seen)).await {
            Ok(Ok(walked)) => walked,
            Ok(Err(error)) => return ForwardReply::Refused(error.resp()),
            Err(error) => return ForwardReply::Refused(format!("ERR storage: {error}")),
        };
        let mut completions = vec![in_flight];
        if walked.expired_at > last_time_ms {
            match self.carry_time() {
                Ok(carrier) => completions.push(carrier),
                Err(not) => return not.answer(1),
            }
        }
        for wait in completions {
            if !self.settle(wait).await.are_reads_kept() {
                return ForwardReply::CommandOutcome { last: 0, all: vec![CommandOutcome::Again] };
            }
        }
        if is_page && let ForwardReply::Page { next: next @ Some(_), .. } = &walked.answer {
            // Remember the cursor: any gateway node resolves unknown cursors at the leader.
            let index = Place { shard: self.shard.index, after: next.clone() };
            self.node.inner.cursors.lock().give(self.shard.namespace, &index);
        }
        walked.answer
    }

    /// Takes a snapshot of the shard, with `now_ms` as the time for expiry.
    fn seen(&self, replica: &ShardReplica, now_ms: u64) -> Seen {
        Seen {
            tree: replica.tree().clone(),
            snapshot: self.node.inner.store.snapshot(),
            now_ms,
            last_time_ms: replica.item_time_ms(now_ms),
            bytes_max: self.node.inner.limits.reply_bytes_max,
        }
    }

    /// Proposes an item that carries the current time, for a result that depends on an expiry later than the
    /// last item.
    pub(super) fn carry_time(&self) -> Result<InFlight, NotExecuted> {
        self.at_leader(|replica, fetching, turn, out| {
            let rests = Rests { wanted: true, on_time: true, ..Rests::default() };
            Ok(self.submit(replica, fetching, Vec::new(), rests, None, turn, out))
        })
    }
}

/// All items that may yet be cancelled.
pub(super) fn pending(replica: &ShardReplica) -> Result<Ops, NotExecuted> {
    let next = replica.next_op().ok_or(NotExecuted::Capacity)?;
    let point = replica.commit_index();
    let first = if point.epoch() == next.epoch() { point.serial() + 1 } else { 1 };
    let all = (first..next.serial()).map(|serial| OpId::new(next.epoch(), serial));
    Ok(all.filter(|op| !replica.is_committed(*op)).collect())
}

impl ShardScan {
    /// Runs the scan. Blocks.
    fn walk(self, seen: &Seen) -> Result<Walked> {
        let (hidden, tree) = (BTreeSet::new(), &seen.tree);
        let mut walk = Walk::new(&seen.snapshot, Mode::Strong, seen.now_ms, &hidden);
        let page = |next, keys| ForwardReply::Page { next, keys };
        let answer = match &self {
            ShardScan::Count => ForwardReply::Count(walk.count(std::iter::once(tree))?),
            ShardScan::RandomKey { seed } => page(None, walk.random(&[tree], *seed)?.into_iter().collect()),
            ShardScan::Behind(cursor) => page(cursor.search(tree, &seen.snapshot)?, Vec::new()),
            ShardScan::Keys(pattern) => {
                page(None, walk.keys(std::iter::once(tree), pattern, seen.bytes_max)?)
            }
            ShardScan::Folders(query) => {
                let part = query.read(tree, &seen.snapshot, &mut walk)?;
                ForwardReply::one(0, CommandOutcome::Reply(part.into_reply()))
            }
            ShardScan::Page { after, looked_at_max, pattern, type_name } => {
                let options = ScanOptions {
                    cursor: 0,
                    pattern: pattern.as_deref(),
                    count: u64::from(*looked_at_max),
                    type_name: type_name.as_deref(),
                };
                let mut found = Page::default();
                page(walk.page(tree, after.as_deref(), &options, &mut found)?, found.keys)
            }
        };
        Ok(Walked { answer, expired_at: walk.expired().unwrap_or(0) })
    }
}
