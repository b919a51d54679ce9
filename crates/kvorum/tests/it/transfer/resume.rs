//! Interrupted transfers, whose target or files change before they are resumed.

use super::{Action, Client, Endpoint, Reply, Rig, Silent, copy_namespace};
use serde_json::Value;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, mpsc};
use std::time::Duration;

const KEYS: i64 = 120;
const FAILURE: Action = Action::Refuse("MISCONF interrupted");

/// Lets the interval pass after which a transfer saves its position.
fn outlast_save_interval() {
    let (_sender, never) = mpsc::channel::<()>();
    let _ = never.recv_timeout(Duration::from_millis(2100));
}

impl Rig {
    /// Runs a subcommand, and makes the command that begins with `start` fail once `state` has a position.
    /// `first` runs before the first such command.
    fn interrupt(
        &mut self,
        command: &str,
        start: &'static str,
        state: &str,
        first: impl FnOnce(&mut Client) + Send + 'static,
    ) {
        let (path, mut first) = (self.directory.path().join(state), Some(first));
        let is_armed = Arc::new(AtomicBool::new(true));
        let armed = Arc::clone(&is_armed);
        self.intercept(move |command, client| {
            if !command.starts_with(start) || !armed.load(SeqCst) {
                return Action::Forward;
            }
            if let Some(first) = first.take() {
                first(client);
                outlast_save_interval();
            }
            let has_position = fs::read_to_string(&path).is_ok_and(|state| !state.contains("\"read\":0,"));
            if has_position { FAILURE } else { Action::Forward }
        });
        self.expect(command, 1, "the same command resumes it");
        is_armed.store(false, SeqCst);
    }

    /// Writes a file whose values are large enough to need several batches for each connection.
    fn write_keys(&self) {
        let value = "v".repeat(70_000);
        let line = |number| format!("{{\"key\":\"k{number}\",\"type\":\"string\",\"value\":\"{value}\"}}\n");
        self.write("in.jsonl", (0..KEYS).map(line).collect::<String>());
    }

    fn interrupt_import(&mut self, flags: &str, first: impl FnOnce(&mut Client) + Send + 'static) {
        self.write_keys();
        self.interrupt(&format!("import in.jsonl{flags}"), "SET k1", "in.jsonl.kvorum-import", first);
    }

    /// Removes the fields that release 0.3.0 did not write from a state file.
    fn downgrade(&self, name: &str) {
        let mut state: Value = serde_json::from_slice(&self.read(name)).expect("JSON");
        let is_known = |name: &str| !["bookmark", "is_complete", "checksum"].contains(&name);
        state.as_object_mut().expect("an object").retain(|name, _| is_known(name));
        self.write(name, state.to_string());
    }
}

/// Regression test: the position was only in a local file, so the keys before it were never written again.
#[test]
fn an_import_begins_again_if_the_target_has_lost_its_keys() {
    for (commands, text) in [
        ("PING", "resuming after"),
        ("FLUSHDB", "beginning again"),
        ("NAMESPACE DROP users; NAMESPACE CREATE users; SELECT users", "beginning again"),
    ] {
        let mut rig = Rig::new();
        rig.call("NAMESPACE CREATE users");
        rig.call("SELECT users");
        rig.interrupt_import(" --into users", |_| {});
        commands.split("; ").for_each(|command| drop(rig.call(command)));
        let printed = rig.expect("import in.jsonl --into users", 0, "120 read: 120 written");
        assert_eq!(rig.call("DBSIZE"), Reply::Integer(KEYS), "{commands}");
        assert!(printed.contains(text), "{printed}");
    }
}

/// Regression test: an older state of the target was taken for the one that the import had left.
#[test]
fn an_import_begins_again_in_an_older_state_of_the_target() {
    let mut rig = Rig::new();
    rig.call("NAMESPACE SET 0 history 1d");
    let (found, cursor) = mpsc::channel();
    rig.interrupt_import("", move |client| found.send(client.call(&["CHANGES", "$"])).unwrap());
    let Reply::Array(items) = cursor.recv().unwrap() else { panic!("no cursor") };
    let Reply::Bulk(cursor) = &items[0] else { panic!("no cursor") };
    rig.expect(&format!("rewind 0 --to {} --yes", String::from_utf8_lossy(cursor)), 0, "");
    rig.expect("import in.jsonl", 0, "120 written");
    assert_eq!(rig.call("DBSIZE"), Reply::Integer(KEYS));
}

