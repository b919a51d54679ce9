//! Commands stop at a limit before they do the work that it forbids.

use crate::store::{Store, show};
use kvorum_model::{PackedLimits, Reply, WriteLimits};
use std::ops::Range;

const LIMITS: WriteLimits = WriteLimits { value_bytes_max: 1_000, batch_bytes_max: 30_000 };

fn store() -> Store {
    Store::packing(Some(PackedLimits::default()))
}

fn run(store: &mut Store, line: &str) -> String {
    show(&store.run(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()).reply)
}

/// Returns each number twice, so that the words are also valid as fields with values and scores with members.
fn pairs(numbers: Range<usize>) -> String {
    numbers.map(|number| format!("{number} {number}")).collect::<Vec<_>>().join(" ")
}

/// Regression: the value was allocated, and only then refused by the node.
#[test]
fn a_string_does_not_grow_beyond_the_value_limit() {
    let mut store = store();
    store.write_limits = Some(LIMITS);
    assert_eq!(run(&mut store, "SETRANGE full 999 x"), "1000");
    for line in
        ["SETBIT k 8000 1", "SETRANGE k 1000 x", "BITFIELD k SET u8 0 1 SET u8 8000 1", "APPEND full x"]
    {
        assert_eq!(run(&mut store, line), "! ERR value of 1001 bytes is over the limit of 1000 (max_value)");
    }
}

/// Regression: all entries were built, and only then refused by the node.
#[test]
fn a_collection_stops_at_the_write_limit() {
    for name in ["RPUSH", "SADD", "HSET", "ZADD"] {
        let (mut store, many) = (store(), pairs(0..1_000));
        run(&mut store, &format!("{name} large {many}"));
        let Reply::Bulk(payload) = store.run(&[b"DUMP", b"large"]).reply else { panic!("no payload") };
        store.write_limits = Some(LIMITS);
        assert!(!run(&mut store, &format!("{name} expanded {}", pairs(0..200))).starts_with('!'));
        for reply in [
            run(&mut store, &format!("{name} new {many}")),
            run(&mut store, &format!("{name} expanded {many}")),
            run(&mut store, "COPY large new"),
            show(&store.run(&[b"RESTORE", b"new", b"0", &payload]).reply),
        ] {
            assert!(reply.ends_with("over the limit of 30000 (an eighth of memory)"), "{name}: {reply}");
        }
    }
}

/// Regression: the whole intersection was computed before `LIMIT` was applied.
#[test]
fn counting_an_intersection_stops_at_its_limit() {
    for (add, count) in [("SADD", "SINTERCARD"), ("ZADD", "ZINTERCARD")] {
        let mut store = store();
        for (key, members) in [("a", 0..3_000), ("b", 1_000..4_000), ("c", 2_700..5_700)] {
            run(&mut store, &format!("{add} {key} {}", pairs(members)));
        }
        store.take_looked_at();
        assert_eq!(run(&mut store, &format!("{count} 2 a b LIMIT 10")), "10");
        let entries = store.take_looked_at();
        assert!(entries < 1_000, "{count} read {entries} entries");
        for limit in [1, 40, 300, 301] {
            assert_eq!(
                run(&mut store, &format!("{count} 3 a b c LIMIT {limit}")),
                limit.min(300).to_string()
            );
        }
        assert_eq!(run(&mut store, &format!("{count} 2 a absent LIMIT 1")), "0");
    }
}

/// Regression: the error claimed that a reply of 14 MB was longer than 64 MiB.
#[test]
fn the_error_for_a_reply_of_many_items_says_how_they_count() {
    let mut store = store();
    run(&mut store, "SADD s a");
    let error = run(&mut store, "SRANDMEMBER s -2000000");
    assert!(error.contains("counting 80 bytes for each item"), "{error}");
}
