//! Scripted scenarios that random runs hit too rarely: nodes that join, leave, are suspended or have their
//! clocks stepped, each at the worst moment.

use super::world::{GRACE_MS, World};
use super::*;

/// The number of forward jumps of simulated time that together exceed the tombstone grace period.
const LEAPS: usize = 9;

fn value() -> Option<Bytes> {
    Some(Bytes::from_static(b"kept"))
}

/// Returns the first key that satisfies `fits`.
fn key_of(fits: impl Fn(&Bytes) -> bool) -> Bytes {
    (0..).map(|number| Bytes::from(format!("key{number}"))).find(fits).expect("a key")
}

fn distribute_map(world: &mut World) {
    let latest = world.maps.len() - 1;
    world.nodes.iter_mut().for_each(|node| node.map = latest);
}

/// All nodes exchange heartbeats, and store that they are alive.
fn exchange_all_heartbeats(world: &mut World) {
    for at in [0, 1, 2, 0, 1, 2] {
        world.advance_tombstone_floors(at);
        world.drain();
    }
}

fn compact(world: &World) {
    for up in world.nodes.iter().filter_map(|node| node.up.as_ref()) {
        up.store.flush().expect("a flush");
        up.store.compact().expect("a compaction");
    }
}

/// Time passes, longer than the grace period; a suspended node misses it.
fn time_goes_by(world: &mut World, suspended: usize) {
    for _ in 0..LEAPS {
        world.leap(suspended);
        compact(world);
    }
}

/// After a node leaves, the new owner of its entries must not report them as missing before it has received
/// them.
fn a_new_owner_is_asked_before_it_holds_its_slots() {
    let mut world = World::new(1, 4, false);
    let key = Bytes::from_static(b"key0");
    let leaves = world.order_of(&key)[0];
    assert!(world.put(leaves, &key, value(), 1, 1).is_some());
    world.publish_map(Some(world.nodes[leaves].store_id));
    distribute_map(&mut world);
    for at in (0..4).filter(|at| *at != leaves) {
        assert!(world.get(at, &key, 1, 1).is_none_or(|read| read == value()));
    }
    world.heal();
    assert_eq!(world.get(leaves, &key, 1, 1), Some(value()));
}

/// A write through a node that has just joined must not be acknowledged if a reader that still uses the old
/// placement could miss it.
fn a_new_owner_writes_before_others_know_of_it() {
    let mut world = World::new(1, 3, false);
    let joins = world.join();
    let key = key_of(|key| world.order_of(key)[..3].contains(&joins));
    let displaced = world.order_of(&key)[3];
    let knows = world.order_of(&key).into_iter().find(|at| *at != joins).expect("another");
    world.nodes[knows].map = world.maps.len() - 1;
    let acknowledged = world.put(joins, &key, value(), 2, 3).is_some();
    let read = world.get(displaced, &key, 2, 3);
    assert!(!acknowledged || read.is_none_or(|read| read == value()), "the write is missed");
    distribute_map(&mut world);
    assert!(world.put(joins, &key, value(), 2, 3).is_some());
}

/// A node joins and crashes immediately. The old copy of an entry that it now owns must stay until it is
/// back.
fn a_new_owner_dies_before_it_has_all() {
    let mut world = World::new(1, 3, false);
    let key = key_of(|key| {
        Placement::of([1, 2, 3, 4].map(StoreId).into_iter().zip(["a", "b", "c", "d"]))
            .rank(kvorum_model::slot(key), StoreId(4))
            == Some(0)
    });
    let keeps = world.order_of(&key)[0];
    assert!(world.put(keeps, &key, value(), 1, 1).is_some());
    let joins = world.join();
    world.crash(joins);
    distribute_map(&mut world);
    (0..world::SHARDS).for_each(|index| world.hand_off(keeps, index));
    world.drain();
    world.up(joins);
    world.heal();
    assert_eq!(world.get(0, &key, 1, 1), Some(value()));
    assert_eq!((world.local(joins, &key), world.local(keeps, &key)), (value(), None));
}

/// An entry that is handed off to its new owner must survive even if it is older than tombstones that this
/// owner has already purged.
fn a_handed_off_entry_is_older_than_a_purged_tombstone() {
    let mut world = World::new(1, 4, false);
    let key = Bytes::from_static(b"key0");
    let leaves = world.order_of(&key)[0];
    assert!(world.put(leaves, &key, value(), 1, 1).is_some());
    for other in (100..140).map(|number| Bytes::from(format!("key{number}"))) {
        assert!(world.put(0, &other, value(), 3, 3).is_some());
        assert!(world.put(0, &other, None, 3, 3).is_some());
    }
    time_goes_by(&mut world, usize::MAX);
    world.publish_map(Some(world.nodes[leaves].store_id));
    world.heal();
    assert_eq!(world.get(leaves, &key, 1, 1), Some(value()));
    assert_eq!(world.local(leaves, &key), None);
}

