//! The planner, run by the Raft leader, derives changes from the map and the heartbeats. Its only state
//! serves to damp changes, so a new leader can start without it and reaches the same result. Every change is
//! validated again when it is applied.

mod balance;
#[cfg(test)]
mod balance_tests;
mod config;
mod congestion;
mod empty_groups;
mod full_disks;
mod leader_chains;
mod leaders;
#[cfg(test)]
mod load_tests;
mod members;
mod nodes;
mod places;
mod policy;
mod regroup;
#[cfg(test)]
mod regroup_tests;
mod repair;
mod running;
#[cfg(test)]
mod simulation;
mod slow_disks;
mod spread;
#[cfg(test)]
mod spread_tests;
#[cfg(test)]
mod tests;

pub(crate) use config::PlannerConfig;
pub(crate) use slow_disks::is_slow;

use super::change::Change;
use super::detector::View;
use super::map::{GroupRow, LeaderChange, Map, NodeState, ShardId};
use super::stopping::PermitTimer;
use kvorum_sync::{Ask, Epoch, Members, StepDown, StoreId};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of changes in one log entry.
pub(crate) const PROPOSAL_CHANGES_MAX: usize = 1024;

/// An epoch that has had a leader for this long counts as successful: the backoff is reset, and its members
/// may change.
const SUCCESS_MICROS: u64 = 1_000_000;

/// A group may be rebalanced once it has kept the same leader and epoch for this long, and all nodes have
/// been alive for as long.
const SETTLED_MICROS: u64 = 10_000_000;

/// An unfit member (with a poisoned, full or damaged store, a slow disk or a wrong clock) is nominated again
/// only after this long, unless there is no other.
const UNFIT_MICROS: u64 = 30_000_000;

/// Derives changes to the cluster map (node states, and the leaders and members of groups) from the map and
/// the nodes' heartbeats.
#[derive(Debug, Default)]
pub(crate) struct Planner {
    config: PlannerConfig,
    shards: BTreeMap<ShardId, ShardProgress>,
    /// The nodes whose store or clock was unfit for leading, and when that was last observed.
    unfit: BTreeMap<StoreId, u64>,
    slow_disks: slow_disks::SlowDisks,
    full_disks: full_disks::FullDisks,
    congestion: congestion::Congestion,
    policy: policy::Policy,
    balanced: u64,
    stop_permit: PermitTimer,
}

/// The planner's state for one group.
#[derive(Debug, Default, Clone)]
struct ShardProgress {
    epoch: Epoch,
    /// The time at which the planner first saw the group's current epoch, in microseconds.
    since: u64,
    /// The time at which the planner first saw that the replica nominated for the group's current epoch had
    /// become its leader.
    led: Option<u64>,
    /// The number of leader nominations since the group's last successful epoch.
    attempts: u32,
    /// The time at which the planner first saw that the group was sealed (closed to commands for a split or
    /// merge); `None` if it is not sealed.
    sealed: Option<u64>,
    /// The split or merge that created the group.
    origin: Option<crate::map::Origin>,
    /// When a split or merge of the group was last given up.
    unsealed: Option<u64>,
}

/// The working state of one planning round.
struct Round<'a> {
    map: &'a Map,
    view: &'a View,
    config: &'a PlannerConfig,
    unfit: &'a BTreeMap<StoreId, u64>,
    /// The nodes whose disks are much slower than the others'.
    slow: BTreeSet<StoreId>,
    /// The nodes whose disks have been full for a while.
    full: BTreeSet<StoreId>,
    /// The distribution of replicas over the nodes, including the changes of this planning round.
    spread: spread::Spread<'a>,
    congested: &'a BTreeSet<StoreId>,
    places: places::Places,
    /// For each group that has one replica too many, the replica that will be removed.
    surplus: BTreeMap<ShardId, StoreId>,
    /// The number of groups that each node is nominated to lead, this round's changes included.
    managed: BTreeMap<StoreId, usize>,
    /// The number of learners per node.
    learning: BTreeMap<StoreId, usize>,
    learner_count: usize,
    /// The size of the learners on each node.
    incoming_bytes: BTreeMap<StoreId, u64>,
    /// The members that each group needs for a split, a merge or a move of its leader.
    wanted_members: BTreeMap<ShardId, Members>,
    /// The leaders that running decisions have chosen.
    wanted_leaders: BTreeMap<ShardId, StoreId>,
    changes: Vec<Change>,
}

