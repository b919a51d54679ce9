//! The health of the cluster, for readiness, status pages and maintenance.

use super::{Control, safety};
use crate::available::{AvailableReplicas, Fetching};
use crate::planner::is_slow;
use crate::replica_report::Transfer;
use kvorum_catalog::ShardId;
use kvorum_catalog::tasks::Boxed;
use kvorum_sync::StoreId;
use std::collections::BTreeMap;
use std::collections::BTreeSet;

/// The health of the cluster according to the heartbeats that one node has received.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    /// Whether a majority of the control plane's voters is running.
    pub has_majority: bool,
    /// Pairs of running nodes of which at least one has not heard the other for several seconds.
    pub broken_links: BTreeSet<(StoreId, StoreId)>,
    /// Pairs of nodes between which data has been queuing for seconds.
    pub congested_links: BTreeSet<(StoreId, StoreId)>,
    /// The nodes whose disks are full, but whose replicas still serve reads and deletes.
    pub full: BTreeSet<StoreId>,
    /// The groups that have a damaged replica.
    pub damaged: BTreeSet<ShardId>,
    /// Replicas that are being rebuilt or are receiving a transfer.
    pub incomplete: BTreeSet<(ShardId, StoreId)>,
    /// The zones whose loss would stop something, with a description of what would stop.
    pub zones_at_risk: Vec<(String, String)>,
    /// The nodes that still have to fetch entries of available namespaces.
    pub fetching: Vec<Fetching>,
    /// The available namespaces in which some slots have too few running replicas for the default quorum.
    pub without_quorum: Vec<u16>,
    /// Running transfers, with their sources.
    pub transfers: Vec<(StoreId, Transfer)>,
}

impl Control {
    /// Returns the health of the cluster according to this node's map and the heartbeats that it has received.
    pub fn health(&self) -> Health {
        let map = self.map();
        let view = self.view();
        let available = AvailableReplicas::of(&map, &view);
        let mut health = Health {
            fetching: available.fetching(),
            without_quorum: available.without_quorum(),
            has_majority: safety::has_majority(&map, &view),
            zones_at_risk: safety::zones_at_risk(&map, &view),
            // Both ends may report a link, so order each pair.
            congested_links: view
                .congested
                .iter()
                .map(|&(one, other)| (one.min(other), one.max(other)))
                .collect(),
            broken_links: view.broken_links,
            ..Health::default()
        };

        for (store, report) in view.replicas {
            if report.is_full {
                health.full.insert(store);
            }
            health.damaged.extend(report.damaged);
            let incomplete = report.rebuilding.union(&report.receiving);
            health.incomplete.extend(incomplete.map(|shard| (*shard, store)));
            health.transfers.extend(report.transfers.into_iter().map(|transfer| (store, transfer)));
        }
        health
    }

    /// Returns the groups that have a member with a full disk, and no majority of members that accept writes.
    pub fn full_groups(&self) -> BTreeSet<ShardId> {
        // Avoid building the view in the usual case.
        if !self.0.detector.lock().has_full_node(self.0.now()) {
            return BTreeSet::new();
        }

        let map = self.map();
        let view = self.view();
        let is_full = |row: &crate::map::GroupRow| {
            let members = row.acting().as_slice().iter().copied();
            let writable =
                members.clone().filter(|store| view.is_running(*store) && !view.halted.contains(store));
            members.clone().any(|store| view.is_full(store)) && !row.acting().is_majority(writable)
        };
        map.groups.iter().filter(|(_, row)| is_full(row)).map(|(shard, _)| *shard).collect()
    }

    /// Whether a majority of the voters is running, and this node hears them or a node that does.
    pub fn reaches_majority(&self) -> bool {
        safety::has_majority(&self.0.map(), &self.view())
    }

    /// Whether so many voters are known to be silent that no majority is left. Unlike the opposite of
    /// [`Control::reaches_majority`], this is false just after this node has started or was paused.
    pub fn has_lost_majority(&self) -> bool {
        let map = self.0.map();
        let now = self.0.now();
        let detector = self.0.detector.lock();
        let view = detector.view(now);
        let may_run = map.voters.iter().filter(|voter| view.is_running(**voter) || !view.is_dead(**voter));
        !detector.has_stalled(now) && may_run.count() <= map.voters.len() / 2
    }

    /// Whether this node reaches a majority, and no node that it hears has announced a newer map.
    pub fn has_current_map(&self) -> bool {
        let map = self.map();
        map.is_founded() && self.announced_map_version().is_some_and(|newest| newest <= map.version)
    }

    /// Returns the newest version of the map that the nodes which this one hears have announced, or `None` unless it
    /// reaches a majority.
    pub fn announced_map_version(&self) -> Option<u64> {
        let now = self.0.now();
        let newest = {
            let detector = self.0.detector.lock();
            detector.heard(now).into_iter().map(|store| detector.liveness(store, now).map_version).max()
        };
        self.reaches_majority().then(|| newest.unwrap_or_default())
    }

    /// Returns the nodes whose heartbeats reach this node, or reach a node that it hears.
    pub fn running_nodes(&self) -> Vec<StoreId> {
        let view = self.view();
        self.map().nodes.keys().copied().filter(|store| view.is_running(*store)).collect()
    }

