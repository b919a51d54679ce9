//! The service that runs available namespaces on a node. It connects coordinators and replicas to the
//! network, the disk and the clock, and makes no protocol decisions itself.

use super::completeness::Unchecked;
use super::counts::{self, LeaderlessStats};
use super::durable_replies::DurableReplies;
use super::factor_progress::FactorProgress;
use super::hints::{Hint, Hints};
use super::host::{Host, NamespaceState};
use super::in_flight::InFlight;
use super::liveness_lease::LivenessLease;
use super::rank_counts::RankCounts;
use super::rebuild_state::RebuildState;
use super::replica::{LeaderlessReplica, Refusal};
use super::request::RequestContext;
use super::request_handler::SlowRequests;
use super::tombstone_gc::PeerHeartbeats;
use super::wire::{decode_request, decode_response, encode_request, encode_response};
use super::{Placement, ReplicaRequest, ReplicaResponse, ReplicaStatus};
use bytes::Bytes;
use hashbrown::HashMap;
use kvorum_catalog::receipts::{NEVER_DELIVERED, Receipt, Receipts};
use kvorum_catalog::scan_cursors::ScanCursors;
use kvorum_catalog::system::System;
use kvorum_catalog::tasks::blocking;
use kvorum_catalog::{CAPACITY_WAIT_MAX, Commit, Error, Result, ShardId};
use kvorum_control::{Control, Remaining};
use kvorum_engine::{Durability, Sequence};
use kvorum_model::slot;
use kvorum_sync::{Lane, StoreId};
use kvorum_transport::{Channel, Transport};
use parking_lot::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The time that replicas have to respond to a request.
pub(super) const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);

/// The additional time for a request of a verification that reads a whole shard. If its node fails, it ends with the
/// connection.
const SHARD_READ_TIME_MAX: Duration = Duration::from_secs(3600);

/// The delay before retrying a node that uses a different set of nodes or is being rebuilt.
pub(super) const RETRY_AFTER: Duration = Duration::from_millis(20);

/// The maximum size of the hints stored for each unreachable node, in bytes.
const HINTS_BYTES_MAX: u64 = 64 << 20;

/// The maximum number of outstanding calls to one node. Further calls to that node fail immediately, so that
/// a hung node cannot exhaust the memory of the others.
const CALLS_PER_NODE_MAX: usize = 16 << 10;

/// How far the clock of another node may be ahead.
pub(super) const CLOCK_AHEAD_MS_MAX: u64 = 60_000;

/// The service that runs available namespaces on a node.
pub struct LeaderlessService {
    pub(super) me: StoreId,
    pub(super) control: Control,
    pub(super) transport: Transport,
    host: Weak<dyn Host>,
    pub(super) hints: Arc<Mutex<Hints>>,
    pub(super) replicas: Mutex<HashMap<u16, Arc<LeaderlessReplica>>>,
    /// The set of nodes that store available namespaces, and the version of the cluster map that it was
    /// computed from.
    placement: Mutex<(u64, Arc<Placement>)>,
    pub(super) rank_counts: Mutex<RankCounts>,
    pub(super) rebuild_state: RebuildState,
    /// Notified when a local replica lacks entries and must be rebuilt from other nodes.
    pub(super) rebuild_needed: Notify,
    pub(super) unchecked: Mutex<Unchecked>,
    pub(super) factor_progress: FactorProgress,
    pub(super) counts: LeaderlessStats,
    pub(super) scan_cursors: Mutex<ScanCursors>,
    /// The requests that this node is coordinating.
    pub(super) in_flight: InFlight,
    /// Responses that are sent once they are durable.
    pub(super) durable_replies: DurableReplies,
    pub(super) slow_requests: SlowRequests,
    /// The nodes whose connection has broken since the last check.
    pub(super) lost_connections: LostConnections,
    /// The number of calls in flight to each node.
    calls: Mutex<HashMap<StoreId, usize>>,
    /// The data still to be handed off, if this node is being removed.
    pub(super) remaining: Mutex<Option<Remaining>>,
    /// Held while a replica switches to another set of nodes, or is marked as having possibly missed
    /// deletions (stale).
    pub(super) changing_placement: Mutex<()>,
    /// When this process started: by the monotonic clock, and in Unix milliseconds of the hybrid
    /// clock.
    pub(super) begun: Instant,
    pub(super) begun_ms: u64,
    /// When this node's liveness lease was last checked, in Unix milliseconds of the hybrid clock; zero
    /// before that.
    pub(super) checked_ms: AtomicU64,
    /// When the lease was last checked, in milliseconds of process uptime.
    pub(super) checked_uptime_ms: AtomicU64,
    /// When this node was last in contact with any other, in Unix milliseconds of its hybrid clock.
    pub(super) contact_ms: AtomicU64,
    /// The last heartbeat of each other node.
    pub(super) heartbeats: Mutex<PeerHeartbeats>,
    pub(super) leases: Mutex<HashMap<u16, LivenessLease>>,
}