/// A node is suspended for longer than the grace period; its entries are deleted meanwhile, and the
/// tombstones purged. They must not come back. The node is powered off if `is_off`, and otherwise paused.
fn a_node_is_suspended_while_a_key_is_deleted(is_off: bool) {
    let mut world = World::new(1, 3, false);
    let key = Bytes::from_static(b"key0");
    assert!(world.put(0, &key, value(), 3, 3).is_some());
    exchange_all_heartbeats(&mut world);
    let sleeps = 2;
    if is_off {
        world.crash(sleeps);
    } else {
        world.nodes[sleeps].is_paused = true;
    }
    assert!(world.put(0, &key, None, 2, 3).is_some());
    time_goes_by(&mut world, sleeps);
    assert!(world.nodes[0].up.as_ref().is_some_and(|up| up.replica.entry(&key).expect("an entry").is_none()));
    world.wake_up(sleeps);
    world.heal();
    world.check();
    assert_eq!((world.get(0, &key, 1, 3), world.local(sleeps, &key)), (Some(None), None));
}

/// One of two copies is lost with its disk while the other is suspended. The entry's absence from the empty
/// disk must not count as a deletion.
fn a_disk_is_lost_while_the_other_copy_is_suspended() {
    let mut world = World::new(1, 3, false);
    let key = Bytes::from_static(b"key0");
    let (sleeps, loses) = (world.order_of(&key)[0], world.order_of(&key)[1]);
    assert!(world.put(0, &key, value(), 2, 2).is_some());
    exchange_all_heartbeats(&mut world);
    world.crash(sleeps);
    world.wipe(loses);
    // Distribute the cluster map that records the replaced disk, so that the suspended node learns of it
    // before it asks any other node for data.
    distribute_map(&mut world);
    time_goes_by(&mut world, sleeps);
    world.wake_up(sleeps);
    world.heal();
    world.check();
    assert_eq!(world.get(loses, &key, 1, 2), Some(value()));
}

/// A clock is stepped forward, in steps too short to look like a suspension, while a node that missed a
/// deletion is down.
fn a_clock_is_set_forward_while_a_deletion_is_missed() {
    let mut world = World::new(1, 3, false);
    let key = Bytes::from_static(b"key0");
    let (jumps, misses) = (world.order_of(&key)[0], world.order_of(&key)[1]);
    assert!(world.put(0, &key, value(), 2, 2).is_some());
    exchange_all_heartbeats(&mut world);
    world.crash(misses);
    assert!(world.put(jumps, &key, None, 1, 2).is_some());
    for _ in 0..3 {
        world.nodes[jumps].skew_ms += GRACE_MS as i64 * 9 / 10;
        world.advance_tombstone_floors(jumps);
        world.drain();
    }
    compact(&world);
    world.nodes[jumps].skew_ms = 0;
    world.up(misses);
    world.heal();
    world.check();
    assert_eq!((world.get(0, &key, 1, 2), world.local(misses, &key)), (Some(None), None));
}

/// Advances time beyond the grace period with all nodes running, and leaves partitions in place.
fn time_goes_by_for_all(world: &mut World) {
    let all: Vec<usize> = (0..world.nodes.len()).collect();
    for _ in 0..LEAPS {
        world.now_ms += GRACE_MS / 6;
        for at in &all {
            world.check_lease(*at);
            for _ in 0..2 {
                world.advance_tombstone_floors(*at);
                world.drain();
            }
        }
        world.repair_all(&all);
        compact(world);
    }
}

