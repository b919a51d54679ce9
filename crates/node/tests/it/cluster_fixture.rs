//! The nodes of a cluster in one process, with real sockets between them. The unit tests of the cluster
//! runtime include this file too, so it uses only the crate's public API.

use kvorum_engine::fs::sim::SimFs;
use kvorum_engine::{Clock, Parts, SystemClock};
use kvorum_node::{
    Bootstrap, ClusterSettings, ClusterStatus, NamespaceChange, Node, NodeParts, NodeSettings, PeerListener,
    SHARDS_DEFAULT, ShardStatus,
};
use kvorum_testkit::until_some;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

/// The timeout for a test step: far longer than any takes, even moving replicas one by one. A test that hangs
/// fails with the name of the step.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(180);

/// The cluster secret of all nodes.
pub(crate) const SECRET: &[u8] = b"a secret of the test";

pub(crate) struct World {
    pub(crate) dir: TempDir,
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) nodes: Vec<Option<Node>>,
    /// Simulated disks with fault injection, by node number.
    pub(crate) disks: BTreeMap<usize, SimFs>,
    /// Adjustable clocks, by node number.
    pub(crate) clocks: BTreeMap<usize, Arc<dyn Clock>>,
    /// Adjusts the settings of each node before it is opened.
    pub(crate) configure: Box<dyn Fn(&mut NodeSettings) + Send + Sync>,
}

pub(crate) fn settings(
    dir: &TempDir,
    number: usize,
    listener: PeerListener,
    bootstrap: Bootstrap,
) -> NodeSettings {
    let mut settings = NodeSettings::new(dir.path().join(format!("n{number}")));
    settings.memory_bytes = 16 << 20;
    settings.backup_retry_ms = 2500;
    let mut cluster = ClusterSettings::new(format!("n{number}"), listener);
    cluster.bootstrap = bootstrap;
    cluster.secret = Some(SECRET.to_vec());
    // Cover each configuration: a dedicated thread for the connections between nodes, and one or two threads
    // that could also serve clients.
    cluster.threads = number % 3;
    settings.cluster = Some(cluster);
    settings
}

impl World {
    /// Returns a cluster without nodes. `configure` adjusts the settings of those that are opened later.
    pub(crate) fn empty(configure: impl Fn(&mut NodeSettings) + Send + Sync + 'static) -> World {
        World {
            dir: TempDir::new().unwrap(),
            addresses: Vec::new(),
            nodes: Vec::new(),
            disks: BTreeMap::new(),
            clocks: BTreeMap::new(),
            configure: Box::new(configure),
        }
    }

    /// Opens the nodes that found the cluster, without waiting for them to connect.
    pub(crate) fn found(mut self, nodes: usize) -> World {
        let loopback = "127.0.0.1:0".parse().unwrap();
        let listeners: Vec<_> = (0..nodes).map(|_| PeerListener::bind(loopback).unwrap()).collect();
        self.addresses = listeners.iter().map(PeerListener::address).collect();
        for (number, listener) in listeners.into_iter().enumerate() {
            let node = self.open_with(number, listener, self.peers());
            self.nodes.push(Some(node));
        }
        self
    }

    pub(crate) fn open_with(&self, number: usize, listener: PeerListener, bootstrap: Bootstrap) -> Node {
        let mut settings = settings(&self.dir, number, listener, bootstrap);
        (self.configure)(&mut settings);
        let disk = self.disks.get(&number);
        if disk.is_some() {
            settings.data_dir = format!("/n{number}").into();
        }
        let open = || {
            let mut parts = NodeParts::real().unwrap();
            if let Some(disk) = disk {
                parts.storage = Parts::new(Arc::new(disk.clone()), Arc::new(SystemClock::new()));
            }
            if let Some(clock) = self.clocks.get(&number) {
                parts.storage.clock = Arc::clone(clock);
            }
            Node::open_with(settings.clone(), parts)
        };
        // A thread of the previous node may have dropped the last clone and still be shutting that node down.
        retry_transient(open, |error| error.to_string().contains("is in use"))
    }

