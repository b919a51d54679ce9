//! Follows the changes of the replication factor of available namespaces.
//!
//! ```text
//! SetNamespace ──► every node writes to both quorums ──► every node has copied its entries ──► EndReplicationChange
//! ```
//!
//! The nodes report both steps in their heartbeats.

use crate::Control;
use crate::available::{copying_nodes, progress};
use crate::change::{Applied, Change};
use crate::detector::View;
use crate::map::Map;
use kvorum_catalog::replication_change::ReplicationChange;

impl Map {
    /// Returns the unfinished changes of replication factors, each with the id of its namespace.
    pub fn replication_changes(&self) -> impl Iterator<Item = (u16, ReplicationChange)> {
        let living = self.namespaces.iter().filter(|(_, row)| !row.dropped);
        living.filter_map(|(id, row)| Some((*id, row.settings.replication_change?)))
    }

    /// Returns the numbers of replicas of which a namespace needs a majority: for its present factor, and for the former
    /// one during a change.
    pub(crate) fn quorum_sizes(&self, namespace: u16) -> impl Iterator<Item = usize> {
        let change = self.namespaces.get(&namespace).and_then(|row| row.settings.replication_change);
        let former = change.map(|change| self.eligible().take(change.former.into()).count().max(1));
        former.into_iter().chain([self.wanted(namespace)])
    }

    /// Returns the number of replicas that all keys of an available namespace can be relied on to have.
    pub fn fewest_copies(&self, namespace: u16) -> usize {
        self.quorum_sizes(namespace).min().unwrap_or(1)
    }

    /// Ends a change. Returns `Outdated` if it has ended already, or if another one has taken its place.
    pub(crate) fn end_replication_change(&mut self, id: u16, change: ReplicationChange) -> Applied {
        let row = self.living_mut(id).ok();
        match row.and_then(|row| row.settings.replication_change.take_if(|current| *current == change)) {
            Some(_) => Applied::Done,
            None => Applied::Outdated,
        }
    }
}

/// Returns the changes of the map that end the changes of replication for which all entries have been copied.
pub(crate) fn completions(map: &Map, view: &View) -> impl Iterator<Item = Change> {
    let complete =
        map.replication_changes().filter(|(id, change)| copying_nodes(map, view, *id, *change).is_empty());
    complete.map(|(id, change)| Change::EndReplicationChange { id, change })
}

impl Control {
    /// Returns whether the writes of all nodes reach both quorums of a change, so that a copy which begins now misses none.
    pub fn is_change_followed(&self, id: u16, change: ReplicationChange) -> bool {
        let view = self.view();
        self.map().addresses().iter().all(|(store, _)| progress(&view, *store, id, change).is_some())
    }
}
