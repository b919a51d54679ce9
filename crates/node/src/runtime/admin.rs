//! What operators do with the nodes of a cluster. Any node takes it: the map decides, and the nodes follow it.

use super::status::state_word;
use super::{Cluster, NodeStatus};
use kvorum_catalog::{Error, Result};
use kvorum_control::{Change, ControlError, Map, NodeState, Recovery};
use kvorum_sync::StoreId;
use serde::Serialize;
use std::sync::Arc;
use std::time::Duration;

/// The map may change while it is being changed: nodes go down and come up.
const TRIES: usize = 8;

/// Nodes that are taken for running and not heard are waited for so long before it is judged whether one can go: in a rush a heartbeat may be late.
const HEARD_WITHIN: Duration = Duration::from_secs(3);

/// No event says that a node is reachable again: that is checked as often as heartbeats are sent.
const LOOK_EVERY: Duration = Duration::from_millis(150);

/// How long the control plane may take to decide: an election goes into it. People wait for the answer.
const DECIDED_WITHIN: Duration = Duration::from_secs(4);

/// How long this node may take to see what was decided.
const SEEN_WITHIN: Duration = Duration::from_secs(5);

/// The nodes of a node's cluster.
pub struct Nodes {
    /// `None`: the node is without a cluster.
    pub(crate) cluster: Option<Arc<Cluster>>,
}

impl Nodes {
    /// Drains a node: it transfers its leadership, with no outcome left unknown, and is not named
    /// leader again, also after restarts, until [`Nodes::end_drain`]. It keeps its replicas, and
    /// serves. Shards without another possible leader stay. Does not wait for the end of that: see
    /// [`NodeStatus::leads`]. Draining twice changes nothing.
    ///
    /// # Errors
    /// [`Error::NoNode`]; [`Error::NotNow`] for one that is being removed, or without a cluster; [`Error::Unknown`] without a majority of the
    /// control plane: it may be done yet.
    pub async fn drain(&self, name: &str) -> Result<NodeStatus> {
        let cluster = self.cluster()?;
        cluster
            .set_state(name, NodeState::Draining, |state| matches!(state, NodeState::Up | NodeState::Down))
            .await
    }

    /// A node that drains may lead again. Changes nothing of one that does not drain.
    ///
    /// # Errors
    /// As of [`Nodes::drain`].
    pub async fn end_drain(&self, name: &str) -> Result<NodeStatus> {
        let cluster = self.cluster()?;
        cluster.set_state(name, NodeState::Up, |state| state == NodeState::Draining).await
    }

    /// Decommissions a node for good: it transfers its leadership, then its data, leaves the voter
    /// set, and is removed from the cluster map. The others then accept nothing from it, and it
    /// does not start on its data again. Does not wait for the end of that: see
    /// [`NodeStatus::leaving`]. This can't be undone. Decommissioning twice changes nothing.
    ///
    /// # Errors
    /// [`Error::NoNode`]; [`Error::NotNow`] for the last node, for one that is not heard, or where too few others are; [`Error::Unknown`] without a
    /// majority of the control plane: it may be done yet.
    pub async fn remove(&self, name: &str) -> Result<Removal> {
        let cluster = self.cluster()?;
        let map = cluster.control.map();
        let Ok(store) = store_named(&map, name) else {
            let was = map.nodes.iter().find(|(_, row)| row.info.name == name);
            let (store, _) = was.ok_or_else(|| no_node(&map, name))?;
            return Ok(Removal { node: cluster.node_status(*store, name)?, notes: Vec::new() });
        };
        let mut notes = Vec::new();
        if !map.is_leaving(store) {
            cluster.hear_all().await;
            let is_reached = store == cluster.me || cluster.transport.is_up(store);
            notes = cluster.control.may_leave(store, is_reached).map_err(Error::NotNow)?;
        }
        let stays = |state| matches!(state, NodeState::Up | NodeState::Down | NodeState::Draining);
        Ok(Removal { node: cluster.set_state(name, NodeState::Leaving, stays).await?, notes })
    }

    /// Removes a node at once that is gone for good: it transfers nothing. The notes say what may
    /// be lost with it. This can't be undone, also not for the node.
    ///
    /// # Errors
    /// [`Error::NoNode`]; [`Error::NotNow`] for a node that runs, for the last one, and where the others are no majority without it; [`Error::Unknown`] without a
    /// majority of the control plane: it may be done yet.
    pub async fn remove_lost(&self, name: &str) -> Result<Removal> {
        let cluster = self.cluster()?;
        let store = store_named(&cluster.control.map(), name)?;
        // One that runs may have been silent for a moment, on a busy machine or after a start.
        cluster.hear_all().await;
        let notes = cluster.control.lost_with(store).map_err(Error::NotNow)?;
        Ok(Removal { node: cluster.set_state(name, NodeState::Left, |_| true).await?, notes })
    }

