//! Publish/subscribe between three nodes, one of which stops and returns.

use crate::client::{Client, TestServer, encode, start_on};
use kvorum_node::{Bootstrap, ClusterSettings, ClusterStatus, Node, NodeSettings, PeerListener};
use kvorum_testkit::{until, until_some};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

const MESSAGES: usize = 150;

pub(crate) struct Cluster {
    folder: Arc<TempDir>,
    peers: Vec<SocketAddr>,
    servers: Vec<Option<TestServer>>,
    open: Box<dyn Fn(NodeSettings) -> kvorum_node::Result<Node> + Send + Sync>,
}

impl Cluster {
    pub(crate) fn new() -> Cluster {
        Cluster::with_settings(|_| {})
    }

    pub(crate) fn with_settings(change: fn(&mut NodeSettings)) -> Cluster {
        Cluster::opened_by(move |mut settings| {
            change(&mut settings);
            Node::open(settings)
        })
    }

    pub(crate) fn opened_by(
        open: impl Fn(NodeSettings) -> kvorum_node::Result<Node> + Send + Sync + 'static,
    ) -> Cluster {
        let listeners: Vec<_> =
            (0..3).map(|_| PeerListener::bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap()).collect();
        let mut cluster = Cluster {
            folder: Arc::new(tempfile::tempdir().unwrap()),
            peers: listeners.iter().map(PeerListener::address).collect(),
            servers: Vec::new(),
            open: Box::new(open),
        };
        let nodes: Vec<Node> =
            listeners.into_iter().enumerate().map(|(at, listener)| cluster.open(at, listener)).collect();
        for node in nodes {
            wait_for_leaders(&node);
            wait_until(&node, |status| status.nodes.iter().filter(|node| node.reachable).count() == 3);
            cluster.servers.push(Some(start_on(
                node,
                Arc::clone(&cluster.folder),
                listen_for_cluster_clients,
            )));
        }
        cluster
    }

    fn open(&self, at: usize, listener: PeerListener) -> Node {
        let mut settings = NodeSettings::new(self.folder.path().join(format!("n{at}")));
        settings.memory_bytes = 64 << 20;
        let mut cluster = ClusterSettings::new(format!("n{at}"), listener);
        let named = |(at, peer): (usize, &SocketAddr)| (format!("n{at}"), peer.to_string());
        cluster.bootstrap = Bootstrap::Peers(self.peers.iter().enumerate().map(named).collect());
        // The first node has dedicated client threads. The others serve clients on the one or two threads
        // that carry the traffic between nodes.
        cluster.threads = at;
        // The real port is not known yet, and no test follows a redirection.
        cluster.resp_cluster = format!("n{at}.invalid:1");
        settings.cluster = Some(cluster);
        until_some("the directory is free", || match (self.open)(settings.clone()) {
            // Retry while a thread of the stopped node that used this directory still holds its lock.
            Err(error) if error.to_string().contains("is in use") => None,
            opened => Some(opened.unwrap()),
        })
    }

    /// Divides database 0 into this many replica groups, and waits until every running node sees their
    /// leaders.
    pub(crate) fn regroup(&self, groups: usize) {
        let running = || self.servers.iter().flatten();
        let reply = running().next().unwrap().connect().call(&format!("NAMESPACE SET 0 groups {groups}"));
        assert_eq!(reply, "+OK|");
        let is_done = |status: &ClusterStatus| {
            let of_database = || status.groups.iter().filter(|group| group.namespace == "0");
            of_database().count() == groups && of_database().all(|group| group.led && !group.sealed)
        };
        running().for_each(|server| wait_until(&server.node, is_done));
    }

    pub(crate) fn stop(&mut self, at: usize) {
        drop(self.servers[at].take());
    }

    /// Starts a node on its port, which an outgoing connection may occupy for a moment.
    pub(crate) fn start(&mut self, at: usize) {
        let listener = until_some("the port is free", || match PeerListener::bind(self.peers[at]) {
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => None,
            bound => Some(bound.unwrap()),
        });
        let node = self.open(at, listener);
        wait_for_leaders(&node);
        self.servers[at] = Some(start_on(node, Arc::clone(&self.folder), listen_for_cluster_clients));
    }

    /// Takes a server out of the cluster. It runs until it is dropped.
    pub(crate) fn take(&mut self, at: usize) -> TestServer {
        self.servers[at].take().unwrap()
    }

    pub(crate) fn server(&self, at: usize) -> &TestServer {
        self.servers[at].as_ref().unwrap()
    }

    pub(crate) fn connect(&self, at: usize) -> Client {
        self.server(at).connect()
    }

    /// Waits until every running node knows this many patterns of all nodes.
    fn until_patterns(&self, count: usize) {
        for server in self.servers.iter().flatten() {
            let mut client = server.connect();
            until("the node knows the patterns", || client.call("PUBSUB NUMPAT") == format!(":{count}|"));
        }
    }
}

fn listen_for_cluster_clients(settings: &mut kvorum_server::ServerSettings) {
    settings.resp_cluster = Some((Ipv4Addr::LOCALHOST, 0).into());
}

pub(crate) fn wait_for_leaders(node: &Node) {
    wait_until(node, |status| !status.shards.is_empty() && status.shards.iter().all(|shard| shard.led));
}

/// Waits until the node's status meets a condition. The limit only ends a hang.
pub(crate) fn wait_until(node: &Node, condition: impl Fn(&ClusterStatus) -> bool) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let met = async { tokio::time::timeout(Duration::from_secs(180), node.cluster_until(condition)).await };
    assert!(runtime.block_on(met).is_ok(), "{:#?}", node.cluster_status());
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
    cluster.until_patterns(3);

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
    cluster.until_patterns(2);
    assert_eq!(cluster.connect(0).call("PUBLISH 2.x lost"), ":0|");
    assert_eq!(cluster.connect(0).call("PUBLISH 1.x heard"), ":1|");
    assert_eq!(message(&mut listeners[1]), "heard");

    cluster.start(2);
    let mut listener = cluster.connect(2);
    listen(&mut listener, "PSUBSCRIBE", "2.*");
    cluster.until_patterns(3);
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
