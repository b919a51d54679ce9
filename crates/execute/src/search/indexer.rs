//! Keeps an index for each definition of each namespace, over the shards that are stored on this node.

use super::published::IndexId;
use super::shard_indexer::{Activity, ShardIndexer};
use super::stored::StoredDocuments;
use super::writer::clear_shard;
use crate::local_store::LocalStore;
use kvorum_catalog::keys::INDEX_TREES;
use kvorum_catalog::{Error, NamespaceId, Result};
use kvorum_engine::{Tree, TreeSettings};
use kvorum_search::{INDEX_FORMAT, Schema};
use sha2::{Digest, Sha256};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Keys leave an index this long after they have expired, because a search can run at a slightly earlier time.
const EXPIRY_DELAY_MS: u64 = 5_000;

/// The pause after an index was dropped because of damage or a full disk, and that after any other failure.
const REBUILD_AFTER: Duration = Duration::from_secs(60);
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// All indexes whose keys do not change take about one part in this many of the time, unless they would have to rest for
/// longer than the maximum.
const IDLE_SHARE: u32 = 20;
const REST_MAX: Duration = Duration::from_secs(10);

/// The state of the one task that writes to indexes.
#[derive(Default)]
pub struct Indexer {
    indexes: BTreeMap<IndexId, Index>,
}

struct Index {
    namespace: NamespaceId,
    schema: Schema,
    tree_name: String,
    /// The shards whose baselines are known.
    shards: BTreeMap<u16, ShardIndexer>,
    /// The monotonic times before which the shards that have failed are left alone.
    retry_at: BTreeMap<u16, Duration>,
    /// The monotonic time before which an index that has failed as a whole is not built again. Its tree is dropped
    /// meanwhile.
    rebuild_at: Duration,
    /// The time before which an index whose keys have not changed is left alone.
    rests_until: Duration,
}

impl Indexer {
    /// Creates and drops indexes to match their definitions, and takes one step in every index that is not resting or
    /// waiting to be rebuilt. Returns the highest activity of these steps. Failures only make searches scan. Blocks.
    pub fn round(&mut self, local: &LocalStore, is_stopped: &dyn Fn() -> bool) -> Activity {
        self.follow_definitions(local);
        if let Err(error) = self.drop_unused_trees(local) {
            tracing::debug!("cannot drop the tree of a search index: {error}");
        }

        let mut activity = Activity::Idle;
        let rest_factor = IDLE_SHARE * self.indexes.len() as u32;
        for (id, index) in &mut self.indexes {
            let begun = local.clock.monotonic();
            if begun < index.rebuild_at.max(index.rests_until) || is_stopped() {
                continue;
            }

            match index.step(local, id, is_stopped) {
                Ok(done) => {
                    activity = activity.max(done);
                    // An index with nothing to update rests in proportion to the time that the check took, so that all
                    // such checks together take about one part in `IDLE_SHARE` of the time.
                    if done < Activity::Updated {
                        let now = local.clock.monotonic();
                        index.rests_until = now + ((now - begun) * rest_factor).min(REST_MAX);
                    }
                }
                Err(error) => {
                    let (namespace_id, _) = id;
                    tracing::warn!(
                        "dropping a search index of namespace {}, to build it again later: {error}",
                        *namespace_id
                    );
                    local.published_indexes.remove(id);
                    index.shards.clear();
                    index.rebuild_at = local.clock.monotonic() + REBUILD_AFTER;
                }
            }
        }
        activity
    }

    /// Adds an empty state for each new index definition of a namespace, and withdraws from searches the indexes whose
    /// definitions are gone.
    fn follow_definitions(&mut self, local: &LocalStore) {
        let mut wanted = BTreeMap::new();
        for namespace in local.namespaces.all() {
            for (_, definition) in namespace.indexes().iter() {
                wanted.insert((namespace.id().id(), definition.clone()), namespace.id());
            }
        }

        for (id, _) in self.indexes.extract_if(.., |id, _| !wanted.contains_key(id)) {
            local.published_indexes.remove(&id);
        }

        wanted.retain(|id, _| !self.indexes.contains_key(id));
        for (id, namespace) in wanted {
            // A search reports a definition that this release cannot read.
            let (_, definition) = &id;
            let Ok(schema) = Schema::parse(definition.words()) else { continue };
            let index = Index {
                namespace,
                schema,
                tree_name: tree_name(&id),
                shards: BTreeMap::new(),
                retry_at: BTreeMap::new(),
                rebuild_at: Duration::ZERO,
                rests_until: Duration::ZERO,
            };
            self.indexes.insert(id, index);
        }
    }

