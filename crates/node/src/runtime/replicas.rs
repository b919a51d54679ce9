//! The members of this node's shards: one step each under its latch, then what they want is carried out.

use super::Cluster;
use bytes::Bytes;
use kvorum_catalog::ShardId;
use kvorum_catalog::boot_time;
use kvorum_control::Report;
use kvorum_replica::{ControlReport, Job, Outbox, ReplicaInput, ShardReplica, wire};
use kvorum_sync::{Alarm, Confirmation, Lane, Message, Moment, StoreId};
use std::sync::Arc;

impl Cluster {
    /// Takes in what the members of another node have to say.
    pub(super) fn deliver(self: &Arc<Self>, from: StoreId, lane: Lane, body: &Bytes) {
        let step_all = || {
            for message in wire::messages(body) {
                match message.and_then(|bytes| wire::decode(&bytes)) {
                    Ok((shard, message)) => {
                        // What this node leads of the namespace has that much less space from now on, not only when it is measured.
                        if matches!(message.message, Message::Write { .. })
                            && let Some(namespace) = self.table.get(shard.namespace)
                        {
                            namespace.note_written(message.payload.len());
                        }
                        self.step(shard, ReplicaInput::Message { from, message });
                    }
                    Err(expected) => {
                        let from = self.control.name(from);
                        tracing::warn!(from, ?expected, "a message for a shard that makes no sense: dropped");
                    }
                }
            }
        };
        match lane {
            Lane::Control => self.with_outbound(step_all),
            Lane::Data(_) => self.with_outbound_data(step_all),
        }
    }

    /// Steps the member of a shard and carries out what it wants. Nothing happens if there is none: it is not open yet, or not here any more.
    pub(crate) fn step(self: &Arc<Self>, shard: ShardId, input: ReplicaInput) {
        self.with_replica(shard, |replica, now, out| replica.step(now, input, out));
    }

    /// Does something with the member of a shard under its latch, then carries out what it wants. `None` without a member.
    pub(crate) fn with_replica<T>(
        self: &Arc<Self>,
        shard: ShardId,
        work: impl FnOnce(&mut ShardReplica, Moment, &mut Outbox) -> T,
    ) -> Option<T> {
        let index = self.table.shard(shard)?;
        let mut out = Outbox::default();
        let answer = {
            let mut writer = index.latch();
            work(writer.replica.as_deref_mut()?, boot_time::now(), &mut out)
        };
        self.execute_effects(shard, out);
        Some(answer)
    }

    /// The word of this node's replica of a shard for a read that has come to this node and goes to the leader.
    pub(crate) fn confirmation(&self, shard: ShardId) -> Option<Confirmation> {
        self.table.shard(shard)?.latch().replica.as_deref()?.confirmation()
    }

    /// Whether there is a member of the shard.
    pub(super) fn has_replica(&self, shard: ShardId) -> bool {
        self.open.lock().contains(&shard)
    }

    /// Carries out what a member wants, after its latch was given back.
    pub(crate) fn execute_effects(self: &Arc<Self>, shard: ShardId, out: Outbox) {
        if self.table.shard(shard).is_some_and(crate::shard::Shard::begins_to_tick) {
            self.ticks.add(shard);
        }
        self.do_all(shard, out);
    }

    /// As [`Cluster::execute_effects`], for a caller that knows whether the shard is busy.
    pub(super) fn do_all(self: &Arc<Self>, shard: ShardId, out: Outbox) {
        if let (Some(tree), Some(index)) = (&out.tree, self.table.shard(shard)) {
            index.tree.replace(tree);
        }
        let moved = out.capacity || out.led || out.deposed || out.visible.is_some();
        self.want(shard, &out.sends, out.written, out.done, moved);
        for job in out.jobs {
            self.begin(shard, job);
        }
        for report in out.reports {
            self.control.report(&match report {
                ControlReport::Led { epoch } => Report::Led { shard, epoch },
                ControlReport::Wants { above, why } => Report::Wants { shard, above, why },
                ControlReport::LeaderMissing { epoch, at } => Report::LeaderMissing { shard, epoch, at },
            });
        }
        out.alarms.into_iter().for_each(|alarm| self.log_alarm(shard, alarm));
        if let Some(applied) = out.forgotten.filter(|_| !self.control.is_diverged()) {
            let name = self.name_of_shard(shard);
            tracing::warn!(
                shard = name,
                "the shard {name} is committed here up to {applied}, but its new leader lacks that"
            );
            self.control.mark_diverged();
        }
        if out.led {
            self.led.add(shard);
            self.notify_unreachable(shard);
        }
        if let Some(error) = out.halted {
            self.halted(shard, &error);
        }
    }

    /// The display name of a shard, as in `kvorum cluster status --shards`.
    pub(super) fn name_of_shard(&self, shard: ShardId) -> String {
        let namespace = self.table.get(shard.namespace).map(|namespace| namespace.name());
        format!("{}/{}", namespace.unwrap_or_else(|| shard.namespace.to_string()), shard.index)
    }

    fn log_alarm(&self, shard: ShardId, alarm: Alarm) {
        let shard = self.name_of_shard(shard);
        match alarm {
            Alarm::Digests(op) => tracing::error!(
                event = "replica_differs",
                shard,
                "the shard {shard}: its replicas differ at {op}, and no majority says which is right: kvorum cluster verify"
            ),
            Alarm::Quarantined(store, op) => {
                let node = self.control.name(store);
                tracing::error!(
                    event = "replica_differs",
                    shard,
                    "the shard {shard}: the replica of {node} differs from the others at {op}, and is made anew"
                );
            }
            // The leader soon names a newer target. A replica that stays behind is listed as a problem.
            Alarm::NoSource => tracing::debug!(shard, "no replica could serve a transfer; it is tried again"),
        }
    }

    /// Hands a job to the threads for slow work; its end is the member's next input.
    fn begin(self: &Arc<Self>, shard: ShardId, job: Job) {
        let cluster = Arc::clone(self);
        let refused = self.jobs.run(job, move |job| {
            let done = job.run(&cluster.store);
            cluster.step(shard, ReplicaInput::JobDone(Box::new(done)));
        });
        if let Err(job) = refused {
            // Reported later: a replica that asks again at once would be refused at once, in
            // endless recursion.
            self.refused.lock().push((shard, Box::new(job.refuse())));
        }
    }

    /// Notifies replicas whose jobs were refused.
    pub(super) fn notify_refused(self: &Arc<Self>) {
        let refused = std::mem::take(&mut *self.refused.lock());
        for (shard, done) in refused {
            self.step(shard, ReplicaInput::JobDone(done));
        }
    }
}
