//! The limits of JSON documents and Bloom filters, and their encodings in Redis.

use crate::store::{Store, show};
use kvorum_model::rdb::seal_payload;
use kvorum_model::{PackedLimits, Reply, WriteLimits};
use kvorum_testkit::corpus;

fn store() -> Store {
    Store::packing(Some(PackedLimits::default()))
}

fn run(store: &mut Store, words: &[&str]) -> String {
    let words: Vec<_> = words.iter().map(|word| word.as_bytes()).collect();
    show(&store.run(&words).reply)
}

fn bulk(reply: Reply) -> Vec<u8> {
    match reply {
        Reply::Bulk(bytes) => bytes.into(),
        other => panic!("{}", show(&other)),
    }
}

/// Restores a payload of the fuzzing corpus. Redis 8.8 has written `json_cbor` and `bloom`.
fn restore_sample(store: &mut Store, name: &str) {
    let payload = seal_payload(std::fs::read(corpus("rdb").join(name)).unwrap());
    assert_eq!(store.run(&[b"RESTORE", name.as_bytes(), b"0", &payload]).reply, Reply::Ok);
}

fn nested(depth: usize) -> String {
    "[".repeat(depth) + &"]".repeat(depth)
}

fn numbers(range: std::ops::Range<u32>) -> String {
    Vec::from_iter(range.map(|number| number.to_string())).join(" ")
}

/// Returns how many of the items a filter reports.
fn count_found(store: &mut Store, key: &str, items: std::ops::Range<u32>) -> usize {
    let Reply::Array(found) = store.call(&format!("BF.MEXISTS {key} {}", numbers(items))) else {
        panic!("no array")
    };
    found.iter().filter(|reply| **reply == Reply::Boolean(true)).count()
}

#[test]
fn the_cbor_of_redis_is_read_with_all_typed_arrays() {
    let mut store = store();
    restore_sample(&mut store, "json_cbor");

    let expected = concat!(
        r#"{"text":"é\n","big":18446744073709551615,"low":-9223372036854775808,"float":0.1,"#,
        r#""mixed":[null,true,1,2.5,{}],"u8":[200,1],"i8":[-1,1],"i16":[-300,1],"u16":[60000,1],"i32":[-70000,1],"#,
        r#""u32":[4000000000,1],"i64":[-5000000000,1],"u64":[18446744073709551615,1],"f64":[0.1,0.2],"#,
        r#""f16":[0.5,-1.25],"bf16":[0.5,-1.25],"f32":[0.5,-1.25]}"#,
    );
    assert_eq!(String::from_utf8(bulk(store.call("JSON.GET json_cbor"))).unwrap(), expected);
}

#[test]
fn a_filter_has_the_same_bits_as_in_redis() {
    let mut store = store();
    restore_sample(&mut store, "bloom");
    store.call("BF.RESERVE own 0.001 10");
    store.call(&format!("BF.MADD own {}", numbers(0..40)));

    assert_eq!(count_found(&mut store, "bloom", 0..40), 40);
    assert_eq!(bulk(store.call("DUMP own")), bulk(store.call("DUMP bloom")));
}

#[test]
fn a_growing_filter_keeps_its_items_and_its_error_rate() {
    let mut store = store();
    for first in (0..10_000).step_by(500) {
        store.call(&format!("BF.INSERT seen CAPACITY 300 ERROR 0.01 ITEMS {}", numbers(first..first + 500)));
    }
    store.call("COPY seen copy");
    let payload = bulk(store.call("DUMP seen"));
    store.run(&[b"RESTORE", b"restored", b"0", &payload]);

    for key in ["seen", "copy", "restored"] {
        assert_eq!(count_found(&mut store, key, 0..10_000), 10_000, "{key}");
        let false_positives = count_found(&mut store, key, 10_000..20_000);
        assert!((1..130).contains(&false_positives), "{key}: {false_positives}");
        store.call(&format!("DEL {key}"));
    }
    assert_eq!(store.orphans(), 0);
}

#[test]
fn an_item_writes_one_page_for_each_hash_however_large_the_filter_is() {
    let mut store = store();
    store.call("BF.RESERVE huge 0.01 1000000000");
    assert_eq!(store.run(&[b"BF.ADD", b"huge", b"a"]).elements, 8);
    assert!(store.run(&[b"BF.ADD", b"huge", b"a"]).effects.is_empty());
    assert!(run(&mut store, &["DUMP", "huge"]).starts_with("! ERR"));
    assert!(
        run(&mut store, &["BF.RESERVE", "more", "1e-200", "1000000000"])
            .contains("a Bloom filter has at most")
    );
}

