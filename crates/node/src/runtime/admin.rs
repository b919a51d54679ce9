//! Operator actions on the nodes of a cluster. Any node accepts them: they change the cluster map, which all
//! nodes then follow.

use super::status::state_word;
use super::{Cluster, NodeStatus};
use kvorum_catalog::{Error, Result};
use kvorum_control::{Change, ControlError, Map, NodeState, Recovery, StopDecision};
use kvorum_sync::StoreId;
use serde::Serialize;
use std::sync::Arc;
use std::time::Duration;

/// The number of attempts at a state change, which can conflict with nodes going down and coming up.
const TRIES: usize = 8;

/// How long to wait for silent nodes that the map considers running, before deciding whether a node can be
/// removed. Heartbeats can be late under load.
const HEARTBEAT_WAIT: Duration = Duration::from_secs(3);

/// The polling interval for reachability, for which there is no event. It equals the heartbeat interval.
const CHECK_EVERY: Duration = Duration::from_millis(150);

/// The timeout for a decision of the control plane. It allows for one election, and is short because an
/// operator is waiting.
const DECIDED_WITHIN: Duration = Duration::from_secs(4);

/// The timeout for a decision to appear in this node's map.
const SEEN_WITHIN: Duration = Duration::from_secs(5);

/// A handle for administering the nodes of a cluster.
pub struct Nodes {
    /// The node's cluster runtime, or `None` if the node has no cluster.
    pub(crate) cluster: Option<Arc<Cluster>>,
}

impl Nodes {
    /// Drains a node. It transfers its leadership without leaving any outcome unknown, and is not nominated
    /// again, even after a restart, until [`Nodes::end_drain`]. It keeps its replicas and continues to serve
    /// clients. Groups without another possible leader stay on it. Returns without waiting for the transfers:
    /// see [`NodeStatus::leads`]. Idempotent.
    ///
    /// # Errors
    /// [`Error::NoNode`]; [`Error::NotNow`] if the node is being removed or there is no cluster;
    /// [`Error::Unknown`] if the control plane has no majority, in which case the change may still take
    /// effect.
    pub async fn drain(&self, name: &str) -> Result<NodeStatus> {
        let cluster = self.current_cluster().await?;
        cluster
            .set_state(name, NodeState::Draining, |state| matches!(state, NodeState::Up | NodeState::Down))
            .await
    }

    /// Allows a draining node to lead again. Has no effect on a node that is not draining.
    ///
    /// # Errors
    /// The same as for [`Nodes::drain`].
    pub async fn end_drain(&self, name: &str) -> Result<NodeStatus> {
        let cluster = self.current_cluster().await?;
        cluster.set_state(name, NodeState::Up, |state| state == NodeState::Draining).await
    }

    /// Decommissions a node permanently. It transfers its leadership and then its data, leaves the voter set,
    /// and is removed from the cluster map. The other nodes then reject it, and it refuses to start with its
    /// old data. Returns without waiting for completion: see [`NodeStatus::leaving`]. This is idempotent.
    ///
    /// # Errors
    /// [`Error::NoNode`]; [`Error::NotNow`] for the last node, for an unreachable node, or if too few other
    /// nodes are reachable; [`Error::Unknown`] if the control plane has no majority, in which case the change
    /// may still take effect.
    pub async fn remove(&self, name: &str) -> Result<Removal> {
        let cluster = self.current_cluster().await?;
        let map = cluster.control.map();
        let Ok(store) = store_named(&map, name) else {
            // Only a node that has already left can still have this name. Its removal is reported as complete.
            let former = map.nodes.iter().find(|(_, row)| row.info.name == name);
            let (store, _) = former.ok_or_else(|| no_node(&map, name))?;
            return Ok(Removal { node: cluster.node_status(*store, name)?, notes: Vec::new() });
        };

        let mut notes = Vec::new();
        if !map.is_leaving(store) {
            cluster.wait_for_running_nodes().await;
            let is_reached = store == cluster.me || cluster.transport.is_up(store);
            notes = cluster.control.may_leave(store, is_reached).map_err(Error::NotNow)?;
        }

        let is_staying = |state| matches!(state, NodeState::Up | NodeState::Down | NodeState::Draining);
        let node = cluster.set_state(name, NodeState::Leaving, is_staying).await?;
        Ok(Removal { node, notes })
    }

