//! Executes the actions of coordinators: sending requests to replicas, storing hints and read repair.
//! Requests have no task of their own; the thread that delivers a response executes the resulting actions.

use super::batch::BatchParts;
use super::coordinator::{Coordinator, CoordinatorAction, CoordinatorEvent};
use super::counts;
use super::durable_replies::PendingReply;
use super::hints::Hint;
use super::in_flight::{OutgoingRequests, Request, answered};
use super::preference_list::Quorum;
use super::replica::Refusal;
use super::request::{ClientRequest, RequestContext};
use super::service::{ANSWER_TIME_MAX, CachedResult, LeaderlessService, RETRY_AFTER, durability_of};
use super::wire::{decode_response, encode_request};
use super::{Operation, Outcome, ReplicaRequest, ReplicaResponse, WriteReason};
use kvorum_catalog::receipts::{Receipt, Receipts};
use kvorum_catalog::{Error, Result};
use kvorum_model::slot;
use kvorum_sync::{Lane, StoreId};
use kvorum_transport::{Channel, NotSent, own_lane};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// The interval between checks for requests that have passed their deadline.
const TIMEOUT_CHECK_EVERY: Duration = Duration::from_millis(50);

/// Requests larger than this use the lane (one of several connections to a peer) that belongs to their key's
/// slot. Smaller ones are batched on the current thread's lane, or on [`SMALL_REQUEST_LANE`] if it has none.
const SMALL_BYTES_MAX: usize = 16 << 10;

/// The default lane (one of several connections to a peer) for small requests, separate from the lane of
/// unbatched calls.
const SMALL_REQUEST_LANE: Lane = Lane::Data(1);

/// When a task makes its first call to a replica.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FirstAttempt {
    AtOnce,
    /// After `RETRY_AFTER`, because the replica has just answered that it is not ready.
    AfterPause,
}

impl LeaderlessService {
    /// Executes a client's read or write on the replicas of its key, and returns once `ack` of them have responded. Fails
    /// with [`Error::TooFew`] if they do not. The request continues after the client was answered, and after the client
    /// went away.
    pub async fn coordinate(self: &Arc<Self>, wanted: ClientRequest) -> Result<Outcome> {
        self.coordinate_with(wanted, None).await
    }

    /// Like [`LeaderlessService::coordinate`], but also counts the copies of a write in the `receipts` of its connection.
    pub async fn coordinate_for(
        self: &Arc<Self>,
        wanted: ClientRequest,
        receipts: &Arc<Receipts>,
    ) -> Result<Outcome> {
        let Operation::Write(entry) = &wanted.operation else { return self.coordinate(wanted).await };

        let replicas = entry.from.min(u8::try_from(self.nodes()).unwrap_or(u8::MAX));
        let receipt = receipts.begin(wanted.ack, replicas);
        if !self.is_synced(wanted.namespace, wanted.durability) {
            receipt.note_unsynced();
        }
        self.coordinate_with(wanted, Some(Arc::new(receipt))).await
    }

    async fn coordinate_with(
        self: &Arc<Self>,
        wanted: ClientRequest,
        receipt: Option<Arc<Receipt>>,
    ) -> Result<Outcome> {
        let ack = wanted.ack.into();
        let durability = match wanted.operation {
            Operation::Write(_) => self.class_for_replicas(wanted.namespace, wanted.durability),
            _ => wanted.durability,
        };

        let outcome = loop {
            let mut context = RequestContext::for_client(wanted.namespace, &self.placement(), durability);
            context.receipt.clone_from(&receipt);
            let request = self.enter(wanted.clone(), context);
            if !request.is_over() {
                // Let other ready tasks run first, so that their requests and writes join the same batch.
                tokio::task::yield_now().await;
                self.flush();
            }

            let outcome = request.outcome().await;
            // Retry if the placement changed meanwhile, because other replicas may now be responsible.
            // Writing the same version again is harmless.
            let may_retry = matches!(outcome, Outcome::TooFew { .. }) && !request.has_timed_out();
            if !may_retry || self.placement().fingerprint() == request.context.placement.fingerprint() {
                break outcome;
            }
        };

        match outcome {
            // The write is acknowledged, but has lost against a newer version on a replica.
            Outcome::Written { newer: Some(newer) } => {
                counts::add(&self.counts.superseded, 1);
                Ok(Outcome::Written { newer: Some(newer) })
            }
            Outcome::TooFew { at_most } => Err(Error::TooFew { at_most: at_most.into(), wanted: ack }),
            outcome => Ok(outcome),
        }
    }

