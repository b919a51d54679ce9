//! Chooses the voters of the control plane: an odd number of up to five nodes. Live nodes are preferred to
//! dead ones, and draining nodes vote only if there are not enough others.

use crate::decommission::{name_of, names};
use crate::detector::View;
use crate::discovery::VOTERS_MAX;
use crate::map::{Map, NodeState};
use kvorum_sync::StoreId;
use std::collections::{BTreeMap, BTreeSet};

/// A voter that has been silent for this long is replaced by a live node, if there is one.
const REPLACE_AFTER_MICROS: u64 = 10_000_000;

/// A removed node keeps receiving the log for this long, so that it learns of its removal and its in-flight
/// requests finish.
const DEPARTURE_GRACE_MICROS: u64 = 3_000_000;

/// The nodes that have left, and when this Raft leader first saw that.
#[derive(Debug, Default)]
pub(crate) struct DepartedNodes(BTreeMap<StoreId, u64>);

impl DepartedNodes {
    /// Starts the grace period of each node that has newly left at `now` (microseconds). Returns the removed nodes
    /// whose grace period has ended.
    pub(crate) fn update(&mut self, map: &Map, now: u64) -> BTreeSet<StoreId> {
        let left = map.nodes.iter().filter(|(_, row)| row.state == NodeState::Left);
        self.0 = left.map(|(store, _)| (*store, self.0.get(store).copied().unwrap_or(now))).collect();

        let is_over = |(_, since): &(&StoreId, &u64)| now.saturating_sub(**since) >= DEPARTURE_GRACE_MICROS;
        self.0.iter().filter(is_over).map(|(store, _)| *store).collect()
    }
}

/// One change to openraft's membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum VoterStep {
    /// Add the node as a learner, which receives the log.
    Learn(StoreId),
    /// Make exactly these nodes the voters.
    Vote(BTreeSet<StoreId>),
    /// Hand the Raft leadership to this voter before the leader loses its vote. openraft's leader would stay in
    /// office without a vote.
    Yield(StoreId),
    /// Remove the node, which stops receiving the log.
    Forget(StoreId),
}

impl VoterStep {
    /// Describes the step for the log.
    pub(crate) fn describe(&self, map: &Map) -> String {
        match self {
            VoterStep::Learn(store) => format!("{} is added as a learner", name_of(map, *store)),
            VoterStep::Vote(stores) => format!("its voters are {}", names(map, stores.iter().copied())),
            VoterStep::Yield(store) => format!("leadership moves to {}", name_of(map, *store)),
            VoterStep::Forget(store) => format!("{} is removed", name_of(map, *store)),
        }
    }
}

/// Returns the next membership change for the Raft leader `me`. `nodes` receive the log, `voters` are those of them
/// that vote, and `parted` are the removed nodes whose grace period has ended. New nodes become learners first. The
/// voters change only if both the old and the new set have a live majority. Removed nodes are forgotten last.
pub(crate) fn next_step(
    map: &Map,
    view: &View,
    me: StoreId,
    nodes: &BTreeSet<StoreId>,
    voters: &BTreeSet<StoreId>,
    parted: &BTreeSet<StoreId>,
) -> Option<VoterStep> {
    let belongs = |store: &StoreId| map.state(*store) != NodeState::Left;
    if let Some(new) = map.nodes.keys().find(|store| belongs(store) && !nodes.contains(store)) {
        return Some(VoterStep::Learn(*new));
    }

    let chosen = choose(map, view, me, nodes, voters);
    let is_alive = |store: &&StoreId| view.is_alive(**store);
    // A successor that is to lose its vote too could hand the leadership straight back.
    let successor = voters.intersection(&chosen).find(is_alive).copied();

    // A node that has lost its vote can be elected for as long as it does not know that this change is committed.
    if !voters.contains(&me)
        && let Some(successor) = successor
    {
        return Some(VoterStep::Yield(successor));
    }

    let has_live_majority = |list: &BTreeSet<StoreId>| list.iter().filter(is_alive).count() > list.len() / 2;
    if chosen != *voters && has_live_majority(&chosen) && has_live_majority(voters) {
        let loses_vote = voters.contains(&me) && !chosen.contains(&me);
        return Some(match (loses_vote, successor) {
            (false, _) => VoterStep::Vote(chosen),
            (true, Some(successor)) => VoterStep::Yield(successor),
            // No other voter could take over yet, so this leader keeps its vote for one more step.
            (true, None) => VoterStep::Vote(chosen.into_iter().chain([me]).collect()),
        });
    }

    let gone =
        nodes.iter().find(|store| !belongs(store) && !voters.contains(store) && parted.contains(store));
    gone.copied().map(VoterStep::Forget)
}

