//! `XREADGROUP … CLAIM`. The expectations follow the behaviour of Redis 8.8.

use crate::store::{Store, show};
use kvorum_model::PackedLimits;

/// Returns a stream of five entries. The first three were delivered twice, 5, 5 and 9 seconds ago.
fn with_idle_entries() -> Store {
    let mut store = Store::packing(Some(PackedLimits::default()));
    for id in 1..=5 {
        store.call(&format!("XADD x {id} f v"));
    }
    store.call("XGROUP CREATE x g 0");
    store.call("XREADGROUP GROUP g a COUNT 3 STREAMS x >");
    store.call("XCLAIM x g a 0 3 IDLE 9000");
    store.call("XCLAIM x g a 0 1 2 IDLE 5000");
    store
}

fn call(store: &mut Store, line: &str) -> String {
    show(&store.call(line)).replace(['"', ','], "")
}

fn read(store: &mut Store, options: &str) -> String {
    call(store, &format!("XREADGROUP GROUP g b {options} STREAMS x >"))
}

#[test]
fn the_longest_idle_entries_come_first_and_share_the_count_with_new_ones() {
    let store = &mut with_idle_entries();
    assert_eq!(read(store, "COUNT 2 CLAIM 5000"), "{x: [[3-0 [f v] 9000 2] [1-0 [f v] 5000 2]]}");
    assert_eq!(read(store, "COUNT 2 CLAIM 5000 NOACK"), "{x: [[2-0 [f v] 5000 2] [4-0 [f v] 0 0]]}");
    assert_eq!(call(store, "XPENDING x g - + 9"), "[[1-0 b 0 3] [2-0 b 0 3] [3-0 b 0 3]]");

    assert_eq!(read(store, "CLAIM 1"), "{x: [[5-0 [f v] 0 0]]}");
    assert_eq!(read(store, "CLAIM 1 BLOCK 0"), "nil array");
    store.now_ms += 1;
    assert_eq!(read(store, "CLAIM 1 BLOCK 0 COUNT 1"), "{x: [[1-0 [f v] 1 3]]}");
}

#[test]
fn deleted_entries_are_skipped_and_stay_pending() {
    let store = &mut with_idle_entries();
    store.call("XDEL x 1 3");
    assert_eq!(read(store, "COUNT 1 CLAIM 0"), "{x: [[2-0 [f v] 5000 2]]}");
    assert_eq!(call(store, "XPENDING x g - + 9"), "[[1-0 a 5000 2] [2-0 b 0 3] [3-0 a 9000 2]]");
}

#[test]
fn the_option_is_validated_and_applies_only_to_reads_of_new_entries() {
    let store = &mut with_idle_entries();
    assert_eq!(call(store, "XREADGROUP GROUP g a CLAIM 0 STREAMS x 2"), "{x: [[3-0 [f v]]]}");
    assert_eq!(read(store, "CLAIM -1"), "! ERR min-idle-time must be a positive integer");
    assert_eq!(read(store, "CLAIM x"), "! ERR min-idle-time is not an integer or out of range");
    assert!(
        call(store, "XREAD CLAIM 1 STREAMS x 0").contains("CLAIM option is only supported by XREADGROUP")
    );
}
