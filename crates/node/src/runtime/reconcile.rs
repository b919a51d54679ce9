//! Applies the cluster map to this node: peers, namespaces, replicas, nominations and learners.

use super::Cluster;
use super::group_identity::group_of;
use kvorum_catalog::boot_time;
use kvorum_catalog::reach;
use kvorum_catalog::{Result, ShardId};
use kvorum_control::{GroupRow, MIGRATED_VERSION, Map, NamespaceRow, Report};
use kvorum_execute::LocalStore;
use kvorum_execute::namespaces::{ReplicationMode, replaces_namesake};
use kvorum_replica::ReplicaInput;
use kvorum_sync::{Epoch, Members, Moment};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// How long this node delays acting on its nomination as a group's leader while it has not compared its clock
/// with those of the other nodes. A leader with a wrong clock might treat live keys as expired and overwrite
/// them. The delay is short enough that the control plane nominates no other leader meanwhile.
const CLOCKS_WITHIN_MICROS: u64 = 1_000_000;

/// The leader nominations and learner sets from the cluster map that were last delivered to each replica. An
/// entry is removed with its replica.
#[derive(Default)]
pub(super) struct DeliveredToReplicas {
    nominated: BTreeMap<ShardId, Epoch>,
    /// The nominations of this node as leader that are delayed until it has compared its clock with those of
    /// the other nodes, each with the start of the wait.
    held: BTreeMap<ShardId, (Epoch, Moment)>,
    learners: BTreeMap<ShardId, (Epoch, Members)>,
    /// The replica groups whose replicas know that they are sealed: they serve nothing, so that they can be
    /// split or merged.
    sealed: BTreeSet<ShardId>,
}

impl DeliveredToReplicas {
    /// Forgets what was delivered to a replica that has been closed.
    pub(super) fn forget(&mut self, shard: ShardId) {
        self.nominated.remove(&shard);
        self.held.remove(&shard);
        self.learners.remove(&shard);
        self.sealed.remove(&shard);
    }

    /// Returns whether this node's nomination as leader has waited long enough for the nodes' clocks to be
    /// compared. The first call for an epoch starts the wait.
    fn has_waited(&mut self, shard: ShardId, epoch: Epoch) -> bool {
        let now = boot_time::now();
        let (held_epoch, since) = self.held.entry(shard).or_insert((epoch, now));
        if *held_epoch != epoch {
            *held_epoch = epoch;
            *since = now;
        }

        now.0.saturating_sub(since.0) >= CLOCKS_WITHIN_MICROS
    }
}

impl Cluster {
    /// Applies the map to the open replicas without blocking. Returns whether work remains for
    /// `apply_map_blocking`: to store namespaces, functions, users, the cluster version or the peers' addresses, to end
    /// standalone mode, or to open, close or remove replicas.
    pub(super) fn follow_map(self: &Arc<Self>) -> bool {
        if self.control.is_migrating() {
            return self.control.must_migrate_store();
        }

        // Serialise the calls and read the map under the lock, so that no replica sees an older map after a
        // newer one.
        let _following = self.following.lock();
        let map = self.control.map();

        // A replica that this map nominates must refuse writes at once, before the settings have been stored.
        for (id, row) in &map.namespaces {
            self.table.set_access(*id, row.settings.link());
        }

        let mut has_work = self.namespaces_differ(&map);
        if !has_work {
            self.control.report(&Report::Applied { version: map.version, is_awaited: false });
        }

        has_work |= map.functions.version > self.stored.functions.load(Relaxed);
        has_work |= map.users.version > self.stored.users.load(Relaxed);
        has_work |= map.finalizing > self.stored.cluster.load(Relaxed);
        has_work |= self.unwritten_peers(&map).is_some();

        match self.standalone.replication_mode() {
            // This node serves nothing: it has writes that the others have lost, or another cluster claims its address.
            _ if self.control.is_diverged() || self.control.is_displaced() => return has_work,
            ReplicationMode::Unknown => return has_work || map.is_founded(),
            ReplicationMode::Standalone => {
                let is_still_alone = self.run_standalone(&map);
                return has_work || !is_still_alone;
            }
            ReplicationMode::Replicated => {}
        }

        for (shard, row) in &map.groups {
            let group = group_of(*shard, row);
            let is_open = self.has_replica(group);
            let is_wanted = row.has_replica_on(self.me);
            if is_open && is_wanted {
                self.deliver_changes(*shard, row);
            }

            // A group that is placed elsewhere is in `departed` once its local data has been removed.
            has_work |= is_open != is_wanted
                || (!is_wanted && self.replicas.departed.lock().get(shard) != Some(&group));
        }
        has_work
    }

