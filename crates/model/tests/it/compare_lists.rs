//! Compares random list commands, and `SORT` on all types, with a real Redis. Run by
//! `scripts/ci/compare-redis`.

use crate::compare::{Redis, runner};
use crate::store::{Store, show};
use kvorum_model::Reply;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

/// The keys of lists, followed by that of a string. All are in one slot, as `SORT … BY` requires.
const KEYS: [&str; 5] = ["{k}1", "{k}2", "{k}1", "{k}2", "{k}string"];
/// The elements that the commands use. Each has a weight, a value in a hash, and a number, stored under keys
/// that `SORT … BY` and `GET` patterns refer to. Weights and hash values are themselves taken from this
/// array, so that a stored result of `SORT … GET` can be sorted again.
const ELEMENTS: [&str; 9] = ["a", "b", "hello world", "", "1", "2", "-10", "2.5", "007"];
const NUMBERS: [&str; 9] = ["3", " 4", "-1e3", "0x10", "5", "inf", "", "2", "1.5"];
const INTEGERS: [&str; 14] = [
    "0",
    "1",
    "2",
    "3",
    "-1",
    "-2",
    "-3",
    "5",
    "-7",
    "100",
    "x",
    "",
    "9223372036854775807",
    "-9223372036854775807",
];

fn words(line: &[&str]) -> Vec<String> {
    line.iter().map(|word| (*word).to_owned()).collect()
}

/// Generates options of `LPOS`, some of them invalid.
fn position_options() -> impl Strategy<Value = Vec<String>> {
    let option = (select(&["RANK", "COUNT", "MAXLEN", "maxlen", "FIRST"][..]), select(&INTEGERS[..]));
    prop::collection::vec(option, 0..3)
        .prop_map(|options| options.iter().flat_map(|(name, value)| words(&[name, value])).collect())
}

/// Generates options of `SORT`, most of them valid.
fn sort_options() -> impl Strategy<Value = Vec<String>> {
    let option = prop_oneof![
        4 => select(&["ASC", "DESC", "ALPHA", "alpha", "ALPHA"][..]).prop_map(|word| words(&[word])),
        2 => (select(&INTEGERS[..8]), select(&INTEGERS[..8])).prop_map(|(from, count)| words(&["LIMIT", from, count])),
        4 => select(&["{k}weight:*", "{k}number:*", "{k}hash:*->f", "constant"][..])
            .prop_map(|pattern| words(&["BY", pattern])),
        3 => select(&["#", "{k}weight:*", "{k}hash:*->f", "{k}hash:*->", "{k}hash:*->none", "{k}hash:*", "none", "{k}none:*"][..])
            .prop_map(|pattern| words(&["GET", pattern])),
        1 => select(&KEYS[..2]).prop_map(|key| words(&["STORE", key])),
        1 => select(&["NONSENSE", "GET", "LIMIT"][..]).prop_map(|word| words(&[word])),
    ];
    prop::collection::vec(option, 0..5).prop_map(|options| options.concat())
}

fn command() -> impl Strategy<Value = Vec<String>> {
    let (key, element, integer) = (select(&KEYS[..]), select(&ELEMENTS[..]), select(&INTEGERS[..]));
    let ends = select(&["LEFT", "RIGHT", "left", "middle"][..]);
    let elements = prop::collection::vec(element.clone(), 0..6);
    let push = (select(&["LPUSH", "RPUSH", "RPUSH", "LPUSHX", "RPUSHX"][..]), key.clone(), elements)
        .prop_map(|(name, key, elements)| [words(&[name, key]), words(&elements)].concat());
    let pop = (select(&["LPOP", "RPOP"][..]), key.clone(), prop::collection::vec(integer.clone(), 0..3))
        .prop_map(|(name, key, counts)| [words(&[name, key]), words(&counts)].concat());
    let ranged = (select(&["LRANGE", "LRANGE", "LTRIM"][..]), key.clone(), integer.clone(), integer.clone())
        .prop_map(|(name, key, start, stop)| words(&[name, key, start, stop]));
    let placed = (select(&["LSET", "LREM"][..]), key.clone(), integer.clone(), element.clone())
        .prop_map(|(name, key, integer, element)| words(&[name, key, integer, element]));
    let insert =
        (key.clone(), select(&["BEFORE", "AFTER", "after", "IN"][..]), element.clone(), element.clone())
            .prop_map(|(key, side, pivot, element)| words(&["LINSERT", key, side, pivot, element]));
    let shift = (key.clone(), key.clone(), ends.clone(), ends.clone())
        .prop_map(|(from, to, off, on)| words(&["LMOVE", from, to, off, on]));
    let pop_first =
        (select(&["1", "2", "2", "3", "0", "x"][..]), key.clone(), key.clone(), ends, integer.clone())
            .prop_map(|(keys, one, two, end, count)| words(&["LMPOP", keys, one, two, end, "COUNT", count]));
    let sorted = select(&["{k}1", "{k}2", "{k}set", "{k}scores", "{k}string", "{k}none"][..]);
    let sort = (select(&["SORT", "SORT", "SORT_RO"][..]), sorted, sort_options())
        .prop_map(|(name, key, options)| [words(&[name, key]), options].concat());
    prop_oneof![
        5 => push,
        2 => pop,
        2 => ranged,
        2 => placed,
        1 => insert,
        1 => shift,
        1 => (key.clone(), key.clone()).prop_map(|(from, to)| words(&["RPOPLPUSH", from, to])),
        1 => pop_first,
        1 => (key.clone(), integer).prop_map(|(key, index)| words(&["LINDEX", key, index])),
        1 => key.clone().prop_map(|key| words(&["LLEN", key])),
        2 => (key, element, position_options())
            .prop_map(|(key, element, options)| [words(&["LPOS", key, element]), options].concat()),
        6 => sort,
    ]
}

