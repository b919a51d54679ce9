//! Periodic background work of a running node.

use super::history_holds::HistoryHolds;
use crate::node::{Inner, Node};
use crate::repair::{self, Scrubber};
use bytes::Bytes;
use kvorum_catalog::clock::TrustedTime;
use kvorum_catalog::has_test_mutation;
use kvorum_catalog::{Mode, NamespaceId, Result, ShardId};
use kvorum_engine::{Sequence, Tree, Version};
use kvorum_execute::history::adjust_windows;
use kvorum_execute::namespaces::{Namespace, Shard};
use kvorum_execute::search::{Activity, Indexer};
use kvorum_history::Retention;
use kvorum_replica::{Draft, ShardReplica};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The time for which replicas keep overwritten versions for a member that is behind, and tombstones in any case.
const MEMBER_HISTORY_MS: u64 = 5_000;

/// The number of resting namespaces that one round of upkeep visits. Further ones take turns.
const RESTING_PER_ROUND: usize = 128;

/// The pause between two rounds of the indexer while few keys change.
const INDEXING_PAUSE: Duration = Duration::from_millis(50);

impl Node {
    /// Sweeps all large collections that this node is responsible for and marks those that no key refers to
    /// as garbage. Returns their number. A running node does this automatically every few minutes. Blocks.
    ///
    /// # Errors
    /// The store could not be read or written.
    pub fn sweep_orphans(&self) -> Result<u64> {
        self.inner.orphans.whole_round(&self.inner, self.inner.cluster.get())
    }

    /// Returns the hashes with expired fields that the orphan sweep has found since the last call. `REAP`
    /// removes these fields.
    pub fn hashes_with_due_fields(&self) -> Vec<(NamespaceId, Bytes)> {
        self.inner.orphans.take_with_due_fields()
    }
}

impl Inner {
    /// Starts the threads for periodic work. Each kind has its own, because any of them may wait for the disk
    /// for a long time.
    pub(crate) fn start_workers(self: &std::sync::Arc<Inner>) -> Result<()> {
        let rounds: [(_, _, fn(&Inner)); 3] = [
            ("upkeep", &self.upkeep, Inner::run_upkeep),
            ("orphans", &self.sweeper, Inner::sweep),
            ("watcher", &self.watcher, Inner::watch),
        ];
        // A worker calls its closure once a second, until that returns false. It holds only a weak reference between
        // rounds, so that it does not keep the node alive.
        for (name, worker, round) in rounds {
            let node = std::sync::Arc::downgrade(self);
            worker.start(name, move |_| {
                let Some(inner) = node.upgrade() else { return false };
                round(&inner);
                true
            })?;
        }

        self.start_indexer()?;

        let node = std::sync::Arc::downgrade(self);
        let mut scrubber = Scrubber::new(&self.clock, &self.settings, self.operations.clone());
        self.scrubber.start("scrub", move |pause| {
            // Hold only the store during a scrub, not the node, so that dropping the node still ends the
            // scrub.
            let store =
                node.upgrade().map(|inner| (inner.store.clone(), inner.wants_scrub.swap(false, Relaxed)));
            let Some((store, is_requested)) = store else { return false };

            scrubber.run_if_due(&store, pause, is_requested);
            true
        })
    }

    /// Starts the thread that keeps the search indexes up to date. While keys change, its rounds follow each other sooner.
    fn start_indexer(self: &std::sync::Arc<Inner>) -> Result<()> {
        let node = std::sync::Arc::downgrade(self);
        let mut indexer = Indexer::default();

        // The worker calls the closure once a second, until it returns false. `pause.wait` returns false if the thread
        // is to end.
        self.indexer.start("indexer", move |pause| {
            let is_stopped = || !pause.wait(Duration::ZERO);
            loop {
                let Some(activity) = node.upgrade().map(|inner| indexer.round(&inner.local, &is_stopped))
                else {
                    return false;
                };

                let rest = match activity {
                    Activity::Idle => return true,
                    Activity::Followed | Activity::Updated => INDEXING_PAUSE,
                    Activity::Behind => Duration::ZERO,
                };
                if !pause.wait(rest) {
                    return false;
                }
            }
        })
    }

    /// Logs the problems that began or ended. Also requests a restart that replaces the store, if this node must rejoin
    /// its former cluster or has damage that no replica can repair.
    fn watch(&self) {
        // Called for its side effects: it logs the changes, and reports this node's problems to the other nodes.
        self.problems();
        let Some(cluster) = self.cluster.get() else { return };
        if *self.wants_restart.borrow() {
            return;
        }

        // `Ok(true)` means that the replacement of the store has been requested for the next start.
        let requested = match cluster.control.cluster_to_rejoin() {
            Some(claim) => repair::rejoin::request(self, &claim).map(|()| true),
            None => repair::request_if_needed(self, cluster),
        };

        match requested {
            Ok(false) => {}
            Ok(true) => drop(self.wants_restart.send_replace(true)),
            Err(error) => tracing::warn!("cannot request the replacement of the store: {error}"),
        }
    }

