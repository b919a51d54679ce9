//! The planner, run by the Raft leader, derives changes from the map and the heartbeats. Its only state
//! serves to damp changes, so a new leader can start without it and reaches the same result. Every change is
//! validated again when it is applied.

mod balance;
#[cfg(test)]
mod balance_tests;
mod leaders;
mod members;
mod nodes;
#[cfg(test)]
mod simulation;
mod slow_disks;
mod spread;
#[cfg(test)]
mod spread_tests;
#[cfg(test)]
mod tests;

use super::change::Change;
use super::detector::View;
use super::map::{LeaderChange, Map, NodeState, ShardId, ShardRow};
use kvorum_sync::{Ask, Epoch, Members, StepDown, StoreId};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of changes in one log entry.
pub(crate) const PROPOSAL_CHANGES_MAX: usize = 1024;

/// An epoch that has had a leader for this long counts as successful: the backoff is reset, and its members
/// may change.
const SUCCESS_MICROS: u64 = 1_000_000;

/// A shard may be rebalanced once it has been led in one epoch, and all nodes have been alive, for this long.
const SETTLED_MICROS: u64 = 10_000_000;

/// An unfit member (with a poisoned, full or damaged store, a slow disk or a wrong clock) is nominated again
/// only after this long, unless there is no other.
const UNFIT_MICROS: u64 = 30_000_000;

/// The timeouts of the planner.
#[derive(Debug, Clone)]
pub(crate) struct PlannerConfig {
    /// A node is marked as down after this much silence.
    pub down_after_micros: u64,
    /// The replicas of a node are replaced after this much silence.
    pub replace_after_micros: u64,
}

impl PlannerConfig {
    /// Returns the default timeouts, or shorter ones for stress tests.
    pub(crate) fn new(stress: bool) -> PlannerConfig {
        let usual = PlannerConfig::default();
        if stress { PlannerConfig { replace_after_micros: 15_000_000, ..usual } } else { usual }
    }
}

impl Default for PlannerConfig {
    fn default() -> PlannerConfig {
        PlannerConfig { down_after_micros: 5_000_000, replace_after_micros: 600_000_000 }
    }
}

/// The planner.
#[derive(Debug, Default)]
pub(crate) struct Planner {
    config: PlannerConfig,
    shards: BTreeMap<ShardId, Watched>,
    /// The nodes whose store or clock was unfit for leading, and when that was last observed.
    unfit: BTreeMap<StoreId, u64>,
    slow_disks: slow_disks::SlowDisks,
    balanced: u64,
}

/// The planner's state for one shard.
#[derive(Debug, Default, Clone)]
struct Watched {
    epoch: Epoch,
    /// When this epoch was first seen.
    since: u64,
    /// When its manager was first seen to lead.
    led: Option<u64>,
    /// The number of nominations since the last successful epoch.
    attempts: u32,
}

/// The working state of one planning round.
struct Round<'a> {
    map: &'a Map,
    view: &'a View,
    config: &'a PlannerConfig,
    unfit: &'a BTreeMap<StoreId, u64>,
    /// The nodes whose disks are much slower than the others'.
    slow: BTreeSet<StoreId>,
    /// Where the replicas are, this round's changes included.
    spread: spread::Spread<'a>,
    /// The replica that each shard with one too many is going to lose.
    surplus: BTreeMap<ShardId, StoreId>,
    /// The number of shards per manager, this round's changes included.
    managed: BTreeMap<StoreId, usize>,
    /// The number of learners per node.
    learning: BTreeMap<StoreId, usize>,
    changes: Vec<Change>,
}

impl Planner {
    pub(crate) fn new(config: PlannerConfig) -> Planner {
        Planner { config, ..Planner::default() }
    }