    /// Lets a leaving node stay. The cluster then gives it replicas again.
    ///
    /// # Errors
    /// As [`Nodes::drain`].
    pub async fn cancel_removal(&self, name: &str) -> Result<()> {
        let cluster = self.current_cluster().await?;

        // A node that has never seen its removal would not know that it has missed writes to available namespaces.
        let store = store_named(&cluster.control.map(), name)?;
        // `slots` is `None` until its first report.
        let is_unreported = || {
            let leaving = cluster.status_of(store).and_then(|node| node.leaving);
            leaving.is_some_and(|leaving| leaving.slots.is_none())
        };
        let has_seen = async {
            while is_unreported() {
                tokio::time::sleep(CHECK_EVERY).await;
            }
        };

        let silent = |_| {
            Error::NotNow(format!(
                "the node `{name}` has not reported on its removal yet: try again, and start the node if it is down"
            ))
        };
        tokio::time::timeout(4 * HEARTBEAT_WAIT, has_seen).await.map_err(silent)?;

        let node = cluster.set_state(name, NodeState::Up, |state| state == NodeState::Leaving).await?;
        if node.state == state_word(NodeState::Left) {
            return Err(Error::NotNow(format!("the node `{name}` has already left")));
        }
        Ok(())
    }

    /// Immediately removes a node that is permanently lost, without transferring anything from it. The notes
    /// describe what may be lost with it. This cannot be undone, even if the node returns.
    ///
    /// # Errors
    /// [`Error::NoNode`]; [`Error::NotNow`] for a running node, for the last node, or if the others have no
    /// majority without it; [`Error::Unknown`] if the control plane has no majority, in which case the change
    /// may still take effect.
    pub async fn remove_lost(&self, name: &str) -> Result<Removal> {
        let cluster = self.current_cluster().await?;
        let store = store_named(&cluster.control.map(), name)?;

        // A running node can be silent for a moment, on a busy machine or just after a start.
        cluster.wait_for_running_nodes().await;
        let notes = cluster.control.check_forced_removal(store).map_err(Error::NotNow)?;
        let node = cluster.set_state(name, NodeState::Left, |_| true).await?;
        Ok(Removal { node, notes })
    }

    /// Succeeds if the control plane, every group and every slot of the available namespaces keep a majority of
    /// running, up-to-date replicas without this node.
    ///
    /// # Errors
    /// [`Error::NoNode`]; [`Error::NotNow`] with the reasons why it may not stop.
    pub async fn may_stop(&self, name: &str) -> Result<()> {
        let control = &self.cluster()?.control;
        let store = store_named(&control.map(), name)?;
        let mut obstacles = control.obstacles_to_stopping(store).await;

        // Another store may have taken over the name during the wait.
        if control.map().named(name) != Some(store) {
            obstacles.push("it has just been replaced".to_owned());
        }
        if obstacles.is_empty() { Ok(()) } else { Err(refusal_to_stop(name, &obstacles)) }
    }

    /// Succeeds if the node may stop, like [`Nodes::may_stop`], and also reserves that permission, so that other nodes do
    /// not get it at the same time.
    pub(crate) async fn reserve_stop(&self, name: &str) -> Result<()> {
        let control = &self.cluster()?.control;
        let store = store_named(&control.map(), name)?;
        let decision = control.request_stop(store).await.map_err(control_error)?;
        // Another store may have taken over the name during the wait.
        if control.map().named(name) != Some(store) {
            return Err(refusal_to_stop(name, &["it has just been replaced".to_owned()]));
        }

        match decision {
            StopDecision::Granted => Ok(()),
            StopDecision::Refused(obstacles) => Err(refusal_to_stop(name, &obstacles)),
        }
    }

    /// Gives back the permission to stop, if this node has it.
    ///
    /// # Errors
    /// As [`Nodes::drain`].
    pub async fn cancel_stop(&self, name: &str) -> Result<()> {
        let control = &self.cluster()?.control;
        let store = store_named(&control.map(), name)?;
        control.cancel_stop(store).await.map_err(control_error)
    }

    /// Describes what [`Nodes::recover`] would do, and changes nothing.
    ///
    /// # Errors
    /// [`Error::NotNow`] if a named node is running, or a node that is not named is not.
    pub fn plan_recovery(&self, lost: &[String]) -> Result<Recovery> {
        self.cluster()?.control.plan_recovery(lost).map_err(control_error)
    }

    /// Removes the lost nodes for good, and makes the surviving replicas the members of the control
    /// plane and of the groups that have no majority without them. Acknowledged writes may be lost.
    ///
    /// # Errors
    /// As [`Nodes::plan_recovery`]; [`Error::Unknown`] if it was not finished and has to be repeated.
    pub async fn recover(&self, lost: &[String]) -> Result<Recovery> {
        let recovery = self.cluster()?.control.recover(lost).await.map_err(control_error)?;
        let removed = recovery.removed.join(", ");
        let notes = recovery.notes.join("; ");
        tracing::warn!(event = "cluster_recovered", "the cluster was recovered without [{removed}]: {notes}");
        Ok(recovery)
    }

