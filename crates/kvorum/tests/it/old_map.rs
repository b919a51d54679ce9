//! Requests to a node whose copy of the cluster map is old.

use crate::administration::get;
use crate::cluster::{Cluster, call_with_retry};
use crate::process::{Client, Node, Reply, encode};
use kvorum_testkit::until;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

/// Pauses `node`, runs `change`, and resumes the node once `send` has put requests into its sockets.
fn while_paused(node: &Node, change: impl FnOnce(), send: impl FnOnce()) {
    node.signal("STOP");
    change();
    send();
    node.signal("CONT");
}

/// Returns a connection that the node has accepted.
fn connected(node: &Node) -> Client {
    let mut client = node.connect();
    assert_eq!(client.call(&["PING"]), Reply::Simple("PONG".into()));
    client
}

fn write(node: &Node, namespace: &str) {
    let mut client = node.connect();
    assert_eq!(client.call(&["SELECT", namespace]), Reply::ok());
    until("the write is acknowledged", || client.call(&["SET", "dir:key", "1"]) == Reply::ok());
}

/// Returns a follower of the control plane that leads few groups, and another node.
fn follower_and_other(nodes: &[Node]) -> (&Node, &Node) {
    let mut chosen = None;
    until("some node does not lead the control plane", || {
        let status = get(&nodes[0], "/v1/cluster");
        let followers =
            (0..3).filter(|at| status["control"].is_string() && status["control"] != format!("n{at}"));
        chosen = followers.min_by_key(|at| status["nodes"][*at]["leads"].as_u64());
        chosen.is_some()
    });
    let chosen = chosen.expect("a follower");
    (&nodes[chosen], &nodes[(chosen + 1) % 3])
}

/// Regression test: `FLUSHALL` took the databases in use from the node's own map, replied `OK`, and left the keys of
/// a database that was first used during the pause.
#[test]
fn flushall_at_a_node_that_was_paused_clears_a_database_that_was_first_used_meanwhile() {
    let cluster = Cluster::new(3);
    let nodes = cluster.start_all();
    let forms: [(&str, &[&[&str]]); 3] = [
        ("5", &[&["FLUSHALL"]]),
        ("6", &[&["MULTI"], &["FLUSHALL"], &["EXEC"]]),
        ("7", &[&["CLIENT", "REQUESTID", "flush"], &["FLUSHALL"]]),
    ];
    for (database, commands) in forms {
        let (paused, other) = follower_and_other(&nodes);
        let mut client = connected(paused);
        let pipeline: Vec<u8> = commands.iter().flat_map(|words| encode(words)).collect();
        while_paused(paused, || write(other, database), || client.send(&pipeline).expect("a connection"));
        let reply = commands.iter().map(|_| client.read().expect("a reply")).last().expect("a reply");
        let mut reader = other.connect();
        reader.call(&["SELECT", database]);
        let key = call_with_retry(&mut reader, &["GET", "dir:key"]);
        assert!(
            matches!(reply, Reply::Error(_)) || key == Reply::Nil,
            "{commands:?}: {reply:?}, but {key:?}"
        );
    }
}

/// Regression test: these requests were answered as if a namespace that was created, or first used, during the pause
/// did not exist or were empty.
#[test]
fn a_node_that_was_paused_answers_by_the_current_map() {
    let cluster = Cluster::new(3);
    let nodes = cluster.start_all();
    let (paused, other) = follower_and_other(&nodes);
    let commands: [&[&str]; 3] =
        [&["SELECT", "new"], &["NAMESPACE", "LIST"], &["NAMESPACE", "SET", "new", "read", "stale"]];
    let paths = ["/v1/ns", "/v1/ns/new", "/v1/ns/new/keys/dir:key", "/v1/ns/5/keys?delimiter=:"];
    let mut clients = commands.map(|_| connected(paused));
    let mut sockets = paths.map(|_| TcpStream::connect(paused.http).expect("a connection"));
    let change = || {
        until("it exists", || {
            other.connect().call(&["NAMESPACE", "CREATE", "new"])
                == Reply::Error("ERR namespace new already exists".into())
        });
        ["new", "5"].into_iter().for_each(|namespace| write(other, namespace));
    };
    while_paused(paused, change, || {
        for (client, words) in clients.iter_mut().zip(commands) {
            client.send(&encode(words)).expect("a connection");
        }
        for (socket, path) in sockets.iter_mut().zip(paths) {
            write!(socket, "GET {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n", paused.http)
                .expect("a connection");
        }
    });
    let has_new = |row: &Reply| matches!(row, Reply::Array(pairs) if pairs.contains(&Reply::bulk("new")));
    for (client, words) in clients.iter_mut().zip(commands) {
        match client.read().expect("a reply") {
            Reply::Error(text) => assert!(text.starts_with("TRYAGAIN"), "{words:?}: {text}"),
            Reply::Array(rows) => assert!(rows.iter().any(has_new), "{words:?}"),
            reply => assert_eq!(reply, Reply::ok()),
        }
    }
    for ((socket, path), expected) in
        sockets.iter_mut().zip(paths).zip(["\"new\"", "\"new\"", "\r\n\r\n1", "dir:"])
    {
        let mut response = String::new();
        socket.read_to_string(&mut response).expect("a response");
        assert!(response.contains(expected) || response.contains("TRYAGAIN"), "{path}: {response}");
    }
}

/// Regression test: a change was acknowledged before the other nodes had it, so a client that was connected to one of
/// them could still write into the namespace that had been dropped, and lose that write.
#[test]
fn a_change_of_namespaces_is_in_effect_on_all_running_nodes_when_it_is_acknowledged() {
    let cluster = Cluster::new(3);
    let nodes = cluster.start_all();
    let mut clients: Vec<Client> = nodes.iter().map(Node::connect).collect();
    clients.iter_mut().for_each(|client| assert_eq!(client.call(&["SELECT", "4"]), Reply::ok()));
    for round in 0..9 {
        if clients[round % 3].call(&["NAMESPACE", "DROP", "4"]) != Reply::ok() {
            continue;
        }
        let writer = &mut clients[(round + 1) % 3];
        assert_eq!(call_with_retry(writer, &["INCR", "count"]), Reply::Integer(1), "round {round}");
    }
}

/// Regression test: a leader that was replaced during the pause denied the history that had begun meanwhile.
#[test]
fn a_leader_that_was_paused_does_not_deny_a_new_history() {
    let cluster = Cluster::new(3);
    let nodes = cluster.start_all();
    write(&nodes[0], "0");
    let leader = get(&nodes[0], "/v1/cluster")["groups"][0]["leader"].take();
    let paused = (0..3).find(|at| leader == format!("n{at}")).expect("a leader");
    let mut other = nodes[(paused + 1) % 3].connect();
    let mut client = connected(&nodes[paused]);
    let begin_history = || {
        until("it is set", || other.call(&["NAMESPACE", "SET", "0", "history", "1h"]) == Reply::ok());
        until("it has begun", || matches!(other.call(&["CHANGES", "$"]), Reply::Array(_)));
    };
    let ask = || client.send(&encode(&["CHANGES", "$"])).expect("a connection");
    while_paused(&nodes[paused], begin_history, ask);
    let reply = client.read().expect("a reply");
    assert!(!matches!(&reply, Reply::Error(text) if text.contains("history")), "{reply:?}");
}
