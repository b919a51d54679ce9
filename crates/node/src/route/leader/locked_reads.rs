//! Answers the queries of a batch that holds a lock in this leader's group. Nothing else writes the locked keys,
//! so they are read without the latch, except through the indexes of sorted sets.

use super::leader_executor::{LeaderExecutor, NotExecuted};
use super::pieces::ReplicatedWriter;
use super::prefetched::Prefetched;
use crate::route::gateway::retry::TIMEOUT_MS;
use crate::route::wire::commit_messages::CommitReply;
use crate::route::wire::hindrance::Hindrance;
use bytes::Bytes;
use kvorum_catalog::keys::KeyKind;
use kvorum_catalog::tasks::spawn_blocking;
use kvorum_catalog::{Error, ShardId, ShardRange, reach};
use kvorum_commit::GrantId;
use kvorum_engine::View;
use kvorum_execute::across::{LockedTree, Query, QueryResult, add_elements, read_members, scan_group};
use kvorum_execute::commit_records::ElementWrite;
use kvorum_execute::disk::Prefetch;
use kvorum_execute::long::{Piece, PieceError, PieceWriter};
use kvorum_model::ElementChanges;
use kvorum_replica::ShardReplica;
use kvorum_replica::Trees;
use std::sync::atomic::Ordering::Relaxed;

/// The maximum size of one value that comes with a lock, and that of all of them.
const GRANTED_VALUE_BYTES_MAX: usize = 16 << 10;
const GRANTED_BYTES_MAX: usize = 256 << 10;

/// How often a query loads data for the indexes before it reads the tree directly.
const LOADS_MAX: usize = 8;

/// The state of a group at a moment when a lock was held.
struct LockedState {
    shards: ShardRange,
    trees: Trees,
    without_tombstones: u64,
    time_ms: u64,
}

impl LockedState {
    fn tree(&self, shard: ShardId) -> Option<LockedTree<'_>> {
        Some(LockedTree {
            tree: self.trees.get(self.shards.offset(shard)?)?,
            view: View::newest(),
            without_tombstones: self.without_tombstones,
        })
    }
}

