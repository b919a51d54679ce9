//! Group commit for all replicas of a replicated node. One thread at a time, the commit leader, writes and
//! syncs the log and then notifies each replica. Meanwhile the records of the next group accumulate.
//!
//! While the disk is fast, the leader is one of the threads that wrote the records, after it has executed all
//! its ready work. This saves a wakeup, and whatever arrives during the sync forms the next group. With a
//! slow disk, only the dedicated log thread waits for syncs.

use kvorum_catalog::ShardId;
use kvorum_catalog::boot_time;
use kvorum_catalog::has_test_mutation;
use kvorum_engine::{Durability, Sequence, Store};
use parking_lot::{Condvar, Mutex};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The highest average group latency, in microseconds, at which threads with other work still sync the log.
/// On an oversubscribed CPU, this covers the device's latency plus several scheduling delays.
const QUICK_MICROS_MAX: u64 = 2000;

/// Tracks the replicas with records that are not yet known to be durable.
#[derive(Default)]
pub(crate) struct GroupCommit {
    state: Mutex<State>,
    changed: Condvar,
    /// The recent latency of a group commit in microseconds. It rises immediately after a slow one and then
    /// decays.
    sync_micros: AtomicU64,
    /// The moving average of the group commit latency, on which a single slow sync has little effect.
    mean_micros: AtomicU64,
}

#[derive(Default)]
struct State {
    /// The sequence of each replica's last record.
    in_flight: BTreeMap<ShardId, Sequence>,
    highest: Sequence,
    leader: Leader,
    stopped: bool,
}

/// The commit leader of the records in flight.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Leader {
    /// No records are in flight.
    #[default]
    Vacant,
    /// The dedicated log thread has been woken to write and sync the log.
    LogThread,
    /// The commit leader is the thread that holds the [`CommitLeader`] guard.
    Promised,
    /// A thread is syncing, and will arrange the sync of the next group too.
    Leading,
}

/// The obligation to write and sync the log soon. Dropping it passes the obligation to the log thread.
#[must_use = "other writers wait for this sync"]
pub(crate) struct CommitLeader {
    group_commit: Arc<GroupCommit>,
    done: bool,
}

/// The outcome of a group commit.
pub(crate) enum Committed<'p> {
    /// Everything up to the sequence is durable, and these replicas must be notified.
    Durable(&'p [ShardId], Sequence),
    /// The log has failed, so nothing more becomes durable. Which records reached the disk is known only
    /// after the store is reopened.
    Failed(kvorum_engine::Error),
}

impl GroupCommit {
    /// Registers records that replicas have written at these sequences. The replicas are notified when the
    /// records are durable.
    pub(crate) fn wrote(&self, records: &[(ShardId, Sequence)]) {
        if self.add(records, Leader::LogThread) {
            self.changed.notify_one();
        }
    }

    /// Like [`GroupCommit::wrote`], for a thread that can sync the log itself. The caller becomes the commit
    /// leader if syncs are fast and there is no leader yet.
    pub(crate) fn wrote_and_may_sync(
        self: &Arc<Self>,
        records: &[(ShardId, Sequence)],
    ) -> Option<CommitLeader> {
        if self.is_quick() {
            let is_appointed = self.add(records, Leader::Promised);
            return is_appointed.then(|| CommitLeader { group_commit: Arc::clone(self), done: false });
        }

        self.wrote(records);
        None
    }

    fn is_quick(&self) -> bool {
        self.mean_micros.load(Relaxed) <= QUICK_MICROS_MAX
    }

    /// Registers the records. If there was no commit leader, appoints `leader` and returns `true`.
    fn add(&self, records: &[(ShardId, Sequence)], leader: Leader) -> bool {
        if records.is_empty() {
            return false;
        }

        let mut state = self.state.lock();
        for (shard, sequence) in records.iter().copied() {
            let last = state.in_flight.entry(shard).or_insert(0);
            *last = sequence.max(*last);
            state.highest = state.highest.max(sequence);
        }

        let is_vacant = state.leader == Leader::Vacant;
        if is_vacant {
            state.leader = leader;
        }
        is_vacant
    }

