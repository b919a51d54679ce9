//! Writes the core's records to the store as batches.

use crate::attachment::Attachment;
use crate::gc_watermarks::GcWatermarks;
use crate::log_entry::{self, Origin};
use crate::mutations::ReplicaRule;
use crate::outbox::Outbox;
use crate::replica::ShardReplica;
use crate::transfer::Work;
use crate::write_set::{Payload, WriteSet};
use kvorum_catalog::SpareBatch;
use kvorum_engine::{Batch, Durability as Class};
use kvorum_sync::{Adoption, Durability, Item, Moment, OpId, Record, RecordId};

impl ShardReplica {
    /// Stores a record after all earlier ones.
    pub(super) fn persist(
        &mut self,
        now: Moment,
        id: RecordId,
        record: Record,
        durability: Durability,
        beside: &Attachment,
        out: &mut Outbox,
    ) {
        let payload = beside.writes().cloned().unwrap_or_else(|| WriteSet::new().finish());
        if record == Record::Rebuild {
            self.start_over();
        }
        if record == Record::Rebuild || !self.waiting.is_empty() {
            self.waiting.push_back((id, record, payload));
            return;
        }
        let lazy = durability == Durability::Lazy;
        if let Record::Item(item) = &record
            && let Some(mut batch) = self.draft.take()
        {
            self.add_item(&mut batch, item, &payload);
            self.draft = Some(batch);
            self.records.add(id, None, None);
            return;
        }
        self.store_record(id, &record, &payload, lazy, out);
        if lazy && self.lazy_since.is_none() {
            self.lazy_since = Some(now);
        }
    }

    fn store_record(
        &mut self,
        id: RecordId,
        record: &Record,
        payload: &Payload,
        lazy: bool,
        out: &mut Outbox,
    ) {
        let mut batch = SpareBatch::take();
        let mut retired = None;
        match record {
            Record::Item(item) => self.add_item(&mut batch, item, payload),
            Record::Adopt(adoption) => {
                retired = self.install(adoption.applied.op, out);
                if let Err(error) = self.add_adoption(&mut batch, adoption) {
                    self.halt(error, out);
                    return;
                }
            }
            Record::Applied(applied) => retired = self.install(applied.op, out),
            // A new promise ends the epoch for which any data was being fetched.
            Record::Promise(_) => self.receiver.forget(),
            Record::Rebuild | Record::ReplicaState(_) => {}
        }
        let mut applied = None;
        if !matches!(record, Record::Item(_)) {
            self.row.apply(record);
            self.row.tree = self.tree.id();
            self.row.floor = self.row.floor.max(self.floors.history());
            self.row.gc_floor = self.row.gc_floor.max(self.floors.tombstones());
            self.rows.put(&mut batch, self.shard, &self.row);
            applied = Some(self.row.applied.op);
        }
        let class = if lazy { Class::Buffered } else { Class::Synced };
        // Bypass admission control: it was already checked for an item, and without its other records a
        // replica could not even delete data.
        match self.store.write_reserved(&*batch, class) {
            Ok(commit) => {
                let sequence = commit.sequence();
                self.last_write = sequence;
                self.records.add(id, Some(sequence), applied);
                if let Some(old) = retired {
                    self.receiver.retire(sequence, old, self.tree.clone());
                }
                if !lazy {
                    out.must_be_durable(sequence);
                }
            }
            Err(error) => self.halt(error, out),
        }
    }

    /// Adds the item's values to `batch`, with the item itself as their note.
    fn add_item(&mut self, batch: &mut Batch, item: &Item, payload: &Payload) {
        let note = log_entry::encode(item, Origin::Own, payload);
        // Also write to a tree that is being built from files, which would otherwise miss the items that
        // arrive meanwhile.
        for tree in [Some(&self.tree), self.receiver.filling()].into_iter().flatten() {
            payload.add_to(batch, tree, item.op);
            batch.note(tree, item.op.version(), &note);
        }
        self.tail.insert(item.op, note);
    }

    /// Adds an adoption to `batch`: first the retractions, then the items of the basis.
    fn add_adoption(&mut self, batch: &mut Batch, adoption: &Adoption) -> kvorum_engine::Result<()> {
        for op in &adoption.retract {
            // Installed files contain only committed data at or below their ceiling, so nothing there is
            // retracted, whatever this replica's own tail held.
            if *op > self.receiver.installed_upto()
                && self.config.holds(ReplicaRule::RetractValues)
                && let Some(note) = self.note_of(*op)
            {
                note.retract(batch, &self.tree);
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
            let payload = match self.config.holds(ReplicaRule::AdoptValues) {
                true => payload,
                false => WriteSet::new().finish(),
            };
            self.add_item(batch, item, &payload);
        }
        self.receiver.forget();
        Ok(())
    }

    /// Replaces the tree with one built from transferred files, if `applied` has reached their ceiling.
    /// Returns the replaced tree.
    fn install(&mut self, applied: OpId, out: &mut Outbox) -> Option<kvorum_engine::Tree> {
        let (tree, ceiling) = self.receiver.take_built(applied)?;
        self.row.floor = self.row.floor.max(ceiling);
        self.row.gc_floor = self.row.gc_floor.max(ceiling);
        self.without_tombstones = self.without_tombstones.max(ceiling);
        Some(self.replace_tree(tree, out))
    }

    fn replace_tree(&mut self, tree: kvorum_engine::Tree, out: &mut Outbox) -> kvorum_engine::Tree {
        out.tree = Some(tree.clone());
        self.floors = GcWatermarks::of_tree(self.row.floor);
        std::mem::replace(&mut self.tree, tree)
    }

    /// Discards the replica's data for a rebuild. Its records are queued until an empty tree has been
    /// created.
    fn start_over(&mut self) {
        self.tail.clear();
        self.recent.clear();
        self.receiver.forget();
        self.receiver.add(Work::Empty);
    }

    /// Switches to the new empty tree of a rebuilding replica, and stores the records that were queued for
    /// it.
    pub(super) fn started_over(&mut self, tree: &kvorum_engine::Tree, out: &mut Outbox) {
        let waiting = std::mem::take(&mut self.waiting);
        for (id, record, payload) in waiting {
            if self.halted.is_some() {
                return;
            }
            if record == Record::Rebuild {
                let old = self.replace_tree(tree.clone(), out);
                self.store_record(id, &record, &payload, false, out);
                if let Some(sequence) = self.records.last() {
                    self.receiver.retire(sequence, old, tree.clone());
                }
            } else {
                self.store_record(id, &record, &payload, false, out);
            }
        }
    }
}
