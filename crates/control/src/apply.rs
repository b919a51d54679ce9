//! Applies changes to the cluster map.

use crate::change::{Applied, Change, Refused};
use crate::map::{
    ClusterId, GroupRow, Map, NAME_BYTES_MAX, NODES_MAX, NamespaceRow, NodeInfo, NodeRow, NodeState,
    Nomination, ShardId,
};
use crate::placement;
use kvorum_catalog::namespace::{BUILT_IN, Mode, STRONG_NAMESPACES, database_number};
use kvorum_catalog::settings::{
    NAMESPACES_MAX, NamespaceChange, NamespaceSettings, REPLICATION_MAX, TOTAL_SHARDS_MAX, check_name,
};
use kvorum_catalog::version::Feature;
use kvorum_catalog::{Error, ShardRange};
use kvorum_sync::{Epoch, Members, StoreId};
use std::collections::BTreeMap;

pub(crate) type Answer = Result<Applied, Refused>;

pub(crate) fn refuse(why: impl Into<String>) -> Answer {
    Err(Refused(why.into()))
}

fn done_if(has_changed: bool) -> Applied {
    if has_changed { Applied::Done } else { Applied::Outdated }
}

impl Map {
    /// Applies one change atomically. Returns `Outdated` if it no longer applies or has nothing to do, and refuses one
    /// that is invalid or needs a higher cluster version.
    pub fn apply(&mut self, change: &Change) -> Answer {
        // A cluster's first log entry holds several changes. After the first of them, the map has a cluster
        // id but no version yet, and must accept the others.
        let is_founded = self.is_founded() || self.cluster != ClusterId::default();
        if !is_founded && !matches!(change, Change::Found { .. }) {
            return refuse("the cluster is not founded yet");
        }
        if let Some(feature) = change.feature() {
            feature.check(self.cluster_version())?;
        }

        match change {
            Change::Finalize { to, nodes } => Ok(self.finalize(*to, nodes)),
            Change::Finalized { to } => Ok(self.raise_version(*to)),
            Change::Seal { groups } => self.seal(groups),
            Change::Unseal { shard } => Ok(self.unseal(*shard)),
            Change::Regroup { groups, into } => self.regroup(groups, into),
            Change::Decide(step) => Ok(done_if(self.decisions.apply(step))),
            Change::PermitStop { store, boot, after } => {
                Ok(done_if(self.stop_permit.grant(*store, *boot, *after)))
            }
            Change::EndStopPermit { serial } => Ok(done_if(self.stop_permit.end(*serial))),
            Change::Found { cluster, nodes, namespaces } => self.found(*cluster, nodes, namespaces),
            Change::Join { store, info, replaces } => self.join(*store, info, *replaces),
            Change::SetNode { store, from, to } => self.set_node(*store, *from, *to),
            Change::CreateNamespace { name, settings } => self.create_namespace(name, settings),
            Change::SetNamespace { id, changes } => self.set_namespace(*id, changes),
            Change::DropNamespace { id } => self.drop_namespace(*id),
            Change::ReplaceNamespace { id, by, revisions, settings } => {
                self.replace_namespace(*id, *by, *revisions, settings)
            }
            Change::IfUnchanged { id, name, settings, change } => {
                self.if_unchanged(*id, name, settings, change)
            }
            Change::NewDatabase { name, settings, also_used } => {
                self.new_database(name, settings, *also_used)
            }
            Change::Activate { id } => self.activate_empty(*id),
            Change::PlaceAgain { shard, members } => Ok(self.place_again(*shard, members)),
            Change::EndReplicationChange { id, change } => Ok(self.end_replication_change(*id, *change)),
            Change::Nominate { shard, last, above, manager, members, why } => {
                let previous = self.groups.get(shard).and_then(GroupRow::manager);
                let answer = self.nominate(*shard, *last, *above, *manager, members)?;

                let is_other_leader = previous.is_some_and(|(_, leader)| leader != *manager);
                if answer != Applied::Outdated && is_other_leader {
                    *self.leader_changes.entry((shard.namespace, *why)).or_default() += 1;
                }
                Ok(answer)
            }
            Change::Led { shard, epoch } => Ok(self.led(*shard, *epoch)),
            Change::Learners { shard, last, learners } => self.set_learners(*shard, *last, learners),
            Change::Functions(change) => {
                self.functions.apply(change).map_err(Refused)?;
                Ok(Applied::Functions(self.functions.version))
            }
            Change::Users(change) => match self.users.apply(change).map_err(Refused)? {
                true => Ok(Applied::Users(self.users.version)),
                false => Ok(Applied::Outdated),
            },
            Change::Piece { .. } | Change::Whole { .. } | Change::WholeUsers { .. } => {
                refuse("a piece is no change of the map")
            }
        }
    }