    /// Returns the address of the Sentinel listener that another node has announced.
    pub fn sentinel_address(&self, store: StoreId) -> Option<String> {
        self.0.detector.lock().sentinel(store).map(str::to_owned)
    }

    /// Returns the address at which another node reports the role of a replica, if it has announced one.
    pub fn resp_replica_address(&self, store: StoreId) -> Option<String> {
        self.0.detector.lock().resp_replica(store).map(str::to_owned)
    }

    /// Whether this node was already a member of its cluster when it started.
    pub fn was_member_at_start(&self) -> bool {
        self.0.had_map
    }

    /// The reasons why a node may not stop now; none if it may.
    pub fn obstacles_to_stopping(&self, store: StoreId) -> Boxed<'_, Vec<String>> {
        Box::pin(async move {
            self.confirmed(|| safety::obstacles_to_stopping(&self.map(), &self.view(), store)).await
        })
    }

    /// The reasons why a damaged store may not be replaced now, according to this node's map; none if it may.
    pub fn obstacles_to_replacing(&self, store: StoreId) -> Vec<String> {
        safety::obstacles_to_replacing(&self.map(), &self.view(), store)
    }

    /// Returns the `obstacles`. If there are none, checks again with a current map before it says so.
    pub(crate) async fn confirmed(&self, obstacles: impl Fn() -> Vec<String>) -> Vec<String> {
        let found = obstacles();
        if !found.is_empty() {
            return found;
        }
        match self.current_map().await {
            Ok(_) => obstacles(),
            Err(error) => vec![error.to_string()],
        }
    }

    /// The number of replicas that this node still has to receive; `None` if it has caught up.
    pub fn catching_up(&self) -> Option<usize> {
        let map = self.map();
        let view = self.view();
        if safety::has_caught_up(&map, &view, self.0.me) {
            return None;
        }
        Some(safety::missing_replicas(&map, &view, self.0.me))
    }

    /// Returns whether this node has brought its own data into a new cluster of several peers, and no other live
    /// node has caught up with that data yet.
    pub fn holds_only_copy(&self) -> bool {
        let has_brought_data = {
            let arrival = self.0.arrival.lock();
            arrival.has_own_data && arrival.peers.len() > 1
        };
        if !has_brought_data {
            return false;
        }

        let map = self.map();
        let view = self.view();
        !view.alive.keys().any(|store| *store != self.0.me && safety::has_caught_up(&map, &view, *store))
    }

    /// Returns a test of whether the planner would leave the leadership of a group with a node. It would not if the
    /// node's store rejects writes or is slow, its replica is damaged or being rebuilt, one of its links is congested
    /// or broken, or its clock is wrong.
    pub fn fit_leaders(&self) -> impl Fn(ShardId, StoreId) -> bool + use<> {
        let view = self.view();
        move |group, store| {
            let is_congested = view.congested.iter().any(|(one, other)| [*one, *other].contains(&store));
            let has_bad_store =
                view.halted.contains(&store) || is_slow(&view, store) || !view.is_sound(group, store);
            !(has_bad_store || is_congested || view.has_broken_link(store) || view.off.contains(&store))
        }
    }

    /// Returns the running nodes to which this node's link is broken, each with a node that reaches both.
    pub fn relays(&self) -> BTreeMap<StoreId, StoreId> {
        let view = self.view();
        let me = self.0.me;
        let is_broken =
            |one: StoreId, other: StoreId| view.broken_links.contains(&(one.min(other), one.max(other)));
        let relay_to = |&target: &StoreId| {
            let reaches_both = |&relay: &StoreId| {
                [me, target]
                    .into_iter()
                    .all(|end| end != relay && view.hears(relay, end) && !is_broken(relay, end))
            };
            Some((target, view.alive.keys().copied().find(reaches_both)?))
        };
        self.map().nodes.keys().filter(|store| is_broken(me, **store)).filter_map(relay_to).collect()
    }

    /// Whether another member of the shard's group is running and has no damaged file in that shard.
    pub fn has_sound_copy(&self, shard: ShardId) -> bool {
        let map = self.map();
        let view = self.view();
        let Some((group, row)) = map.group_of(shard) else { return false };

        let members = row.acting().as_slice();
        members.iter().any(|store| *store != self.0.me && view.has_sound_copy(group, shard, *store))
    }

    /// Whether the planner can be expected to move the leadership of a damaged replica away from this node.
    pub fn has_successor(&self, shard: ShardId) -> bool {
        self.0.leader().is_some() && self.reaches_majority() && self.has_sound_replica(shard)
    }

    /// Whether another member of the group is running and has no damaged file, so that it can take over.
    fn has_sound_replica(&self, shard: ShardId) -> bool {
        let map = self.map();
        let view = self.view();
        let Some((group, row)) = map.group_of(shard) else { return false };

        let can_take_over = |store: &StoreId| {
            *store != self.0.me && view.is_alive(*store) && view.is_sound(group.first, *store)
        };
        row.acting().as_slice().iter().any(can_take_over)
    }
}