/// Returns the setup commands for the keys that the random commands read but do not create.
fn surroundings() -> Vec<Vec<String>> {
    let mut all = vec![words(&["SET", "{k}string", "text"])];
    for (at, element) in ELEMENTS.iter().enumerate() {
        let weight = ELEMENTS[(at * 4 + 1) % ELEMENTS.len()];
        all.push(words(&["SET", &format!("{{k}}weight:{element}"), weight]));
        all.push(words(&["SET", &format!("{{k}}number:{element}"), NUMBERS[at]]));
        all.push(words(&["HSET", &format!("{{k}}hash:{element}"), "e", "x", "f", weight]));
    }
    for (score, member) in ELEMENTS[4..8].iter().enumerate() {
        all.push(words(&["SADD", "{k}set", member]));
        all.push(words(&["ZADD", "{k}scores", &score.to_string(), member]));
    }
    all
}

fn borrowed(command: &[String]) -> Vec<&[u8]> {
    command.iter().map(String::as_bytes).collect()
}

/// Returns whether Redis leaves the order unspecified, as it does for a set that is not sorted.
fn is_unordered(command: &[String]) -> bool {
    command[1] == "{k}set" && command.iter().any(|word| word == "constant")
}

#[test]
#[ignore = "needs a Redis: scripts/ci/compare-redis"]
fn lists_are_those_of_a_real_redis() {
    let (mut runner, seed, commands) = runner();
    let (mut redis, mut store) = (Redis::connect(), Store::default());
    for command in surroundings() {
        store.run(&borrowed(&command));
        redis.ask(&borrowed(&command));
    }
    let (strategy, mut log, mut errors) = (command(), Vec::new(), 0);
    for _ in 0..commands {
        let command = strategy.new_tree(&mut runner).unwrap().current();
        if is_unordered(&command) {
            continue;
        }
        let words = borrowed(&command);
        let ours = match store.run(&words).reply {
            // RESP2 has two kinds of nil, which the test's connection does not distinguish.
            Reply::NilArray => Reply::Nil,
            other => other,
        };
        let theirs = redis.ask(&words);
        errors += usize::from(theirs.is_error());
        log.push(format!("{} -> {}", command.join("|"), show(&theirs)));
        let last = log[log.len().saturating_sub(12)..].join("\n");
        assert_eq!(show(&ours), show(&theirs), "SEED={seed}, after {} commands\n{last}", log.len());
    }
    assert!(errors * 3 < log.len() * 2, "{errors} of {} commands fail", log.len());
    println!("{} commands for lists answered alike, {errors} of them with an error (seed {seed})", log.len());
}

#[test]
fn list_commands_reply_to_arbitrary_arguments() {
    // The store checks the invariants of every command: evaluation is deterministic, errors have no effects,
    // and routing knows all accessed keys.
    let mut runner = TestRunner::deterministic();
    let strategy = command();
    let mut store = Store::default();
    store.run(&[b"RPUSH", b"{k}1", b"1", b"a"]);
    let fine = (0..3_000).filter(|_| {
        let command = strategy.new_tree(&mut runner).unwrap().current();
        !store.run(&borrowed(&command)).reply.is_error()
    });
    assert!(fine.count() > 1_500);
}