    /// Makes [`GroupCommit::run`] return after the group commit in progress.
    pub(crate) fn stop(&self) {
        self.state.lock().stopped = true;
        self.changed.notify_all();
    }

    /// Runs one group commit after another until stopped. `notify` receives the outcome of each, with the
    /// affected replicas in order.
    pub(crate) fn run(&self, store: &Store, notify: &mut dyn FnMut(Committed<'_>)) {
        let mut shards = Vec::new();
        while let Some(target) = self.wait_for_turn() {
            self.commit_group(store, target, &mut shards, notify);
            self.end(Leader::LogThread);
        }
    }

    /// Runs one group commit, which makes the write-ahead log durable at least up to `target`. Passes the outcome to
    /// `notify`. `shards` is a reusable buffer for the replicas that have records in flight.
    fn commit_group(
        &self,
        store: &Store,
        target: Sequence,
        shards: &mut Vec<ShardId>,
        notify: &mut dyn FnMut(Committed<'_>),
    ) {
        let begun = boot_time::now();

        if has_test_mutation!("sync-skipped") && store.commit_at(target, Durability::Written).wait().is_ok() {
            shards.clear();
            self.collect_in_flight(target, shards);
            return notify(Committed::Durable(shards, target));
        }

        let outcome = store.commit_at(target, Durability::Synced).wait();
        self.record_latency(boot_time::now().micros_since(begun));

        shards.clear();
        match outcome {
            Ok(()) => {
                let synced = store.synced();
                self.collect_in_flight(synced, shards);
                notify(Committed::Durable(shards, synced));
            }
            Err(error) => {
                // Nothing more becomes durable, so stop tracking all records.
                self.collect_in_flight(Sequence::MAX, shards);
                notify(Committed::Failed(error));
            }
        }
    }

    /// Finishes a group commit. Returns whether more log records wait for a sync, in which case `next`
    /// becomes responsible for it.
    fn end(&self, next: Leader) -> bool {
        let mut state = self.state.lock();
        let has_more = !state.in_flight.is_empty() && !state.stopped;
        state.leader = if has_more { next } else { Leader::Vacant };
        has_more
    }

    /// Returns the recent latency of a group commit in microseconds, or 0 before the first one. Meant to be
    /// called a few times per second: while nothing is in flight, each call decays the value.
    pub(crate) fn sync_micros(&self) -> u64 {
        if !self.state.lock().in_flight.is_empty() {
            return self.sync_micros.load(Relaxed);
        }

        let decayed = |before: u64| before / 4 * 3;
        self.sync_micros.try_update(Relaxed, Relaxed, |before| Some(decayed(before))).unwrap_or_default()
    }

    /// Records the latency of a group commit. Only the thread that synced the log calls this.
    fn record_latency(&self, micros: u64) {
        let mean = |before: u64| (before * 7 + micros) / 8;
        let recent = |before: u64| if micros > before { micros } else { mean(before) };

        // The updates cannot fail, because the closures never return `None`.
        let _ = self.sync_micros.try_update(Relaxed, Relaxed, |before| Some(recent(before)));
        let _ = self.mean_micros.try_update(Relaxed, Relaxed, |before| Some(mean(before)));
    }

    /// Waits until the log thread has to sync, and returns the log sequence that must become durable, or
    /// `None` once stopped.
    fn wait_for_turn(&self) -> Option<Sequence> {
        let mut state = self.state.lock();
        while state.leader != Leader::LogThread && !state.stopped {
            self.changed.wait(&mut state);
        }

        if state.stopped {
            return None;
        }

        state.leader = Leader::Leading;
        Some(state.highest)
    }

    /// Starts a group commit on the thread that holds the `CommitLeader`. Returns the log sequence that must
    /// become durable, or `None` once stopped.
    fn begin(&self) -> Option<Sequence> {
        let mut state = self.state.lock();
        if state.stopped {
            return None;
        }

        state.leader = Leader::Leading;
        Some(state.highest)
    }

    /// Adds all replicas with records in flight to `shards`, and keeps tracking those with records after
    /// `synced`.
    fn collect_in_flight(&self, synced: Sequence, shards: &mut Vec<ShardId>) {
        let mut state = self.state.lock();
        state.in_flight.retain(|shard, last| {
            shards.push(*shard);
            *last > synced
        });
    }
}

impl CommitLeader {
    /// Writes and syncs the log for all records in flight on this thread, and notifies their replicas. The
    /// caller remains the commit leader, and gets this guard back, if more records have arrived and syncs are still
    /// fast. If they are slow, the guard is dropped here, which passes those records to the log thread.
    pub(crate) fn lead(
        mut self,
        store: &Store,
        notify: &mut dyn FnMut(Committed<'_>),
    ) -> Option<CommitLeader> {
        let target = self.group_commit.begin()?;
        self.group_commit.commit_group(store, target, &mut Vec::new(), notify);

        let has_more = self.group_commit.end(Leader::Promised);
        self.done = !has_more;
        (has_more && self.group_commit.is_quick()).then_some(self)
    }
}

impl Drop for CommitLeader {
    fn drop(&mut self) {
        if !self.done {
            self.group_commit.state.lock().leader = Leader::LogThread;
            self.group_commit.changed.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_catalog::testing::{shard_id, store_on};
    use kvorum_engine::fs::sim::{Fault, Operation, SimFs};
    use kvorum_engine::{Attributes, Batch, Tree, TreeSettings};

    /// A single group commit with this latency makes the disk count as slow.
    const SLOW_MICROS: u64 = QUICK_MICROS_MAX * 9;

    fn open(fs: &SimFs) -> (Store, Tree) {
        store_on(fs, TreeSettings::with_history())
    }

    fn write(store: &Store, tree: &Tree, version: u64) -> Sequence {
        let mut batch = Batch::new();
        batch.put(tree, b"k", version, b"v", Attributes::default());
        store.write(&batch, Durability::Synced).unwrap().sequence()
    }

    #[test]
    fn every_shard_is_notified_of_each_group_until_its_last_record_is_durable() {
        let (store, tree) = open(&SimFs::new(1));
        let group_commit = GroupCommit::default();
        let (first, second) = (shard_id(2), shard_id(1));
        group_commit.wrote(&[(first, write(&store, &tree, 1))]);
        group_commit.wrote(&[(second, write(&store, &tree, 2))]);
        let mut reported = Vec::new();
        let mut later = 0;
        group_commit.run(&store, &mut |committed| {
            let Committed::Durable(shards, synced) = committed else { panic!("the log failed") };
            assert_eq!(synced, store.synced());
            reported.push(shards.to_vec());
            if reported.len() == 1 {
                later = write(&store, &tree, 3);
                group_commit.wrote(&[(second, later)]);
            } else {
                group_commit.stop();
            }
        });
        assert_eq!(reported, [vec![second, first], vec![second]]);
        group_commit.record_latency(800_000);
        group_commit.record_latency(0);
        assert_eq!(group_commit.sync_micros(), 700_000);
        assert_eq!(group_commit.sync_micros(), 525_000, "with nothing in flight it fades");
        group_commit.wrote(&[(first, later + 1)]);
        let slow = group_commit.sync_micros();
        assert_eq!(group_commit.sync_micros(), slow, "not while a sync takes its time");
        assert!(later > 0 && store.synced() >= later);
    }

    #[test]
    fn the_first_writer_syncs_for_all_and_continues_while_more_comes() {
        let (store, tree) = open(&SimFs::new(4));
        let group_commit = Arc::new(GroupCommit::default());
        let (first, second) = (shard_id(1), shard_id(2));
        let commit_leader = group_commit.wrote_and_may_sync(&[(first, write(&store, &tree, 1))]).unwrap();
        assert!(
            group_commit.wrote_and_may_sync(&[(second, write(&store, &tree, 2))]).is_none(),
            "one is enough"
        );
        group_commit.wrote(&[(second, write(&store, &tree, 3))]);
        let mut reported = Vec::new();
        let commit_leader = commit_leader.lead(&store, &mut |committed| {
            let Committed::Durable(shards, synced) = committed else { panic!("the log failed") };
            reported.push((shards.to_vec(), synced));
            assert!(
                group_commit.wrote_and_may_sync(&[(first, write(&store, &tree, 4))]).is_none(),
                "this thread syncs already"
            );
        });
        let last = commit_leader.unwrap().lead(&store, &mut |committed| {
            let Committed::Durable(shards, synced) = committed else { panic!("the log failed") };
            reported.push((shards.to_vec(), synced));
        });
        assert!(last.is_none(), "nothing is left");
        assert_eq!(
            reported.iter().map(|(shards, _)| shards.clone()).collect::<Vec<_>>(),
            [vec![first, second], vec![first]]
        );
        assert_eq!(reported[1].1, store.synced());
        assert!(
            group_commit.wrote_and_may_sync(&[(first, write(&store, &tree, 5))]).is_some(),
            "and the next one begins anew"
        );
    }

    #[test]
    fn a_dropped_commit_leader_and_a_slow_disk_are_left_to_the_log_thread() {
        let (store, tree) = open(&SimFs::new(5));
        let group_commit = Arc::new(GroupCommit::default());
        drop(group_commit.wrote_and_may_sync(&[(shard_id(1), write(&store, &tree, 1))]));
        let mut reported = 0;
        group_commit.run(&store, &mut |_| {
            reported += 1;
            if reported == 2 {
                return group_commit.stop();
            }
            group_commit.record_latency(SLOW_MICROS);
            assert!(group_commit.wrote_and_may_sync(&[(shard_id(1), write(&store, &tree, 2))]).is_none());
        });
        assert_eq!(reported, 2, "it continues with what came while it synced");
        let slow = Arc::new(GroupCommit::default());
        slow.record_latency(SLOW_MICROS);
        assert!(slow.wrote_and_may_sync(&[(shard_id(1), write(&store, &tree, 3))]).is_none());
        slow.run(&store, &mut |_| slow.stop());
        assert!(store.synced() >= 3);
    }

    #[test]
    fn a_shard_with_later_records_is_notified_of_the_earlier_ones() {
        let (store, tree) = open(&SimFs::new(2));
        let group_commit = GroupCommit::default();
        let done = write(&store, &tree, 1);
        store.commit_at(done, Durability::Synced).wait().unwrap();
        group_commit.wrote(&[(shard_id(1), done + 5)]);
        let mut shards = Vec::new();
        group_commit.collect_in_flight(done, &mut shards);
        assert_eq!(shards, [shard_id(1)]);
        shards.clear();
        group_commit.collect_in_flight(done + 5, &mut shards);
        assert_eq!(shards, [shard_id(1)], "it stayed for its last record");
        shards.clear();
        group_commit.collect_in_flight(done + 5, &mut shards);
        assert_eq!(shards, []);
    }

    #[test]
    fn all_waiters_get_the_error_of_a_failed_sync() {
        let fs = SimFs::new(3);
        let (store, tree) = open(&fs);
        let group_commit = GroupCommit::default();
        fs.inject(Fault::once(Operation::Sync, "wal"));
        group_commit.wrote(&[(shard_id(3), write(&store, &tree, 1))]);
        group_commit.run(&store, &mut |committed| {
            let Committed::Failed(error) = committed else { panic!("a failed sync made something durable") };
            assert!(matches!(error, kvorum_engine::Error::Poisoned { .. }), "{error}");
            group_commit.stop();
        });
    }
}
