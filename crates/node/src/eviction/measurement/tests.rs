use super::*;
use crate::eviction::{EvictionStep, Evictor};
use crate::test_node::{NOW, TestNode};
use fastrand::Rng;
use kvorum_catalog::NamespaceId;
use kvorum_catalog::eviction::Eviction;
use kvorum_catalog::settings::NamespaceSettings;
use kvorum_model::Reply;

/// Returns a node whose database 0 is a cache, and its scope. Collections of more than four elements are expanded.
fn cache(seed: u64, eviction: Eviction, bytes_max: u64) -> (TestNode, Scope) {
    let mut node = TestNode::new(seed);
    node.call("SET first 1");
    let scope = limit(&node, eviction, bytes_max);
    (node, scope)
}

fn limit(node: &TestNode, eviction: Eviction, bytes_max: u64) -> Scope {
    let local = &node.node.inner.local;
    let settings = local.namespaces.get(0).unwrap().settings();
    local
        .namespaces
        .add(0, "0", &NamespaceSettings { bytes_max: Some(bytes_max), eviction, ..settings }, 1)
        .unwrap();
    local.reserve_last_uses();
    Scope::of(local, local.namespaces.get(0).unwrap()).unwrap()
}

/// Completes a measurement, calling `between` between its steps. Returns their number.
fn measure(
    counts: &mut Counts,
    node: &mut TestNode,
    scope: &Scope,
    mut between: impl FnMut(&mut TestNode),
) -> usize {
    counts.begin_measurement(&node.node.inner.local, scope);
    let mut steps = 1;
    while !counts.advance(&node.node.inner.local, scope).unwrap() {
        between(node);
        steps += 1;
    }
    steps
}

fn random_command(dice: &mut Rng) -> String {
    let (key, other) = (format!("{{{}}}{}", dice.u8(..3), dice.u8(..20)), dice.u8(..20));
    let value = "v".repeat([1, 30, 500, 40_000][dice.usize(..4)]);
    let elements: Vec<_> = (0..2 * dice.usize(1..40)).map(|_| dice.u8(..).to_string()).collect();
    let elements = elements.join(" ");
    match dice.u16(..400) {
        0 => "FLUSHDB".into(),
        1..60 => format!("SET {key} {value}"),
        60..100 => format!("SET {key} {value} PX {}", dice.u32(1..5_000)),
        100..130 => format!("DEL {key}"),
        130..160 => format!("PEXPIRE {key} {}", dice.u32(1..5_000)),
        160..170 => format!("PERSIST {key}"),
        170..200 => format!("RENAME {key} {}{other}", &key[..3]),
        200..250 => format!("RPUSH {key} {elements}"),
        250..290 => format!("LTRIM {key} {other} -1"),
        290..330 => format!("ZADD {key} {elements}"),
        330..350 => format!("ZPOPMIN {key} {other}"),
        _ => format!("HSET {key} {elements}"),
    }
}

#[test]
fn updated_counts_equal_those_from_reading_all_keys() {
    for seed in 0..6 {
        let policy = [Eviction::AllKeysLru, Eviction::VolatileLru][seed as usize % 2];
        let (mut node, scope) = cache(seed, policy, 1 << 40);
        // The largest values are oversized for half of the seeds. The real limit is higher, so that no write waits.
        let scope = Scope { bytes_max: if seed < 3 { 40_000 } else { 1 << 20 }, ..scope };
        let (mut dice, mut counts, mut now_ms) = (Rng::with_seed(seed), Counts::default(), NOW);
        let mut change = |node: &mut TestNode| match dice.u8(..100) {
            0 => node.node.flush().unwrap(),
            1 => node.node.upkeep().unwrap(),
            2..5 => _ = node.node.run_background().unwrap(),
            5..9 => {
                now_ms += dice.u64(..1_500);
                node.clock.set(now_ms);
            }
            _ => _ = node.call(&random_command(&mut dice)),
        };
        for round in 0..60 {
            (0..15).for_each(|_| change(&mut node));
            measure(&mut counts, &mut node, &scope, &mut change);
            let mut fresh = Counts::default();
            measure(&mut counts, &mut node, &scope, |_| {});
            measure(&mut fresh, &mut node, &scope, |_| {});
            let samples = |counts: &Counts| {
                counts.of_shards.values().map(|count| count.tally.sample().count()).sum::<usize>()
            };
            let found =
                |counts: &Counts| (counts.sizes(&scope), counts.oversized(&scope).len(), samples(counts));
            assert_eq!(found(&counts), found(&fresh), "seed {seed}, round {round}");
        }
    }
}

