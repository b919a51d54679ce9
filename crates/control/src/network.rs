//! The control plane's networking: a small trait that the transport implements, and openraft's network on top
//! of it.

use crate::log_store::LogStore;
use crate::map::{ClusterId, NodeInfo};
use crate::message::{Append, AppendReply, Call, InstallSnapshotReply, VoteReply, decode, encode_call};
use crate::pace;
use crate::raft::Types;
use bytes::Bytes;
use kvorum_sync::StoreId;
use openraft::error::{InstallSnapshotError, RPCError, RaftError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{AppendEntriesRequest, InstallSnapshotRequest, VoteRequest};
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// A pending reply.
pub type Pending<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The reason why a call returned no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// The request definitely did not arrive.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The request may have arrived.
    #[error("no answer: {0}")]
    Lost(String),
    /// The peer refused the request.
    #[error("refused: {0}")]
    Refused(String),
    /// The request was not sent, because the peer runs release 0.4.0 or an earlier one.
    #[error("not sent: {0}")]
    OldRelease(String),
}

/// The operations that the control plane needs from the transport. No method blocks.
pub trait Links: Send + Sync + 'static {
    /// Sends a heartbeat. May be lost.
    fn send(&self, to: StoreId, body: Bytes);
    /// Calls a peer.
    fn call(&self, to: StoreId, body: Bytes, deadline: Duration) -> Pending<Result<Bytes, LinkError>>;
    /// Sends a request to whichever node listens at `address`, which need not be a known peer, and returns
    /// its reply.
    fn ask(&self, address: &str, body: Bytes, deadline: Duration) -> Pending<Result<Bytes, LinkError>>;
    /// Like [`Links::ask`], but also reaches a node of another cluster that has the same credentials.
    fn ask_any_cluster(
        &self,
        address: &str,
        body: Bytes,
        deadline: Duration,
    ) -> Pending<Result<Bytes, LinkError>> {
        self.ask(address, body, deadline)
    }
    /// Whether there is a session with a peer.
    fn is_up(&self, store: StoreId) -> bool;
    /// Returns the round-trip time to a peer in microseconds; 0 if it is unknown.
    fn round_trip_micros(&self, store: StoreId) -> u64;
    /// Returns whether the link to a peer is too narrow for its data.
    fn is_congested(&self, _store: StoreId) -> bool {
        false
    }
    /// Sets the peers and their addresses.
    fn set_peers(&self, peers: &[(StoreId, String)]);
    /// Sets the names of the peers, for messages.
    fn set_names(&self, _names: &[(StoreId, String)]) {}
    /// Sets the permanently removed stores, from which nothing is accepted.
    fn set_left(&self, stores: BTreeSet<StoreId>);
    /// Stops or resumes sending anything but the messages of the control plane.
    fn set_control_only(&self, _control_only: bool) {}
    /// Sets the cluster that this node belongs to, and the version of its map.
    fn set_cluster(&self, cluster: ClusterId, map_version: u64);
}

/// The delay before an unreachable node is retried.
const RETRY_AFTER: Duration = Duration::from_millis(150);

/// Makes openraft's connections.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) links: Arc<dyn Links>,
    pub(crate) log: LogStore,
    /// Whether this node has diverged. It then makes no calls, even if openraft still considers it the leader.
    pub(crate) diverged: Arc<AtomicBool>,
}

/// openraft's connection to one node.
pub(crate) struct Connection {
    network: Network,
    to: u64,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, _node: &NodeInfo) -> Connection {
        Connection { network: self.clone(), to: target }
    }
}

type CallError<E> = RPCError<u64, NodeInfo, RaftError<u64, E>>;

impl Connection {
    /// Sends a Raft call and decodes the reply, with `deadline` extended for slow disks and links. Every failure is
    /// reported as an unreachable node, so that openraft backs off and retries.
    #[expect(clippy::result_large_err, reason = "openraft defines the error")]
    async fn call<T: DeserializeOwned, E: std::error::Error>(
        &self,
        mut call: Call,
        deadline: Duration,
    ) -> Result<T, CallError<E>> {
        let failed = |error: io::Error| RPCError::Unreachable(Unreachable::new(&error));
        let Network { links, diverged, .. } = &self.network;
        if diverged.load(Relaxed) {
            return Err(failed(io::Error::other("this node has diverged from its cluster")));
        }

        let body = encode_call(&mut call).map_err(|text| failed(io::Error::other(text)))?;
        let to = StoreId(self.to);
        let deadline = pace::time_limit(deadline) + pace::link_time(body.len(), links.round_trip_micros(to));

        let answer = links.call(to, body, deadline).await;
        let answer = answer.map_err(|error| failed(io::Error::other(error)))?;
        decode(&answer).map_err(|text| failed(io::Error::other(text)))
    }
}

impl RaftNetwork<Types> for Connection {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendReply, CallError<openraft::error::Infallible>> {
        let prev_committed = request.prev_log_id.and_then(|id| self.network.log.committed_up_to(id.index));
        self.call(Call::Append(Append::new(request, prev_committed)), option.hard_ttl()).await
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Types>,
        option: RPCOption,
    ) -> Result<InstallSnapshotReply, CallError<InstallSnapshotError>> {
        self.call(Call::Snapshot(request), option.hard_ttl()).await
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteReply, CallError<openraft::error::Infallible>> {
        self.call(Call::Vote(request), option.hard_ttl()).await
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(RETRY_AFTER))
    }
}
