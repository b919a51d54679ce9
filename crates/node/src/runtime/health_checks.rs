//! Periodic health checks: peers, leaders, learners, the store.

use super::{Cluster, Halt};
use kvorum_catalog::ShardId;
use kvorum_catalog::has_test_mutation;
use kvorum_control::{GroupRow, Report};
use kvorum_replica::{Outbox, ReplicaInput, ReplicaRole};
use kvorum_sync::{Ask, StepDown, StoreId};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The minimum time for which a healthy group keeps overwritten versions while it is being written to. It exceeds
/// the time after which a leader resends an item, whose values it may read from the trees.
const BUSY_HISTORY_MS: u64 = 250;

impl Cluster {
    /// Returns the first shard of each group that has an open replica on this node.
    pub(crate) fn open_shards(&self) -> Vec<ShardId> {
        self.replicas.open.lock().keys().copied().collect()
    }

    /// Notifies all replicas that a node has become reachable or unreachable.
    pub(super) fn notify_replicas_of_peer(self: &Arc<Self>, store: StoreId, reachable: bool) {
        self.with_outbound(|| {
            for shard in self.open_shards() {
                self.step(shard, ReplicaInput::Peer { store, reachable });
            }
        });
    }

    /// Ticks the given groups and removes those that have become idle from the list.
    pub(super) fn tick_all(self: &Arc<Self>, shards: &mut Vec<ShardId>) {
        let bulk_senders = self.transport.bulk_senders();
        self.with_outbound(|| shards.retain(|shard| self.tick(*shard, &bulk_senders)));
    }

    /// Ticks one group, and returns whether it is still busy. `bulk_senders` are the nodes from which a piece of some
    /// transfer is arriving. The replica is told of them, so that it does not take the pieces queued behind for lost.
    /// Also lets the group discard old versions that it no longer needs.
    fn tick(self: &Arc<Self>, shard: ShardId, bulk_senders: &[StoreId]) -> bool {
        let Some(local_shard) = self.table.shard(shard) else { return false };

        let mut out = Outbox::default();
        let is_busy = {
            let mut writer = local_shard.latch();
            let is_busy = writer.replica.as_deref_mut().is_some_and(|replica| {
                let ticked = replica.contain(&mut out, |replica, out| {
                    for &from in bulk_senders {
                        replica.step(super::now(), ReplicaInput::PieceArriving { from }, out);
                    }
                    replica.step(super::now(), ReplicaInput::Tick, out);
                    // This fails only if the namespace is being dropped.
                    let _ = replica.trim_history(super::now(), BUSY_HISTORY_MS * 1000, out);
                });
                ticked.is_ok() && !replica.is_idle()
            });
            if !is_busy {
                local_shard.stop_ticking();
            }
            is_busy
        };

        self.execute_effects_without_scheduling(shard, out);
        is_busy
    }

    /// Runs one round of the periodic checks: of the store, of halted or failed replicas, and of the links to other
    /// nodes. Also transfers leadership away from a draining node, and renews the reports to the control plane that
    /// still apply.
    pub(super) fn check_health(self: &Arc<Self>) {
        self.check_store();
        self.retry_refused_copies();
        self.note_full_groups();
        self.check_failed_replicas();
        self.report_refused_jobs();
        self.check_closed_jobs();
        self.log_led_shards();
        if self.has_delayed_nominations() {
            self.follow_map();
        }

        self.report_store_state();

        // A node with writes that the others have lost must close its replicas, which `reconcile` does.
        if self.control.is_diverged() && !self.replicas.open.lock().is_empty() {
            self.signals.reconcile.notify_one();
        }

        let map = self.control.map();
        self.step_down_if_draining(&map);
        self.choose_relays(&map);

        let remaining = if map.is_leaving(self.me) { self.available.remaining() } else { None };
        self.control.report(&Report::Remaining(remaining));
        self.report_replicas(&map);
        self.report_load();
        self.invalidate_for_unreached_writers(&map);

        for shard in self.open_shards() {
            if let Some(report) = self.unresponsive_leader(shard) {
                self.control.report(&report);
            }
            if let Some(row) = map.groups.get(&shard)
                && !row.learners.as_slice().is_empty()
            {
                self.report_ready_learners(shard, row);
            }
        }
    }

    /// Reports how long syncs take, counting a running sync and blocked writes, and whether the store refuses writes.
    fn report_store_state(&self) {
        let halted = self.halt.lock().is_some();

        // Under a heavy load, writes often wait a moment for a flush.
        // So only a wait of a second or more counts.
        let blocked = Some(self.store.blocked_for())
            .filter(|time| time.as_secs() >= 1 && !has_test_mutation!("blocked-store-leads"))
            .unwrap_or_default();
        let longest_wait = self.running_syncs.age(&*self.clock).max(blocked);
        let running_micros = u64::try_from(longest_wait.as_micros()).unwrap_or(u64::MAX);

        let sync_micros = self.group_commit.sync_micros().max(running_micros);
        self.control.report(&Report::StoreState { sync_micros, halted });
    }