    /// Returns the changes to propose now.
    pub(crate) fn plan(&mut self, map: &Map, view: &View) -> Vec<Change> {
        self.observe(map, view);
        let mut learning = BTreeMap::new();
        for learner in map.shards.values().flat_map(|row| row.learners.as_slice()) {
            *learning.entry(*learner).or_insert(0) += 1;
        }
        let mut round = Round {
            map,
            view,
            config: &self.config,
            unfit: &self.unfit,
            slow: self.slow_disks.slow(view.now).collect(),
            spread: spread::Spread::of(map, view),
            surplus: BTreeMap::new(),
            managed: map.managed(),
            learning,
            changes: Vec::new(),
        };
        round.node_states();
        round.find_surplus();
        let mut quiet = true;
        for (shard, row) in &map.shards {
            if round.changes.len() >= PROPOSAL_CHANGES_MAX {
                return round.changes;
            }
            let Some(watched) = self.shards.get(shard) else { continue };
            let change = if round.reports_led(*shard, row) {
                row.manager().map(|(epoch, _)| Change::Led { shard: *shard, epoch })
            } else {
                let next = round.next_leader(*shard, row, watched);
                next.or_else(|| round.next_member(*shard, row, watched))
            };
            quiet &= change.is_none() && row.is_led();
            round.changes.extend(change);
        }
        if quiet && view.now.saturating_sub(self.balanced) >= balance::EVERY_MICROS {
            let moved = round.next_balance(&self.shards);
            self.balanced = view.now;
            round.changes.extend(moved);
        }
        round.changes
    }

    fn observe(&mut self, map: &Map, view: &View) {
        let now = view.now;
        self.shards.retain(|shard, _| map.shards.contains_key(shard));
        for (shard, row) in &map.shards {
            let epoch = row.register.epoch();
            let watched = self.shards.entry(*shard).or_insert_with(|| Watched {
                epoch,
                since: now,
                ..Watched::default()
            });
            if watched.epoch != epoch {
                let success = watched.led.is_some_and(|led| now.saturating_sub(led) >= SUCCESS_MICROS);
                let attempts = if success { 0 } else { watched.attempts };
                *watched = Watched { epoch, since: now, led: None, attempts: attempts + 1 };
            }
            if row.is_led() {
                watched.led.get_or_insert(now);
            }
        }
        let retires = |store: StoreId| matches!(map.state(store), NodeState::Draining | NodeState::Leaving);
        for (store, (_, why)) in view.wants.values().flatten() {
            let by_order = *why == Ask::StepDown(StepDown::Drain) && retires(*store);
            if !by_order && matches!(why, Ask::StepDown(_) | Ask::OddDigest | Ask::Rebuilding) {
                self.unfit.insert(*store, now);
            }
        }
        self.slow_disks.observe(view);
        let slow = self.slow_disks.slow(now);
        let cut_off = view.broken_links.iter().flat_map(|(one, other)| [*one, *other]);
        for store in view.halted.iter().chain(&view.off).copied().chain(slow).chain(cut_off) {
            self.unfit.insert(store, now);
        }
        self.unfit.retain(|_, at| now.saturating_sub(*at) < UNFIT_MICROS);
    }
}

impl Round<'_> {
    /// Returns whether the latest nominated manager reports that it leads, and the map does not reflect that
    /// yet.
    fn reports_led(&self, shard: ShardId, row: &ShardRow) -> bool {
        let Some((epoch, manager)) = row.manager() else { return false };
        let said = self.view.led.get(&shard).and_then(|by| by.get(&manager));
        !row.is_led() && said == Some(&epoch)
    }

    /// Returns whether a majority of `members` is alive and has not left.
    fn has_majority(&self, members: &Members) -> bool {
        members.is_majority(members.as_slice().iter().copied().filter(|store| self.is_here(*store)))
    }

    /// Returns whether a node is alive and has not left.
    fn is_here(&self, store: StoreId) -> bool {
        self.view.is_alive(store) && self.map.state(store) != NodeState::Left
    }

    fn nominate(
        &mut self,
        shard: ShardId,
        row: &ShardRow,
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