    /// Installs namespaces and opens and closes replicas as the map requires. Blocks.
    pub(super) fn apply_map_blocking(self: &Arc<Self>, local: &LocalStore, map: &Map) -> Result<()> {
        if self.control.is_migrating() {
            return self.migrate_store(local);
        }

        reach!("map/being-applied");
        self.write_known_peers(map);

        // Another cluster has a node at this one's name and address, so it must not serve as a standalone node either.
        if self.control.is_displaced() {
            self.standalone.end();
        }
        if self.control.is_diverged() || self.control.is_displaced() {
            // This node holds committed data that the other nodes lack. Close the replicas and leave the data
            // untouched until an operator has decided what to do.
            for shard in self.open_shards() {
                self.close_replica(shard);
            }
            return Ok(());
        }

        self.install_all(local, map)?;
        if let Some(map) = self.map_if_replicated(local, map)? {
            // This map may be newer than the first, and have further namespaces.
            self.install_all(local, &map)?;
            self.open_and_close(&map)?;
        }

        self.follow_map();
        Ok(())
    }

    /// Records the version of a migrated map in the store, which makes the control plane publish that map. Blocks.
    fn migrate_store(&self, local: &LocalStore) -> Result<()> {
        if self.control.must_migrate_store() {
            local.store_version(MIGRATED_VERSION)?;
            self.control.store_migrated();
        }
        Ok(())
    }

    /// Returns the addresses of the other nodes if the file of known peers does not have them yet.
    fn unwritten_peers(&self, map: &Map) -> Option<Vec<String>> {
        let others = map.addresses().into_iter().filter(|(store, _)| *store != self.me);
        let addresses: Vec<String> = others.map(|(_, address)| address).collect();

        let is_member = map.nodes.contains_key(&self.me);
        let is_unwritten = is_member && self.checks.known_peers.lock().as_ref() != Some(&addresses);
        is_unwritten.then_some(addresses)
    }

    fn write_known_peers(&self, map: &Map) {
        let Some(addresses) = self.unwritten_peers(map) else { return };
        match super::known_peers::write(&*self.fs, self.store.path(), &addresses) {
            Ok(()) => *self.checks.known_peers.lock() = Some(addresses),
            // Only log the error: the file of known peers is needed only after damage, so failing to write it
            // must not hold up the replicas.
            Err(error) => tracing::debug!("could not write the addresses of the other nodes: {error}"),
        }
    }

    /// Stores the cluster version, namespaces, function libraries and users of the map.
    fn install_all(&self, local: &LocalStore, map: &Map) -> Result<()> {
        // Store the cluster version first, so that earlier releases refuse to open the store before it holds
        // anything that they do not understand.
        local.store_version(map.finalizing)?;
        self.stored.cluster.fetch_max(map.finalizing, Relaxed);
        self.control.report(&Report::StoredVersion(local.version()));

        // If namespaces have changed, the node that changed them is waiting for the report below.
        let is_awaited = self.namespaces_differ(map);

        // Install replacements first, so that each takes the place of its predecessor atomically.
        let may_replace = |row: &NamespaceRow| !row.dropped && replaces_namesake(&row.name, &row.settings);
        let (replacements, others): (Vec<_>, Vec<_>) =
            map.namespaces.iter().partition(|(_, row)| may_replace(row));
        for (id, row) in replacements.into_iter().chain(others) {
            if self.namespace_differs(*id, row) {
                install(local, *id, row)?;
            }
        }

        self.control.report(&Report::Applied { version: map.version, is_awaited });

        local.follow_libraries(&map.functions)?;
        self.stored.functions.fetch_max(map.functions.version, Relaxed);

        local.follow_users(&map.users)?;
        self.stored.users.fetch_max(map.users.version, Relaxed);
        Ok(())
    }

