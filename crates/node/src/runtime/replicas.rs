//! Drives this node's replicas. Each step runs under the group's latch, and its outputs are processed
//! afterwards.

use super::Cluster;
use bytes::Bytes;
use kvorum_catalog::ShardId;
use kvorum_catalog::boot_time;
use kvorum_catalog::operations::{pause_after, transfer_id};
use kvorum_control::Report;
use kvorum_replica::{ControlReport, Group, Job, Outbox, ReplicaInput, ShardReplica, Trees, wire};
use kvorum_sync::{Alarm, Confirmation, Lane, Message, Moment, StoreId};
use std::sync::Arc;

/// The size of a frame from which the log thread syncs its items. Such writes keep the disk busy with flushes, so
/// the clients of a network thread would wait long for the sync, and waking another thread costs little beside it.
const SYNCED_HERE_BYTES_MAX: usize = 32 << 10;

impl Cluster {
    /// Delivers a frame of messages from another node's replicas.
    pub(super) fn deliver(self: &Arc<Self>, from: StoreId, lane: Lane, body: &Bytes) {
        let step_all = || {
            for message in wire::messages(body) {
                match message.and_then(|bytes| wire::decode(&bytes)) {
                    Ok((shard, message)) => {
                        // Count the replicated write towards the namespace's size now, so that the shards
                        // which this node leads in the namespace see the reduced space before the next
                        // measurement.
                        if matches!(message.message, Message::Write { .. })
                            && let Some(namespace) = self.table.get(shard.namespace)
                        {
                            namespace.note_written(message.payload.len());
                        }

                        self.step(shard, ReplicaInput::Message { from, message });
                    }
                    Err(expected) => {
                        let from = self.control.name(from);
                        tracing::warn!(from, ?expected, "dropped a malformed shard message");
                    }
                }
            }
        };

        // Only for a small frame of data may this thread sync the log itself. Large writes keep the disk busy, so its
        // clients would wait long for the sync.
        match lane {
            Lane::Data(_) if body.len() < SYNCED_HERE_BYTES_MAX => self.with_outbound_data(step_all),
            _ => self.with_outbound(step_all),
        }
    }

    /// Steps a group's replica and processes its outputs. Does nothing if the replica is not open yet or has
    /// been removed.
    pub(crate) fn step(self: &Arc<Self>, shard: ShardId, input: ReplicaInput) {
        self.with_replica(shard, |replica, now, out| replica.step(now, input, out));
    }

    /// Runs `work` on a group's replica under its latch, then processes the outputs. Returns `None` if this
    /// node has no replica, or if `work` has panicked, which halts the replica.
    pub(crate) fn with_replica<T>(
        self: &Arc<Self>,
        shard: ShardId,
        work: impl FnOnce(&mut ShardReplica, Moment, &mut Outbox) -> T,
    ) -> Option<T> {
        let (first, local_shard) = self.table.first_of_group(shard)?;
        let mut out = Outbox::default();

        let answer = {
            let mut writer = local_shard.latch();
            let replica =
                writer.replica.as_deref_mut().filter(|replica| replica.group().shards.contains(shard))?;
            replica.contain(&mut out, |replica, out| work(replica, boot_time::now(), out))
        };

        self.execute_effects(first, out);
        answer.ok()
    }

    /// Runs `work` under the latch on each replica that leads. It must not step the replica.
    pub(crate) fn for_each_leader(&self, mut work: impl FnMut(&mut ShardReplica)) {
        for shard in self.open_shards().into_iter().filter_map(|shard| self.table.shard(shard)) {
            if let Some(replica) = shard.latch().replica.as_deref_mut()
                && replica.leads()
            {
                work(replica);
            }
        }
    }

    /// Returns the local replica's confirmation of which leader it follows, for a read that arrived at this
    /// node and is being forwarded to that leader. The confirmation can save the leader a quorum round.
    pub(crate) fn confirmation(&self, shard: ShardId) -> Option<Confirmation> {
        self.table.read_replica(shard, ShardReplica::confirmation)?
    }

    /// Returns whether this node has an open replica of exactly this group.
    pub(super) fn has_replica(&self, group: Group) -> bool {
        self.replicas.open.lock().get(&group.shards.first) == Some(&group)
    }

    /// Schedules a replica's ticks, unless it is being ticked already, and processes its outputs. Must be called after its
    /// latch has been released.
    pub(crate) fn execute_effects(self: &Arc<Self>, shard: ShardId, out: Outbox) {
        if self.table.shard(shard).is_some_and(kvorum_execute::namespaces::Shard::start_ticking) {
            self.ticks.add(shard);
        }
        self.execute_effects_without_scheduling(shard, out);
    }

