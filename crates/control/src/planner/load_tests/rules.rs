//! One test for each rule.

use super::world::World;
use crate::change::Change;
use crate::map::Map;
use crate::planner::Planner;
use crate::regroup_tests::{done, shard, sizes};
use kvorum_catalog::settings::NamespaceChange;
use kvorum_sync::StoreId;

pub(super) const NOTHING: [&str; 0] = [];

pub(super) fn loaded(nodes: u64, load: f64, crossing: f64) -> World {
    let mut world = World::new(nodes);
    world.set_load(0, load, crossing);
    world
}

/// Returns a cluster whose namespace the planner has split in two.
fn split(nodes: u64) -> World {
    let mut world = loaded(nodes, 1.2, 0.0);
    world.run(150);
    assert_eq!((sizes(&world.map), world.loads().len()), (vec![8, 8], 2));
    world
}

pub(super) fn set(world: &mut World, change: NamespaceChange) {
    done(&mut world.map, &Change::SetNamespace { id: 0, changes: vec![change] });
}

fn set_gib(world: &mut World, gib: u64) {
    world.demand.values_mut().for_each(|demand| demand.mib = gib * 64);
}

fn run_until_decided(world: &mut World) {
    assert!((0..200).any(|_| !world.decide(1).is_empty()));
}

#[test]
fn only_a_lasting_overload_with_few_crossings_causes_a_split() {
    let mut world = World::new(3);
    for (load, crossing, seconds) in
        [(0.65, 0.0, 200), (1.0, 0.0, 45), (0.0, 0.0, 10), (1.0, 0.03, 200), (1.0, 0.01, 50)]
    {
        world.set_load(0, load, crossing);
        assert_eq!(world.decide(seconds), NOTHING, "{load} with {crossing} for {seconds} s");
    }
    assert_eq!(world.decide(21), ["split load"]);
    world.run(5);
    let (decision, is_done) = &world.map.decisions.ended[0];
    let detail = "is 100 %, and 1 % of the commands cross the boundary before shard 8";
    assert!(*is_done && decision.detail.ends_with(detail), "{decision:?}");
    let stored = serde_json::to_vec(&world.map).unwrap();
    assert_eq!(serde_json::from_slice::<Map>(&stored).unwrap(), world.map);
}

#[test]
fn a_split_avoids_crossed_boundaries() {
    let mut world = loaded(3, 1.0, 0.0);
    (7..12).for_each(|index| world.demand.get_mut(&shard(index)).unwrap().crossing = 0.2);
    world.run(200);
    assert_eq!(sizes(&world.map), [6, 10]);
}

#[test]
fn a_smaller_part_is_split_off_if_no_node_has_room_for_half() {
    let mut world = loaded(3, 0.85, 0.0);
    for id in [0; 2].map(|_| world.add_namespace(1, None)) {
        world.set_load(id, 0.47, 0.0);
    }
    assert_eq!(world.decide(110), ["split load", "move_leader load"]);
    assert_ne!(sizes(&world.map)[0], 8);
}

#[test]
fn nothing_is_split_if_that_cannot_help_or_is_not_allowed() {
    let cases: [fn(&mut World); 4] = [
        |world| set(world, NamespaceChange::Groups(Some(1))),
        // All load is on one shard.
        |world| world.demand.iter_mut().for_each(|(at, demand)| demand.rate = f64::from(at.index == 5)),
        // The nodes are busy with something other than their few commands.
        |world| {
            world.set_load(0, 0.01, 0.0);
            world.slowness = (1..=3).map(|store| (StoreId(store), 100.0)).collect();
        },
        // All other nodes are overloaded too.
        |world| {
            for id in [0; 2].map(|_| world.add_namespace(1, None)) {
                world.set_load(id, 1.0, 0.0);
            }
        },
    ];
    for (number, case) in cases.into_iter().enumerate() {
        let mut world = loaded(3, 1.0, 0.0);
        case(&mut world);
        assert_eq!(world.decide(200), NOTHING, "case {number}");
    }
}

#[test]
fn a_group_whose_latch_is_overloaded_is_split_although_its_node_has_idle_threads() {
    let mut world = loaded(3, 0.2, 0.0);
    world.demand.values_mut().for_each(|demand| demand.latch = 0.9 / 16.0);
    assert_eq!(world.decide(900), ["split load"]);
}

