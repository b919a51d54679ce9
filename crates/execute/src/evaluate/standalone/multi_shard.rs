//! Transactions over shards whose only replica is on this node. They are evaluated as in standalone mode and
//! stored as one item per shard, all in one batch. With a single replica, durable means committed, and the
//! log preserves order, so there is nothing else to wait for.

use super::local::{LocalEvaluation, LocalSite};
use crate::base::limits::effect_bytes;
use crate::evaluate::overlay::Overlay;
use crate::namespaces::shard::{Latches, ShardSet};
use kvorum_catalog::boot_time::now;
use kvorum_catalog::full_disk::FullDisk;
use kvorum_catalog::keys::with_user_key;
use kvorum_catalog::{Error, ShardId, ShardRange};
use kvorum_engine::{Attributes, Batch, Sequence, Tree};
use kvorum_model::Effect;
use kvorum_replica::{Draft, Outbox, ShardReplica, WriteSet};
use kvorum_sync::OpId;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a transaction waits before it retries when a replica cannot accept another log entry, for example
/// because too many writes are in flight.
const CAPACITY_AFTER: Duration = Duration::from_millis(1);

/// This node does not have the only replica of every shard, or does not currently lead one of them.
#[derive(Debug)]
pub(crate) struct NotSoleReplica;

/// The changes to be stored by the replicas of the latched shards.
pub(crate) struct Replicated {
    /// The earliest timestamp among the last log entries of the shards, and the sequence at which all those
    /// timestamps are durable.
    pub(crate) recorded_time: (u64, Sequence),
    /// The writes of each shard's future log entry.
    drafts: BTreeMap<ShardId, WriteSet>,
    /// The shards of each latched replica.
    groups: Vec<ShardRange>,
    /// The results of the proposals, to be carried out after the latches are released.
    done: Vec<Proposed>,
}

/// A log entry proposed to a replica, and the replica's output.
pub(crate) struct Proposed {
    pub(crate) shard: ShardId,
    /// The op id (log position) of the proposed entry, or `None` if the store refused it.
    pub(crate) op: Option<OpId>,
    pub(crate) out: Outbox,
}

impl Replicated {
    /// Returns the write set of the future log entry for the replica group of `shard`, set up so that added
    /// writes go to that shard.
    pub(crate) fn writes(&mut self, shard: ShardId) -> &mut WriteSet {
        let of_group = |group: &ShardRange| Some((group.first, group.offset(shard)?));
        let (first, offset) =
            self.groups.iter().find_map(of_group).expect("every written shard is in a latched group");
        self.drafts.entry(first).or_default().in_shard(offset)
    }
}

impl LocalEvaluation<'_, '_> {
    /// Routes subsequent writes through the replicas of the latched shards.
    pub(crate) fn replicate(&mut self, shards: &ShardSet) -> Result<(), NotSoleReplica> {
        if shards.iter().any(|shard| self.view.site.latches.get(shard).is_none()) {
            return Err(NotSoleReplica);
        }

        self.view.site.replicate()?;
        self.view.now_ms = self.view.site.now_ms;
        Ok(())
    }

    /// Takes the replicas' output, to be carried out after the latches are released.
    pub(crate) fn take_proposed(&mut self) -> Vec<Proposed> {
        let replicated = self.view.site.replicated.as_mut();
        replicated.map(|replicated| std::mem::take(&mut replicated.done)).unwrap_or_default()
    }
}

