//! Migrations that would leave something behind. Their source is a node; `scripts/ci/transfer` has those from Redis.

use crate::process::{Node, Reply};
use crate::rig::Rig;
use kvorum_testkit::until;
use std::process::{Child, Stdio};

/// A running migration, which is killed when this is dropped.
struct Migration(Child);

impl Migration {
    fn start(rig: &Rig, source: &Node) -> Migration {
        let mut command = rig.command(&format!("migrate redis://{} --scan", source.resp));
        Migration(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("a process"))
    }
}

impl Drop for Migration {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn start_source(rig: &Rig, commands: &[&str]) -> Node {
    let source = Node::start(&rig.directory.path().join("source"), &[]);
    let mut client = source.connect();
    for command in ["CONFIG SET notify-keyspace-events EA"].iter().chain(commands) {
        assert_eq!(client.call(&Vec::from_iter(command.split(' '))), Reply::ok(), "{command}");
    }
    source
}

/// Regression test: the switch succeeded although the source stayed open and had no keys.
#[test]
fn an_open_or_empty_source_needs_a_flag() {
    let rig = Rig::new();
    let source = start_source(&rig, &[]);
    let _migration = Migration::start(&rig, &source);

    rig.expect("migrate --switch", 1, "pass --leave-open");
    rig.expect("migrate --switch --leave-open", 1, "pass --allow-empty");
    rig.expect("migrate --switch --leave-open --allow-empty", 0, "accepts writes again");
}

/// Regression test: only the databases that had keys were searched for indexes.
#[test]
fn the_index_of_a_database_without_keys_is_copied() {
    let mut rig = Rig::new();
    let source = start_source(&rig, &["SET key 1", "SELECT 2", "FT.CREATE books SCHEMA title TEXT"]);
    let _migration = Migration::start(&rig, &source);
    rig.expect("migrate --switch --leave-open", 0, "switched after");

    rig.client.call(&["SELECT", "2"]);
    assert!(matches!(rig.client.call(&["FT.INFO", "books"]), Reply::Array(_)));
}

/// Regression test: the migration left named namespaces out without a word.
#[test]
fn a_source_with_keys_in_a_named_namespace_is_refused() {
    let rig = Rig::new();
    let source = start_source(&rig, &["NAMESPACE CREATE shop", "SELECT shop", "SET key 1"]);
    rig.expect(
        &format!("migrate redis://{} --scan", source.resp),
        1,
        "the namespace shop of the source has keys",
    );
}

/// Regression test: the hold outlasted the flush and a restart, so a lock was never released.
#[test]
fn keys_expire_again_after_an_abandoned_copy_is_flushed() {
    let mut rig = Rig::new();
    let source = start_source(&rig, &["SET key 1"]);
    let migration = Migration::start(&rig, &source);
    until("the key is copied", || rig.client.call(&["EXISTS", "key"]) == Reply::Integer(1));
    drop(migration);

    assert_eq!(rig.client.call(&["FLUSHALL"]), Reply::ok());
    rig.node.kill();
    let node = Node::start(&rig.directory.path().join("data"), &[]);
    let mut client = node.connect();
    assert_eq!(client.call(&["SET", "lock", "a", "NX", "PX", "1"]), Reply::ok());
    until("the lock has expired", || client.call(&["EXISTS", "lock"]) == Reply::Integer(0));
}
