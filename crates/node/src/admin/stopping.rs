//! The question whether a node may stop, and the request for the permission to stop it.

use crate::node::Node;
use kvorum_catalog::{Error, Result};
use kvorum_control::{Control, STOP_LEASE_SECONDS};
use serde::Serialize;

/// The terms on which a node may stop.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct StopPermission {
    /// The time for which no other node gets the permission; `None` if nothing has been reserved.
    pub lease_seconds: Option<u64>,
    /// The reason why nothing has been reserved.
    pub note: Option<&'static str>,
}

impl StopPermission {
    fn unreserved(reason: &'static str) -> StopPermission {
        StopPermission { lease_seconds: None, note: Some(reason) }
    }
}

impl Node {
    /// Like [`Nodes::may_stop`](crate::Nodes::may_stop), and also checks that the node could come back. This
    /// reserves nothing.
    ///
    /// # Errors
    /// [`Error::NoNode`]; [`Error::NotNow`] with the reasons why it may not stop.
    pub async fn may_restart(&self, name: &str) -> Result<()> {
        // Nothing can depend on a node that has had no contact with its cluster since it started.
        if self.own_control(name).is_some_and(Control::has_never_reached_cluster) {
            return Ok(());
        }

        self.nodes().may_stop(name).await?;
        self.check_could_return(name)
    }

    /// Like [`Node::may_restart`], but only one node at a time gets the permission. `is_terminating` means that this very
    /// node is going to be stopped in any case; if that holds for all running nodes, they need not wait for each other.
    ///
    /// # Errors
    /// As [`Node::may_restart`]; [`Error::Unknown`] if the control plane does not reply in time.
    pub async fn request_stop(&self, name: &str, is_terminating: bool) -> Result<StopPermission> {
        let own_control = self.own_control(name);
        if is_terminating {
            let elsewhere = || {
                Error::Invalid(format!("a request for the terminating node {name} must be sent to that node"))
            };
            let are_all_terminating = own_control.ok_or_else(elsewhere)?.announce_termination();
            if are_all_terminating {
                return Ok(StopPermission::unreserved("no other node is staying"));
            }
        }

        // Nothing can depend on a node that has had no contact with its cluster since it started.
        if own_control.is_some_and(Control::has_never_reached_cluster) {
            return Ok(StopPermission::unreserved("it has not reached its cluster"));
        }

        self.check_could_return(name)?;
        self.nodes().reserve_stop(name).await?;
        Ok(StopPermission { lease_seconds: Some(STOP_LEASE_SECONDS), note: None })
    }

    /// Returns the control plane if `name` is that of this node.
    fn own_control(&self, name: &str) -> Option<&Control> {
        let cluster = self.inner.cluster.get()?;
        (self.name() == Some(name)).then_some(&cluster.control)
    }
}
