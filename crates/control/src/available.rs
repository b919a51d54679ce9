//! The safety of available namespaces: which nodes lack entries, and whether every slot keeps its default
//! quorum without some nodes.
//!
//! The map does not say who holds the entries of such a namespace, because each node fetches them by itself.
//! So each node reports its progress in its heartbeats.

use crate::decommission::{name_of, names};
use crate::detector::View;
use crate::map::{Map, pairs};
use kvorum_catalog::Mode;
use kvorum_catalog::replication_change::ReplicationChange;
use kvorum_sync::StoreId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use xxhash_rust::xxh3::Xxh3;

/// The state of a node's replicas of available namespaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AvailableReport {
    /// The [`Map::placement_digest`] for which the node has checked its replicas; `None` until it has. A report
    /// for another placement proves nothing, because the node may have become a replica of more slots.
    pub placement: Option<u64>,
    /// The namespaces for which the node has trees.
    pub used: BTreeSet<u16>,
    /// The namespaces of which the node may lack entries.
    pub incomplete: BTreeSet<u16>,
    /// The nodes from which it still has to fetch entries.
    pub sources: BTreeSet<StoreId>,
    /// The namespaces with a damaged file on the node.
    pub damaged: BTreeSet<u16>,
    /// The changes of replication factors that the node follows, by namespace.
    #[serde(with = "pairs", skip_serializing_if = "BTreeMap::is_empty")]
    pub changes: BTreeMap<u16, ChangeProgress>,
}

/// A node's report that all its writes to a namespace reach the quorums of both factors of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeProgress {
    /// The change that the node follows.
    pub change: ReplicationChange,
    /// Whether the node has also copied all its entries to their new replicas.
    pub has_copied: bool,
}

/// A running node that still has to fetch entries of available namespaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetching {
    /// The node that lacks entries.
    pub store: StoreId,
    /// The ids of the namespaces.
    pub namespaces: Vec<u16>,
    /// The nodes from which it still has to fetch; empty if it has not found that out yet.
    pub sources: Vec<StoreId>,
}

/// Returns the highest number of a slot's `copies` replicas that can be on selected nodes. `nodes` yields the
/// zone of each node, if it has one, and whether the node is selected.
///
/// A preference list has one node of each zone, then a second one of each zone, and so on. In the worst case the
/// selected nodes come first in their zones, and first in each of these rounds.
pub fn most_replicas_on<Zone: Ord>(
    nodes: impl IntoIterator<Item = (Option<Zone>, bool)>,
    copies: usize,
) -> usize {
    let mut nodes: Vec<_> = nodes.into_iter().collect();
    nodes.sort_by_key(|(_, is_selected)| !is_selected);

    let mut last_rounds = BTreeMap::new();
    let mut rounds = Vec::with_capacity(nodes.len());
    for (zone, is_selected) in nodes {
        // A node's round is its position within its zone. A node without a zone is in the first round.
        let round =
            zone.map_or(0, |zone| *last_rounds.entry(zone).and_modify(|last| *last += 1).or_insert(0));
        rounds.push((round, !is_selected));
    }

    rounds.sort_unstable();
    rounds.into_iter().take(copies).filter(|(_, is_unselected)| !is_unselected).count()
}

impl Map {
    /// Returns a digest of everything that determines which nodes store the slots of available namespaces.
    pub fn placement_digest(&self) -> u64 {
        let mut digest = Xxh3::new();
        for (store, row) in self.eligible() {
            digest.update(&store.0.to_le_bytes());
            for text in [&row.info.name, &row.info.zone] {
                digest.update(text.as_bytes());
                // The terminator keeps different pairs of name and zone from hashing alike.
                digest.update(&[0]);
            }
        }
        digest.digest()
    }

    /// Returns the ids of the available namespaces.
    pub fn available_namespaces(&self) -> impl Iterator<Item = u16> {
        let rows = self.namespaces.iter();
        rows.filter(|(_, row)| !row.dropped && row.settings.mode == Mode::Available).map(|(id, _)| *id)
    }

    /// Returns whether every slot of an available namespace has its default quorum without the nodes for which
    /// `is_missing` holds.
    pub fn has_quorum_without(&self, namespace: u16, is_missing: impl Fn(StoreId) -> bool) -> bool {
        self.quorum_sizes(namespace)
            .all(|copies| copies - self.most_replicas_on(copies, &is_missing) > copies / 2)
    }

