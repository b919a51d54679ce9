//! Tests every combination of quorum size and replication factor with every subset of three nodes down. The
//! scenarios are missed writes, missed deletions, and nodes that come back with old data or with an empty
//! disk.

use super::world::World;
use super::*;
use std::sync::LazyLock;

const QUORUMS: [(u8, u8); 6] = [(1, 1), (1, 2), (2, 2), (1, 3), (2, 3), (3, 3)];

/// The changes made to a key while some nodes are down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scenario {
    /// The key is written for the first time.
    Written,
    Overwritten,
    Deleted,
    /// The key is deleted and then written again.
    Rewritten,
}

const SCENARIOS: [Scenario; 4] =
    [Scenario::Written, Scenario::Overwritten, Scenario::Deleted, Scenario::Rewritten];

/// Performs the scenario's writes. If they are acknowledged, returns the expected value of the key, which is
/// `None` after a deletion.
fn tell(
    story: Scenario,
    world: &mut World,
    at: usize,
    key: &Bytes,
    ack: u8,
    from: u8,
) -> Option<Option<Bytes>> {
    let new = Some(Bytes::from_static(b"new"));
    match story {
        Scenario::Written | Scenario::Overwritten => {
            world.put(at, key, new.clone(), ack, from).is_some().then_some(new)
        }
        Scenario::Deleted => world.put(at, key, None, ack, from).is_some().then_some(None),
        Scenario::Rewritten => {
            world.put(at, key, None, ack, from)?;
            world.put(at, key, new.clone(), ack, from).is_some().then_some(new)
        }
    }
}

fn is_down(down: usize, at: usize) -> bool {
    down & (1 << at) != 0
}

/// Runs a scenario up to the point where the stopped nodes return. Returns the world and, if the write was
/// acknowledged, the expected value of the key. `down` has a bit for each of the three nodes that is stopped.
fn until_return(
    story: Scenario,
    key: &Bytes,
    ack: u8,
    from: u8,
    down: usize,
) -> (World, Option<Option<Bytes>>) {
    let mut world = World::new(1, 3, false);
    if story != Scenario::Written {
        assert!(world.put(0, key, Some("old".into()), from, from).is_some(), "all are there");
    }
    for at in (0..3).filter(|at| is_down(down, *at)) {
        world.down(at);
    }
    let at = (0..3).find(|at| !is_down(down, *at)).expect("a node is up");
    let placement = world.order_of(key);
    let there = placement.iter().take(from.into()).filter(|at| !is_down(down, **at)).count();
    let answered = tell(story, &mut world, at, key, ack, from);
    assert_eq!(answered.is_some(), there >= usize::from(ack), "{story:?} {ack}/{from}, {down:03b} down");
    (world, answered)
}

fn keys() -> Vec<Bytes> {
    // Pick keys whose preference lists start with different nodes.
    let world = World::new(1, 3, false);
    let mut firsts = BTreeSet::new();
    let keys = (0..).map(|number| Bytes::from(format!("key{number}")));
    keys.filter(|key| firsts.insert(world.order_of(key)[0])).take(3).collect()
}

/// Returns the keys to test for a case: one of three, in rotation, or all of them if the environment sets
/// `STRIDE=1`.
fn keys_for(case: usize) -> Vec<Bytes> {
    static KEYS: LazyLock<Vec<Bytes>> = LazyLock::new(keys);
    let is_exhaustive = std::env::var("STRIDE").is_ok_and(|stride| stride == "1");
    if is_exhaustive { KEYS.clone() } else { vec![KEYS[case % KEYS.len()].clone()] }
}

#[test]
fn a_node_that_was_down_misses_nothing_that_a_quorum_sees() {
    for story in SCENARIOS {
        for quorum in QUORUMS {
            for down in 0..7 {
                for key in keys_for(down + story as usize) {
                    returns(story, &key, quorum, down);
                }
            }
        }
    }
}

/// Runs a scenario while the nodes in the bit set `down` are stopped, and restarts them. Checks that an acknowledged write
/// is seen by every overlapping quorum at once, and by any single replica after the repair.
fn returns(story: Scenario, key: &Bytes, (ack, from): (u8, u8), down: usize) {
    let name = format!("{story:?} {ack}/{from}, {down:03b} down, {key:?}");
    let (mut world, answered) = until_return(story, key, ack, from, down);
    // Nodes that were down come back with old data; nothing was repaired yet.
    for at in (0..3).filter(|at| is_down(down, *at)) {
        world.up(at);
    }
    if let Some(value) = &answered {
        for at in 0..3 {
            // The smallest read quorum that must overlap the replicas that acknowledged the write.
            let overlap = from - ack + 1;
            assert_eq!(world.get(at, key, overlap, from).as_ref(), Some(value), "{name}: read at {at}");
        }
    }
    world.heal();
    world.check();
    if let Some(value) = &answered {
        for at in 0..3 {
            assert_eq!(
                world.get(at, key, 1, from).as_ref(),
                Some(value),
                "{name}: read at {at} after healing"
            );
        }
    }
}

#[test]
fn a_node_with_an_empty_disk_serves_no_reads_before_it_is_rebuilt() {
    for story in SCENARIOS {
        for (ack, from) in QUORUMS {
            for down in 1..7_usize {
                for key in keys_for(down + story as usize) {
                    wiped(story, &key, ack, from, down);
                }
            }
        }
    }
}

/// Runs a scenario while the nodes in the bit set `down` are stopped, and restarts them, one with an empty disk. Checks
/// that no read misses an acknowledged write, and that the repair restores the right number of copies.
fn wiped(story: Scenario, key: &Bytes, ack: u8, from: u8, down: usize) {
    let name = format!("{story:?} {ack}/{from}, {down:03b} down and one of them wiped, {key:?}");
    let (mut world, answered) = until_return(story, key, ack, from, down);
    let victim = (0..3).find(|at| is_down(down, *at)).expect("a node is down");
    for at in (0..3).filter(|at| is_down(down, *at)) {
        world.up(at);
    }
    world.wipe(victim);
    if let Some(value) = &answered {
        for at in 0..3 {
            let overlap = from - ack + 1;
            // The read may fail for now, but must not return a wrong result.
            let read = world.get(at, key, overlap, from);
            assert!(read.is_none() || read.as_ref() == Some(value), "{name}: {read:?} is read at {at}");
        }
    }
    world.heal();
    if let Some(value) = &answered {
        for at in 0..3 {
            assert_eq!(
                world.get(at, key, 1, from).as_ref(),
                Some(value),
                "{name}: read at {at} after healing"
            );
        }
    }
    let copies = (0..3).filter(|at| world.local(*at, key).is_some()).count();
    let expected = match &answered {
        Some(Some(_)) => usize::from(from),
        Some(None) => 0,
        None => copies,
    };
    assert_eq!(copies, expected, "{name}: copies");
}
