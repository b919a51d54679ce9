//! Reads and stores the idempotency records of clients, which a switch takes over to the new primary.

use super::messages::{RequestPage, RequestRecord};
use crate::evaluate::{OWN_KEYS, idempotency_record_key};
use crate::local_store::LocalStore;
use crate::namespaces::shard::{Latches, ShardSet};
use bytes::Bytes;
use kvorum_catalog::keys::KeyKind;
use kvorum_catalog::{Error, Result, ShardId};
use kvorum_engine::{Attributes, Batch, Direction, Durability, Tree, View};
use kvorum_model::{CLAIM_PREFIX, expired_since};

/// The size that a record counts for besides its key and value.
const RECORD_BYTES: usize = 32;

/// Returns whether a record can concern a retry in another cluster. The server repeats its own requests only within its
/// cluster, and the claim of an HTTP request depends on the id of its namespace.
fn is_portable(key: &[u8]) -> bool {
    key.get(1..).is_some_and(|id| !id.starts_with(OWN_KEYS) && !id.starts_with(CLAIM_PREFIX))
}

/// Reads a page of about `bytes_max` of the idempotency records that a retry in another cluster may need. Each tree comes
/// with its shard's index, and the first is read from the key `from`. Blocks.
pub(super) fn read<'t>(
    trees: impl Iterator<Item = (u16, &'t Tree)>,
    view: &View<'_>,
    from: &[u8],
    bytes_max: usize,
    now_ms: u64,
) -> Result<RequestPage> {
    let all_start = idempotency_record_key(b"");
    let end = [KeyKind::Request as u8 + 1];
    let mut start = from.clamp(&all_start, &end);

    let mut records = Vec::new();
    let mut bytes = 0;
    for (shard, tree) in trees {
        for entry in tree.range(start..&end[..], view, Direction::Forward)? {
            let (key, found) = entry?;
            if bytes >= bytes_max {
                return Ok(RequestPage { records, next: Some((shard, Bytes::copy_from_slice(&key))) });
            }

            // Skipped records count too, which bounds the work for a page.
            bytes += RECORD_BYTES;
            let is_needed = is_portable(&key) && expired_since(found.expires_at, now_ms).is_none();
            if is_needed && let Some(expires_at) = found.expires_at {
                bytes += key.len() + found.value.len();
                let key = Bytes::copy_from_slice(&key);
                records.push(RequestRecord {
                    shard,
                    key,
                    value: Bytes::copy_from_slice(&found.value),
                    expires_at,
                });
            }
        }
        start = &all_start;
    }
    Ok(RequestPage { records, next: None })
}

impl RequestRecord {
    /// Returns whether the key is that of an idempotency record. The record comes from another cluster.
    pub fn is_valid(&self) -> bool {
        self.key.first() == Some(&(KeyKind::Request as u8))
    }
}

/// Stores idempotency records durably in a shard of a standalone node, all at one new version, and outdates the disk reads
/// of them that are in progress. The latch is released before it waits for the sync. Returns `false` if the node is no
/// longer standalone. Blocks.
pub(super) fn store(local: &LocalStore, shard: ShardId, records: &[RequestRecord]) -> Result<bool> {
    let Some(guard) = local.standalone() else { return Ok(false) };
    let tree = local.tree(shard).ok_or(Error::Replaced)?;
    let mut shards = ShardSet::default();
    shards.insert(shard);
    let mut latches = Latches::take(&local.namespaces, &shards);

    let writer = latches.writer(shard);
    let version = writer.write();
    let mut batch = Batch::new();
    for RequestRecord { key, value, expires_at, .. } in records {
        writer.pending_reads.outdate_readers(key);
        batch.put(tree, key, version, value, Attributes { expires_at: Some(*expires_at), tag: 0 });
    }

    let commit = local.store.write(&batch, Durability::Synced).inspect_err(|_| writer.refused())?;
    writer.taken(commit.sequence());
    drop(latches);
    drop(guard);
    commit.wait()?;
    Ok(true)
}
