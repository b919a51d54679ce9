//! Adds the writes of commands to the batch of a [`LocalSite`], and stores it.

use super::{LocalSite, stamp};
use crate::evaluate::collections::tree_elements::put_element;
use crate::evaluate::evaluation::CommitSite as _;
use crate::evaluate::kept_records::RecordKeeper;
use crate::evaluate::overlay::{Change, Overlay};
use crate::local_store::LocalStore;
use crate::namespaces::shard::Latches;
use kvorum_catalog::keys::with_user_key;
use kvorum_catalog::{Error, Mode, NamespaceId, ShardId, full_disk};
use kvorum_engine::{Attributes, Batch, Tree};
use kvorum_model::{Effect, ElementChanges};

impl LocalSite<'_> {
    /// Adds the deletion of all keys of a namespace, whose shards are all latched, to the batch. It also outdates their
    /// disk reads in progress, and records the flush for the history and for keeping the idempotency records.
    pub(super) fn clear_trees(&mut self, namespace: NamespaceId) {
        for (shard, tree) in self.local.trees(namespace) {
            let writer = self.latches.writer(shard);
            writer.pending_reads.all_written();
            self.batch.clear(tree, writer.write());

            self.cleared.insert(shard);
            if let Some(keys) = self.changed_keys(shard) {
                keys.flush();
            }
        }
    }

    /// Like [`LocalSite::clear_trees`], outside a transaction. The clear gets an op id of its own, which is ordered
    /// after all earlier writes and before all later ones.
    pub(super) fn clear_between_writes(&mut self, namespace: NamespaceId) {
        self.close_op_ids(namespace);
        self.clear_trees(namespace);
        self.close_op_ids(namespace);
    }

    fn close_op_ids(&mut self, namespace: NamespaceId) {
        for (shard, _) in self.local.trees(namespace) {
            self.latches.writer(shard).close();
        }
    }

    /// Assigns a version to the write of a key, and returns it with the key's shard. Also outdates the key's disk reads
    /// in progress, and notes what the write and its `elements` change in a cached sorted set.
    #[inline]
    pub(super) fn begin_write(
        &mut self,
        namespace: NamespaceId,
        effect: &Effect<'_>,
        elements: &ElementChanges<'_>,
    ) -> (ShardId, u64) {
        let shard = self.known.shard_of(namespace, effect.key());
        let writer = self.latches.writer(shard);
        writer.pending_reads.written(effect.key());
        let version = match namespace.mode() {
            Mode::Available => stamp(self.local, &self.stamp),
            Mode::Strong => writer.write(),
        };

        let tree = written_tree(self.local, shard);
        self.rank_changes.add(&self.local.ranks, tree, version, effect, shard.index, elements);
        (shard, version)
    }

    /// Adds the elements of large collections to the batch. They get the same version as the entry under the key of
    /// their collection.
    #[inline]
    pub(super) fn put_elements(&mut self, namespace: NamespaceId, elements: &ElementChanges<'_>) {
        for (key, change) in elements.iter() {
            let shard = self.known.shard_of(namespace, change.owner.as_slice());
            let version = self.latches.writer(shard).write();
            put_element(&mut self.batch, written_tree(self.local, shard), version, key, change);
            self.record_element(shard, key, change);
        }
    }

    /// Adds to the batch the writes that so far exist only in the overlay (the in-memory view through which
    /// later commands see the writes of earlier ones).
    pub(super) fn add_overlay_to_batch(&mut self, overlay: &mut Overlay<'_>) {
        self.waiting_bytes = 0;
        for (shard, Change { namespace, version, effect, .. }) in overlay.take_waiting() {
            self.put(shard, *version, *namespace, effect);
        }
    }

    /// Adds the put or delete of a user key to the batch, at `version`, and notes it for the history.
    pub(super) fn put(&mut self, shard: ShardId, version: u64, namespace: NamespaceId, effect: &Effect<'_>) {
        let tree = written_tree(self.local, shard);
        let LocalSite { local, batch, .. } = self;
        let stored_tag = |tag| match namespace.mode() {
            Mode::Strong => tag,
            // In an available namespace, an entry's tag holds its number of copies instead of its type.
            Mode::Available => local.default_copies(namespace),
        };

        with_user_key(effect.key(), |key| match effect {
            Effect::Put { value, expires_at, value_type, .. } => {
                let attributes = Attributes { expires_at: *expires_at, tag: stored_tag(value_type.tag()) };
                batch.put(tree, key, version, value.as_slice(), attributes);
            }
            Effect::Delete { .. } => {
                batch.delete(tree, key, version, Attributes { expires_at: None, tag: stored_tag(0) });
            }
        });

        // Without a history, the engine need not keep the version that this overwrites.
        if self.supersedes {
            self.batch.supersede(tree);
        }
        self.record_effect(shard, effect);
    }

    /// Adds the idempotency records of the shards that the batch clears to the batch, so that they survive the flush.
    #[inline]
    fn keep_idempotency_records(&mut self) {
        if self.cleared.is_empty() {
            return;
        }

        let mut keeper = RecordKeeper::new(self.local, self.now_ms, self.batch.bytes() as u64);
        for shard in std::mem::take(&mut self.cleared) {
            let records = keeper.records_of(written_tree(self.local, shard));
            for record in records {
                self.add_idempotency_record(shard, record);
            }
        }
        keeper.finish();
    }

    /// Writes the batch, if there is anything in it, together with its change records and, if needed, the current time.
    /// Then tells the latched writers and the caches of sorted sets whether the store has accepted it.
    pub(super) fn write_batch(&mut self) -> Result<(), Error> {
        self.keep_idempotency_records();

        // Persisting the time keeps expired keys expired after a restart. It is due if a reply relies on a recent expiry,
        // and otherwise goes with a write now and then.
        let persists_time = self.dependencies.take_on_time()
            || (!self.batch.is_empty() && self.local.time.is_stale(self.now_ms));
        if persists_time {
            self.local.system.put_time(&mut self.batch, self.time_used_ms);
        }
        if self.batch.is_empty() {
            return Ok(());
        }

        let stamps = self
            .changes
            .as_mut()
            .map(|changes| changes.add_to(&mut self.batch, self.local, &mut self.latches, self.now_ms));
        self.rank_changes.begin(&self.local.ranks);
        let space_use = std::mem::take(&mut self.space_use);
        let written = full_disk::write(&self.local.store, &self.batch, self.durability, space_use);
        self.batch.reset();

        match written {
            Ok(commit) => {
                let sequence = commit.sequence();
                self.rank_changes.taken(&self.local.ranks);
                self.dependencies.on(sequence);
                for writer in self.latches.writers() {
                    writer.taken(sequence);
                }

                if let Some(stamps) = stamps {
                    stamps.recorded(self.local, &mut self.latches);
                }
                if persists_time {
                    self.local.time.note(self.time_used_ms, sequence);
                }
                Ok(())
            }
            Err(error) => {
                self.rank_changes.refused();
                for writer in self.latches.writers() {
                    writer.refused();
                }
                Err(error)
            }
        }
    }
}

/// Starts a new epoch for each latched shard that has used nearly all serial numbers of its current one.
/// The new epoch becomes durable with its first writes.
pub(super) fn renew_exhausted_epochs(local: &LocalStore, latches: &mut Latches<'_>, batch: &mut Batch) {
    for writer in latches.writers().filter(|writer| writer.is_exhausted()) {
        // If there is no next epoch, the following writes use the remaining serials, a reserve of millions.
        if let Ok(epoch) = local.system.next_epoch(batch) {
            writer.begin_epoch(epoch);
        }
    }
}

/// Returns the tree of a shard that is being written to. Panics without one, because the write would be acknowledged
/// but not stored.
#[track_caller]
fn written_tree(local: &LocalStore, shard: ShardId) -> &Tree {
    local.tree(shard).expect("the plan creates the trees before the first write")
}
