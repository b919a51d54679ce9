//! The nodes to which commands are sent, and the namespaces in which they run.

use super::fixtures::{PACKED, SHORT_ELEMENTS_MAX};
use super::grammar::LIBRARY;
use super::ways::Way;
use crate::client::{TestServer, encode, start_on};
use crate::cluster::{Cluster, wait_until};
use kvorum_node::{ClusterStatus, Durability, Node, NodeSettings};
use std::sync::Arc;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    /// A standalone node that never takes the path for long commands. It provides the expected outcomes.
    Reference,
    Standalone,
    /// The leader of a namespace with one replica group.
    Leader,
    Follower,
    /// Any node, and a namespace with four replica groups.
    Groups,
}

/// Publishes all events. This switches the fast paths off.
pub(super) const EVENTS: &str = "events KAnm";
pub(super) const HISTORY: &str = "history 1h history-size 10GiB events KAnm";
pub(super) const AVAILABLE: &str = "mode available";
/// The settings of strong namespaces. No limit is reached.
pub(super) const SETTINGS: [&str; 5] = [
    "mode strong",
    EVENTS,
    "max-size 1GiB pipelines unordered",
    "max-size 1GiB eviction allkeys-lru",
    HISTORY,
];

/// Where and how commands are sent. None of these choices may change their outcome.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Path {
    pub(super) place: Place,
    pub(super) way: Way,
    pub(super) settings: &'static str,
    /// Whether the writes have request ids, and are sent twice.
    pub(super) retries: bool,
}

impl Path {
    pub(super) const REFERENCE: Path =
        Path { place: Place::Reference, way: Way::Plain, settings: EVENTS, retries: false };

    pub(super) fn has_events(self) -> bool {
        self.settings.contains(EVENTS)
    }
}

/// The standalone node, or the cluster of three, on which a test runs.
pub(super) enum Nodes {
    One(Box<TestServer>),
    Three(Cluster),
}

fn configure(settings: &mut NodeSettings) {
    settings.durability = Durability::Written;
    settings.packed = Some(PACKED);
    settings.short_elements_max = SHORT_ELEMENTS_MAX;
}

impl Nodes {
    pub(super) fn start(place: Place) -> Nodes {
        let nodes = if matches!(place, Place::Reference | Place::Standalone) {
            let folder = Arc::new(tempfile::tempdir().unwrap());
            let mut settings = NodeSettings::new(folder.path().join("data"));
            configure(&mut settings);
            if place == Place::Reference {
                settings.short_elements_max = 1 << 20;
            }
            Nodes::One(Box::new(start_on(Node::open(settings).unwrap(), folder, |_| {})))
        } else {
            Nodes::Three(Cluster::with_settings(configure))
        };
        let mut client = nodes.first().connect();
        client.send(&encode(&[b"FUNCTION", b"LOAD", LIBRARY.as_bytes()]));
        client.bytes();
        nodes
    }

    pub(super) fn first(&self) -> &TestServer {
        match self {
            Nodes::One(server) => server,
            Nodes::Three(cluster) => cluster.server(0),
        }
    }

    /// Creates the namespace of a path, and returns the node to which its commands go.
    pub(super) fn create(&self, namespace: &str, path: Path) -> &TestServer {
        let count = if path.place == Place::Groups { 4 } else { 1 };
        let mut line = format!("NAMESPACE CREATE {namespace} {}", path.settings);
        let has_groups = path.settings != AVAILABLE;
        line.extend(has_groups.then(|| format!(" shards 4 groups {count}")));
        // A namespace has no groups until its first use.
        self.first().connect().script(&[
            (&line, "+OK|"),
            (&format!("SELECT {namespace}"), "+OK|"),
            ("DEL unused", ":0|"),
        ]);
        let cluster = match self {
            Nodes::Three(cluster) if has_groups => cluster,
            _ => return self.first(),
        };
        let leaders = |status: &ClusterStatus| {
            let groups = status
                .groups
                .iter()
                .filter(|group| group.namespace == namespace && group.led && !group.sealed);
            Vec::from_iter(groups.filter_map(|group| group.leader.as_ref()?[1..].parse::<usize>().ok()))
        };
        let leader = std::cell::Cell::new(0);
        for index in 0..3 {
            wait_until(&cluster.server(index).node, |status| {
                leaders(status).into_iter().inspect(|index| leader.set(*index)).count() == count
            });
        }
        cluster.server((leader.get() + usize::from(path.place == Place::Follower)) % 3)
    }
}