#[test]
fn a_position_of_an_earlier_release_is_not_trusted_and_a_restart_leaves_no_keys_behind() {
    let mut rig = Rig::new();
    rig.interrupt_import("", |_| {});
    let state = rig.read("in.jsonl.kvorum-import");
    rig.expect("export - --format jsonl --prefix kvorum", 0, "0 read");
    rig.expect("import in.jsonl --restart", 0, "120 written");
    assert_eq!(rig.call("DBSIZE"), Reply::Integer(KEYS));

    rig.write("in.jsonl.kvorum-import", state);
    rig.downgrade("in.jsonl.kvorum-import");
    rig.call("FLUSHDB");
    rig.expect("import in.jsonl", 0, "120 written");
    assert_eq!(rig.call("DBSIZE"), Reply::Integer(KEYS));
}

/// Regression test: a flush while the transfer ran went unnoticed.
#[test]
fn a_flush_during_an_import_or_a_copy_is_an_error() {
    let mut rig = Rig::new();
    rig.write_keys();
    rig.expect("import in.jsonl --into 1", 0, "120 written");
    rig.intercept(|command, client| {
        if command.starts_with("SET k77 ") {
            client.call(&["FLUSHDB"]);
        }
        Action::Forward
    });
    rig.expect("import in.jsonl", 1, "has lost keys");
    let [source, target] = [rig.node.resp, rig.address].map(|address| Endpoint::new(address.to_string()));
    assert!(copy_namespace(&source, "1", &target, "0", &Silent).is_err());
}

/// Regression test: a file that was rewritten in place was accepted if it had the same number of records.
#[test]
fn an_input_that_changes_during_the_import_is_an_error() {
    let mut rig = Rig::new();
    rig.write("in.resp", "SET a 1\n");
    let path = rig.directory.path().join("in.resp");
    rig.intercept(move |command, _| {
        if command.starts_with("WATCH") {
            fs::write(&path, "SET b 2\n").unwrap();
        }
        Action::Forward
    });
    rig.expect("import in.resp", 1, "the input has changed");
}

/// Regression test: only the first namespace of a file of commands had a position.
#[test]
fn commands_are_neither_skipped_nor_executed_twice_after_a_loss() {
    let mut rig = Rig::new();
    // The position is saved after each rejected command, and the file's own flushes are no loss.
    let padding = "INCR padding\n".repeat(2000);
    rig.write(
        "in.resp",
        format!("FLUSHALL\nINCR n\nSELECT 1\nFLUSHDB\nINCR n\nLPOP n\n{padding}INCR last\n"),
    );
    let is_armed = Arc::new(AtomicBool::new(true));
    let armed = Arc::clone(&is_armed);
    rig.intercept(
        move |command, _| {
            if command == "INCR last" && armed.load(SeqCst) { FAILURE } else { Action::Forward }
        },
    );
    rig.expect("import in.resp", 1, "interrupted");
    is_armed.store(false, SeqCst);
    rig.call("SELECT 1");
    rig.call("FLUSHDB");
    rig.expect("import in.resp", 1, "empty the namespaces of this import");
    rig.call("FLUSHALL");
    rig.expect("import in.resp", 2, "beginning again");
    assert_eq!(rig.call("MGET n padding"), Reply::Array(vec![Reply::bulk("1"), Reply::bulk("2000")]));
    assert_eq!(rig.call("DBSIZE"), Reply::Integer(3));
}

/// Regression test: the options were dropped when the command was replaced by `FLUSHDB`.
#[test]
fn a_flush_with_a_syntax_error_is_rejected() {
    let mut rig = Rig::new();
    rig.write("in.resp", "SET kept 1\nFLUSHALL BOGUS\n");
    rig.expect("import in.resp", 2, "rejected");
    assert_eq!(rig.call("GET kept"), Reply::bulk("1"));
}

/// Regression test: the import warned that it could not be resumed, and then failed with the advice to resume it.
#[test]
fn a_file_of_commands_needs_access_to_the_keys_of_the_import() {
    let mut rig = Rig::new();
    rig.write("in.resp", "INCR k1\n");
    rig.call("ACL SETUSER app on >secret ~k1 +@all");

    rig.expect(
        "import in.resp --user app --requirepass secret",
        1,
        "needs access to the keys kvorum-import:*",
    );
    assert_eq!(rig.call("DBSIZE"), Reply::Integer(0));
}

