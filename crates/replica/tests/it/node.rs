//! A machine with a simulated disk, on which a member may run.

use bytes::Bytes;
use kvorum_catalog::keys::{KeyKind, PURGE_KEYS, store_settings};
use kvorum_catalog::testing::TestClock;
use kvorum_engine::fs::sim::SimFs;
use kvorum_engine::{Direction, Durability, Parts, Store, View};
use kvorum_replica::{
    Group, HardStates, Job, Outbox, ReplicaConfig, ReplicaMutations, ReplicaParts, ShardId, ShardRange,
    ShardReplica,
};
use kvorum_sync::{Epoch, Moment, StoreId};
use std::collections::VecDeque;
use std::sync::Arc;

/// A day in 2026, in Unix milliseconds.
const NOW: u64 = 1_780_000_000_000;

pub(crate) const SHARD: ShardId = ShardId { namespace: 0, index: 3 };

/// Returns the replica group of a seeded run, which has three shards if the seed is odd.
pub(crate) fn group_of(seed: u64) -> Group {
    let count = if seed.is_multiple_of(2) { 1 } else { 3 };
    Group { shards: ShardRange { first: SHARD, count }, origin: Epoch::ZERO }
}

/// The process that runs on a machine.
pub(crate) struct Process {
    pub(crate) store: Store,
    pub(crate) member: ShardReplica,
    pub(crate) jobs: VecDeque<Job>,
    /// Whether the replica has requested a sync of the log.
    pub(crate) wants_sync: bool,
    pub(crate) next_tick: u64,
    pub(crate) next_upkeep: u64,
}

pub(crate) struct Node {
    pub(crate) id: StoreId,
    pub(crate) fs: SimFs,
    /// The group whose replica the next process opens.
    pub(crate) group: Group,
    pub(crate) process: Option<Process>,
    pub(crate) down_until: u64,
    /// The rules that the next process disables.
    pub(crate) mutations: ReplicaMutations,
    /// How far the machine's clock is ahead, in milliseconds.
    pub(crate) skew_ms: u64,
}

/// Returns settings with small limits, so that little data reaches the limits on items in flight and a
/// transfer needs many messages.
pub(crate) fn config() -> ReplicaConfig {
    let mut config = ReplicaConfig::for_memory(8 << 20);
    config.core.window_items = 48;
    config.core.retain_items = 8;
    config.core.small_gap_items = 12;
    config.core.resend_micros = 20_000;
    config.core.gather_grace_micros = 5_000;
    config.core.manage_micros = 400_000;
    config.core.stall_micros = 300_000;
    config.core.ask_micros = 50_000;
    config.window_bytes = 8 << 10;
    config.recent_bytes = 10 << 10;
    config.piece_bytes = 700;
    config.tombstone_micros = 150_000;
    config.lazy_micros = 10_000;
    config
}

impl Node {
    pub(crate) fn new(id: StoreId, seed: u64) -> Node {
        Node::in_group(SHARD.into(), id, seed)
    }

    pub(crate) fn in_group(group: Group, id: StoreId, seed: u64) -> Node {
        Node {
            id,
            fs: SimFs::new(seed),
            group,
            process: None,
            down_until: 0,
            mutations: ReplicaMutations::default(),
            skew_ms: 0,
        }
    }

    /// Starts a process from the contents of the disk.
    pub(crate) fn start(&mut self, now: u64, nonce: u64, out: &mut Outbox) {
        let parts = self.parts(nonce);
        let store = parts.store.clone();
        let member = ShardReplica::open(parts, Moment(now), out).unwrap();
        let (jobs, wants_sync) = (VecDeque::new(), false);
        let (next_tick, next_upkeep) = (now, now);
        self.process = Some(Process { store, member, jobs, wants_sync, next_tick, next_upkeep });
    }

    /// Opens the store.
    pub(crate) fn parts(&self, nonce: u64) -> ReplicaParts {
        let parts = Parts::new(Arc::new(self.fs.clone()), TestClock::at(NOW));
        let mut settings = store_settings();
        settings.background_threads = false;
        settings.memory_bytes = 8 << 20;
        settings.memtable_bytes = Some(8 << 10);
        settings.wal_segment_bytes = 64 << 10;
        settings.blob_threshold_bytes = 200;
        let store = Store::open("/data", settings, parts).unwrap();
        ReplicaParts {
            rows: HardStates::open(&store).unwrap(),
            store,
            fs: Arc::new(self.fs.clone()),
            group: self.group,
            me: self.id,
            nonce,
            config: ReplicaConfig { mutations: self.mutations, ..config() },
        }
    }

    /// Kills the process, with a power failure if `power` is true. The node stays down until `until`.
    pub(crate) fn crash(&mut self, power: bool, until: u64) {
        let fs = if power { self.fs.after_power_loss() } else { self.fs.after_kill() };
        self.fs = fs;
        self.process = None;
        self.down_until = until;
    }

    pub(crate) fn member(&self) -> Option<&ShardReplica> {
        self.process.as_ref().map(|process| &process.member)
    }
}

/// The entries visible at the applied index, as (key, version, value).
pub(crate) type Shown = Vec<(Key, u64, Bytes)>;

/// A key with the index of its shard. The same tree key is used in all shards.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    pub(crate) shard: u16,
    pub(crate) name: Bytes,
}

impl Process {
    pub(crate) fn sync(&mut self) -> u64 {
        self.wants_sync = false;
        let _synced = self.store.commit_at(self.store.visible(), Durability::Synced).wait();
        self.store.synced()
    }

    /// Returns the user keys of all shards at the applied index.
    pub(crate) fn shown(&self) -> Shown {
        self.member.group().shards.iter().flat_map(|shard| self.shown_in(shard)).collect()
    }

    /// Returns the user keys of one shard, and asserts that a lookup agrees with the scan and finds
    /// the collection element written with each value. Purge markers, elements and change records are omitted,
    /// because each replica drops obsolete ones at its own pace.
    fn shown_in(&self, shard: ShardId) -> Shown {
        let (tree, view) = (self.member.tree(shard).unwrap(), View::at(self.member.applied().op.version()));
        let omitted = [PURGE_KEYS.marker, PURGE_KEYS.covered, KeyKind::History as u8];
        let mut shown = Shown::new();
        for entry in tree.range(.., &view, Direction::Forward).unwrap() {
            let (key, found) = entry.unwrap();
            if omitted.contains(&key[0]) {
                continue;
            }
            assert_eq!(tree.get(&key, &view).unwrap().as_ref(), Some(&found), "a lookup of {key:?}");
            if let Some(element) = element_of(&key, &found.value) {
                let version = tree.get(&element, &view).unwrap().map(|element| element.version);
                assert_eq!(version, Some(found.version), "the element of {key:?}");
            }
            shown.push((Key { shard: shard.index, name: key }, found.version, found.value));
        }
        shown
    }
}

/// The test client writes a collection element together with each value of the form `NUMBER:…`. Returns the
/// key of that element, or `None` if `value` has another form.
pub(crate) fn element_of(key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
    let number = &value[..value.iter().position(|byte| *byte == b':')?];
    Some([&[PURGE_KEYS.covered], key, b"/", number].concat())
}