/// Regression: each measurement read all keys.
#[test]
fn a_measurement_reads_only_the_keys_that_have_changed() {
    let (mut node, scope) = cache(1, Eviction::AllKeysLru, 1 << 30);
    (0..5_000).for_each(|key| _ = node.call(&format!("SET {key:04} value")));
    let mut counts = Counts::default();
    assert!(measure(&mut counts, &mut node, &scope, |_| {}) > 50);
    let before = counts.sizes(&scope).all;
    for command in ["SET 0001 valuable", "DEL 0002", "SET 5000 value"] {
        node.call(command);
    }
    node.node.flush().unwrap();
    assert_eq!(measure(&mut counts, &mut node, &scope, |_| {}), 1);
    assert_eq!(counts.sizes(&scope).all, before + 3);
}

#[test]
fn the_sample_is_bounded_and_represents_all_keys() {
    let (mut node, scope) = cache(1, Eviction::AllKeysLru, 1 << 30);
    // Most keys are in one shard, and have been idle longer than the others.
    for second in 0..100 {
        node.clock.set(NOW + second * 1_000);
        let tag = if second < 80 { "{tag}" } else { "" };
        (0..100).for_each(|key| _ = node.call(&format!("SET {tag}{second}:{key} value")));
    }
    let mut counts = Counts::default();
    measure(&mut counts, &mut node, &scope, |_| {});
    assert!(counts.of_shards.values().all(|count| count.tally.sample().count() <= 512));
    let idle_ms = |fraction| counts.idle_ms_of(&node.node.inner.local, &scope, fraction);
    assert!(idle_ms(0.25).abs_diff(75_000) < 10_000, "{}", idle_ms(0.25));
    assert_eq!(idle_ms(3.0), 0);
}

/// Regression: while a measurement was running, keys were evicted by a balance that charges overwrites in full.
#[test]
fn rewriting_a_large_value_evicts_nothing_while_there_is_room() {
    let (mut node, _) = cache(1, Eviction::AllKeysLru, 2 << 20);
    (0..1_000).for_each(|key| _ = node.call(&format!("SET {key} {}", "v".repeat(900))));
    let (mut evictor, write) =
        (node.node.evictor(NamespaceId::ZERO), format!("SET large {}", "v".repeat(100_000)));
    let mut writes = 0;
    for _ in 0..400 {
        if node.node.inner.namespaces.get(0).unwrap().balance() > 0 {
            node.call(&write);
            node.node.run_background().unwrap();
            writes += 1;
        }
        assert!(!matches!(evictor.step().unwrap(), EvictionStep::Evict(_)));
    }
    assert!(writes > 100, "{writes} writes");
}

/// Regression: all elements of a changed collection were read, in both snapshots.
#[test]
fn a_measurement_reads_only_the_elements_that_have_changed() {
    let (mut node, scope) = cache(1, Eviction::AllKeysLru, 1 << 30);
    (0..5_000).for_each(|field| _ = node.call(&format!("HSET hash {field} value")));
    let mut counts = Counts::default();
    let mut change = |command: &str| {
        node.call(command);
        (measure(&mut counts, &mut node, &scope, |_| {}), counts.sizes(&scope).all)
    };
    change("HSET hash 1 first");
    let (_, before) = change("HSET hash 1 other");
    assert_eq!(change("HSET hash 2 valuable"), (1, before + 3));
}

/// Runs the evictor until it is idle.
fn evict(node: &mut TestNode, evictor: &mut Evictor) {
    loop {
        match evictor.step().unwrap() {
            EvictionStep::Evict(victims) => {
                let reply = node.call(&String::from_utf8(victims.words().join(&b' ')).unwrap());
                evictor.record(&victims, Some(&reply));
            }
            EvictionStep::Continue => {}
            _ => return,
        }
    }
}

/// Regression: only the first was evicted, and ordinary keys made up for the size of the second.
#[test]
fn several_oversized_keys_are_evicted_alone() {
    let (mut node, _) = cache(1, Eviction::AllKeysLru, 1 << 30);
    (0..450).for_each(|key| _ = node.call(&format!("SET {key} {}", "v".repeat(1_000))));
    for key in ["first", "second"] {
        assert_eq!(node.call(&format!("SET {key} {}", "v".repeat(1 << 20))), Reply::Ok);
        node.node.run_background().unwrap();
    }
    limit(&node, Eviction::AllKeysLru, 1 << 20);
    let mut evictor = node.node.evictor(NamespaceId::ZERO);
    evict(&mut node, &mut evictor);
    assert_eq!(node.call("DBSIZE"), Reply::Integer(450));
}

/// Regression: without a key to evict, nothing was measured when overwrites had used up the balance.
#[test]
fn volatile_lru_accepts_overwrites_while_there_is_room() {
    let (mut node, _) = cache(1, Eviction::VolatileLru, 2 << 20);
    let mut evictor = node.node.evictor(NamespaceId::ZERO);
    for _ in 0..60 {
        assert_eq!(node.call(&format!("SET lasting {}", "v".repeat(100_000))), Reply::Ok);
        node.node.run_background().unwrap();
        evict(&mut node, &mut evictor);
    }
}
