//! Compares bitmaps, HyperLogLogs and other strings with those of a real Redis. `scripts/ci/compare-redis`
//! starts one and runs the ignored tests.

use crate::compare::{Redis, as_resp2, runner};
use crate::store::{Store, show};
use kvorum_model::Reply;
use proptest::prelude::*;
use proptest::strategy::ValueTree;

/// Kvorum's test store and a real Redis, which receive the same commands.
struct Pair {
    redis: Redis,
    store: Store,
}

impl Pair {
    fn connect() -> Pair {
        Pair { redis: Redis::connect(), store: Store::default() }
    }

    fn ask(&mut self, words: &[&[u8]]) -> (Reply, Reply) {
        let ours = as_resp2(&self.store.run(words).reply);
        (ours, as_resp2(&self.redis.ask(words)))
    }

    /// Sends a command to both sides and asserts that the replies are identical.
    fn same(&mut self, words: &[&[u8]]) -> Reply {
        let (ours, theirs) = self.ask(words);
        if ours != theirs {
            let line = words.iter().map(|word| word.escape_ascii().to_string()).collect::<Vec<_>>().join(" ");
            panic!("{line:.200}: ours {:.2000}\ntheirs {:.2000}", show(&ours), show(&theirs));
        }
        ours
    }
}

fn line(parts: Vec<String>) -> Vec<Vec<u8>> {
    parts.into_iter().flat_map(|part| part.split(' ').map(Vec::from).collect::<Vec<_>>()).collect()
}

fn key() -> impl Strategy<Value = String> {
    prop::sample::select(&["a", "b", "c"][..]).prop_map(str::to_owned)
}

fn one_of(words: &'static [&'static str]) -> impl Strategy<Value = String> {
    prop::sample::select(words).prop_map(str::to_owned)
}

fn place() -> impl Strategy<Value = String> {
    prop_oneof![
        20 => (-70..140i64).prop_map(|place| place.to_string()),
        1 => one_of(&["x", "01", "-0", "9223372036854775807", "-9223372036854775808"]),
    ]
}

/// An operation of `BITFIELD`, most of them well formed.
fn field() -> impl Strategy<Value = String> {
    let encoding = || (one_of(&["i", "u"]), 0..=65u32).prop_map(|(sign, bits)| format!("{sign}{bits}"));
    let offset = || {
        prop_oneof![
            (0..200u32).prop_map(|at| at.to_string()),
            (0..9u32).prop_map(|at| format!("#{at}")),
            place()
        ]
    };
    let number = prop_oneof![
        -300..300i64,
        any::<i64>(),
        any::<i64>().prop_map(|number| number >> 32),
        Just(i64::MAX),
        Just(i64::MIN)
    ];
    prop_oneof![
        3 => (encoding(), offset()).prop_map(|(encoding, at)| format!("GET {encoding} {at}")),
        6 => (one_of(&["SET", "INCRBY"]), encoding(), offset(), number)
            .prop_map(|(name, encoding, at, number)| {
                // Avoid the most negative numbers: Redis treats them as too large, so `SAT` sets the highest
                // integer instead of the lowest.
                let number = if name == "SET" { number.max(i64::MIN / 2) } else { number };
                format!("{name} {encoding} {at} {number}")
            }),
        3 => one_of(&["OVERFLOW WRAP", "OVERFLOW SAT", "overflow fail", "OVERFLOW none"]),
    ]
}

fn number() -> impl Strategy<Value = String> {
    prop_oneof![
        4 => (any::<i16>(), 0..5usize).prop_map(|(number, digits)| format!("{:.digits$}", f64::from(number) / 640.0)),
        2 => (any::<i32>(), -30..30i32).prop_map(|(number, power)| format!("{number}e{power}")),
        1 => any::<i64>().prop_map(|number| number.to_string()),
        1 => one_of(&["inf", "-inf", "nan", "x", "", "1e4932", "-1e4932", "0x1.8p3", "1e-4940", "3.0e3", " 1"]),
    ]
}

