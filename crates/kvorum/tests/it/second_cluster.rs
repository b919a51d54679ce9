//! A founder that loses its disk must not serve a second cluster.

use crate::administration::{get, kvorum, problem, wait_healthy};
use crate::cluster::{Cluster, call_with_retry};
use crate::process::{Node, Reply, encode};
use kvorum_testkit::until;

/// Returns a cluster that `n0` has founded and two nodes have joined, with the key `old`. `n0` is not running, and
/// its data directory is gone.
fn without_founder() -> (Cluster, Vec<Node>) {
    let cluster = Cluster::new(3);
    let mut nodes = vec![cluster.start_with(0, &[]), cluster.join(1, 0), cluster.join(2, 0)];
    assert_eq!(call_with_retry(&mut nodes[0].connect(), &["SET", "old", "1"]), Reply::ok());
    wait_healthy(&nodes);
    until("three replicas and voters", || kvorum(&nodes[0], "cluster may-stop n0").is_ok());
    nodes.remove(0).kill();
    std::fs::remove_dir_all(cluster.data(0)).expect("its data");
    (cluster, nodes)
}

fn signal_all(nodes: &[Node], name: &str) {
    nodes.iter().for_each(|node| node.signal(name));
}

/// Waits until the cluster has a third node again, and returns its view of that node.
fn wait_for_rejoin(other: &Node) -> serde_json::Value {
    let founder = || get(other, "/v1/cluster")["nodes"][0].clone();
    until("it has rejoined", || founder()["name"] == "n0" && founder()["reachable"] == true);
    founder()
}

fn read_at(node: &serde_json::Value, key: &str) -> Reply {
    let address = node["resp"].as_str().and_then(|text| text.parse().ok()).expect("an address");
    call_with_retry(&mut crate::process::Client::connect(address), &["GET", key])
}

/// Regression test: the node founded a cluster of its own, was ready at once, and answered nil for every key.
#[test]
fn a_founder_with_an_empty_disk_joins_the_cluster_that_expects_it() {
    let (cluster, others) = without_founder();
    let _founder = cluster.start_with(0, &[]);
    assert_eq!(read_at(&wait_for_rejoin(&others[0]), "old"), Reply::bulk("1"));
}

/// Regression test: the node founded a cluster after a second, and acknowledged a write that vanished when the others
/// returned.
#[test]
fn an_empty_node_that_was_not_told_to_found_a_cluster_waits_for_its_own() {
    let (cluster, others) = without_founder();
    others.into_iter().for_each(Node::kill);

    let empty = cluster.start_exactly(0, &[]);
    let reply = empty.connect().call(&["SET", "meanwhile", "1"]);
    assert!(matches!(reply, Reply::Error(_)), "{reply:?}");
    let readiness = empty.http("GET /readyz", b"");
    let reason = String::from_utf8_lossy(&readiness.raw);
    let remedy = format!("--peers n0={}", cluster.peers[0]);
    assert!(readiness.status == 503 && reason.contains(&remedy), "{reason}");

    // What the first start has left in the directory is no reason to found a cluster either.
    empty.kill();
    let empty = cluster.start_exactly(0, &[]);
    until("it waits again", || {
        String::from_utf8_lossy(&empty.http("GET /readyz", b"").raw).contains(&remedy)
    });

    let _others = [cluster.join(1, 0), cluster.join(2, 0)];
    assert_eq!(call_with_retry(&mut empty.connect(), &["GET", "old"]), Reply::bulk("1"));
}

