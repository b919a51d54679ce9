//! A namespace of two groups over the real engine, and the model of its changes.

use kvorum_catalog::keys::{store_settings, user_key};
use kvorum_catalog::testing::TestClock;
use kvorum_engine::fs::sim::SimFs;
use kvorum_engine::{Attributes, Batch, Durability, Parts, Store, Tree, TreeSettings};
use kvorum_history::{ItemChanges, Recorder, Retention, ShardHistory, Stamp, WindowChange};
use std::collections::BTreeMap;
use std::sync::Arc;

const START_MS: u64 = 1_780_000_000_000;
const SHARDS_PER_GROUP: u16 = 2;
pub(crate) const KEYS: u16 = 24;

/// The new values of keys. `None` deletes a key.
type Writes = BTreeMap<u16, Option<u64>>;

/// A change in the model. A flush has no key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Event {
    pub(crate) stamp: Stamp,
    pub(crate) key: Option<u16>,
    pub(crate) value: Option<u64>,
}

pub(crate) fn shard_of(key: u16) -> u16 {
    key % (2 * SHARDS_PER_GROUP)
}

fn group_of(key: u16) -> usize {
    usize::from(shard_of(key) / SHARDS_PER_GROUP)
}

#[derive(Default)]
struct Leader {
    recorder: Recorder,
    last_op: u64,
    last_item_ms: u64,
    skew_ms: u64,
}

/// A transaction that holds its locks in the groups in which it is not stored yet.
struct Transaction {
    id: u64,
    stamp: Stamp,
    writes: Writes,
    groups: Vec<usize>,
}

pub(crate) struct Namespace {
    pub(crate) dice: fastrand::Rng,
    pub(crate) store: Store,
    pub(crate) trees: Vec<Tree>,
    pub(crate) events: Vec<Event>,
    /// The number of commits that were stored after one with a higher stamp.
    pub(crate) late_commits: usize,
    leaders: [Leader; 2],
    transactions: Vec<Transaction>,
    now_ms: u64,
    last_number: u64,
}

impl Namespace {
    pub(crate) fn new(seed: u64) -> Namespace {
        let mut settings = store_settings();
        (settings.background_threads, settings.memory_bytes) = (false, 8 << 20);
        let parts = Parts::new(Arc::new(SimFs::new(seed)), TestClock::at(START_MS));
        let store = Store::open("/data", settings, parts).unwrap();
        let tree = |shard| store.tree(&format!("n0/s{shard}"), TreeSettings::default()).unwrap();
        let leader = || Leader { recorder: Recorder::new(vec![None; 2], 0), ..Leader::default() };
        let mut namespace = Namespace {
            dice: fastrand::Rng::with_seed(seed),
            trees: (0..2 * SHARDS_PER_GROUP).map(tree).collect(),
            store,
            events: Vec::new(),
            late_commits: 0,
            leaders: [leader(), leader()],
            transactions: Vec::new(),
            now_ms: START_MS,
            last_number: 0,
        };
        (0..5).for_each(|_| namespace.write());
        namespace.events.iter_mut().for_each(|event| event.stamp = Stamp::default());
        namespace.change_windows(WindowChange::Start);
        namespace
    }

    pub(crate) fn step(&mut self) {
        self.now_ms += self.dice.u64(..3) / 2;
        match self.dice.u8(..100) {
            0..50 => self.write(),
            50..65 => self.begin_transaction(),
            65..93 => self.continue_transaction(),
            93..98 => self.change_leader(),
            _ => self.flush(),
        }
    }

    fn time_ms(&self, group: usize) -> u64 {
        (self.now_ms + self.leaders[group].skew_ms).max(self.leaders[group].last_item_ms)
    }

