//! Encrypted backups, and new clusters that start from a backup.

use crate::cluster::{Cluster, call_with_retry};
use crate::process::{Node, Reply, program, run};
use crate::repair::{kvorum, until, wait_healthy};
use age::secrecy::ExposeSecret as _;
use kvorum_engine::{Clock as _, SystemClock};

fn call(node: &Node, line: &str) -> Reply {
    call_with_retry(&mut node.connect(), &Vec::from_iter(line.split(' ')))
}

/// Writes two states, and returns a time between them.
fn write_history(node: &Node) -> String {
    call(node, "NAMESPACE SET 0 history 1h");
    call(node, "NAMESPACE CREATE carts mode available");
    call(node, "ACL SETUSER shop on >x");
    let library = "#!lua name=l\nredis.register_function('one', function() return 'one' end)";
    call_with_retry(&mut node.connect(), &["FUNCTION", "LOAD", library]);
    until("the history has begun", || matches!(call(node, "HISTORY key"), Reply::Array(_)));
    call(node, &format!("SADD large{}", String::from_iter((0..1000).map(|member| format!(" {member}")))));
    call(node, "SET key first");
    let moment = SystemClock::new().unix_ms() + 600;
    until("the moment has passed", || SystemClock::new().unix_ms() > moment);
    call(node, "MSET key second later 1");
    call(node, "DEL large");
    jiff::Timestamp::from_millisecond(moment as i64).expect("a time").to_string()
}

fn check_restores(source: &Node) {
    let (moment, mut cluster) = (write_history(source), Cluster::new(3));
    let backup = cluster.data(9).display().to_string();
    kvorum(source, &format!("backup {backup}")).expect("a backup");
    cluster.flags.push(format!("--restore-from={backup}"));
    let nodes = cluster.start_all();
    wait_healthy(&nodes);
    for line in ["GET key", "FCALL one 0", "ACL GETUSER shop", "SELECT carts", "DBSIZE"] {
        assert_eq!(call(&nodes[2], line), call(source, line), "{line}");
    }
    assert_eq!(nodes[1].http(&format!("GET /v1/ns/0/keys/key?at={moment}"), b"").text(), "first");

    let flags = ["--restore-from", &backup, "--restore-to", &moment];
    let past = Node::start(&cluster.data(8), &flags);
    let found = ["GET key", "SCARD large", "EXISTS later"].map(|line| call(&past, line));
    assert_eq!(found, [Reply::bulk("first"), Reply::Integer(1000), Reply::Integer(0)]);
    call(&past, "SET key third");
    past.kill();
    assert_eq!(call(&Node::start(&cluster.data(8), &flags), "GET key"), Reply::bulk("third"));
    let early = run(program()
        .args(["restore", &backup, "--restore-to=2001-01-01T00:00Z", "--data"])
        .arg(cluster.data(7)));
    assert!(String::from_utf8_lossy(&early.stderr).contains("begins later"), "{early:?}");
}

#[test]
fn the_backup_of_a_node_is_restored_with_its_history_or_to_a_moment() {
    let dir = tempfile::tempdir().unwrap();
    check_restores(&Node::start(dir.path(), &[]));
}

#[test]
fn the_backup_of_a_cluster_is_restored_with_its_history_or_to_a_moment() {
    let cluster = Cluster::new(3);
    let nodes = cluster.start_all();
    call(&nodes[0], "NAMESPACE SET 0 groups 2");
    check_restores(&nodes[0]);
}

#[test]
fn an_encrypted_backup_is_readable_only_whole_and_with_its_private_key() {
    let dir = tempfile::tempdir().unwrap();
    let (node, file) = (Node::start(&dir.path().join("data"), &[]), |name| dir.path().join(name));
    call(&node, "SET key confidential");
    let [right, wrong] = [(); 2].map(|()| age::pq::Identity::generate());
    let recipients = format!("--backup-recipients={}", right.to_public());
    let sealed = run(program().args(["backup", "-", &recipients, "--http", &node.http.to_string()])).stdout;
    assert!(!String::from_utf8_lossy(&sealed).contains("confidential"));
    let restores = |bytes: &[u8], key: &age::pq::Identity| {
        std::fs::write(file("key"), key.to_string().expose_secret()).unwrap();
        std::fs::write(file("backup"), bytes).unwrap();
        let mut command = program();
        command.current_dir(dir.path()).args([
            "restore",
            "-",
            "--data=restored",
            "--backup-identity-file=key",
        ]);
        command.stdin(std::fs::File::open(file("backup")).unwrap()).output().unwrap().status.success()
    };
    assert!(
        !restores(&sealed, &wrong)
            && !restores(&sealed[..sealed.len() - 1], &right)
            && restores(&sealed, &right)
    );
    assert_eq!(call(&Node::start(&file("restored"), &[]), "GET key"), Reply::bulk("confidential"));
    kvorum(&node, &format!("backup {} {recipients}", file("plain").display()))
        .expect_err("a directory is not encrypted");
}