impl LeaderlessService {
    /// Creates the service, and loads the hints stored before a restart. Blocks on disk I/O.
    pub fn open(
        host: &Arc<dyn Host>,
        system: &Arc<System>,
        me: StoreId,
        control: Control,
        transport: Transport,
    ) -> Result<Arc<LeaderlessService>> {
        let begun_ms = host.hybrid_clock().now_ms(host.now_ms());
        Ok(Arc::new(LeaderlessService {
            me,
            control,
            transport,
            host: Arc::downgrade(host),
            hints: Arc::new(Mutex::new(Hints::open(host.store(), HINTS_BYTES_MAX)?)),
            replicas: Mutex::default(),
            placement: Mutex::new((0, Arc::new(Placement::of([])))),
            rank_counts: Mutex::default(),
            rebuild_state: RebuildState::open(system, host.store())?,
            rebuild_needed: Notify::new(),
            unchecked: Mutex::default(),
            factor_progress: FactorProgress::default(),
            counts: LeaderlessStats::default(),
            scan_cursors: Mutex::default(),
            in_flight: InFlight::default(),
            durable_replies: DurableReplies::default(),
            slow_requests: SlowRequests::default(),
            lost_connections: LostConnections::default(),
            calls: Mutex::default(),
            remaining: Mutex::default(),
            changing_placement: Mutex::default(),
            begun: Instant::now(),
            begun_ms,
            checked_ms: AtomicU64::new(0),
            checked_uptime_ms: AtomicU64::new(0),
            contact_ms: AtomicU64::new(begun_ms),
            heartbeats: Mutex::default(),
            leases: Mutex::default(),
        }))
    }

    /// Returns the set of nodes that store available namespaces according to the current cluster map. It is computed once
    /// for each version of the map, at which point the hybrid clock also gets this node's slot, the number that tells its
    /// timestamps from those of other nodes.
    pub fn placement(&self) -> Arc<Placement> {
        let map = self.control.map();
        let mut known = self.placement.lock();
        let (known_version, known_placement) = &mut *known;

        // Never go back to an older map: another thread may already have installed a newer one.
        if *known_version < map.version {
            let mut placement = Placement::in_zones(
                map.eligible().map(|(store, row)| (store, &*row.info.name, &*row.info.zone)),
            );
            placement.changes = map.replication_changes().collect();
            if let (Some(row), Some(host)) = (map.nodes.get(&self.me), self.host.upgrade()) {
                host.hybrid_clock().set_node_slot(row.slot);
            }
            *known_version = map.version;
            *known_placement = Arc::new(placement);
        }

        Arc::clone(known_placement)
    }

    /// Returns the number of nodes that store available namespaces, or 0 if this node has no cluster to serve.
    pub fn nodes(&self) -> u32 {
        if self.control.is_displaced() || self.control.is_diverged() {
            return 0;
        }
        u32::try_from(self.placement().node_count()).unwrap_or(u32::MAX)
    }

    /// Returns the data still to be handed off, if this node is being removed.
    pub fn remaining(&self) -> Option<Remaining> {
        self.remaining.lock().clone()
    }

    pub(super) fn host(&self) -> Option<Arc<dyn Host>> {
        self.host.upgrade()
    }

    /// Stores a hint, and notes in the `receipt` of its write when it will have been delivered.
    pub(super) async fn store_hint(&self, hint: Hint, receipt: Option<Arc<Receipt>>) {
        let Hint { to, namespace, .. } = hint;
        let hints = Arc::clone(&self.hints);
        let round = blocking(move || {
            let mut hints = hints.lock();
            Ok(hints.add(&hint)?.map(|_| hints.round(to)))
        });
        let round = round.await;

        if let Some(receipt) = receipt {
            receipt.note_missed(to, round.as_ref().ok().copied().flatten().unwrap_or(NEVER_DELIVERED));
            // A hint does not carry the durability class of its connection.
            if !self.is_synced(namespace, None) {
                receipt.note_unsynced();
            }
        }
        self.count_hint(round);
    }

