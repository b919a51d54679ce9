//! The load that each node will have once the running decisions are complete.

use super::limits::{COMFORTABLE, NEGLIGIBLE};
use super::loads::Usages;
use crate::decisions::{Action, Hold};
use crate::map::{GroupRow, Map, ShardId};
use kvorum_sync::StoreId;
use std::collections::{BTreeMap, BTreeSet};

/// The expected load of groups and nodes.
#[derive(Debug, Default)]
pub(crate) struct Headroom {
    /// The future leader of each group, and the group's load.
    groups: BTreeMap<ShardId, (StoreId, f64)>,
    nodes: BTreeMap<StoreId, f64>,
    holds: BTreeSet<Hold>,
    /// How often each hold has been needed lately.
    recent: BTreeMap<Hold, u32>,
}

impl Headroom {
    /// Computes the load of each group and node, as it will be once the running moves of leaders and merges are
    /// complete.
    pub(super) fn of(map: &Map, usages: &Usages) -> Headroom {
        // A hold is a temporary ban on undoing a decision. Released holds still show how often each was needed.
        let holds = map.decisions.holds.iter().filter(|state| state.is_active).map(|state| state.hold);
        let mut headroom = Headroom { holds: holds.collect(), ..Headroom::default() };
        headroom.recent.extend(map.decisions.holds.iter().map(|state| (state.hold, state.repeats + 1)));

        for (first, row) in &map.groups {
            let Some((_, leader)) = row.manager() else { continue };
            let load = usages.sum(row.range(*first)).load;
            headroom.groups.insert(*first, (leader, load));
            *headroom.nodes.entry(leader).or_default() += load;
        }

        for decision in &map.decisions.running {
            let Some((_, leader)) = map.groups.get(&decision.first).and_then(GroupRow::manager) else {
                continue;
            };
            // Merged groups get the leader of the first one. `assign` ignores the shards at which no group begins.
            let leader = if let Action::MoveLeader(to) = decision.action { to } else { leader };
            for shard in decision.shards().iter() {
                headroom.assign(shard, leader);
            }
        }
        headroom
    }

    pub(super) fn load(&self, store: StoreId) -> f64 {
        self.nodes.get(&store).copied().unwrap_or_default()
    }

    /// Returns how often a node has had to be relieved lately.
    pub(super) fn overloads(&self, store: StoreId) -> u32 {
        self.recent.get(&Hold::Node(store)).copied().unwrap_or(0)
    }

    pub(super) fn is_held(&self, hold: Hold) -> bool {
        self.holds.contains(&hold)
    }

    /// Activates a hold, and returns whether it was inactive.
    pub(super) fn hold(&mut self, hold: Hold) -> bool {
        self.holds.insert(hold)
    }

    /// Returns whether `store` can lead `group` and stay so far from an overload that the change will not have to
    /// be undone.
    pub(crate) fn accepts(&self, group: ShardId, store: StoreId) -> bool {
        // A slow node needs more time for a group than its present leader. Each overload halves the limit, so
        // that the same mistake is not repeated whenever the hold ends.
        let limit = COMFORTABLE / f64::from(1 << self.overloads(store).min(8));
        self.groups.get(&group).is_none_or(|&(leader, load)| {
            let added = if leader == store { 0.0 } else { load };
            load < NEGLIGIBLE || !self.is_held(Hold::Node(store)) && self.load(store) + added <= limit
        })
    }

    /// Records that `store` will lead the group that begins at the shard `group`, if there is one.
    pub(crate) fn assign(&mut self, group: ShardId, store: StoreId) {
        if let Some((leader, load)) = self.groups.get_mut(&group) {
            let previous_leader = std::mem::replace(leader, store);
            *self.nodes.entry(previous_leader).or_default() -= *load;
            *self.nodes.entry(store).or_default() += *load;
        }
    }
}