    /// Succeeds if the control plane and every shard keep a majority of running, up-to-date replicas without this node.
    ///
    /// # Errors
    /// [`Error::NoNode`]; [`Error::NotNow`] with the reasons why it may not stop.
    pub fn may_stop(&self, name: &str) -> Result<()> {
        let control = &self.cluster()?.control;
        let obstacles = control.obstacles_to_stopping(store_named(&control.map(), name)?);
        if obstacles.is_empty() {
            return Ok(());
        }
        Err(Error::NotNow(format!("{name} may not stop now: {}", obstacles.join("; "))))
    }

    /// Describes what [`Nodes::recover`] would do, and changes nothing.
    ///
    /// # Errors
    /// [`Error::NotNow`] if a named node is running, or a node that is not named is not.
    pub fn plan_recovery(&self, lost: &[String]) -> Result<Recovery> {
        self.cluster()?.control.plan_recovery(lost).map_err(control_error)
    }

    /// Removes the lost nodes for good, and makes the surviving replicas the members of the control
    /// plane and of the shards that have no majority without them. Acknowledged writes may be lost.
    ///
    /// # Errors
    /// As [`Nodes::plan_recovery`]; [`Error::Unknown`] if it was not finished and has to be repeated.
    pub async fn recover(&self, lost: &[String]) -> Result<Recovery> {
        let recovery = self.cluster()?.control.recover(lost).await.map_err(control_error)?;
        let (removed, notes) = (recovery.removed.join(", "), recovery.notes.join("; "));
        tracing::warn!(event = "cluster_recovered", "the cluster was recovered without [{removed}]: {notes}");
        Ok(recovery)
    }

    fn cluster(&self) -> Result<&Arc<Cluster>> {
        self.cluster.as_ref().ok_or_else(|| Error::NotNow("this node is alone".to_owned()))
    }
}

/// A node that is being removed.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct Removal {
    /// The node; `left` when that is over.
    pub node: NodeStatus,
    /// What an operator should know of the nodes that stay.
    pub notes: Vec<String>,
}

impl Cluster {
    /// Waits until all nodes that are taken for running are heard, for a while.
    async fn hear_all(&self) {
        let is_heard = |store: StoreId| self.control.is_alive(store) && self.transport.is_up(store);
        let all = async {
            let mut looks = tokio::time::interval(LOOK_EVERY);
            loop {
                looks.tick().await;
                let map = self.control.map();
                let runs = |state| !matches!(state, NodeState::Down | NodeState::Left);
                let mut others =
                    map.nodes.iter().filter(|(store, row)| **store != self.me && runs(row.state));
                if others.all(|(store, _)| is_heard(*store)) {
                    return;
                }
            }
        };
        // Nodes that are still silent are named by the checks that follow.
        let _ = tokio::time::timeout(HEARD_WITHIN, all).await;
    }

    /// Brings a node into a state, from any of those that it may come `from`; one that is in another stays as it is.
    async fn set_state(
        &self,
        name: &str,
        to: NodeState,
        from: impl Fn(NodeState) -> bool,
    ) -> Result<NodeStatus> {
        let store = store_named(&self.control.map(), name)?;
        for _ in 0..TRIES {
            let before = self.control.map().state(store);
            if before == NodeState::Leaving && !matches!(to, NodeState::Leaving | NodeState::Left) {
                return Err(Error::NotNow(format!(
                    "the node `{name}` is being removed: that can't be stopped"
                )));
            }
            if before == to || !from(before) {
                return self.node_status(store, name);
            }
            let change = self.control.change(Change::SetNode { store, from: before, to });
            let changed = tokio::time::timeout(DECIDED_WITHIN, change).await.unwrap_or_else(|_| {
                let why = "more than half of the nodes that vote have to run: kvorum cluster status";
                Err(ControlError::Unknown(format!("the cluster could not decide it in time: {why}")))
            });
            changed.map_err(control_error)?;
            // Done, or the state was another one by then: the map says which.
            let mut maps = self.control.changes();
            let seen = maps.wait_for(|map| map.state(store) != before);
            let _ = tokio::time::timeout(SEEN_WITHIN, seen).await;
        }
        let state = state_word(to);
        Err(Error::NotNow(format!(
            "the node `{name}` changes all the time: it is not {state} yet, try again"
        )))
    }

    fn node_status(&self, store: StoreId, name: &str) -> Result<NodeStatus> {
        let node = self.status_of(store);
        node.ok_or_else(|| Error::NoNode(format!("the node `{name}` is gone")))
    }
}

fn control_error(error: ControlError) -> Error {
    match error {
        ControlError::Refused(text) => Error::NotNow(text),
        ControlError::Unknown(text) => Error::Unknown(text),
    }
}

/// The node of this name; or an error that lists all names.
fn store_named(map: &Map, name: &str) -> Result<StoreId> {
    map.named(name).ok_or_else(|| no_node(map, name))
}

fn no_node(map: &Map, name: &str) -> Error {
    let here = map.nodes.values().filter(|row| row.state != NodeState::Left);
    let mut names: Vec<&str> = here.map(|row| row.info.name.as_str()).collect();
    names.sort_unstable();
    Error::NoNode(format!("there is no node `{name}` in the cluster; there are {}", names.join(", ")))
}