    /// Returns whether writes to a namespace are synced, given the durability class that their client has requested.
    pub(super) fn is_synced(&self, namespace: u16, asked: Option<Durability>) -> bool {
        self.host().is_some_and(|host| host.durability(namespace, asked) == Durability::Synced)
    }

    /// Returns the number of copies that each write of a connection has at least, or `None` if it has made none.
    pub fn copies(&self, receipts: &Receipts) -> Option<u8> {
        // Do not block on the lock, whose holder may be waiting for the disk.
        let hints = self.hints.try_lock();
        let copies =
            receipts.copies(|store, round| hints.as_ref().is_some_and(|hints| hints.round(store) > round))?;
        drop(hints);

        // The hints for a node that was removed have not been delivered, but dropped.
        Some(copies.min(u8::try_from(self.nodes()).unwrap_or(u8::MAX)))
    }

    /// Counts or logs the outcome of storing a hint.
    pub(super) fn count_hint<T>(&self, stored: Result<Option<T>>) {
        match stored {
            Ok(Some(_)) => counts::add(&self.counts.hinted, 1),
            Ok(None) => {
                tracing::debug!("no capacity for a hint: anti-entropy will repair it");
            }
            Err(error) => tracing::warn!("could not store a hint for an unreachable node: {error}"),
        }
    }

    /// Sends a request to a replica, which may be the local one. Returns `None` if the replica does not
    /// respond or refuses. Retries until the deadline while the replica and this node disagree on the set of
    /// nodes that store the namespace.
    ///
    /// A client's request is also retried while the replica is being rebuilt. Retries end early once this node's own
    /// set of nodes has changed.
    pub async fn ask(
        self: &Arc<Self>,
        context: &RequestContext,
        to: StoreId,
        ask: ReplicaRequest,
    ) -> Option<ReplicaResponse> {
        let until = Instant::now() + ANSWER_TIME_MAX;
        let answer = loop {
            let answer = if to == self.me {
                self.answer_locally(to, context, ask.clone()).await
            } else {
                self.call(context, to, &ask, until).await.map_err(Error::Storage)
            };

            let should_retry = match &answer {
                Ok(ReplicaResponse::PlacementMismatch) => {
                    self.placement().fingerprint() == context.placement.fingerprint()
                }
                Ok(ReplicaResponse::Rebuilding) => context.waits_for_rebuild,
                _ => false,
            };
            if !should_retry || Instant::now() + RETRY_AFTER >= until {
                break answer;
            }
            tokio::time::sleep(RETRY_AFTER).await;
        };

        let answer = match answer {
            Ok(ReplicaResponse::PlacementMismatch | ReplicaResponse::Rebuilding) => return None,
            Ok(answer) => answer,
            Err(error) => {
                tracing::debug!(store = to.0, %error, "a replica did not answer");
                return None;
            }
        };
        self.observe_version(&answer);
        Some(answer)
    }

    /// Advances the hybrid clock past the version in a response, so that later local versions are higher.
    ///
    /// Ignores a version that is higher than any correct clock can have issued.
    pub(super) fn observe_version(&self, answer: &ReplicaResponse) {
        let version = match answer {
            ReplicaResponse::Stored { newer, .. } => *newer,
            ReplicaResponse::Found(Some(entry)) => entry.version,
            _ => 0,
        };
        if version > 0
            && let Some(host) = self.host.upgrade()
            && version <= ceiling(&host)
        {
            host.hybrid_clock().observe(version);
        }
    }