    /// Starts a coordinator for a client's request, enters it into the table of requests in flight, and contacts the
    /// replicas. Requests to other nodes may stay queued until the next `flush`.
    fn enter(self: &Arc<Self>, wanted: ClientRequest, context: RequestContext) -> Arc<Request> {
        let ClientRequest { namespace, key, operation, ack, .. } = &wanted;
        let placement = &context.placement;
        let former = placement.former_quorum(*namespace, Quorum { ack: *ack, from: operation.from() });
        let (coordinator, actions) =
            Coordinator::begin(key.clone(), slot(key), operation.clone(), *ack, former, placement);
        let until = Instant::now() + ANSWER_TIME_MAX;
        let request = self.in_flight.begin(wanted, context, coordinator, until);

        self.execute(&request, actions);
        // A request that is over from the start gets no event, which is what normally removes it from the table.
        if request.is_over() {
            self.in_flight.end(&request);
        }
        request
    }

    /// Ends a batch of work on this thread: sends the queued requests and starts making the writes durable.
    pub fn flush(self: &Arc<Self>) {
        for outgoing in self.in_flight.outgoing() {
            self.send_requests(outgoing);
        }
        self.durable_replies.flush();
    }

    /// Enforces request deadlines and handles broken connections, until the node shuts down.
    pub async fn run_timeouts(self: Arc<Self>) {
        loop {
            // Avoid timer wakeups while no request is in flight.
            let next = async {
                self.in_flight.wait_for_request().await;
                tokio::time::sleep(TIMEOUT_CHECK_EVERY).await;
            };
            tokio::select! {
                () = next => {}
                () = self.lost_connections.added.notified() => {}
            }

            let lost = std::mem::take(&mut *self.lost_connections.stores.lock());
            for store in lost {
                for request in self.in_flight.waiting_for_peer(store) {
                    self.handle_disconnected(&request, store);
                }
            }

            for request in self.in_flight.late(Some(Instant::now())) {
                self.handle_event(&request, CoordinatorEvent::Deadline);
            }

            self.retry_disconnected_replicas();
            // Send requests left queued by clients that disconnected in the middle of a batch.
            self.flush();
        }
    }

    /// Handles a replica without a connection. The connection may come back before the deadline, so the
    /// replica only counts as failed once the client has its reply.
    fn handle_disconnected(self: &Arc<Self>, request: &Arc<Request>, store: StoreId) {
        if !self.in_flight.postpone(request, store) {
            self.handle_event(request, CoordinatorEvent::Failed(store));
        }
    }

    /// Retries the requests to replicas that had no connection. A write keeps its version, so it is harmless
    /// if it arrives twice.
    fn retry_disconnected_replicas(self: &Arc<Self>) {
        for (request, store) in self.in_flight.take_postponed() {
            // If the set of nodes has changed, report the replica as failed, so that `coordinate` starts
            // again with the new nodes.
            let is_current = self.placement().fingerprint() == request.context.placement.fingerprint();
            let failure = match request.ask.get() {
                Some(ask) if is_current => self.ask_peer(&request, store, ask),
                _ => Some(CoordinatorEvent::Failed(store)),
            };
            if let Some(failure) = failure {
                self.handle_event(&request, failure);
            }
        }
    }

    /// Stops the service at shutdown, timing out all requests in flight.
    pub fn stop(self: &Arc<Self>) {
        self.durable_replies.stop();
        for request in self.in_flight.all() {
            self.handle_event(&request, CoordinatorEvent::Deadline);
        }
    }

