//! Namespaces with eviction, and available ones, at the standby of a cluster.

use crate::process::Reply;
use crate::rig::Rig;

/// Regression test: the keys were absent after a switch, and had their old values again after the switch back.
#[test]
fn volatile_lru_is_replicated() {
    let mut east = Rig::new();
    let mut west = Rig::new();
    east.execute("CONFIG SET maxmemory-policy volatile-lru; SET balance 100");
    east.link(&west, None);
    east.execute("NAMESPACE CREATE later eviction volatile-lru; SELECT later; SET balance 7");

    east.switch_to(&mut west, "");
    assert_eq!(west.call("SET balance 40 GET"), Reply::bulk("100"));
    west.execute("SELECT later");
    assert_eq!(west.call("GET balance"), Reply::bulk("7"));

    east.expect("standby status --wait 120", 0, "");
    west.switch_to(&mut east, "");
    assert_eq!(east.call("GET balance"), Reply::bulk("40"));
}

#[test]
fn a_standby_gets_the_evictions_of_its_source_and_evicts_after_a_switch() {
    let mut east = Rig::new();
    let mut west = Rig::new();
    east.link(&west, None);
    east.execute("CONFIG SET maxmemory 1mb maxmemory-policy volatile-lru; SET lasting 1");

    let value = "v".repeat(20_000);
    let overfill = |rig: &mut Rig, name: &str| {
        (0..150).for_each(|number| rig.execute(&format!("SET {name}{number} {value} EX 9000")));
        assert!(matches!(rig.call("DBSIZE"), Reply::Integer(..120)));
    };
    overfill(&mut east, "east");
    assert_eq!(east.call("STANDBY WAIT 0"), Reply::Integer(1));
    west.expect("standby verify", 0, ": 0 differ");

    east.switch_to(&mut west, "");
    overfill(&mut west, "west");
    assert_eq!(west.call("GET lasting"), Reply::bulk("1"));
}

#[test]
fn a_switch_that_leaves_keys_behind_needs_a_flag() {
    let mut east = Rig::new();
    let mut west = Rig::new();
    east.execute("SELECT entity; SET cart 1");
    east.link(&west, None);

    east.expect("standby switch", 1, "lacks the keys of namespace entity");
    east.expect("standby switch --dry-run", 0, "a switch would be refused");
    east.switch_to(&mut west, " --force");
}

/// Regression test: the switch deleted the keys on both sides, although none would ever have been evicted.
#[test]
fn a_switch_needs_a_flag_to_discard_a_cache_without_a_limit() {
    let mut east = Rig::new();
    let mut west = Rig::new();
    east.execute("CONFIG SET maxmemory-policy allkeys-lru; SET order 1");
    east.link(&west, None);

    east.expect("standby switch", 1, "lacks the keys of namespace 0");
    east.execute("CONFIG SET maxmemory 10mb");
    east.switch_to(&mut west, "");
}

/// Regression test: the first copy left the namespace out, so a promotion right after it lost the keys on both sides.
#[test]
fn volatile_lru_is_part_of_the_first_copy() {
    let mut east = Rig::new();
    let west = Rig::new();
    east.execute("CONFIG SET maxmemory-policy volatile-lru; SET balance 100");
    east.expect(&format!("standby add redis://{}", west.address), 0, "");

    // Only namespaces with a history are copied.
    assert!(matches!(east.call("CHANGES $"), Reply::Array(_)));
}
