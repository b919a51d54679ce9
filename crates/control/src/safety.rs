//! Whether the cluster can do without a node, and whether a node holds its replicas. These are
//! functions of the map and of the heartbeats.

use crate::available::{AvailableReplicas, Need};
use crate::decommission::{name_of, names};
use crate::detector::View;
use crate::map::{GroupRow, Map, NodeState, ShardId};
use kvorum_catalog::has_test_mutation;
use kvorum_sync::{Members, StoreId};
use std::collections::{BTreeMap, BTreeSet};

/// The reasons why a node may not stop now. If there are none, the control plane, every group and every
/// slot of the available namespaces keep a majority of running, up-to-date replicas without it.
pub(crate) fn obstacles_to_stopping(map: &Map, view: &View, store: StoreId) -> Vec<String> {
    let mut found = obstacles(map, view, store, Need::Quorum);
    if let Some(holder) = map.stop_permit.holder_other_than(store) {
        found.push(format!("{} has the permission to stop", name_of(map, holder)));
    }

    // Two nodes that do not hear each other cannot both count towards a majority.
    let is_needed = |other: StoreId| {
        let mut view = view.clone();
        view.alive.remove(&other);
        other != store && !obstacles(map, &view, store, Need::Quorum).is_empty()
    };
    if found.is_empty() {
        let links = view.broken_links.iter().filter(|(one, other)| is_needed(*one) && is_needed(*other));
        found.extend(links.map(|(one, other)| {
            format!("the link between {} and {} is broken", name_of(map, *one), name_of(map, *other))
        }));
    }
    found
}

/// The reasons why a damaged store may not be given up now. Waiting does not make it serve again, so of an available
/// namespace only a copy of each write has to remain.
pub(crate) fn obstacles_to_replacing(map: &Map, view: &View, store: StoreId) -> Vec<String> {
    obstacles(map, view, store, Need::Copy)
}

/// Describes what would lack a majority of running, up-to-date replicas without `store`: the control plane, groups,
/// or slots of available namespaces, of which `need` must remain. The states of other nodes that contribute to this
/// follow. Empty if the cluster can do without `store`.
fn obstacles(map: &Map, view: &View, store: StoreId, need: Need) -> Vec<String> {
    let name = name_of(map, store);
    let keeps_running = |other: StoreId| {
        other != store
            && view.is_alive(other)
            && !view.halted.contains(&other)
            && !view.is_stopping(other)
            && map.stop_permit.holder_other_than(store) != Some(other)
            && map.state(other) != NodeState::Left
    };

    let mut obstacles = Vec::new();
    if map.voters.iter().filter(|voter| keeps_running(**voter)).count() <= map.voters.len() / 2 {
        obstacles.push(format!("the control plane would have no majority without {name}"));
    }

    let lagging = view.lagging();
    let mut stopped: BTreeMap<u16, usize> = BTreeMap::new();
    for (shard, row) in &map.groups {
        let is_up_to_date = |other: &StoreId| {
            keeps_running(*other) && !lagging.contains(other) && view.is_sound(*shard, *other)
        };
        let needs_store = |members: &Members| {
            members.contains(store)
                && !members.is_majority(members.as_slice().iter().copied().filter(is_up_to_date))
        };
        // The two lists differ while the group's members are being changed, and each needs a majority.
        if needs_store(row.members()) || needs_store(row.acting()) {
            *stopped.entry(shard.namespace).or_default() += usize::from(row.shards);
        }
    }
    for (namespace, shards) in stopped {
        let shards = count_of_shards(shards);
        let namespace = map.namespace_name(namespace);
        obstacles.push(format!(
            "{shards} of the namespace `{namespace}` would have no majority of up-to-date replicas without {name}"
        ));
    }

    for namespace in AvailableReplicas::of(map, view).depending_on(store, need, keeps_running) {
        let namespace = map.namespace_name(namespace);
        obstacles.push(format!(
            "the available namespace `{namespace}` would have no quorum of complete replicas without {name}"
        ));
    }

    if !obstacles.is_empty() {
        obstacles.extend(causes(map, view, store));
    }
    obstacles
}

/// Describes the nodes other than `store` that currently cannot count towards a majority, grouped by the
/// reason.
fn causes(map: &Map, view: &View, store: StoreId) -> Vec<String> {
    let lagging = view.lagging();
    let others = || map.addresses().into_iter().map(|(other, _)| other).filter(move |other| *other != store);
    let is_catching_up = |other: &StoreId| {
        view.is_alive(*other) && (lagging.contains(other) || missing_replicas(map, view, *other) > 0)
    };
    let fetching = AvailableReplicas::of(map, view).fetching();
    let is_fetching = |other: &StoreId| fetching.iter().any(|node| node.store == *other);
    let is_damaged =
        |other: &StoreId| view.available.get(other).is_some_and(|report| !report.damaged.is_empty());

    let lists = [
        ("not reachable", names(map, others().filter(|other| !view.is_alive(*other)))),
        ("shutting down", names(map, others().filter(|other| view.is_stopping(*other)))),
        ("not accepting writes", names(map, others().filter(|other| view.halted.contains(other)))),
        // A node that has just stopped is reported as lagging before its heartbeats are missed.
        ("catching up or just stopped", names(map, others().filter(is_catching_up))),
        ("still fetching entries", names(map, others().filter(is_fetching))),
        ("with a damaged file", names(map, others().filter(is_damaged))),
    ];
    let listed = lists.into_iter().filter(|(_, nodes)| !nodes.is_empty());
    listed.map(|(state, nodes)| format!("{state}: {nodes}")).collect()
}

