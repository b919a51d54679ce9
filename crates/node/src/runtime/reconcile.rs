//! What the map says, made true here: peers, namespaces, members, nominations, learners.

use super::Cluster;
use crate::local_store::LocalStore;
use crate::standalone::ReplicationMode;
use kvorum_catalog::ShardId;
use kvorum_catalog::boot_time;
use kvorum_catalog::namespace::database_number;
use kvorum_catalog::{Error, Result};
use kvorum_control::{Map, NamespaceRow, ShardRow};
use kvorum_replica::{Outbox, ReplicaInput, ReplicaParts, ShardReplica};
use kvorum_sync::{Epoch, Members, Moment, StoreId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// How long a replica waits until the node knows the clocks of the others, before it leads by its
/// own clock: with a wrong clock it might treat live keys as expired and overwrite them. Short
/// enough that the control plane names no other leader meanwhile.
const CLOCKS_WITHIN_MICROS: u64 = 1_000_000;

/// What the replicas were last notified of; dropped with the replica.
#[derive(Default)]
pub(super) struct Told {
    nominated: BTreeMap<ShardId, Epoch>,
    /// Nominations that wait for the clocks of the others, and since when.
    held: BTreeMap<ShardId, (Epoch, Moment)>,
    learners: BTreeMap<ShardId, (Epoch, Members)>,
}

impl Told {
    /// Whether a nomination has waited for the clocks of the others for long enough.
    fn has_waited(&mut self, shard: ShardId, epoch: Epoch) -> bool {
        let now = boot_time::now();
        let held = self.held.entry(shard).or_insert((epoch, now));
        if held.0 != epoch {
            *held = (epoch, now);
        }
        now.0.saturating_sub(held.1.0) >= CLOCKS_WITHIN_MICROS
    }
}

impl Cluster {
    /// Brings the open replicas up to the map. Waits for nothing. Answers whether there is more to
    /// do that does.
    pub(super) fn follow(self: &Arc<Self>) -> bool {
        // One at a time, and each with the newest map: no replica gets an older one.
        let _one = self.following.lock();
        let map = self.control.map();
        let mut more = map.namespaces.iter().any(|(id, row)| self.wants_namespace(*id, row));
        more |= map.functions.version > self.functions_noted.load(Relaxed);
        more |= map.users.version > self.users_stored.load(Relaxed);
        more |= self.unwritten_peers(&map).is_some();
        match self.standalone.replication_mode() {
            _ if self.control.is_diverged() => return more,
            ReplicationMode::Unknown => return more || map.is_founded(),
            ReplicationMode::Standalone => return more | !self.run_standalone(&map),
            ReplicationMode::Replicated => {}
        }
        for (shard, row) in &map.shards {
            let is_here = self.has_replica(*shard);
            let wanted = row.everyone().contains(&self.me);
            if is_here && wanted {
                self.tell(*shard, row);
            }
            more |= is_here != wanted || (!wanted && !self.left.lock().contains(shard));
        }
        more
    }

    /// Opens and closes what the map asks for. Blocks.
    pub(super) fn make_true(self: &Arc<Self>, local: &LocalStore, map: &Map) -> Result<()> {
        self.write_known_peers(map);
        if self.control.is_diverged() {
            // The data stays as it is until an operator has decided.
            self.open_shards().into_iter().for_each(|shard| self.close_replica(shard));
            return Ok(());
        }
        self.install_all(local, map)?;
        if let Some(map) = self.grouped(local, map)? {
            self.install_all(local, &map)?;
            self.open_and_close(&map)?;
        }
        self.follow();
        Ok(())
    }

    /// The addresses of the other nodes, if the file of known peers does not have them yet.
    fn unwritten_peers(&self, map: &Map) -> Option<Vec<String>> {
        let others = map.addresses().into_iter().filter(|(store, _)| *store != self.me);
        let addresses: Vec<String> = others.map(|(_, address)| address).collect();
        (map.nodes.contains_key(&self.me) && self.known_peers.lock().as_ref() != Some(&addresses))
            .then_some(addresses)
    }

    fn write_known_peers(&self, map: &Map) {
        let Some(addresses) = self.unwritten_peers(map) else { return };
        match super::known_peers::write(&*self.fs, self.store.path(), &addresses) {
            Ok(()) => *self.known_peers.lock() = Some(addresses),
            // The file is needed only after damage, so a full disk must not hold up the replicas for it.
            Err(error) => tracing::debug!("could not write the addresses of the other nodes: {error}"),
        }
    }

    fn install_all(&self, local: &LocalStore, map: &Map) -> Result<()> {
        // Numbered databases first: one that was made anew takes the place of the one before at one moment.
        let is_database = |row: &NamespaceRow| !row.dropped && database_number(&row.name).is_some();
        let (databases, others): (Vec<_>, Vec<_>) =
            map.namespaces.iter().partition(|(_, row)| is_database(row));
        for (id, row) in databases.into_iter().chain(others) {
            if self.wants_namespace(*id, row) {
                install(local, *id, row)?;
            }
        }
        local.follow_libraries(&map.functions)?;
        self.functions_noted.fetch_max(map.functions.version, Relaxed);
        local.follow_users(&map.users)?;
        self.users_stored.fetch_max(map.users.version, Relaxed);
        Ok(())
    }

    /// Returns the first error, after it has tried all shards.
    fn open_and_close(self: &Arc<Self>, map: &Map) -> Result<()> {
        let mut outcome = Ok(());
        for (shard, row) in &map.shards {
            let done = match (self.has_replica(*shard), row.everyone().contains(&self.me)) {
                // A replica that is too damaged to be opened is reported and replaced like any damaged one.
                (false, true) => {
                    self.open_replica(*shard, row).or_else(|error| match self.is_damaged(*shard) {
                        true => Ok(()),
                        false => Err(error),
                    })
                }
                (true, true) => Ok(()),
                (is_here, false) => {
                    if is_here {
                        self.close_replica(*shard);
                    }
                    self.leave(*shard, row)
                }
            };
            outcome = outcome.and(done);
        }
        outcome
    }

    fn wants_namespace(&self, id: u16, row: &NamespaceRow) -> bool {
        let here = self.table.get(id).filter(|here| !here.is_dropped());
        match here {
            Some(here) if !row.dropped => row.settings != here.settings() || row.name != here.name(),
            Some(_) => true,
            None => !row.dropped,
        }
    }

    /// Nominations and learners, each once.
    fn tell(self: &Arc<Self>, shard: ShardId, row: &ShardRow) {
        let Some(last) = row.nomination.as_ref().filter(|last| last.manager == self.me) else {
            self.told.lock().held.remove(&shard);
            return;
        };
        let (nominate, learners) = {
            let mut told = self.told.lock();
            let is_new = told.nominated.get(&shard).is_none_or(|before| *before < last.epoch);
            let nominate = is_new && (self.control.knows_clocks() || told.has_waited(shard, last.epoch));
            if nominate {
                told.nominated.insert(shard, last.epoch);
                told.held.remove(&shard);
            }
            let known = (last.epoch, row.learners.clone());
            let learners = last.led && told.learners.get(&shard) != Some(&known);
            if learners {
                told.learners.insert(shard, known);
            }
            (nominate, learners)
        };
        if nominate {
            let membership = last.membership.clone();
            self.step(shard, ReplicaInput::Nominate { epoch: last.epoch, membership });
        }
        if learners {
            self.step(shard, ReplicaInput::Learners(row.learners.clone()));
        }
    }

    /// Whether nominations wait for the clocks of the others: then the map is to be followed again.
    pub(super) fn holds_nominations(&self) -> bool {
        !self.told.lock().held.is_empty()
    }

    /// Removes what is left of a shard that others keep. Once in the life of a process it is looked for.
    fn leave(&self, shard: ShardId, row: &ShardRow) -> Result<()> {
        if !self.left.lock().insert(shard) || self.table.shard(shard).is_none() {
            return Ok(());
        }
        let done = ShardReplica::destroy(&self.parts(shard), row.register.epoch());
        match &done {
            Ok(true) => {
                let name = self.name_of_shard(shard);
                tracing::info!(
                    event = "replica_removed",
                    shard = name,
                    "the data of the shard {name} is removed: others keep it"
                );
            }
            Ok(false) => {}
            Err(_) => _ = self.left.lock().remove(&shard),
        }
        done.map(drop)
    }

    pub(super) fn parts(&self, shard: ShardId) -> ReplicaParts {
        ReplicaParts {
            store: self.store.clone(),
            fs: Arc::clone(&self.fs),
            rows: self.rows.clone(),
            shard,
            me: self.me,
            // Of this opening, not of this process: a member that stood still is opened again, while what was sent to it is in flight.
            nonce: fastrand::u64(..),
            config: self.config.clone(),
        }
    }

    fn open_replica(self: &Arc<Self>, shard: ShardId, row: &ShardRow) -> Result<()> {
        let Some(index) = self.table.shard(shard) else {
            let ShardId { namespace, index } = shard;
            return Err(Error::Storage(format!(
                "there is no namespace {namespace} with a shard {index} here"
            )));
        };
        self.left.lock().remove(&shard);
        let mut out = Outbox::default();
        let replica = ShardReplica::open(self.parts(shard), boot_time::now(), &mut out)?;
        index.tree.replace(replica.tree());
        index.latch().replica = Some(Box::new(replica));
        self.open.lock().insert(shard);
        self.execute_effects(shard, out);
        for store in row.everyone().into_iter().filter(|store| *store != self.me) {
            self.notify_reachable(shard, store);
        }
        Ok(())
    }

    /// Informs a new leader of unreachable nodes: it assumes that the others are reachable, and
    /// would send to a dead node for ever instead of becoming idle.
    pub(super) fn notify_unreachable(self: &Arc<Self>, shard: ShardId) {
        let map = self.control.map();
        let Some(row) = map.shards.get(&shard) else { return };
        for store in row.everyone() {
            if store != self.me && !self.transport.is_up(store) {
                self.notify_reachable(shard, store);
            }
        }
    }

    /// Informs a new replica whether another node can be reached. Sessions come and go meanwhile,
    /// and such a change may have missed this replica: it is repeated until the answer still holds
    /// afterwards.
    fn notify_reachable(self: &Arc<Self>, shard: ShardId, store: StoreId) {
        let mut reachable = self.transport.is_up(store);
        loop {
            self.step(shard, ReplicaInput::Peer { store, reachable });
            let now = self.transport.is_up(store);
            if now == reachable {
                return;
            }
            reachable = now;
        }
    }

    /// Closes a replica: the map gives the shard to others, or it is to be opened again.
    pub(super) fn close_replica(&self, shard: ShardId) {
        self.open.lock().remove(&shard);
        self.still.lock().remove(&shard);
        if let Some(index) = self.table.shard(shard) {
            // Dropped after the latch was given back.
            let replica = index.latch().replica.take();
            if let Some(mut replica) = replica {
                let mut out = Outbox::default();
                replica.abandon(&mut out);
                out.done.into_iter().for_each(|(token, done)| self.completions.complete(token, done));
            }
        }
        let mut told = self.told.lock();
        told.nominated.remove(&shard);
        told.held.remove(&shard);
        told.learners.remove(&shard);
    }
}

/// Makes, changes or drops a namespace as the map says.
fn install(local: &LocalStore, id: u16, row: &NamespaceRow) -> Result<()> {
    let _one = local.changing_namespaces.lock();
    if row.dropped {
        return local.remove(id);
    }
    // A numbered database that was made anew.
    let before = local.namespaces.named(row.name.as_bytes()).map(|before| before.id);
    if let Some(before) = before.filter(|before| before.number().is_some() && before.id() < id) {
        return local.replace(before.id(), id, &row.name, &row.settings).map(drop);
    }
    local.install(id, &row.name, &row.settings).map(drop)
}
