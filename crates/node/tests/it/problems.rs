//! The problems that a node reports about itself.

use crate::support::{TestClock, try_open};
use kvorum_engine::fs::sim::SimFs;
use kvorum_node::{Node, NodeSettings, Severity};
use std::sync::Arc;

/// Returns the code of the problem that makes the node unready, if any.
fn unready(node: &Node) -> Option<String> {
    node.unready().map(|problem| problem.code.into_owned())
}

/// It stays ready, because a load balancer would otherwise cut off the clients that could delete keys.
#[test]
fn the_only_node_lists_an_error_for_its_full_disk_until_there_is_room() {
    let fs = SimFs::new(1);
    let node =
        try_open(&NodeSettings::new("/data"), &TestClock::at(crate::support::NOW), Arc::new(fs.clone()))
            .unwrap();
    assert_eq!((unready(&node), node.problems().len()), (None, 0));
    fs.set_capacity(0);
    assert_eq!(unready(&node), None);
    let problem = node.problems().remove(0);
    assert_eq!((&*problem.code, problem.severity), ("read_only", Severity::Error));
    assert!(problem.text.contains("0 bytes free below /data") && problem.remedy.contains("free some space"));
    fs.set_capacity(u64::MAX);
    assert_eq!(node.problems().len(), 0);
}
