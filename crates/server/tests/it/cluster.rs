//! A cluster of three nodes in this process, which the tests share as a fixture.

use crate::client::{Client, TestServer, start_on};
use kvorum_node::{Bootstrap, ClusterSettings, ClusterStatus, Node, NodeSettings, PeerListener};
use kvorum_server::ServerSettings;
use kvorum_testkit::until_some;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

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

    /// Returns the servers that are running.
    pub(crate) fn running(&self) -> impl Iterator<Item = &TestServer> {
        self.servers.iter().flatten()
    }

    /// Divides database 0 into this many replica groups, and waits until every running node sees their
    /// leaders.
    pub(crate) fn regroup(&self, groups: usize) {
        let reply =
            self.running().next().unwrap().connect().call(&format!("NAMESPACE SET 0 groups {groups}"));
        assert_eq!(reply, "+OK|");
        let is_done = |status: &ClusterStatus| {
            let of_database = || status.groups.iter().filter(|group| group.namespace == "0");
            of_database().count() == groups && of_database().all(|group| group.led && !group.sealed)
        };
        self.running().for_each(|server| wait_until(&server.node, is_done));
    }

    pub(crate) fn stop(&mut self, at: usize) {
        drop(self.servers[at].take());
    }

    /// Starts a node on its port, which an outgoing connection may occupy for a moment.
    pub(crate) fn start(&mut self, at: usize) {
        self.start_with(at, |_| {});
    }

    /// Like [`Cluster::start`], with changed settings of the server.
    pub(crate) fn start_with(&mut self, at: usize, change: impl FnOnce(&mut ServerSettings)) {
        let listener = until_some("the port is free", || match PeerListener::bind(self.peers[at]) {
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => None,
            bound => Some(bound.unwrap()),
        });
        let node = self.open(at, listener);
        wait_for_leaders(&node);
        self.servers[at] = Some(start_on(node, Arc::clone(&self.folder), |settings| {
            listen_for_cluster_clients(settings);
            change(settings);
        }));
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
}

fn listen_for_cluster_clients(settings: &mut ServerSettings) {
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
