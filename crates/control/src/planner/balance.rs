//! Balances the numbers of leaders, and then of replicas, when no other change is pending.

use super::super::map::{GroupRow, LeaderChange, NodeState, ShardId};
use super::policy::{Headroom, Policy};
use super::{Change, Round, SETTLED_MICROS, ShardProgress};
use kvorum_sync::{Epoch, Members, StoreId};
use std::collections::BTreeMap;

/// The minimum time between two balancing steps.
pub(super) const EVERY_MICROS: u64 = 1_000_000;

/// The maximum number of leaders that one balancing step moves. The next step waits until all the new leaders
/// have taken over.
const LEADERS_MOVED_MAX: usize = 256;

impl Round<'_> {
    /// Returns the changes of the next balancing step: moves of leaders, or else of replicas, or else a chain of
    /// leader moves. There are none unless all nodes have been alive for a while, and only groups that have kept
    /// their leader for as long are moved.
    pub(super) fn next_balance(
        &mut self,
        shards: &BTreeMap<ShardId, ShardProgress>,
        policy: &Policy,
    ) -> Vec<Change> {
        let map = self.map;
        let now = self.view.now;
        let is_long_ago = |since: u64| now.saturating_sub(since) >= SETTLED_MICROS;
        let are_nodes_settled = map.nodes.iter().all(|(store, row)| {
            row.state == NodeState::Left
                || self.view.alive.get(store).is_some_and(|since| is_long_ago(*since))
        });
        if !are_nodes_settled {
            return Vec::new();
        }

        // Skip a group that is gaining a replica: a change of leader would restart the data transfer to that
        // replica.
        let is_settled = |(shard, row): &(&ShardId, &GroupRow)| {
            shards.get(shard).is_some_and(|progress| progress.led.is_some_and(is_long_ago))
                && row.learners.as_slice().is_empty()
                && !self.wanted_members.contains_key(shard)
                && self.has_majority(row.members())
        };
        let settled: Vec<_> = map.groups.iter().filter(is_settled).collect();

        // Balance each namespace first, and the nodes' total leader counts second. While the totals are far
        // apart, one node would otherwise get the leftover group of every namespace.
        for evens_totals in [false, true] {
            let leaders = self.move_leaders(&settled, evens_totals, policy);
            if !leaders.is_empty() {
                return leaders;
            }
        }

        let members = self.move_members(&settled);
        if members.is_empty() { self.move_leader_chain(&settled, policy) } else { members }
    }

    /// Returns whether a node is in the state `Up`, and has not lately been unfit to lead.
    pub(super) fn is_up_and_fit(&self, store: StoreId) -> bool {
        self.map.state(store) == NodeState::Up && !self.unfit.contains_key(&store)
    }

    /// Returns whether `store` can become the group's leader at once. A node that is still receiving data could
    /// lead only once it has all of it, and the group would be unavailable until then.
    pub(super) fn can_take_over(&self, shard: ShardId, store: StoreId) -> bool {
        self.is_up_and_fit(store) && !self.view.behind.contains(&store) && self.view.is_sound(shard, store)
    }

    /// Returns the members to which balancing may move the leader of a group: those that can take over at once, can
    /// bear its load, and are placed no worse than the leader.
    ///
    /// A group's manager is the member that was last nominated to lead. The list is empty if the leader should stay:
    /// in the first of several groups of a namespace, or on the node that receives most of the group's
    /// commands.
    pub(super) fn other_leaders(
        &self,
        shard: ShardId,
        row: &GroupRow,
        policy: &Policy,
        headroom: &Headroom,
    ) -> Vec<StoreId> {
        let Some((_, manager)) = row.manager() else { return Vec::new() };
        // Sentinel clients reconnect, and repeat commands, when the leader of a namespace's first group
        // changes. The namespace's other groups are enough to balance it.
        let is_first_of_several =
            shard.index == 0 && self.map.groups.contains_key(&ShardId { index: row.shards, ..shard });
        if is_first_of_several || policy.is_gateway(shard, manager) {
            return Vec::new();
        }

        let is_ready = |store: &StoreId| {
            *store != manager
                && self.can_take_over(shard, *store)
                && headroom.accepts(shard, *store)
                && self.places.allows(shard.namespace, manager, *store)
        };
        row.members().as_slice().iter().copied().filter(is_ready).collect()
    }

    /// Moves leaders to nodes that lead fewer groups of their namespace. With `evens_totals`, a tie is
    /// decided by the total number of groups led.
    fn move_leaders(
        &mut self,
        settled: &[(&ShardId, &GroupRow)],
        evens_totals: bool,
        policy: &Policy,
    ) -> Vec<Change> {
        let mut led_per_namespace: BTreeMap<(u16, StoreId), usize> = BTreeMap::new();
        for (shard, row) in &self.map.groups {
            if let Some((_, store)) = row.manager() {
                *led_per_namespace.entry((shard.namespace, store)).or_default() += 1;
            }
        }

        let mut changes = Vec::new();
        let mut headroom = policy.headroom(self.map);

        // Later namespaces move first, because most Sentinel clients use the first one.
        let mut settled = settled.to_vec();
        settled.sort_by_key(|(shard, _)| std::cmp::Reverse(shard.namespace));
        for (&shard, row) in settled {
            let Some((_, manager)) = row.manager() else { continue };

            // The number of groups that a node leads: first in this namespace, then in total.
            let load = |store: StoreId| {
                let in_namespace =
                    led_per_namespace.get(&(shard.namespace, store)).copied().unwrap_or_default();
                (in_namespace, self.managed.get(&store).copied().unwrap_or_default())
            };
            let others = self.other_leaders(shard, row, policy, &headroom);
            let Some(least_loaded) = others.into_iter().min_by_key(|store| load(*store)) else { continue };
            let (in_namespace, in_total) = load(least_loaded);
            // `usize::MAX` makes a tie within the namespace count as no improvement.
            let total_after_move = if evens_totals { in_total + 1 } else { usize::MAX };
            if (in_namespace + 1, total_after_move) >= load(manager) {
                continue;
            }

            headroom.assign(shard, least_loaded);
            led_per_namespace.entry((shard.namespace, manager)).and_modify(|count| *count -= 1);
            *led_per_namespace.entry((shard.namespace, least_loaded)).or_default() += 1;
            changes.push(self.nominate(
                shard,
                row,
                Epoch::ZERO,
                least_loaded,
                row.members().clone(),
                LeaderChange::Transfer,
            ));

            if changes.len() == LEADERS_MOVED_MAX {
                break;
            }
        }
        changes
    }

    /// Adds learners to those `settled` groups in which a follower's replica would be better placed on another
    /// node. Comparing every group with every node would take too long in a large cluster, so a group is skipped
    /// unless the emptiest node would be an improvement.
    fn move_members(&mut self, settled: &[(&ShardId, &GroupRow)]) -> Vec<Change> {
        let up: Vec<StoreId> =
            self.map.nodes.keys().copied().filter(|store| self.is_up_and_fit(*store)).collect();
        let mut changes = Vec::new();
        // Caches the emptiest node for each namespace, until a move changes the counts.
        let mut lowest = BTreeMap::new();

        for &(&shard, row) in settled {
            let free = || up.iter().copied().filter(|store| self.can_learn(shard, *store));
            let Some(emptiest_cost) =
                *lowest.entry(shard.namespace).or_insert_with(|| self.spread.lowest(shard, free()))
            else {
                continue;
            };

            let best_cost = self.spread.with_replica(shard, emptiest_cost);
            let members = row.members().as_slice();
            let mut followers =
                members.iter().filter(|store| row.manager().is_some_and(|(_, leader)| leader != **store));
            if followers.any(|store| best_cost < self.spread.cost(shard, *store, members))
                && let Some(change) = self.move_member(shard, row)
            {
                changes.push(change);
                lowest.clear();
            }
        }
        changes
    }

    /// Adds a learner on a node where a replica would have a lower placement cost than one of the current
    /// replicas. Once the learner is a member, the most costly member is removed.
    fn move_member(&mut self, shard: ShardId, row: &GroupRow) -> Option<Change> {
        let (epoch, manager) = row.manager()?;
        let members = row.members().as_slice();
        let candidates: Vec<StoreId> = self
            .free_nodes(shard, row)
            .filter(|store| self.is_up_and_fit(*store) && self.has_space(shard, *store))
            .collect();

        let improvement = |from: StoreId| {
            let others: Vec<StoreId> = members.iter().copied().filter(|store| *store != from).collect();
            let (cost, to) = self.spread.cheapest(shard, candidates.iter().copied(), &others)?;
            let current_cost = self.spread.cost(shard, from, &others);
            (cost < current_cost).then_some((current_cost, from, to))
        };
        // Replace the most costly of the followers for which there is a cheaper node.
        let (_, from, to) =
            members.iter().copied().filter(|store| *store != manager).filter_map(improvement).max()?;

        // Plan the rest of this round as if the move were complete.
        self.count_learner(shard, to);
        self.spread.remove(shard, from);
        Some(Change::Learners { shard, last: epoch, learners: Members::of(&[to]) })
    }
}
