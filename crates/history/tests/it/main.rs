//! Compares the history of a namespace with a list of everything that was written to it.
//!
//! Two groups with skewed clocks commit their own writes, and transactions across both that are stored late. Leaders
//! change, and the history is flushed, trimmed and compacted. `SEED=7` repeats one run, and `SEEDS=1000` runs more.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod checks;
mod namespace;

use checks::Consumer;
use kvorum_history::{HistoryMeter, ShardHistory};
use kvorum_testkit::sized;
use namespace::{Namespace, shard_of};
use std::collections::BTreeSet;

const STEPS: usize = 250;

#[test]
fn past_states_versions_and_the_feed_equal_the_model() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let seeds = number("SEED").map_or(0..number("SEEDS").unwrap_or(20), |seed| seed..seed + 1);
    let mut late_commits = 0;
    for seed in seeds {
        println!("seed {seed}");
        let (mut namespace, mut consumer) = (Namespace::new(seed), None);
        for step in 0..STEPS {
            namespace.step();
            if step % 10 == 0 {
                let closed = namespace.close();
                consumer.get_or_insert_with(|| Consumer::after(closed)).follow(&mut namespace, closed);
                checks::a_state(&mut namespace, closed);
                checks::versions_of_a_key(&mut namespace, closed);
                if step % 50 == 0 {
                    namespace.trim_and_compact(closed);
                }
            }
        }
        namespace.finish_transactions();
        let closed = namespace.close();
        let mut consumer = consumer.unwrap();
        consumer.follow(&mut namespace, closed);
        consumer.assert_complete(&namespace);
        late_commits += namespace.late_commits;
    }
    assert!(late_commits > 0);
}

/// Regression: the search for a state scanned all records that a later flush had hidden.
#[test]
fn a_state_before_a_flush_is_found_without_reading_the_records_in_between() {
    let mut namespace = Namespace::new(1);
    let write_many = |namespace: &mut Namespace| {
        for _ in 0..sized(3, 10) {
            (0..1000).for_each(|_| namespace.write());
            namespace.store.flush().unwrap();
            namespace.store.compact().unwrap();
        }
    };
    let first = namespace.close();
    write_many(&mut namespace);
    let last = namespace.close();
    namespace.flush();
    write_many(&mut namespace);
    let snapshot = namespace.store.snapshot();
    let history = ShardHistory::open(&namespace.trees[0], &snapshot).unwrap().unwrap();
    let blocks_read = || namespace.store.stats().cache_hits + namespace.store.stats().cache_misses;
    for stamp in [first, last] {
        let before = blocks_read();
        history.state_at(stamp).unwrap();
        assert!((1..=10).contains(&(blocks_read() - before)), "{} blocks", blocks_read() - before);
    }
}

/// The model gives its commits no size, so each record counts as one byte.
#[test]
fn the_meter_counts_each_record_once_across_flushes() {
    let mut namespace = Namespace::new(1);
    let mut meter = HistoryMeter::default();
    for round in 1..=12 {
        (0..100).for_each(|_| namespace.write());
        if round % 3 == 0 {
            namespace.flush();
            namespace.write();
        }

        let trees: Vec<_> = namespace.trees.iter().collect();
        let snapshot = namespace.store.snapshot();
        let mut fresh = HistoryMeter::default();
        meter.update(&trees, 4, &snapshot).unwrap();
        fresh.update(&trees, 4, &snapshot).unwrap();

        let recorded = namespace.events.iter().filter(|event| event.stamp > namespace.horizon());
        let writes: BTreeSet<_> =
            recorded.filter_map(|event| Some((event.stamp, shard_of(event.key?)))).collect();
        let expected = writes.len() as u64 + round / 3 * 4;
        assert_eq!([meter.bytes(), fresh.bytes()], [expected; 2], "round {round}");
    }
}