#[test]
fn a_document_cannot_become_too_deep_to_be_read() {
    let mut store = store();
    assert_eq!(run(&mut store, &["JSON.SET", "d", "$", &nested(127)]), "OK");
    assert!(run(&mut store, &["JSON.SET", "d", "$", &nested(128)]).contains("recursion limit exceeded"));

    for command in [["JSON.SET", "d", "$[0]"], ["JSON.MERGE", "d", "$[0]"], ["JSON.ARRAPPEND", "d", "$"]] {
        let reply = run(&mut store, &[&command[..], &[&nested(127)]].concat());
        assert!(reply.contains("recursion limit exceeded"), "{command:?}: {reply}");
    }
    assert_eq!(bulk(store.call("JSON.GET d $[0] $[0][0]")).len(), 526);
}

#[test]
fn a_command_stops_at_its_limits_of_memory_and_steps() {
    let mut store = store();
    store.write_limits = Some(WriteLimits { value_bytes_max: 1 << 20, batch_bytes_max: 1 << 21 });
    run(&mut store, &["JSON.SET", "deep", "$", &nested(100)]);
    run(&mut store, &["JSON.SET", "wide", "$", &format!("[{}]", [r#""a""#; 10_000].join(","))]);
    let before = ["deep", "wide"].map(|key| bulk(store.call(&format!("JSON.GET {key}"))));

    let long = format!("{:?}", "x".repeat(100_000));
    let folded = format!("$[?@=~'(?i){}']", "[ -\u{10ffff}]".repeat(100));
    let filters = format!("${}{}", "[?@".repeat(5), "]".repeat(5));
    let parentheses = format!("$[?{}@{}]", "(".repeat(33), ")".repeat(33));
    for (command, error) in [
        (&["JSON.GET", "deep", "$..*..*..*..*..*..*..x"][..], "steps"),
        (&["JSON.GET", "deep", "$..*..*..*..*..*..*"], "a quarter of memory"),
        (&["JSON.GET", "wide", "INDENT", &long], "a quarter of memory"),
        (&["JSON.DEL", "wide", "$[?$[*]<$[*]]"], "steps"),
        (&["JSON.SET", "wide", "$[*]", &long], "a quarter of memory"),
        (&["JSON.STRAPPEND", "wide", "$[*]", &long], "a quarter of memory"),
        (&["JSON.SET", "wide", "$[:20]", &long], "max_value"),
        (&["JSON.GET", "wide", "$[?@=~'(a{999}){999}']"], "unsupported regular expression"),
        (&["JSON.GET", "wide", &folded], "steps"),
        (&["JSON.GET", "wide", &filters], "at most 4 filters"),
        (&["JSON.GET", "wide", &parentheses], "at most 32 parentheses"),
        (&["JSON.GET", "wide", &".a".repeat(40_000)], "at most 65536 bytes"),
    ] {
        let reply = run(&mut store, command);
        assert!(reply.starts_with("! ERR") && reply.contains(error), "{}: {reply:.200}", command[0]);
    }
    assert_eq!(["deep", "wide"].map(|key| bulk(store.call(&format!("JSON.GET {key}")))), before);
}

/// Regression test: `(?i)` and the classes knew only ASCII.
#[test]
fn regular_expressions_know_unicode() {
    let mut store = store();
    run(&mut store, &["JSON.SET", "names", "$", r#"["Émile","Emile","٣"]"#]);

    for (pattern, expected) in [
        ("(?i)émile", r#"["Émile"]"#),
        (r"^\\w{5}$", r#"["Émile","Emile"]"#),
        (r"\\bmile", "[]"),
        (r"\\d", r#"["٣"]"#),
        ("", r#"["Émile","Emile","٣"]"#),
    ] {
        let path = format!(r#"$[?@=~"{pattern}"]"#);
        let found = bulk(store.run(&[b"JSON.GET", b"names", path.as_bytes()]).reply);
        assert_eq!(String::from_utf8(found).unwrap(), expected, "{pattern}");
    }
}

#[test]
fn floats_keep_their_exact_values() {
    let mut rng = fastrand::Rng::with_seed(1);
    let floats: Vec<f64> =
        (0..2_000).map(|_| f64::from_bits(rng.u64(..))).filter(|float| float.is_finite()).collect();
    let mut store = store();
    run(&mut store, &["JSON.SET", "d", "$", &format!("{floats:?}")]);

    let text = String::from_utf8(bulk(store.call("JSON.GET d $[*]"))).unwrap();
    let read: Vec<f64> =
        text.trim_matches(['[', ']']).split(',').map(|float| float.parse().unwrap()).collect();
    assert_eq!(read, floats);
}
