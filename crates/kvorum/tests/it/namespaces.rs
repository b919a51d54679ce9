//! `kvorum namespace` against a real node, and the persistence of namespaces when the node is killed.

mod beginnings;

use crate::process::{Node, Reply, run};
use std::process::Command;

/// Runs the program. Returns its output, or its one-line error.
fn kvorum(node: &Node, words: &[&str]) -> Result<String, String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kvorum"));
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("KVORUM_") {
            command.env_remove(name);
        }
    }
    let http = node.http.to_string();
    let output = run(command.arg("namespace").args(words).args(["--http", &http]));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

#[test]
fn namespaces_are_made_listed_changed_and_dropped_by_the_program() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    let made = kvorum(&node, &["create", "users", "shards", "4", "history=90s"]).unwrap();
    assert_eq!(
        made,
        "NAME   MODE    SHARDS  COPIES   DURABILITY  OTHERS\nusers  strong  4       default  default     history=90s read=leader"
    );
    let again = kvorum(&node, &["create", "users"]).unwrap_err();
    assert!(again.ends_with("412 Precondition Failed: namespace users already exists"), "{again}");
    kvorum(&node, &["create", "free", "mode=available"]).unwrap();
    let changed = kvorum(&node, &["set", "users", "durability=written", "replication=5"]).unwrap();
    assert!(changed.contains("5       written"), "{changed}");
    let fixed = kvorum(&node, &["set", "users", "shards=5"]).unwrap_err();
    assert!(fixed.contains("409 Conflict"), "{fixed}");
    let absent = kvorum(&node, &["set", "absent", "history=0"]).unwrap_err();
    assert!(absent.ends_with("there is no namespace absent"), "{absent}");
    let bad = kvorum(&node, &["create", "x", "shards"]).unwrap_err();
    assert_eq!(bad, "kvorum: \"shards\" is not a SETTING=VALUE");
    let mut client = node.connect();
    assert_eq!(client.call(&["SELECT", "users"]), Reply::ok());
    assert_eq!(client.call(&["SET", "k", "v"]), Reply::ok());
    node.kill();
    let node = Node::start(folder.path(), &[]);
    let all = kvorum(&node, &["list"]).unwrap();
    assert_eq!(all.lines().count(), 1 + 17 + 2, "{all}");
    assert!(all.contains("\nusers   strong     4       5        written"), "{all}");
    let mut client = node.connect();
    assert_eq!(client.call(&["SELECT", "users"]), Reply::ok());
    assert_eq!(client.call(&["GET", "k"]), Reply::bulk("v"));
    assert_eq!(kvorum(&node, &["drop", "users"]).unwrap(), "dropped users");
    assert!(kvorum(&node, &["drop", "users"]).unwrap_err().contains("404 Not Found"));
    assert!(kvorum(&node, &["drop", "entity"]).unwrap_err().contains("built-in namespace"));
}

#[test]
fn a_numbered_database_can_be_recreated_while_connections_have_selected_it() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    let mut client = node.connect();
    assert_eq!(client.call(&["SELECT", "5"]), Reply::ok());
    let made = kvorum(&node, &["create", "5", "shards=1"]).unwrap();
    assert!(made.contains("\n5     strong  1 "), "{made}");
    let again = kvorum(&node, &["create", "5", "shards=1"]).unwrap_err();
    assert!(again.ends_with("412 Precondition Failed: namespace 5 already exists"), "{again}");
    assert_eq!(client.call(&["SET", "k", "v"]), Reply::ok());
    let used = kvorum(&node, &["create", "5", "shards=2"]).unwrap_err();
    assert!(used.contains("409 Conflict: ERR database 5 has been used"), "{used}");
    node.kill();
    let node = Node::start(folder.path(), &[]);
    let mut client = node.connect();
    assert_eq!(client.call(&["SELECT", "5"]), Reply::ok());
    assert_eq!(client.call(&["GET", "k"]), Reply::bulk("v"));
    assert_eq!(kvorum(&node, &["drop", "5"]).unwrap(), "dropped 5");
    kvorum(&node, &["create", "5", "shards=2"]).unwrap();
    assert_eq!(client.call(&["GET", "k"]), Reply::Nil);
    assert_eq!(client.call(&["SET", "k", "w"]), Reply::ok());
}