    /// Sends one request to the replica on another node as a transport call, and waits for the response until `until`. A
    /// request that reads a whole shard for a verification gets `SHARD_READ_TIME_MAX` more.
    async fn call(
        &self,
        context: &RequestContext,
        to: StoreId,
        ask: &ReplicaRequest,
        until: Instant,
    ) -> Result<ReplicaResponse, String> {
        let _counted = self.count_call(to).ok_or("too many outstanding calls to that node")?;

        // A lane is one of several connections to a peer. Requests for single keys are spread over them by slot.
        let lane = Lane::Data(match ask {
            ReplicaRequest::Write { key, .. }
            | ReplicaRequest::Read { key, .. }
            | ReplicaRequest::Siblings { key, .. } => slot(key) as u8,
            _ => 0,
        });

        let body = encode_request(&context.head(), ask);
        let mut time_left = until.saturating_duration_since(Instant::now());
        if matches!(
            ask,
            ReplicaRequest::StrongDigest { at: Some(_), .. } | ReplicaRequest::LiveDigests { .. }
        ) {
            time_left += SHARD_READ_TIME_MAX;
        }

        let answer = self.transport.call(to, lane, Channel::Entity, body, time_left).await;
        let answer = decode_response(answer.map_err(|error| error.to_string())?);
        answer.ok_or_else(|| "malformed response".into())
    }

    /// Counts an outstanding call to a node until the result is dropped. Returns `None` if there are too many.
    fn count_call(&self, to: StoreId) -> Option<CallSlot<'_>> {
        let mut calls = self.calls.lock();
        let count = calls.entry(to).or_default();
        if *count >= CALLS_PER_NODE_MAX {
            return None;
        }

