//! The Sentinel listeners of three real nodes, while the primary is killed and a node loses its majority.

use crate::cluster::{Cluster, wait_formed};
use crate::process::{Client, Node, Reply};
use crate::repair::{get, until};

fn start(cluster: &Cluster) -> Vec<Node> {
    let flags = ["--peers", &cluster.list(), "--sentinel", "127.0.0.1:0"];
    let nodes: Vec<Node> = (0..3).map(|number| cluster.start_with(number, &flags)).collect();
    wait_formed(&nodes);
    nodes
}

pub(crate) fn primary_of(node: &Node, service: &str) -> Reply {
    sentinel_of(node).call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", service])
}

fn sentinel_of(node: &Node) -> Client {
    let line = node.lines.iter().find_map(|line| line.strip_prefix("sentinel ")).expect("a start line");
    Client::connect(
        line.split_whitespace().next().and_then(|address| address.parse().ok()).expect("an address"),
    )
}

fn address_of(node: &Node) -> Reply {
    Reply::Array(vec![Reply::bulk("127.0.0.1"), Reply::bulk(&node.resp.port().to_string())])
}

/// Waits until all nodes name the same one of them as the primary, and returns its index.
fn agreed_primary(nodes: &[Node], service: &str) -> usize {
    let mut primary = None;
    until("all sentinels name one running node", || {
        let replies: Vec<Reply> = nodes.iter().map(|node| primary_of(node, service)).collect();
        primary = nodes.iter().position(|node| replies.iter().all(|reply| *reply == address_of(node)));
        primary.is_some()
    });
    primary.expect("a primary")
}

#[test]
fn sentinels_announce_a_failover_and_an_isolated_node_sends_its_clients_away() {
    let cluster = Cluster::new(3);
    let mut nodes = start(&cluster);
    until("a write", || nodes[0].connect().call(&["MSET", "{06S}key", "1"]) == Reply::ok());
    until("the sentinels know each other", || {
        let others = sentinel_of(&nodes[0]).call(&["SENTINEL", "SENTINELS", "mymaster"]);
        matches!(others, Reply::Array(others) if others.len() == 2)
    });
    let old = nodes.remove(agreed_primary(&nodes, "mymaster"));
    let mut subscriber = sentinel_of(&nodes[0]);
    subscriber.call(&["SUBSCRIBE", "+switch-master"]);
    let switch = format!("mymaster 127.0.0.1 {} 127.0.0.1 ", old.resp.port());
    old.kill();
    let is_switch = |message: Reply| {
        let Reply::Array(parts) = message else { return false };
        nodes.iter().any(|new| parts.last() == Some(&Reply::bulk(&format!("{switch}{}", new.resp.port()))))
    };
    until("the switch is announced", || is_switch(subscriber.read().expect("a message")));

    let new = nodes.remove(agreed_primary(&nodes, "mymaster"));
    let mut client = new.connect();
    until("a read", || client.call(&["GET", "{06S}key"]) == Reply::bulk("1"));
    nodes.into_iter().for_each(Node::kill);
    assert!(client.rest().is_empty(), "the connection is closed");
    assert!(matches!(primary_of(&new, "mymaster"), Reply::Error(text) if text.starts_with("NOQUORUM")));
}

/// Regression test: sentinels named a dead primary until the cluster map changed. Clients were refused there,
/// and backed off for seconds.
#[test]
fn a_sentinel_does_not_name_a_primary_whose_connection_has_broken() {
    let cluster = Cluster::new(3);
    let mut nodes = start(&cluster);
    // The leader of a single replica gets no successor, so the cluster map keeps naming it.
    assert_eq!(nodes[0].connect().call(&["NAMESPACE", "CREATE", "single", "REPLICATION", "1"]), Reply::ok());
    for node in &nodes {
        let mut client = node.connect();
        until("the namespace is known", || client.call(&["SELECT", "single"]) == Reply::ok());
        until("a write", || client.call(&["SET", "key", "1"]) == Reply::ok());
    }
    let old = nodes.remove(agreed_primary(&nodes, "single"));
    let dead = address_of(&old);
    old.kill();
    until("the connection has broken", || {
        let status = get(&nodes[0], "/v1/cluster");
        status["nodes"].as_array().is_some_and(|all| all.iter().any(|node| node["reachable"] == false))
    });
    until("a running node is named", || {
        let named = primary_of(&nodes[0], "single");
        assert_ne!(named, dead);
        nodes.iter().any(|node| named == address_of(node))
    });
}
