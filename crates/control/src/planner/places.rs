//! Ranks the nodes as leaders of a namespace, by its setting `leader-zone` and by their distance from the others.

use crate::detector::View;
use crate::map::Map;
use kvorum_sync::StoreId;
use std::collections::{BTreeMap, BTreeSet};

/// A node is distant if it needs this much more than twice the time in which the best node reaches a majority.
const DISTANT_MICROS: u64 = 10_000;

/// What speaks against a node as a leader. Less is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Drawbacks {
    pub is_outside_zone: bool,
    pub is_distant: bool,
}

#[derive(Debug, Default)]
pub(super) struct Places {
    /// The nodes in the preferred zone of each namespace that has one.
    preferred: BTreeMap<u16, BTreeSet<StoreId>>,
    distant: BTreeSet<StoreId>,
}

impl Places {
    /// Finds the nodes in each namespace's preferred leader zone, and the distant nodes: those that need more than
    /// twice as long as the best node, plus a margin, to reach a majority.
    pub(super) fn of(map: &Map, view: &View) -> Places {
        let preferred = map.namespaces.iter().filter_map(|(id, row)| {
            let wanted = row.settings.leader_zone.as_ref()?.as_str();
            let in_zone = view.zones.iter().filter(|(_, zone)| *zone == wanted);
            Some((*id, in_zone.map(|(store, _)| *store).collect()))
        });

        let times = view.loads.iter().filter_map(|(store, report)| Some((*store, report.majority_micros?)));
        let best = times.clone().map(|(_, micros)| micros).min().unwrap_or(0);
        let distant = times.filter(|(_, micros)| micros.saturating_sub(DISTANT_MICROS) / 2 > best);

        Places { preferred: preferred.collect(), distant: distant.map(|(store, _)| store).collect() }
    }

    pub(super) fn drawbacks(&self, namespace: u16, store: StoreId) -> Drawbacks {
        Drawbacks {
            is_outside_zone: self.preferred.get(&namespace).is_some_and(|nodes| !nodes.contains(&store)),
            is_distant: self.distant.contains(&store),
        }
    }

    /// Returns whether a leader may move for the sake of balance.
    pub(super) fn allows(&self, namespace: u16, from: StoreId, to: StoreId) -> bool {
        self.drawbacks(namespace, to) <= self.drawbacks(namespace, from)
    }
}
