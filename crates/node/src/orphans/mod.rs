//! The orphan sweep. A `SET` over a large collection reads nothing, and expiry runs no command: both leave its elements behind, under an incarnation
//! that no metadata entry names any more. The sweep finds it by its owner record, and writes a purge marker.
//!
//! On its way it notes hashes with fields that are due: `REAP` removes these.
//!
//! A standalone node sweeps all shards of its strong namespaces, a replicated one those that it leads. It reads without latches, a few owner
//! records at a time, and looks again under the latch, in memory only: what is not there waits for the next round.

mod entries;
mod orphan;
mod purged;
#[cfg(test)]
mod tests;
mod write;

pub(crate) use purged::Purged;

use crate::local_store::LocalStore;
use crate::runtime::Cluster;
use bytes::Bytes;
use entries::OWNER;
use kvorum_catalog::namespace::{Mode, NamespaceId};
use kvorum_catalog::{Result, ShardId};
use kvorum_engine::Tree;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// All owner records are read once in this time. A round takes about half of it, so that none is forgotten for ten minutes.
const ROUND: Duration = Duration::from_secs(300);

/// Steps of a round, one a second.
const STEPS: u64 = 150;

/// Owner records that a step reads at least, and in one go.
const STEP_RECORDS_MIN: u64 = 64;
const PAGE_RECORDS: u64 = 64;

/// Hashes with due fields that are noted at most. Others come with the next round.
const NOTED_MAX: usize = 4_096;

/// What the sweep knows between its steps.
#[derive(Default)]
pub(crate) struct OrphanSweep {
    /// Held during a step.
    round: Mutex<Round>,
    purged: AtomicU64,
    /// Hashes with fields that are due.
    with_due_fields: Mutex<Vec<(NamespaceId, Bytes)>>,
}

#[derive(Default)]
struct Round {
    /// When it began; `None`: there was none yet.
    began: Option<Duration>,
    /// The shard that is next, and the last owner record that was read of it; `None`: the round is over.
    next: Option<(ShardId, Option<Vec<u8>>)>,
}

impl OrphanSweep {
    /// Incarnations that were purged because nothing named them.
    pub(crate) fn purged(&self) -> u64 {
        self.purged.load(Relaxed)
    }

    /// Hashes that were found with fields that are due, since the last call.
    pub(crate) fn take_with_due_fields(&self) -> Vec<(NamespaceId, Bytes)> {
        std::mem::take(&mut *self.with_due_fields.lock())
    }

    /// Looks through all owner records now. Answers how many incarnations it has purged. Blocks.
    pub(crate) fn whole_round(&self, local: &LocalStore, cluster: Option<&Arc<Cluster>>) -> Result<u64> {
        let mut round = self.round.lock();
        let before = self.purged();
        *round = Round::default();
        self.sweep(&mut round, u64::MAX, local, cluster)?;
        Ok(self.purged() - before)
    }

    /// One step, if it is time for one. Blocks.
    pub(crate) fn step(&self, local: &LocalStore, cluster: Option<&Arc<Cluster>>) -> Result<()> {
        // Elements that came from other nodes, as items or files, need the format that the first of its own would have asked for.
        if !local.tools().takes_elements && collections(local).next().is_some() {
            local.take_elements()?;
        }
        let now = local.clock.monotonic();
        let mut round = self.round.lock();
        if round.next.is_none() {
            if !local.settings.stress && round.began.is_some_and(|began| now.saturating_sub(began) < ROUND) {
                return Ok(());
            }
            round.began = Some(now);
        }
        let records: u64 = collections(local).map(|(_, tree)| tree.entries_with(OWNER)).sum();
        self.sweep(&mut round, (records / STEPS).max(STEP_RECORDS_MIN), local, cluster)
    }

    /// Reads so many owner records from where the round is, or to its end.
    fn sweep(
        &self,
        round: &mut Round,
        mut records: u64,
        local: &LocalStore,
        cluster: Option<&Arc<Cluster>>,
    ) -> Result<()> {
        let (from, after) = round.next.take().unzip();
        let mut after = after.flatten();
        for (shard, tree) in collections(local) {
            if from.is_some_and(|from| shard < from) {
                continue;
            }
            if from != Some(shard) {
                after = None;
            }
            while is_responsible(local, cluster, shard) {
                if records == 0 {
                    round.next = Some((shard, after));
                    return Ok(());
                }
                let page = orphan::page(tree, after.as_deref(), PAGE_RECORDS.min(records))?;
                let Some(last) = page.last() else { break };
                records -= page.len() as u64;
                after = Some(last.record.to_vec());
                let (orphans, with_due_fields) =
                    orphan::among(tree, &local.store.snapshot(), page, local.time.now())?;
                if let Some(namespace) = local.namespaces.get(shard.namespace)
                    && !with_due_fields.is_empty()
                {
                    let mut noted = self.with_due_fields.lock();
                    let room = NOTED_MAX.saturating_sub(noted.len());
                    noted.extend(with_due_fields.into_iter().take(room).map(|key| (namespace.id, key)));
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

/// The shards that have owner records, in order.
fn collections(local: &LocalStore) -> impl Iterator<Item = (ShardId, &Tree)> {
    let strong = local.namespaces.all().filter(|namespace| namespace.id.mode() == Mode::Strong);
    let mut shards: Vec<_> = strong.flat_map(|namespace| local.trees(namespace.id)).collect();
    shards.retain(|(_, tree)| tree.entries_with(OWNER) > 0);
    shards.sort_unstable_by_key(|(shard, _)| *shard);
    shards.into_iter()
}

/// Whether this node sweeps a shard.
fn is_responsible(local: &LocalStore, cluster: Option<&Arc<Cluster>>, shard: ShardId) -> bool {
    if let Some(hold) = local.standalone() {
        return local.namespaces.get(shard.namespace).is_some_and(|namespace| hold.covers(namespace));
    }
    cluster.and_then(|cluster| cluster.with_replica(shard, |replica, _, _| replica.leads())) == Some(true)
}
