//! The Sentinel listeners of three real nodes, while the primary is killed and a node loses its majority.

use crate::administration::get;
use crate::cluster::{Cluster, wait_formed};
use crate::process::{Client, Node, Reply, encode};
use kvorum_testkit::until;
use std::net::SocketAddr;

fn start_node(cluster: &Cluster, number: usize) -> Node {
    let any = "127.0.0.1:0";
    cluster.start_with(number, &["--peers", &cluster.list(), "--sentinel", any, "--resp-replica", any])
}

fn start(cluster: &Cluster) -> Vec<Node> {
    let nodes: Vec<Node> = (0..3).map(|number| start_node(cluster, number)).collect();
    wait_formed(&nodes);
    nodes
}

fn primary_of(node: &Node, service: &str) -> Reply {
    sentinel_of(node).call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", service])
}

/// Returns whether a sentinel closes the connection instead of naming a primary.
pub(crate) fn closes_when_asked(node: &Node) -> bool {
    let mut client = sentinel_of(node);
    let question = encode(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"]);
    client.send(&question).and_then(|()| client.read()).is_err()
}

fn listener(node: &Node, name: &str) -> SocketAddr {
    let mut lines = node.lines.iter().map(|line| line.split_whitespace());
    let address = lines.find_map(|mut words| words.next().filter(|word| *word == name).and(words.next()));
    address.and_then(|address| address.parse().ok()).expect("a start line with an address")
}

fn sentinel_of(node: &Node) -> Client {
    Client::connect(listener(node, "sentinel"))
}

/// Reads messages until one begins with `text`.
fn wait_for_event(subscriber: &mut Client, text: &str) {
    until(text, || {
        let Reply::Array(parts) = subscriber.read().expect("a message") else { return false };
        matches!(parts.last(), Some(Reply::Bulk(event)) if event.starts_with(text.as_bytes()))
    });
}

/// Returns the port and the flags of each replica that a sentinel lists.
fn replicas_of(node: &Node) -> Vec<[Reply; 2]> {
    let Reply::Array(replicas) = sentinel_of(node).call(&["SENTINEL", "REPLICAS", "mymaster"]) else {
        return Vec::new();
    };
    let field = |replica: &Reply, name: &str| {
        let Reply::Array(fields) = replica else { panic!("{replica:?}") };
        fields.iter().skip_while(|field| **field != Reply::bulk(name)).nth(1).expect("a field").clone()
    };
    replicas.iter().map(|replica| [field(replica, "port"), field(replica, "flags")]).collect()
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
    // Regression test: clients failed at an error reply instead of asking the next sentinel.
    assert!(closes_when_asked(&new));
    let quorum = sentinel_of(&new).call(&["SENTINEL", "CKQUORUM", "mymaster"]);
    assert!(matches!(quorum, Reply::Error(text) if text.starts_with("NOQUORUM")));
}

/// Regression test: sentinels listed no replicas, so clients that ask for one never connected.
#[test]
fn the_other_nodes_are_listed_as_replicas_until_they_fail() {
    let cluster = Cluster::new(3);
    let mut nodes = start(&cluster);
    until("a write", || nodes[0].connect().call(&["SET", "key", "1"]) == Reply::ok());
    let primary = nodes.remove(agreed_primary(&nodes, "mymaster"));
    let entry = |node: &Node, flags| {
        [Reply::bulk(&listener(node, "resp-replica").port().to_string()), Reply::bulk(flags)]
    };
    until("both are listed", || {
        nodes.iter().all(|node| replicas_of(&primary).contains(&entry(node, "slave")))
    });
    let address = listener(&nodes[0], "resp-replica");
    let mut client = Client::connect(address);
    assert!(matches!(client.call(&["ROLE"]), Reply::Array(parts) if parts[0] == Reply::bulk("slave")));
    assert_eq!(client.call(&["GET", "key"]), Reply::bulk("1"));

    let mut subscriber = sentinel_of(&primary);
    subscriber.call(&["SUBSCRIBE", "+sdown"]);
    let down = entry(&nodes[0], "s_down,slave,disconnected");
    nodes.remove(0).kill();
    let (port, of) = (address.port(), primary.resp.port());
    wait_for_event(&mut subscriber, &format!("slave {address} 127.0.0.1 {port} @ mymaster 127.0.0.1 {of}"));
    assert!(replicas_of(&primary).contains(&down));
}

/// Regression test: sentinels named a dead primary until the cluster map changed. Clients were refused there,
/// and backed off for seconds. Later, a node that had named itself instead never revoked that address.
#[test]
fn a_sentinel_stands_in_for_a_primary_whose_connection_has_broken_and_revokes_that() {
    let cluster = Cluster::new(3);
    let mut nodes = start(&cluster);
    // The leader of a single replica gets no successor, so the cluster map keeps naming it.
    assert_eq!(nodes[0].connect().call(&["NAMESPACE", "CREATE", "single", "REPLICATION", "1"]), Reply::ok());
    for node in &nodes {
        let mut client = node.connect();
        until("the namespace is known", || client.call(&["SELECT", "single"]) == Reply::ok());
        until("a write", || client.call(&["SET", "key", "1"]) == Reply::ok());
    }
    let number = agreed_primary(&nodes, "single");
    let old = nodes.remove(number);
    let mut subscriber = sentinel_of(&nodes[0]);
    subscriber.call(&["SUBSCRIBE", "+switch-master"]);
    let dead = address_of(&old);
    old.kill();
    until("the connection has broken", || {
        let status = get(&nodes[0], "/v1/cluster");
        status["nodes"].as_array().is_some_and(|all| all.iter().any(|node| node["reachable"] == false))
    });
    let mut stand_in = None;
    until("a running node is named", || {
        let named = primary_of(&nodes[0], "single");
        assert_ne!(named, dead);
        stand_in = nodes.iter().find(|node| named == address_of(node));
        stand_in.is_some()
    });
    let _back = start_node(&cluster, number);
    wait_for_event(&mut subscriber, &format!("single 127.0.0.1 {} ", stand_in.expect("a node").resp.port()));
}

/// Regression: every namespace was always listed, and Ray requires exactly one service.
#[test]
fn the_sentinels_of_a_cluster_can_list_only_one_service() {
    let cluster = Cluster::new(3);
    let options = ["--peers", &cluster.list(), "--sentinel", "127.0.0.1:0", "--sentinel-masters", "one"];
    let nodes: Vec<Node> = (0..3).map(|number| cluster.start_with(number, &options)).collect();
    wait_formed(&nodes);

    for node in &nodes {
        until("one service is listed", || {
            let mut client = sentinel_of(node);
            let reply = client.send(&encode(&["SENTINEL", "MASTERS"])).and_then(|()| client.read());
            matches!(reply, Ok(Reply::Array(services)) if services.len() == 1)
        });
    }
}
