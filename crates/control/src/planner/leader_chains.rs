//! Evens out the leaders of a namespace where no single move can.
//!
//! A leader can only move to a member of its group. In a large cluster, a node with two leaders often shares no group with
//! one that has none, and then limits the rate of the whole namespace. A *chain* passes one leadership on through nodes in
//! between, each of which gains one and loses one.

use super::super::map::{GroupRow, LeaderChange, ShardId};
use super::policy::Policy;
use super::{Change, Round};
use kvorum_sync::{Epoch, StoreId};
use std::collections::{BTreeMap, VecDeque};

/// A possible move of a group's leader.
#[derive(Clone, Copy)]
struct Move {
    group: ShardId,
    from: StoreId,
    to: StoreId,
}

impl Round<'_> {
    /// Returns the nominations for one chain of leader moves, in the first namespace that needs one. A chain takes
    /// a leadership from the node with the most to one with at least two fewer, through nodes that each gain one
    /// and lose one.
    pub(super) fn move_leader_chain(
        &mut self,
        settled: &[(&ShardId, &GroupRow)],
        policy: &Policy,
    ) -> Vec<Change> {
        let map = self.map;
        let mut changes = Vec::new();
        for Move { group, to, .. } in self.find_chain(settled, policy).unwrap_or_default() {
            let row = &map.groups[&group];
            let members = row.members().clone();
            changes.push(self.nominate(group, row, Epoch::ZERO, to, members, LeaderChange::Transfer));
        }
        changes
    }

    /// Returns the shortest chain of leader moves among the `settled` groups that makes a namespace's leaders more
    /// evenly spread over the nodes, for the first namespace that has such a chain.
    fn find_chain(&self, settled: &[(&ShardId, &GroupRow)], policy: &Policy) -> Option<Vec<Move>> {
        let headroom = std::cell::LazyCell::new(|| policy.headroom(self.map));
        let namespaces = settled.chunk_by(|(one, _), (other, _)| one.namespace == other.namespace);

        // A chain needs at least two groups. `settled` is sorted by shard, so each chunk is one namespace.
        namespaces.filter(|groups| groups.len() > 1).find_map(|groups| {
            let mut moves: BTreeMap<StoreId, Vec<Move>> = BTreeMap::new();
            for &(&group, row) in groups {
                let Some((_, from)) = row.manager() else { continue };
                for to in self.other_leaders(group, row, policy, &headroom) {
                    moves.entry(from).or_default().push(Move { group, from, to });
                }
            }

            // Count the leaders of all groups of the namespace, including those that may not move.
            let mut counts = BTreeMap::new();
            let (first_group, _) = groups[0];
            for (_, row) in self.map.groups_of(first_group.namespace) {
                let (_, leader) = row.manager()?;
                *counts.entry(leader).or_default() += 1;
            }
            shortest_chain(&counts, &moves)
        })
    }
}

/// Returns the fewest moves that take a leader from a node with the highest count to one that has at least two fewer.
///
/// `counts` has the number of groups that each node leads, and `moves` the possible moves away from each
/// node. The search is breadth-first, and the chain is returned with its last move first.
fn shortest_chain(
    counts: &BTreeMap<StoreId, usize>,
    moves: &BTreeMap<StoreId, Vec<Move>>,
) -> Option<Vec<Move>> {
    let count_of = |store: StoreId| counts.get(&store).copied().unwrap_or(0);
    let highest = counts.values().copied().max()?;

    let mut queue: VecDeque<_> = counts.keys().copied().filter(|store| count_of(*store) == highest).collect();
    let mut reached_by = BTreeMap::new();
    while let Some(store) = queue.pop_front() {
        for &step in moves.get(&store).into_iter().flatten() {
            if count_of(step.to) + 2 <= highest {
                let chain = std::iter::successors(Some(step), |step| reached_by.get(&step.from).copied());
                return Some(chain.collect());
            }
            if count_of(step.to) < highest && !reached_by.contains_key(&step.to) {
                reached_by.insert(step.to, step);
                queue.push_back(step.to);
            }
        }
    }
    None
}
