//! Leaders run in their preferred zone, and avoid distant nodes.

use super::rules::{NOTHING, loaded, set};
use kvorum_catalog::settings::NamespaceChange;
use kvorum_sync::StoreId;

#[test]
fn leaders_leave_a_node_that_stays_distant_and_return_when_it_is_near() {
    let mut world = loaded(3, 0.1, 0.0);
    set(&mut world, NamespaceChange::Groups(Some(6)));
    world.run(60);
    world.distant.insert(StoreId(3));
    assert_eq!(world.decide(20), NOTHING);
    assert_eq!(world.decide(300), ["move_leader distance"; 2]);
    assert!(!world.loads().contains_key(&StoreId(3)));
    world.distant.clear();
    world.run(60);
    assert_eq!(world.loads().len(), 3);
}

#[test]
fn leaders_move_to_the_preferred_zone_even_if_it_is_distant_and_has_no_replica() {
    let mut world = loaded(5, 0.1, 0.0);
    world.view.zones = (1..=5).map(|number| (StoreId(number), format!("z{number}"))).collect();
    world.distant.insert(StoreId(2));
    set(&mut world, NamespaceChange::Groups(Some(4)));
    for number in 1..=5 {
        set(&mut world, NamespaceChange::parse("leader-zone", &format!("z{number}")).unwrap());
        world.run(200);
        assert_eq!(Vec::from_iter(world.loads().into_keys()), [StoreId(number)]);
        assert!(world.changed_at + 60 < world.seconds(), "balancing undoes the moves");
    }
    set(&mut world, NamespaceChange::parse("leader-zone", "unknown").unwrap());
    assert_eq!(world.decide(100), NOTHING);
    assert!(world.loads().len() > 1);
}

/// Regression: a leader whose link could carry heartbeats, but not its data, kept its groups.
#[test]
fn leaders_leave_a_congested_link_but_a_narrow_follower_moves_them_only_once() {
    let mut world = loaded(3, 0.1, 0.0);
    set(&mut world, NamespaceChange::Groups(Some(6)));
    world.run(60);
    for (leader, seconds) in [(1, 4), (2, 2_000)] {
        world.view.congested = [(StoreId(leader), StoreId(3))].into();
        world.run(seconds);
        assert!(world.loads().contains_key(&StoreId(2)) && !world.loads().contains_key(&StoreId(3)));
        assert_eq!(world.loads().contains_key(&StoreId(1)), leader == 2);
    }
    assert!(world.changed_at < 200);
}
