//! Balances leaders, and then replicas, when no other change is pending.

use super::super::map::{LeaderChange, NodeState, ShardId, ShardRow};
use super::{Change, Round, SETTLED_MICROS, Watched};
use kvorum_sync::{Epoch, Members, StoreId};
use std::collections::BTreeMap;

/// The minimum time between two balancing steps.
pub(super) const EVERY_MICROS: u64 = 1_000_000;
/// The most leaders that one step moves. The next step waits until all of them lead.
const LEADERS_MOVED_MAX: usize = 256;

impl Round<'_> {
    /// Returns the changes of the next balancing step.
    pub(super) fn next_balance(&mut self, shards: &BTreeMap<ShardId, Watched>) -> Vec<Change> {
        let (map, now) = (self.map, self.view.now);
        let long = |since: u64| now.saturating_sub(since) >= SETTLED_MICROS;
        let all_here = map.nodes.iter().all(|(store, row)| {
            row.state == NodeState::Left || self.view.alive.get(store).is_some_and(|since| long(*since))
        });
        if !all_here {
            return Vec::new();
        }
        // A shard that is getting a replica is left alone: a new epoch would restart the transfer.
        let is_settled = |(shard, row): &(&ShardId, &ShardRow)| {
            shards.get(shard).is_some_and(|watched| watched.led.is_some_and(long))
                && row.learners.as_slice().is_empty()
                && self.has_majority(row.members())
        };
        let settled: Vec<_> = map.shards.iter().filter(is_settled).collect();
        // The totals come second: while they are far apart, one node would take the odd shard of every namespace.
        for evens_totals in [false, true] {
            let leaders = self.move_leaders(&settled, evens_totals);
            if !leaders.is_empty() {
                return leaders;
            }
        }
        settled.into_iter().filter_map(|(shard, row)| self.move_member(*shard, row)).collect()
    }

    fn is_up(&self, store: StoreId) -> bool {
        self.map.state(store) == NodeState::Up && !self.unfit.contains_key(&store)
    }

    /// Moves leaders to nodes that lead fewer shards of their namespace. With `evens_totals`, a tie is
    /// decided by the total number of shards led.
    fn move_leaders(&mut self, settled: &[(&ShardId, &ShardRow)], evens_totals: bool) -> Vec<Change> {
        let mut of_namespace: BTreeMap<(u16, StoreId), usize> = BTreeMap::new();
        for (shard, row) in &self.map.shards {
            row.manager()
                .into_iter()
                .for_each(|(_, store)| *of_namespace.entry((shard.namespace, store)).or_default() += 1);
        }
        let mut changes = Vec::new();
        for &(&shard, row) in settled {
            let Some((_, manager)) = row.manager() else { continue };
            let load = |store: StoreId| {
                let here = of_namespace.get(&(shard.namespace, store)).copied().unwrap_or_default();
                (here, self.managed.get(&store).copied().unwrap_or_default())
            };
            // A node that is still receiving data would lead only when it has it, and the shard
            // would be unavailable until then.
            let is_ready = |store: &StoreId| {
                self.is_up(*store) && !self.view.behind.contains(store) && self.view.is_sound(shard, *store)
            };
            let members = row.members().as_slice().iter().copied();
            let Some(least) = members.filter(is_ready).min_by_key(|store| load(*store)) else { continue };
            let (here, in_all) = load(least);
            if (here + 1, if evens_totals { in_all + 1 } else { usize::MAX }) >= load(manager) {
                continue;
            }
            of_namespace.entry((shard.namespace, manager)).and_modify(|count| *count -= 1);
            *of_namespace.entry((shard.namespace, least)).or_default() += 1;
            changes.push(self.nominate(
                shard,
                row,
                Epoch::ZERO,
                least,
                row.members().clone(),
                LeaderChange::Transfer,
            ));
            if changes.len() == LEADERS_MOVED_MAX {
                break;
            }
        }
        changes
    }

    /// Adds a learner where a replica would cost less than one of the present ones. Once the learner
    /// is a member, the most costly member is removed.
    fn move_member(&mut self, shard: ShardId, row: &ShardRow) -> Option<Change> {
        let (epoch, manager) = row.manager()?;
        let members = row.members().as_slice();
        let candidates: Vec<StoreId> =
            self.free_nodes(shard, row).filter(|store| self.is_up(*store)).collect();
        let improvement = |from: StoreId| {
            let others: Vec<StoreId> = members.iter().copied().filter(|store| *store != from).collect();
            let (cost, to) = self.spread.cheapest(shard, candidates.iter().copied(), &others)?;
            let present = self.spread.cost(shard, from, &others);
            (cost < present).then_some((present, from, to))
        };
        let (_, from, to) =
            members.iter().copied().filter(|store| *store != manager).filter_map(improvement).max()?;
        self.add_learner(shard, to);
        self.spread.remove(shard, from);
        Some(Change::Learners { shard, last: epoch, learners: Members::of(&[to]) })
    }
}