/// Returns the nodes that should be the control plane's voters: an odd number of at most `VOTERS_MAX`, spread over
/// the zones. The order of preference is the Raft leader `me`, present voters, other live nodes, draining nodes
/// that lead no group, and last voters that have long been silent.
fn choose(
    map: &Map,
    view: &View,
    me: StoreId,
    nodes: &BTreeSet<StoreId>,
    voters: &BTreeSet<StoreId>,
) -> BTreeSet<StoreId> {
    let managed = map.managed();
    // Writes wait during a group's leadership transfer, so avoid a control plane election until the node
    // leads nothing.
    let leads = |store: &StoreId| managed.get(store).is_some_and(|count| *count > 0);
    let stays = |store: &StoreId| match map.state(*store) {
        NodeState::Left => false,
        NodeState::Leaving => voters.contains(store) && leads(store),
        _ => true,
    };

    let rank = |store: &StoreId| {
        let votes = voters.contains(store);
        let lost = view.silent_micros(*store) >= REPLACE_AFTER_MICROS;
        let drains = map.state(*store) == NodeState::Draining && !leads(store);
        // Only reachable nodes become voters; those that vote already may stay.
        // A lower rank is preferred.
        let rank = match (votes, lost, view.is_alive(*store)) {
            (true, false, _) if drains => 3,
            (false, _, true) if drains => 4,
            _ if *store == me && votes => 0,
            (true, false, _) => 1,
            (false, _, true) => 2,
            (true, true, _) => 5,
            (false, _, false) => return None,
        };
        Some((rank, *store))
    };

    let ranked: Vec<_> = nodes.iter().filter(|store| stays(store)).filter_map(rank).collect();
    let count_max = ranked.len().min(VOTERS_MAX);
    let count = if count_max.is_multiple_of(2) { count_max.saturating_sub(1) } else { count_max };
    let order = spread_over_zones(view, ranked, count);

    let survives_zone_loss =
        |voters: &[StoreId]| voters.iter().all(|voter| view.in_same_zone(*voter, voters) < voters.len() / 2);
    // Three voters in three zones are safer than five of which three share a zone.
    match order.get(..3) {
        Some(three) if !survives_zone_loss(&order) && survives_zone_loss(three) => {
            three.iter().copied().collect()
        }
        _ => order.iter().copied().collect(),
    }
}