/// Generates string commands that can be compared by their replies alone.
fn command() -> impl Strategy<Value = Vec<Vec<u8>>> {
    let set = prop::collection::vec(prop_oneof![Just(0u8), Just(0xff), any::<u8>()], 0..16);
    let letters = (key(), "[ab]{0,12}").prop_map(|(key, value)| line(vec![format!("SET {key}"), value]));
    let unit = prop::option::of(one_of(&["BYTE", "BIT", "bit", "BITS"]));
    let range = prop::collection::vec(place(), 0..3);
    let bits = (one_of(&["BITCOUNT", "BITPOS"]), key(), one_of(&["0", "1"]), range, unit).prop_map(
        |(name, key, bit, range, unit)| {
            let bit = (name == "BITPOS").then_some(bit);
            let all = [name, key].into_iter().chain(bit).chain(range).chain(unit);
            line(all.collect())
        },
    );
    let sources = prop::collection::vec(key(), 1..4);
    let options =
        prop::collection::vec(one_of(&["LEN", "IDX", "MINMATCHLEN 2", "WITHMATCHLEN", "IDX"]), 0..3);
    prop_oneof![
        3 => (key(), set).prop_map(|(key, value)| vec![b"SET".to_vec(), key.into_bytes(), value]),
        1 => letters,
        2 => key().prop_map(|key| line(vec!["GET".into(), key])),
        1 => key().prop_map(|key| line(vec!["DEL".into(), key])),
        3 => (key(), place(), one_of(&["0", "1", "1", "2"]))
            .prop_map(|(key, at, bit)| line(vec!["SETBIT".into(), key, at, bit])),
        1 => (key(), place()).prop_map(|(key, at)| line(vec!["GETBIT".into(), key, at])),
        4 => bits,
        2 => (one_of(&["AND", "or", "XOR", "NOT", "NAND"]), key(), sources)
            .prop_map(|(name, key, sources)| line([vec!["BITOP".into(), name, key], sources].concat())),
        5 => (one_of(&["BITFIELD", "BITFIELD", "BITFIELD_RO"]), key(), prop::collection::vec(field(), 0..4))
            .prop_map(|(name, key, fields)| line([vec![name, key], fields].concat())),
        2 => (key(), key(), options)
            .prop_map(|(left, right, options)| line([vec!["LCS".into(), left, right], options].concat())),
        4 => (one_of(&["n", "n", "m", "a"]), number()).prop_map(|(key, by)| {
            vec![b"INCRBYFLOAT".to_vec(), key.into_bytes(), by.into_bytes()]
        }),
        1 => (one_of(&["n", "m"]), number())
            .prop_map(|(key, number)| vec![b"SET".to_vec(), key.into_bytes(), number.into_bytes()]),
    ]
}

#[test]
#[ignore = "needs a Redis: scripts/ci/compare-redis"]
fn strings_are_those_of_a_real_redis() {
    let (mut runner, seed, commands) = runner();
    let (mut pair, strategy, mut fine) = (Pair::connect(), command(), 0);
    for _ in 0..commands {
        let words = strategy.new_tree(&mut runner).unwrap().current();
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        // Since 7.2, Redis validates all arguments of these commands before it looks up the key. The Redis
        // under test may be older.
        let may_be_lax = matches!(words[0], b"BITCOUNT" | b"BITPOS");
        if may_be_lax && matches!(pair.ask(&words), (Reply::Error(_), Reply::Integer(-1 | 0))) {
            continue;
        }
        fine += usize::from(!pair.same(&words).is_error());
    }
    assert!(fine > commands / 3, "only {fine} of {commands} commands did anything");
    println!("{commands} commands on strings answered alike (seed {seed})");
}

/// Adds elements to `key` on both sides, and compares all bytes.
fn add(pair: &mut Pair, key: &[u8], elements: &[Vec<u8>]) {
    let words: Vec<&[u8]> = [b"PFADD", key].into_iter().chain(elements.iter().map(Vec::as_slice)).collect();
    pair.same(&words);
    pair.same(&[b"GET", key]);
}

/// Compares the counts. Redis caches the count in the value, so it counts a copy.
fn count(pair: &mut Pair, key: &[u8]) {
    let ours = pair.store.run(&[b"PFCOUNT", key]).reply;
    pair.redis.ask(&[b"COPY", key, b"copy", b"REPLACE"]);
    assert_eq!(ours, pair.redis.ask(&[b"PFCOUNT", b"copy"]), "PFCOUNT {}", key.escape_ascii());
    // Check that the count cached by Redis is read correctly.
    let Reply::Bulk(counted) = pair.redis.ask(&[b"GET", b"copy"]) else { panic!("no copy") };
    pair.store.run(&[b"SET", b"copy", &counted]);
    assert_eq!(ours, pair.store.run(&[b"PFCOUNT", b"copy"]).reply);
}

#[test]
#[ignore = "needs a Redis: scripts/ci/compare-redis"]
fn hyperloglogs_are_those_of_a_real_redis() {
    const ELEMENTS_MAX: usize = 100_000;
    let (mut runner, seed, _) = runner();
    let mut pair = Pair::connect();
    let element = prop::collection::vec(any::<u8>(), 0..24);
    let elements = |number: usize, runner: &mut _| {
        (0..number).map(|_| element.new_tree(runner).unwrap().current()).collect::<Vec<_>>()
    };
    let (mut added, mut parts) = (0, 0);
    while added < ELEMENTS_MAX {
        // Add single elements at first, then ever larger batches. Each batch is also added to one of several
        // other keys, which are merged.
        let part = elements(1 + added / 64, &mut runner);
        added += part.len();
        parts += 1;
        add(&mut pair, b"all", &part);
        count(&mut pair, b"all");
        let own = format!("part{}", parts % 7);
        add(&mut pair, own.as_bytes(), &part);
        if parts % 5 == 0 {
            let other = format!("part{}", (parts + 3) % 7);
            let names: [&[u8]; 3] = [b"PFCOUNT", own.as_bytes(), other.as_bytes()];
            pair.same(&names);
            pair.same(&[b"PFMERGE", b"merged", own.as_bytes(), other.as_bytes()]);
            pair.same(&[b"GET", b"merged"]);
            pair.same(&[b"PFDEBUG", b"ENCODING", b"merged"]);
        }
        if parts % 50 == 0 {
            pair.same(&[b"DEL", b"merged", own.as_bytes()]);
        }
    }
    pair.same(&[b"PFDEBUG", b"GETREG", b"all"]);
    println!("HyperLogLogs of up to {added} elements are the same (seed {seed})");
}