    /// Drops the trees of the indexes that are no longer defined, and of those that wait to be rebuilt after a failure.
    fn drop_unused_trees(&self, local: &LocalStore) -> Result<()> {
        let now = local.clock.monotonic();
        let running = self.indexes.values().filter(|index| index.rebuild_at <= now);
        let used: BTreeSet<&str> = running.map(|index| index.tree_name.as_str()).collect();

        let names = local.store.tree_names_with(INDEX_TREES);
        let unused: Vec<&str> =
            names.iter().map(|name| &**name).filter(|name| !used.contains(name)).collect();
        if unused.is_empty() {
            return Ok(());
        }

        // A running search must not take the index for empty.
        for tree in unused.iter().filter_map(|name| local.store.find_tree(name)) {
            tree.fail_reads_when_dropped();
        }
        local.store.drop_trees(&unused)?;
        Ok(())
    }
}

impl Index {
    /// Takes one step in each shard, and returns the highest activity. A shard that fails is withdrawn from searches and
    /// retried after `RETRY_AFTER`. Fails if the tree of the index must be dropped, as after damage or on a full disk.
    fn step(&mut self, local: &LocalStore, id: &IndexId, is_stopped: &dyn Fn() -> bool) -> Result<Activity> {
        let is_stored = |data: &Tree| data.check_not_dropped().is_ok();
        let local_trees: BTreeMap<u16, &Tree> = local
            .trees(self.namespace)
            .filter(|(_, data)| is_stored(data))
            .map(|(id, data)| (id.index, data))
            .collect();
        if local_trees.is_empty() && local.store.find_tree(&self.tree_name).is_none() {
            return Ok(Activity::Idle);
        }

        let tree = local.store.tree(&self.tree_name, TreeSettings::newest_only())?;
        if let Some(damage) = tree.damage() {
            return Err(damage.into());
        }

        let mut activity = Activity::Idle;
        for shard in 0..self.namespace.shards() {
            if self.retry_at.get(&shard).is_some_and(|time| local.clock.monotonic() < *time) {
                continue;
            }

            // A shard that this node no longer stores has its entries removed from the index.
            let done = match local_trees.get(&shard) {
                Some(data) => self.step_shard(local, id, &tree, (shard, data), is_stopped),
                None => {
                    local.published_indexes.set(id, shard, None);
                    self.shards.remove(&shard);
                    let had_keys = clear_shard(local, &self.schema, &tree, shard);
                    had_keys.map(|had_keys| if had_keys { Activity::Updated } else { Activity::Idle })
                }
            };

            match done {
                Ok(done) => activity = activity.max(done),
                Err(error @ Error::DiskFull(_)) => return Err(error),
                Err(error) => {
                    let (namespace_id, _) = id;
                    tracing::debug!(
                        namespace = *namespace_id,
                        shard,
                        "cannot update a search index: {error}"
                    );
                    local.published_indexes.set(id, shard, None);
                    self.retry_at.insert(shard, local.clock.monotonic() + RETRY_AFTER);
                }
            }
        }
        Ok(activity)
    }

    /// Advances the index of one shard, in `tree`, towards the current state of the shard's tree `data`, and publishes it
    /// for searches if it is complete. Does nothing if it is up to date.
    fn step_shard(
        &mut self,
        local: &LocalStore,
        id: &IndexId,
        tree: &Tree,
        (shard, data): (u16, &Tree),
        is_stopped: &dyn Fn() -> bool,
    ) -> Result<Activity> {
        let (namespace_id, _) = id;
        // Expired keys stay in the index for a while, because a search can run at a slightly earlier time.
        let now_ms = local.time.now().saturating_sub(EXPIRY_DELAY_MS);
        let stored = StoredDocuments {
            local,
            namespace: self.namespace,
            schema: &self.schema,
            tree: data,
            snapshot: &local.store.snapshot(),
            now_ms: local.namespaces.expiry_time(*namespace_id, now_ms),
            expired: &Cell::new(None),
        };

        if self.shards.get(&shard).is_some_and(|indexer| indexer.is_current(&stored)) {
            return Ok(Activity::Idle);
        }

        // The state is put back only on success, so that the step after a failure compares all keys with the data.
        let former = self.shards.remove(&shard);
        let (indexer, activity) = ShardIndexer::step(former, &stored, tree, shard, is_stopped)?;
        data.check_not_dropped()?;

        local.published_indexes.set(id, shard, indexer.published(&stored, tree, shard)?);
        self.shards.insert(shard, indexer);
        Ok(activity)
    }
}

/// Returns a name that differs for every other definition and format.
fn tree_name((namespace, definition): &IndexId) -> String {
    let mut digest = Sha256::new();
    for word in definition.words() {
        digest.update((word.len() as u64).to_le_bytes());
        digest.update(word);
    }

    let digest: String = digest.finalize().iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{INDEX_TREES}{namespace}/{INDEX_FORMAT}-{digest}")
}
