//! Encrypted backups, and new clusters that start from a backup.

use crate::administration::{kvorum, wait_healthy};
use crate::cluster::{Cluster, call_with_retry};
use crate::process::{Node, Reply, program, run};
use age::secrecy::ExposeSecret as _;
use kvorum_engine::{Clock as _, SystemClock};
use kvorum_testkit::until;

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
    call(node, "FLUSHDB");
    call(node, "NAMESPACE CREATE young history 1h");
    call(node, "MSET key second later 1");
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
    std::fs::create_dir_all(cluster.data(8).join("lost+found")).expect("a directory");
    let past = Node::start(&cluster.data(8), &flags);
    let found = ["GET key", "SCARD large", "EXISTS later"].map(|line| call(&past, line));
    assert_eq!(found, [Reply::bulk("first"), Reply::Integer(1000), Reply::Integer(0)]);
    call(&past, "SET key third");
    assert_eq!(past.http(&format!("GET /v1/ns/0/keys/key?at={moment}"), b"").text(), "first");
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

#[test]
fn a_restored_founder_is_not_ready_while_it_has_the_only_copy() {
    let cluster = Cluster::new(3);
    let source = Node::start(&cluster.data(8), &[]);
    crate::operator::fill(&source);
    let backup = cluster.data(9).display().to_string();
    kvorum(&source, &format!("backup {backup}")).unwrap();
    // Every node has another one first in its list.
    let nodes = [0, 1, 2].map(|number| {
        let mut peers = Vec::from_iter(cluster.list().split(',').map(str::to_owned));
        peers.rotate_left(number + 1);
        cluster.start_with(
            number,
            &["--peers", &peers.join(","), "--restore-from", &backup, "--transfer-rate=64KiB"],
        )
    });
    until("a transfer has begun", || {
        assert_eq!(nodes[0].http("GET /readyz", b"").status, 503);
        crate::operator::lists(&nodes[0], "transfer")
    });
}

#[test]
fn a_backup_contains_every_write_up_to_its_time() {
    let cluster = Cluster::new(3);
    let nodes = cluster.start_all();
    crate::operator::fill(&nodes[0]);
    let (backup, mut acknowledged) = (cluster.data(9).display().to_string(), Vec::new());
    call(&nodes[0], "SET count 0");
    std::thread::scope(|scope| {
        let running = scope.spawn(|| kvorum(&nodes[0], &format!("backup {backup}")).unwrap());
        while !running.is_finished() {
            if let Reply::Integer(_) = call(&nodes[0], "INCR count") {
                acknowledged.push(SystemClock::new().unix_ms());
            }
        }
    });
    let (page, _) =
        kvorum_node::backup::inspect(&kvorum_engine::fs::StdFs, &cluster.data(9), &mut |_| ()).unwrap();
    let due = acknowledged.partition_point(|time| *time < page.taken_ms) as i64;
    let found = call(&Node::start(&cluster.data(8), &["--restore-from", &backup]), "INCRBY count 0");
    assert!(matches!(found, Reply::Integer(count) if count >= due), "{found:?} instead of {due}");
}