    /// Returns the cluster once its map is current, because a name may by now belong to another store, and a node
    /// may have another state. Without a majority nothing can change, and the caller's checks explain that.
    async fn current_cluster(&self) -> Result<&Arc<Cluster>> {
        let cluster = self.cluster()?;
        cluster.unless_cut_off(cluster.current_map()).await?;
        Ok(cluster)
    }

    fn cluster(&self) -> Result<&Arc<Cluster>> {
        self.cluster.as_ref().ok_or_else(|| Error::NotNow("this node is not part of a cluster".to_owned()))
    }
}

/// The result of a request to remove a node.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct Removal {
    /// The status of the node. Its state is `left` once the removal is complete.
    pub node: NodeStatus,
    /// Notes for the operator about the remaining nodes.
    pub notes: Vec<String>,
}

impl Cluster {
    /// Waits for a limited time until all nodes that the map considers running are alive and connected.
    async fn wait_for_running_nodes(&self) {
        let is_responsive = |store: StoreId| self.control.is_alive(store) && self.transport.is_up(store);
        let all_responsive = async {
            let mut interval = tokio::time::interval(CHECK_EVERY);
            loop {
                interval.tick().await;

                let map = self.control.map();
                let runs = |state| !matches!(state, NodeState::Down | NodeState::Left);
                let mut others =
                    map.nodes.iter().filter(|(store, row)| **store != self.me && runs(row.state));
                if others.all(|(store, _)| is_responsive(*store)) {
                    return;
                }
            }
        };

        // Nodes that are still silent are named by the checks that follow.
        let _ = tokio::time::timeout(HEARTBEAT_WAIT, all_responsive).await;
    }

    /// Changes a node's state to `to` if its current state satisfies `from`, and otherwise leaves it
    /// unchanged. Returns the node's status in both cases, but fails if `from` rejects a node that is being removed.
    /// Tries again if the state changes concurrently.
    async fn set_state(
        &self,
        name: &str,
        to: NodeState,
        from: impl Fn(NodeState) -> bool,
    ) -> Result<NodeStatus> {
        let store = store_named(&self.control.map(), name)?;
        for _ in 0..TRIES {
            let before = self.control.map().state(store);
            if before == NodeState::Leaving && to != before && !from(before) {
                return Err(Error::NotNow(format!(
                    "the node `{name}` is being removed, unless you run kvorum cluster cancel removal {name}"
                )));
            }
            if before == to || !from(before) {
                return self.node_status(store, name);
            }

            let change = self.control.change(Change::SetNode { store, from: before, to });
            let changed = tokio::time::timeout(DECIDED_WITHIN, change).await.unwrap_or_else(|_| {
                let why = "a majority of the voting nodes must be running: see kvorum cluster status";
                Err(ControlError::Unknown(format!("the cluster could not commit the change in time: {why}")))
            });
            changed.map_err(control_error)?;

            // Either the change was applied or the state had changed already. The next map shows which.
            let mut maps = self.control.changes();
            let seen = maps.wait_for(|map| map.state(store) != before);
            let _ = tokio::time::timeout(SEEN_WITHIN, seen).await;
        }

        let state = state_word(to);
        Err(Error::NotNow(format!(
            "the node `{name}` keeps changing its state and is not {state} yet: try again"
        )))
    }

    fn node_status(&self, store: StoreId, name: &str) -> Result<NodeStatus> {
        let node = self.status_of(store);
        node.ok_or_else(|| Error::NoNode(format!("the node `{name}` is gone")))
    }
}

fn refusal_to_stop(name: &str, obstacles: &[String]) -> Error {
    Error::NotNow(format!("{name} may not stop now: {}", obstacles.join("; ")))
}

fn control_error(error: ControlError) -> Error {
    match error {
        ControlError::Refused(text) => Error::NotNow(text),
        ControlError::Unknown(text) => Error::Unknown(text),
    }
}

/// Returns the store of the node with this name, or an error that lists all names.
fn store_named(map: &Map, name: &str) -> Result<StoreId> {
    map.named(name).ok_or_else(|| no_node(map, name))
}

fn no_node(map: &Map, name: &str) -> Error {
    if !map.is_founded() {
        return Error::NotNow("this node has no cluster yet: see `kvorum cluster status`".to_owned());
    }

    let members = map.nodes.values().filter(|row| row.state != NodeState::Left);
    let mut names: Vec<&str> = members.map(|row| row.info.name.as_str()).collect();
    names.sort_unstable();
    Error::NoNode(format!("there is no node `{name}` in the cluster; there are {}", names.join(", ")))
}
