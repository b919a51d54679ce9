//! Keeps the transport's list of peers equal to the nodes of the map.

use crate::Inner;
use crate::map::{NodeRow, NodeState};
use kvorum_sync::StoreId;
use openraft::async_runtime::WatchReceiver;
use std::collections::BTreeSet;
use std::sync::Arc;

impl Inner {
    /// Updates the transport's cluster id, peers and removed stores from the map. While a joining node still replays
    /// maps that do not list it, the peers come from the Raft membership instead.
    pub(crate) fn follow_map(&self) {
        let map = self.map();
        if map.is_founded() {
            self.links.set_cluster(map.cluster, map.version);
        }

        if self.has_own_map(&map) {
            // Keep connections open to a removed node while it is still in the Raft membership, so that it
            // has time to learn of its removal.
            let raft_nodes = self.raft_nodes();
            let is_left = |row: &NodeRow| row.state == NodeState::Left;
            let is_address_reused = |row: &NodeRow| {
                map.nodes.values().any(|other| !is_left(other) && other.info.peer == row.info.peer)
            };
            let is_peer = |(store, row): &(&StoreId, &NodeRow)| {
                !is_left(row) || raft_nodes.contains(store) && !is_address_reused(row)
            };

            let others = map.nodes.iter().filter(|(store, _)| **store != self.me);
            let (peers, left): (Vec<_>, Vec<_>) = others.partition(is_peer);
            let address = |(store, row): (&StoreId, &NodeRow)| (*store, self.address_of(*store, row));
            let name = |(store, row): &(&StoreId, &NodeRow)| (**store, row.info.name.clone());
            let names: Vec<_> = peers.iter().map(name).collect();

            self.links.set_peers(&peers.into_iter().map(address).collect::<Vec<_>>());
            self.links.set_names(&names);
            self.links.set_left(left.into_iter().map(|(store, _)| *store).collect());
        } else {
            self.follow_members();
        }
    }

    /// Takes the peers from the Raft membership, for use before there is a map.
    fn follow_members(&self) {
        let metrics = self.raft.metrics();
        let peers: Vec<(StoreId, String)> = {
            let metrics = metrics.borrow_watched();
            let nodes = metrics.membership_config.nodes();
            nodes.map(|(id, info)| (StoreId(*id), info.peer.clone())).collect()
        };

        // This accepts calls from these nodes, and opens sessions with them.
        self.know(&peers);
    }

    /// Updates the transport's peers and wakes the planner when the map or the Raft state changes.
    pub(super) async fn watch_map(self: Arc<Inner>) {
        let mut maps = self.maps.clone();
        let mut metrics = self.raft.metrics();
        let mut leads = false;
        let mut nodes = BTreeSet::new();

        loop {
            let ended = tokio::select! {
                changed = maps.changed() => {
                    self.follow_map();
                    self.plan_now.notify_one();
                    changed.is_err()
                }
                changed = metrics.changed() => {
                    let members = self.raft_nodes();
                    if !self.map().is_founded() {
                        self.follow_members();
                    } else if nodes != members {
                        nodes = members;
                        self.follow_map();
                    }

                    // Wake the planner when the Raft leadership changes, so that a new leader plans changes
                    // to the cluster map at once.
                    if self.leads() != leads {
                        leads = !leads;
                        self.plan_now.notify_one();
                    }
                    changed.is_err()
                }
            };

            if ended {
                return;
            }
        }
    }
}