    fn draw_writes(&mut self) -> Writes {
        let mut writes = Writes::new();
        for _ in 0..self.dice.u8(1..6) {
            self.last_number += 1;
            let key = self.dice.u16(..KEYS);
            let is_locked =
                |by: &Transaction| by.writes.contains_key(&key) && by.groups.contains(&group_of(key));
            if !self.transactions.iter().any(is_locked) {
                let deletes = self.dice.u8(..4) == 0 && self.value_at(key, Stamp::MAX).is_some();
                writes.insert(key, (!deletes).then_some(self.last_number));
            }
        }
        writes
    }

    pub(crate) fn write(&mut self) {
        let (group, mut writes) = (self.dice.usize(..2), self.draw_writes());
        writes.retain(|key, _| group_of(*key) == group);
        self.commit(group, &writes, false, ItemChanges::default());
        let stamp = self.leaders[group].recorder.clock();
        self.events.extend(writes.into_iter().map(|(key, value)| Event { stamp, key: Some(key), value }));
    }

    /// Takes a lock in both groups, and returns its id and the stamp of its transaction.
    fn lock(&mut self) -> (u64, Stamp) {
        self.last_number += 1;
        let mut stamp = Stamp::default();
        for group in 0..2 {
            let time_ms = self.time_ms(group);
            stamp = stamp.max(self.leaders[group].recorder.grant(self.last_number, time_ms));
        }
        (self.last_number, stamp.next())
    }

    fn begin_transaction(&mut self) {
        let (writes, (id, stamp)) = (self.draw_writes(), self.lock());
        self.events.extend(writes.iter().map(|(key, value)| Event { stamp, key: Some(*key), value: *value }));
        self.transactions.push(Transaction { id, stamp, writes, groups: vec![0, 1] });
    }

    /// Stores one transaction in one of its groups.
    fn continue_transaction(&mut self) {
        let Some(at) = self.dice.choice(0..self.transactions.len()) else { return };
        let transaction = &mut self.transactions[at];
        let group = transaction.groups.swap_remove(self.dice.usize(..transaction.groups.len()));
        let (id, stamp, mut writes) = (transaction.id, transaction.stamp, transaction.writes.clone());
        writes.retain(|key, _| group_of(*key) == group);
        self.late_commits += usize::from(stamp < self.leaders[group].recorder.clock());
        self.commit(group, &writes, false, ItemChanges { stamp: Some(stamp), ..ItemChanges::default() });
        self.leaders[group].recorder.retain_locks(|lock| lock != id);
        self.transactions.retain(|transaction| !transaction.groups.is_empty());
    }

    pub(crate) fn finish_transactions(&mut self) {
        while !self.transactions.is_empty() {
            self.continue_transaction();
        }
    }

    pub(crate) fn flush(&mut self) {
        self.finish_transactions();
        let (id, stamp) = self.lock();
        self.events.push(Event { stamp, key: None, value: None });
        for group in 0..2 {
            self.commit(
                group,
                &Writes::new(),
                true,
                ItemChanges { stamp: Some(stamp), ..ItemChanges::default() },
            );
            self.leaders[group].recorder.retain_locks(|lock| lock != id);
        }
    }

    /// Replaces a leader by one that knows only what is stored, and has another clock.
    fn change_leader(&mut self) {
        let (group, snapshot) = (self.dice.usize(..2), self.store.snapshot());
        let trees = self.trees.chunks(SHARDS_PER_GROUP.into()).nth(group).unwrap();
        let windows = trees.iter().map(|tree| ShardHistory::recover(tree, &snapshot).unwrap()).collect();
        let leader = &mut self.leaders[group];
        (leader.recorder, leader.skew_ms) =
            (Recorder::new(windows, leader.last_item_ms), self.dice.u64(..30));
        for transaction in self.transactions.iter().filter(|transaction| transaction.groups.contains(&group))
        {
            leader.recorder.hold(transaction.id, transaction.stamp.previous());
        }
    }