#[test]
fn targets_that_cannot_keep_a_position_still_accept_an_import() {
    let mut rig = Rig::new();
    rig.write_keys();
    rig.call("ACL SETUSER app on >secret ~k[0-9]* +@all");
    rig.expect("import in.jsonl --user app --requirepass secret", 0, "cannot be resumed");
    rig.call("NAMESPACE CREATE strings mode available");
    rig.call("NAMESPACE CREATE cache max-size 4MiB eviction allkeys-lru");
    for namespace in ["strings", "cache"] {
        rig.expect(&format!("import in.jsonl --into {namespace}"), 0, "120 written");
        rig.call(&format!("SELECT {namespace}"));
        assert_eq!(rig.call("KEYS kvorum*"), Reply::Array(Vec::new()));
    }
}

/// Regression test: only the length of the partial file was checked.
#[test]
fn an_export_does_not_continue_a_file_that_was_changed() {
    let mut rig = Rig::new();
    rig.call("EVAL for\tn=1,1600\tdo\tredis.call('SET',n,'old')end 0");
    rig.interrupt("export out.resp --scan", "DUMP", "out.resp.kvorum-export", |_| {});
    let (partial, state) = (rig.read("out.resp.partial"), rig.read("out.resp.kvorum-export"));
    let replaced = String::from_utf8_lossy(&partial).replace("old", "new");
    for changed in [replaced.as_bytes(), &partial[..100]] {
        rig.write("out.resp.partial", changed);
        rig.expect("export out.resp --scan", 1, "pass --restart");
    }
    rig.write("out.resp.partial", &partial);
    rig.downgrade("out.resp.kvorum-export");
    rig.expect("export out.resp --scan", 1, "pass --restart");
    rig.write("out.resp.kvorum-export", state);
    rig.expect("export out.resp --scan", 0, "resuming after");
    rig.expect("import out.resp --into 1", 0, "1600 written");
}

/// Regression test: a migration whose position key was lost could be neither continued nor copied again.
#[test]
fn a_migration_of_an_earlier_release_notices_an_emptied_target() {
    let rig = Rig::new();
    let address = rig.node.resp;
    let copy = r#"{"replication_id":"a","snapshot_offset":0,"is_cleared":true,"is_loaded":true,"committed":9,
        "counts":{"read":1,"written":1,"expired":0,"rejected":0,"skipped":0}}"#;
    let state =
        format!(r#"{{"addresses":"from {address} to {address}","claimed":["0"],"home":"0","copy":{copy}}}"#);
    rig.write("state.json", state);
    rig.expect(&format!("migrate redis://{address} --work-dir ."), 1, "replaced or restored\n--recopy");
}

/// Regression test: a temporary key was deleted only after a refusal, and never expired.
#[test]
fn a_failed_import_leaves_no_temporary_key() {
    let mut rig = Rig::new();
    let elements = (0..4500).map(|number| format!("\"{number}\"")).collect::<Vec<_>>().join(",");
    rig.write("in.jsonl", format!(r#"{{"key":"list","type":"list","value":[{elements}]}}"#));
    let ((found, lifetime), mut pieces) = (mpsc::channel(), 0);
    rig.intercept(move |command, client| {
        pieces += u32::from(command.starts_with("RPUSH"));
        let temporary = command.split(' ').nth(1).unwrap_or_default();
        match pieces {
            2 if command.starts_with("RPUSH") => {
                found.send(client.call(&["TTL", temporary])).unwrap();
                Action::Refuse("OOM full")
            }
            _ => Action::Forward,
        }
    });
    rig.expect("import in.jsonl", 1, "OOM");
    assert_eq!(rig.call("KEYS kvorum-import:{*"), Reply::Array(Vec::new()));
    assert!(matches!(lifetime.recv().unwrap(), Reply::Integer(1..=600)));
    rig.expect("import in.jsonl", 0, "1 written");
    assert_eq!([rig.call("DBSIZE"), rig.call("TTL list")], [Reply::Integer(1), Reply::Integer(-1)]);
}
