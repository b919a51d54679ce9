//! A member's simulated disk: the durable state, the state that the process sees, and the queued writes in
//! between.

use std::collections::{BTreeMap, VecDeque};

use kvorum_sync::{Durable, OpId, Record, RecordId, TransferId};

use crate::tree::{Tree, WriteSet};

/// A write that is queued for the simulated disk.
#[derive(Clone, Debug)]
pub(crate) enum Work {
    /// A change to the replica's durable state that the replication core has requested, with the values of
    /// its log items.
    Record { id: RecordId, record: Record, values: BTreeMap<OpId, WriteSet> },
    /// Committed data from one message of a transfer. `entries` is empty if the data was only buffered in
    /// memory and just its arrival must be reported. If `instead_upto` is set, the data replaces everything
    /// up to that op id: transferred files are swapped in as a whole, because anything absent from them has
    /// been deleted.
    Data { transfer: TransferId, number: u64, entries: BTreeMap<OpId, WriteSet>, instead_upto: Option<OpId> },
}

/// The durable state and the tree at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Image {
    pub(crate) durable: Durable,
    pub(crate) tree: Tree,
    /// The op id below which history has been purged.
    pub(crate) floor: OpId,
    /// The highest op id of a purged tombstone that this member knows of.
    pub(crate) gc_floor: OpId,
}

impl Image {
    fn apply(&mut self, work: &Work) {
        match work {
            Work::Record { record, values, .. } => {
                if let Record::Adopt(adoption) = record {
                    for op in adoption.retract.iter().filter(|op| **op > self.floor) {
                        self.tree.retract(*op);
                    }
                }
                if *record == Record::Rebuild {
                    self.tree.wipe();
                    (self.floor, self.gc_floor) = (OpId::ZERO, OpId::ZERO);
                }
                self.put(values);
                self.durable.apply(record);
            }
            Work::Data { entries, instead_upto: None, .. } => self.put(entries),
            Work::Data { entries, instead_upto: Some(upto), .. } => {
                self.tree.drop_upto(*upto);
                for (op, writes) in entries {
                    self.tree.put(*op, writes);
                }
                // The source of the transfer may have purged tombstones up to `upto`. Raise the GC
                // watermarks, so that this member serves no incremental transfer that would lack those
                // tombstones.
                self.floor = self.floor.max(*upto);
                self.gc_floor = self.gc_floor.max(*upto);
            }
        }
    }

    /// Stores `values`. Like the real store, it ignores versions at or below the GC watermark, which the tree
    /// already reflects.
    fn put(&mut self, values: &BTreeMap<OpId, WriteSet>) {
        for (op, writes) in values.iter().filter(|(op, _)| **op > self.floor) {
            self.tree.put(*op, writes);
        }
    }

    fn collect(&mut self, floor: OpId) {
        if floor > self.floor {
            self.floor = floor;
        }
        // Transferred files may have raised the GC watermark above the applied index. Purging is safe even
        // then, because everything below the watermark is committed.
        self.gc_floor = self.gc_floor.max(self.tree.collect(self.floor));
    }
}

/// A simulated disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    /// The state that survives a power failure.
    pub(crate) image: Image,
    /// The state that the process sees.
    pub(crate) live: Image,
    queue: VecDeque<Work>,
    /// The number of queued writes that the running fsync covers, or 0 if none is running.
    pub(crate) syncing: usize,
    /// The number of queued writes that were reported as stored without being synced.
    written: usize,
    /// Whether the log lost writes that were reported as stored. The node reports this when it starts.
    pub(crate) cut: bool,
}

impl Disk {
    pub(crate) fn push(&mut self, work: Work) {
        self.live.apply(&work);
        self.queue.push_back(work);
    }

    /// Starts an fsync of all queued writes, unless one is running or the queue is empty. Returns whether it
    /// started one.
    pub(crate) fn begin_sync(&mut self) -> bool {
        let begins = self.syncing == 0 && !self.queue.is_empty();
        if begins {
            self.syncing = self.queue.len();
        }
        begins
    }

    /// Completes the running fsync, and returns the writes that it made durable.
    pub(crate) fn end_sync(&mut self) -> Vec<Work> {
        let done: Vec<Work> = self.queue.drain(..self.syncing).collect();
        self.reach(&done);
        self.syncing = 0;
        self.written = self.written.saturating_sub(done.len());
        done
    }

    /// For `written` durability: marks the queued records as stored and returns the last one, unless the
    /// queue contains a write that must be synced.
    pub(crate) fn write(&mut self) -> Option<RecordId> {
        let weak =
            |work: &Work| matches!(work, Work::Record { record: Record::Item(_) | Record::Applied(_), .. });
        if self.queue.len() == self.written || !self.queue.iter().all(weak) {
            return None;
        }
        self.written = self.queue.len();
        match self.queue.back() {
            Some(Work::Record { id, .. }) => Some(*id),
            _ => None,
        }
    }

    fn reach(&mut self, works: &[Work]) {
        for work in works {
            self.image.apply(work);
            // A truncated log is reported at every start until the record that begins the replica's rebuild
            // is durable.
            self.cut &= !matches!(work, Work::Record { record: Record::Rebuild, .. });
        }
    }

    /// Returns the number of queued writes. A power failure may lose any suffix of them.
    pub(crate) fn queued(&self) -> usize {
        self.queue.len()
    }

    /// Simulates a crash in which only the first `kept` queued writes reached the disk.
    pub(crate) fn crash(&mut self, kept: usize) {
        self.cut |= kept < self.written;
        self.written = 0;
        let reached: Vec<Work> = self.queue.drain(..).take(kept).collect();
        self.reach(&reached);
        self.syncing = 0;
        self.live = self.image.clone();
    }

    /// Purges history below `floor` from both the live and the durable state.
    pub(crate) fn collect(&mut self, floor: OpId) {
        // Keep the GC watermark of the durable state at or below its applied index. Unsynced writes reach
        // that state later, and would be ignored if the watermark had already passed them.
        self.image.collect(floor.min(self.image.durable.applied.op));
        self.live.collect(floor);
    }
}
