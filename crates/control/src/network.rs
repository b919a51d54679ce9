//! The control plane's networking: a small trait that the transport implements, and openraft's network on top
//! of it.

use crate::log_store::LogStore;
use crate::map::{ClusterId, Map, NodeInfo};
use crate::message::{Call, decode, encode_call};
use crate::pace::{self, PacedInstant};
use crate::pre_vote::PreVote;
use crate::raft::{Snapshot, Types, Vote};
use crate::raft_message::{Append, AppendReply, Candidacy, SnapshotReply};
use crate::snapshot_transfer;
use bytes::Bytes;
use kvorum_catalog::version::Feature;
use kvorum_sync::StoreId;
use openraft::Instant;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::watch;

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
    links: Arc<dyn Links>,
    log: LogStore,
    /// Whether this node has diverged. It then makes no calls, even if openraft still considers it the leader.
    diverged: Arc<AtomicBool>,
    maps: watch::Receiver<Arc<Map>>,
    last_pre_vote: Arc<Mutex<Option<PreVote>>>,
}

impl Network {
    pub(crate) fn new(
        links: Arc<dyn Links>,
        log: LogStore,
        diverged: Arc<AtomicBool>,
        maps: watch::Receiver<Arc<Map>>,
    ) -> Network {
        Network { links, log, diverged, maps, last_pre_vote: Arc::default() }
    }

    /// Returns the place where the connections record this node's latest pre-vote.
    pub(crate) fn last_pre_vote(&self) -> Arc<Mutex<Option<PreVote>>> {
        Arc::clone(&self.last_pre_vote)
    }

    /// Returns whether all nodes understand pre-votes and requests to take over the leadership.
    fn has_orderly_elections(&self) -> bool {
        Feature::OrderlyElections.is_in(self.maps.borrow().cluster_version())
    }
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

fn unreachable(why: impl ToString) -> Unreachable<Types> {
    Unreachable::from_string(why)
}

impl Connection {
    /// Sends a Raft call and decodes the reply, with the timeout of `option` extended for slow disks and links. Every
    /// failure is reported as an unreachable node, so that openraft backs off and retries.
    async fn call<T: DeserializeOwned>(
        &self,
        mut call: Call,
        option: &RPCOption,
    ) -> Result<T, Unreachable<Types>> {
        let Network { links, diverged, .. } = &self.network;
        if diverged.load(Relaxed) {
            return Err(unreachable("this node has diverged from its cluster"));
        }

        let body = encode_call(&mut call).map_err(unreachable)?;
        let to = StoreId(self.to);
        let link_time = pace::link_time(body.len(), links.round_trip_micros(to));
        let deadline = pace::time_limit(option.hard_ttl()) + link_time;

        let answer = links.call(to, body, deadline).await.map_err(unreachable)?;
        decode(&answer).map_err(unreachable)
    }

    /// Sends a snapshot chunk by chunk, and returns the receiver's vote. Stops early if that is higher than `vote`.
    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot,
        option: &RPCOption,
    ) -> Result<Vote, Unreachable<Types>> {
        for chunk in snapshot_transfer::chunks(vote, snapshot) {
            let reply: SnapshotReply = self.call(Call::Snapshot(chunk), option).await?;
            if reply.vote > vote {
                return Ok(reply.vote);
            }
        }

        tracing::debug!("sent a snapshot of the control plane");
        Ok(vote)
    }
}

impl RaftNetworkV2<Types> for Connection {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let prev = request.prev_log_id;
        let last = request.last_log_id();
        let prev_committed = prev.and_then(|id| self.network.log.committed_up_to(id.index));

        let reply: AppendReply =
            self.call(Call::Append(Append::new(request, prev_committed)), &option).await?;
        Ok(reply.into_result(prev, last).ok_or_else(|| unreachable("the reply does not fit the request"))?)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = self.send_snapshot(vote, snapshot, &option) => Ok(SnapshotResponse::new(sent?)),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.call(Call::Vote(Candidacy::new(&request)), &option).await?)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        if !self.network.has_orderly_elections() {
            // Granting the pre-vote here lets the real election begin at once.
            return Ok(VoteResponse::new(request.vote, None, true));
        }

        let round = PreVote { term: request.vote.leader_id.term, began: PacedInstant::now() };
        *self.network.last_pre_vote.lock() = Some(round);
        Ok(self.call(Call::PreVote(Candidacy::new(&request)), &option).await?)
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        if !self.network.has_orderly_elections() {
            // The voters hold an election once they notice that the leader has fallen silent.
            return Ok(Ok(()));
        }
        Ok(self.call(Call::TransferLeader(request), &option).await?)
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_AFTER)))
    }
}
