//! Plans the state changes of nodes: down or up according to their heartbeats, and left once a leaving node
//! has handed off everything.

use super::super::decommission;
use super::super::map::NodeState;
use super::{Change, Round};

impl Round<'_> {
    /// Plans the state changes of nodes: down after a long silence, up once they run again, and left once a leaving
    /// node has handed off everything.
    pub(super) fn plan_node_states(&mut self) {
        for (&store, row) in &self.map.nodes {
            let silent = self.view.silent_micros(store);
            let to = match row.state {
                NodeState::Up if silent >= self.config.down_after_micros => NodeState::Down,
                NodeState::Down if self.view.is_running(store) => NodeState::Up,
                NodeState::Leaving if decommission::leaving(self.map, self.view, store).is_done => {
                    NodeState::Left
                }
                _ => continue,
            };
            self.changes.push(Change::SetNode { store, from: row.state, to });
        }
    }
}
