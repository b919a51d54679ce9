//! Transfers that meet the limits of their target, or a format of a later release.

use crate::cluster::{Cluster, call_with_retry};
use crate::process::{Client, Node, Reply, encode, program, run};
use crate::rig::Rig;
use std::fs;
use std::path::Path;

/// Runs a subcommand in `dir`, which must succeed, and returns its output.
fn transfer(dir: &Path, node: &Node, line: &str) -> String {
    let output =
        run(program().current_dir(dir).args(line.split(' ')).args(["--resp", &node.resp.to_string()]));
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{line}: {text}");
    text
}

pub(super) fn call(client: &mut Client, line: &str) -> Reply {
    let reply = call_with_retry(client, &Vec::from_iter(line.split(' ')));
    assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
    reply
}

/// Runs `check` with a standalone node and with a node of a cluster.
pub(super) fn on_one_and_three(flags: &[&str], check: impl Fn(&Node)) {
    let mut cluster = Cluster::new(3);
    check(&Node::start(&cluster.data(9), flags));

    cluster.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
    check(&cluster.start_all()[0]);
}

/// Regression test: the rows beyond the user's rate were rejected.
#[test]
fn an_import_and_an_export_wait_at_the_limit_of_their_user() {
    on_one_and_three(&[], |node| {
        let dir = tempfile::tempdir().unwrap();
        let rows = String::from_iter((0..6000).map(|number| format!("{number},x\n")));
        fs::write(dir.path().join("t.csv"), format!("id,name\n{rows}")).unwrap();
        call(&mut node.connect(), "ACL SETUSER shop on >x ~* +@all max-requests=1000");

        let login = "--user shop --requirepass x";
        assert!(
            transfer(dir.path(), node, &format!("import t.csv --key {{id}} {login}"))
                .contains("6000 written")
        );
        assert_eq!(call(&mut node.connect(), "DBSIZE"), Reply::Integer(6000));
        transfer(dir.path(), node, &format!("export t.jsonl --scan --prefix 1 {login}"));
        let exported = fs::read_to_string(dir.path().join("t.jsonl")).unwrap();
        assert_eq!(exported.lines().filter(|line| line.contains("\"key\":")).count(), 1111);
    });
}

/// Regression test: the verification expected the keys that the import had skipped for their size.
#[test]
fn a_key_that_was_skipped_for_its_size_is_not_verified() {
    on_one_and_three(&[], |node| {
        let dir = tempfile::tempdir().unwrap();
        let long_key = "k".repeat(70_000);
        fs::write(dir.path().join("t.csv"), format!("id,name\nshort,x\n{long_key},x\n")).unwrap();

        let output = transfer(dir.path(), node, "import t.csv --key {id} --skip-unsupported --verify");
        assert!(output.contains("verified 1 keys"), "{output}");
    });
}

fn pipeline(client: &mut Client, lines: impl Iterator<Item = String>) {
    let commands: Vec<_> = lines.map(|line| encode(&Vec::from_iter(line.split(' ')))).collect();
    for commands in commands.chunks(1000) {
        client.send(&commands.concat()).expect("a connection");
        commands.iter().for_each(|_| assert!(!matches!(client.read().expect("a reply"), Reply::Error(_))));
    }
}

/// Returns what must survive a transfer of a stream. The idle times of its pending entries are left out.
fn stream_state(client: &mut Client, key: &str) -> Vec<Reply> {
    let mut state =
        vec![call(client, &format!("XINFO STREAM {key}")), call(client, &format!("XINFO GROUPS {key}"))];
    for start in [1, 15_000, 29_500] {
        let Reply::Array(entries) = call(client, &format!("XPENDING {key} group {start} + 500")) else {
            panic!("no array")
        };
        for entry in entries {
            let Reply::Array(mut fields) = entry else { panic!("no array") };
            fields.remove(2);
            state.extend(fields);
        }
    }
    state
}

/// Regression test: the pending entries of deleted entries, and all consumers, travelled in one value.
#[test]
fn the_groups_of_a_stream_are_imported_in_pieces() {
    let mut source = Rig::new();
    let client = &mut source.client;
    for key in ["trimmed", "deleted"] {
        pipeline(client, (1..=30_000).map(|id| format!("XADD {key} {id} field {id}")));
        call(client, &format!("XGROUP CREATE {key} group 0"));
        call(client, &format!("XGROUP CREATE {key} idle 7"));
        pipeline(
            client,
            (0..3000).map(|number| format!("XREADGROUP GROUP group {number:0200} COUNT 10 STREAMS {key} >")),
        );
        call(client, &format!("XTRIM {key} MAXLEN 10"));
    }
    call(client, "XDEL deleted 29995 30000");
    let expected = ["trimmed", "deleted"].map(|key| stream_state(client, key));
    source.expect("export all.rdb", 0, "2 written");

    on_one_and_three(&["--max-value", "256KiB"], |node| {
        transfer(source.directory.path(), node, "import all.rdb");
        assert_eq!(["trimmed", "deleted"].map(|key| stream_state(&mut node.connect(), key)), expected);
    });
}

/// Regression test: a file was refused for its version, although it had only known types.
#[test]
fn a_later_format_is_read_up_to_its_first_unknown_type() {
    let mut rig = Rig::new();
    for header in ["VALKEY081", "REDIS0042"] {
        let file = |kind: u8| [header.as_bytes(), &[kind], b"\x03key\x05value\xff", &[0; 8]].concat();
        rig.write("known.rdb", file(0));
        rig.expect("import known.rdb", 0, "1 written");
        assert_eq!(rig.call("GETDEL key"), Reply::bulk("value"));

        rig.write("unknown.rdb", file(99));
        rig.expect("import unknown.rdb", 1, "unknown value type 99");
    }
}