    /// Builds the first map of a cluster from its founding nodes and namespaces, at the highest cluster version
    /// that all founders support. The map stays unchanged if this fails, or if the cluster is already founded.
    fn found(
        &mut self,
        cluster: ClusterId,
        nodes: &BTreeMap<StoreId, NodeInfo>,
        namespaces: &BTreeMap<u16, NamespaceRow>,
    ) -> Answer {
        if self.is_founded() {
            return if self.cluster == cluster {
                Ok(Applied::Outdated)
            } else {
                refuse(format!("this is the cluster {} already", self.cluster))
            };
        }

        let mut map = Map { cluster, version: self.version, voters: self.voters.clone(), ..Map::default() };
        map.set_founding_version(nodes.values());

        for (store, info) in nodes {
            map.add_node(*store, &map.storable(info))?;
        }

        // Namespaces in use are added as inactive too, so that `activate` gives them their replica groups below.
        for (id, row) in namespaces {
            row.settings.check()?;
            let mut row = NamespaceRow { active: false, ..row.clone() };
            map.clear_later_settings(&mut row.settings);
            map.namespaces.insert(*id, row);
        }

        for (id, row) in namespaces {
            if row.active {
                map.activate(*id)?;
            }
        }

        *self = map;
        Ok(Applied::Done)
    }

    /// Adds the node with this store to the map, or updates its row. If another store has the same name, it must be
    /// the one that `replaces` names, and is marked as having left.
    fn join(&mut self, store: StoreId, info: &NodeInfo, replaces: Option<StoreId>) -> Answer {
        if let Some(row) = self.nodes.get(&store) {
            if row.state == NodeState::Left {
                return refuse(format!(
                    "the store of `{}` has left this cluster: start it with an empty data folder",
                    row.info.name
                ));
            }
            // A life is one run of the node's process. One that does not succeed the registered life comes from a copy
            // of the data directory.
            if !info.life.may_follow(row.info.life) {
                return refuse(format!("the store of `{}` was started from another folder", row.info.name));
            }
        }

        if !self.nodes.contains_key(&store) && info.protocol_version() < self.finalizing {
            return refuse(format!(
                "the node `{}` runs a release from before the cluster's upgrade",
                info.name
            ));
        }

        let info = &self.with_life(store, info);
        if let Some(row) = self.nodes.get_mut(&store)
            && row.info == (NodeInfo { life: row.info.life, protocol: row.info.protocol, ..info.clone() })
        {
            // Updating only the id of the node's process run (`life`) or its protocol version must not raise
            // the cluster map's version: it did not in earlier releases, and all nodes must derive the same
            // version from the log.
            row.info.life = info.life;
            row.info.protocol = info.protocol;
            return Ok(Applied::Outdated);
        }

        let same_name = self.named(&info.name).filter(|named| *named != store);
        if let Some(other) = same_name
            && replaces != Some(other)
        {
            return refuse(format!("there is another node called `{}` (store {other})", info.name));
        }
        check_node(info)?;

        if let Some(row) = self.nodes.get_mut(&store) {
            // The epoch of a store never decreases.
            let epoch = row.info.epoch.max(info.epoch);
            row.info = NodeInfo { epoch, ..info.clone() };
        } else {
            self.add_node(store, info)?;
        }

        if let Some(row) = same_name.and_then(|other| self.nodes.get_mut(&other)) {
            row.state = NodeState::Left;
        }
        Ok(Applied::Done)
    }