impl LeaderExecutor<'_> {
    /// Renews the lock `grant`, and returns the group's trees and time for reading under it. Fails if the lock has been
    /// lost. A dry run has the grant zero, and may read any replica.
    fn locked_state(&self, grant: GrantId) -> Result<LockedState, NotExecuted> {
        let state = |replica: &ShardReplica| LockedState {
            shards: replica.group().shards,
            trees: replica.trees().clone(),
            without_tombstones: replica.without_tombstones().version(),
            time_ms: replica.time_ms(self.node.inner.time.now()),
        };
        if grant == GrantId::ZERO {
            let namespaces = &self.node.inner.namespaces;
            return namespaces.read_replica(self.shard, state).ok_or(NotExecuted::NotLeader(None));
        }

        self.at_leader_unthrottled(|replica, _, batch_context, _| {
            let transactions = replica.transactions_mut().ok_or(NotExecuted::NotLeader(None))?;
            if !transactions.locks.is_granted(grant) {
                return Err(NotExecuted::NotLeader(None));
            }
            transactions.locks.renew(grant, batch_context.now);
            Ok(state(replica))
        })
    }

    /// Returns the reply for a lock that was just granted, with those entries of `reads` that are in memory. Values
    /// that are too large are left out of their entries. The reply also has the group's time, and the stamp (a position
    /// in the history) that the batch's commit must exceed.
    pub(super) fn describe_grant(
        &self,
        grant: GrantId,
        reads: &[(ShardId, Bytes)],
    ) -> Result<CommitReply, NotExecuted> {
        let stamp = self.at_leader_unthrottled(|replica, _, _, _| {
            Ok(replica.stamp_for_lock(grant, replica.time_ms(self.node.inner.time.now())))
        })?;
        let state = self.locked_state(grant)?;
        self.note_uses(reads.iter().map(|(_, key)| key), state.time_ms);

        let mut bytes_left = GRANTED_BYTES_MAX;
        let entry = |(shard, key): &(ShardId, Bytes)| {
            let mut entry = state.tree(*shard)?.cached_entry(key)?;
            entry.value.take_if(|value| value.len() > bytes_left.min(GRANTED_VALUE_BYTES_MAX));
            bytes_left -= entry.value.as_ref().map_or(0, Bytes::len);
            Some(entry)
        };

        reach!("commit/lock-granted");
        Ok(CommitReply::Granted {
            grant,
            time_ms: state.time_ms,
            stamp,
            entries: reads.iter().map(entry).collect(),
        })
    }

    /// Records the user keys among `tree_keys` as used. The batch is evaluated on another node, which does not
    /// evict them.
    fn note_uses<'k>(&self, tree_keys: impl Iterator<Item = &'k Bytes>, now_ms: u64) {
        let keys = tree_keys.filter_map(|key| key.strip_prefix(&[KeyKind::User as u8]));
        self.node.inner.namespaces.note_uses(self.namespace, keys, now_ms);
    }

    /// Answers a read of a batch that holds the lock `grant` and is evaluated on another node. A single key that is in
    /// memory is answered at once, and anything else on a thread that may block.
    pub(super) async fn query(&self, grant: GrantId, query: &Query) -> Result<QueryResult, NotExecuted> {
        if let Query::Entry { key, with_value } = query
            && let state = self.locked_state(grant)?
            && let Some(mut entry) = state.tree(self.shard).and_then(|tree| tree.cached_entry(key))
        {
            self.note_uses(std::iter::once(key), state.time_ms);
            // A short value is sent even if it was not requested.
            entry.value.take_if(|value| !with_value && value.len() > GRANTED_VALUE_BYTES_MAX);
            return Ok(QueryResult::Entry { entry });
        }

        let node = self.node.clone();
        let namespace = self.namespace;
        let shard = self.shard;
        let query = query.clone();
        let answer = spawn_blocking(move || {
            LeaderExecutor::shared(&node, namespace, shard, TIMEOUT_MS)
                .ok_or(NotExecuted::Retry(Hindrance::Unconfirmed))?
                .query_blocking(grant, &query)
        });
        answer.await.unwrap_or(Err(NotExecuted::Retry(Hindrance::Unconfirmed)))
    }

    /// Answers a read of a batch that holds the lock `grant`, or stages elements of a new collection for it. Fails if
    /// the lock is lost before or during a read. Blocks.
    pub(crate) fn query_blocking(&self, grant: GrantId, query: &Query) -> Result<QueryResult, NotExecuted> {
        let state = self.locked_state(grant)?;
        let tree = state.tree(self.shard).ok_or(NotExecuted::NotLeader(None))?;
        if let Query::Entry { key, .. } | Query::Entries { key, .. } = query {
            self.note_uses(std::iter::once(key), state.time_ms);
        }

        let result = match query {
            Query::Keyspace { words, hidden, now_ms } => {
                scan_group(&self.node.inner, self.namespace, state.shards, words, hidden, *now_ms, None)
            }
            Query::Stage { owner, elements } => {
                let version = self.stage(grant, owner, elements)?;
                Ok(QueryResult::Number { number: version })
            }
            query => match self.read_indexed(query) {
                Some(result) => Ok(result),
                None => tree.answer(query).ok_or(NotExecuted::Retry(Hindrance::Unconfirmed))?,
            },
        };

        // If the read has found damage, this fails, and the batch runs again under the next leader.
        self.locked_state(grant)?;
        result.map_err(|error| NotExecuted::Refused(error.error_reply()))
    }

    /// Answers [`Query::Members`] from the indexes of sorted sets, loading the data that they need. Returns `None` for
    /// another query or after any failure, in which case a read of the tree finds the result or the error. Blocks.
    fn read_indexed(&self, query: &Query) -> Option<QueryResult> {
        let Query::Members { owner, low, high, read } = query else { return None };

        let mut prefetched = Prefetched::default();
        for _ in 0..LOADS_MAX {
            let tried = self.at_leader_unthrottled(|replica, pending_reads, batch_context, _| {
                let context = self.context(replica, pending_reads, &prefetched, batch_context)?;
                let epoch = context.next.epoch();
                let members = read_members(&context, owner, low, high, *read).ok();
                let to_cache_miss = |needs| (epoch, self.prepare_work(replica, pending_reads, needs, &[]));
                Ok(members.map(|members| members.map_err(to_cache_miss)))
            });
            let (epoch, work) = match tried.ok()?? {
                Ok(result) => return Some(result),
                Err(miss) => miss,
            };

            // Another epoch has ended the lock, so the caller discards a result from older data.
            let fetched_so_far = std::mem::take(&mut prefetched.fetched);
            let fetched = Prefetch::new(&self.node.inner.local, work, fetched_so_far).run();
            if fetched.error.is_some() {
                return None;
            }
            prefetched.epoch = epoch;
            prefetched.fetched = fetched;
        }
        None
    }

    /// Stages a part of a large new collection for the key `owner`: replicates `elements`, which stay invisible until
    /// the batch commits, or without elements the record that maps the collection to its key. Returns the version of
    /// that write once it is committed. The lock `grant` keeps the sweep for unreferenced collections away. Blocks.
    fn stage(&self, grant: GrantId, owner: &Bytes, elements: &[ElementWrite]) -> Result<u64, NotExecuted> {
        let refused = |error: Error| NotExecuted::Refused(error.error_reply());
        let mut writer = ReplicatedWriter::new(self, grant.epoch());

        let mut changes = ElementChanges::default();
        add_elements(&mut changes, self.shard.index, owner, elements);
        let piece = if elements.is_empty() { Piece::Owner(owner) } else { Piece::Elements(&changes) };
        self.node.inner.long_commands.has_staged.store(true, Relaxed);

        loop {
            let committed =
                writer.write(self.shard, piece).and_then(|version| writer.finish().map(|()| version));
            match committed {
                Ok(version) => return Ok(version),
                Err(PieceError::Busy(pause)) if crate::runtime::now() < self.until => {
                    self.node.inner.pause_for_capacity(pause).map_err(refused)?;
                }
                Err(PieceError::Busy(_) | PieceError::Interrupted) => {
                    return Err(NotExecuted::NotLeader(None));
                }
                Err(PieceError::Failed(error)) => return Err(refused(error)),
            }
        }
    }
}
