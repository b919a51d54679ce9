//! The working state of one pass over all groups, which the rules share.

use super::headroom::Headroom;
use super::limits::{Limits, RUNNING_MAX};
use super::loads::{Usage, Usages};
use super::streaks::Streaks;
use crate::decisions::{Action, Decision, Hold, Reason, Step};
use crate::detector::View;
use crate::map::{GroupRow, Map, ShardId};
use crate::planner::places::Places;
use kvorum_catalog::ShardRange;
use kvorum_sync::StoreId;
use std::collections::{BTreeMap, BTreeSet};

/// The groups and nodes that are healthy and settled enough to be part of a decision.
pub(crate) struct Ready {
    pub groups: BTreeSet<ShardId>,
    pub nodes: BTreeSet<StoreId>,
}

/// A replica group with its measurements.
#[derive(Clone, Copy)]
pub(super) struct Group<'a> {
    pub shards: ShardRange,
    pub row: &'a GroupRow,
    pub leader: StoreId,
    pub usage: Usage,
    /// Whether the namespace has the setting `groups auto`.
    pub is_automatic: bool,
}

/// The inputs of the rules, and their decisions so far.
pub(super) struct Pass<'a> {
    pub map: &'a Map,
    pub view: &'a View,
    pub limits: &'a Limits,
    pub places: &'a Places,
    pub usages: &'a Usages,
    pub streaks: &'a mut Streaks,
    pub headroom: Headroom,
    /// A group is removed from here as soon as a decision concerns it.
    pub ready: Ready,
    /// The bytes that decisions will copy to each node.
    pub incoming: BTreeMap<StoreId, u64>,
    pub steps: Vec<Step>,
}

impl Pass<'_> {
    pub(super) fn is_ready(&self, group: &Group<'_>) -> bool {
        self.ready.groups.contains(&group.shards.first)
    }

    /// Returns the load of a group's leader or of its latch, whichever is higher.
    pub(super) fn bottleneck(&self, group: &Group<'_>) -> f64 {
        self.headroom.load(group.leader).max(group.usage.latch)
    }

    /// Returns whether the node `to` is placed as well as the leader of `group`.
    pub(super) fn is_placed_no_worse(&self, group: &Group<'_>, to: StoreId) -> bool {
        self.places.allows(group.shards.first.namespace, group.leader, to)
    }

    /// Makes a decision, unless too many are running. Returns whether it was made.
    pub(super) fn begin_decision(
        &mut self,
        shards: ShardRange,
        action: Action,
        reason: Reason,
        detail: String,
    ) -> bool {
        if self.map.decisions.running.len() + self.steps.len() >= RUNNING_MAX {
            return false;
        }

        let ShardRange { first, count } = shards;
        let decision = Decision { first, count, action, reason, detail, at_ms: self.view.unix_ms };
        self.reserve(&decision);
        self.steps.push(Step::Begin(decision));
        true
    }

    /// Keeps further decisions from using the groups, the capacity and the disk space that `decision` needs.
    pub(super) fn reserve(&mut self, decision: &Decision) {
        let Some(first) = self.map.groups.get(&decision.first) else { return };
        // The future leader, and the nodes that need all of the data. A split or merge uses those of its first group.
        let (leader, members) = match &decision.action {
            Action::MoveLeader(to) => (Some(*to), std::slice::from_ref(to)),
            _ => (first.manager().map(|(_, leader)| leader), first.members().as_slice()),
        };

        for store in members {
            *self.incoming.entry(*store).or_default() += self.missing_bytes(decision.shards(), *store);
        }

        for (shards, _) in self.map.groups_in(decision.shards()) {
            self.ready.groups.remove(&shards.first);
            if let Some(leader) = leader {
                self.headroom.assign(shards.first, leader);
            }
        }
    }

    /// Activates a hold (a temporary ban on undoing a decision) in this pass and in the map, unless it is active
    /// already.
    pub(super) fn hold(&mut self, hold: Hold) {
        if self.headroom.hold(hold) {
            self.steps.push(Step::Hold(hold));
        }
    }

    /// Returns the size of the groups within `shards` of which `store` is not a member.
    fn missing_bytes(&self, shards: ShardRange, store: StoreId) -> u64 {
        let missing = self.map.groups_in(shards).filter(|(_, row)| !row.members().contains(store));
        missing.map(|(shards, _)| self.usages.sum(shards).bytes).sum()
    }

    pub(super) fn free_bytes(&self, store: StoreId) -> u64 {
        self.view.loads.get(&store).and_then(|report| report.free_bytes).unwrap_or(u64::MAX)
    }

    /// Returns whether a node can store `shards` and still have their size free. That is twice the space below
    /// which a group is split.
    pub(super) fn has_space(&self, shards: ShardRange, store: StoreId) -> bool {
        let incoming = self.incoming.get(&store).copied().unwrap_or(0) + self.missing_bytes(shards, store);
        self.free_bytes(store).saturating_sub(incoming) >= self.usages.sum(shards).bytes
    }

    pub(super) fn name(&self, store: StoreId) -> &str {
        self.map.nodes.get(&store).map_or("", |row| &row.info.name)
    }
}

/// Formats a share for the explanation of a decision.
pub(super) fn percent(share: f64) -> String {
    format!("{} %", (share * 100.0).round() as u64)
}

/// Formats a size for the explanation of a decision.
pub(super) fn gib(bytes: u64) -> String {
    format!("{:.1} GiB", bytes as f64 / f64::from(1 << 30))
}