        *count += 1;
        Some(CallSlot { service: self, to })
    }

    /// Handles a call from another node: decodes the request, executes it on the local replica, and returns the encoded
    /// response.
    pub async fn answer(self: Arc<Self>, from: StoreId, body: Bytes) -> Result<Bytes, String> {
        let (head, ask) = decode_request(body).ok_or("malformed request")?;
        let context = RequestContext {
            durability: head.durability,
            ..RequestContext::internal(head.namespace, &self.placement())
        };
        // The headers can differ only in the fingerprint of the set of nodes.
        if head != context.head() {
            return Ok(encode_response(&ReplicaResponse::PlacementMismatch));
        }

        let reads_for_repair = matches!(ask, ReplicaRequest::List { .. } | ReplicaRequest::Fetch { .. });
        let is_damaged = || self.host().is_some_and(|host| !host.store().damage().is_empty());

        match self.answer_locally(from, &context, ask).await {
            Ok(answer) => Ok(encode_response(&answer)),
            // Unlike an error, this response lets a caller that is rebuilding skip the damaged shard.
            Err(Error::Storage(_)) if reads_for_repair && is_damaged() => {
                Ok(encode_response(&ReplicaResponse::Unreadable))
            }
            Err(error) => Err(error.to_string()),
        }
    }

    /// Executes a request on the local replica, and waits until the result is durable. Requests that need no
    /// disk I/O are executed inline.
    pub(super) async fn answer_locally(
        self: &Arc<Self>,
        from: StoreId,
        context: &RequestContext,
        ask: ReplicaRequest,
    ) -> Result<ReplicaResponse> {
        let RequestContext { namespace, placement, .. } = context;
        let namespace = *namespace;
        let host = self.host().ok_or_else(|| Error::Unknown("the node is shutting down".into()))?;

        if let ReplicaRequest::StrongDigest { index, at, expired_ms } = ask {
            let shard = ShardId { namespace, index };
            let (checkpoint, digest) = blocking(move || host.strong_digest(shard, at, expired_ms)).await?;
            return Ok(ReplicaResponse::StrongDigest { checkpoint, digest });
        }

        if let ReplicaRequest::Heartbeat { now_ms, seen_ms } = ask {
            return self.handle_heartbeat(&host, from, namespace, now_ms, seen_ms);
        }

        if let Some(cached_cursor) = self.cached_cursor(namespace, &ask) {
            return Ok(cached_cursor);
        }

        // Answer without opening the replica, which would create trees for a namespace that was never written here.
        if ask == ReplicaRequest::Status
            && is_unused(&host, namespace)
            && !self.replicas.lock().contains_key(&namespace)
        {
            return Ok(ReplicaResponse::Status(ReplicaStatus {
                is_unused: true,
                ..ReplicaStatus::default()
            }));
        }

        let (answer, depends_on) = match self.answer_cached(&host, context, &ask) {
            CachedResult::Answered(answer, depends_on) => (answer, depends_on),
            CachedResult::Refused(Refusal::Rebuilding) => return Ok(ReplicaResponse::Rebuilding),
            CachedResult::Refused(refusal @ Refusal::Ahead { .. }) => {
                return Ok(self.refuse_ahead(from, &refusal));
            }
            CachedResult::Refused(refusal) => return Err(refused(refusal)),
            CachedResult::Slow => {
                let service = Arc::clone(self);
                let host = Arc::clone(&host);
                let placement = Arc::clone(placement);
                blocking(move || service.answer_blocking(&host, from, namespace, &ask, &placement)).await?
            }
        };

        let durability = durability_of(&host, context);
        let commit = Commit::new(host.store(), depends_on, durability);
        if commit.is_done() {
            return Ok(answer);
        }

        if from == self.me {
            commit.durable().await?;
        } else {
            // Do not sync the log on the thread that receives messages from other nodes.
            blocking(move || commit.wait()).await?;
        }
        Ok(answer)
    }

    /// Executes a request if it needs no disk, and does not wait for the result to be durable. Returns `Slow` if the
    /// caller must use the blocking path instead, which also opens the replica, updates its placement and waits for write
    /// capacity.
    pub(super) fn answer_cached(
        &self,
        host: &Arc<dyn Host>,
        context: &RequestContext,
        ask: &ReplicaRequest,
    ) -> CachedResult {
        let known = self.replicas.lock().get(&context.namespace).cloned();
        let Some(replica) = known else { return CachedResult::Slow };
        if !is_served(host, context.namespace) {
            return CachedResult::Slow;
        }

        // A replica whose lease has expired must be marked as stale before it answers.
        self.check_lease(host);
        replica.set_keeps_siblings(keeps_siblings(host, context.namespace));
        match replica.handle_cached(ask, &context.placement, ceiling(host)) {
            None | Some(Err(Refusal::PlacementMismatch | Refusal::Storage(Error::Busy { .. }))) => {
                CachedResult::Slow
            }
            Some(Ok((answer, depends_on))) => {
                observe_written_version(host, ask);
                CachedResult::Answered(answer, depends_on)
            }
            Some(Err(refusal)) => CachedResult::Refused(refusal),
        }
    }

    /// Executes a request on the local replica, which is opened if necessary. Blocks on disk I/O and, for a limited time,
    /// while the store is too busy for a write. Returns the response, and the log sequence that the caller must wait for
    /// to be durable.
    fn answer_blocking(
        &self,
        host: &Arc<dyn Host>,
        from: StoreId,
        namespace: u16,
        ask: &ReplicaRequest,
        placement: &Placement,
    ) -> Result<(ReplicaResponse, Sequence)> {
        let replica = self.replica(host, namespace)?;

        let mut waited = Duration::ZERO;
        let mut has_retried = false;
        loop {
            match replica.handle(from, ask, placement, ceiling(host)) {
                Err(Refusal::Storage(Error::Busy { retry_after })) if waited < CAPACITY_WAIT_MAX => {
                    waited += retry_after;
                    host.wait_for_capacity(retry_after)?;
                }
                Err(Refusal::Rebuilding) => return Ok((ReplicaResponse::Rebuilding, 0)),
                // The replica may still use an older set of nodes than the caller. Switch it to the current
                // set, and retry once.
                Err(Refusal::PlacementMismatch) if !has_retried => {
                    has_retried = true;
                    let is_opened = false;
                    self.set_placement(host, &replica, is_opened)?;
                }
                Err(Refusal::PlacementMismatch) => return Ok((ReplicaResponse::PlacementMismatch, 0)),
                Err(refusal @ Refusal::Ahead { .. }) => return Ok((self.refuse_ahead(from, &refusal), 0)),
                answered => {
                    observe_written_version(host, ask);
                    return answered.map_err(refused);
                }
            }
        }
    }

    /// Counts a write of the node `from` whose version is too far ahead, and returns the response that refuses it.
    pub(super) fn refuse_ahead(&self, from: StoreId, refusal: &Refusal) -> ReplicaResponse {
        counts::add(&self.counts.ahead, 1);
        tracing::debug!(store = from.0, "refused: {refusal}");
        ReplicaResponse::Ahead
    }

    /// Returns whether the local replica of a namespace has all entries that it should store, or `None` if it
    /// may have missed deletions and must not be read. Blocks if its trees have to be created.
    pub fn is_complete(&self, host: &Arc<dyn Host>, namespace: u16) -> Result<Option<bool>> {
        let replica = self.replica(host, namespace)?;
        let is_complete = replica.is_complete();
        Ok(if replica.is_stale() { None } else { Some(is_complete) })
    }

    /// Returns the local replica of a namespace with the namespace's current settings, opening it if necessary.
    /// Blocks if its trees have to be created.
    pub(super) fn replica(&self, host: &Arc<dyn Host>, namespace: u16) -> Result<Arc<LeaderlessReplica>> {
        let state = host.namespace(namespace).filter(NamespaceState::is_served);
        let state = state.ok_or_else(|| Error::NoNamespace(namespace.to_string()))?;
        if let Some(replica) = self.replicas.lock().get(&namespace) {
            replica.set_keeps_siblings(state.keeps_siblings);
            return Ok(Arc::clone(replica));
        }

        let trees = Arc::clone(host).trees(state.id)?;
        let opened = LeaderlessReplica::new(self.me, state.id, host.store().clone(), trees);
        opened.set_keeps_siblings(state.keeps_siblings);
        let is_opened = true;
        self.set_placement(host, &opened, is_opened)?;

        // The lock was not held meanwhile. If another thread has opened the replica too, the first one is used.
        let mut replicas = self.replicas.lock();
        Ok(Arc::clone(replicas.entry(namespace).or_insert_with(|| Arc::new(opened))))
    }
}

