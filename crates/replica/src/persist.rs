//! Writes the records of the replication state machine (its changes to durable state) to the store as
//! batches.

use crate::attachment::Attachment;
use crate::gc_watermarks::GcWatermarks;
use crate::group::Trees;
use crate::log_entry::{self, Origin};
use crate::outbox::Outbox;
use crate::replica::ShardReplica;
use crate::transfer::Work;
use crate::write_set::{Payload, WriteSet};
use kvorum_catalog::{SpareBatch, has_test_mutation};
use kvorum_engine::{Batch, Durability as Class};
use kvorum_sync::{Adoption, Durability, Item, Moment, OpId, Record, RecordId};

impl ShardReplica {
    /// Writes a change to the replica's durable state (a record of the replication core) to the store, after all
    /// earlier ones. During a rebuild, records are queued until the empty trees exist.
    pub(super) fn persist(
        &mut self,
        now: Moment,
        id: RecordId,
        record: Record,
        durability: Durability,
        attached: &Attachment,
        out: &mut Outbox,
    ) {
        if matches!(record, Record::Item(_)) {
            assert!(attached.writes().is_some(), "an item is stored together with its writes");
        }

        // Only an item has writes. Any other record gets an empty set.
        let payload = attached.writes().cloned().unwrap_or_else(|| WriteSet::new().finish());
        if record == Record::Rebuild {
            self.begin_rebuild();
        }
        if record == Record::Rebuild || !self.queued_records.is_empty() {
            self.queued_records.push_back((id, record, payload));
            return;
        }

        // Never defer the sync in a group that is sealed for a split or merge: its clients are blocked until
        // the replicas' final state is durable.
        let is_lazy = durability == Durability::Lazy && !self.seal.is_on;

        // An item that is being proposed joins the caller's batch, which the caller stores.
        if let Record::Item(item) = &record
            && let Some(mut batch) = self.draft.take()
        {
            self.add_item(&mut batch, item, &payload);
            self.draft = Some(batch);
            // The record gets its position in the write-ahead log when that batch is stored.
            self.records.add(id, None, None);
            return;
        }

        self.store_record(id, &record, &payload, is_lazy, out);
        if is_lazy && self.lazy_since.is_none() {
            self.lazy_since = Some(now);
        }
    }

    /// Writes `record` in a batch of its own, and halts the replica if that fails.
    ///
    /// A record is a change to the replica's durable state, and `payload` has the writes if it is a log item. With
    /// `is_lazy`, no sync is requested. A record that advances the applied index may also switch the replica to trees
    /// built from transferred files; the old ones are dropped once the record is durable.
    fn store_record(
        &mut self,
        id: RecordId,
        record: &Record,
        payload: &Payload,
        is_lazy: bool,
        out: &mut Outbox,
    ) {
        self.row.assert_advances(record);

        let mut batch = SpareBatch::take();
        let mut replaced_trees = None;
        match record {
            Record::Item(item) => self.add_item(&mut batch, item, payload),
            Record::Adopt(adoption) => {
                replaced_trees = self.install_built_trees(adoption.applied.op, out);
                if let Err(error) = self.add_adoption(&mut batch, adoption) {
                    self.halt(error, out);
                    return;
                }
            }
            Record::Applied(applied) => replaced_trees = self.install_built_trees(applied.op, out),
            // Promising a higher epoch makes all data that was being fetched for the previous epoch obsolete.
            Record::Promise(_) => self.receiver.forget(),
            Record::Rebuild | Record::ReplicaState(_) => {}
        }

        let mut applied = None;
        // Every other record changes the replica's stored state (`row`), which is written whole, together with the
        // current trees and the versions up to which they may have purged history and tombstones.
        if !matches!(record, Record::Item(_)) {
            self.row.apply(record);
            self.row.trees = self.trees.ids();
            self.row.floor = self.row.floor.max(self.floors.history());
            self.row.gc_floor = self.row.gc_floor.max(self.floors.tombstones());
            self.rows.put(&mut batch, self.shard(), &self.row);
            applied = Some(self.row.applied.op);
        }

        let class = if is_lazy { Class::Buffered } else { Class::Synced };
        // Bypass the store's admission control. A log item has already passed it, and if other changes to the
        // replica's state were refused, the replica could not even delete data.
        match self.store.write_reserved(&*batch, class) {
            Ok(commit) => {
                let sequence = commit.sequence();
                self.last_write = sequence;
                self.records.add(id, Some(sequence), applied);

                if let Some(old) = replaced_trees {
                    self.receiver.retire(sequence, old, self.trees.clone());
                }
                if !is_lazy {
                    out.must_be_durable(sequence);
                }
            }
            Err(error) => self.halt(error, out),
        }
    }