/// Chooses `count` voters from the ranked nodes, lowest rank first. Among healthy nodes, one in a zone with
/// fewer voters is preferred to one with a better rank.
fn spread_over_zones(view: &View, mut ranked: Vec<(u8, StoreId)>, count: usize) -> Vec<StoreId> {
    const HEALTHY_RANK_MAX: u8 = 2;
    let mut chosen = Vec::new();
    while chosen.len() < count {
        // `max` makes all healthy ranks equal, so that the zone decides among them.
        ranked.sort_by_key(|&(rank, store)| {
            (rank.max(HEALTHY_RANK_MAX), view.in_same_zone(store, &chosen), rank, store)
        });
        let (_, best) = ranked.remove(0);
        chosen.push(best);
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::{NodeInfo, NodeRow};

    fn set(stores: &[u64]) -> BTreeSet<StoreId> {
        stores.iter().copied().map(StoreId).collect()
    }

    fn map(nodes: u64) -> Map {
        let row = || NodeRow { info: NodeInfo::default(), slot: 0, state: NodeState::Up };
        Map { version: 1, nodes: (1..=nodes).map(|n| (StoreId(n), row())).collect(), ..Map::default() }
    }

    fn view(alive: &[u64], dead: &[u64]) -> View {
        View {
            now: 100_000_000,
            alive: alive.iter().map(|n| (StoreId(*n), 0)).collect(),
            dead: dead.iter().map(|n| (StoreId(*n), 0)).collect(),
            ..View::default()
        }
    }

    fn step(map: &Map, view: &View, nodes: &[u64], voters: &[u64]) -> Option<VoterStep> {
        let mut parting = DepartedNodes::default();
        assert!(parting.update(map, 0).is_empty(), "not at once");
        next_step(
            map,
            view,
            StoreId(1),
            &set(nodes),
            &set(voters),
            &parting.update(map, DEPARTURE_GRACE_MICROS),
        )
    }

    #[test]
    fn a_new_node_starts_as_a_learner_and_the_voter_count_is_odd() {
        let alive = view(&[1, 2, 3, 4, 5, 6], &[]);
        assert_eq!(step(&map(2), &alive, &[1], &[1]), Some(VoterStep::Learn(StoreId(2))));
        assert_eq!(step(&map(2), &alive, &[1, 2], &[1]), None, "two voters are worse than one");
        assert_eq!(step(&map(3), &alive, &[1, 2, 3], &[1]), Some(VoterStep::Vote(set(&[1, 2, 3]))));
        assert_eq!(step(&map(4), &alive, &[1, 2, 3, 4], &[1, 2, 3]), None);
        let five = Some(VoterStep::Vote(set(&[1, 2, 3, 4, 5])));
        assert_eq!(step(&map(6), &alive, &[1, 2, 3, 4, 5, 6], &[1, 2, 3]), five);
        assert_eq!(step(&map(6), &alive, &[1, 2, 3, 4, 5, 6], &[1, 2, 3, 4, 5]), None);
    }

    #[test]
    fn a_dead_voter_is_replaced_and_never_just_dropped() {
        let nodes = [1, 2, 3, 4];
        let spare = view(&[1, 2, 4], &[3]);
        assert_eq!(step(&map(4), &spare, &nodes, &[1, 2, 3]), Some(VoterStep::Vote(set(&[1, 2, 4]))));
        assert_eq!(step(&map(3), &view(&[1, 2], &[3]), &[1, 2, 3], &[1, 2, 3]), None);
        let mut young = spare;
        young.dead.insert(StoreId(3), young.now - REPLACE_AFTER_MICROS + 1);
        assert_eq!(step(&map(4), &young, &nodes, &[1, 2, 3]), None, "it may come back");
    }

    #[test]
    fn a_draining_node_votes_only_if_there_are_not_enough_others() {
        let drained = |count: u64| {
            let mut map = map(count);
            map.nodes.get_mut(&StoreId(1)).unwrap().state = NodeState::Draining;
            map
        };
        let alive = view(&[1, 2, 3, 4], &[]);
        assert_eq!(step(&drained(3), &alive, &[1, 2, 3], &[1, 2, 3]), None, "three are better than one");
        let others = Some(VoterStep::Vote(set(&[2, 3, 4])));
        assert_eq!(
            step(&drained(4), &alive, &[1, 2, 3, 4], &[1, 2, 3]),
            Some(VoterStep::Yield(StoreId(2))),
            "it leads the log"
        );
        let (nodes, voters) = (set(&[1, 2, 3, 4]), set(&[1, 2, 3]));
        let none = BTreeSet::new();
        assert_eq!(next_step(&drained(4), &alive, StoreId(2), &nodes, &voters, &none), others);
    }

    #[test]
    fn the_leadership_moves_only_to_a_voter_that_stays() {
        let leaving = |stores: &[u64]| {
            let mut map = map(6);
            for store in set(stores) {
                map.nodes.get_mut(&store).unwrap().state = NodeState::Leaving;
            }
            map
        };
        let nodes = [1, 2, 3, 4, 5, 6];
        let alive = view(&nodes, &[]);
        assert_eq!(step(&leaving(&[1, 2]), &alive, &nodes, &[1, 2, 3]), Some(VoterStep::Yield(StoreId(3))));
        let with_leader = Some(VoterStep::Vote(set(&[1, 4, 5, 6])));
        assert_eq!(step(&leaving(&[1, 2, 3]), &alive, &nodes, &[1, 2, 3]), with_leader);
    }

    #[test]
    fn a_leader_that_was_elected_without_a_vote_transfers_leadership() {
        let nodes = [1, 2, 3, 4];
        let next = step(&map(4), &view(&nodes, &[]), &nodes, &[2, 3, 4]);
        assert_eq!(next, Some(VoterStep::Yield(StoreId(2))));
    }

    #[test]
    fn without_a_majority_nothing_changes() {
        let view = view(&[1, 4], &[2, 3]);
        assert_eq!(step(&map(4), &view, &[1, 2, 3, 4], &[1, 2, 3]), None);
    }

    #[test]
    fn a_removed_node_loses_its_vote_and_is_then_dropped() {
        let mut map = map(4);
        map.nodes.get_mut(&StoreId(3)).unwrap().state = NodeState::Left;
        let view = view(&[1, 2, 4], &[]);
        assert_eq!(step(&map, &view, &[1, 2, 3, 4], &[1, 2, 3]), Some(VoterStep::Vote(set(&[1, 2, 4]))));
        assert_eq!(step(&map, &view, &[1, 2, 3, 4], &[1, 2, 4]), Some(VoterStep::Forget(StoreId(3))));
        assert_eq!(step(&map, &view, &[1, 2, 4], &[1, 2, 4]), None);
        let mut draining = map;
        draining.nodes.get_mut(&StoreId(1)).unwrap().state = NodeState::Leaving;
        assert_eq!(step(&draining, &view, &[1, 2, 4], &[1, 2, 4]), Some(VoterStep::Yield(StoreId(2))));
        let (nodes, none) = (set(&[1, 2, 4]), BTreeSet::new());
        let next = next_step(&draining, &view, StoreId(2), &nodes, &nodes, &none);
        assert_eq!(next, Some(VoterStep::Vote(set(&[2]))), "by the next leader");
        assert_eq!(
            step(&draining, &view, &[1, 2, 4], &[1]),
            Some(VoterStep::Vote(set(&[1, 2]))),
            "it needs a transfer target"
        );
    }
}
