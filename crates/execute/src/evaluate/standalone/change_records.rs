//! Adds change records to the batches of a standalone node, in namespaces with a history.

use crate::local_store::LocalStore;
use crate::namespaces::shard::Latches;
use kvorum_catalog::ShardId;
use kvorum_catalog::namespace::SHARDS_DEFAULT;
use kvorum_engine::{Attributes, Batch};
use kvorum_history::{ChangedKeys, Commit, Stamp, Window};
use smallvec::SmallVec;

const SHARDS: usize = SHARDS_DEFAULT as usize;

/// The keys that a batch changes in shards with a history.
#[derive(Default)]
pub(super) struct ChangeRecords {
    /// The shards in order, each with its position in `keys`. This list is sorted instead of `keys`, whose items are large.
    shards: SmallVec<(ShardId, u32), SHARDS>,
    keys: Vec<ChangedKeys>,
}

/// The stamp of each shard's record.
#[derive(Default)]
pub(super) struct Stamps(Vec<(ShardId, Stamp)>);

impl ChangeRecords {
    /// Returns the keys that the batch changes in a shard, which must have a history.
    pub(super) fn of(&mut self, shard: ShardId) -> &mut ChangedKeys {
        let position = match self.shards.binary_search_by_key(&shard, |(other, _)| *other) {
            Ok(position) => position,
            Err(position) => {
                if self.keys.is_empty() {
                    self.keys.reserve(SHARDS);
                }
                self.shards.insert(position, (shard, self.keys.len() as u32));
                self.keys.push(ChangedKeys::default());
                position
            }
        };

        let (_, index) = self.shards[position];
        &mut self.keys[index as usize]
    }

    /// Issues one stamp (a place in the order of the history) for all namespaces of the batch, so that reading them all
    /// at one stamp shows the whole batch or none of it. It is the highest of their next stamps.
    fn issue_stamp(&self, local: &LocalStore, now_ms: u64) -> Stamp {
        let namespaces = || {
            let runs = self.shards.chunk_by(|(one, _), (other, _)| one.namespace == other.namespace);
            runs.map(|run| {
                let (shard, _) = run[0];
                local.namespaces.get(shard.namespace).expect("a written shard has a namespace")
            })
        };

        let stamp = namespaces().map(|namespace| namespace.next_stamp(now_ms)).max().unwrap_or_default();

        let namespace_of = |(shard, _): &(ShardId, u32)| shard.namespace;
        let spans_namespaces = self.shards.first().map(namespace_of) != self.shards.last().map(namespace_of);
        if spans_namespaces {
            for namespace in namespaces() {
                namespace.raise_last_stamp(stamp);
            }
        }
        stamp
    }

    /// Moves the records into the batch. A change record lists the keys that the batch writes in one shard. Returns the
    /// stamp (the place in the history) of each shard's record, to be reported once the store has accepted the batch.
    pub(super) fn add_to(
        &mut self,
        batch: &mut Batch,
        local: &LocalStore,
        latches: &mut Latches<'_>,
        now_ms: u64,
    ) -> Stamps {
        let stamp = self.issue_stamp(local, now_ms);
        let mut stamps: Vec<(ShardId, Stamp)> = Vec::with_capacity(self.shards.len());
        for &(shard, index) in &self.shards {
            let keys = &self.keys[index as usize];
            let tree = local.tree(shard).expect("a written shard has a tree");
            let writer = latches.writer(shard);

            let commit = Commit::in_order(stamp, writer.write(), writer.last_op().version());
            // The next batch has another stamp, so it must not share a version with this one.
            writer.close();

            keys.write(&commit, |key, value, attributes| batch.put(tree, key, commit.op, value, attributes));
            // A flush also deletes the entry that says how far back the history reaches, so that is written again.
            if let Some(window) = writer.window
                && keys.is_flushed()
            {
                batch.put(tree, Window::KEY, commit.op, &window.encode(), Attributes::default());
            }
            stamps.push((shard, stamp));
        }

        self.shards.clear();
        self.keys.clear();
        Stamps(stamps)
    }
}

impl Stamps {
    /// Reports that the store has accepted the change records: notes each stamp in its shard's history window, and wakes
    /// the requests that wait for changes in those namespaces.
    pub(super) fn recorded(&self, local: &LocalStore, latches: &mut Latches<'_>) {
        for of_namespace in self.0.chunk_by(|(one, _), (other, _)| one.namespace == other.namespace) {
            for (shard, stamp) in of_namespace {
                if let Some(writer) = latches.get_mut(*shard)
                    && let Some(window) = writer.window.as_mut()
                {
                    window.reserved = *stamp;
                }
            }

            if let Some((shard, _)) = of_namespace.first()
                && let Some(namespace) = local.namespaces.get(shard.namespace)
            {
                namespace.changed.notify_waiters();
            }
        }
    }
}