    /// Returns whether this node's namespaces are not yet those of `map`.
    pub(super) fn namespaces_differ(&self, map: &Map) -> bool {
        map.namespaces.iter().any(|(id, row)| self.namespace_differs(*id, row))
    }

    /// Returns whether this node still has to create, change or drop the namespace `id` to match its `row` in the map.
    fn namespace_differs(&self, id: u16, row: &NamespaceRow) -> bool {
        let known = self.table.get(id).filter(|known| !known.is_dropped());
        match known {
            Some(known) if !row.dropped => !known.is_described_by(&row.name, &row.settings),
            Some(_) => true,
            None => !row.dropped,
        }
    }

    /// Delivers changes in the cluster map to a replica, once each: a seal (the group stops serving for a
    /// split or merge), a new nomination as leader, or a changed set of learners.
    fn deliver_changes(self: &Arc<Self>, shard: ShardId, row: &GroupRow) {
        // Deliver the seal (the order to stop serving for a split or merge) before any nomination, so that a
        // replica knows of it before it leads the sealed epoch.
        let is_sealed = row.sealed_in.is_some();
        let mut delivered = self.replicas.delivered.lock();
        let has_seal_changed =
            if is_sealed { delivered.sealed.insert(shard) } else { delivered.sealed.remove(&shard) };
        drop(delivered);

        if has_seal_changed {
            self.with_replica(shard, |replica, _, out| replica.set_sealed(is_sealed, out));
        }

        let Some(nomination) = row.nomination.as_ref().filter(|nomination| nomination.manager == self.me)
        else {
            // This node is not nominated, so it has no delayed (held) nomination either.
            self.replicas.delivered.lock().held.remove(&shard);
            return;
        };

        let (is_nomination_due, has_new_learners) = {
            let mut delivered = self.replicas.delivered.lock();
            let is_new = delivered.nominated.get(&shard).is_none_or(|before| *before < nomination.epoch);
            // A leader with a wrong clock might treat live keys as expired. So a nomination is held back until this node
            // has compared its clock with the others, for a limited time.
            let is_nomination_due =
                is_new && (self.control.knows_clocks() || delivered.has_waited(shard, nomination.epoch));
            if is_nomination_due {
                delivered.nominated.insert(shard, nomination.epoch);
                delivered.held.remove(&shard);
            }

            let current = (nomination.epoch, row.learners.clone());
            let has_new_learners = nomination.led && delivered.learners.get(&shard) != Some(&current);
            if has_new_learners {
                delivered.learners.insert(shard, current);
            }
            (is_nomination_due, has_new_learners)
        };

        if is_nomination_due {
            let membership = nomination.membership.clone();
            self.step(shard, ReplicaInput::Nominate { epoch: nomination.epoch, membership });
        }
        if has_new_learners {
            self.step(shard, ReplicaInput::Learners(row.learners.clone()));
        }
    }

    /// Returns whether any nomination of this node as leader is delayed until the clocks have been compared,
    /// in which case the cluster map must be applied again.
    pub(super) fn has_delayed_nominations(&self) -> bool {
        !self.replicas.delivered.lock().held.is_empty()
    }
}

/// Creates, changes or drops a namespace according to the map.
fn install(local: &LocalStore, id: u16, row: &NamespaceRow) -> Result<()> {
    let _changing = local.changing_namespaces.lock();
    if row.dropped {
        return local.remove(id);
    }

    let namesake = local.namespaces.named(row.name.as_bytes()).map(|namesake| namesake.id());
    // Ids only grow, so a namespace of the same name with a lower id is the one that is being replaced.
    if let Some(namesake) = namesake
        && replaces_namesake(&row.name, &row.settings)
        && namesake.id() < id
    {
        return local.replace(namesake.id(), id, &row.name, &row.settings).map(drop);
    }
    local.install(id, &row.name, &row.settings).map(drop)
}
