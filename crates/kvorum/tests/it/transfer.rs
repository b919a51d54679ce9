//! Import, export and held expiry without a Redis. `scripts/ci/transfer` has the tests with real peers.

mod abandoned;
mod caches;
mod contents;
mod documents;
mod indexes;
mod limits;
mod live_source;
mod resume;
mod secrets;
mod snapshots;
mod standby_users;
mod unusual_files;

use crate::process::{Client, Node, Reply, encode};
use crate::proxy::{Action, Proxy};
use crate::rig::Rig;
use kvorum_testkit::until;
use kvorum_transfer::{Endpoint, Error, Silent, copy_namespace};
use std::fs;
use tempfile::tempdir;

impl Reply {
    /// Returns whether this is the string `text`, or has it at any depth.
    fn contains(&self, text: &str) -> bool {
        match self {
            Reply::Array(items) => items.iter().any(|item| item.contains(text)),
            other => *other == Reply::bulk(text),
        }
    }
}

impl Rig {
    fn present_cursor(&mut self) -> String {
        let Reply::Array(page) = self.call("CHANGES $") else { panic!("the namespace has no history") };
        let Reply::Bulk(cursor) = &page[0] else { panic!("{page:?}") };
        String::from_utf8_lossy(cursor).into_owned()
    }

    fn call(&mut self, command: &str) -> Reply {
        self.client.call(&command.split(' ').collect::<Vec<_>>())
    }

    /// Runs commands that are separated by semicolons and must succeed.
    #[track_caller]
    fn execute(&mut self, commands: &str) {
        for command in commands.split("; ") {
            let reply = self.call(command);
            assert!(!matches!(reply, Reply::Error(_)), "{command:.80}: {reply:?}");
        }
    }

    /// Makes `standby` follow `namespace`, or without one the whole cluster, and waits until it has caught up.
    fn link(&self, standby: &Rig, namespace: Option<&str>) {
        let name = namespace.map_or_else(String::new, |name| format!(" {name}"));
        let path = namespace.map_or_else(String::new, |name| format!("/{name}"));
        self.expect(&format!("standby add{name} redis://{}{path}", standby.address), 0, "");
        standby.expect(&format!("standby follow{name} redis://{}{path}", self.address), 0, "");
        standby.expect(&format!("standby status{name} --wait 120"), 0, "");
    }

    /// Switches to the standby, and replaces the connection that it has closed when it began to follow.
    fn switch_to(&mut self, standby: &mut Rig, arguments: &str) {
        self.expect(&format!("standby switch{arguments}"), 0, "standby");
        standby.client = standby.node.connect();
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        fs::write(self.directory.path().join(name), bytes).expect("a file");
    }

    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.directory.path().join(name)).expect("a file")
    }

    /// Waits until every key that has at most 2 ms to live is overdue.
    fn await_expiry(&mut self) {
        self.call("SELECT 9");
        self.call("SET clock 1 PX 5");
        until("the key has expired", || self.call("EXISTS clock") != Reply::Integer(1));
        self.call("SELECT 0");
    }
}