/// The number of shards for which a node is receiving a replica, or is about to. Groups whose
/// majority has been removed are not counted, because waiting would not complete them.
pub(crate) fn missing_replicas(map: &Map, view: &View, store: StoreId) -> usize {
    let can_take_replicas = matches!(map.state(store), NodeState::Up | NodeState::Down | NodeState::Draining);
    let stays = |member: &StoreId| map.state(*member) != NodeState::Left;

    let is_missing = |(shard, row): &(&ShardId, &GroupRow)| {
        let members = row.members().as_slice().iter().copied();
        if !row.members().is_majority(members.clone().filter(stays)) {
            return false;
        }
        if row.members().contains(store) {
            return view.is_rebuilding(**shard, store) || view.is_receiving(**shard, store);
        }
        // A group with fewer replicas than its namespace wants may be about to place one on this node.
        can_take_replicas && members.filter(stays).count() < map.wanted(shard.namespace)
    };
    map.groups.iter().filter(is_missing).map(|(_, row)| usize::from(row.shards)).sum()
}

/// Returns whether a node holds current replicas of all its groups, has fetched its entries of available
/// namespaces, and has become a control plane voter in place of a voter that it replaces. No other group may
/// still be waiting to drop a removed member.
pub(crate) fn has_caught_up(map: &Map, view: &View, store: StoreId) -> bool {
    let removed_voters = map.voters.iter().filter(|voter| map.state(**voter) == NodeState::Left).count();
    // Removed voters are replaced only while the others are a majority, so only then is that awaited.
    let awaits_vote = removed_voters > 0 && 2 * removed_voters < map.voters.len();

    // A removed member still counts towards the size of a majority. A group of four that has one cannot lose
    // another member, although it has all three of its replicas. A new store becomes a member only afterwards.
    let awaits_removal = map.groups.values().filter(|row| !row.members().contains(store)).any(|row| {
        let stays = |member: &StoreId| map.state(*member) != NodeState::Left;
        let keeps_majority =
            row.members().is_majority(row.members().as_slice().iter().copied().filter(stays));
        keeps_majority
            && ![row.members(), row.acting()].iter().flat_map(|members| members.as_slice()).all(stays)
    });

    // Only a group's leader knows how far behind a replica is, so the node cannot count as caught up while
    // the first heartbeat of some leader is still expected.
    let mut managers = map.groups.values().filter_map(GroupRow::manager);
    map.nodes.contains_key(&store)
        && !awaits_vote
        && !awaits_removal
        && !managers.any(|(_, manager)| view.is_awaited(map, manager))
        && !view.lagging().contains(&store)
        && missing_replicas(map, view, store) == 0
        && (AvailableReplicas::of(map, view).has_fetched(store)
            || has_test_mutation!("ready-without-entries"))
}

/// Whether a majority of the voters is running, according to this node or a node that it hears from.
pub(crate) fn has_majority(map: &Map, view: &View) -> bool {
    map.voters.iter().filter(|voter| view.is_running(**voter)).count() > map.voters.len() / 2
}

/// Returns the zones whose loss would stop the control plane, a replica group or some keys of an available (leaderless)
/// namespace, each with a description of what would stop.
pub(crate) fn zones_at_risk(map: &Map, view: &View) -> Vec<(String, String)> {
    let zones: BTreeSet<&String> = view.zones.values().collect();
    let available = AvailableReplicas::of(map, view);
    let available: Vec<u16> = available.in_use().filter(|id| map.wanted(*id) >= 3).collect();
    let of_zone = |zone: &String| {
        let loses_majority = |stores: &[StoreId]| {
            let outside = stores.iter().filter(|store| view.zones.get(store) != Some(zone)).count();
            outside < stores.len() && outside <= stores.len() / 2
        };

        // Ignore groups with one or two replicas: they lose their majority with any replica, whichever zones
        // they are in. Groups that do not have exactly the wanted number of members are ignored too.
        let is_replicated = |shard: &ShardId| map.wanted(shard.namespace) >= 3;
        let settled = map.groups.iter().filter(|(shard, row)| {
            is_replicated(shard) && row.members().as_slice().len() == map.wanted(shard.namespace)
        });
        let at_risk = settled.filter(|(_, row)| loses_majority(row.members().as_slice()));
        let shards: usize = at_risk.map(|(_, row)| usize::from(row.shards)).sum();

        let voters: Vec<StoreId> = map.voters.iter().copied().collect();
        let mut parts: Vec<String> = Vec::new();
        if voters.len() >= 3 && loses_majority(&voters) {
            parts.push("the control plane".to_owned());
        }
        if shards > 0 {
            parts.push(count_of_shards(shards));
        }

        let is_in_zone = |store| view.zones.get(&store) == Some(zone);
        for id in available.iter().filter(|id| !map.has_quorum_without(**id, is_in_zone)) {
            parts.push(format!("keys of `{}`", map.namespace_name(*id)));
        }
        (!parts.is_empty()).then(|| (zone.clone(), parts.join(" and ")))
    };
    zones.into_iter().filter_map(of_zone).collect()
}

pub(crate) fn count_of_shards(count: usize) -> String {
    if count == 1 { "1 shard".to_owned() } else { format!("{count} shards") }
}