    /// Runs a step of the orphan sweep, which purges the elements of overwritten or expired collections, if
    /// one is due. Failures are logged.
    pub(crate) fn sweep(&self) {
        let _step = self.watchdog.step("the orphan sweep");
        if let Err(error) = self.orphans.step(self, self.cluster.get()) {
            tracing::warn!("the orphan sweep failed: {error}");
        }
    }

    /// Samples the replication lag and runs one round of periodic maintenance ([`upkeep`](Inner::upkeep)). A
    /// failure is only logged.
    pub(crate) fn run_upkeep(&self) {
        let _step = self.watchdog.step("the upkeep of the store");
        self.note_lags();
        if let Err(error) = self.upkeep() {
            // Logging suffices: writers hit the same failure and report it to their clients, and upkeep is
            // only delayed.
            tracing::warn!("upkeep: {error}");
        }
    }

    /// Runs one round of periodic maintenance: releases abandoned backups and paged replies, raises the bound
    /// on hybrid timestamps and the GC watermarks, measures namespaces, and persists the clock's state.
    pub(crate) fn upkeep(&self) -> Result<()> {
        let now = self.time.now();
        self.raise_format();
        self.release_abandoned_backup();
        self.check_resident_memory();
        self.remove_dropped_transfers();
        self.other_files.update(&*self.fs, &self.settings.data_dir, self.clock.monotonic());
        self.open_reads.forget(self.clock.monotonic());
        self.key_counts.forget_unused();

        // Cached key counts keep compaction from freeing the space of deleted keys.
        if matches!(self.store.admission(), Err(kvorum_engine::Error::DiskFull { .. })) {
            self.key_counts.forget_all();
        }
        // The hybrid clock has a durable upper bound on its timestamps. Raise that before it is reached.
        if self.hybrid.wants_raise(now) {
            self.raise_stamp_bound()?;
        }

        let synced = self.store.synced();
        // `passed` is the time up to which expired data may be dropped. A snapshot does not keep such data, and a
        // long-running command reads at the time of its start.
        let passed = self.time.trusted().at_most(self.long_commands.holds.earliest_time_ms());
        let holds = HistoryHolds::new(self);
        for namespace in self.due_namespaces() {
            self.upkeep_of_namespace(namespace, synced, passed, holds.trim_time(namespace, passed))?;
        }

        self.measure_namespaces()?;
        self.persist_clock_history()?;
        // Free the trees of namespaces that a copy has replaced, and the old versions of the node's own metadata.
        self.namespaces.drop_retired(&self.store)?;
        self.system.forget_history()
    }

    /// Returns the namespaces that get their periodic maintenance in this round: all that are not resting (see
    /// `is_resting`), and in turn about `RESTING_PER_ROUND` of the others.
    fn due_namespaces(&self) -> Vec<&Namespace> {
        let turns = self.namespaces.all().count().div_ceil(RESTING_PER_ROUND);
        let round = self.upkeep_rounds.fetch_add(1, Relaxed);

        let mut due = Vec::new();
        for (place, namespace) in self.namespaces.all().enumerate() {
            if place % turns == round % turns || !self.is_resting(namespace) {
                due.push(namespace);
            }
        }
        due
    }

    /// Returns whether a namespace is replicated, has no history, and keeps no overwritten versions. What is left
    /// to do, such as freeing expired keys, can then wait a few seconds.
    fn is_resting(&self, namespace: &Namespace) -> bool {
        let Some(cluster) = self.cluster.get() else { return false };
        let map = cluster.control.map();
        let mut groups = map.groups_of(namespace.id().id());

        namespace.id().mode() == Mode::Strong
            && namespace.settings().history_ms == 0
            && groups.all(|(shards, row)| {
                let has_released =
                    self.namespaces.read_replica(shards.first, ShardReplica::has_released_history);
                // Without an open replica, there is nothing to release only if this node should not have one.
                has_released.unwrap_or(!row.has_replica_on(cluster.me))
            })
    }

    /// Removes the files that replica transfers of dropped namespaces have left behind. Runs in every round, because
    /// the job of a transfer can still create files after its replica was closed.
    fn remove_dropped_transfers(&self) {
        let Some(map) = self.cluster.get().map(|cluster| cluster.control.map()) else { return };
        let is_dropped = |id| map.namespaces.get(&id).is_some_and(|row| row.dropped);
        if map.namespaces.values().any(|row| row.dropped)
            && let Err(error) = kvorum_replica::clean_up_dropped(&*self.fs, self.store.path(), is_dropped)
        {
            tracing::debug!("cannot remove the files of a transfer: {error}");
        }
    }

