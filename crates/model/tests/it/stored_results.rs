//! A result that replaces a similar one is stored as their difference.

use crate::store::{Store, show};
use kvorum_model::{PackedLimits, Reply};

fn changed_entries(store: &mut Store, line: &str) -> usize {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let outcome = store.run(&words);
    assert!(!outcome.effects.is_empty(), "{line} must write its key, which is what WATCH sees");
    outcome.elements
}

#[test]
fn only_the_changed_members_of_a_result_are_written() {
    let mut store = Store::packing(Some(PackedLimits::default()));
    for number in 0..200 {
        store.call(&format!("ZADD board {number} m{number}"));
        store.call(&format!("SADD tags m{number}"));
    }
    store.call("ZUNIONSTORE ranks 1 board");
    store.call("SUNIONSTORE all tags");

    store.call("EXPIRE ranks 100");
    assert_eq!(changed_entries(&mut store, "ZUNIONSTORE ranks 1 board"), 0);
    assert_eq!(store.call("TTL ranks"), Reply::Integer(-1));

    store.call("ZINCRBY board 0.5 m7");
    assert_eq!(changed_entries(&mut store, "ZUNIONSTORE ranks 1 board"), 3);
    store.call("SREM tags m1");
    store.call("SADD tags new");
    assert_eq!(changed_entries(&mut store, "SUNIONSTORE all tags"), 2);

    // A different result is a new collection: its two entries for each member, and three that replace the old one.
    assert_eq!(changed_entries(&mut store, "ZUNIONSTORE ranks 1 board WEIGHTS 2"), 403);
    assert_eq!(store.orphans(), 0);
}

#[test]
fn a_stored_result_does_not_depend_on_what_it_replaces() {
    for seed in 0..20 {
        let mut dice = fastrand::Rng::with_seed(seed);
        let mut store = Store::packing(Some(PackedLimits { bytes_max: 1024, elements_max: 8 }));
        for _ in 0..150 {
            let member = format!("{}{}", "m".repeat([1, 300][dice.usize(..2)]), dice.u8(..16));
            let score = ["0", "-0", "1", "2.5", "inf"][dice.usize(..5)];
            match dice.u8(..8) {
                0 => _ = store.call(&format!("ZREM board {member}")),
                1 => _ = store.call(&format!("SREM tags {member}")),
                2..5 => _ = store.call(&format!("ZADD board {score} {member}")),
                _ => _ = store.call(&format!("SADD tags {member}")),
            }

            let commands = [
                ("SUNIONSTORE KEY tags", "SORT KEY ALPHA"),
                ("ZUNIONSTORE KEY 2 board tags", "ZRANGE KEY 0 -1 WITHSCORES"),
                ("ZUNIONSTORE KEY 1 board", "ZRANGE KEY 0 -1 WITHSCORES"),
                ("ZRANGESTORE KEY board 1 -1", "ZRANGE KEY 0 -1 WITHSCORES"),
            ];
            let usual = seed as usize % commands.len();
            let (write, read) =
                commands[if dice.u8(..5) == 0 { dice.usize(..commands.len()) } else { usual }];

            store.call("DEL fresh");
            let [kept, fresh] = ["kept", "fresh"]
                .map(|key| [write, read].map(|line| show(&store.call(&line.replace("KEY", key)))));
            assert_eq!(kept, fresh, "seed {seed}: {write}");
        }
        assert_eq!(store.orphans(), 0);
    }
}
