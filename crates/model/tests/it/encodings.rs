//! Runs the same commands on collections that are stored as a single value (packed) and on collections with
//! one entry per element (expanded). The replies must not depend on the encoding.

use crate::store::{Store, show};
use kvorum_model::{PackedLimits, Reply};
use proptest::prelude::*;
use proptest::sample::select;
use std::collections::BTreeSet;

/// Generates the size limits up to which a collection is stored as a single value (packed): always packed (as
/// in releases that cannot store one entry per element), never packed, few elements, and the default.
pub(crate) fn limits() -> impl Strategy<Value = Option<PackedLimits>> {
    select(&LIMITS[..])
}

const LIMITS: [Option<PackedLimits>; 4] = [
    None,
    Some(PackedLimits { bytes_max: 1024, elements_max: 0 }),
    Some(PackedLimits { bytes_max: 1024, elements_max: 3 }),
    Some(PackedLimits { bytes_max: 1024, elements_max: 128 }),
];

type Words = Vec<Vec<u8>>;

fn words(line: &str) -> Words {
    line.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

/// Generates commands that affect the lifetime of a collection: they create, copy, rename, replace and delete
/// it.
fn command() -> impl Strategy<Value = Words> {
    let key = || select(&["{k}a", "{k}b", "{k}c", "elsewhere"][..]);
    let element = || select(&["1", "2", "-7", "10", "300"][..]);
    let elements = prop::collection::vec(element(), 1..6).prop_map(|all| all.join(" "));
    let many =
        (1..200usize).prop_map(|count| (0..count).map(|at| at.to_string()).collect::<Vec<_>>().join(" "));
    let pushed = prop_oneof![5 => elements, 1 => many];
    let alone = select(
        &[
            "DEL",
            "UNLINK",
            "TYPE",
            "OBJECT ENCODING",
            "EXISTS",
            "PERSIST",
            "LLEN",
            "LPOP",
            "RPOP",
            "DUMP",
            "SORT",
            "TTL",
            "GETDEL",
            "STRLEN",
        ][..],
    );
    let pair = select(&["RENAME", "RENAMENX", "COPY", "RPOPLPUSH", "SUNIONSTORE", "ZUNIONSTORE"][..]);
    prop_oneof![
        5 => (select(&["LPUSH", "RPUSH", "RPUSHX"][..]), key(), pushed).prop_map(|(name, key, all)| format!("{name} {key} {all}")),
        3 => (alone, key()).prop_map(|(name, key)| format!("{name} {key}")),
        3 => (pair, key(), key()).prop_map(|(name, from, to)| match name {
            "ZUNIONSTORE" => format!("{name} {to} 1 {from}"),
            _ => format!("{name} {from} {to}"),
        }),
        1 => (key(), key()).prop_map(|(from, to)| format!("COPY {from} {to} REPLACE")),
        1 => (key(), key()).prop_map(|(from, to)| format!("SORT {from} STORE {to}")),
        1 => (key(), 0..200i64, -5..200i64).prop_map(|(key, start, stop)| format!("LTRIM {key} {start} {stop}")),
        1 => (key(), element(), -2..3i64).prop_map(|(key, element, count)| format!("LREM {key} {count} {element}")),
        1 => (key(), element(), element()).prop_map(|(key, pivot, new)| format!("LINSERT {key} AFTER {pivot} {new}")),
        1 => (key(), 1..200usize).prop_map(|(key, count)| format!("LPOP {key} {count}")),
        1 => (key(), -5..20i64).prop_map(|(key, ms)| format!("PEXPIRE {key} {ms}")),
        1 => key().prop_map(|key| format!("SET {key} text")),
    ]
    .prop_map(|line| words(&line))
}

fn borrowed(words: &Words) -> Vec<&[u8]> {
    words.iter().map(Vec::as_slice).collect()
}

/// Regression test: copying a list read all of its stored elements, including removed ones that a range
/// deletion (purge marker) covered.
#[test]
fn a_copy_excludes_elements_removed_earlier_in_the_transaction() {
    for (cut, left) in [("LPOP {k}a 128", 42), ("RPOP {k}a 130", 40), ("LTRIM {k}a 129 168", 40)] {
        let mut store = Store::packing(LIMITS[2]);
        let all: Vec<_> = (0..170).map(|at| at.to_string()).collect();
        store.run(&borrowed(&words(&format!("RPUSH {{k}}a {}", all.join(" ")))));
        let commands = [cut, "COPY {k}a {k}b", "LLEN {k}b", "OBJECT ENCODING {k}a"].map(words);
        let (replies, _) = store.transaction(&commands.each_ref().map(borrowed));
        assert_eq!(replies[1..3], [Reply::Integer(1), Reply::Integer(left)], "{cut}");
        assert!(!matches!(replies[3], Reply::Error(_)), "{cut}: {:?}", replies[3]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

    #[test]
    fn replies_do_not_depend_on_the_encoding(
        commands in prop::collection::vec((command(), 0..8u64), 1..50),
        together in any::<bool>(),
    ) {
        let mut replies: Vec<Vec<Reply>> = Vec::new();
        for limits in LIMITS {
            let mut store = Store::packing(limits);
            let mut own = Vec::new();
            if together {
                for some in commands.chunks(7) {
                    let some: Vec<_> = some.iter().map(|(words, _)| borrowed(words)).collect();
                    own.extend(store.transaction(&some).0);
                }
            } else {
                for (words, ms) in &commands {
                    own.push(store.run(&borrowed(words)).reply);
                    store.now_ms += ms;
                }
            }
            for key in ["{k}a", "{k}b", "{k}c", "elsewhere"] {
                own.push(store.run(&[b"LRANGE", key.as_bytes(), b"0", b"-1"]).reply);
            }
            replies.push(own);
        }
        for other in &replies[1..] {
            prop_assert_eq!(other, &replies[0]);
        }
    }
}

#[test]
fn commands_that_delete_leave_no_elements_behind() {
    let usual = LIMITS[3];
    for end in [
        "DEL a",
        "UNLINK a",
        "PEXPIRE a -1",
        "DELEX a",
        "LTRIM a 1 0",
        "LPOP a 1000",
        "LREM a 0 x",
        "SORT none STORE a",
        "COPY short a REPLACE",
        "RENAME short a",
        "RESTORE a 0 $ REPLACE",
    ] {
        let mut store = Store::packing(usual);
        let mut push = words("RPUSH a");
        push.resize(500, b"x".to_vec());
        assert_eq!(store.run(&borrowed(&push)).reply, Reply::Integer(498));
        assert_eq!(store.run(&borrowed(&words("RPUSH short y"))).reply, Reply::Integer(1));
        let Reply::Bulk(dump) = store.run(&[b"DUMP", b"short"]).reply else { panic!("no dump") };
        assert_eq!(store.run(&borrowed(&words("LINDEX a -1"))).reply, Reply::bulk("x"));
        let mut end = words(end);
        end.iter_mut().filter(|word| *word == b"$").for_each(|word| *word = dump.to_vec());
        let outcome = store.run(&borrowed(&end));
        assert!(!outcome.reply.is_error(), "{}", show(&outcome.reply));
        // No entry of the old collection may remain. Its purge marker (range deletion) does not count,
        // because the engine drops it.
        assert_eq!(store.orphans(), 0, "{end:?}");
    }
}

#[test]
fn a_renamed_list_costs_three_entries() {
    let mut store = Store::packing(LIMITS[1]);
    let push = words("RPUSH {k}a 1 2 3 4 5 6 7 8 9 10");
    store.run(&borrowed(&push));
    let outcome = store.run(&borrowed(&words("RENAME {k}a {k}b")));
    assert_eq!(outcome.effects.len(), 2);
    assert_eq!(
        store.run(&borrowed(&words("LRANGE {k}b 8 9"))).reply,
        Reply::Array(vec![Reply::bulk("9"), Reply::bulk("10")])
    );
    assert_eq!(store.run(&borrowed(&words("DEL {k}b"))).reply, Reply::Integer(1));
    assert_eq!(store.orphans(), 0);
}

#[test]
fn a_change_of_a_large_collection_writes_few_entries() {
    let mut store = Store::packing(LIMITS[3]);
    let numbers: Vec<_> = (0..3_000).map(|number| number.to_string()).collect();
    let all = numbers.join(" ");
    let pairs = numbers.iter().map(|number| format!("{number} {number}")).collect::<Vec<_>>().join(" ");
    for line in [
        format!("RPUSH l {all}"),
        format!("SADD s {all}"),
        format!("HSET h {pairs}"),
        format!("ZADD z {pairs}"),
    ] {
        assert_eq!(store.run(&borrowed(&words(&line))).reply, Reply::Integer(3_000));
    }
    // Each command with the number of entries that it must write, not counting the collection's metadata
    // entry. `DEL` writes two: it deletes the record of the owning key, and adds a purge marker (range
    // deletion).
    for (line, elements) in [
        ("LPUSH l x", 1),
        ("RPOP l", 1),
        ("LSET l 7 y", 1),
        ("LTRIM l 500 -1", 1),
        ("LINSERT l BEFORE 501 z", 3),
        ("SADD s x", 1),
        ("SPOP s", 1),
        ("HSET h 7 y", 1),
        ("HINCRBY h 8 1", 1),
        ("HDEL h 7 8", 2),
        ("ZADD z 5 x", 2),
        ("ZINCRBY z 1 x", 3),
        ("ZPOPMIN z", 2),
        ("EXPIRE l 10", 0),
        ("DEL l", 2),
        ("DEL s", 2),
        ("DEL h", 2),
        ("DEL z", 2),
    ] {
        let outcome = store.run(&borrowed(&words(line)));
        assert!(!outcome.reply.is_error(), "{line}: {}", show(&outcome.reply));
        assert_eq!((outcome.effects.len(), outcome.elements), (1, elements), "{line}");
    }
    assert_eq!(store.orphans(), 0);
}

#[test]
fn a_scan_returns_each_element_once() {
    for limits in LIMITS {
        let mut store = Store::packing(limits);
        let all: BTreeSet<String> = (0..500).map(|number| format!("member:{number}")).collect();
        let add = format!("SADD s {}", all.iter().cloned().collect::<Vec<_>>().join(" "));
        store.run(&borrowed(&words(&add)));
        let (mut cursor, mut seen, mut calls) = ("0".to_owned(), Vec::new(), 0);
        loop {
            let Reply::Array(parts) =
                store.run(&borrowed(&words(&format!("SSCAN s {cursor} COUNT 20")))).reply
            else {
                panic!("no scan")
            };
            let [Reply::Bulk(next), Reply::Array(found)] = &parts[..] else { panic!("{parts:?}") };
            seen.extend(found.iter().map(|member| show(member).trim_matches('"').to_owned()));
            calls += 1;
            cursor = String::from_utf8(next.to_vec()).unwrap();
            if cursor == "0" {
                break;
            }
        }
        assert_eq!((seen.len(), seen.into_iter().collect::<BTreeSet<_>>()), (500, all));
        assert_eq!(calls > 1, limits.is_some());
    }
}

/// Regression test: BullMQ reads the children of a job with one scan, relying on Redis to return up to 128
/// regardless of `COUNT`.
#[test]
fn one_scan_returns_a_collection_that_redis_would_keep_as_one_value() {
    for limits in LIMITS {
        let mut store = Store::packing(limits);
        let member = |number, bytes| format!("{number:0bytes$}");
        let add = |key, count, bytes| {
            format!("SADD {key} {}", (0..count).map(|at| member(at, bytes)).collect::<Vec<_>>().join(" "))
        };
        store.run(&borrowed(&words(&add("short", 65, 60))));
        store.run(&borrowed(&words(&add("long", 65, 5_000))));
        let scanned = |store: &mut Store, line| match store.run(&borrowed(&words(line))).reply {
            Reply::Array(parts) => match &parts[..] {
                [Reply::Bulk(next), Reply::Array(found)] => (next == "0", found.len()),
                _ => panic!("{parts:?}"),
            },
            other => panic!("{}", show(&other)),
        };
        assert_eq!(scanned(&mut store, "SSCAN short 0 COUNT 10"), (true, 65));
        let (is_whole, found) = scanned(&mut store, "SSCAN long 0 COUNT 10");
        assert_eq!((is_whole, found), if limits.is_some() { (false, 10) } else { (true, 65) });
        // Regression test: only the total size, not the size of each member, decided whether a scan returned
        // the whole set, so BullMQ received all children of a job again as its second page.
        store.run(&borrowed(&words(&add("just-too-long", 72, 65))));
        let page = scanned(&mut store, "SSCAN just-too-long 0 COUNT 50");
        assert_eq!(page, if limits.is_some() { (false, 50) } else { (true, 72) });
    }
}

#[test]
fn large_packed_values_of_earlier_releases_are_read_and_expanded_on_write() {
    let mut store = Store::default();
    let mut push = words("RPUSH a");
    push.resize(3_000, vec![b'x'; 300]);
    assert_eq!(store.run(&borrowed(&push)).reply, Reply::Integer(2_998));
    store.limits = LIMITS[3];
    assert_eq!(store.run(&borrowed(&words("LLEN a"))).reply, Reply::Integer(2_998));
    assert_eq!(store.run(&borrowed(&words("LPUSH a first"))).reply, Reply::Integer(2_999));
    assert_eq!(store.run(&borrowed(&words("LINDEX a 0"))).reply, Reply::bulk("first"));
    // Grow the list beyond the maximum size at which it can be stored as a single value.
    let mut push = words("RPUSH a");
    push.resize(1_002, vec![b'y'; 1_000]);
    assert_eq!(store.run(&borrowed(&push)).reply, Reply::Integer(3_999));
    assert_eq!(store.run(&borrowed(&words("RPOP a"))).reply, Reply::Bulk(vec![b'y'; 1_000].into()));
}

/// Creates a store with sets and sorted sets of 3,000 and of three members, 3,000 geospatial positions, and a
/// string of one megabyte.
fn large_and_small(limits: Option<PackedLimits>) -> Store {
    let (mut store, mut dice) = (Store::packing(limits), fastrand::Rng::with_seed(8));
    let all = |each: &mut dyn FnMut(usize) -> String| (0..3_000).map(each).collect::<Vec<_>>().join(" ");
    for line in [
        format!("SADD s {}", all(&mut |at| format!("m{at}"))),
        format!("ZADD z {}", all(&mut |at| format!("0.{at}1 m{at}"))),
        format!("GEOADD g {}", all(&mut |at| format!("{} {} m{at}", 9.0 + dice.f64(), 49.0 + dice.f64()))),
        "GEOADD g 180 3 east -179.999 3 west".into(),
        "SADD t m7 m2999 other".into(),
        "ZADD y 0.1 m7 0.7 m8 3 other".into(),
        format!("SET b {}", "b".repeat(1 << 20)),
        "SETRANGE b 9000 \0\0\x7f\x7f".into(),
        format!("SETRANGE b 0 {}", "\0".repeat(5_000)),
    ] {
        assert!(!store.run(&borrowed(&words(&line))).reply.is_error());
    }
    store
}

// Regression test: each of these commands used to read all elements of its keys.
#[test]
fn commands_on_few_elements_read_few_entries() {
    let (mut packed, mut expanded) = (large_and_small(None), large_and_small(LIMITS[3]));
    let sorted = |reply: Reply| match reply {
        Reply::Set(all) => format!("{:?}", all.iter().map(show).collect::<BTreeSet<_>>()),
        other => show(&other),
    };
    for line in [
        "SINTER s t",
        "SINTER s none",
        "SINTERCARD 3 s t s",
        "SDIFF t s",
        "ZINTER 3 z y s WEIGHTS 3 1e16 0.3 WITHSCORES",
        "ZDIFF 2 y z WITHSCORES",
        "ZINTERCARD 2 z t",
        "OBJECT ENCODING s",
        "OBJECT ENCODING z",
        "GEOSEARCH g FROMLONLAT 9.5 49.5 BYRADIUS 2 km WITHDIST",
        "GEOSEARCH g FROMMEMBER m9 BYBOX 3 4 km COUNT 2 ANY",
        "GEOSEARCH g FROMMEMBER none BYBOX 3 4 km",
        "GEORADIUSBYMEMBER g west 1 km",
        "BITCOUNT b 71990 72030 BIT",
        "BITPOS b 1",
        "BITPOS b 1 72003 -1 BIT",
        "BITFIELD_RO b GET i63 16381 GET u8 72013 GET u9 8388603",
        // In these commands, the destination is also a source that was read only in part.
        "GEOSEARCHSTORE g g FROMMEMBER m9 BYRADIUS 2 km",
        "ZRANGE g 0 -1 WITHSCORES",
        "ZINTERSTORE z 2 y z",
        "ZRANGE z 0 -1 WITHSCORES",
        "SDIFFSTORE s t s",
        "SMEMBERS s",
    ] {
        let line = words(line);
        expanded.take_looked_at();
        let found = sorted(expanded.run(&borrowed(&line)).reply);
        assert_eq!(found, sorted(packed.run(&borrowed(&line)).reply));
        // The test store evaluates each command several times, so the limit allows for repeated reads.
        let looked_at = expanded.take_looked_at();
        assert!(looked_at < 400, "{}: {looked_at} entries", String::from_utf8_lossy(&line[0]));
    }
    assert_eq!(expanded.orphans(), 0);
}
