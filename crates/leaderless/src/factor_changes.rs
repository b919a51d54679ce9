//! This node's part in changing the replication factor of a namespace.
//!
//! 1. Its requests need the quorums of both factors. Once no earlier write of it can still arrive anywhere, it reports
//!    that it follows the change.
//! 2. When all nodes do, it copies each of its entries to all replicas of the new factor, and reports that too.
//!
//! Nothing of this is stored. After a restart or a change of the placement, the copy begins again.

use super::replica::{LeaderlessReplica, Refusal};
use super::request::RequestContext;
use super::service::{LeaderlessService, is_unused, refused};
use super::{Entry, Placement, ReplicaRequest, ReplicaResponse, WriteReason};
use bytes::Bytes;
use kvorum_catalog::replication_change::ReplicationChange;
use kvorum_catalog::tasks::{Boxed, blocking, join};
use kvorum_catalog::{has_test_mutation, reach};
use kvorum_control::ChangeProgress;
use kvorum_engine::Durability;
use kvorum_model::slot;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of entries that are copied at once, and the size beyond which no further one is added.
const ENTRIES_AT_ONCE: usize = 32;
const BYTES_AT_ONCE: usize = 1 << 20;

/// How long one round of the repair loop copies entries, before hints and anti-entropy get their turn.
const COPY_TIME: Duration = Duration::from_secs(1);

/// How far this node has got with each change of a replication factor. Only the repair loop uses it.
#[derive(Default)]
pub(super) struct FollowedChanges {
    by_namespace: BTreeMap<u16, FollowedChange>,
    /// The commands that may have chosen their quorums before the latest change.
    earlier_commands: Vec<Weak<()>>,
    /// The fingerprint of the placement under which the entries are being copied.
    fingerprint: u64,
}

struct FollowedChange {
    change: ReplicationChange,
    /// Whether all writes of this node that used another factor have ended.
    is_followed: bool,
    cursor: CopyCursor,
    has_copied: bool,
}

/// The position up to which the entries of a replica have been copied.
#[derive(Clone, Default)]
struct CopyCursor {
    index: u16,
    /// The last key of the shard that has been listed.
    after: Option<Bytes>,
    /// The listed keys that have not been read yet.
    keys: VecDeque<Bytes>,
}

impl CopyCursor {
    /// Reads the next entries with their siblings, or returns `None` after the last shard. Blocks on disk I/O.
    fn read(&mut self, replica: &LeaderlessReplica) -> Result<Option<Vec<(Bytes, Entry)>>, Refusal> {
        while self.keys.is_empty() {
            if self.index == replica.shards() {
                return Ok(None);
            }

            let listed = replica.list(self.index, &BTreeSet::new(), self.after.as_deref(), None)?;
            self.keys = listed.into_iter().map(|listed| listed.key).collect();
            self.after = self.keys.back().cloned();
            if self.keys.is_empty() {
                self.index += 1;
            }
        }

        let mut entries = Vec::new();
        let mut bytes = 0;
        while entries.len() < ENTRIES_AT_ONCE
            && bytes < BYTES_AT_ONCE
            && let Some(key) = self.keys.pop_front()
        {
            for entry in replica.entries_to_send(&key)?.into_iter().filter(|entry| !entry.shadow) {
                bytes += key.len() + entry.value.as_ref().map_or(0, Bytes::len);
                entries.push((key.clone(), entry));
            }
        }
        Ok(Some(entries))
    }
}

impl LeaderlessService {
    /// Returns a guard that commands must hold from before they read the replication factor until their writes have
    /// ended. A change of the factor waits for those that have begun before it.
    pub fn begin_commands(&self) -> Arc<()> {
        Arc::clone(&self.factor_progress.commands.lock())
    }