/// The nodes whose connection has broken, until the timeout task handles them.
#[derive(Default)]
pub(super) struct LostConnections {
    pub(super) stores: Mutex<Vec<StoreId>>,
    /// Notified whenever a broken connection is reported.
    pub(super) added: Notify,
}

/// The result of trying to execute a replica request from memory only, without disk reads.
pub(super) enum CachedResult {
    /// The replica's response, which may be sent once the write-ahead log is durable up to the given
    /// sequence.
    Answered(ReplicaResponse, Sequence),
    Refused(Refusal),
    /// The request needs disk I/O or has to wait for capacity in the store.
    Slow,
}

/// A guard that counts one outstanding call to a node until it is dropped.
struct CallSlot<'s> {
    service: &'s LeaderlessService,
    to: StoreId,
}

impl Drop for CallSlot<'_> {
    fn drop(&mut self) {
        if let Some(count) = self.service.calls.lock().get_mut(&self.to) {
            *count -= 1;
        }
    }
}

/// Returns the durability class that a write must reach, and that data must have before a read returns it.
pub(super) fn durability_of(host: &Arc<dyn Host>, context: &RequestContext) -> Durability {
    host.durability(context.namespace, context.durability)
}

/// Returns whether `namespace` is an existing available namespace.
pub(super) fn is_served(host: &Arc<dyn Host>, namespace: u16) -> bool {
    host.namespace(namespace).is_some_and(|state| state.is_served())
}

/// Returns whether a namespace keeps values that lost against a concurrent write (siblings).
pub(super) fn keeps_siblings(host: &Arc<dyn Host>, namespace: u16) -> bool {
    host.namespace(namespace).is_some_and(|state| state.keeps_siblings)
}

/// Returns whether a namespace has never been written to on this node.
pub(super) fn is_unused(host: &Arc<dyn Host>, namespace: u16) -> bool {
    host.namespace(namespace).is_some_and(|state| !state.has_trees)
}

/// Advances the hybrid clock past the version of a write, unless no correct clock can have issued it.
fn observe_written_version(host: &Arc<dyn Host>, ask: &ReplicaRequest) {
    if let ReplicaRequest::Write { entry, .. } = ask
        && entry.version <= ceiling(host)
    {
        host.hybrid_clock().observe(entry.version);
    }
}

pub(super) fn refused(refusal: Refusal) -> Error {
    match refusal {
        Refusal::Storage(error) => error,
        refusal => Error::Invalid(refusal.to_string()),
    }
}

/// Returns the highest version that a correct clock in the cluster can have issued by now.
pub(super) fn ceiling(host: &Arc<dyn Host>) -> u64 {
    ceiling_at(host, host.hybrid_clock().now_ms(host.now_ms()))
}

/// Returns the highest version that a correct clock in the cluster can have issued by `now_ms`, a time of
/// this node's hybrid clock in Unix milliseconds.
pub(super) fn ceiling_at(host: &Arc<dyn Host>, now_ms: u64) -> u64 {
    host.hybrid_clock().floor(now_ms.saturating_add(CLOCK_AHEAD_MS_MAX))
}
