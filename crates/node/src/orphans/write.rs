//! Purges orphans: large collections to whose elements no key refers any more. Each gets a purge marker, a
//! range deletion that lets compaction drop the elements. The markers are written under the shard's latch,
//! like the writes of any command.

use super::entries::key;
use super::orphan::{Expiry, Orphan, is_still_orphan};
use crate::runtime::Cluster;
use kvorum_catalog::full_disk::FullDisk;
use kvorum_catalog::keys::KeyKind;
use kvorum_catalog::{Result, ShardId};
use kvorum_commit::Contact;
use kvorum_engine::{Attributes, Batch, Error as EngineError, PurgeKeys, Tree};
use kvorum_execute::LocalStore;
use kvorum_execute::commit_records::user_lock;
use kvorum_history::Window;
use kvorum_model::SpaceUse;
use kvorum_replica::{Draft, WriteSet};
use std::sync::Arc;

/// Purges the elements of the collections in `orphans` to which still no key refers, and returns the number
/// of these collections.
pub(super) fn purge(
    local: &LocalStore,
    cluster: Option<&Arc<Cluster>>,
    shard: ShardId,
    orphans: &[Orphan],
) -> Result<u64> {
    match (local.standalone(), cluster) {
        // The guard keeps the node in standalone mode during the write.
        (Some(_guard), _) => purge_standalone(local, shard, orphans),
        (None, Some(cluster)) => purge_as_leader(local, cluster, shard, orphans),
        (None, None) => Ok(0),
    }
}

/// Writes purge markers directly to the store for those of `orphans` that are still unreferenced under the shard's
/// latch, and deletes their owner records. Returns their number, which is 0 if the shard cannot take the write now.
fn purge_standalone(local: &LocalStore, shard: ShardId, orphans: &[Orphan]) -> Result<u64> {
    let (Some(local_shard), Some(tree)) = (local.shard(shard), local.tree(shard)) else { return Ok(0) };
    let mut writer = local_shard.latch();
    if writer.is_exhausted() {
        // Each write needs a serial number within the shard's current epoch, and these are nearly used up.
        // Skip the purge; the next command starts a new epoch, which resets them.
        return Ok(0);
    }

    let now_ms = local.time.now();
    // Without replication, no write can be rolled back.
    let is_final = |_: u64| true;
    let confirmed = still_orphans(local, shard, tree, orphans, now_ms, writer.window, &is_final)?;
    if confirmed.is_empty() {
        return Ok(0);
    }

    // `close` ends the use of the current op id, so the markers share their version with no other write.
    writer.close();
    let version = writer.write();
    let mut batch = Batch::new();
    for orphan in &confirmed {
        let (marker, value) = marker(orphan);
        batch.put(tree, &marker, version, &value, Attributes::default());
        batch.delete(tree, &orphan.owned.record, version, Attributes::default());
    }

    // Persist the time, so that expired keys stay expired after a restart even if the clock goes back.
    local.system.put_time(&mut batch, now_ms);
    match local.store.write(&batch, local.durability()) {
        Ok(commit) => {
            // The op id is now used for good, and the stored time is known to be at this log sequence.
            writer.taken(commit.sequence());
            writer.close();
            local.time.note(now_ms, commit.sequence());
            Ok(confirmed.len() as u64)
        }
        Err(error) => {
            // The op id can be used again.
            writer.refused();
            ignore_if_transient(error)
        }
    }
}

/// Proposes one log item with purge markers for those of `orphans` that are still unreferenced and not locked, without
/// waiting for its commit. Returns their number, which is 0 if this node does not lead the shard or cannot write now.
fn purge_as_leader(
    local: &LocalStore,
    cluster: &Arc<Cluster>,
    shard: ShardId,
    orphans: &[Orphan],
) -> Result<u64> {
    // A full disk may still accept writes that remove data. If it does not, the next sweep tries again.
    match FullDisk::admission(&local.store) {
        Ok(Some(full)) if full.check(SpaceUse::Removes).is_err() => return Ok(0),
        Ok(_) => {}
        Err(error) => return ignore_if_transient(error),
    }

    let purged = cluster.with_replica(shard, |replica, now, out| {
        // Purge nothing while a clear of the shard is uncommitted: it makes keys look deleted, but they
        // reappear if it is cancelled.
        if !replica.leads() || replica.capacity().is_err() || replica.pending_clear().is_some() {
            return Ok(0);
        }
        let (Some(tree), Some(offset)) = (replica.tree(shard), replica.group().shards.offset(shard)) else {
            return Ok(0);
        };

        let wall_ms = local.time.now();
        let now_ms = replica.time_ms(wall_ms);
        let window = replica.history().and_then(|history| *history.windows().get(usize::from(offset))?);
        let mut confirmed = still_orphans(local, shard, tree, orphans, now_ms, window, &|version| {
            !replica.is_pending(version)
        })?;

        // A transaction across groups may be about to publish the collection, or to remove its key's expiry.
        let is_free =
            |key| replica.transactions().is_some_and(|all| all.locks.contact(Some(key)) == Contact::Free);
        confirmed.retain(|orphan| is_free(user_lock(&orphan.owned.owner)));
        if confirmed.is_empty() {
            return Ok(0);
        }

        let mut writes = WriteSet::new();
        writes.in_shard(offset);
        for orphan in &confirmed {
            let (marker, value) = marker(orphan);
            writes.put(&marker, &value, Attributes::default());
            writes.delete(&orphan.owned.record, Attributes::default());
        }

        let proposed = replica.propose_and_store(now, Draft { wall_ms, writes, ..Draft::default() }, out);
        Ok(proposed.map_or(0, |_| confirmed.len() as u64))
    });
    purged.unwrap_or(Ok(0))
}

/// Returns those of `orphans` that are still garbage. The caller holds the shard's latch. `window` is the extent of the
/// shard's history, if it has one. `is_final` returns whether the write with a given version can no longer be rolled
/// back.
fn still_orphans<'o>(
    local: &LocalStore,
    shard: ShardId,
    tree: &Tree,
    orphans: &'o [Orphan],
    now_ms: u64,
    window: Option<Window>,
    is_final: &dyn Fn(u64) -> bool,
) -> Result<Vec<&'o Orphan>> {
    // An expired collection stays readable for as long as the history includes a moment at which it existed.
    let now_ms = window.map_or(now_ms, |window| now_ms.min(window.horizon.time_ms()));
    let expiry = Expiry::new(local, shard.namespace, now_ms);

    let mut confirmed = Vec::new();
    for orphan in orphans {
        // A long command stores a large result in advance, and only later publishes it under its key.
        let may_be_published = local.long_commands.holds.may_publish(shard, &orphan.owned.owner);
        if !may_be_published && is_still_orphan(tree, orphan, expiry, is_final)? {
            confirmed.push(orphan);
        }
    }
    Ok(confirmed)
}

/// Returns the key and the value of the purge marker for an orphan.
fn marker(orphan: &Orphan) -> (Vec<u8>, Vec<u8>) {
    (key(KeyKind::Purge, orphan.owned.incarnation()), PurgeKeys::value(orphan.entries, None))
}

/// Treats a transient write error as nothing having been purged, because the next periodic sweep finds the
/// same unreferenced collections again.
fn ignore_if_transient(error: EngineError) -> Result<u64> {
    match error {
        EngineError::Busy { .. } | EngineError::DiskFull { .. } => Ok(0),
        error => Err(error.into()),
    }
}
