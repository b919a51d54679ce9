//! Members of a sorted set that share their score and the part of their name that fits into a storage key.
//! A packed set, which has no such keys, is the reference.

use crate::store::{Store, show};
use fastrand::Rng;
use kvorum_model::PackedLimits;

fn name(number: usize) -> String {
    match number % 10 {
        0 => format!("x{number}"),
        1 => "x".repeat(255 + number % 3),
        2 => format!("{}{number}", "y".repeat(260)),
        _ => format!("{}{number}", "x".repeat(260)),
    }
}

fn command(random: &mut Rng, size: usize) -> String {
    let start = random.usize(..size);
    let count = random.usize(1..size / 2);
    let stop = start + count - 1;
    let mut names = [(); 2].map(|()| name(random.usize(..size + 5)));
    names.sort();
    let [min, max] = names.map(|name| format!("{}{name}", if random.bool() { '[' } else { '(' }));

    let commands = [
        format!("ZRANGE z {start} {stop} WITHSCORES"),
        format!("ZRANGE z {start} {stop} REV"),
        format!("ZRANGE z 0 1 BYSCORE LIMIT {start} {count}"),
        format!("ZRANGE z 1 0 BYSCORE REV LIMIT {start} {count}"),
        format!("ZRANGE z {min} {max} BYLEX"),
        format!("ZRANGE z {max} - BYLEX REV LIMIT 2 {count}"),
        format!("ZLEXCOUNT z {min} {max}"),
        format!("ZRANK z {}", name(start)),
        format!("ZREVRANK z {}", name(start)),
        "ZPOPMIN z".to_owned(),
        format!("ZMPOP 1 z MAX COUNT {count}"),
        format!("ZREMRANGEBYRANK z {start} {stop}"),
        format!("ZREMRANGEBYLEX z {min} {max}"),
        format!("ZRANGESTORE z z {start} {stop} REV"),
        format!("SORT z BY nosort LIMIT {start} {count}"),
    ];
    random.choice(commands).unwrap()
}

fn compare(seed: u64, size: usize, is_long: bool) {
    let mut random = Rng::with_seed(seed);
    let scores = random.usize(1..3);
    let pairs: Vec<_> = (0..size).map(|at| format!("{} {}", random.usize(..scores), name(at))).collect();
    let mut stores = [Some(PackedLimits::default()), None].map(Store::packing);
    for store in &mut stores {
        assert!(!store.call(&format!("ZADD z {}", pairs.join(" "))).is_error());
        store.limits = None;
        store.is_long = is_long;
    }

    let short = |text: &str| text.replace(&"x".repeat(250), "…");
    for line in (0..4).map(|_| command(&mut random, size)).chain(["ZRANGE z 0 -1".to_owned()]) {
        let [expanded, packed] = stores.each_mut().map(|store| store.call(&line));
        assert!(expanded == packed, "seed {seed}: {}: {}", short(&line), short(&show(&expanded)));
    }
}

// Regression: ranks and the ends of ranges followed the digests in the storage keys.
#[test]
fn tied_members_are_ordered_by_their_full_names() {
    (0..60).for_each(|seed| compare(seed, 24, false));
}

#[test]
fn long_commands_order_tied_members_by_their_full_names() {
    (0..60).for_each(|seed| compare(seed, 24, true));
}

#[test]
fn a_run_that_is_too_large_to_sort_at_once_is_ordered() {
    let mut store = Store::packing(Some(PackedLimits::default()));
    let name = |rank: usize| format!("{}{rank:02}", "x".repeat(20_000));
    for rank in 0..40 {
        store.call(&format!("ZADD z 0 {}", name(rank)));
    }

    for rank in 0..40 {
        let reply = show(&store.call(&format!("ZRANGE z {rank} {rank}")));
        assert_eq!(reply.replace('x', ""), format!(r#"["{rank:02}"]"#));
    }
}

#[test]
fn a_pop_without_ties_reads_a_constant_number_of_members() {
    for (length, looked_at_max) in [(256, 2), (300, 5)] {
        let mut store = Store::packing(Some(PackedLimits::default()));
        for number in 0..50 {
            store.call(&format!("ZADD z 0 {number:x<length$}"));
        }

        store.take_looked_at();
        store.call("ZPOPMIN z");
        // The store evaluates a command twice, and again after each cache miss.
        assert!(store.take_looked_at() <= looked_at_max);
    }
}
