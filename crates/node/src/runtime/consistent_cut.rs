//! A consistent cut through all replica groups of a cluster, for a backup. First all leaders pause, then each
//! appends a mark to its log and resumes.
//!
//! A write at or below its group's mark was proposed before the last leader paused, so every write that its
//! client had seen acknowledged is at or below the marks of the other groups. The commit of a mark proves
//! that its leader had no successor when it paused.

use super::Cluster;
use kvorum_catalog::ShardId;
use kvorum_catalog::boot_time;
use kvorum_replica::{Done, Draft, Outbox, ReplicaRole, ShardReplica};
use kvorum_sync::{Moment, OpId, Token};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The maximum time for which a group's writes stay paused for a backup. Clients wait meanwhile; their
/// timeout is much longer.
const PAUSE_MICROS_MAX: u64 = 1_000_000;

/// The maximum wait for open transactions across groups. Other nodes have already paused meanwhile.
const DRAIN_MICROS_MAX: u64 = 300_000;

/// The timeout for committing the empty log entry that marks a backup's position in a group.
const MARKED_WITHIN: Duration = Duration::from_secs(10);

/// How long a group retains its data as of a backup's log position if the request to release it is lost.
const HISTORY_MICROS: u64 = 600_000_000;

impl Cluster {
    /// Pauses writes on all groups that this node leads until `mark_shards` is called, for at most one
    /// second.
    pub(crate) async fn pause_shards(self: &Arc<Self>) {
        self.drain_transactions().await;
        let until = boot_time::now().after_micros(PAUSE_MICROS_MAX);
        for shard in self.open_shards() {
            self.with_replica(shard, |replica, _, _| replica.pause(until));
        }
    }

    /// Stops new transactions across groups, and waits a limited time until the prepared ones are resolved. A cut
    /// between a decision and its resolution would contain half of a transaction.
    async fn drain_transactions(&self) {
        let begun = boot_time::now();
        self.locks_refused_until.store(begun.after_micros(PAUSE_MICROS_MAX).0, Relaxed);
        let is_open = |replica: &ShardReplica| replica.leads() && !replica.has_resolved_all();

        loop {
            let unlocked = self.signals.unlocked.notified();
            let micros_left = DRAIN_MICROS_MAX.saturating_sub(boot_time::now().micros_since(begun));
            let has_open = |shard: ShardId| self.table.read_replica(shard, is_open) == Some(true);
            if micros_left == 0 || !self.open_shards().into_iter().any(has_open) {
                return;
            }
            _ = tokio::time::timeout(Duration::from_micros(micros_left), unlocked).await;
        }
    }

    /// Returns whether locks, prepares and decisions are refused for a backup.
    pub(crate) fn is_draining_transactions(&self) -> bool {
        boot_time::now().0 < self.locks_refused_until.load(Relaxed)
    }

    /// Resumes all groups that this node leads, and appends to each an empty log entry that marks the
    /// backup's position. Returns each shard with the op id of that entry, or with `None` if its pause had
    /// expired or its leadership could not be confirmed, or if it is damaged.
    pub(crate) async fn mark_shards(self: &Arc<Self>, wall_ms: u64) -> Vec<(ShardId, Option<OpId>)> {
        let mut marked = Vec::new();
        self.with_outbound(|| {
            for shard in self.open_shards() {
                let mut wait = self.completions.begin();
                let token = wait.token();
                let mark = |replica: &mut ShardReplica, now, out: &mut Outbox| {
                    let op = self.mark(replica, token, wall_ms, now, out);
                    let is_leader = matches!(replica.role(), ReplicaRole::Leading { .. });
                    is_leader.then_some((replica.group().shards, op))
                };
                if let Some((shards, op)) = self.with_replica(shard, mark).flatten() {
                    marked.push((shards, op, wait));
                }
            }
        });

        // All marks are proposed, so transactions across groups may begin again.
        self.locks_refused_until.store(0, Relaxed);
        let until = tokio::time::Instant::now() + MARKED_WITHIN;
        let mut answers = Vec::with_capacity(marked.len());
        for (shards, op, wait) in marked {
            let done = match op {
                Some(_) => tokio::time::timeout_at(until, wait).await.unwrap_or_default(),
                None => Vec::new(),
            };

            let is_committed = matches!(done.as_slice(), [(_, Done::Committed)]);
            answers.extend(shards.iter().map(|shard| {
                let is_usable = op.is_some() && is_committed && !self.is_damaged(shard.into());
                (shard, if is_usable { op } else { None })
            }));
        }
        answers
    }

    /// Resumes a replica and proposes an empty log entry that marks the backup's position. Returns its op id, or `None`
    /// if the pause had expired, a transaction across groups is unresolved, or the entry cannot be written. On success,
    /// the replica keeps its data as of that entry for the backup. A full disk is no obstacle.
    fn mark(
        &self,
        replica: &mut ShardReplica,
        token: Option<Token>,
        wall_ms: u64,
        now: Moment,
        out: &mut Outbox,
    ) -> Option<OpId> {
        if !replica.resume(now, out)
            || token.is_none()
            || !replica.has_resolved_all()
            || !matches!(self.store.admission(), Ok(()) | Err(kvorum_engine::Error::DiskFull { .. }))
        {
            return None;
        }

        let op = replica.propose_and_store(now, Draft { token, wall_ms, ..Draft::default() }, out).ok()?;
        replica.keep_history(op, now.after_micros(HISTORY_MICROS));
        Some(op)
    }
}
