//! Keeps idempotency records across a flush.
//!
//! A flush clears whole trees, records included, after which a retry would be executed again. So the batch or log
//! item that clears a tree also writes its records anew. They are read under the latch, so that none is missed, and
//! are brought into the block cache beforehand.

use super::idempotency_record::{
    CALL_KEYS, CANCELLED_MS, IdempotencyRecord, OWN_AGE_MS_MAX, OWN_MS, idempotency_record_key, is_own,
};
use crate::local_store::LocalStore;
use crate::namespaces::Namespace;
use kvorum_catalog::ShardId;
use kvorum_catalog::keys::KeyKind;
use kvorum_catalog::tasks::spawn_blocking;
use kvorum_engine::{Direction, Tree, View};
use kvorum_model::{WRITE_OVERHEAD_BYTES, expired_since};
use std::sync::Arc;

/// The maximum size of the records that one batch or log item keeps, including the overhead of each write.
const KEPT_BYTES_MAX: u64 = 16 << 20;

/// Returns the prefix of the records of calls. A flush that may have dropped some stores a record under this key, which
/// outlives every running call. Until it expires, a missing record does not prove that a command was not executed.
pub fn incomplete_key() -> Vec<u8> {
    idempotency_record_key(CALL_KEYS)
}

/// Returns whether a tree may have idempotency records.
fn has_records(tree: &Tree) -> bool {
    tree.entries_with(KeyKind::Request as u8) > 0
}

/// Returns whether any shard of a namespace may have idempotency records.
pub(super) fn has_any_records(namespace: &Namespace) -> bool {
    namespace.shards().filter_map(|(_, shard)| shard.tree.get()).any(has_records)
}

/// Brings the records of shards that are about to be cleared into the block cache, on a thread that may block.
pub async fn load_records(local: &Arc<LocalStore>, shards: impl Iterator<Item = ShardId>) {
    let shards: Vec<ShardId> = shards.filter(|shard| local.tree(*shard).is_some_and(has_records)).collect();
    if shards.is_empty() {
        return;
    }

    // If this fails, the records are read from the disk under the latch.
    let local = Arc::clone(local);
    _ = spawn_blocking(move || load(&local, shards.into_iter())).await;
}

/// Brings the records of `shards` into the block cache. Blocks.
pub(crate) fn load(local: &LocalStore, shards: impl Iterator<Item = ShardId>) {
    let mut keeper =
        RecordKeeper { now_ms: local.time.now(), left_bytes: KEPT_BYTES_MAX, is_incomplete: false };
    for tree in shards.filter_map(|shard| local.tree(shard)) {
        drop(keeper.records_of(tree));
    }
}

/// Collects the records that one batch or log item keeps. A flush never fails because of them: it is the way out of
/// a full disk or a damaged tree.
pub(crate) struct RecordKeeper {
    now_ms: u64,
    left_bytes: u64,
    is_incomplete: bool,
}

impl RecordKeeper {
    /// `used_bytes` is the size of the other writes of the batch or item.
    pub(crate) fn new(local: &LocalStore, now_ms: u64, used_bytes: u64) -> RecordKeeper {
        let left_bytes = match local.store.admission() {
            // A full disk accepts only writes that add next to nothing.
            Err(kvorum_engine::Error::DiskFull { .. }) => 0,
            _ => local.limits.batch_bytes_max.saturating_sub(used_bytes).min(KEPT_BYTES_MAX),
        };
        RecordKeeper { now_ms, left_bytes, is_incomplete: false }
    }

    /// Returns the records of a tree that a retry may still need, as far as they fit. If some do not fit or cannot be
    /// read, and the tree may have records of calls, the result includes the marker under `incomplete_key`.
    pub(crate) fn records_of(&mut self, tree: &Tree) -> Vec<IdempotencyRecord> {
        let mut records = Vec::new();
        let is_complete = !has_records(tree) || self.read(tree, &mut records).unwrap_or(false);
        if is_complete {
            return records;
        }

        self.is_incomplete = true;
        let key = incomplete_key();
        let expires_at = self.now_ms.saturating_add(CANCELLED_MS);

        // Few shards have records of calls, so these writes are small enough for a full disk.
        let may_have_calls = tree
            .prefix(&key, &View::newest(), Direction::Forward)
            .map_or(true, |mut calls| calls.next().is_some());
        if may_have_calls {
            records.retain(|record| record.key != key);
            records.push(IdempotencyRecord { key, value: Vec::new(), expires_at });
        }
        records
    }

    /// Adds the idempotency records of `tree` that a retry may still need to `records`, and returns whether all have
    /// fitted into the remaining size.
    fn read(&mut self, tree: &Tree, records: &mut Vec<IdempotencyRecord>) -> kvorum_engine::Result<bool> {
        for entry in tree.prefix(&[KeyKind::Request as u8], &View::newest(), Direction::Forward)? {
            let (key, found) = entry?;
            let Some(expires_at) = found.expires_at else { continue };

            // The server retries its own requests only briefly, so their records become useless before they expire.
            let unneeded_ms = if is_own(&key) { OWN_MS - OWN_AGE_MS_MAX } else { 0 };
            let is_needed =
                expired_since(found.expires_at, self.now_ms.saturating_add(unneeded_ms)).is_none();
            if !is_needed {
                continue;
            }

            let bytes = (key.len() + found.value.len()) as u64 + WRITE_OVERHEAD_BYTES;
            let Some(left_bytes) = self.left_bytes.checked_sub(bytes) else { return Ok(false) };
            self.left_bytes = left_bytes;
            records.push(IdempotencyRecord { key: key.to_vec(), value: found.value.to_vec(), expires_at });
        }
        Ok(true)
    }

    /// Logs a warning if records were left out.
    pub(crate) fn finish(self) {
        if self.is_incomplete {
            tracing::warn!(
                "a flush could not keep all request ids: a retry of an earlier write may be executed again"
            );
        }
    }
}
