//! Decides which nodes should not lead because of a congested link. Forwarded commands wait behind its data.
//!
//! One link does not show which end is at fault, so a third node takes over. If that node's link to one of the ends becomes
//! congested too, this end alone is to blame, and the leaders stay where they are.

use crate::detector::View;
use kvorum_sync::StoreId;
use std::collections::{BTreeMap, BTreeSet};

/// How long the congested links of a node are remembered after the last one has recovered.
const REMEMBERED_MICROS: u64 = 600_000_000;

#[derive(Debug, Default)]
pub(super) struct Congestion {
    /// When each node last had a congested link, and the other ends of such links.
    links: BTreeMap<StoreId, (u64, BTreeSet<StoreId>)>,
    pub suspects: BTreeSet<StoreId>,
}

impl Congestion {
    /// Updates the suspects: the nodes that are blamed for a congested link, and should therefore not lead. Of the
    /// two ends of a link, that is the one with more congested links, or both if neither has had another. Links of
    /// the nodes in `slow` are ignored, because their slow disks explain why they read their data late.
    pub(super) fn observe(&mut self, view: &View, slow: &BTreeSet<StoreId>) {
        let links = view.congested.iter().filter(|(one, other)| !slow.contains(one) && !slow.contains(other));
        let ends = links.flat_map(|&(one, other)| [(one, other), (other, one)]);

        self.links.retain(|_, (congested_at, _)| view.now.saturating_sub(*congested_at) < REMEMBERED_MICROS);
        for (store, other) in ends.clone() {
            let (congested_at, others) = self.links.entry(store).or_default();
            *congested_at = view.now;
            others.insert(other);
        }

        let ends: BTreeSet<_> = ends.collect();
        // The number of a node's links that are congested now, and of those that were congested lately.
        let evidence = |store| {
            let remembered = self.links.get(&store).map_or(0, |(_, others)| others.len());
            (ends.iter().filter(|(end, _)| *end == store).count(), remembered)
        };
        // If both ends have had other congested links too, the data is the cause, and no move would help.
        let is_suspect = |store, other| evidence(store) > evidence(other) || evidence(other) == (1, 1);
        self.suspects = ends
            .iter()
            .filter(|(store, other)| is_suspect(*store, *other))
            .map(|(store, _)| *store)
            .collect();
    }
}
