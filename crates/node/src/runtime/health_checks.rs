//! Periodic health checks: peers, leaders, learners, the store.

use super::{Cluster, Halt};
use kvorum_catalog::ShardId;
use kvorum_control::{Report, ShardRow};
use kvorum_replica::{Outbox, ReplicaInput, ReplicaRole};
use kvorum_sync::{Ask, StepDown, StoreId};
use std::sync::Arc;

impl Cluster {
    /// The shards that have a member here.
    pub(crate) fn open_shards(&self) -> Vec<ShardId> {
        self.open.lock().iter().copied().collect()
    }

    /// Notifies all replicas that a node can be reached, or can't any more.
    pub(super) fn notify_peers(self: &Arc<Self>, store: StoreId, reachable: bool) {
        self.with_outbound(|| {
            for shard in self.open_shards() {
                self.step(shard, ReplicaInput::Peer { store, reachable });
            }
        });
    }

    /// Ticks busy shards. Those that are busy still stay in the list.
    pub(super) fn tick_all(self: &Arc<Self>, shards: &mut Vec<ShardId>) {
        self.with_outbound(|| shards.retain(|shard| self.tick(*shard)));
    }

    fn tick(self: &Arc<Self>, shard: ShardId) -> bool {
        let Some(index) = self.table.shard(shard) else { return false };
        let mut out = Outbox::default();
        let is_busy = {
            let mut writer = index.latch();
            let is_busy = writer.replica.as_deref_mut().is_some_and(|replica| {
                replica.step(super::now(), ReplicaInput::Tick, &mut out);
                !replica.is_idle()
            });
            if !is_busy {
                index.rests();
            }
            is_busy
        };
        self.do_all(shard, out);
        is_busy
    }

    /// Repeats what holds still, and looks how the store is.
    pub(super) fn check_health(self: &Arc<Self>) {
        self.look_at_store();
        self.notify_refused();
        self.tell_led();
        if self.holds_nominations() {
            self.follow();
        }
        let halted = self.halt.lock().is_some();
        let running_micros =
            u64::try_from(self.running_syncs.age(&*self.clock).as_micros()).unwrap_or(u64::MAX);
        let sync_micros = self.group_commit.sync_micros().max(running_micros);
        self.control.report(&Report::StoreState { sync_micros, halted });
        if self.control.is_diverged() && !self.open.lock().is_empty() {
            self.reconcile.notify_one();
        }
        let map = self.control.map();
        self.retire(&map);
        let remaining = if map.is_leaving(self.me) { self.available.remaining() } else { None };
        self.control.report(&Report::Remaining(remaining));
        self.report_replicas(&map);
        self.invalidate_for_unreached_writers(&map);
        for shard in self.open_shards() {
            if let Some(report) = self.unresponsive_leader(shard) {
                self.control.report(&report);
            }
            let learners = map.shards.get(&shard).filter(|row| !row.learners.as_slice().is_empty());
            if let Some(row) = learners {
                self.look_at_learners(shard, row);
            }
        }
    }

    /// The report of a member whose leader can't be reached: it is to be repeated while that holds.
    fn unresponsive_leader(&self, shard: ShardId) -> Option<Report> {
        let writer = self.table.shard(shard)?.latch();
        let replica = writer.replica.as_deref()?;
        let is_alone = matches!(replica.role(), ReplicaRole::Alone { .. });
        let (epoch, at) = (replica.promised(), replica.applied().op);
        is_alone.then_some(Report::LeaderMissing { shard, epoch, at })
    }

    fn look_at_learners(&self, shard: ShardId, row: &ShardRow) {
        let Some(index) = self.table.shard(shard) else { return };
        let writer = index.latch();
        let Some(replica) = writer.replica.as_deref() else { return };
        let ReplicaRole::Leading { epoch } = replica.role() else { return };
        for store in row.learners.as_slice().iter().copied().filter(|store| replica.is_caught_up(*store)) {
            self.control.report(&Report::LearnerReady { shard, epoch, store });
        }
    }

    /// A replica is halted, because the store refused its record.
    pub(super) fn halted(self: &Arc<Self>, shard: ShardId, error: &kvorum_engine::Error) {
        let name = self.name_of_shard(shard);
        tracing::warn!(
            event = "replica_halted",
            shard = name,
            "the store refused a record of the shard {name}, whose replica is halted here: {error}"
        );
        self.still.lock().insert(shard);
        let found = match error {
            kvorum_engine::Error::DiskFull { .. } => Some(Halt::DiskFull(error.to_string())),
            kvorum_engine::Error::Poisoned { .. } => Some(Halt::Poisoned(error.to_string())),
            _ => None,
        };
        if found.is_some() {
            self.set_halt(found);
        }
    }

    fn look_at_store(self: &Arc<Self>) {
        let found = Halt::of(&self.store, &*self.fs);
        let takes_writes = found.is_none();
        self.set_halt(found);
        self.step_down();
        let still: Vec<ShardId> = self.still.lock().iter().copied().collect();
        if still.is_empty() {
            return;
        }
        if takes_writes {
            // Opened again from what is durable, as after a crash.
            for shard in still {
                self.close_replica(shard);
            }
            self.reconcile.notify_one();
            return;
        }
        // They can't speak for themselves.
        let map = self.control.map();
        let why = self.halt.lock().as_ref().map_or(StepDown::Poisoned, Halt::step_down);
        for shard in still {
            if let Some((above, manager)) = map.shards.get(&shard).and_then(ShardRow::manager)
                && manager == self.me
            {
                self.control.report(&Report::Wants { shard, above, why: Ask::StepDown(why) });
            }
        }
    }

    /// The store takes no writes, or takes them again: what others can lead they are to lead.
    pub(super) fn set_halt(self: &Arc<Self>, found: Option<Halt>) {
        let halts = found.is_some();
        {
            let mut halt = self.halt.lock();
            if halt.as_ref().map(std::mem::discriminant) == found.as_ref().map(std::mem::discriminant) {
                return;
            }
            *halt = found;
        }
        if halts {
            self.step_down();
        }
    }

    /// Asks for other leaders as long as the store takes no writes. Shards without a transfer
    /// target, or that did not lead yet, ask again later.
    fn step_down(self: &Arc<Self>) {
        let Some(why) = self.halt.lock().as_ref().map(Halt::step_down) else { return };
        let map = self.control.map();
        for shard in self.open_shards() {
            // Where all devices are full, one replica has to accept what deletes.
            let has_better = match why {
                StepDown::DiskFull => self.has_emptier(shard),
                _ => self.has_transfer_target(&map, shard),
            };
            if has_better {
                self.step(shard, ReplicaInput::StepDown(why));
            }
        }
    }
}