    /// Raises the GC watermarks of a namespace's shards, so that compaction can drop expired keys, overwritten versions
    /// and tombstones, and adjusts its history of changes. `synced` is the durable end of the write-ahead log, `passed`
    /// the time that has certainly been reached, and `trims_by` the time that counts as the present for shortening the
    /// history.
    fn upkeep_of_namespace(
        &self,
        namespace: &Namespace,
        synced: Sequence,
        passed: TrustedTime,
        trims_by: TrustedTime,
    ) -> Result<()> {
        let settings = namespace.settings();
        // Expired data is kept longer while the namespace holds expiry, or in a standby, whose source may have
        // renewed it.
        let passed = passed.at_most(self.namespaces.discard_time(namespace.id().id(), u64::MAX));
        let is_strong = settings.mode == Mode::Strong;

        if is_strong {
            if let Err(error) = self.measure_history(namespace) {
                tracing::debug!("cannot measure the history: {error}");
            }
            // A failure leaves the history as long as it is, and must not keep other namespaces from their upkeep.
            if let Err(error) = adjust_windows(self, namespace, trims_by) {
                tracing::warn!("cannot adjust the history: {error}");
            }
        }

        // The grace period bounds how long a replica can be absent and still receive the tombstones it
        // missed.
        let grace = passed.earlier_by(settings.grace_ms);
        let is_standalone = self.standalone().is_some_and(|guard| guard.covers(namespace));
        for (id, shard) in namespace.shards() {
            let Some(tree) = shard.tree.get() else { continue };
            if !is_strong {
                grace.free_expired(tree)?;
                // In a cluster, a suspended node may not have seen the tombstones of this leaderless
                // namespace yet. The cluster runtime therefore decides when they may be purged.
                if is_standalone {
                    tree.set_tombstone_floor(self.hybrid.floor(grace.unix_ms()))?;
                }
            } else if is_standalone {
                self.upkeep_of_standalone(shard, tree, synced, passed)?;
            } else if self.namespaces.first_of_group(id).is_some_and(|(first, _)| first == id) {
                // One replica serves a whole group of shards, so this runs only for the group's first shard.
                if let Err(error) = self.upkeep_of_group_history(id, trims_by) {
                    tracing::debug!(?id, "cannot read the history: {error}");
                }
                self.upkeep_of_replica(id, passed);
            }
        }
        Ok(())
    }

    /// Raises the GC watermarks of a shard that has no other replica. These are the versions and the time below which
    /// compaction may drop overwritten entries, tombstones and expired keys. `synced` is the durable end of the
    /// write-ahead log, and `passed` the time that has certainly been reached.
    fn upkeep_of_standalone(
        &self,
        shard: &Shard,
        tree: &Tree,
        synced: Sequence,
        passed: TrustedTime,
    ) -> Result<()> {
        // Choose the new watermark before reading what the history of changes needs. A history that begins in between
        // needs nothing below that watermark.
        let floor = shard.latch().next_floor(synced);
        // An unreadable history is kept whole.
        let retention = Retention::of(tree, &self.store.snapshot(), Version::MAX).unwrap_or_default();

        // The guard keeps the node in standalone mode, in which no other replica needs what is freed here.
        let Some(_guard) = self.standalone() else { return Ok(()) };
        passed.free_expired_keeping(tree, retention.time_ms)?;
        if let Some(floor) = floor {
            // No other replica needs the tombstones, so both GC watermarks rise together.
            tree.set_tombstone_floor(floor.min(retention.version))?;
            retention.free_overwritten(tree, floor)?;
        }
        Ok(())
    }

    /// Lets the replica of the group that begins with `shard` raise its GC watermarks, because it knows what the other
    /// replicas still need. If expired keys cannot be freed until the group's time advances, first proposes an empty
    /// log item that carries the time.
    fn upkeep_of_replica(&self, shard: ShardId, passed: TrustedTime) {
        let Some(cluster) = self.cluster.get() else { return };
        // Overwritten versions are kept for a minimum time, for members of the group that are behind.
        let history_micros = MEMBER_HISTORY_MS * 1000;

        let result = cluster.with_replica(shard, |replica, now, out| {
            // One call covers all shards of the replica's group.
            if replica.shard() != shard {
                return Ok(());
            }

            if replica.needs_time_for_expiry(passed) && !has_test_mutation!("idle-group-keeps-expired") {
                // A refused item is still due in the next round.
                _ = replica.propose_and_store(
                    now,
                    Draft { wall_ms: self.time.now(), ..Draft::default() },
                    out,
                );
            }

            // `part` is this node's part in a running backup. Without one, no old versions are needed for a backup.
            // This is checked under the latch, so that no backup can mark the replica in between.
            if self.part.try_lock().is_some_and(|part| part.is_none()) {
                replica.forget_backup();
            }
            replica.upkeep(now, history_micros, passed, out)
        });

        if let Some(Err(error)) = result {
            // The most likely cause is that the replica's tree was dropped concurrently.
            tracing::debug!(?shard, "upkeep: {error}");
        }
    }
}
