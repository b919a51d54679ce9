//! Splits must pay, and the planner says why it leaves an overloaded group together.

use super::rules::{NOTHING, loaded, set};
use super::world::World;
use crate::obstacle::Obstacle;
use crate::planner::Planner;
use crate::regroup_tests::{shard, sizes};
use kvorum_catalog::settings::NamespaceChange;

#[test]
fn a_split_that_slows_the_clients_is_undone_within_five_minutes_even_by_a_new_planner() {
    for nodes in [3, 6] {
        let mut world = loaded(nodes, 1.2, 0.0);
        world.shares_a_core = true;
        assert_eq!(world.decide(100)[0], "split load");
        world.planner = Planner::default();
        assert_eq!(world.decide(200), ["merge ineffective"]);
        assert_eq!((sizes(&world.map), world.map.decisions.trials.len()), (vec![16], 0));
        assert_eq!(world.decide(400), NOTHING);
        assert_eq!(world.map.decisions.obstacles, [(shard(0), Obstacle::Held)]);
    }
}

#[test]
fn a_split_is_kept_if_it_raises_the_rate_or_lowers_the_load() {
    for load in [0.9, 4.0] {
        let mut world = loaded(2, load, 0.0);
        assert_eq!(world.decide(500), ["split load", "move_leader load"]);
        assert_eq!(world.map.decisions.trials, []);
    }
}

fn cause(world: &mut World, obstacle: Obstacle) {
    let leader = world.map.groups[&shard(0)].manager().unwrap().1;
    match obstacle {
        Obstacle::Setting => set(world, NamespaceChange::Groups(Some(1))),
        Obstacle::HotShard => {
            world.demand.iter_mut().for_each(|(at, demand)| demand.rate = f64::from(at.index == 5));
        }
        Obstacle::Pipelines | Obstacle::Crossing => {
            world.set_load(0, 1.0, 0.9);
            world
                .demand
                .values_mut()
                .for_each(|demand| demand.is_pipelined = obstacle == Obstacle::Pipelines);
        }
        Obstacle::NoRoom => {
            world.distant = world.map.nodes.keys().copied().filter(|store| *store != leader).collect();
        }
        Obstacle::Forwarding => world.demand.values_mut().for_each(|demand| demand.gateway = Some(leader)),
        Obstacle::Held | Obstacle::FewShards => unreachable!(),
    }
}

#[test]
fn the_obstacle_to_a_split_is_listed_while_the_overload_lasts() {
    use Obstacle::*;
    for obstacle in [Setting, HotShard, Pipelines, Crossing, NoRoom, Forwarding] {
        let mut world = loaded(3, 1.0, 0.0);
        world.run(5);
        cause(&mut world, obstacle);
        assert_eq!(world.decide(200), NOTHING, "{obstacle:?}");
        assert_eq!(world.map.decisions.obstacles, [(shard(0), obstacle)]);
        world.set_load(0, 0.1, 0.0);
        world.run(15);
        assert_eq!(world.map.decisions.obstacles, []);
    }
}

#[test]
fn an_even_load_on_single_shards_needs_more_shards_and_an_uneven_one_does_not() {
    for (other_rate, expected) in [(0.9, Obstacle::FewShards), (0.1, Obstacle::HotShard)] {
        let mut world = World::new(6);
        let namespace = world.add_namespace(3, Some(3));
        world.run(60);

        world.set_load(namespace, 3.0 * other_rate, 0.0);
        world.demand.values_mut().next().unwrap().rate = 0.9;
        world.run(200);
        assert_eq!(world.map.decisions.obstacles[0].1, expected);
    }
}