    /// Returns `info`. If it has no life (the id of one run of the node's process), fills in the last one
    /// registered for `store`.
    fn with_life(&self, store: StoreId, info: &NodeInfo) -> NodeInfo {
        let life = match self.nodes.get(&store) {
            Some(row) if info.life.number == 0 => row.info.life,
            _ => info.life,
        };
        NodeInfo { life, ..self.storable(info) }
    }

    /// Adds a row for a new node and assigns it a slot: its 10-bit id in hybrid timestamps. If the map is full, the row
    /// of a removed node makes room.
    fn add_node(&mut self, store: StoreId, info: &NodeInfo) -> Result<(), Refused> {
        check_node(info)?;
        if self.nodes.len() >= NODES_MAX {
            self.evict_removed_node()?;
        }

        let taken: std::collections::BTreeSet<u16> = self.nodes.values().map(|row| row.slot).collect();
        // Prefer a node slot (the node's id in hybrid timestamps) above all assigned ones, so that the slots
        // of removed nodes are reused as late as possible.
        let above = taken.last().map_or(0, |last| last + 1);
        let slot = if usize::from(above) < NODES_MAX {
            above
        } else {
            (0..above).find(|slot| !taken.contains(slot)).unwrap_or_default()
        };

        self.nodes.insert(store, NodeRow { info: info.clone(), slot, state: NodeState::Up });
        Ok(())
    }

    /// Removes a row of a node that has left and that no group names any more, to stay below the
    /// limit.
    fn evict_removed_node(&mut self) -> Result<(), Refused> {
        let replica_counts = self.kept();
        let removable = |(store, row): (&StoreId, &NodeRow)| {
            let has_no_replicas = replica_counts.get(store).is_none_or(|count| *count == 0);
            (row.state == NodeState::Left && has_no_replicas).then_some(*store)
        };
        let Some(store) = self.nodes.iter().find_map(removable) else {
            return Err(Refused(format!("a cluster has at most {NODES_MAX} nodes")));
        };

        self.nodes.remove(&store);
        Ok(())
    }

    /// Changes the state of a node from `from` to `to`. Returns `Outdated` if the node is not in the state `from`,
    /// or if the two states are the same.
    fn set_node(&mut self, store: StoreId, from: NodeState, to: NodeState) -> Answer {
        let Some(row) = self.nodes.get(&store) else {
            return refuse(format!("there is no node with the store {store}"));
        };
        if row.state != from || from == to {
            return Ok(Applied::Outdated);
        }

        let name = &row.info.name;
        match (from, to) {
            (NodeState::Left, _) => return refuse(format!("the node `{name}` has left for good")),
            (NodeState::Leaving, NodeState::Down | NodeState::Draining) => {
                return refuse(format!("the node `{name}` is being removed"));
            }
            (_, NodeState::Leaving | NodeState::Left) if !self.has_others(store) => {
                return refuse(format!("the node `{name}` is the last one: no other node can keep its data"));
            }
            _ => {}
        }

        if let Some(row) = self.nodes.get_mut(&store) {
            row.state = to;
        }
        Ok(Applied::Done)
    }

    /// Returns whether any node other than `store` stays in the cluster.
    fn has_others(&self, store: StoreId) -> bool {
        self.eligible().any(|(other, _)| other != store)
    }

    /// Adds a namespace if its name is valid and unused.
    fn create_namespace(&mut self, name: &str, settings: &NamespaceSettings) -> Answer {
        let is_high_database = database_number(name).is_some_and(|number| number >= STRONG_NAMESPACES);
        // `check_name` rejects numbers, but the numbered databases beyond the built-in ones are created on demand.
        if is_high_database && settings.mode == Mode::Strong {
            self.check_more_databases()?;
        } else {
            check_name(name)?;
        }
        if self.namespace(name).is_some() {
            return refuse(format!("there is a namespace `{name}` already"));
        }

        self.add_namespace(name, settings)
    }