    /// Returns whether every write that was acknowledged with the default quorum has a copy without those nodes.
    pub fn has_copy_without(&self, namespace: u16, is_missing: impl Fn(StoreId) -> bool) -> bool {
        self.quorum_sizes(namespace).all(|copies| self.most_replicas_on(copies, &is_missing) <= copies / 2)
    }

    /// Returns whether every key has a replica on another node than those.
    pub fn has_replica_without(&self, namespace: u16, is_missing: impl Fn(StoreId) -> bool) -> bool {
        self.quorum_sizes(namespace).all(|copies| self.most_replicas_on(copies, &is_missing) < copies)
    }

    /// Returns the highest number of a slot's `copies` replicas that can be on the selected nodes, given their zones.
    fn most_replicas_on(&self, copies: usize, is_selected: impl Fn(StoreId) -> bool) -> usize {
        let nodes = self.eligible().map(|(store, row)| {
            (Some(row.info.zone.as_str()).filter(|zone| !zone.is_empty()), is_selected(store))
        });
        most_replicas_on(nodes, copies)
    }
}

/// Returns a node's progress in a change of the replication factor, if it has reported that it follows it.
pub(crate) fn progress(
    view: &View,
    store: StoreId,
    id: u16,
    change: ReplicationChange,
) -> Option<&ChangeProgress> {
    view.available.get(&store)?.changes.get(&id).filter(|progress| progress.change == change)
}

/// Returns the nodes that still have to copy their entries for a change.
pub(crate) fn copying_nodes(map: &Map, view: &View, id: u16, change: ReplicationChange) -> Vec<StoreId> {
    let placement = Some(map.placement_digest());
    let has_copied = |store: &StoreId| {
        // Under another placement, the node may have other entries, and they may have other replicas.
        view.available.get(store).is_some_and(|report| report.placement == placement)
            && progress(view, *store, id, change).is_some_and(|progress| progress.has_copied)
    };
    map.eligible().map(|(store, _)| store).filter(|store| !has_copied(store)).collect()
}

/// What has to remain of each slot.
#[derive(Clone, Copy)]
pub(crate) enum Need {
    /// The default quorum, so that the slot is still served.
    Quorum,
    /// One copy of each write that was acknowledged with the default quorum.
    Copy,
}

/// The reports of all nodes, judged by one map.
pub(crate) struct AvailableReplicas<'a> {
    map: &'a Map,
    view: &'a View,
    placement: Option<u64>,
}

