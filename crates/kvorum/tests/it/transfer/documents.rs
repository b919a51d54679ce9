//! JSON documents and Bloom filters in exports and imports.

use crate::process::Reply;
use crate::rig::Rig;

const KEYS: [&str; 5] = ["document", "large-document", "filter", "empty-filter", "large-filter"];

fn fill(rig: &mut Rig) {
    let large = format!("[{}]", [r#"{"b":0.1,"a":"é\n"}"#; 40_000].join(","));
    let items = Vec::from_iter((0..3_000).map(|item| item.to_string())).join(" ");
    for command in [
        r#"JSON.SET document $ {"z":18446744073709551615,"a":[1.0,null]}"#,
        "PEXPIREAT document 4102444800000",
        &format!("JSON.SET large-document $ {large}"),
        &format!("BF.MADD filter {items}"),
        "BF.RESERVE empty-filter 0.01 1000 NONSCALING",
        &format!("BF.INSERT large-filter CAPACITY 1000000 ITEMS {items}"),
    ] {
        assert!(!matches!(rig.call(command), Reply::Error(_)), "{command:.40}");
    }
}

fn contents(rig: &mut Rig) -> Vec<Reply> {
    let reads = KEYS.iter().flat_map(|key| [format!("DUMP {key}"), format!("PEXPIRETIME {key}")]);
    reads.map(|read| rig.call(&read)).collect()
}

#[test]
fn documents_and_filters_pass_through_every_format() {
    let mut rig = Rig::new();
    fill(&mut rig);
    let expected = contents(&mut rig);

    for (file, flags) in [("all.rdb", " --verify"), ("all.jsonl", " --verify"), ("all.resp", "")] {
        rig.expect(&format!("export {file}"), 0, "5 written");
        rig.call("FLUSHALL");
        rig.expect(&format!("import {file}{flags}"), 0, " 0 rejected");
        assert!(contents(&mut rig) == expected, "{file}");
    }

    let source = format!("import redis://{} --scan --from 0 --into 3 --verify", rig.address);
    rig.expect(&source, 0, "5 written");
    rig.call("SELECT 3");
    assert!(contents(&mut rig) == expected);
}

#[test]
fn a_large_filter_is_exported_in_chunks() {
    let mut rig = Rig::new();
    rig.call("BF.INSERT filter CAPACITY 8000000 ITEMS a b");
    rig.expect("export all.jsonl", 0, "1 written");
    rig.expect("import all.jsonl --into 3", 0, "1 written");

    let original = rig.call("BF.DEBUG filter");
    rig.call("SELECT 3");
    assert_eq!(rig.call("BF.DEBUG filter"), original);
    assert_eq!(rig.call("BF.MEXISTS filter a b c"), Reply::Array([1, 1, 0].map(Reply::Integer).into()));
}

#[test]
fn invalid_documents_and_incomplete_filters_stop_an_import() {
    let mut rig = Rig::new();
    rig.call("BF.MADD filter a");
    rig.expect("export filter.jsonl", 0, "1 written");
    rig.call("FLUSHALL");

    let line = String::from_utf8(rig.read("filter.jsonl")).unwrap();
    let without_bits = format!("{}]}}", &line[..line.rfind(",{").unwrap()]);
    for (file, cause) in [
        (without_bits.as_str(), "bad data"),
        (r#"{"key":"k","type":"ReJSON-RL","value":"{\"a\":"}"#, "EOF while parsing"),
        (r#"{"key":"k","type":"ReJSON-RL","value":["1"]}"#, "invalid element"),
    ] {
        rig.write("input.jsonl", file);
        rig.expect("import input.jsonl", 1, cause);
    }
    assert_eq!(rig.call("DBSIZE"), Reply::Integer(0));
}
