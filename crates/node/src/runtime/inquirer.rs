//! Queries other nodes on behalf of a node that has no usable store.

use super::control_links::ControlLinks;
use super::inbound::refuse;
use super::start::transport_settings;
use bytes::Bytes;
use kvorum_catalog::{Error, Result};
use kvorum_execute::settings::ClusterSettings;
use kvorum_sync::{Lane, StoreId};
use kvorum_transport::{Channel, Handler, Identity, Pending, Transport};
use std::time::Duration;
use tokio::runtime::Runtime;

pub(crate) struct Inquirer {
    name: String,
    links: ControlLinks,
    runtime: Runtime,
}

/// A handler that ignores all messages and refuses all calls.
struct RefusingHandler;

impl Handler for RefusingHandler {
    fn message(&self, _: StoreId, _: Lane, _: Channel, _: Bytes) {}

    fn call(&self, _: StoreId, _: Channel, _: Bytes) -> Pending<Result<Bytes, String>> {
        refuse("the node is starting")
    }

    fn non_peer_call(&self, _: &Identity, _: Channel, _: Bytes) -> Pending<Result<Bytes, String>> {
        refuse("the node is starting")
    }

    fn reachable(&self, _: StoreId, _: bool) {}
}

impl Inquirer {
    /// Starts a transport under this node's name, with a random store id and no cluster, through which it can ask other
    /// nodes. It refuses all their calls.
    pub(crate) fn start(settings: &ClusterSettings) -> Result<Inquirer> {
        let failed =
            |error: &dyn std::error::Error| Error::Storage(format!("cannot ask the other nodes: {error}"));

        let store = StoreId(fastrand::u64(1..));
        let name = settings.name.clone();
        let identity =
            Identity { store, name: name.clone(), cluster: None, empty: true, map_version: 0, life: store.0 };

        let socket = settings.listener.socket().map_err(|error| failed(&error))?;
        let transport = Transport::start(
            transport_settings(settings, store.0),
            socket,
            identity.clone(),
            std::sync::Arc::new(RefusingHandler),
        );
        let links = ControlLinks::new(transport.map_err(|error| failed(&error))?, identity);

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        Ok(Inquirer { name, links, runtime: runtime.map_err(|error| failed(&error))? })
    }

    /// Succeeds if one of the nodes confirms that the cluster can do without this node's store. Otherwise
    /// returns the reasons. Blocks.
    pub(crate) fn may_be_replaced(&self, addresses: &[String]) -> Result<(), String> {
        let mut obstacles = Vec::new();
        for address in addresses {
            match self.runtime.block_on(kvorum_control::may_be_replaced(&self.links, address, &self.name)) {
                Ok(()) => return Ok(()),
                Err(obstacle) if obstacles.contains(&obstacle) => {}
                Err(obstacle) => obstacles.push(obstacle),
            }
        }
        Err(obstacles.join("; "))
    }

    pub(crate) fn pause(&self, time: Duration) {
        self.runtime.block_on(async { tokio::time::sleep(time).await });
    }
}