/// Regression test: the empty node replaced its former store, which could then not return with its keys.
#[test]
fn a_founder_without_its_volume_does_not_replace_a_store_that_has_the_only_copy() {
    let cluster = Cluster::new(3);
    let mut nodes = vec![cluster.start_with(0, &[]), cluster.join(1, 0), cluster.join(2, 0)];
    wait_healthy(&nodes);
    until("three replicas and voters", || kvorum(&nodes[0], "cluster may-stop n0").is_ok());
    let mut client = nodes[1].connect();
    let create = ["NAMESPACE", "CREATE", "single", "mode", "available", "replication", "1"];
    assert_eq!([client.call(&create), client.call(&["SELECT", "single"])], [Reply::ok(), Reply::ok()]);
    let keys: Vec<String> = (0..50).map(|key| key.to_string()).collect();
    keys.iter().for_each(|key| until("it is written", || client.call(&["SET", key, "1"]) == Reply::ok()));
    nodes.remove(0).kill();
    std::fs::rename(cluster.data(0), cluster.data(99)).expect("its data");

    let empty = cluster.start_with(0, &[]);
    // On a busy machine, the node may found a cluster before the first claim arrives.
    until("it refuses to serve", || {
        let readiness = String::from_utf8_lossy(&empty.http("GET /readyz", b"").raw).into_owned();
        let problem = problem(&empty, "second_cluster").unwrap_or_default().to_string();
        readiness.contains("the only copy") || problem.contains("the only copy")
    });
    empty.kill();
    std::fs::remove_dir_all(cluster.data(0)).expect("its data");
    std::fs::rename(cluster.data(99), cluster.data(0)).expect("its data");
    let original = cluster.start_with(0, &[]);
    keys.iter().for_each(|key| until("it is read", || client.call(&["GET", key]) == Reply::bulk("1")));

    original.kill();
    std::fs::remove_dir_all(cluster.data(0)).expect("its data");
    let former = get(&nodes[0], "/v1/cluster")["nodes"][0]["id"].clone();
    let _replacement = cluster.start_exactly(0, &["--replace"]);
    until("it is replaced", || get(&nodes[0], "/v1/cluster")["nodes"][0]["id"] != former);
}

/// Regression test: the replacement was logged without a majority, and the vote of the original store committed it.
#[test]
fn a_store_returns_after_a_start_without_its_volume_that_no_majority_has_seen() {
    let cluster = Cluster::new(3);
    let mut nodes = vec![cluster.start_with(0, &[]), cluster.join(1, 0), cluster.join(2, 0)];
    assert_eq!(call_with_retry(&mut nodes[0].connect(), &["SET", "old", "1"]), Reply::ok());
    wait_healthy(&nodes);
    until("three replicas and voters", || kvorum(&nodes[0], "cluster may-stop n0").is_ok());
    // Only the leader of the control plane can append to its log.
    let leader =
        (0..3).find(|at| get(&nodes[0], "/v1/cluster")["control"] == format!("n{at}")).expect("a leader");
    let (survivor, unmounted) = (nodes.remove(leader), (leader + 1) % 3);
    nodes.into_iter().for_each(Node::kill);
    std::fs::rename(cluster.data(unmounted), cluster.data(99)).expect("its data");
    let empty = cluster.join(unmounted, leader);
    until("its request has been handled", || {
        let readiness = String::from_utf8_lossy(&empty.http("GET /readyz", b"").raw).into_owned();
        readiness.contains("is not ready") && !readiness.contains("has noticed")
    });
    empty.kill();
    std::fs::remove_dir_all(cluster.data(unmounted)).expect("its data");
    std::fs::rename(cluster.data(99), cluster.data(unmounted)).expect("its data");
    let original = cluster.join(unmounted, leader);
    until("a change is committed", || {
        assert_eq!(original.http("GET /healthz", b"").status, 200);
        kvorum(&survivor, "namespace set 0 read=leader").is_ok()
    });
    assert_eq!(call_with_retry(&mut original.connect(), &["GET", "old"]), Reply::bulk("1"));
}

