//! The state of the control plane and of the nodes, for the status pages.

use crate::Control;
use crate::decommission::{self, Leaving};
use crate::map::{Map, NodeState};
use kvorum_catalog::problem::Problem;
use kvorum_sync::StoreId;
use openraft::async_runtime::WatchReceiver;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The state of the control plane, for the status pages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ControlStatus {
    /// The newest map of this node.
    pub map: Arc<Map>,
    /// The store of this node.
    pub me: StoreId,
    /// The Raft leader, as far as this node knows.
    pub leader: Option<StoreId>,
    /// The control plane's Raft term.
    pub term: u64,
    /// All nodes of the map, by their stores.
    pub nodes: BTreeMap<StoreId, NodeStatus>,
    /// The reason why this node cannot be part of the cluster, or why its control plane is halted.
    pub trouble: Option<String>,
}

/// A node, as this one sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeStatus {
    /// The name by which operators refer to the node.
    pub name: String,
    /// The node's state in the map.
    pub state: NodeState,
    /// The zone in the node's last heartbeat; empty if it has none or has sent no heartbeat.
    pub zone: String,
    /// Whether the node is a voter of the control plane.
    pub votes: bool,
    /// Whether the local node receives heartbeats from the node.
    pub alive: bool,
    /// The time since the node's last heartbeat; `None` before the first one.
    pub silent_micros: Option<u64>,
    /// The recent sync latency, according to the last heartbeat.
    pub sync_micros: u64,
    /// Whether the node's store rejects writes, according to the last heartbeat.
    pub halted: bool,
    /// The version of the node's map, according to the last heartbeat.
    pub map_version: u64,
    /// The node's problems, according to the last heartbeat.
    pub problems: Vec<Problem>,
    /// The node's progress, if it is being decommissioned.
    pub leaving: Option<Leaving>,
}

impl Control {
    /// Returns the state of the control plane and of every node, as this node sees it.
    pub fn status(&self) -> ControlStatus {
        let map = self.0.map();
        let metrics = self.0.raft.metrics().borrow_watched().clone();
        let is_any_leaving = map.nodes.values().any(|row| row.state == NodeState::Leaving);
        // Only the progress of leaving nodes needs the view. Building it locks the detector, so that comes first.
        let view = is_any_leaving.then(|| self.view());
        let migration = self.0.describe_migration(&map);
        let now = self.0.now();
        let detector = self.0.detector.lock();

        let node_status = |store: StoreId| {
            let row = &map.nodes[&store];
            let liveness = detector.liveness(store, now);
            let leaving = match &view {
                Some(view) if row.state == NodeState::Leaving => {
                    Some(decommission::leaving(&map, view, store))
                }
                _ => None,
            };

            let status = NodeStatus {
                name: row.info.name.clone(),
                state: row.state,
                zone: liveness.zone,
                votes: map.voters.contains(&store),
                alive: store == self.0.me || detector.is_alive(store, now),
                silent_micros: liveness.silent_micros,
                sync_micros: liveness.sync_micros,
                halted: liveness.halted,
                map_version: liveness.map_version,
                problems: liveness.problems,
                leaving,
            };
            (store, status)
        };

        let raft_error = metrics.running_state.err().map(|error| error.to_string());
        ControlStatus {
            me: self.0.me,
            leader: self.0.leader(),
            term: metrics.current_term,
            nodes: map.nodes.keys().copied().map(node_status).collect(),
            trouble: self.0.trouble.borrow().clone().or(raft_error).or(migration),
            map: map.clone(),
        }
    }
}
