//! An abstract Sync log. Items commit in any order, but never before their dependencies. A new epoch keeps
//! the committed items, and any subset of the others that includes its own dependencies.

use super::data::{Data, Key, Shard, Shards, Write};
use super::messages::{Batch, Held, Serials};
use kvorum_commit::PrepareRecord;

/// The content of a record: the writes of a prepare, or the groups of a decision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Content {
    pub(crate) writes: Vec<Write>,
    pub(crate) groups: Vec<Held>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Slot {
    Prepare(u16),
    Decision(u16),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Record {
    Prepare(Batch, PrepareRecord<Shard, Content>),
    Decision(Batch, Content),
}

/// The trees of a group's shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Trees {
    pub(crate) data: Data,
    pub(crate) records: Vec<(Shard, Slot, Record)>,
}

impl Trees {
    pub(crate) fn adopt(&mut self, other: &Trees, shards: Shards) {
        self.data.adopt(&other.data, shards);
        self.records.extend(other.records.iter().filter(|(shard, ..)| shards.has(*shard)).cloned());
    }

    fn apply(&mut self, item: &Item) {
        self.data.is_late |= item.is_late;
        for write in &item.writes {
            self.data.apply(*write);
            if let Write::Clear(cleared, _) = write {
                self.records.retain(|(shard, ..)| shard != cleared);
            }
        }
        for (shard, slot, record) in &item.records {
            self.records.retain(|old| (old.0, old.1) != (*shard, *slot));
            self.records.extend(record.clone().map(|record| (*shard, *slot, record)));
        }
        self.records.sort_by_key(|(shard, slot, _)| (*shard, *slot));
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Item {
    pub(crate) depends_on: Serials,
    pub(crate) writes: Vec<Write>,
    /// The records to store or delete after the writes.
    pub(crate) records: Vec<(Shard, Slot, Option<Record>)>,
    pub(crate) is_late: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Log {
    /// The result of the committed prefix.
    pub(crate) applied: Trees,
    pub(crate) pending: Serials,
    pub(crate) next_serial: u64,
    tail: Vec<(u64, Item)>,
}

impl Log {
    pub(crate) fn new(applied: Trees) -> Log {
        Log { applied, pending: 0, next_serial: 1, tail: Vec::new() }
    }

    /// Appends an item, and returns the set that contains only this item.
    pub(crate) fn append(&mut self, item: Item) -> Serials {
        let serial = self.next_serial;
        self.tail.push((serial, item));
        self.pending |= 1 << serial;
        self.next_serial += 1;
        1 << serial
    }

    /// Returns the data that the leader sees, which includes the pending items.
    pub(crate) fn newest(&self) -> Data {
        let mut data = self.applied.data.clone();
        self.tail.iter().flat_map(|(_, item)| &item.writes).for_each(|write| data.apply(*write));
        data
    }

    /// Returns the last item that wrote a key, if that item is pending.
    pub(crate) fn pending_writer(&self, key: Key) -> Serials {
        let last = self.tail.iter().rfind(|(_, item)| item.writes.iter().any(|write| write.touches(key)));
        last.map_or(0, |(serial, _)| 1 << serial & self.pending)
    }

    fn pending_items(&self) -> impl Iterator<Item = &(u64, Item)> {
        self.tail.iter().filter(|(serial, _)| self.pending & 1 << serial != 0)
    }

    pub(crate) fn committable(&self) -> impl Iterator<Item = u64> {
        self.pending_items().filter(|(_, item)| item.depends_on == 0).map(|(serial, _)| *serial)
    }

    pub(crate) fn commit(&mut self, serial: u64) {
        self.pending &= !(1 << serial);
        self.tail.iter_mut().for_each(|(_, item)| item.depends_on &= self.pending);
        while self.tail.first().is_some_and(|(first, _)| self.pending & 1 << first == 0) {
            self.applied.apply(&self.tail.remove(0).1);
        }
    }

    /// Returns each set of items that a new epoch may cancel.
    pub(crate) fn cancellable(&self) -> Vec<Serials> {
        self.pending_items().fold(vec![0], |sets, (serial, item)| {
            let keeping = sets.iter().copied().filter(|cancelled| cancelled & item.depends_on == 0);
            keeping.chain(sets.iter().map(|cancelled| cancelled | 1 << serial)).collect()
        })
    }

    /// Returns the trees with which the next epoch begins.
    pub(crate) fn basis(&self, cancelled: Serials) -> Trees {
        let mut trees = self.applied.clone();
        self.tail
            .iter()
            .filter(|(serial, _)| cancelled & 1 << serial == 0)
            .for_each(|(_, item)| trees.apply(item));
        trees
    }
}