/// A node is isolated for longer than the grace period, runs and is written to; its entries are
/// deleted meanwhile, and the tombstones purged. The deleted key must not come back, and the node's own writes must
/// survive. With `restarts`, the node also restarts before the partition heals.
fn a_node_is_cut_off_while_something_is_deleted(restarts: bool) {
    let mut world = World::new(1, 3, false);
    let keys = ["key0", "key1", "key2"].map(Bytes::from);
    for key in &keys {
        assert!(world.put(0, key, value(), 3, 3).is_some());
    }
    world.repair_all(&[0, 1, 2]);
    exchange_all_heartbeats(&mut world);
    let cut_off = 2;
    world.apart.insert(cut_off);
    time_goes_by_a_little(&mut world);
    assert!(world.put(0, &keys[0], None, 2, 3).is_some());
    let (new, lone) = (Some(Bytes::from_static(b"new")), Bytes::from_static(b"key3"));
    assert!(world.put(0, &keys[1], new.clone(), 2, 3).is_some());
    if !restarts {
        assert!(world.put(cut_off, &lone, value(), 1, 3).is_some());
    }
    time_goes_by_for_all(&mut world);
    assert_eq!(world.get(cut_off, &keys[2], 1, 3), Some(value()), "it serves on");
    if restarts {
        world.crash(cut_off);
        world.up(cut_off);
    }
    assert!(world.nodes[0].up.as_ref().is_some_and(|up| up.replica.entry(&keys[0]).unwrap().is_none()));
    let late = Bytes::from_static(b"key4");
    assert!(world.put(cut_off, &late, value(), 1, 3).is_some());
    world.reunite();
    for at in 0..3 {
        assert!(world.get(at, &keys[0], 2, 3).is_none_or(|read| read.is_none()), "it is back");
    }
    world.heal();
    world.check();
    for at in 0..3 {
        assert_eq!(world.local(at, &keys[0]), None);
        assert_eq!((world.local(at, &keys[1]), world.local(at, &keys[2])), (new.clone(), value()));
        assert_eq!(world.local(at, &late), value());
        assert!(restarts || world.local(at, &lone) == value(), "what it took when it was alone stays");
    }
}

/// Advances simulated time by twice the maximum clock skew between nodes.
fn time_goes_by_a_little(world: &mut World) {
    world.now_ms += 2 * world::CLOCK_AHEAD_MS_MAX;
    (0..world.nodes.len()).for_each(|at| world.check_lease(at));
}

/// The two nodes that store an entry cannot reach each other for longer than the grace period, while a third
/// node reaches both. One of the two deletes the entry.
fn two_nodes_do_not_reach_each_other(they_exchange_heartbeats_first: bool) {
    let mut world = World::new(1, 3, false);
    let key = Bytes::from_static(b"key0");
    let (deletes, misses) = (world.order_of(&key)[0], world.order_of(&key)[1]);
    assert!(world.put(deletes, &key, value(), 2, 2).is_some());
    world.repair_all(&[0, 1, 2]);
    exchange_all_heartbeats(&mut world);
    world.cut.extend([(deletes, misses), (misses, deletes)]);
    assert!(world.put(deletes, &key, None, 1, 2).is_some());
    time_goes_by_for_all(&mut world);
    if they_exchange_heartbeats_first {
        world.cut.clear();
        exchange_all_heartbeats(&mut world);
        compact(&world);
    }
    world.heal();
    world.check();
    assert_eq!((world.get(misses, &key, 1, 2), world.local(misses, &key)), (Some(None), None));
}

/// Both halves of a cluster run for longer than the grace period: neither purges what the other has
/// not seen.
fn a_cluster_falls_into_halves() {
    let mut world = World::new(1, 4, false);
    let keys: Vec<_> = (0..12).map(|number| Bytes::from(format!("key{number}"))).collect();
    for key in &keys {
        assert!(world.put(0, key, value(), 3, 3).is_some());
    }
    world.repair_all(&[0, 1, 2, 3]);
    world.apart.extend([2, 3]);
    let mut deleted = 0;
    for (number, key) in keys.iter().enumerate() {
        deleted += usize::from(world.put(number % 4, key, None, 1, 3).is_some());
    }
    let is_new = |number: usize| Bytes::from(format!("new{number}"));
    let written =
        (0..12).filter(|number| world.put(number % 4, &is_new(*number), value(), 1, 3).is_some()).count();
    assert!(deleted > 0 && written > 0);
    time_goes_by_for_all(&mut world);
    let promised = world.writes.len();
    world.apart.clear();
    world.heal();
    world.check();
    assert_eq!((world.writes.len(), world.expired_leases), (promised, 0), "nothing was renounced");
}

#[test]
pub(super) fn all_scripted_scenarios_pass() {
    a_new_owner_is_asked_before_it_holds_its_slots();
    a_new_owner_writes_before_others_know_of_it();
    a_new_owner_dies_before_it_has_all();
    a_handed_off_entry_is_older_than_a_purged_tombstone();
    a_node_is_suspended_while_a_key_is_deleted(true);
    a_node_is_suspended_while_a_key_is_deleted(false);
    a_disk_is_lost_while_the_other_copy_is_suspended();
    a_clock_is_set_forward_while_a_deletion_is_missed();
    a_node_is_cut_off_while_something_is_deleted(false);
    a_node_is_cut_off_while_something_is_deleted(true);
    two_nodes_do_not_reach_each_other(false);
    two_nodes_do_not_reach_each_other(true);
    a_cluster_falls_into_halves();
}
