//! Files that are ambiguous or too large, or that come from servers which the tests cannot run.

use crate::process::{Reply, encode};
use crate::rig::Rig;
use std::os::unix::fs::FileExt as _;

/// Returns a snapshot without a checksum.
fn snapshot(records: &[&[u8]]) -> Vec<u8> {
    [b"REDIS0015", &records.concat()[..], b"\xff\0\0\0\0\0\0\0\0"].concat()
}

#[test]
fn templates_metadata_and_the_hashes_of_release_candidates_are_loaded() {
    let mut rig = Rig::new();
    let records: [&[u8]; 6] = [
        b"\xf2\x05\x01\x01f",
        b"\x20\x05array\x05\x01v",
        b"\x1e\x06packed\x0c\x0c\0\0\0\x02\0\x05\x01\x81v\x02\xff",
        b"\x6b\x09\xf3\x01name\x02\x07\0\x04\x06tagged\x01\x01f\x01v",
        b"\x16\x05early\x01\x81\0\0\x10\0\0\0\0\0\x01f\x01v",
        b"\x17\x05small\x0f\x0f\0\0\0\x03\0\x81f\x02\x81v\x02\0\x01\xff",
    ];
    rig.write("in.rdb", snapshot(&records));
    rig.expect("import in.rdb", 0, "5 written");
    for key in ["array", "packed", "tagged", "early", "small"] {
        assert_eq!(rig.call(&format!("HGET {key} f")), Reply::bulk("v"), "{key}");
    }
    assert_eq!(rig.call("HPEXPIRETIME early FIELDS 1 f"), Reply::Array(vec![Reply::Integer(1 << 44)]));
    rig.write("in.rdb", snapshot(&[b"\x0f\x0dwrong-length!\0\x07\x01\x01\0"]));
    rig.expect("import in.rdb", 0, "1 written");
    rig.write("in.rdb", snapshot(&[b"\x63\x06future"]));
    rig.expect("import in.rdb", 1, "unknown value type 99 in the key \"future\"");
}

/// The compressed data is invalid, so the test fails if anything tries to expand it.
#[test]
fn a_string_beyond_the_limit_of_the_target_is_skipped_unread() {
    let rig = Rig::new();
    rig.write("in.rdb", snapshot(&[b"\0\x06bitmap\xc3\x01\x80\x20\0\0\0\xff", b"\0\x01a\x01b"]));
    rig.expect("import in.rdb", 1, "max_value), such as the key \"bitmap\"");
    rig.expect("import in.rdb --skip-unsupported", 0, "1 written, 0 expired, 0 rejected, 1 skipped");
}

/// Regression test: the check before the first write measured the keys of records, but not those of commands.
#[test]
fn a_command_that_writes_a_key_beyond_the_limit_is_found_before_the_first_write() {
    let mut rig = Rig::new();
    let longest = "k".repeat(65_534);
    let long = "k".repeat(65_535);
    let first = encode(&["SET", "a", "1"]);

    for words in [&["SET", &long, "1"][..], &["MSET", "b", "1", &long, "1"], &["RENAME", "a", &long]] {
        rig.write("in.resp", [first.clone(), encode(words)].concat());
        rig.expect("import in.resp", 1, "1 × key of more than 65534 bytes");
        assert_eq!(rig.call("DBSIZE"), Reply::Integer(0));
    }

    // The limit does not apply to values, and `DEL` must still delete its other keys.
    let commands = [
        first,
        encode(&["SET", &long, "1"]),
        encode(&["SET", &longest, &long]),
        encode(&["DEL", &long, "a"]),
    ];
    rig.write("in.resp", commands.concat());
    rig.expect("import in.resp --skip-unsupported", 0, "3 written, 0 expired, 0 rejected, 1 skipped");
    assert_eq!(rig.call("EXISTS a"), Reply::Integer(0));
}