    /// Reports a broken connection to `store`. Requests sent over it may have been lost.
    pub fn connection_lost(&self, store: StoreId) {
        let mut lost = self.lost_connections.stores.lock();
        if !lost.contains(&store) {
            lost.push(store);
        }
        drop(lost);
        self.lost_connections.added.notify_one();
    }

    /// Passes a batch of responses from the replica `from` to the coordinators of their requests. Ignores responses to
    /// requests that are already over.
    pub(super) fn receive_responses(self: &Arc<Self>, from: StoreId, answers: BatchParts) {
        for (number, bytes) in answers {
            let Some(request) = self.in_flight.get(number) else { continue };

            let refused = bytes.is_empty();
            match decode_response(bytes) {
                // This node's own placement has changed, so the request must start again with the new nodes.
                Some(ReplicaResponse::PlacementMismatch)
                    if self.placement().fingerprint() != request.context.placement.fingerprint() =>
                {
                    self.handle_event(&request, CoordinatorEvent::Failed(from));
                }
                // The two nodes may soon agree on the placement, or the rebuild may have got far enough.
                Some(ReplicaResponse::PlacementMismatch | ReplicaResponse::Rebuilding) => {
                    self.ask_from_task(&request, from, FirstAttempt::AfterPause);
                }
                Some(answer) => {
                    self.observe_version(&answer);
                    self.handle_event(&request, CoordinatorEvent::Answered(from, answer));
                }
                None => {
                    let reason = if refused { "refused" } else { "sent a malformed response" };
                    tracing::debug!(store = from.0, "a replica {reason}");
                    self.handle_event(&request, CoordinatorEvent::Failed(from));
                }
            }
        }
    }

    pub(super) fn handle_event(self: &Arc<Self>, request: &Arc<Request>, event: CoordinatorEvent) {
        let actions = self.in_flight.step(request, event);
        self.execute(request, actions);
    }

    /// Executes `actions`, and then the actions that follow from the events which they produce at once.
    fn execute(self: &Arc<Self>, request: &Arc<Request>, mut actions: Vec<CoordinatorAction>) {
        let mut events = Vec::new();
        loop {
            for action in actions {
                match action {
                    CoordinatorAction::Send(to, ask) => {
                        // All replicas get the same request, which is kept for retries.
                        let ask = request.ask.get_or_init(|| ask);
                        let event = if to == self.me {
                            self.ask_local_replica(request, ask)
                        } else {
                            self.ask_peer(request, to, ask)
                        };
                        events.extend(event);
                    }
                    CoordinatorAction::Done(outcome) => request.complete(outcome),
                    CoordinatorAction::Hint(to, entry) => {
                        let service = Arc::clone(self);
                        let wanted = &request.wanted;
                        let hint = Hint { to, namespace: wanted.namespace, key: wanted.key.clone(), entry };
                        let receipt = request.context.receipt.clone();
                        // There is no runtime when `stop` calls this at shutdown. It may block, so store the hint here.
                        match Handle::try_current() {
                            Ok(runtime) => {
                                _ = runtime.spawn(async move { service.store_hint(hint, receipt).await });
                            }
                            Err(_) => service.count_hint(service.hints.lock().add(&hint)),
                        }
                    }
                    CoordinatorAction::Repair(to, entry) => {
                        // After `stop`, no other node can be reached, and anti-entropy does the repair.
                        let Ok(runtime) = Handle::try_current() else { continue };
                        counts::add(&self.counts.repaired, 1);

                        let service = Arc::clone(self);
                        let context = request.context.clone();
                        let key = request.wanted.key.clone();
                        runtime.spawn(async move {
                            let write = ReplicaRequest::Write { key, entry, reason: WriteReason::Repair };
                            service.ask(&context, to, write).await
                        });
                    }
                }
            }

            let Some(event) = events.pop() else { return };
            actions = self.in_flight.step(request, event);
        }
    }

