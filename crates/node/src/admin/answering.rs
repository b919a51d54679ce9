//! Dispatches requests from other nodes that need the whole node to be served.

use crate::admin::{hot_keys_of_nodes, servers};
use crate::node::{Inner, Node};
use crate::runtime::{Cluster, NodeHandler, refuse};
use crate::{backup, route};
use bytes::Bytes;
use kvorum_sync::StoreId;
use kvorum_transport::Pending;
use std::sync::{Arc, Weak};

impl NodeHandler for Weak<Inner> {
    /// Handles a call from another node on the `Forward` channel. Most calls carry client commands, which this node
    /// executes on its replicas. The others ask for this node's hot keys, or are requests for its server (the
    /// client-facing layer). An error means that no command was executed.
    fn forwarded(&self, from: StoreId, body: Bytes) -> Pending<Result<Bytes, String>> {
        match self.upgrade() {
            Some(inner) if hot_keys_of_nodes::is_question(&body) => {
                let answer = hot_keys_of_nodes::answer(&Node { inner });
                Box::pin(async move { answer })
            }
            Some(inner) if servers::is_question(&body) => Box::pin(servers::answer(inner, body)),
            Some(inner) => Box::pin(async move { route::answer(&Node { inner }, from, body).await }),
            None => refuse(SHUTTING_DOWN),
        }
    }

    fn recover_transactions(&self, cluster: Arc<Cluster>) -> Pending<()> {
        Box::pin(route::recover_transactions(self.clone(), cluster))
    }

    fn backup(&self, from: StoreId, body: Bytes) -> Pending<Result<Bytes, String>> {
        match self.upgrade() {
            Some(inner) => Box::pin(backup::answer(Node { inner }, from, body)),
            None => refuse(SHUTTING_DOWN),
        }
    }
}

const SHUTTING_DOWN: &str = "the node is shutting down";
