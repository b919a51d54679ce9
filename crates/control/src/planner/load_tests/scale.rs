//! Reports the planner's work and convergence time in a large cluster.

use super::world::World;
use crate::change::Change;
use crate::decisions::Step;
use kvorum_catalog::settings::NamespaceChange;
use std::collections::BTreeMap;

/// A phase has converged after this long without a change.
const QUIET_SECONDS: u64 = 120;

fn converge(world: &mut World, phase: &str) {
    let (begun, peak) = (world.seconds(), world.peak());
    (world.changes, world.changed_at) = (0, begun);
    while world.seconds() < world.changed_at + QUIET_SECONDS {
        assert!(world.seconds() < begun + 7200, "{phase} does not converge");
        world.run(3);
    }
    let mut kinds: BTreeMap<String, usize> = BTreeMap::new();
    world.decisions.drain(..).for_each(|(_, kind)| *kinds.entry(kind).or_default() += 1);
    let mut micros = std::mem::take(&mut world.round_micros);
    micros.sort_unstable();
    let (nodes, groups, seconds) = (world.map.nodes.len(), world.map.groups.len(), world.changed_at - begun);
    println!(
        "{phase}: {nodes} nodes, {groups} groups, converged in {seconds} s with {} changes",
        world.changes
    );
    println!("  highest load {peak:.2} before, {:.2} after; decisions {kinds:?}", world.peak());
    println!(
        "  CPU time of a round: median {} µs, maximum {} µs",
        micros[micros.len() / 2],
        micros[micros.len() - 1]
    );
    assert!(world.peak() < 0.9, "{phase} leaves a node nearly saturated");
}

/// Simulates `30 * scale` nodes with `groups * scale` groups.
fn simulate(scale: u16, groups: u16) {
    let nodes = 30 * u64::from(scale);
    let mut world = World::new(nodes - u64::from(scale));
    world.noise = 0.1;
    for _ in 0..2 * scale {
        let id = world.add_namespace(groups, Some(groups / 2));
        world.map.apply(&Change::SetNamespace { id, changes: vec![NamespaceChange::Groups(None)] }).unwrap();
        world.map.apply(&Change::Decide(Step::Adopt(id))).unwrap();
        world.set_load(id, 4.0, 0.0);
    }
    // The groups are too large to be merged, and too small to be split for their size.
    world.demand.values_mut().for_each(|demand| demand.mib = 5 << 10);
    converge(&mut world, "start");
    world.grow(nodes);
    converge(&mut world, "new nodes");
    assert_eq!(world.loads().len() as u64, nodes);
    for (shard, row) in world.map.shards() {
        if row.manager().unwrap().1.0 % 10 == 0 {
            world.demand.entry(shard).and_modify(|demand| demand.rate *= 5.0);
        }
    }
    converge(&mut world, "five times the load on every tenth node");
    let id = world.add_namespace(64 * scale, None);
    world.set_load(id, 2.0 * f64::from(scale), 0.0);
    converge(&mut world, "a busy new namespace");
}

#[test]
fn thirty_nodes_converge() {
    simulate(1, 120);
}

#[test]
#[ignore = "takes minutes; docs/internals/control-plane.md has the command and the results"]
fn three_hundred_nodes_with_ten_thousand_groups_converge() {
    simulate(10, 1000);
}