    /// Adds the item's values to `batch`, and its log entry as a note: opaque bytes that the engine stores
    /// with the batch and that can be read back by version.
    fn add_item(&mut self, batch: &mut Batch, item: &Item, payload: &Payload) {
        let note = log_entry::encode(item, Origin::Own, payload);

        // Also write to the trees that are being built from another replica's files, which would otherwise
        // miss the log items that arrive during that transfer.
        for trees in [Some(&self.trees), self.receiver.filling()].into_iter().flatten() {
            payload.add_to(batch, trees, item.op);
            batch.note(trees.log(), item.op.version(), &note);
        }

        self.tail.insert(item.op, note);
    }

    /// Adds the switch to a new epoch to `batch`: first the removal of the cancelled items, then the items
    /// that the epoch starts with, whose values were fetched and buffered (staged) before. Fails if those are missing.
    /// Afterwards discards all transferred data that is not installed.
    fn add_adoption(&mut self, batch: &mut Batch, adoption: &Adoption) -> kvorum_engine::Result<()> {
        for op in &adoption.retract {
            // A tree installed from transferred files contains only committed data up to the transfer's
            // target (the ceiling), so nothing there is retracted, whatever uncommitted items this replica
            // held.
            if *op > self.receiver.installed_upto()
                && !has_test_mutation!("retracted-by-name-only")
                && let Some(mut note) = self.note_of(*op)
            {
                if has_test_mutation!("retraction-omits-a-tree") {
                    note.keys.retain(|(shard, _)| shard % 2 == 0);
                }
                note.retract(batch, &self.trees);
            }
            self.tail.remove(op);
        }

        for item in &adoption.put {
            let Some(payload) = self.receiver.staged(item.op) else {
                let op = item.op;
                return Err(kvorum_engine::Error::Invalid(format!(
                    "item {op} of the adopted basis was not staged"
                )));
            };
            let payload =
                if has_test_mutation!("adopted-without-values") { WriteSet::new().finish() } else { payload };
            self.add_item(batch, item, &payload);
        }

        self.receiver.forget();
        Ok(())
    }

    /// Replaces the tree with one built from transferred files, if `applied` has reached the target op id of
    /// that transfer (its ceiling). Returns the replaced tree.
    fn install_built_trees(&mut self, applied: OpId, out: &mut Outbox) -> Option<Trees> {
        let (trees, ceiling) = self.receiver.take_built(applied)?;

        self.row.floor = self.row.floor.max(ceiling);
        self.row.gc_floor = self.row.gc_floor.max(ceiling);
        self.without_tombstones = self.without_tombstones.max(ceiling);
        Some(self.replace_trees(trees, out))
    }

    fn replace_trees(&mut self, trees: Trees, out: &mut Outbox) -> Trees {
        out.trees = Some(trees.clone());
        self.floors = GcWatermarks::of_tree(self.row.floor);
        std::mem::replace(&mut self.trees, trees)
    }

    /// Discards the replica's data for a rebuild. Its records are queued until an empty tree has been
    /// created.
    fn begin_rebuild(&mut self) {
        self.tail.clear();
        self.recent.clear();
        self.receiver.forget();
        self.receiver.add(Work::Empty);
    }

    /// Switches to the new empty tree of a rebuilding replica, and stores the records that were queued for
    /// it.
    pub(super) fn switch_to_empty_trees(&mut self, trees: &Trees, out: &mut Outbox) {
        let is_lazy = false;
        let queued = std::mem::take(&mut self.queued_records);
        for (id, record, payload) in queued {
            if self.halted.is_some() {
                return;
            }

            if record == Record::Rebuild {
                let old = self.replace_trees(trees.clone(), out);
                self.store_record(id, &record, &payload, is_lazy, out);
                // The old trees may be dropped only once the record that names the new ones is durable.
                if let Some(sequence) = self.records.last() {
                    self.receiver.retire(sequence, old, trees.clone());
                }
            } else {
                self.store_record(id, &record, &payload, is_lazy, out);
            }
        }
    }
}