impl LocalSite<'_> {
    /// Prepares to write through the replicas of the latched shards, and adopts their time and log positions. Fails
    /// unless each is the only voter and the leader of its group, is not sealed, has no locks, and uses the shards'
    /// current trees.
    fn replicate(&mut self) -> Result<(), NotSoleReplica> {
        let mut earliest_time_ms = u64::MAX;
        let mut durable_at: Sequence = 0;
        let mut groups = Vec::new();

        for writer in self.latches.writers() {
            let replica = writer
                .replica
                .as_deref()
                .filter(|replica| replica.is_sole_voter() && !replica.is_sealed())
                .filter(|replica| replica.transactions().is_some_and(|all| all.locks.is_empty()))
                .ok_or(NotSoleReplica)?;

            let shards = replica.group().shards;
            let is_current =
                |shard| self.local.tree(shard).map(Tree::id) == replica.tree(shard).map(Tree::id);
            let next = replica.next_op().filter(|_| shards.iter().all(is_current)).ok_or(NotSoleReplica)?;
            groups.push(shards);

            self.now_ms = replica.time_ms(self.now_ms);
            earliest_time_ms = earliest_time_ms.min(replica.item_time_ms(self.now_ms));
            let sequence = replica.last_write();
            durable_at = durable_at.max(sequence);
            writer.follow_replica(next, sequence);
        }

        self.time_used_ms = self.now_ms;
        let recorded_time = (earliest_time_ms, durable_at);
        self.replicated =
            Some(Replicated { recorded_time, drafts: BTreeMap::new(), groups, done: Vec::new() });
        Ok(())
    }

    /// Proposes each shard's collected writes to its replica, and stores all of them as one batch. The size, the disk
    /// space and the capacity of every replica are checked first, so that none refuses after another has accepted.
    /// `overlay` has the same writes, and serves only for those checks.
    pub(crate) fn propose(&mut self, overlay: &Overlay<'_>) -> Result<(), Error> {
        let must_record_time = self.dependencies.take_on_time();
        let replicated = self.replicated.as_mut().expect("only replicas take proposals");
        let mut drafts = std::mem::take(&mut replicated.drafts);
        if must_record_time {
            // A reply depends on an expiry, so every shard needs a log entry that records the current time.
            for (shard, _) in self.latches.iter_mut() {
                drafts.entry(shard).or_default();
            }
        }
        if drafts.is_empty() {
            return Ok(());
        }

        let element_bytes: u64 =
            overlay.all_elements().iter().map(|(_, changes)| changes.batch_bytes()).sum();
        let key_bytes: u64 = overlay.changes().iter().map(|change| effect_bytes(&change.effect)).sum();
        let bytes = key_bytes + element_bytes;
        if bytes > self.local.limits.batch_bytes_max {
            let limit = self.local.limits.batch_bytes_max;
            return Err(Error::TooLarge(format!(
                "transaction of {bytes} bytes is over the limit of {limit}"
            )));
        }

        if let Some(full) = FullDisk::admission(&self.local.store)? {
            full.check(overlay.space_use)?;
        }
        for shard in drafts.keys() {
            if replica_of(&mut self.latches, *shard).capacity().is_err() {
                return Err(Error::Busy { retry_after: CAPACITY_AFTER });
            }
        }

        self.store_drafts(drafts)
    }

    /// Proposes the writes of each group to its replica, stores all resulting log entries in one batch, and tells each
    /// replica whether that has succeeded. Their output is kept until the latches are released.
    fn store_drafts(&mut self, drafts: BTreeMap<ShardId, WriteSet>) -> Result<(), Error> {
        let replicated = self.replicated.as_mut().expect("only replicas take proposals");
        let mut batch = Batch::new();
        let now = now();
        let mut refused = None;

        for (shard, writes) in drafts {
            let replica = replica_of(&mut self.latches, shard);
            let mut proposed = Proposed { shard, op: None, out: Outbox::default() };
            let draft = Draft { wall_ms: self.now_ms, writes, ..Draft::default() };
            match replica.propose(now, draft, &mut batch, &mut proposed.out) {
                Ok(op) => proposed.op = Some(op),
                // Not expected: every replica's capacity was checked under the latches that are still held.
                Err(why) => {
                    refused =
                        Some(kvorum_engine::Error::Invalid(format!("{why:?} although there was capacity")));
                }
            }
            replicated.done.push(proposed);
        }

        let stored = match refused {
            None => self.local.store.write_reserved(&batch, self.durability),
            Some(error) => Err(error),
        };

        for proposed in replicated.done.iter_mut().filter(|proposed| proposed.op.is_some()) {
            let replica = replica_of(&mut self.latches, proposed.shard);
            match &stored {
                Ok(commit) => replica.stored(commit.sequence(), &mut proposed.out),
                Err(error) => {
                    proposed.op = None;
                    replica.lost(error.clone(), &mut proposed.out);
                }
            }
        }

        self.dependencies.on(stored?.sequence());
        Ok(())
    }
}

fn replica_of<'l>(latches: &'l mut Latches<'_>, shard: ShardId) -> &'l mut ShardReplica {
    latches.writer(shard).replica.as_deref_mut().expect("`replicate` has found a replica under each latch")
}

/// Adds an effect to an item's write set.
pub(crate) fn add_effect(writes: &mut WriteSet, effect: &Effect<'_>) {
    with_user_key(effect.key(), |key| match effect {
        Effect::Put { value, expires_at, value_type, .. } => {
            writes.put(key, value.as_slice(), Attributes { expires_at: *expires_at, tag: value_type.tag() });
        }
        Effect::Delete { .. } => writes.delete(key, Attributes::default()),
    });
}
