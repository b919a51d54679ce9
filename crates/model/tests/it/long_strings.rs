//! Tests long strings, which are stored in pages once they are modified in part. The replies must not depend
//! on this.

use crate::store::{Store, show};
use kvorum_model::{PackedLimits, Reply};
use proptest::prelude::*;
use proptest::sample::select;

/// Generates offsets near page boundaries and near the length at which paging starts.
fn place() -> impl Strategy<Value = usize> {
    let near = select(&[0usize, 2048, 4096, 65_536, 67_584, 100_000, 131_072][..]);
    (near, 0..5usize).prop_map(|(near, by)| (near + by).saturating_sub(2))
}

fn command() -> impl Strategy<Value = String> {
    let key = || select(&["{k}a", "{k}a", "{k}a", "{k}b"][..]);
    let text = || select(&["x", "some text", "\0", "ÿÿ"][..]);
    let change = prop_oneof![
        4 => (key(), place(), text()).prop_map(|(key, at, text)| format!("SETRANGE {key} {at} {text}")),
        3 => (key(), text()).prop_map(|(key, text)| format!("APPEND {key} {text}")),
        3 => (key(), place(), 0..8usize, 0..2u8).prop_map(|(key, at, bit, to)| format!("SETBIT {key} {} {to}", 8 * at + bit)),
        2 => (key(), place(), place(), 0..300u16)
            .prop_map(|(key, one, other, by)| format!("BITFIELD {key} INCRBY u16 {} {by} GET u8 {} SET i9 {} -3", 8 * one + 3, 8 * other, 8 * other + 1)),
    ];
    let whole = select(
        &[
            "GET {k}a",
            "GETV {k}a",
            "STRLEN {k}a",
            "TYPE {k}a",
            "OBJECT ENCODING {k}a",
            "BITCOUNT {k}a",
            "BITPOS {k}a 1",
            "MGET {k}a {k}b",
            "DUMP {k}a",
            "COPY {k}a {k}b REPLACE",
            "RENAME {k}a {k}b",
            "RENAME {k}b {k}a",
            "BITOP XOR {k}b {k}a {k}b",
            "GETEX {k}a PX 50",
            "PERSIST {k}a",
            "PTTL {k}a",
            "SET {k}b short",
            "INCR {k}a",
            "LPUSH {k}a 1",
            "DEL {k}a",
            "GETDEL {k}b",
            "GETSET {k}a short",
        ][..],
    );
    prop_oneof![
        6 => change,
        2 => (key(), place(), place()).prop_map(|(key, start, end)| format!("GETRANGE {key} {start} {end}")),
        1 => (key(), place()).prop_map(|(key, at)| format!("GETBIT {key} {}", 8 * at + 5)),
        1 => (key(), place()).prop_map(|(key, at)| format!("GETRANGE {key} -{at} -1")),
        3 => whole.prop_map(str::to_owned),
    ]
}

fn run(store: &mut Store, line: &str) -> Reply {
    // Split the line at spaces, except for the value `some text`, which is one argument and always the last.
    let words: Vec<&[u8]> = match line.split_once("some text") {
        Some((before, _)) => {
            before.split_terminator(' ').map(str::as_bytes).chain([&b"some text"[..]]).collect()
        }
        None => line.split(' ').map(str::as_bytes).collect(),
    };
    store.run(&words).reply
}

fn stores() -> [Store; 2] {
    [None, Some(PackedLimits::default())].map(Store::packing)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, ..ProptestConfig::default() })]

    #[test]
    fn replies_do_not_depend_on_pages(commands in prop::collection::vec((command(), select(&[0u64, 0, 0, 30][..])), 1..30)) {
        let [mut whole, mut paged] = stores();
        for (line, passes_ms) in [("SETRANGE {k}a 70000 x".to_owned(), 0)].into_iter().chain(commands) {
            let [expected, found] = [&mut whole, &mut paged].map(|store| run(store, &line));
            if expected != found {
                let [expected, found] = [expected, found].map(|reply| show(&reply).chars().take(200).collect::<String>());
                panic!("{line}: {found} instead of {expected}");
            }
            [&mut whole, &mut paged].into_iter().for_each(|store| store.now_ms += passes_ms);
        }
    }
}

#[test]
fn a_change_of_a_long_string_writes_one_page() {
    let mut store = Store::packing(Some(PackedLimits::default()));
    assert_eq!(run(&mut store, &format!("SET s {}x", "\0".repeat(1_000_000))), Reply::Ok);
    let mut changed = |line: &str| {
        let outcome = store.run(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        assert!(!outcome.reply.is_error(), "{line}");
        outcome.elements
    };
    // Splitting the string into pages writes three entries: the record that names the owning key, the only
    // page that is not all zeros, and the changed page.
    assert_eq!(changed("SETBIT s 5 1"), 3);
    for (line, entries) in [
        ("SETBIT s 5 1", 0),
        ("SETBIT s 7000000 1", 1),
        ("APPEND s yz", 1),
        ("SETRANGE s 2047 ab", 2),
        ("BITFIELD s SET u8 0 1 SET u8 4000000 1", 2),
        ("SETRANGE s 9000000 far", 1),
        ("EXPIRE s 100", 0),
        ("RENAME s {s}t", 1),
        ("DEL {s}t", 2),
        // A long gap is neither allocated nor stored.
        ("SETRANGE new 30000000 x", 2),
    ] {
        assert_eq!(changed(line), entries, "{line}");
    }
    assert_eq!(store.orphans(), 0);
}