    pub(crate) fn open_as(&mut self, number: usize, bootstrap: Bootstrap) {
        // An outgoing connection of another process may have taken the node's port for a moment.
        let is_taken = |error: &io::Error| error.kind() == io::ErrorKind::AddrInUse;
        let listener = retry_transient(|| PeerListener::bind(self.addresses[number]), is_taken);
        self.nodes[number] = Some(self.open_with(number, listener, bootstrap));
    }

    pub(crate) fn open(&mut self, number: usize) {
        self.open_as(number, self.peers());
    }

    pub(crate) fn peers(&self) -> Bootstrap {
        let peer = |(number, address): (usize, &SocketAddr)| (format!("n{number}"), address.to_string());
        Bootstrap::Peers(self.addresses.iter().enumerate().map(peer).collect())
    }

    pub(crate) fn node(&self, number: usize) -> &Node {
        self.nodes[number].as_ref().unwrap()
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().flatten()
    }

    /// Waits until every running node sees a running leader for each shard of the first namespace. Skips
    /// halted nodes: their stores refuse writes, so they never learn of changes.
    pub(crate) async fn wait_for_leaders(&self) {
        let names: Vec<String> =
            (0..self.nodes.len()).filter(|at| self.nodes[*at].is_some()).map(|at| format!("n{at}")).collect();
        for node in self.running() {
            let led = |status: &ClusterStatus| {
                let led = |shard: &ShardStatus| {
                    shard.led && shard.leader.as_ref().is_some_and(|leader| names.contains(leader))
                };
                let is_reached =
                    |name: &String| status.nodes.iter().any(|node| node.name == *name && node.reachable);
                let is_served = !status.shards.is_empty() && status.shards.iter().all(led);
                status.halted.is_some() || is_served && names.iter().all(is_reached)
            };
            within("every shard is led", node, node.cluster_until(led)).await;
        }
    }

    /// Makes each shard of database 0 a replica group of its own, and waits until all nodes see their leaders.
    pub(crate) async fn split_groups(&self) {
        let groups = NamespaceChange::Groups(Some(SHARDS_DEFAULT));
        self.node(0).namespaces().set("0", vec![groups]).await.unwrap();
        let is_split = |status: &ClusterStatus| {
            let led = status.groups.iter().filter(|group| group.led && group.namespace == "0");
            led.count() == usize::from(SHARDS_DEFAULT)
        };
        for node in self.running() {
            within("the groups are split", node, node.cluster_until(is_split)).await;
        }
    }

    /// Splits database 0, and waits until every node leads one of its shards. Replicas may still move afterwards.
    pub(crate) async fn spread_shards(&self) {
        self.wait_for_leaders().await;
        self.split_groups().await;

        let is_spread = |status: &ClusterStatus| {
            let is_settled = |shard: &ShardStatus| shard.led && shard.members.len() == shard.wanted;
            let leads = |name: &String| status.shards.iter().any(|shard| shard.leader.as_ref() == Some(name));
            status.shards.iter().all(is_settled) && status.nodes.iter().all(|node| leads(&node.name))
        };
        for node in self.running() {
            within("the shards are spread", node, node.cluster_until(is_spread)).await;
        }
    }
}

/// Retries `attempt` while it fails with an error that `is_transient` accepts.
fn retry_transient<T, E: Debug>(
    mut attempt: impl FnMut() -> Result<T, E>,
    is_transient: impl Fn(&E) -> bool,
) -> T {
    until_some("the port or directory is free", || match attempt() {
        Err(error) if is_transient(&error) => None,
        done => Some(done.unwrap()),
    })
}

pub(crate) async fn within<T>(what: &str, node: &Node, future: impl Future<Output = T>) -> T {
    let Ok(done) = tokio::time::timeout(TIMEOUT, future).await else {
        panic!("not within {TIMEOUT:?}: {what}; {:#?}", node.cluster_status());
    };
    done
}