    fn commit(&mut self, group: usize, writes: &Writes, flushes: bool, mut item: ItemChanges) {
        let (time_ms, mut batch) = (self.time_ms(group), Batch::new());
        let trees = self.trees.chunks(SHARDS_PER_GROUP.into()).nth(group).unwrap();
        let leader = &mut self.leaders[group];
        leader.last_op += 1;
        let op = leader.last_op;
        for (offset, tree) in (0..).zip(trees).filter(|_| flushes) {
            batch.clear(tree, op);
            item.shards.entry(offset).or_default().flush();
        }
        for (key, value) in writes {
            let (offset, name) = (shard_of(*key) % SHARDS_PER_GROUP, key.to_string());
            let (tree, tree_key) = (&trees[usize::from(offset)], user_key(name.as_bytes()));
            item.shards.entry(offset).or_default().add(name.as_bytes());
            match value {
                Some(value) => {
                    batch.put(tree, &tree_key, op, value.to_string().as_bytes(), Attributes::default());
                }
                None => batch.delete(tree, &tree_key, op, Attributes::default()),
            }
        }
        // The limit is below the skew, so that stamps must sometimes be reserved in the windows.
        let plan = leader.recorder.plan(&item, op, time_ms, self.now_ms + leader.skew_ms + 5);
        leader.recorder.write(&item, &plan, |offset, key, entry| match entry {
            Some((value, attributes)) => batch.put(&trees[usize::from(offset)], key, op, value, attributes),
            None => batch.delete(&trees[usize::from(offset)], key, op, Attributes::default()),
        });
        leader.last_item_ms = plan.time_ms;
        leader.recorder.proposed(plan);
        if !batch.is_empty() {
            let _commit = self.store.write(&batch, Durability::Written).unwrap();
        }
    }

    fn change_windows(&mut self, change: WindowChange) {
        for group in 0..2 {
            self.commit(
                group,
                &Writes::new(),
                false,
                ItemChanges { window: Some(change), ..ItemChanges::default() },
            );
        }
    }

    /// Closes as many stamps as the locks allow, and returns the highest.
    pub(crate) fn close(&mut self) -> Stamp {
        let stamp = self.leaders.iter().map(|leader| leader.recorder.clock()).max();
        for group in 0..2 {
            self.commit(group, &Writes::new(), false, ItemChanges { stamp, ..ItemChanges::default() });
        }
        self.leaders.iter().map(|leader| leader.recorder.closed()).min().unwrap()
    }

    pub(crate) fn horizon(&self) -> Stamp {
        let windows = self.leaders.iter().flat_map(|leader| leader.recorder.windows());
        windows.map(|window| window.unwrap().horizon).max().unwrap()
    }

    /// Returns a stamp from the horizon up to `closed`, at or just before a change.
    pub(crate) fn draw_stamp(&mut self, closed: Stamp) -> Stamp {
        let stamp = self.dice.choice(&self.events).map_or(closed, |event| event.stamp);
        if self.dice.bool() { stamp } else { stamp.previous() }.clamp(self.horizon(), closed)
    }

    /// Gives up a part of the history, and lets compaction drop everything that the rest does not need.
    pub(crate) fn trim_and_compact(&mut self, closed: Stamp) {
        let horizon = self.draw_stamp(closed);
        self.change_windows(WindowChange::Trim(horizon));
        let snapshot = self.store.snapshot();
        for (shard, tree) in (0..).zip(&self.trees) {
            let retention = Retention::of(tree, &snapshot, self.leaders[group_of(shard)].last_op).unwrap();
            tree.set_floor(retention.version).unwrap();
            tree.set_tombstone_floor(retention.version).unwrap();
            tree.set_expiry_floor(retention.time_ms - 1).unwrap();
        }
        drop(snapshot);
        self.store.flush().unwrap();
        self.store.compact().unwrap();
    }

    /// Returns the value that the model has for `key` at `stamp`.
    pub(crate) fn value_at(&self, key: u16, stamp: Stamp) -> Option<u64> {
        let events = self.events.iter().filter(|event| event.key.is_none_or(|of| of == key));
        // The order of this list is the order in which the key was locked, and does not rely on the stamps.
        events.take_while(|event| event.stamp <= stamp).last()?.value
    }
}
