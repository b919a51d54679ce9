//! Tests `DUMP` and `RESTORE` against a real Redis, in both directions. `scripts/ci/compare-redis` starts one
//! and runs the ignored tests.

use crate::compare::{Redis, as_resp2, runner};
use crate::store::{Store, show};
use crc::{CRC_64_REDIS, Crc};
use kvorum_model::{Reply, double_text};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use std::path::Path;

/// A database under comparison: Kvorum's test store or a real Redis.
trait Side {
    fn ask(&mut self, words: &[&[u8]]) -> Reply;

    fn dump(&mut self, key: &[u8]) -> Vec<u8> {
        match self.ask(&[b"DUMP", key]) {
            Reply::Bulk(payload) => payload.to_vec(),
            other => panic!("DUMP answers {}", show(&other)),
        }
    }

    fn restore(&mut self, key: &[u8], payload: &[u8]) -> Reply {
        self.ask(&[b"RESTORE", key, b"0", payload, b"REPLACE"])
    }

    /// Returns the type and contents of a key, in an order that is the same on both sides.
    fn holds(&mut self, key: &[u8]) -> (String, Vec<String>) {
        let kind = show(&self.ask(&[b"TYPE", key]));
        let (read, width): (&[&[u8]], _) = match &kind[..] {
            "string" => (&[b"GET", key], 0),
            "list" => (&[b"LRANGE", key, b"0", b"-1"], 0),
            "set" => (&[b"SMEMBERS", key], 1),
            "hash" => (&[b"HGETALL", key], 2),
            "stream" => (&[b"XRANGE", key, b"-", b"+"], 0),
            "zset" => (&[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"], 0),
            other => panic!("a {other}"),
        };
        let Reply::Array(items) = as_resp2(&self.ask(read)) else {
            return (kind, vec![show(&self.ask(read))]);
        };
        let is_scored = kind == "zset";
        let parts = items.iter().enumerate().map(|(at, item)| match item {
            Reply::Double(score) => double_text(*score),
            Reply::Bulk(text) if is_scored && at % 2 == 1 => {
                double_text(std::str::from_utf8(text).unwrap().parse().unwrap())
            }
            other => show(other),
        });
        let mut parts: Vec<String> = parts.collect();
        if width > 0 {
            let mut groups: Vec<_> = parts.chunks(width).map(<[String]>::to_vec).collect();
            groups.sort();
            parts = groups.concat();
        }
        (kind, parts)
    }
}

impl Side for Redis {
    fn ask(&mut self, words: &[&[u8]]) -> Reply {
        Redis::ask(self, words)
    }
}

impl Side for Store {
    fn ask(&mut self, words: &[&[u8]]) -> Reply {
        self.run(words).reply
    }
}

/// Generates elements with different encodings: short strings, long strings, and integers of all widths.
fn element() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        3 => any::<i64>().prop_map(|number| number.to_string().into_bytes()),
        3 => (-10_000i64..10_000).prop_map(|number| number.to_string().into_bytes()),
        3 => prop::collection::vec(any::<u8>(), 0..70),
        1 => "[ab]{0,300}".prop_map(String::into_bytes),
        1 => (0usize..10_000).prop_map(|length| vec![b'x'; length]),
    ]
}

/// Generates a command that creates a value, without its key.
fn value() -> impl Strategy<Value = (&'static str, Vec<Vec<u8>>)> {
    // In some encodings Redis distinguishes −0 from 0, which also affects the order of members.
    let score =
        || any::<f64>().prop_filter("a number", |score| !score.is_nan()).prop_map(|score| score + 0.0);
    let scored = (score(), element()).prop_map(|(score, member)| [double_text(score).into_bytes(), member]);
    prop_oneof![
        element().prop_map(|value| ("SET", vec![value])),
        prop::collection::vec(element(), 1..300).prop_map(|all| ("RPUSH", all)),
        prop::collection::vec(element(), 1..300).prop_map(|all| ("SADD", all)),
        prop::collection::vec((-99_999i64..99_999).prop_map(|each| each.to_string().into_bytes()), 1..600)
            .prop_map(|all| ("SADD", all)),
        prop::collection::vec([element(), element()], 1..300).prop_map(|all| ("HSET", all.concat())),
        prop::collection::vec(scored, 1..200).prop_map(|all| ("ZADD", all.concat())),
    ]
}

#[test]
#[ignore = "needs a Redis: scripts/ci/compare-redis"]
fn dumps_round_trip_through_a_real_redis() {
    let (mut runner, seed, commands) = runner();
    let (mut redis, mut store) = (Redis::connect(), Store::default());
    for number in 0..commands / 20 {
        let (name, words) = value().new_tree(&mut runner).unwrap().current();
        let mut command: Vec<&[u8]> = vec![name.as_bytes(), b"k"];
        command.extend(words.iter().map(Vec::as_slice));
        for side in [&mut redis as &mut dyn Side, &mut store] {
            side.ask(&[b"DEL", b"k", b"other"]);
            side.ask(&command);
        }
        let expected = redis.holds(b"k");
        assert_eq!(store.holds(b"k"), expected, "SEED={seed}, value {number}");
        let (theirs, ours) = (redis.dump(b"k"), store.dump(b"k"));
        assert_eq!(store.restore(b"other", &theirs), Reply::Ok, "SEED={seed}, value {number}");
        assert_eq!(store.holds(b"other"), expected, "SEED={seed}, value {number}: theirs");
        assert_eq!(redis.restore(b"other", &ours), Reply::Ok, "SEED={seed}, value {number}");
        assert_eq!(redis.holds(b"other"), expected, "SEED={seed}, value {number}: ours");
    }
    println!("{} values went both ways (seed {seed})", commands / 20);
}

/// The fuzzer's corpus has an example of each encoding, including those of earlier releases.
#[test]
#[ignore = "needs a Redis: scripts/ci/compare-redis"]
fn payloads_are_read_as_a_real_redis_reads_them() {
    let (mut redis, mut store) = (Redis::connect(), Store::default());
    let mut compared = 0;
    for file in
        std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus/rdb")).unwrap()
    {
        let path = file.unwrap().path();
        let mut payload = std::fs::read(&path).unwrap();
        payload.extend(10u16.to_le_bytes());
        payload.extend(Crc::<u64>::new(&CRC_64_REDIS).checksum(&payload).to_le_bytes());
        let theirs = redis.restore(b"k", &payload);
        let is_newer = path.ends_with("set_listpack") || path.to_string_lossy().ends_with("with_times");
        if is_newer || theirs.is_error() {
            assert!(is_newer || path.ends_with("libraries"), "{}: {}", path.display(), show(&theirs));
            continue;
        }
        assert_eq!(store.restore(b"k", &payload), Reply::Ok, "{}", path.display());
        assert_eq!(store.holds(b"k"), redis.holds(b"k"), "{}", path.display());
        compared += 1;
    }
    assert!(compared >= 18, "only {compared} payloads");
}