    /// Returns a report if the replica cannot reach its leader. It must be repeated for as long as that
    /// lasts.
    fn unresponsive_leader(&self, shard: ShardId) -> Option<Report> {
        let writer = self.table.shard(shard)?.latch();
        let replica = writer.replica.as_deref()?;

        let is_alone = matches!(replica.role(), ReplicaRole::Alone { .. });
        let epoch = replica.promised();
        let at = replica.applied().op;
        is_alone.then_some(Report::LeaderMissing { shard, epoch, at })
    }

    /// Reports each learner of a group that has caught up to the control plane, if this node leads the group.
    fn report_ready_learners(&self, shard: ShardId, row: &GroupRow) {
        let Some(local_shard) = self.table.shard(shard) else { return };
        let writer = local_shard.latch();
        let Some(replica) = writer.replica.as_deref() else { return };
        let ReplicaRole::Leading { epoch } = replica.role() else { return };

        for store in row.learners.as_slice().iter().copied().filter(|store| replica.is_caught_up(*store)) {
            self.control.report(&Report::LearnerReady { shard, epoch, store });
        }
    }

    /// Logs and records that a replica has halted because the store refused its record, so that a health check reopens
    /// it. If the disk is full or the store has failed, the node also begins to give up its leadership.
    pub(super) fn handle_halted_replica(self: &Arc<Self>, shard: ShardId, error: &kvorum_engine::Error) {
        let name = self.name_of_shard(shard);
        tracing::warn!(
            event = "replica_halted",
            shard = name,
            "the store refused a record of the shard {name}, whose replica is halted here: {error}"
        );

        self.replicas.halted.lock().insert(shard);
        let halt = match error {
            kvorum_engine::Error::DiskFull { .. } => Some(Halt::DiskFull(error.to_string())),
            kvorum_engine::Error::Poisoned { .. } => Some(Halt::Poisoned(error.to_string())),
            _ => None,
        };
        if halt.is_some() {
            self.set_halt(halt);
        }
    }

    /// Records whether the store refuses writes, and reopens the halted replicas when that is due.
    fn check_store(self: &Arc<Self>) {
        let halt = Halt::of(&self.store);
        let reopens = self.replicas.reopening.lock().is_due(halt.as_ref(), self.clock.monotonic());
        self.set_halt(halt);
        // `set_halt` acts only on a change. This covers the groups that could not step down before.
        self.step_down_if_halted();

        let halted_shards: Vec<ShardId> = self.replicas.halted.lock().iter().copied().collect();
        if halted_shards.is_empty() {
            return;
        }

        if reopens {
            // Reopen the replicas from their durable state, as after a crash.
            for shard in halted_shards {
                self.close_replica(shard);
            }
            self.signals.reconcile.notify_one();
            return;
        }

        // Halted replicas cannot ask to step down, so ask on their behalf where this node is the nominated leader
        // (manager).
        let map = self.control.map();
        let why = self.halt.lock().as_ref().map_or(StepDown::Poisoned, Halt::step_down);
        for shard in halted_shards {
            if let Some((above, manager)) = map.groups.get(&shard).and_then(GroupRow::manager)
                && manager == self.me
            {
                self.control.report(&Report::Wants { shard, above, why: Ask::StepDown(why) });
            }
        }
    }

    /// Tells the replicas whether their groups need members with full disks for a majority.
    fn note_full_groups(&self) {
        let full_groups = self.control.full_groups();
        let had_any = self.checks.has_full_groups.swap(!full_groups.is_empty(), Relaxed);
        // After the last group has ceased to be full, the loop must run once more to clear the replicas' flags.
        if full_groups.is_empty() && !had_any {
            return;
        }

        for shard in self.open_shards() {
            let Some(local_shard) = self.table.shard(shard) else { continue };
            if let Some(replica) = local_shard.latch().replica.as_deref_mut() {
                replica.set_group_full(full_groups.contains(&shard));
            }
        }
    }

    /// Records whether the store refuses writes. If it has begun to, transfers leadership where possible.
    pub(super) fn set_halt(self: &Arc<Self>, found: Option<Halt>) {
        let halts = found.is_some();
        {
            let mut halt = self.halt.lock();
            // Only the kind of halt counts as a change, not its text.
            if halt.as_ref().map(std::mem::discriminant) == found.as_ref().map(std::mem::discriminant) {
                return;
            }
            *halt = found;
        }

        if halts {
            self.step_down_if_halted();
        }
    }

    /// Asks for other leaders while the store refuses writes. Groups that have no transfer target, or do not
    /// lead yet, are retried by the next health check.
    fn step_down_if_halted(self: &Arc<Self>) {
        let Some(why) = self.halt.lock().as_ref().map(Halt::step_down) else { return };

        let map = self.control.map();
        for shard in self.open_shards() {
            // If all disks are full, one replica has to keep leading in order to accept deletes.
            let has_successor = match why {
                StepDown::DiskFull => self.has_writable_successor(shard),
                _ => self.has_transfer_target(&map, shard),
            };
            if has_successor {
                self.step(shard, ReplicaInput::StepDown(why));
            }
        }
    }
}