#[test]
fn a_founder_that_is_claimed_later_sets_its_writes_aside_and_rejoins() {
    let (cluster, others) = without_founder();
    signal_all(&others, "STOP");
    let config = cluster.data(0).join("kvorum.toml");
    std::fs::create_dir_all(cluster.data(0)).and_then(|()| std::fs::write(&config, "")).expect("a file");
    let founder = cluster.start_with(0, &["--config", config.to_str().expect("a path")]);
    assert_eq!(call_with_retry(&mut founder.connect(), &["SET", "meanwhile", "1"]), Reply::ok());
    signal_all(&others, "CONT");
    let rejoined = wait_for_rejoin(&others[0]);
    assert_eq!([read_at(&rejoined, "old"), read_at(&rejoined, "meanwhile")], [Reply::bulk("1"), Reply::Nil]);
    assert!(config.exists(), "the next start needs its settings");

    let (aside, saved) = (cluster.data(0).join("second-cluster"), cluster.data(99));
    let mut salvage = crate::process::program();
    crate::backup::succeeded(&crate::process::run(
        salvage.arg("check").arg(aside).arg("--salvage").arg(&saved),
    ));
    assert_eq!(Node::start(&saved, &[]).connect().call(&["GET", "meanwhile"]), Reply::bulk("1"));
}

#[test]
fn a_claimed_node_with_data_of_its_own_serves_nothing_and_keeps_that_data() {
    let (cluster, others) = without_founder();
    let standalone = Node::start(&cluster.data(0), &[]);
    assert_eq!(standalone.connect().call(&["SET", "restored", "1"]), Reply::ok());
    standalone.kill();
    let claimed = cluster.start_exactly(0, &["--sentinel", "127.0.0.1:0"]);
    until("it is displaced", || {
        problem(&claimed, "second_cluster").is_some_and(|it| it["severity"] == "critical")
    });
    assert_eq!(claimed.http("GET /readyz", b"").status, 503);
    let commands: [&[&str]; 3] = [&["GET", "old"], &["SET", "new", "1"], &["NAMESPACE", "CREATE", "more"]];
    for command in commands {
        // A node with a sentinel also disconnects its clients, so that they look for another primary.
        let mut client = claimed.connect();
        let reply = client.send(&encode(command)).and_then(|()| client.read());
        assert!(matches!(reply, Ok(Reply::Error(_)) | Err(_)), "{command:?}: {reply:?}");
    }
    assert!(claimed.http("PUT /v0/entity?id=new", b"1").status >= 500);
    assert!(claimed.http("GET /v0/entities?start=a", b"").status >= 500);
    assert!(crate::sentinel::closes_when_asked(&claimed));

    others.into_iter().chain([claimed]).for_each(Node::kill);
    let kept = cluster.start_exactly(0, &[]);
    assert_eq!(call_with_retry(&mut kept.connect(), &["GET", "restored"]), Reply::bulk("1"));
}

#[test]
fn neither_a_forgotten_node_nor_one_without_the_secret_stops_a_working_cluster() {
    let (cluster, mut others) = without_founder();
    others.remove(0).kill();
    std::fs::remove_dir_all(cluster.data(1)).expect("its data");
    let flags = ["--name=n0", &cluster.founding_flag(0), "--cluster-secret=the secret of another cluster"];
    let (unrelated, mut log) = Node::start_that_logs(&cluster.data(98), &flags);
    log.wait_for(&["cluster secret"]);
    assert_eq!(call_with_retry(&mut unrelated.connect(), &["SET", "new", "1"]), Reply::ok());
    assert_eq!(problem(&unrelated, "second_cluster"), None);
    unrelated.kill();

    signal_all(&others, "STOP");
    let new = [cluster.start_with(0, &[]), cluster.join(1, 0)];
    crate::cluster::wait_formed(&new);
    signal_all(&others, "CONT");
    until("it is reported", || problem(&new[0], "second_cluster").is_some());
    assert_eq!(new[0].http("GET /readyz", b"").status, 200);
    assert_eq!(call_with_retry(&mut new[0].connect(), &["SET", "new", "1"]), Reply::ok());
}
