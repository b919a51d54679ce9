//! The planner does not oscillate. `PLANNER_SEEDS` sets the number of random clusters.

use super::world::World;
use crate::planner::Planner;
use kvorum_sync::StoreId;

/// A cluster counts as settled after this long without a change. It exceeds every window of the planner.
const QUIET_SECONDS: u64 = 1500;

fn random_world(seed: u64) -> World {
    let mut random = fastrand::Rng::with_seed(seed);
    let nodes = random.u64(3..=7);
    let mut world = World::new(nodes);
    (world.noise, world.is_batching) = (0.2 * random.f64(), random.bool());
    world.slowness = (1..=nodes).map(|store| (StoreId(store), 0.6 + random.f64())).collect();
    for _ in 0..random.u8(0..3) {
        world.add_namespace(random.u16(3..8), random.bool().then_some(3));
    }
    world.random = random;
    world
}

fn change_demand(world: &mut World) {
    let (mut random, nodes) = (world.random.fork(), world.map.nodes.len() as u64);
    for id in 0..world.map.namespaces.len() as u16 {
        let load = random.f64().powi(2) * 0.5 * nodes as f64;
        world.set_load(id, load, random.choice([0.0, 0.0, 0.005, 0.02, 0.1]).unwrap());
        let gateway = (random.u8(0..3) == 0).then(|| StoreId(random.u64(1..=nodes)));
        let mib_max = random.choice([0, 1000, 4000]).unwrap();
        for (shard, demand) in world.demand.iter_mut().filter(|(shard, _)| shard.namespace == id) {
            demand.rate *= 3.0 * random.f64().powi(2);
            (demand.gateway, demand.mib) = (gateway, random.u64(0..=mib_max));
            if shard.index > 0 && random.u8(0..6) == 0 {
                demand.crossing += demand.rate * random.f64();
            }
        }
    }
}

/// Runs until nothing changes and no hold is active, and returns how often the most frequent arrangement of groups
/// and leaders was entered.
fn settle(world: &mut World, seed: u64) -> usize {
    let (begun, mut layouts) = (world.seconds(), Vec::new());
    let mut disturbed = begun;
    while world.seconds() < disturbed.max(world.changed_at) + QUIET_SECONDS {
        assert!(world.seconds() < begun + 6 * 3600, "seed {seed} does not settle: {:?}", world.decisions);
        let is_replaced = world.seconds() < begun + 900 && world.random.u8(0..40) == 0;
        if is_replaced {
            world.planner = Planner::default();
        }
        if is_replaced || world.map.decisions.holds.iter().any(|state| state.is_active) {
            disturbed = world.seconds();
        }
        world.run(6);
        let leaders = world.map.groups.iter().map(|(first, row)| (*first, row.manager().unwrap().1));
        let layout: Vec<_> = leaders.collect();
        if layouts.last() != Some(&layout) {
            layouts.push(layout);
        }
    }
    layouts.iter().map(|layout| layouts.iter().filter(|other| *other == layout).count()).max().unwrap()
}

#[test]
fn any_steady_load_settles_despite_noise_unequal_nodes_and_new_planners() {
    let seeds = std::env::var("PLANNER_SEEDS").map_or(4, |seeds| seeds.parse().unwrap());
    let mut decisions = 0;
    for seed in 0..seeds {
        let mut world = random_world(seed);
        for _ in 0..2 {
            change_demand(&mut world);
            // The planner learns that a node is slow only by giving it load, so it may undo a step once.
            assert!(settle(&mut world, seed) <= 2, "seed {seed}: {:?}", world.decisions);
            assert_eq!(world.map.decisions.running, [], "seed {seed}");
        }
        decisions += world.decisions.len() as u64;
    }
    println!("{decisions} decisions in {seeds} clusters");
    assert!(decisions >= seeds);
}

#[test]
fn a_load_that_keeps_alternating_is_followed_less_and_less_often() {
    let mut world = World::new(3);
    for _ in 0..20 {
        for crossing in [0.0, 0.5] {
            world.set_load(0, 1.2, crossing);
            world.run(150);
        }
    }
    let splits: Vec<u64> =
        world.decisions.iter().filter(|(_, kind)| kind == "split load").map(|(at, _)| *at).collect();
    assert_eq!(splits.len(), 4, "{splits:?}");
    assert!((0..3).all(|turn| splits[turn + 1] - splits[turn] > 600 << turn), "{splits:?}");
}
