//! Long operations, diagnoses, probes and advice, as an operator meets them.

use crate::administration::{get, kvorum, problem, wait_healthy};
use crate::cluster::{Cluster, call_with_retry};
use crate::process::{Node, Reply};
use kvorum_testkit::until;
use std::net::TcpStream;

/// Writes so much that an operation at the lowest rate takes minutes.
pub(crate) fn fill(node: &Node) {
    let mut client = node.connect();
    let value = String::from_iter((0..250_000).map(|_| rand::random_range('0'..='z')));
    for key in 0..64 {
        assert_eq!(call_with_retry(&mut client, &["SET", &key.to_string(), &value]), Reply::ok());
    }
}

pub(crate) fn lists(node: &Node, kind: &str) -> bool {
    get(node, "/v1/status")["operations"]
        .as_array()
        .is_some_and(|all| all.iter().any(|operation| operation["kind"] == kind))
}

#[test]
fn long_operations_are_limited_listed_and_cancelled_through_any_node() {
    let mut cluster = Cluster::new(3);
    cluster.flags.extend(["backup", "verify", "transfer"].map(|kind| format!("--{kind}-rate=64KiB")));
    let mut nodes = cluster.start_all();
    fill(&nodes[0]);
    let backup = format!("backup {}", cluster.data(9).display());
    for (kind, command) in [("backup", &*backup), ("verify", "cluster verify")] {
        std::thread::scope(|scope| {
            let running = scope.spawn(|| kvorum(&nodes[0], command));
            until("the operation is listed", || lists(&nodes[0], kind));
            let status = kvorum(&nodes[1], "cluster status").unwrap_or_else(|text| text);
            assert!(status.contains(kind), "{status}");
            kvorum(&nodes[1], &format!("cluster cancel {kind}")).unwrap();
            running.join().unwrap().unwrap_err();
        });
        until("the operation has ended", || nodes.iter().all(|node| !lists(node, kind)));
    }
    until("the files are released", || {
        (0..3).all(|number| !cluster.data(number).join("backup.tmp").exists())
    });
    assert!(kvorum(&nodes[0], "cluster cancel removal n7").unwrap_err().contains("unknown"));
    nodes.pop().unwrap().kill();
    std::fs::remove_dir_all(cluster.data(2)).unwrap();
    let _emptied = cluster.start(2);
    until("a transfer is listed", || nodes.iter().any(|node| lists(node, "transfer")));
    kvorum(&nodes[0], "cluster cancel transfer").unwrap();
    until("the transfer has ended", || nodes.iter().all(|node| !lists(node, "transfer")));
}

/// Regression test: the console could only cancel all operations of a kind.
#[test]
fn one_operation_is_cancelled_by_its_id() {
    let mut cluster = Cluster::new(3);
    cluster.flags.push("--transfer-rate=64KiB".to_owned());
    let mut nodes = cluster.start_all();
    fill(&nodes[0]);
    nodes.pop().unwrap().kill();
    std::fs::remove_dir_all(cluster.data(2)).unwrap();
    let _emptied = cluster.start(2);

    let mut listed = None;
    until("a transfer is listed", || {
        listed = nodes.iter().enumerate().find_map(|(number, node)| {
            let status = get(node, "/v1/status");
            let transfer = status["operations"].as_array()?.iter().find(|one| one["kind"] == "transfer")?;
            Some((number, transfer["id"].as_str().expect("an operation has an id").replace(' ', "%20")))
        });
        listed.is_some()
    });
    let (sender, id) = listed.unwrap();
    let cancel_through_other = |id: &str| {
        let request = format!("DELETE /v1/operations/transfer?node=n{sender}&id={id}");
        let answer: serde_json::Value =
            serde_json::from_slice(&nodes[1 - sender].http(&request, b"").raw).unwrap();
        answer["cancelled"].as_u64()
    };

    assert_eq!(cancel_through_other("another"), Some(0));
    assert_eq!(cancel_through_other(&id), Some(1));
    until("the transfer has ended", || !lists(&nodes[sender], "transfer"));
}

#[test]
fn a_diagnosis_describes_every_node_and_contains_no_secret_key_or_value() {
    let mut cluster = Cluster::new(3);
    let flags = [
        "--cluster-secret=confidential-for-peers",
        "--backup-proxy=http://me:confidential@127.0.0.1:1",
        "--log=info",
    ];
    cluster.flags.extend(flags.map(String::from));
    let mut nodes = cluster.start_all();
    let mut client = nodes[0].connect();
    call_with_retry(&mut client, &["SET", "confidential-key", "confidential-value"]);
    call_with_retry(&mut client, &["EVAL", "redis.log(redis.LOG_WARNING, 'confidential')", "0"]);
    call_with_retry(&mut client, &["ACL", "SETUSER", "shop", "on", ">confidential", "+get"]);
    client.call(&["AUTH", "shop", "confidential"]);
    client.call(&["GET", "confidential-key"]);
    nodes.pop().unwrap().kill();
    let command = format!("diagnose {}", cluster.data(9).display());
    assert!(kvorum(&nodes[1], &command).unwrap().contains("2 of 3 nodes"));
    let archive = std::fs::read_to_string(cluster.data(9)).unwrap();
    for part in ["node-n0/log.jsonl", "node-n2/error.json", "kvorum_ready", "name = \"n1\"", "peer_connected"]
    {
        assert!(archive.contains(part), "{part}");
    }
    assert_eq!(archive.lines().find(|line| line.contains("confidential")), None);
    kvorum(&nodes[1], &command).expect_err("the file exists");
}

#[test]
fn a_failover_brings_no_advice_to_recover() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all();
    wait_healthy(&nodes);
    let leader = get(&nodes[0], "/v1/cluster")["shards"][0]["leader"].take();
    nodes.remove((0..3).find(|number| leader == format!("n{number}")).unwrap()).kill();
    until("the failover has ended", || {
        let problems = get(&nodes[0], "/v1/status")["problems"].to_string();
        assert!(!problems.contains("recover"), "{problems}");
        problems.contains("node_unreachable") && problem(&nodes[0], "shard_without_leader").is_none()
    });
}

#[test]
fn a_terminated_node_serves_during_its_delay_but_is_not_ready_and_not_relied_on() {
    let mut cluster = Cluster::new(3);
    cluster.flags.push("--shutdown-delay=3600".to_owned());
    let nodes = cluster.start_all();
    nodes[0].signal("TERM");
    until("the node is not ready", || nodes[0].http("GET /readyz", b"").status == 503);
    assert_eq!(call_with_retry(&mut nodes[0].connect(), &["SET", "a", "1"]), Reply::ok());
    until("no other node may stop", || {
        kvorum(&nodes[1], "cluster may-stop n1").is_err_and(|text| text.contains("shutting down: "))
    });
}

#[test]
fn silent_connections_do_not_keep_probes_out() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &["--max-clients", "1"]);
    let _silent = Vec::from_iter((0..40).map(|_| TcpStream::connect(node.http).unwrap()));
    assert_eq!(node.http("GET /healthz", b"").status, 200);
}