impl<'a> AvailableReplicas<'a> {
    pub(crate) fn of(map: &'a Map, view: &'a View) -> AvailableReplicas<'a> {
        AvailableReplicas { map, view, placement: Some(map.placement_digest()) }
    }

    /// Returns the available namespaces for which some node has reported trees.
    pub(crate) fn in_use(&self) -> impl Iterator<Item = u16> {
        let is_used = |id: &u16| self.view.available.values().any(|report| report.used.contains(id));
        self.map.available_namespaces().filter(is_used)
    }

    /// Returns whether a node may lack entries of a namespace. A node that has sent no heartbeat counts as
    /// complete.
    fn is_incomplete(&self, store: StoreId, namespace: u16) -> bool {
        let report = self.view.available.get(&store);
        report.is_some_and(|report| {
            report.placement != self.placement || report.incomplete.contains(&namespace)
        })
    }

    fn is_damaged(&self, store: StoreId, namespace: u16) -> bool {
        self.view.available.get(&store).is_some_and(|report| report.damaged.contains(&namespace))
    }

    /// Returns whether `store` has fetched everything except what the stopped node `source` holds.
    fn waits_only_for_stopped(&self, store: StoreId, source: StoreId) -> bool {
        let report = self.view.available.get(&store).filter(|report| report.placement == self.placement);
        !self.view.is_alive(source) && report.is_some_and(|report| report.sources.iter().eq([&source]))
    }

    /// Returns the namespaces in which some slot would have too few running, complete replicas without `store`.
    /// `runs` returns whether a node can be relied on to keep running, which is false for `store`.
    pub(crate) fn depending_on(
        &self,
        store: StoreId,
        need: Need,
        runs: impl Fn(StoreId) -> bool,
    ) -> Vec<u16> {
        let is_missing = |other: StoreId, id: u16| {
            // A node that lacks only the entries of the stopped `store` counts as complete. Otherwise a store that
            // cannot be opened could never be replaced, because that needs this check to pass.
            let lacks_entries = self.is_incomplete(other, id) && !self.waits_only_for_stopped(other, store);
            !runs(other) || lacks_entries || self.is_damaged(other, id)
        };

        let has_enough = |id: u16| match need {
            Need::Quorum => self.map.has_quorum_without(id, |other| is_missing(other, id)),
            Need::Copy => self.map.has_copy_without(id, |other| is_missing(other, id)),
        };
        self.in_use().filter(|id| !has_enough(*id)).collect()
    }

    /// Returns the namespaces in which some slot has no quorum, because its nodes are dead or refuse writes.
    pub(crate) fn without_quorum(&self) -> Vec<u16> {
        let is_missing = |store| self.view.is_dead(store) || self.view.halted.contains(&store);
        self.in_use().filter(|id| !self.map.has_quorum_without(*id, is_missing)).collect()
    }

    /// Returns the running nodes that still have to fetch entries of namespaces in use, or to receive them because the
    /// replication factor has changed.
    pub(crate) fn fetching(&self) -> Vec<Fetching> {
        let in_use: Vec<u16> = self.in_use().collect();
        let changes = self.map.replication_changes().filter(|(id, _)| in_use.contains(id));
        let copying: BTreeMap<u16, Vec<StoreId>> =
            changes.map(|(id, change)| (id, copying_nodes(self.map, self.view, id, change))).collect();

        let of_node = |(store, _)| {
            if !self.view.is_alive(store) {
                return None;
            }

            let report = self.view.available.get(&store)?;
            let senders =
                |id: &u16| copying.get(id).into_iter().flatten().copied().filter(|other| *other != store);
            let lacks_entries = |id: &u16| self.is_incomplete(store, *id) || senders(id).next().is_some();
            let namespaces: Vec<u16> = in_use.iter().copied().filter(lacks_entries).collect();

            let mut sources = report.sources.clone();
            sources.extend(namespaces.iter().flat_map(senders));
            let sources = sources.into_iter().collect();
            (!namespaces.is_empty()).then_some(Fetching { store, namespaces, sources })
        };
        self.map.eligible().filter_map(of_node).collect()
    }

    /// Returns whether `store` has fetched all entries of available namespaces that it can get from the nodes that
    /// are not dead. A node that has sent no report about them counts as complete.
    pub(crate) fn has_fetched(&self, store: StoreId) -> bool {
        let Some(report) = self.view.available.get(&store) else { return true };
        // A report about another placement of the slots proves nothing, because the node may now store more of them.
        if report.placement != self.placement {
            return false;
        }

        // A new cluster need not wait until all nodes have confirmed that its namespaces are empty.
        let is_unused = |id: &u16| {
            self.map.addresses().into_iter().all(|(other, _)| match self.view.available.get(&other) {
                Some(report) if report.placement.is_some() => !report.used.contains(id),
                _ => self.view.is_dead(other),
            })
        };
        // Either nothing is missing, or all nodes that have the missing entries are dead.
        report.incomplete.iter().all(is_unused)
            || report.sources.iter().all(|other| self.view.is_dead(*other) && !self.view.is_running(*other))
    }

    /// Describes what may be lost from an available namespace if `store` is removed without handing off its entries.
    /// Writes that only it had stored are always at risk. Writes with the default quorum are at risk too if all of
    /// their replicas may be on `store` and on nodes that are down or lack entries.
    pub(crate) fn losses_without(&self, store: StoreId, namespace: u16) -> String {
        let is_missing = |other: StoreId| {
            other == store || !self.view.is_alive(other) || self.is_incomplete(other, namespace)
        };

        let name = self.map.namespace_name(namespace);
        let is_used = self.in_use().any(|id| id == namespace);
        if !is_used || self.map.has_copy_without(namespace, is_missing) {
            return format!(
                "possibly lost: writes to `{name}` that only `{}` had stored",
                name_of(self.map, store)
            );
        }

        let missing =
            names(self.map, self.map.eligible().map(|(other, _)| other).filter(|other| is_missing(*other)));
        format!(
            "possibly lost: writes to `{name}` that were acknowledged with the default quorum, because these nodes are down or lack entries: {missing}"
        )
    }
}

#[cfg(test)]
#[path = "available_tests.rs"]
mod tests;