    /// Advances this node's part in all changes of replication factors, and publishes its progress. `is_checked` says
    /// whether the replicas that are not open are known to need no entries. Returns whether it has stopped copying only
    /// because its time was up.
    pub(super) async fn follow_factor_changes(
        self: &Arc<Self>,
        changes: &mut FollowedChanges,
        placement: &Arc<Placement>,
        is_checked: bool,
    ) -> bool {
        self.note_factor_changes(changes, placement);

        // A hint can be that of a write which has failed, and which no replica has yet.
        let has_no_hints = self.hints.try_lock().is_some_and(|hints| hints.all_bytes() == 0);
        let is_drained = changes.earlier_commands.is_empty() && has_no_hints;

        let until = Instant::now() + COPY_TIME;
        let mut published = BTreeMap::new();
        for (&namespace, followed) in &mut changes.by_namespace {
            followed.is_followed |= is_drained;
            if !followed.is_followed {
                continue;
            }

            let change = followed.change;
            if !followed.has_copied && is_checked && self.control.is_change_followed(namespace, change) {
                let mut context = RequestContext::internal(namespace, placement);
                context.durability = Some(Durability::Synced);
                followed.has_copied = self.copy_replica(&context, followed, until).await;
            }
            published.insert(namespace, ChangeProgress { change, has_copied: followed.has_copied });
        }

        *self.factor_progress.published.lock() = (changes.fingerprint, published);
        Instant::now() >= until
    }

    /// Adds the changes that this node's commands have begun to use, and forgets those that have ended.
    fn note_factor_changes(&self, changes: &mut FollowedChanges, placement: &Placement) {
        let Some(host) = self.host() else { return };
        changes.by_namespace.retain(|id, followed| placement.changes.get(id) == Some(&followed.change));

        if std::mem::replace(&mut changes.fingerprint, placement.fingerprint()) != placement.fingerprint() {
            for followed in changes.by_namespace.values_mut() {
                followed.cursor = CopyCursor::default();
                followed.has_copied = false;
            }
        }

        for (&id, &change) in &placement.changes {
            if !changes.by_namespace.contains_key(&id) && host.replication_change(id) == Some(change) {
                let earlier = std::mem::take(&mut *self.factor_progress.commands.lock());
                changes.earlier_commands.push(Arc::downgrade(&earlier));

                let cursor = CopyCursor::default();
                changes
                    .by_namespace
                    .insert(id, FollowedChange { change, is_followed: false, cursor, has_copied: false });
            }
        }
        changes.earlier_commands.retain(|commands| commands.strong_count() > 0);
    }

    /// Copies further entries of a namespace until the time is up or a replica fails. Returns whether all are done.
    async fn copy_replica(
        self: &Arc<Self>,
        context: &RequestContext,
        followed: &mut FollowedChange,
        until: Instant,
    ) -> bool {
        let replica = self.replicas.lock().get(&context.namespace).cloned();
        let Some(replica) = replica else {
            return self.host().is_some_and(|host| is_unused(&host, context.namespace));
        };

        // An incomplete replica would get entries behind the cursor, and a stale one may have some that were deleted.
        while replica.is_complete() && replica.is_known_to_have_placement(&context.placement) {
            if Instant::now() >= until {
                return false;
            }

            let mut cursor = followed.cursor.clone();
            let replica = Arc::clone(&replica);
            let read = blocking(move || Ok((cursor.read(&replica).map_err(refused)?, cursor))).await;
            match read {
                Ok((None, _)) => return true,
                Ok(_) if has_test_mutation!("replication-not-copied") => return true,
                Ok((Some(entries), cursor)) => {
                    if !self.copy_entries(context, entries, followed.change.target).await {
                        return false;
                    }
                    followed.cursor = cursor;
                    reach!("replication/entries-copied");
                }
                Err(error) => {
                    tracing::debug!(%error, "could not read entries for a change of replication; will retry");
                    return false;
                }
            }
        }

        followed.cursor = CopyCursor::default();
        false
    }

    /// Writes entries to the first `factor` nodes of their preference lists. Returns whether all of them have stored all.
    async fn copy_entries(
        self: &Arc<Self>,
        context: &RequestContext,
        entries: Vec<(Bytes, Entry)>,
        factor: u8,
    ) -> bool {
        let mut writes: Vec<Boxed<'_, _>> = Vec::new();
        for (key, mut entry) in entries {
            // The number of copies of a version only rises, so that its replicas agree on it in the end.
            entry.from = entry.from.max(factor);
            let replicas = context.placement.preference_list(slot(&key));

            // Unlike a repair, a move is stored even if it is older than tombstones that were purged.
            let write = ReplicaRequest::Write { key, entry, reason: WriteReason::Move };
            for store in replicas.into_iter().take(factor.into()) {
                writes.push(Box::pin(self.ask(context, store, write.clone())));
            }
        }
        join(writes).await.iter().all(|answer| matches!(answer, Some(ReplicaResponse::Stored { .. })))
    }
}