    /// Processes a replica's outputs: passes on its messages, results, disk jobs and reports, wakes those that wait for
    /// it, and records its failure or halt. Unlike with [`Cluster::execute_effects`], the caller is responsible for
    /// scheduling the group's ticks.
    pub(super) fn execute_effects_without_scheduling(self: &Arc<Self>, shard: ShardId, out: Outbox) {
        if let Some(trees) = &out.trees {
            self.publish_trees(shard, trees);
        }

        if out.led
            && let Some(namespace) = self.table.get(shard.namespace)
        {
            namespace.note_new_leadership();
        }

        let moved = out.capacity || out.led || out.deposed || out.visible.is_some();
        self.batch_outputs(shard, &out.sends, out.written, out.done, moved);
        for job in out.jobs {
            self.submit_job(shard, job);
        }

        for report in out.reports {
            let report = match report {
                ControlReport::Led { epoch } => Report::Led { shard, epoch },
                ControlReport::Sealed { epoch } => Report::Sealed { shard, epoch },
                ControlReport::Wants { above, why } => Report::Wants { shard, above, why },
                ControlReport::LeaderMissing { epoch, at } => Report::LeaderMissing { shard, epoch, at },
            };
            self.control.report(&report);
        }

        for alarm in out.alarms {
            self.log_alarm(shard, alarm);
        }
        if let Some(applied) = out.forgotten
            && !self.control.is_diverged()
        {
            let name = self.name_of_shard(shard);
            tracing::warn!(
                shard = name,
                "the shard {name} is committed here up to {applied}, but its new leader lacks those writes"
            );
            self.control.mark_diverged();
        }

        if out.unlocked || out.deposed {
            self.signals.unlocked.notify_waiters();
        }
        if out.led {
            self.signals.began_to_lead.notify_one();
            // The gain of leadership is logged later, in one line with others.
            self.led.add(shard);
            self.notify_unreachable(shard);
        }

        if let Some(last_write) = out.failed {
            self.note_failure(shard, last_write);
        }
        match (out.halted, out.refused_copy_bytes) {
            (Some(error), Some(bytes)) => self.note_refused_copy(shard, bytes, &error),
            (Some(error), None) => self.handle_halted_replica(shard, &error),
            (None, _) => {}
        }
    }

    /// Returns the display name of the replica group of a shard, as in `kvorum cluster status --shards`.
    pub(super) fn name_of_shard(&self, shard: ShardId) -> String {
        self.control.map().group_name(shard)
    }

    /// Makes a replica's trees the current ones of the shards from `first` on, for readers that hold no latch.
    pub(super) fn publish_trees(&self, first: ShardId, trees: &Trees) {
        for (index, tree) in (first.index..).zip(trees.as_slice()) {
            if let Some(shard) = self.table.shard(ShardId { index, ..first }) {
                shard.tree.replace(tree);
            }
        }
    }

    fn log_alarm(&self, shard: ShardId, alarm: Alarm) {
        let shard = self.name_of_shard(shard);
        match alarm {
            Alarm::Digests(op) => tracing::error!(
                event = "replica_differs",
                shard,
                "the shard {shard}: its replicas differ at {op}, and no majority agrees: run kvorum cluster verify"
            ),
            Alarm::Quarantined(store, op) => {
                let node = self.control.name(store);
                tracing::error!(
                    event = "replica_differs",
                    shard,
                    "the shard {shard}: the replica of {node} differs from the others at {op}, and is being rebuilt"
                );
            }
            // Not worth a warning: the leader soon names a newer transfer target, and a replica that stays
            // behind is listed as a problem.
            Alarm::NoSource => tracing::debug!(shard, "no replica could serve a transfer; retrying"),
        }
    }

    /// Submits a replica's disk job to a thread pool. Its result is fed back to the replica as an input. A transfer
    /// that the group can serve without is limited to `transfer_rate`, and is refused while it is paused.
    fn submit_job(self: &Arc<Self>, shard: ShardId, job: Job) {
        let cluster = Arc::clone(self);

        let optional_to = job.sends_replica_to().filter(|to| self.serves_without(shard, *to));
        let is_paused = optional_to.is_some_and(|to| self.is_transfer_paused(shard, to));
        // The rate is in bytes per second, and 0 means no limit. Limited jobs share one thread, which pauses after each.
        let rate = if optional_to.is_some() { self.operations.rates().transfer } else { 0 };

        let work = move |job: Job| {
            let done = job.run(&cluster.store);
            let pause = pause_after(done.read_bytes(), rate);
            cluster.step(shard, ReplicaInput::JobDone(Box::new(done)));
            cluster.paced_jobs.pause(pause);
        };

        let submitted = match rate {
            _ if is_paused => Err(job),
            0 => self.jobs.run(job, work),
            _ => self.paced_jobs.run(job, work),
        };
        if let Err(job) = submitted {
            // Report the refusal later. The replica would resubmit the job immediately and be refused again,
            // recursing without end.
            self.replicas.refused_jobs.lock().push((shard, Box::new(job.refuse())));
        }
    }

    /// Returns whether an operator has recently cancelled the transfer of a group to the node `to`.
    fn is_transfer_paused(&self, shard: ShardId, to: StoreId) -> bool {
        let id = transfer_id(&self.control.map().group_name(shard), &self.control.name(to));
        self.operations.is_transfer_paused(&id)
    }

    /// Returns whether a group has a leader and a majority without `store`. Otherwise clients wait for its transfer.
    fn serves_without(&self, shard: ShardId, store: StoreId) -> bool {
        let map = self.control.map();
        let Some(row) = map.groups.get(&shard) else { return false };

        let is_reachable = |other: &StoreId| *other == self.me || self.transport.is_up(*other);
        let others = row.acting().as_slice().iter().copied().filter(|other| *other != store);
        row.is_led() && row.acting().is_majority(others.filter(is_reachable))
    }

    /// Notifies replicas whose jobs were refused.
    pub(super) fn report_refused_jobs(self: &Arc<Self>) {
        let refused = std::mem::take(&mut *self.replicas.refused_jobs.lock());
        for (shard, done) in refused {
            self.step(shard, ReplicaInput::JobDone(done));
        }
    }
}