    /// Replaces the numbered database `name` with a new, empty namespace. Only with `also_used` may the database
    /// have been used before.
    fn new_database(&mut self, name: &str, settings: &NamespaceSettings, also_used: bool) -> Answer {
        let old_id = if database_number(name).is_some() { self.namespace(name) } else { None };
        let Some((old_id, row)) = old_id.and_then(|id| Some((id, self.namespaces.get(&id)?))) else {
            return refuse(format!("there is no numbered database `{name}`"));
        };
        if settings.mode != Mode::Strong {
            return refuse("numbered databases are strong");
        }
        if row.active && !also_used {
            return refuse(format!("database {name} has been used, and may hold keys"));
        }

        let created = self.add_namespace(name, settings)?;
        self.retire(old_id)?;
        Ok(created)
    }

    /// Adds an inactive namespace with the next unused id, and returns that id. Checks the settings and the limits of
    /// the cluster, but not the name.
    fn add_namespace(&mut self, name: &str, settings: &NamespaceSettings) -> Answer {
        settings.check()?;

        let living = || self.namespaces.values().filter(|row| !row.dropped);
        let shards: u32 = living().map(|row| u32::from(row.settings.shards)).sum();
        if living().count() >= NAMESPACES_MAX {
            return refuse(format!("a cluster has at most {NAMESPACES_MAX} namespaces"));
        }
        if shards + u32::from(settings.shards) > TOTAL_SHARDS_MAX {
            return refuse(format!(
                "all namespaces have {shards} shards, {} more would be over the limit of {TOTAL_SHARDS_MAX}",
                settings.shards
            ));
        }

        let last = self.namespaces.last_key_value().map_or(0, |(last, _)| *last);
        let Some(id) = last.checked_add(1) else {
            return refuse("the numbers of namespaces are used up: each is given once");
        };

        let settings = settings.clone();
        self.namespaces
            .insert(id, NamespaceRow { name: name.to_owned(), settings, active: false, dropped: false });
        Ok(Applied::Namespace(id))
    }

    /// Applies `change` only if the namespace still has this name and these settings.
    ///
    /// Returns `Outdated` only if it does not: a `change` that has nothing to do counts as `Done`.
    fn if_unchanged(&mut self, id: u16, name: &str, settings: &NamespaceSettings, change: &Change) -> Answer {
        if !self.living_mut(id).is_ok_and(|row| row.name == name && row.settings == *settings) {
            return Ok(Applied::Outdated);
        }

        match self.apply(change)? {
            Applied::Outdated => Ok(Applied::Done),
            applied => Ok(applied),
        }
    }

    /// Changes the settings of a namespace. Returns `Outdated` if they stay the same. If the number of groups
    /// is fixed afterwards, the planner forgets what it has learnt about the namespace.
    fn set_namespace(&mut self, id: u16, changes: &[NamespaceChange]) -> Answer {
        let version = self.cluster_version();
        let row = self.living_mut(id)?;
        let mut settings = row.settings.with(changes)?;
        // Earlier releases have applied such changes at once, and their log entries must give the same map.
        if Feature::StagedReplication.is_in(version) {
            settings.stage_replication(&row.settings, version)?;
        }
        if settings == row.settings {
            return Ok(Applied::Outdated);
        }

        row.settings = settings;
        if row.settings.groups.is_some() {
            self.decisions.forget(id);
        }
        Ok(Applied::Done)
    }

    /// Drops the namespace `id`, and gives its name to the namespace `by`, with these settings. Returns `Outdated`
    /// unless `by` is the newer one, and the standby links of the two still have these `revisions`.
    fn replace_namespace(
        &mut self,
        id: u16,
        by: u16,
        revisions: [u64; 2],
        settings: &NamespaceSettings,
    ) -> Answer {
        settings.check()?;
        let current_revisions =
            [id, by].map(|id| self.living_mut(id).ok().map(|row| row.settings.link().revision));
        // Nodes recognise a replacement by its higher id.
        if current_revisions != revisions.map(Some) || by <= id {
            return Ok(Applied::Outdated);
        }

        let name = self.living_mut(id)?.name.clone();
        self.retire(id)?;
        self.decisions.forget(id);

        let row = self.living_mut(by)?;
        row.name = name;
        row.settings = settings.clone();
        Ok(Applied::Done)
    }