#[test]
fn a_quote_does_not_silently_join_rows_of_tab_separated_text() {
    let mut rig = Rig::new();
    rig.write("in.tsv", "id\tname\n1\t\"Weird Al\n2\tAda\n3\tThe 12\"\n");
    rig.expect("import in.tsv --key {id}", 1, "line 2: a quote seems to join several rows");
    rig.expect("import in.tsv --key {id} --quotes yes", 0, "1 written");
    rig.expect("import in.tsv --key {id} --quotes no", 0, "3 written");
    assert_eq!(rig.call("HGET 1 name"), Reply::bulk("\"Weird Al"));
}

#[test]
fn keys_of_a_slot_that_valkey_was_still_importing_are_not_loaded() {
    let rig = Rig::new();
    // The range is from 0 to 4095, and `b` is in slot 3300.
    rig.write("in.rdb", b"VALKEY080\xf3\x03job\x01\0\x4f\xff\0\x01a\x01v\0\x01b\x01v\xff\0\0\0\0\0\0\0\0");
    rig.expect("import in.rdb", 1, "1 × key of a slot that another node still owns, such as the key \"b\"");
}

#[test]
fn a_json_line_beyond_the_limit_is_refused_before_its_end() {
    let rig = Rig::new();
    rig.write("in.jsonl", format!("{{\"id\":\"{}", "x".repeat(65 << 20)));
    rig.expect("import in.jsonl --key {id}", 1, "line 1 is longer than");
}

/// Regression test: a line that the target would accept aborted the program if `ulimit` left no room for it.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux's limit on the data segment")]
fn a_record_that_exceeds_the_memory_of_the_program_is_refused() {
    const BYTES: u32 = 300 << 20;
    let folder = tempfile::tempdir().unwrap();
    let node = crate::process::Node::start(&folder.path().join("data"), &["--memory", "4GiB"]);

    let rdb = [&b"REDIS0011\x00\x01k\x80"[..], &BYTES.to_be_bytes()].concat();
    let resp = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${BYTES}\r\n");
    for (name, start, end) in [
        ("in.jsonl", &br#"{"key":"k","value":""#[..], &b"\"}\n"[..]),
        ("in.rdb", &rdb, b"\xff\0\0\0\0\0\0\0\0"),
        ("in.resp", resp.as_bytes(), b"\r\n"),
    ] {
        let file = std::fs::File::create(folder.path().join(name)).unwrap();
        file.write_all_at(start, 0).unwrap();
        file.write_all_at(&[b'x'; 1 << 20], start.len() as u64).unwrap();
        file.write_all_at(end, start.len() as u64 + u64::from(BYTES)).unwrap();

        let mut import = std::process::Command::new("sh");
        import.args(["-c", r#"ulimit -d 409600 && exec "$0" "$@""#, env!("CARGO_BIN_EXE_kvorum")]);
        import.args(["import", name, "--resp", &node.resp.to_string()]).current_dir(folder.path());
        let output = import.output().unwrap();

        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("ulimit"), "{output:?}");
    }
}

/// Regression test: `--into` replaced the selected database, but not the same database in `COPY … DB` and `MOVE`, so
/// these commands wrote to another namespace.
#[test]
fn a_command_that_names_its_own_database_stays_in_the_namespace_of_the_import() {
    let mut rig = Rig::new();
    rig.write("copy.resp", "SELECT 3\nSET a 1\nCOPY a b DB 3\nSET c 2\nCOPY a c REPLACE db 3\n");
    rig.expect("import copy.resp --into 5", 0, "4 written");

    rig.write("move.resp", "SELECT 3\nMOVE a 3\n");
    rig.expect("import move.resp --into 5", 2, "source and destination objects are the same");

    rig.call("SELECT 3");
    assert_eq!(rig.call("DBSIZE"), Reply::Integer(0));

    rig.call("SELECT 5");
    for key in ["a", "b", "c"] {
        assert_eq!(rig.call(&format!("GET {key}")), Reply::bulk("1"), "{key}");
    }
}
