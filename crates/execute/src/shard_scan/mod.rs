//! Reads all keys of some shards for the leader of their group: pages of `SCAN`, lists of keys, their number, and
//! searches. The leader takes a [`ShardSnapshot`] under the latch, and runs a [`ShardScan`] on a thread that may block.

use crate::cache::cursor::Cursor;
use crate::evaluate::idempotency::idempotency_record_key;
use crate::evaluate::keyspace::folders::FolderQuery;
use crate::evaluate::keyspace::walk::{Page, Walk};
use crate::local_store::LocalStore;
use crate::search::job::{SearchJob, SearchedShards};
use bytes::Bytes;
use kvorum_catalog::keys::keys_estimate;
use kvorum_catalog::{Error, Mode, NamespaceId, Result, ShardRange};
use kvorum_engine::{Found, Snapshot, Tree, View};
use kvorum_model::{Reply, ScanOptions, expired_since};
use kvorum_replica::ShardReplica;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The kind of scan.
#[derive(Clone)]
pub enum ShardScan {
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

/// Some shards of a group as they were at one moment.
pub struct ShardSnapshot {
    /// The trees of the shards, in order. Only `Page`, `Count`, `Keys`, `Records` and `Search` read more than the
    /// first.
    trees: Vec<Tree>,
    /// The index of the first shard.
    first: u16,
    snapshot: Snapshot,
    now_ms: u64,
    /// The timestamp of the group's last log entry, in Unix milliseconds.
    pub last_time_ms: u64,
    /// The size limit of a key list, in bytes.
    bytes_max: u64,
}

/// The result of a scan.
pub struct ScanOutput {
    pub answer: ScanAnswer,
    /// The latest expiry time among the keys that were skipped as expired.
    pub expired_at: u64,
}

pub enum ScanAnswer {
    /// Keys or records, and the key after which the scan continues.
    Page {
        next: Option<Bytes>,
        keys: Vec<Bytes>,
    },
    Count(u64),
    Reply(Reply),
    /// The search must be repeated as a long one.
    NeedsTime,
}

impl ShardSnapshot {
    /// Takes a snapshot under the latch of the replica, with `now_ms` as the time for expiry.
    pub fn take(
        local: &LocalStore,
        namespace: NamespaceId,
        replica: &ShardReplica,
        shards: ShardRange,
        now_ms: u64,
    ) -> ShardSnapshot {
        ShardSnapshot {
            trees: shards.iter().filter_map(|shard| replica.tree(shard)).cloned().collect(),
            first: shards.first.index,
            snapshot: local.store.snapshot(),
            now_ms: local.namespaces.expiry_time(namespace.id(), now_ms),
            last_time_ms: replica.item_time_ms(now_ms),
            bytes_max: local.limits.reply_bytes_max,
        }
    }

    /// Estimates the number of keys in the shards.
    pub fn keys_estimate(&self) -> u64 {
        self.trees.iter().map(keys_estimate).sum()
    }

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
    /// Runs the scan on the shards of `state`. Random keys, cursors and folders read only the first shard. The output also
    /// has the latest expiry time among the keys that were skipped as expired, or 0. Blocks.
    pub fn run(self, state: &ShardSnapshot, local: &LocalStore) -> Result<ScanOutput> {
        let hidden = BTreeSet::new();
        let tree = state.trees.first().ok_or_else(|| Error::Invalid("a scan needs a shard".into()))?;
        let mut walk = Walk::new(&state.snapshot, Mode::Strong, state.now_ms, &hidden);
        let page = |next, keys| ScanAnswer::Page { next, keys };

        let mut expired = None;
        let answer = match &self {
            ShardScan::Search(job) => {
                let trees: Vec<_> = (state.first..).zip(&state.trees).collect();
                let shards =
                    SearchedShards { trees: &trees, snapshot: &state.snapshot, now_ms: state.now_ms };
                let result = job.run(local, &shards);
                expired = result.expired;
                result.reply.map_or(ScanAnswer::NeedsTime, ScanAnswer::Reply)
            }
            ShardScan::Count => ScanAnswer::Count(walk.count(state.trees.iter(), &local.key_counts)?),
            ShardScan::RandomKey { seed } => page(None, walk.random(&[tree], *seed)?.into_iter().collect()),
            ShardScan::ResolveCursor(cursor) => page(cursor.search(tree, &walk.view(tree))?, Vec::new()),
            ShardScan::Keys(pattern) => page(None, walk.keys(state.trees.iter(), pattern, state.bytes_max)?),
            ShardScan::Records(id) => page(None, state.records(id)?),
            ShardScan::Folders(query) => {
                let part = query.read(tree, &state.snapshot, &mut walk)?;
                ScanAnswer::Reply(part.into_reply())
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
                // The start key applies only to the first shard. A shard that returns a key to continue after ends the page.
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
