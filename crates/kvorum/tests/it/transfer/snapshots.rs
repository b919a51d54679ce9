//! An export is one moment, and an import notices if it is incomplete.

use super::limits::{call, on_one_and_three};
use crate::cluster::{Cluster, call_with_retry};
use crate::process::{Reply, program, run};
use crate::proxy::{Action, Proxy};
use crate::rig::Rig;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

/// The jobs are several times as large as the buffers between the export and the test.
const JOBS: usize = 1200;
const JOB_BYTES: usize = 1500;

/// Regression test: the keys were scanned while they were renamed, so some were missing and others appeared twice.
#[test]
fn an_export_has_the_keys_of_one_moment() {
    on_one_and_three(&[], |node| {
        let mut client = node.connect();
        call(&mut client, "NAMESPACE CREATE jobs groups 4");
        call(&mut client, "SELECT jobs");
        let for_each_job = |body: &str| format!("EVAL for\tn=1,{JOBS}\tdo\t{body}end 0");
        let name = |state: &str| format!("'{{'..(n%16)..'}}{state}:'..n");
        call(
            &mut client,
            &for_each_job(&format!("redis.call('SET',{},('x'):rep({JOB_BYTES}))", name("new"))),
        );

        let directory = tempfile::tempdir().unwrap();
        let mut export = program();
        export.args(["export", "-", "--format", "jsonl", "--resp", &node.resp.to_string()]);
        let mut export = export.env("TMPDIR", directory.path()).stdout(Stdio::piped()).spawn().unwrap();

        // The export has begun, and cannot finish until its output is read.
        let mut output = BufReader::new(export.stdout.take().unwrap());
        output.fill_buf().unwrap();
        call(&mut client, &for_each_job(&format!("redis.call('RENAME',{},{})", name("new"), name("done"))));

        let lines = output.lines().map(|line| serde_json::from_str::<Value>(&line.unwrap()).unwrap());
        let keys: BTreeSet<_> = lines.filter_map(|line| Some(line["key"].as_str()?.to_owned())).collect();
        assert!(export.wait().unwrap().success());

        let expected: BTreeSet<_> = (1..=JOBS).map(|job| format!("{{{}}}new:{job}", job % 16)).collect();
        assert_eq!((expected.difference(&keys).count(), keys.len()), (0, JOBS));
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 0, "the temporary copy is removed");
    });
}

#[test]
fn the_copy_of_an_export_can_read_the_largest_values_of_its_node() {
    let mut rig = Rig::new();
    rig.execute(&format!("SET a 1; JSON.SET document $ \"{}\"", "x".repeat(20 << 20)));
    rig.expect("export all.rdb", 0, "2 read: 2 written");
    rig.expect("export one.rdb --from missing", 1, &format!("namespace missing at {}", rig.address));
}

#[test]
fn an_export_without_a_snapshot_needs_a_flag() {
    let mut rig = Rig::new();
    rig.execute(
        "SET key value; ACL SETUSER tenant on >x ~* db=0 +@all; ACL SETUSER mirror on >x ~* +@all -save",
    );

    for user in ["tenant", "mirror"] {
        let export = format!("export {user}.jsonl --from 0 --user {user} --requirepass x");
        assert!(rig.expect(&export, 1, "NOPERM").contains("--scan"));
        assert!(!rig.directory.path().join(format!("{user}.jsonl")).exists());
        rig.expect(&format!("{export} --scan"), 0, "1 written");
    }
}

/// Regression test: such an export passed for one of all keys.
#[test]
fn an_export_by_a_restricted_user_says_what_it_leaves_out() {
    let mut rig = Rig::new();
    rig.execute("MSET a:1 1 b:1 1; ACL SETUSER app on >x ~a:* +@all; ACL SETUSER tenant on >x ~* db=0 +@all");
    let export = |flags: &str| format!("export all.jsonl --overwrite --scan --requirepass x --user {flags}");

    rig.expect(&export("app"), 0, "the keys that this user may not read are left out");
    rig.expect(&export("tenant"), 0, "the namespaces that this user may not use are left out");
    for flags in ["app --prefix a:", "tenant --from 0"] {
        assert!(!rig.expect(&export(flags), 0, "written").contains("left out"));
    }
}

/// Regression test: half of an export was imported with the status 0.
#[test]
fn a_truncated_export_is_refused() {
    let mut rig = Rig::new();
    rig.execute("MSET a 1 b 2");
    rig.expect("export all.jsonl", 0, "2 written");
    rig.expect("export all.resp", 0, "2 written");
    rig.execute("FLUSHALL");

    let text = String::from_utf8(rig.read("all.jsonl")).unwrap();
    let lines: Vec<_> = text.split_inclusive('\n').collect();
    let commands = String::from_utf8(rig.read("all.resp")).unwrap();
    for (name, part) in [
        ("part.jsonl", lines[..2].concat()),
        ("part.jsonl", lines[2..].concat()),
        ("part.jsonl", lines[..2].concat() + &text),
        ("part.jsonl", lines[0].to_owned() + &lines[1][..20]),
        ("part.resp", commands[..commands.rfind("*3").unwrap()].to_owned()),
    ] {
        rig.write(name, part);
        rig.expect(&format!("import {name}"), 1, "the export is truncated");
    }
    rig.write("none.jsonl", "");
    rig.expect("import none.jsonl", 1, "the input is empty");
    assert_eq!(rig.call("DBSIZE"), Reply::Integer(0));

    // Release 0.5.0 wrote only the lines of the keys.
    for whole in [lines[1..3].concat(), text.repeat(2), text.replace('\n', "\r\n")] {
        rig.write("whole.jsonl", whole);
        rig.expect("import whole.jsonl", 0, " 0 rejected");
        assert_eq!(rig.call("DEL a b"), Reply::Integer(2));
    }
}

/// Regression test: an import succeeded although a key had been written behind its scan.
#[test]
fn an_import_notices_that_its_source_is_written() {
    let (mut source, target) = (Rig::new(), Rig::new());
    source.execute("MSET a 1 b 2");
    target.expect(&format!("import redis://{}", source.address), 1, "pass --scan");

    // The proxy makes the source look like a Redis, whose statistics cover all its writes.
    for (meanwhile, flags, status, text) in [
        (&["GET", "a"][..], "", 0, "2 written"),
        (&["COPY", "a", "c"], "", 2, "was written during the scan"),
        (&["COPY", "a", "d"], " --scan", 0, "3 written"),
    ] {
        let mut client = source.node.connect();
        let redis = Proxy::start(source.node.resp, move |words| {
            if words[0] == "DUMP" {
                client.call(meanwhile);
            }
            if words[0] == "NAMESPACE" { Action::Refuse("ERR unknown command") } else { Action::Forward }
        });
        target.expect(&format!("import redis://{}{flags}", redis.address), status, text);
    }
}

/// Regression test: only `kvorum backup` said so.
#[test]
fn an_export_names_a_node_that_its_backup_has_skipped() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all();
    call_with_retry(&mut nodes[0].connect(), &["SET", "key", "value"]);
    nodes.remove(2).kill();

    let address = nodes[0].resp.to_string();
    let output = run(program().args(["export", "-", "--format", "jsonl", "--resp", &address]));
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("did not respond and was skipped"),
        "{output:?}"
    );
}