#[test]
fn a_namespace_spreads_over_a_growing_cluster_and_returns_to_one_group() {
    for replication in [1, 3] {
        let mut world = World::new(3);
        set(&mut world, NamespaceChange::Replication(Some(replication)));
        for nodes in [3, 5, 9] {
            world.grow(nodes);
            world.set_load(0, 0.68 * nodes as f64, 0.0);
            world.run(500);
            assert_eq!(world.loads().len() as u64, nodes, "{:?}", world.loads());
        }
        world.set_load(0, 0.0, 0.0);
        assert_eq!(world.decide(590), NOTHING);
        world.run(400);
        assert_eq!(sizes(&world.map), [16]);
        assert_eq!(world.map.groups[&shard(0)].all_replicas().len(), usize::from(replication));
    }
}

#[test]
fn crossing_commands_cause_a_merge_that_a_new_planner_completes_and_does_not_undo() {
    let mut world = split(6);
    world.set_load(0, 1.2, 0.08);
    assert_eq!(world.decide(100), NOTHING);
    world.set_load(0, 1.2, 0.12);
    run_until_decided(&mut world);
    for _ in 0..12 {
        world.planner = Planner::default();
        world.run(5);
    }
    assert_eq!(sizes(&world.map), [16]);
    world.set_load(0, 1.2, 0.0);
    assert_eq!(world.decide(600), NOTHING);
    assert_eq!(world.decide(100)[0], "split load");
}

#[test]
fn a_merge_is_abandoned_if_its_reason_or_the_setting_changes() {
    let causes: [fn(&mut World); 2] =
        [|world| world.set_load(0, 1.2, 0.0), |world| set(world, NamespaceChange::Groups(Some(2)))];
    for cause in causes {
        let mut world = split(6);
        world.set_load(0, 1.2, 0.12);
        run_until_decided(&mut world);
        cause(&mut world);
        world.run(60);
        assert_eq!(sizes(&world.map), [8, 8]);
        assert!(!world.map.decisions.ended.back().unwrap().1);
    }
}

#[test]
fn a_large_group_is_split_once_there_are_more_nodes_than_replicas() {
    let mut world = loaded(3, 0.01, 0.0);
    set_gib(&mut world, 17);
    assert_eq!(world.decide(200), NOTHING);
    world.grow(6);
    assert_eq!(world.decide(200), ["split size"]);
    assert!(world.map.kept().values().all(|groups| *groups == 1));
    set_gib(&mut world, 9);
    assert_eq!(world.decide(700), NOTHING);
    set_gib(&mut world, 7);
    assert_eq!(world.decide(700), ["merge idle"]);
}

#[test]
fn a_full_disk_causes_a_split_whatever_crosses_and_prevents_the_merge() {
    let mut world = loaded(6, 0.1, 0.5);
    set_gib(&mut world, 40);
    assert_eq!(world.decide(200), NOTHING);
    world.free_gib.insert(world.map.groups[&shard(0)].manager().unwrap().1, 19);
    assert_eq!(world.decide(300), ["split disk"]);
    world.free_gib.clear();
    assert_eq!(world.decide(100), ["merge crossing"]);
}

#[test]
fn groups_that_an_operator_made_are_merged_at_once_unless_they_are_needed() {
    for (load, gib, groups) in [(0.6, 16, 1), (0.6, 17, 2), (0.8, 1, 2)] {
        let mut world = loaded(3, load, 0.0);
        set_gib(&mut world, gib);
        set(&mut world, NamespaceChange::Groups(Some(2)));
        world.run(60);
        set(&mut world, NamespaceChange::Groups(None));
        world.run(10);
        world.set_load(0, 0.0, 0.0);
        world.run(60);
        assert_eq!(world.map.groups.len(), groups, "load {load}, {gib} GiB");
    }
}

#[test]
fn leaders_are_balanced_by_load_although_their_numbers_are_even() {
    let mut world = loaded(3, 0.0, 0.0);
    set(&mut world, NamespaceChange::Groups(Some(6)));
    world.run(30);
    for (first, _) in world.map.groups.iter().filter(|(_, row)| row.manager().unwrap().1 == StoreId(1)) {
        world.demand.get_mut(first).unwrap().rate = 0.45;
    }
    assert_eq!(world.decide(900), ["move_leader load"]);
    assert!(world.peak() < 0.5);
}

#[test]
fn clients_attract_the_leader_of_one_of_several_groups_but_do_not_undo_the_split() {
    let mut world = split(3);
    let unused = (1..=3).map(StoreId).find(|store| !world.loads().contains_key(store));
    world.demand.values_mut().for_each(|demand| demand.gateway = unused);
    assert_eq!(world.decide(900), ["move_leader clients"]);
}
