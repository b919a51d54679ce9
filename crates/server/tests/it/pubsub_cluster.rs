//! Publish/subscribe between three nodes, one of which stops and returns.

use crate::client::{Client, encode};
use crate::cluster::Cluster;
use kvorum_testkit::until;

const MESSAGES: usize = 150;

/// Waits until every running node knows this many patterns of all nodes.
fn until_patterns(cluster: &Cluster, count: usize) {
    for server in cluster.running() {
        let mut client = server.connect();
        until("the node knows the patterns", || client.call("PUBSUB NUMPAT") == format!(":{count}|"));
    }
}

fn listen(client: &mut Client, command: &str, name: &str) {
    let reply = client.call(&format!("{command} {name}"));
    assert!(reply.ends_with(&format!("|{name}|:1|")), "{reply}");
}

/// The content of the next message.
fn message(client: &mut Client) -> String {
    let message = client.reply();
    message.trim_end_matches('|').rsplit('|').next().unwrap().to_owned()
}

/// Publishes numbers in one pipeline, in turn by a plain command, a script and a transaction, with
/// keys in many shards.
fn publish(client: &mut Client, channel: &str) {
    let script = "redis.call('SET', KEYS[1], 1) return redis.call('PUBLISH', ARGV[1], ARGV[2])";
    let (mut pipeline, mut replies) = (Vec::new(), Vec::new());
    let mut add = |words: &[&str], reply: &'static str| {
        pipeline.extend(encode(&words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>()));
        replies.push(reply);
    };
    for number in 0..MESSAGES {
        let (key, text) = (format!("key:{number}"), number.to_string());
        match number % 3 {
            0 => add(&["PUBLISH", channel, &text], ":1|"),
            1 => add(&["EVAL", script, "1", &key, channel, &text], ":1|"),
            _ => {
                add(&["MULTI"], "+OK|");
                add(&["SET", &key, "1"], "+QUEUED|");
                add(&["PUBLISH", channel, &text], "+QUEUED|");
                add(&["EXEC"], "*2|+OK|:1|");
            }
        }
    }
    client.send(&pipeline);
    for (at, reply) in replies.into_iter().enumerate() {
        assert_eq!(client.reply(), reply, "reply {at}");
    }
}

#[test]
fn messages_reach_subscribers_on_all_nodes_in_order_even_after_a_restart() {
    let mut cluster = Cluster::new();
    let mut listeners: Vec<Client> = (0..3).map(|at| cluster.connect(at)).collect();
    for (at, listener) in listeners.iter_mut().enumerate() {
        listen(listener, "PSUBSCRIBE", &format!("{at}.*"));
    }
    until_patterns(&cluster, 3);

    // A confirmed subscription takes effect on all nodes.
    for round in 0..20 {
        let mut listener = cluster.connect(round % 3);
        listen(&mut listener, "SUBSCRIBE", &format!("new:{round}"));
        let mut publisher = cluster.connect((round + 1) % 3);
        assert_eq!(publisher.call(&format!("PUBLISH new:{round} first")), ":1|");
        assert_eq!(message(&mut listener), "first");
    }

    let hears_in_order = |listener: &mut Client, mut publisher: Client, channel: &str| {
        publish(&mut publisher, channel);
        for number in 0..MESSAGES {
            assert_eq!(message(listener), number.to_string());
        }
    };
    hears_in_order(&mut listeners[2], cluster.connect(0), "2.x");

    cluster.stop(2);
    until_patterns(&cluster, 2);
    assert_eq!(cluster.connect(0).call("PUBLISH 2.x lost"), ":0|");
    assert_eq!(cluster.connect(0).call("PUBLISH 1.x heard"), ":1|");
    assert_eq!(message(&mut listeners[1]), "heard");

    cluster.start(2);
    let mut listener = cluster.connect(2);
    listen(&mut listener, "PSUBSCRIBE", "2.*");
    until_patterns(&cluster, 3);
    hears_in_order(&mut listener, cluster.connect(1), "2.y");
    hears_in_order(&mut listeners[0], cluster.connect(2), "0.y");
}

#[test]
fn invalidations_and_expiry_events_reach_every_node() {
    let mut cluster = Cluster::new();
    let (mut reader, mut writer, mut listener) = (cluster.connect(0), cluster.connect(1), cluster.connect(2));
    assert!(reader.call("HELLO 3").starts_with('%'));
    reader.script(&[("CLIENT TRACKING ON", "+OK|")]);
    // Use enough keys that every node leads a shard with some of them.
    let keys: Vec<String> = (0..24).map(|number| format!("key:{number}")).collect();
    for key in &keys {
        reader.script(&[(&format!("GET {key}"), "_|")]);
        writer.script(&[(&format!("SET {key} 1"), "+OK|")]);
        assert_eq!(reader.reply(), format!(">2|$10|invalidate|*1|${}|{key}|", key.len()));
        reader.script(&[(&format!("GET {key}"), "$1|1|")]);
    }
    assert_eq!(writer.call(&format!("DEL {}", keys.join(" "))), ":24|");
    let mut told: Vec<String> = keys.iter().map(|_| message(&mut reader)).collect();
    told.sort_unstable();
    let mut sorted = keys.clone();
    sorted.sort_unstable();
    assert_eq!(told, sorted);

    assert_eq!(writer.call("CONFIG SET notify-keyspace-events Ex$"), "+OK|");
    for at in 0..3 {
        let wanted = "*2|$22|notify-keyspace-events|$3|$xE|";
        until("the node knows the setting", || {
            cluster.connect(at).call("CONFIG GET notify-keyspace-events") == wanted
        });
    }
    listen(&mut listener, "PSUBSCRIBE", "__keyevent@0__:*");
    for key in &keys {
        assert_eq!(writer.call(&format!("SET {key} 1 PX 1")), "+OK|");
        assert_eq!(message(&mut listener), *key);
        assert_eq!(message(&mut listener), *key, "set, then expired");
    }

    // An unreachable node may write any key, so the whole client-side cache is invalidated.
    reader.script(&[("CLIENT TRACKING OFF", "+OK|"), ("CLIENT TRACKING ON", "+OK|")]);
    cluster.stop(1);
    while reader.reply() != ">2|$10|invalidate|_|" {}
}