#[test]
fn tables_are_read_as_spreadsheets_save_them() {
    let mut rig = Rig::new();
    let utf16: Vec<u8> =
        "\u{feff}id\tname\r\n007\tZoë, A\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (file, flags) in [
        ("\u{feff}id,name\r\n007,\"Zoë, A\"".as_bytes(), ""),
        ("sep=;\nid;name\n\n007;old\n;\n007;Zoë, A\n".as_bytes(), ""),
        ("Report, May\r\rid|name|\r007|Zoë, A|\r".as_bytes(), " --yes"),
        (b"id;name\n007;Zo\xeb, A\n", " --encoding windows-1252"),
        ("id, \"name\"\n007, \"Zoë, A\"\n".as_bytes(), ""),
        (&utf16, ""),
    ] {
        rig.write("t.csv", file);
        rig.expect(&format!("import t.csv --key u:{{id}} --as json --verify{flags}"), 0, " 0 rejected");
        assert_eq!(rig.call("GETDEL u:007"), Reply::bulk(r#"{"id":"007","name":"Zoë, A"}"#));
    }
    rig.write(
        "t.csv",
        "id;price;note\r\n1;1.234,56;\"a\nb\"\r\n\r\n;1;\r\n3;1\r\n4;3.14;\x1b\r\nTotal;5;\r\n",
    );
    rig.expect(
        "import t.csv --key {id} --number price --decimal ,",
        2,
        "5 read: 1 written, 0 expired, 4 rejected",
    );
    assert_eq!(
        rig.call("HMGET 1 price note"),
        Reply::Array(vec![Reply::bulk("1234.56"), Reply::bulk("a\nb")])
    );
    let rejected = String::from_utf8(rig.read("t.csv.rejected")).unwrap();
    assert_eq!(
        rejected.lines().map(|line| &line[..6]).collect::<Vec<_>>(),
        ["line 5", "line 6", "line 7", "line 8"]
    );
    assert!(!rejected.contains('\x1b'));
    rig.write("t.jsonl", r#"{"id":12345678901234567890123,"price":1.10}"#);
    rig.expect("import t.jsonl --key {id} --value price", 0, "1 written");
    assert_eq!(rig.call("GET 12345678901234567890123"), Reply::bulk("1.10"));
}

#[test]
fn bad_input_names_its_cause_and_writes_nothing() {
    let mut rig = Rig::new();
    for (flags, file, cause) in [
        ("csv --key {id}", &b"id,name\n1,a\n2,Zo\xeb\n"[..], "line 3 is not UTF-8"),
        ("csv --key {id}", b"id,name\n1,a\n2,\"b\n3,c\n", "line 3: a quote is never closed"),
        ("csv --key {id}", b"Report\nid,name\n1,a\n", "--yes"),
        ("csv --key {1} --no-header", b"1,5;2\n", "ambiguous"),
        ("csv --key {id} --into missing", b"id\n1\n", "namespace create"),
        ("jsonl", b"[{}]", "jq -c"),
        ("jsonl", br#"{"key":"k","type":"list","value":["a"],"more":true}"#, "truncated"),
        ("rdb", b"\x1f\x8b\x08", "zcat"),
        ("rdb", b"REDIS0099\xff", "REDIS0099 is not supported"),
        ("rdb", b"REDIS0010\0\x01k\x01v\xff12345678", "checksum is wrong"),
        ("rdb", b"REDIS0010\0\x01k\x80\x10\0\0\0v", "truncated"),
        ("aof", b"*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n*2\r\n$4\r\nIN", "redis-check-aof"),
        ("resp", b"SET a 1\nTS.ADD b 1 1\n", "command TS.ADD"),
        ("resp --into 9", b"SET a 1\nSELECT 1\nSET b 1\n", "uses several databases"),
    ] {
        rig.write("input", file);
        rig.expect(&format!("import input --format {flags}"), 1, cause);
    }
    assert_eq!(rig.call("DBSIZE"), Reply::Integer(0));
}

/// Regression test: the import failed only after it had placed its bookmark, which stayed, and advised to resume it.
#[test]
fn a_file_of_commands_is_refused_for_an_available_namespace() {
    let mut rig = Rig::new();
    rig.write("input.resp", "SET a 1\n");
    rig.expect("import input.resp --into entity", 1, "nothing was imported");
    rig.write("selecting.resp", "SELECT entity\nSET a 1\n");
    rig.expect("import selecting.resp", 1, "nothing was imported");

    rig.call("SELECT entity");
    assert_eq!(rig.call("DBSIZE"), Reply::Integer(0));
}

/// Regression test: the line that declares the separator was reported as the header.
#[test]
fn a_table_with_a_declared_separator_may_have_no_header() {
    let mut rig = Rig::new();
    rig.write("t.csv", "sep=;\n1;a\n");
    rig.expect("import t.csv --key {1} --value 2 --no-header --yes", 0, ", no header, 2 columns");
    assert_eq!(rig.call("GET 1"), Reply::bulk("a"));
}

/// Regression test: the CSV parser drops the quotes of a field that continues after them.
#[test]
fn text_after_a_closing_quote_is_rejected() {
    let mut rig = Rig::new();
    rig.write("t.csv", "id\ta\r\n1\t\"Hi\" he said\r\n\"2\"\t\"\"\"Hi\"\" he said\"\r\n3\t5\" disk\r\n");
    rig.expect("import t.csv --key {id} --value a", 2, "line 2: text follows a closing quote");
    let expected = vec![Reply::Nil, Reply::bulk("\"Hi\" he said"), Reply::bulk("5\" disk")];
    assert_eq!(rig.call("MGET 1 2 3"), Reply::Array(expected));

    let rig = Rig::new();
    rig.write("u.csv", "id,a\n4,\"Ada\" \"Lovelace\"\n5,\"Ada\"\n");
    rig.expect("import u.csv --key {id} --value a", 2, "line 2: text follows a closing quote");
}

/// Regression test: the manifest was looked for only under the name that belongs to a numbered part.
#[test]
fn a_base_file_from_before_redis_7_is_refused_if_its_manifest_lists_more() {
    let rig = Rig::new();
    rig.write("a.aof", encode(&["SET", "n", "1"]));
    rig.write("a.aof.1.incr.aof", encode(&["INCR", "n"]));
    rig.write("a.aof.manifest", "file a.aof seq 1 type b\nfile a.aof.1.incr.aof seq 1 type i\n");
    rig.expect("import a.aof", 1, "import a.aof.manifest");

    let directory = rig.directory.path();
    std::os::unix::fs::symlink(directory.join("a.aof"), directory.join("link.aof")).unwrap();
    rig.expect("import link.aof", 1, "a.aof.manifest");
}

/// Regression test: an incremental file was replayed without its base.
#[test]
fn one_part_of_an_append_only_file_is_refused() {
    let mut rig = Rig::new();
    rig.write("a.aof.1.base.aof", encode(&["SET", "n", "1"]));
    rig.write("a.aof.1.incr.aof", encode(&["INCR", "n"]));
    rig.write("a.aof.manifest", "file a.aof.1.base.aof seq 1 type b\nfile a.aof.1.incr.aof seq 1 type i\n");
    rig.expect("import a.aof.1.incr.aof", 1, "import a.aof.manifest");
    rig.expect("import a.aof.manifest", 0, "2 written");
    assert_eq!(rig.call("GET n"), Reply::bulk("2"));
}

/// Regression test: expired records were counted although they are not compared.
#[test]
fn expired_records_do_not_count_as_verified() {
    let rig = Rig::new();
    rig.write("t.jsonl", r#"{"key":"k","type":"string","value":"x","expires_at":5}"#);
    rig.expect("import t.jsonl --verify", 0, "verified 0 keys");
}

/// Regression test: any run after a failure deleted the copy, even if the source had lost its data.
#[test]
fn a_failed_migration_keeps_its_copy_when_it_is_repeated() {
    let mut rig = Rig::new();
    rig.call("NAMESPACE SET 0 expiry held");
    rig.call("SET only copy");
    let address = rig.node.resp;
    let copy = r#"{"replication_id":"a","snapshot_offset":0,"is_cleared":true,"is_loaded":true,"committed":0,
        "counts":{"read":1,"written":1,"expired":0,"rejected":0,"skipped":0},"failure":"restarted"}"#;
    rig.write(
        "state.json",
        format!(r#"{{"addresses":"from {address} to {address}","claimed":["0"],"copy":{copy}}}"#),
    );
    rig.expect(&format!("migrate redis://{address} --work-dir ."), 1, "restarted\n--recopy");
    assert_eq!(rig.call("GET only"), Reply::bulk("copy"));
}

/// Regression test: a restore could not distinguish a refused key from an interruption, and advised a retry.
#[test]
fn a_copy_reports_a_refused_key_as_a_refusal() {
    let mut rig = Rig::new();
    rig.call("RPUSH list a");
    assert_eq!(rig.call("NAMESPACE CREATE strings mode available"), Reply::ok());
    let node = Endpoint::new(rig.node.resp.to_string());
    assert!(matches!(copy_namespace(&node, "0", &node, "strings", &Silent), Err(Error::Refused(_))));
}

/// Regression test: a file was opened as the directory of a backup.
#[test]
fn a_file_as_the_source_of_a_restore_suggests_a_pipe() {
    let rig = Rig::new();
    rig.write("piped", "");
    rig.expect("restore piped --namespace 0", 1, "redirect the file");
}

#[test]
fn exports_and_copies_keep_all_keys() {
    let mut rig = Rig::new();
    let numbers = (0..4500).map(|number| format!(" {number}")).collect::<String>();
    let sets = (0..2100).map(|number| format!("SET n {number}\n")).collect::<String>();
    rig.write("in.resp", format!("RPUSH l{numbers}\n{sets}INCR n\nINCR l\nHSET h f \"\\xff\"\nHEXPIRE h 9000 FIELDS 1 f\nZADD z inf m\nXADD x 1-1 f v\nEXPIRE l 9000\n"));
    rig.expect("import in.resp", 2, "2108 read: 2107 written, 0 expired, 1 rejected");
    assert_eq!(rig.call("GET n"), Reply::bulk("2100"));
    let dumps = |rig: &mut Rig| {
        ["DUMP l", "DUMP n", "DUMP h", "DUMP z", "DUMP x", "PEXPIRETIME l", "DBSIZE"]
            .map(|command| rig.call(command))
    };
    let expected = dumps(&mut rig);
    for file in ["out.rdb", "out.jsonl", "out.resp"] {
        rig.expect(&format!("export {file}"), 0, "5 written");
        rig.call("FLUSHDB");
        rig.expect(&format!("export {file}"), 1, "--overwrite");
        rig.expect(&format!("import {file}"), 0, " 0 rejected");
        assert!(dumps(&mut rig) == expected, "{file}");
    }
    rig.call("NAMESPACE CREATE copy");
    let node = Endpoint::new(rig.node.resp.to_string());
    assert_eq!(copy_namespace(&node, "0", &node, "copy", &Silent).unwrap().written, 5);
    rig.call("SELECT copy");
    assert!(dumps(&mut rig) == expected);
    rig.expect("export all.rdb", 1, "namespace copy contains keys");
    rig.call("SET *a =1+1");
    rig.expect(
        "export - --format csv --prefix *",
        0,
        "expires_at\r\n\"copy\",\"*a\",string,,\"\",\"'=1+1\",\r\n",
    );
}

#[test]
fn an_append_only_file_is_replayed_before_its_keys_expire() {
    let mut rig = Rig::new();
    let commands = ["SET kept 1 PXAT 5", "SET gone 1 PXAT 5", "INCR kept", "INCR gone", "PERSIST kept"];
    rig.write("old.aof", commands.map(|command| encode(&command.split(' ').collect::<Vec<_>>())).concat());
    rig.expect("import old.aof", 0, "5 written");
    assert_eq!([rig.call("GET kept"), rig.call("DBSIZE")], [Reply::bulk("2"), Reply::Integer(1)]);
}

#[test]
fn held_expiry_survives_a_crash_and_revives_nothing() {
    let mut rig = Rig::new();
    rig.call("SET before 1 PX 2");
    rig.await_expiry();
    assert_eq!(rig.call("NAMESPACE SET 0 expiry held"), Reply::ok());
    rig.call("SET key 1 PX 2");
    rig.call("HSETEX hash PX 2 FIELDS 1 field 1");
    rig.await_expiry();
    rig.node.kill();
    rig.node = Node::start(&rig.directory.path().join("data"), &[]);
    rig.client = rig.node.connect();
    rig.call("NAMESPACE SET 0 expiry held");
    for command in ["INCR key", "HINCRBY hash field 1", "DBSIZE", "EVAL return(#redis.call('keys','*')) 0"] {
        assert_eq!(rig.call(command), Reply::Integer(2), "{command}");
    }
    assert_eq!([rig.call("GET key"), rig.call("GET before")], [Reply::bulk("2"), Reply::Nil]);
    assert!(rig.node.http("GET /v1/status", b"").text().contains("expiry_held"));
    rig.call("NAMESPACE SET 0 expiry active");
    assert_eq!(rig.call("EXISTS key hash"), Reply::Integer(0));
}

#[test]
fn files_of_redis_beside_an_existing_store_are_reported_and_kept() {
    let directory = tempdir().unwrap();
    Node::start(directory.path(), &[]).kill();
    fs::write(directory.path().join("dump.rdb"), "REDIS0010").unwrap();
    fs::create_dir(directory.path().join("appendonlydir")).unwrap();
    fs::write(directory.path().join("appendonlydir/appendonly.aof.manifest"), "").unwrap();

    let (node, mut log) = Node::start_that_logs(directory.path(), &[]);
    log.wait_for(&["appendonlydir", "kvorum import"]);
    log.wait_for(&["dump.rdb", "kvorum import"]);
    assert_eq!(node.connect().call(&["SAVE"]), Reply::ok());
    assert_eq!(fs::read(directory.path().join("dump.rdb")).unwrap(), b"REDIS0010");
}
