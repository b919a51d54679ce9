//! The orphan sweep. A `SET` that overwrites a large collection reads nothing, and expiry runs no command.
//! Both leave the elements behind, under an incarnation that no metadata entry refers to. The sweep finds
//! such incarnations by their owner records and writes purge markers for them.
//!
//! It also collects hashes with expired fields, which `REAP` then removes.
//!
//! A standalone node sweeps all shards of its strong namespaces, and a replicated node those that it leads.
//! The sweep reads a few owner records at a time without latches, and then rechecks each orphan under the
//! latch, in memory only. An orphan whose entries are not in memory is left for the next round.

mod entries;
mod orphan;
#[cfg(test)]
mod tests;
mod write;

use crate::runtime::Cluster;
use bytes::Bytes;
use entries::OWNER;
use kvorum_catalog::{Mode, NamespaceId, Result, ShardId};
use kvorum_engine::Tree;
use kvorum_execute::LocalStore;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The interval between full sweeps for orphans (collection elements that no key refers to). A sweep takes
/// about half of the interval, so that every orphan is found within ten minutes.
const ROUND: Duration = Duration::from_secs(300);

/// The number of steps in one full sweep for orphans (collection elements that no key refers to). One step
/// runs per second.
const STEPS: u64 = 150;

/// The minimum number of owner records, which map a large collection's id back to its key, that one step of
/// the sweep checks. `PAGE_RECORDS` is the maximum number that are read at a time.
const STEP_RECORDS_MIN: u64 = 64;
const PAGE_RECORDS: u64 = 64;

/// The maximum number of Redis hashes with expired fields that are queued for cleanup. Any others are found
/// again by the next sweep.
const NOTED_MAX: usize = 4_096;

/// The state that the sweep for orphans (collection elements that no key refers to) keeps between its steps.
#[derive(Default)]
pub(crate) struct OrphanSweep {
    /// The progress of the current sweep for unreferenced collection elements. Locked during a step.
    round: Mutex<Round>,
    purged: AtomicU64,
    /// The keys of the Redis hashes in which the sweep has found expired fields.
    with_due_fields: Mutex<Vec<(NamespaceId, Bytes)>>,
}

#[derive(Default)]
struct Round {
    /// When the latest sweep over all shards began; `None` before the first one.
    began: Option<Duration>,
    /// The position at which the sweep resumes: a shard, and the key of the last record checked in it. `None`
    /// if the sweep is complete.
    next: Option<(ShardId, Option<Vec<u8>>)>,
}

impl OrphanSweep {
    /// Returns the number of orphans (large collections that no key refers to any more) that have been
    /// purged.
    pub(crate) fn purged(&self) -> u64 {
        self.purged.load(Relaxed)
    }

    /// Returns the hashes with expired fields that were found since the last call.
    pub(crate) fn take_with_due_fields(&self) -> Vec<(NamespaceId, Bytes)> {
        std::mem::take(&mut *self.with_due_fields.lock())
    }

    /// Runs a complete sweep now, and returns the number of orphans (large collections that no key refers to
    /// any more) that it purged. Blocks.
    pub(crate) fn whole_round(&self, local: &LocalStore, cluster: Option<&Arc<Cluster>>) -> Result<u64> {
        let mut round = self.round.lock();
        let before = self.purged();
        *round = Round::default();
        self.sweep(&mut round, u64::MAX, local, cluster)?;
        Ok(self.purged() - before)
    }

