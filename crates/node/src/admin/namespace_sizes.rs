//! Measures the namespaces that have a size limit, once a second. The tables of a full namespace are
//! compacted early, so that deletes free space.

use crate::node::Inner;
use kvorum_catalog::{Mode, Result};
use kvorum_engine::Tree;
use kvorum_execute::namespaces::{LocalShare, Namespace};
use kvorum_model::SLOTS;

/// The default replication factor of an available namespace.
const COPIES: u8 = 3;

impl Inner {
    /// Updates the remaining space of each namespace that has a size limit, unless an evictor does that. Flushes a
    /// namespace if its measurement asks for that, so that deletes can free space.
    pub(crate) fn measure_namespaces(&self) -> Result<()> {
        for namespace in self.namespaces.all() {
            // `measure` updates the remaining space, and returns whether the namespace should be flushed.
            if let Some(bytes_max) = namespace.settings().bytes_max
                && !namespace.eviction.is_on()
                && namespace.measure(
                    self.share_of(namespace),
                    bytes_max,
                    self.clock.monotonic(),
                    self.time.now(),
                )
            {
                // Cached key counts would keep compaction from freeing the space of deleted keys.
                self.key_counts.forget_all();
                self.flush(namespace)?;
            }
        }
        Ok(())
    }

    /// Flushes a namespace's memtables, because tombstones trigger no compaction until they are in tables.
    fn flush(&self, namespace: &Namespace) -> Result<()> {
        let trees = namespace.shards().filter_map(|(_, shard)| shard.tree.get());
        let trees: Vec<&Tree> = trees.filter(|tree| tree.stats().memtable_bytes > 0).collect();
        if trees.is_empty() { Ok(()) } else { Ok(self.store.flush_trees(&trees)?) }
    }

    /// Returns the fraction of a namespace that this node stores. The size of the whole namespace is
    /// extrapolated from it. It is measured in hash slots for an available (leaderless) namespace, and otherwise in
    /// shards. The default share stands for the whole namespace.
    fn share_of(&self, namespace: &Namespace) -> LocalShare {
        let Some(cluster) = self.cluster.get() else { return LocalShare::default() };
        if self.standalone().is_some() {
            return LocalShare::default();
        }

        if namespace.id().mode() == Mode::Available {
            let copies = namespace.settings().replication.unwrap_or(COPIES);
            let part = cluster.available.stored_slots(namespace.id().id(), copies, self.clock.monotonic());
            return LocalShare { absent_shards: Vec::new(), part, whole: SLOTS.into() };
        }

        let absent = namespace.shards().filter(|(id, _)| self.namespaces.read_replica(*id, |_| ()).is_none());
        let absent_shards: Vec<u16> = absent.map(|(id, _)| id.index).collect();
        let whole = u64::from(namespace.id().shards());
        match whole.saturating_sub(absent_shards.len() as u64) {
            // This node has no replica of the namespace yet. Use the default share, because replicas may be
            // created, and written to, before the next measurement.
            0 => LocalShare::default(),
            part => LocalShare { absent_shards, part, whole },
        }
    }
}