impl Planner {
    pub(crate) fn new(config: PlannerConfig) -> Planner {
        Planner { config, ..Planner::default() }
    }

    /// Runs one planning round, and returns the changes to propose now: node states, splits and merges, at most one
    /// change of leader or members for each group, and decisions about load. Leaders and replicas are balanced only
    /// if no group needs anything else.
    pub(crate) fn plan(&mut self, map: &Map, view: &View) -> Vec<Change> {
        self.observe(map, view);
        let spread = spread::Spread::of(map, view);
        let mut learning = BTreeMap::new();
        let mut incoming_bytes = BTreeMap::new();
        for (shard, row) in &map.groups {
            for learner in row.learners.as_slice() {
                *learning.entry(*learner).or_insert(0) += 1;
                *incoming_bytes.entry(*learner).or_insert(0) += spread.bytes_of(*shard);
            }
        }

        let mut round = Round {
            map,
            view,
            config: &self.config,
            unfit: &self.unfit,
            congested: &self.congestion.suspects,
            slow: self.slow_disks.slow(view.now).collect(),
            full: self.full_disks.lasting(view.now),
            incoming_bytes,
            spread,
            places: places::Places::of(map, view),
            surplus: BTreeMap::new(),
            managed: map.managed(),
            learner_count: learning.values().sum(),
            learning,
            wanted_members: BTreeMap::new(),
            wanted_leaders: BTreeMap::new(),
            changes: Vec::new(),
        };

        round.plan_node_states();
        // These raise the cluster version once all nodes have recorded it, and end a permission to stop that is over.
        round.changes.extend(crate::upgrade::completion(map, view));
        round.changes.extend(self.stop_permit.check(map, view));
        round.changes.extend(crate::replication_change::completions(map, view));

        let decisions = round.follow_decisions();
        round.plan_regroupings(&decisions, &self.shards);
        round.find_surplus();

        // Balancing runs only if every group has a leader, is not sealed, and needs no other change.
        let mut is_quiet = map.groups.values().all(|row| row.sealed_in.is_none());
        for (shard, row) in &map.groups {
            if round.changes.len() >= PROPOSAL_CHANGES_MAX {
                return round.changes;
            }
            let Some(progress) = self.shards.get(shard) else { continue };

            let change = if round.reports_led(*shard, row) {
                row.manager().map(|(epoch, _)| Change::Led { shard: *shard, epoch })
            } else {
                let next = round.next_leader(*shard, row, progress);
                next.or_else(|| round.decided_leader(*shard, row, progress))
                    .or_else(|| round.next_member(*shard, row, progress))
                    .or_else(|| round.next_placement(*shard, row))
            };

            is_quiet &= change.is_none() && row.is_led();
            round.changes.extend(change);
        }

        if self.policy.is_due(map, view.now) {
            let steps =
                self.policy.decide(map, view, &self.config.limits, &round.places, round.ready(&self.shards));
            // Balancing must see the new decisions in the map, so it waits for the next round.
            is_quiet &= steps.is_empty();
            round.changes.extend(steps.into_iter().map(Change::Decide));
        }

        if is_quiet && view.now.saturating_sub(self.balanced) >= balance::EVERY_MICROS {
            let moved = round.next_balance(&self.shards, &self.policy);
            self.balanced = view.now;
            round.changes.extend(moved);
        }

        round.changes
    }

    /// Updates the progress of each group and the set of unfit nodes.
    fn observe(&mut self, map: &Map, view: &View) {
        self.observe_groups(map, view.now);
        self.observe_nodes(map, view);
    }