    /// Runs one step of the sweep for orphans (collection elements that no key refers to) if one is due.
    /// Blocks.
    pub(crate) fn step(&self, local: &LocalStore, cluster: Option<&Arc<Cluster>>) -> Result<()> {
        // This node may have received large collections through replication without ever creating one. They
        // require the same on-disk format version as locally written ones, so raise it now.
        if !local.supports_elements() && shards_with_owner_records(local).next().is_some() {
            local.enable_elements()?;
        }

        let now = local.clock.monotonic();
        let mut round = self.round.lock();
        if round.next.is_none() {
            // No sweep is in progress. The next begins `ROUND` after the last, or at once if a long command has staged
            // a collection, that is, stored it in advance. Each retry of an aborted script may leave a whole staged
            // collection behind.
            let is_urgent = local.long_commands.has_staged.swap(false, Relaxed) || local.settings.stress;
            if !is_urgent && round.began.is_some_and(|began| now.saturating_sub(began) < ROUND) {
                return Ok(());
            }
            round.began = Some(now);
        }

        // Each large collection has one owner record. They are spread over at most about `STEPS` steps.
        let records: u64 = shards_with_owner_records(local).map(|(_, tree)| tree.entries_with(OWNER)).sum();
        self.sweep(&mut round, (records / STEPS).max(STEP_RECORDS_MIN), local, cluster)
    }

    /// Continues the sweep for unreferenced collection elements, checking up to `records` collections. Purges the
    /// orphans that it finds, and queues the hashes with expired fields for cleanup. Leaves the position at which to
    /// resume in `round.next`, which is `None` once all shards are done.
    fn sweep(
        &self,
        round: &mut Round,
        mut records: u64,
        local: &LocalStore,
        cluster: Option<&Arc<Cluster>>,
    ) -> Result<()> {
        let (resume_shard, after) = round.next.take().unzip();
        let mut after = after.flatten();

        for (shard, tree) in shards_with_owner_records(local) {
            if resume_shard.is_some_and(|resume_shard| shard < resume_shard) {
                continue;
            }
            if resume_shard != Some(shard) {
                after = None;
            }

            // Only the shard's leader, or a standalone node, purges it. That may change between two pages.
            while is_responsible(local, cluster, shard) {
                if records == 0 {
                    round.next = Some((shard, after));
                    return Ok(());
                }

                let page = orphan::page(tree, after.as_deref(), PAGE_RECORDS.min(records))?;
                let Some(last) = page.last() else { break };
                records -= page.len() as u64;
                after = Some(last.record.to_vec());

                let expiry = orphan::Expiry::new(local, shard.namespace, local.time.now());
                let (orphans, with_due_fields) =
                    orphan::find_orphans(tree, &local.store.snapshot(), page, expiry)?;

                if let Some(namespace) = local.namespaces.get(shard.namespace)
                    && !with_due_fields.is_empty()
                {
                    let mut noted = self.with_due_fields.lock();
                    let room = NOTED_MAX.saturating_sub(noted.len());
                    noted.extend(with_due_fields.into_iter().take(room).map(|key| (namespace.id(), key)));
                }

                if !orphans.is_empty() {
                    let purged = write::purge(local, cluster, shard, &orphans)?;
                    self.purged.fetch_add(purged, Relaxed);
                }
            }
        }

        Ok(())
    }
}

/// Returns, in order, the shards that contain owner records. Every collection that is stored as one entry per
/// element has such a record, which maps its id back to its key.
fn shards_with_owner_records(local: &LocalStore) -> impl Iterator<Item = (ShardId, &Tree)> {
    let strong = local.namespaces.all().filter(|namespace| namespace.id().mode() == Mode::Strong);
    let mut shards: Vec<_> = strong.flat_map(|namespace| local.trees(namespace.id())).collect();
    shards.retain(|(_, tree)| tree.entries_with(OWNER) > 0);
    shards.sort_unstable_by_key(|(shard, _)| *shard);
    shards.into_iter()
}

/// Returns whether this node is responsible for purging a shard's unreferenced collection elements: it is the
/// shard's leader, or serves the shard in standalone mode.
fn is_responsible(local: &LocalStore, cluster: Option<&Arc<Cluster>>, shard: ShardId) -> bool {
    if let Some(guard) = local.standalone() {
        return local.namespaces.get(shard.namespace).is_some_and(|namespace| guard.covers(namespace));
    }
    cluster.and_then(|cluster| cluster.with_replica(shard, |replica, _, _| replica.leads())) == Some(true)
}
