//! The nodes with aged data, and the young and roomy node that provides the expected replies.

use super::super::places::{Nodes, Path, Place};
use super::super::values::Values;
use super::clock::AdvancingClock;
use super::programs::Program;
use crate::client::{Client, TestServer, start_on};
use crate::cluster::Cluster;
use kvorum_engine::Parts;
use kvorum_engine::fs::sim::SimFs;
use kvorum_model::PackedLimits;
use kvorum_node::{Durability, Node, NodeParts, NodeSettings};
use std::net::SocketAddr;
use std::sync::Arc;

pub(super) const NAMESPACE: &str = "aged";

/// The number of attempts that a request may need after its first.
pub(super) const ATTEMPTS_MAX: u64 = 16;

pub(super) struct Stores {
    pub(super) clock: Arc<AdvancingClock>,
    seed: u64,
    young: Nodes,
    aged: Option<Nodes>,
    /// The address to which programs are sent.
    address: SocketAddr,
    /// The disk of a standalone node with aged data.
    disk: SimFs,
}

fn open(mut settings: NodeSettings, disk: &SimFs, clock: &Arc<AdvancingClock>) -> Node {
    settings.durability = Durability::Written;
    settings.memory_bytes = 32 << 20;

    let storage = Parts::new(Arc::new(disk.clone()), Arc::clone(clock) as _);
    Node::open_with(settings, NodeParts { storage, ..NodeParts::real().unwrap() }).unwrap()
}

fn open_aged(mut settings: NodeSettings, disk: &SimFs, clock: &Arc<AdvancingClock>, seed: u64) -> Node {
    settings.draw_thresholds(seed);
    disk.set_cold_reads(1);

    let node = open(settings, disk, clock);
    clock.follow(node.attempts());
    node
}

fn serve(node: Node) -> Nodes {
    Nodes::One(Box::new(start_on(node, Arc::new(tempfile::tempdir().unwrap()), |_| {})))
}

fn connect(address: SocketAddr) -> Client {
    let mut client = TestServer::connect_to(address);
    client.script(&[(&format!("SELECT {NAMESPACE}"), "+OK|")]);
    client
}

impl Stores {
    pub(super) fn start(place: Place, settings: &'static str, seed: u64) -> Stores {
        let clock = AdvancingClock::start();

        let mut roomy = NodeSettings::new("/data");
        roomy.packed = Some(PackedLimits { bytes_max: 1 << 20, elements_max: 1 << 15 });
        let young = serve(open(roomy, &SimFs::new(seed), &clock));
        young.create(NAMESPACE, Path::REFERENCE);

        let disk = SimFs::new(seed);
        let aged = if place == Place::Standalone {
            serve(open_aged(NodeSettings::new("/data"), &disk, &clock, seed))
        } else {
            let clock = Arc::clone(&clock);
            let open = move |settings| Ok(open_aged(settings, &SimFs::new(seed), &clock, seed));
            Nodes::Three(Cluster::opened_by(open))
        };

        let address = aged.create(NAMESPACE, Path { place, settings, ..Path::REFERENCE }).resp;
        Stores { clock, seed, young, aged: Some(aged), address, disk }
    }

    pub(super) fn young(&self) -> Client {
        connect(self.young.first().resp)
    }

    pub(super) fn aged(&self) -> Client {
        connect(self.address)
    }

    pub(super) fn run_aged(&self, program: &Program) -> Vec<Values> {
        let replies = program.run(&mut self.aged());
        let attempts = self.clock.most_attempts();
        assert!(attempts <= ATTEMPTS_MAX, "{attempts} attempts for {program}");
        replies
    }

    /// Moves the aged data into tables, whose blocks are not cached.
    pub(super) fn flush(&self) {
        match self.aged.as_ref().unwrap() {
            Nodes::One(server) => server.node.flush().unwrap(),
            Nodes::Three(cluster) => (0..3).for_each(|index| cluster.server(index).node.flush().unwrap()),
        }
    }

    /// Returns the number of dead entries that scans of the aged data have passed over.
    pub(super) fn skipped_entries(&self) -> u64 {
        let of = |server: &TestServer| server.node.measures().store.skipped_entries;
        match self.aged.as_ref().unwrap() {
            Nodes::One(server) => of(server),
            Nodes::Three(cluster) => (0..3).map(|index| of(cluster.server(index))).sum(),
        }
    }

    /// Restarts a standalone node. The simulation restarts those of a cluster.
    pub(super) fn restart(&mut self) {
        if self.aged.take_if(|nodes| matches!(nodes, Nodes::One(_))).is_none() {
            return;
        }

        self.disk = self.disk.after_kill();
        let nodes = serve(open_aged(NodeSettings::new("/data"), &self.disk, &self.clock, self.seed));
        self.address = nodes.first().resp;
        self.aged = Some(nodes);
    }
}
