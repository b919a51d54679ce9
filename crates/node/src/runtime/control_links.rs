//! Connects the control plane to the transport.

use bytes::Bytes;
use kvorum_control::{ClusterId, LinkError, Links, Pending};
use kvorum_sync::{Lane, StoreId};
use kvorum_transport::{CallError, Channel, Identity, Transport};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::time::Duration;

/// The control plane's view of the transport.
pub(crate) struct ControlLinks {
    transport: Transport,
    /// The identity that this node presents to its peers.
    identity: Mutex<Identity>,
}

impl ControlLinks {
    pub(crate) fn new(transport: Transport, identity: Identity) -> ControlLinks {
        ControlLinks { transport, identity: Mutex::new(identity) }
    }
}

impl Links for ControlLinks {
    fn send(&self, to: StoreId, body: Bytes) {
        // A lost heartbeat is followed by the next one.
        let _ = self.transport.send(to, Lane::Control, Channel::Control, body);
    }

    fn call(&self, to: StoreId, body: Bytes, deadline: Duration) -> Pending<Result<Bytes, LinkError>> {
        let transport = self.transport.clone();
        Box::pin(async move {
            transport.call(to, Lane::Control, Channel::Control, body, deadline).await.map_err(failed)
        })
    }

    fn ask(&self, address: &str, body: Bytes, deadline: Duration) -> Pending<Result<Bytes, LinkError>> {
        let answer = self.transport.ask(address, Channel::Control, body, deadline);
        Box::pin(async move { answer.await.map(|(_, answer)| answer).map_err(failed) })
    }

    fn ask_any_cluster(
        &self,
        address: &str,
        body: Bytes,
        deadline: Duration,
    ) -> Pending<Result<Bytes, LinkError>> {
        let answer = self.transport.ask_any_cluster(address, Channel::Control, body, deadline);
        Box::pin(async move { answer.await.map(|(_, answer)| answer).map_err(failed) })
    }

    fn is_up(&self, store: StoreId) -> bool {
        self.transport.is_up(store)
    }

    fn round_trip_micros(&self, store: StoreId) -> u64 {
        self.transport.round_trip_micros(store)
    }

    fn is_congested(&self, store: StoreId) -> bool {
        self.transport.is_congested(store)
    }

    fn set_peers(&self, peers: &[(StoreId, String)]) {
        self.transport.set_peers(peers);
    }

    fn set_names(&self, names: &[(StoreId, String)]) {
        self.transport.set_names(names);
    }

    fn set_left(&self, stores: BTreeSet<StoreId>) {
        self.transport.set_left(stores);
    }

    fn set_control_only(&self, control_only: bool) {
        self.transport.set_control_only(control_only);
    }

    /// Updates the identity that this node presents to its peers, once it has a map of its cluster.
    fn set_cluster(&self, cluster: ClusterId, map_version: u64) {
        let mut identity = self.identity.lock();
        let updated = Identity { cluster: Some(cluster.0), empty: false, map_version, ..identity.clone() };
        if *identity != updated {
            *identity = updated.clone();
            self.transport.set_identity(updated);
        }
    }
}

fn failed(error: CallError) -> LinkError {
    let is_old_release = error.is_old_release();
    match error {
        CallError::NotSent(why) if is_old_release => LinkError::OldRelease(why),
        CallError::NotSent(why) => LinkError::NotSent(why),
        CallError::Lost(why) => LinkError::Lost(why),
        CallError::Refused(why) => LinkError::Refused(why),
    }
}