    /// Marks a namespace as dropped, and removes its replica groups and what the planner has learnt about it. The row
    /// stays, so that its id is never reused.
    fn drop_namespace(&mut self, id: u16) -> Answer {
        if id < BUILT_IN || self.namespaces.get(&id).is_some_and(|row| row.is_recreated_database(id)) {
            return refuse("a built-in namespace cannot be dropped");
        }

        self.retire(id)?;
        self.decisions.forget(id);
        Ok(Applied::Done)
    }

    /// Marks a namespace as dropped, and removes its replica groups. Only an upper bound on their epochs remains.
    fn retire(&mut self, id: u16) -> Result<(), Refused> {
        self.living_mut(id)?.dropped = true;

        if Feature::RisingEpochs.is_in(self.cluster_version()) {
            let of_groups = self.groups_of(id).map(|(_, row)| row.register.epoch());
            let highest = of_groups.fold(self.first_epoch_floor(), Epoch::max);
            // The only node of a cluster takes one epoch of its own for each drop, of which the map does not learn.
            self.dropped_epoch = Epoch::new(highest.get() + 1).or(Some(highest));
        }

        self.groups.retain(|shard, _| shard.namespace != id);
        Ok(())
    }

    /// Returns the epoch above which a new group begins. Any node may have had a namespace of the same name while it
    /// was standalone.
    fn first_epoch_floor(&self) -> Epoch {
        if !Feature::RisingEpochs.is_in(self.cluster_version()) {
            return Epoch::ZERO;
        }

        let of_stores = self.nodes.values().map(|row| row.info.epoch);
        of_stores.chain(self.dropped_epoch).max().unwrap_or_default()
    }

    /// Returns the replica groups that a strong namespace gets at its first use.
    pub fn first_groups(&self, id: u16) -> Vec<ShardRange> {
        let Some(NamespaceRow { settings, .. }) = self.namespaces.get(&id) else { return Vec::new() };
        placement::even_groups(id, settings.shards, self.first_group_count(settings))
    }

    /// Marks a namespace as used. A strong namespace gets its first replica groups and their members at this point.
    pub(crate) fn activate(&mut self, id: u16) -> Answer {
        let row = self.living_mut(id)?;
        if row.active {
            return Ok(Applied::Outdated);
        }

        if row.settings.mode == Mode::Strong {
            let chosen = placement::first_members(self, self.first_groups(id));
            if chosen.iter().any(|(_, members)| members.is_empty()) {
                return refuse("no node can take a shard now: all have left");
            }
            for (shards, members) in chosen {
                self.groups.insert(shards.first, GroupRow::new(shards.count, Members::of(&members)));
            }
        }

        self.living_mut(id)?.active = true;
        Ok(Applied::Done)
    }

    /// Nominates `manager` to lead the group that begins at `shard`, with these `members`, in a new epoch higher
    /// than `above`. Returns `Outdated` if the group is gone, or if `last` is no longer its latest epoch.
    pub(crate) fn nominate(
        &mut self,
        shard: ShardId,
        last: Epoch,
        above: Epoch,
        manager: StoreId,
        members: &Members,
    ) -> Answer {
        // The new epoch must exceed all epochs that the members' stores wrote in standalone mode.
        let stored_epoch = |store: &StoreId| self.nodes.get(store).map_or(Epoch::ZERO, |row| row.info.epoch);
        let mut floor = members.as_slice().iter().map(stored_epoch).max().unwrap_or_default();
        if last == Epoch::ZERO {
            floor = floor.max(self.first_epoch_floor());
        }

        let Some(row) = self.groups.get_mut(&shard) else { return Ok(Applied::Outdated) };
        if row.register.epoch() != last {
            return Ok(Applied::Outdated);
        }
        if members.as_slice().len() > usize::from(REPLICATION_MAX) + 1 {
            return refuse(format!("a shard has at most {REPLICATION_MAX} members, and one on its way"));
        }
        if !members.contains(manager) || !row.members().contains(manager) {
            return refuse(format!(
                "{manager} can't manage shard {} of namespace {}: it must be in the old and new member list",
                shard.index, shard.namespace
            ));
        }

        // A change of members cancels a pending split or merge (it unseals the group), because the new groups
        // must have the same members as the old ones.
        let is_other_list = members != row.members();
        let nominated = row.register.nominate(above.max(floor), members.clone());
        let (epoch, membership) = nominated.map_err(|error| Refused(error.to_string()))?;
        if is_other_list {
            row.sealed_in = None;
        }
        row.nomination = Some(Nomination { epoch, manager, membership, led: false });
        // The manager may acknowledge writes before the map learns that it leads.
        row.empty_after = None;
        Ok(Applied::Nominated(epoch))
    }

