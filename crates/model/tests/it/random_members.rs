//! The distribution and the cost of random draws from large collections.

use crate::store::{Store, show};
use kvorum_model::{PackedLimits, Reply};
use std::collections::BTreeSet;

/// Returns a store in which the set `s`, the hash `h` and the sorted set `z` hold the numbers below `size`.
fn filled(size: usize) -> Store {
    let mut store = Store::packing(Some(PackedLimits::default()));
    let pairs = (0..size).map(|at| format!("{at} {at}")).collect::<Vec<_>>().join(" ");
    for command in ["SADD s", "HSET h", "ZADD z"] {
        store.call(&format!("{command} {pairs}"));
    }
    store
}

fn numbers(reply: &Reply) -> Vec<usize> {
    show(reply).split('"').filter_map(|word| word.parse().ok()).collect()
}

// Regression: all members of a reply came from one range of name hashes, so each met only its neighbours.
#[test]
fn the_members_of_a_reply_are_independent() {
    let mut store = filled(600);
    for line in ["SRANDMEMBER s 10", "ZRANDMEMBER z 10", "HRANDFIELD h 10", "SPOP s 10"] {
        let mut pairs = BTreeSet::new();
        for _ in 0..200 {
            let drawn = numbers(&store.call(line));
            assert_eq!(drawn.iter().collect::<BTreeSet<_>>().len(), 10);
            for one in &drawn {
                pairs.extend(drawn.iter().filter(|other| one < *other).map(|other| (*one, *other)));
            }

            let names: Vec<_> = drawn.iter().map(usize::to_string).collect();
            store.call(&format!("SADD s {}", names.join(" ")));
        }
        // Ideal draws give about 8,780 different pairs.
        assert!(pairs.len() > 8_650, "{line}: {} pairs", pairs.len());
    }
}

// Regression: a negative count chose among the few members that had been read, and repeated them too often.
#[test]
fn members_repeat_as_often_as_the_size_of_the_collection_implies() {
    let mut store = filled(600);
    for line in ["SRANDMEMBER s -30", "ZRANDMEMBER z -30", "HRANDFIELD h -30"] {
        let repeats: usize =
            (0..100).map(|_| 30 - BTreeSet::from_iter(numbers(&store.call(line))).len()).sum();
        assert!((45..100).contains(&repeats), "{line}: {repeats} repeats instead of about 71");
    }
}

// Regression: a member with few neighbours in the order of name hashes was drawn more often.
#[test]
fn single_draws_are_even() {
    let mut store = filled(200);
    let mut times = [0_usize; 200];
    for _ in 0..8_000 {
        times[numbers(&store.call("ZRANDMEMBER z"))[0]] += 1;
    }
    let variance = times.iter().map(|times| times.abs_diff(40).pow(2)).sum::<usize>() / 200;
    assert!(variance < 70, "{variance}, where ideal draws give 40");
}

#[test]
fn a_draw_reads_few_members_in_few_prefetches() {
    let mut store = filled(5_000);
    store.take_looked_at();
    store.prefetches.take();

    assert_eq!(numbers(&store.call("SRANDMEMBER s 50")).len(), 50);
    assert!(store.take_looked_at() < 1_500);
    assert!(store.prefetches.take() <= 3);
}

#[test]
fn a_draw_is_complete_if_all_members_have_similar_hashes() {
    let mut store = filled(5_000);
    let page = numbers(&store.call("SSCAN s 0 COUNT 4000"));
    let names: Vec<_> = page.iter().skip(1).map(usize::to_string).collect();
    store.call(&format!("SREM s {}", names.join(" ")));

    for count in [1, 10, 120, 500, 1_000] {
        let drawn = numbers(&store.call(&format!("SRANDMEMBER s {count}")));
        assert_eq!(BTreeSet::from_iter(drawn).len(), count);
    }
}
