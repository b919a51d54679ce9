//! A standalone node on a simulated disk, for unit tests.

use crate::{NamespaceId, Node, NodeParts, NodeSettings, Request, Session};
use kvorum_catalog::testing::TestClock;
use kvorum_engine::fs::sim::SimFs;
use kvorum_engine::{Durability, Parts};
use kvorum_model::{Args, PackedLimits, Reply, resolve_forwarded};
use std::sync::Arc;

pub(crate) const NOW: u64 = 1_780_000_000_000;

pub(crate) struct TestNode {
    pub(crate) node: Node,
    pub(crate) clock: Arc<TestClock>,
}

impl TestNode {
    /// Opens a node that stores an entry for each element in collections of more than four.
    pub(crate) fn new(seed: u64) -> TestNode {
        let mut settings = NodeSettings::new("/data");
        settings.memory_bytes = 8 << 20;
        settings.durability = Durability::Written;
        settings.packed = Some(PackedLimits { elements_max: 4, ..PackedLimits::default() });
        let clock = TestClock::at(NOW);
        let storage = Parts::new(Arc::new(SimFs::new(seed)), Arc::clone(&clock) as _);
        let parts = NodeParts { storage, seed: 1, background_threads: false };
        TestNode { node: Node::open_with(settings, parts).unwrap(), clock }
    }

    pub(crate) fn call(&mut self, line: &str) -> Reply {
        run(&self.node, line)
    }
}

pub(crate) fn run(node: &Node, line: &str) -> Reply {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let args = Args::new(&words);
    let request = Request { namespace: NamespaceId::ZERO, spec: resolve_forwarded(args).unwrap(), args };
    let (mut session, mut replies) = (Session::new(), Vec::new());
    while replies.is_empty() {
        let progress = node.execute(&mut session, &[request], &mut replies);
        progress.blocked.into_iter().for_each(|prefetch| session.resume(prefetch.run()));
    }
    replies.pop().unwrap()
}
