//! Redis Cluster clients, which talk to all three nodes and combine the replies.

use crate::client::{Client, encode};
use crate::cluster::Cluster;
use kvorum_testkit::until;

fn connect_all(cluster: &Cluster) -> [Client; 3] {
    [0, 1, 2].map(|at| cluster.server(at).connect_cluster())
}

/// Sends a command to all nodes at once, and returns their replies.
fn broadcast(clients: &mut [Client; 3], words: &[&[u8]]) -> [String; 3] {
    clients.iter_mut().for_each(|client| client.send(&encode(words)));
    clients.each_mut().map(Client::reply)
}

// Regression: the nodes share their libraries, so all but the first refused the change.
#[test]
fn every_node_acknowledges_a_change_of_functions_once() {
    let cluster = Cluster::new();
    let clients = &mut connect_all(&cluster);
    let library = b"#!lua name=one\nredis.register_function('f', function() return 1 end)";
    let exists = ["-ERR Library 'one' already exists|"; 3];
    assert_eq!(broadcast(clients, &[b"FUNCTION", b"LOAD", library]), ["$3|one|"; 3]);
    assert_eq!(broadcast(clients, &[b"FUNCTION", b"LOAD", library]), exists);
    clients[0].send(b"FUNCTION DUMP\r\n");
    let payload = clients[0].bytes();
    assert_eq!(broadcast(clients, &[b"FUNCTION", b"DELETE", b"one"]), ["+OK|"; 3]);
    assert_eq!(broadcast(clients, &[b"FUNCTION", b"DELETE", b"one"]), ["-ERR Library not found|"; 3]);
    assert_eq!(broadcast(clients, &[b"FUNCTION", b"RESTORE", &payload]), ["+OK|"; 3]);
    // A library with the same name but other code is not a copy.
    let other = b"#!lua name=one\nredis.register_function('f', function() return 2 end)";
    clients[0].send(&encode(&[b"FUNCTION", b"LOAD", b"REPLACE", other]));
    assert_eq!(clients[0].reply(), "$3|one|");
    assert_eq!(broadcast(clients, &[b"FUNCTION", b"LOAD", library]), exists);
}

// Regression: every node reported the subscribers and the keyspace events of the whole cluster.
#[test]
fn each_node_reports_its_own_subscribers_and_events() {
    let cluster = Cluster::new();
    let (mut clients, mut listeners, mut writer) =
        (connect_all(&cluster), connect_all(&cluster), cluster.connect(0));
    assert_eq!(writer.call("CONFIG SET notify-keyspace-events E$"), "+OK|");
    for client in &mut clients {
        until("the node knows the setting", || {
            client.call("CONFIG GET notify-keyspace-events").ends_with("|$E|")
        });
    }
    listeners[0].call("SUBSCRIBE c");
    assert_eq!(
        broadcast(&mut clients, &[b"PUBSUB", b"NUMSUB", b"c"]),
        ["*2|$1|c|:1|", "*2|$1|c|:0|", "*2|$1|c|:0|"]
    );
    assert_eq!(broadcast(&mut clients, &[b"PUBSUB", b"CHANNELS"]), ["*1|$1|c|", "*0|", "*0|"]);

    // A subscriber on the ordinary listener gets every event, which shows when it has reached that node.
    let mut witnesses = [0, 1, 2].map(|at| cluster.connect(at));
    broadcast(&mut listeners, &[b"SUBSCRIBE", b"__keyevent@0__:set"]);
    broadcast(&mut witnesses, &[b"PSUBSCRIBE", b"__keyevent@0__:*"]);
    for at in 0..3 {
        until("the node knows the subscribers", || {
            cluster.connect(at).call("PUBSUB NUMSUB __keyevent@0__:set").ends_with(":3|")
        });
    }
    // Repeat if the leader changes meanwhile.
    let is_delivered_once = (0..20).any(|_| {
        assert_eq!(writer.call("SET k 1"), "+OK|");
        witnesses.iter_mut().for_each(|witness| assert!(witness.reply().ends_with("|k|")));
        let mut events = 0;
        for listener in &mut listeners {
            // Queued messages precede the confirmation.
            listener.send(b"UNSUBSCRIBE none\r\n");
            events += std::iter::repeat_with(|| listener.reply())
                .take_while(|reply| reply.ends_with("|k|"))
                .count();
        }
        events == 1
    });
    assert!(is_delivered_once);
}

// Regression: a range was omitted between the nomination of a leader and its confirmation.
#[test]
fn cluster_slots_covers_all_slots_while_the_leader_changes() {
    let mut cluster = Cluster::new();
    let leader = (0..3).cycle().find(|at| cluster.server(*at).node.is_primary_of(0)).unwrap();
    let id = cluster.server(leader).connect_cluster().call("CLUSTER MYID");
    let mut client = cluster.server((leader + 1) % 3).connect_cluster();
    std::thread::scope(|scope| {
        let server = cluster.take(leader);
        scope.spawn(move || drop(server));
        loop {
            let slots = client.call("CLUSTER SLOTS");
            assert!(slots.starts_with("*1|*3|:0|:16383|"), "{slots}");
            if !slots.contains(&id) {
                break;
            }
        }
    });
}