    /// Updates the planner's timers for each group (when its epoch began, got a leader, was sealed or was
    /// unsealed), and its count of nominations since the last successful epoch.
    fn observe_groups(&mut self, map: &Map, now: u64) {
        self.shards.retain(|shard, _| map.groups.contains_key(shard));

        for (shard, row) in &map.groups {
            let epoch = row.register.epoch();
            let progress = self.shards.entry(*shard).or_insert_with(|| ShardProgress {
                epoch,
                since: now,
                ..ShardProgress::default()
            });

            if progress.epoch != epoch {
                let was_successful =
                    progress.led.is_some_and(|led| now.saturating_sub(led) >= SUCCESS_MICROS);
                let attempts = if was_successful { 0 } else { progress.attempts };
                *progress =
                    ShardProgress { epoch, since: now, led: None, attempts: attempts + 1, ..*progress };
            }

            if row.sealed_in.is_some() {
                progress.sealed.get_or_insert(now);
            } else if progress.sealed.take().is_some() && progress.origin == row.origin {
                // The seal has ended without a new origin, so the split or merge was given up.
                progress.unsealed = Some(now);
            }

            if std::mem::replace(&mut progress.origin, row.origin) != row.origin {
                // A split or merge has created a new group with the same first shard. Reset the count of
                // failed leader nominations, so that the old group's last epoch does not count as a failure.
                progress.attempts = 0;
            }
            if row.is_led() {
                progress.led.get_or_insert(now);
            }
        }
    }

    /// Updates which nodes are unfit to lead: those that asked to give up a group without being drained, and those
    /// with a halted store, a wrong clock, a slow disk or a bad link. A node stays unfit for `UNFIT_MICROS` after
    /// the last such sign.
    fn observe_nodes(&mut self, map: &Map, view: &View) {
        let now = view.now;

        let should_not_lead =
            |store: StoreId| matches!(map.state(store), NodeState::Draining | NodeState::Leaving);
        for (store, (_, why)) in view.wants.values().flatten() {
            let is_ordered_by_operator = *why == Ask::StepDown(StepDown::Drain) && should_not_lead(*store);
            if !is_ordered_by_operator
                && matches!(why, Ask::StepDown(_) | Ask::DivergentDigest | Ask::Rebuilding)
            {
                self.unfit.insert(*store, now);
            }
        }

        self.slow_disks.observe(view);
        self.full_disks.observe(view);
        let slow = self.slow_disks.slow(now).collect();
        self.congestion.observe(view, &slow);

        // Both ends of a broken link are unfit. `off` has the nodes with wrong clocks.
        let cut_off = view.broken_links.iter().flat_map(|(one, other)| [*one, *other]);
        let impaired = view.halted.iter().chain(&view.off).chain(&self.congestion.suspects).copied();
        for store in impaired.chain(slow).chain(cut_off) {
            self.unfit.insert(store, now);
        }
        self.unfit.retain(|_, observed_at| now.saturating_sub(*observed_at) < UNFIT_MICROS);
    }
}

impl Round<'_> {
    /// Returns whether the replica that was last nominated to lead the group reports that it leads, and the
    /// map does not reflect that yet.
    fn reports_led(&self, shard: ShardId, row: &GroupRow) -> bool {
        let Some((epoch, manager)) = row.manager() else { return false };
        let reported_epoch = self.view.led.get(&shard).and_then(|epochs| epochs.get(&manager));
        !row.is_led() && reported_epoch == Some(&epoch)
    }

    /// Returns whether a majority of `members` is alive and has not left.
    fn has_majority(&self, members: &Members) -> bool {
        members.is_majority(members.as_slice().iter().copied().filter(|store| self.is_reachable(*store)))
    }

    /// Returns whether a node is alive and has not left.
    fn is_reachable(&self, store: StoreId) -> bool {
        self.view.is_alive(store) && self.map.state(store) != NodeState::Left
    }

    /// Returns the change that nominates `manager` to lead the group, and updates this round's count of the groups
    /// that each node leads. The new epoch will be higher than both `above` and the group's latest one.
    fn nominate(
        &mut self,
        shard: ShardId,
        row: &GroupRow,
        above: Epoch,
        manager: StoreId,
        members: Members,
        why: LeaderChange,
    ) -> Change {
        if let Some((_, before)) = row.manager() {
            let count = self.managed.entry(before).or_default();
            *count = count.saturating_sub(1);
        }
        *self.managed.entry(manager).or_default() += 1;
        Change::Nominate { shard, last: row.register.epoch(), above, manager, members, why }
    }
}