    /// Records that the nominated replica has become the leader in `epoch`. Learners that have become members are
    /// removed from the list of learners. Returns `Outdated` if the group is gone, if this is already recorded, or if
    /// `epoch` is not that of the latest nomination.
    fn led(&mut self, shard: ShardId, epoch: Epoch) -> Applied {
        let Some(row) = self.groups.get_mut(&shard) else { return Applied::Outdated };
        if row.is_led() || !row.register.led(epoch) {
            return Applied::Outdated;
        }

        if let Some(last) = &mut row.nomination {
            last.led = true;
        }

        let learners: Vec<StoreId> = row.learners.as_slice().to_vec();
        let members = row.members().clone();
        row.learners =
            learners.into_iter().filter(|store| !members.contains(*store)).collect::<Vec<_>>().into();
        Applied::Done
    }

    /// Replaces a group's learners: the replicas that are catching up to become members. Returns `Outdated` if
    /// `last` is no longer the group's latest epoch, if the group is sealed for a split or merge, or if nothing
    /// would change.
    fn set_learners(&mut self, shard: ShardId, last: Epoch, learners: &Members) -> Answer {
        let is_in_cluster =
            |store: &StoreId| self.nodes.get(store).is_some_and(|row| row.state != NodeState::Left);
        if !learners.as_slice().iter().all(is_in_cluster) {
            return refuse("a learner must be a node of the cluster");
        }

        let Some(row) = self.groups.get_mut(&shard) else { return Ok(Applied::Outdated) };
        // The two lists differ while a change of members is in progress.
        let is_member = |store: &StoreId| row.members().contains(*store) || row.acting().contains(*store);
        if row.register.epoch() != last || row.learners == *learners || row.sealed_in.is_some() {
            return Ok(Applied::Outdated);
        }
        if learners.as_slice().iter().any(is_member) {
            return refuse("a member is no learner");
        }
        if learners.as_slice().len() > usize::from(REPLICATION_MAX) {
            return refuse(format!("a shard has at most {REPLICATION_MAX} learners"));
        }

        row.learners = learners.clone();
        Ok(Applied::Done)
    }

    /// Returns the row of a namespace, or refuses if it does not exist or has been dropped.
    pub(crate) fn living_mut(&mut self, id: u16) -> Result<&mut NamespaceRow, Refused> {
        let row = self.namespaces.get_mut(&id).filter(|row| !row.dropped);
        row.ok_or_else(|| Refused(format!("there is no namespace with the number {id}")))
    }
}

/// Checks that a node has a name and a peer address, and that none of its texts is too long for the map.
fn check_node(info: &NodeInfo) -> Result<(), Refused> {
    let NodeInfo { name, peer, resp, resp_cluster, http, zone, .. } = info;
    let fits = |text: &String| text.len() <= NAME_BYTES_MAX;
    if name.is_empty() || ![name, peer, resp, resp_cluster, http, zone].into_iter().all(fits) {
        return Err(Refused(format!("name and addresses of a node have 1 to {NAME_BYTES_MAX} bytes")));
    }
    if peer.is_empty() {
        return Err(Refused(format!("the node `{name}` names no address for its peers")));
    }
    Ok(())
}

impl From<Error> for Refused {
    fn from(error: Error) -> Refused {
        Refused(error.to_string())
    }
}

#[cfg(test)]
#[path = "apply_tests.rs"]
mod tests;