    /// Adds a request to the next batch for the replica on node `to`, and sends the batch if it is full. Returns a
    /// failure event if too many requests to that node are outstanding, and otherwise `None`.
    fn ask_peer(
        self: &Arc<Self>,
        request: &Request,
        to: StoreId,
        ask: &ReplicaRequest,
    ) -> Option<CoordinatorEvent> {
        let bytes = request.encoded.get_or_init(|| encode_request(&request.context.head(), ask));
        let is_small = bytes.len() <= SMALL_BYTES_MAX;
        // A lane is one of several connections to a peer. Small requests share this thread's lane, so that they form
        // batches. Large ones are spread over the lanes by key.
        let lane = if is_small {
            own_lane().unwrap_or(SMALL_REQUEST_LANE)
        } else {
            Lane::Data(slot(&request.wanted.key) as u8)
        };

        match self.in_flight.ask(request, to, lane, bytes) {
            Ok(Some(full_batch)) => {
                self.send_requests(full_batch);
                None
            }
            Ok(None) => None,
            Err(()) => Some(CoordinatorEvent::Failed(to)),
        }
    }

    /// Sends a batch of requests to a replica. If there is no connection, the requests whose clients still wait are
    /// retried later; otherwise a failure to send counts as a failure of that replica.
    fn send_requests(self: &Arc<Self>, outgoing: OutgoingRequests) {
        let to = outgoing.to;
        let lane = outgoing.lane;
        let (numbers, body) = outgoing.finish();
        if let Err(reason) = self.transport.send(to, lane, Channel::Entity, body) {
            tracing::debug!(store = to.0, %reason, "could not send requests to a replica");
            for request in numbers.into_iter().filter_map(|number| self.in_flight.get(number)) {
                if reason == NotSent::Down {
                    self.handle_disconnected(&request, to);
                } else {
                    self.handle_event(&request, CoordinatorEvent::Failed(to));
                }
            }
        }
    }

    /// Executes a request on the local replica, on the current thread unless it needs disk I/O. Returns the resulting
    /// event, or `None` if it will be delivered later: after the disk I/O, after a retry, or once the data is durable.
    fn ask_local_replica(
        self: &Arc<Self>,
        request: &Arc<Request>,
        ask: &ReplicaRequest,
    ) -> Option<CoordinatorEvent> {
        let Some(host) = self.host() else { return Some(CoordinatorEvent::Failed(self.me)) };

        match self.answer_cached(&host, &request.context, ask) {
            // The replica is being rebuilt. It may have stored a write, but does not count towards `ack` yet.
            CachedResult::Answered(ReplicaResponse::Rebuilding, _)
            | CachedResult::Refused(Refusal::Rebuilding) => {
                self.ask_from_task(request, self.me, FirstAttempt::AfterPause);
                None
            }
            CachedResult::Answered(answer, depends_on) => {
                self.observe_version(&answer);

                let durability = durability_of(&host, &request.context);
                if host.store().acknowledged(durability) >= depends_on {
                    return Some(CoordinatorEvent::Answered(self.me, answer));
                }

                let reply = PendingReply {
                    sequence: depends_on,
                    durability,
                    number: request.number,
                    to: None,
                    answer,
                };
                match self.durable_replies.put(reply) {
                    Ok(()) => None,
                    Err(_) => Some(CoordinatorEvent::Failed(self.me)),
                }
            }
            CachedResult::Refused(refusal) => {
                tracing::debug!(%refusal, "this node's replica refused");
                Some(CoordinatorEvent::Failed(self.me))
            }
            CachedResult::Slow => {
                self.ask_from_task(request, self.me, FirstAttempt::AtOnce);
                None
            }
        }
    }

    /// Calls a replica from a separate task, retrying while it cannot answer yet, and passes its response or failure to
    /// the request's coordinator.
    fn ask_from_task(self: &Arc<Self>, request: &Arc<Request>, to: StoreId, first_attempt: FirstAttempt) {
        let service = Arc::clone(self);
        let request = Arc::clone(request);
        tokio::spawn(async move {
            if first_attempt == FirstAttempt::AfterPause {
                tokio::time::sleep(RETRY_AFTER).await;
            }

            let Some(ask) = request.ask.get().cloned() else { return };
            let answer = service.ask(&request.context, to, ask).await;
            service.handle_event(&request, answered(to, answer));
            // Send any further requests that the event has queued.
            service.flush();
        });
    }
}
