//! The client requests that this node is coordinating. A request has no task, timer or channel of its own; it
//! is advanced by whichever thread delivers a response.

use super::batch::BatchBuilder;
use super::coordinator::{Coordinator, CoordinatorAction, CoordinatorEvent};
use super::request::{ClientRequest, RequestContext};
use super::wakeups::Wakeups;
use super::{Outcome, ReplicaRequest, ReplicaResponse};
use bytes::Bytes;
use hashbrown::HashMap;
use kvorum_sync::{Lane, StoreId};
use parking_lot::Mutex;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::task::{Poll, Waker};
use tokio::sync::Notify;
use tokio::time::Instant;

/// The maximum number of outstanding requests to one node. Further requests to that node fail immediately, so
/// that a hung node cannot exhaust the memory of the others.
const REQUESTS_PER_NODE_MAX: usize = 16 << 10;

/// The number of separately locked partitions of the request table.
const PARTS: usize = 16;

/// A batch that has grown to this many bytes is sent at once.
const MESSAGE_BYTES: usize = 64 << 10;

/// A client request. It stays in flight after the client was answered, until all replicas have responded or
/// the deadline has passed.
pub(super) struct Request {
    pub(super) number: u64,
    pub(super) wanted: ClientRequest,
    pub(super) context: RequestContext,
    until: Instant,
    /// The request for the replicas, which is the same for all of them.
    pub(super) ask: OnceLock<ReplicaRequest>,
    /// The wire encoding of the request for the replicas, for sending to other nodes.
    pub(super) encoded: OnceLock<Bytes>,
    state: Mutex<State>,
}

struct State {
    coordinator: Coordinator,
    /// Other nodes that have not answered yet.
    asked: Vec<StoreId>,
    /// Nodes without a connection, which are asked again for as long as the client waits.
    postponed: Vec<StoreId>,
    outcome: Option<Outcome>,
    waits: Option<(Waker, Arc<Wakeups>)>,
    timed_out: bool,
}

/// The table of a node's requests in flight.
#[derive(Default)]
pub(super) struct InFlight {
    parts: [Mutex<HashMap<u64, Arc<Request>>>; PARTS],
    begun: AtomicU64,
    /// The number of outstanding requests to each node.
    asked: Mutex<HashMap<StoreId, usize>>,
    /// The batches of replica requests that have not been sent yet, one for each node and connection.
    builders: Mutex<Vec<OutgoingRequests>>,
    /// Set while the timeout task is waiting for a request to begin.
    is_timer_idle: AtomicBool,
    begins: Notify,
}

/// A batch of replica requests for one connection (lane) to one node, with the ids of their client requests.
pub(super) struct OutgoingRequests {
    pub(super) to: StoreId,
    pub(super) lane: Lane,
    pub(super) numbers: Vec<u64>,
    builder: BatchBuilder,
}

impl OutgoingRequests {
    pub(super) fn finish(self) -> (Vec<u64>, Bytes) {
        (self.numbers, self.builder.finish())
    }
}

impl InFlight {
    /// Enters a request into the table.
    pub(super) fn begin(
        &self,
        wanted: ClientRequest,
        context: RequestContext,
        coordinator: Coordinator,
        until: Instant,
    ) -> Arc<Request> {
        let number = self.begun.fetch_add(1, Relaxed) + 1;
        let state = Mutex::new(State {
            coordinator,
            asked: Vec::new(),
            postponed: Vec::new(),
            outcome: None,
            waits: None,
            timed_out: false,
        });
        let request = Arc::new(Request {
            number,
            wanted,
            context,
            until,
            ask: OnceLock::new(),
            encoded: OnceLock::new(),
            state,
        });

        if let Some(part) = self.part(number) {
            part.lock().insert(number, Arc::clone(&request));
        }

        // Wake the timeout task if it is idle. The partition lock orders this with that task's check in
        // `wait_for_request`: either its idle flag is visible here, or its check finds the new request.
        if self.is_timer_idle.load(Relaxed) && self.is_timer_idle.swap(false, Relaxed) {
            self.begins.notify_one();
        }
        request
    }

    /// Waits until at least one request is in flight.
    pub(super) async fn wait_for_request(&self) {
        loop {
            // The flag is set before the check, so that a request that begins in between sends a notification.
            self.is_timer_idle.store(true, Relaxed);
            if self.parts.iter().any(|part| !part.lock().is_empty()) {
                self.is_timer_idle.store(false, Relaxed);
                return;
            }
            self.begins.notified().await;
        }
    }

    pub(super) fn get(&self, number: u64) -> Option<Arc<Request>> {
        self.part(number)?.lock().get(&number).cloned()
    }

    /// Feeds an event to a request's coordinator and returns the actions that the caller must execute. Also updates the
    /// counts of outstanding requests to each node, and removes the request from the table once it is over.
    pub(super) fn step(&self, request: &Request, event: CoordinatorEvent) -> Vec<CoordinatorAction> {
        let mut state = request.state.lock();
        let mut no_longer_awaited = Vec::new();
        match &event {
            CoordinatorEvent::Answered(from, _) | CoordinatorEvent::Failed(from) => {
                if let Some(index) = state.asked.iter().position(|asked| asked == from) {
                    no_longer_awaited.push(state.asked.swap_remove(index));
                }
            }
            CoordinatorEvent::Deadline => {
                state.timed_out = true;
                no_longer_awaited = std::mem::take(&mut state.asked);
            }
        }

        let mut actions = state.coordinator.step(event);
        if state.coordinator.is_answered() {
            // The client has its reply, so stop waiting for disconnected replicas. Reporting them as failed
            // stores their hints without delay.
            for store in std::mem::take(&mut state.postponed) {
                actions.extend(state.coordinator.step(CoordinatorEvent::Failed(store)));
            }
        }

        let is_over = state.coordinator.is_over();
        drop(state);

        self.uncount_outstanding(&no_longer_awaited);
        if is_over {
            self.end(request);
        }
        actions
    }

    /// Notes that `store` has no connection and must be asked again. Returns `false` if the client already
    /// has its answer, in which case the caller reports the replica as failed.
    pub(super) fn postpone(&self, request: &Request, store: StoreId) -> bool {
        let mut state = request.state.lock();
        if state.coordinator.is_answered() {
            return false;
        }

        if let Some(index) = state.asked.iter().position(|asked| *asked == store) {
            state.asked.swap_remove(index);
            state.postponed.push(store);
            drop(state);
            self.uncount_outstanding(&[store]);
        }
        true
    }

    /// Removes and returns, for all requests, the replicas that had no connection and must be asked again.
    pub(super) fn take_postponed(&self) -> Vec<(Arc<Request>, StoreId)> {
        let mut postponed = Vec::new();
        for request in self.all() {
            let stores = std::mem::take(&mut request.state.lock().postponed);
            postponed.extend(stores.into_iter().map(|store| (Arc::clone(&request), store)));
        }
        postponed
    }

    /// Removes a finished request from the table.
    pub(super) fn end(&self, request: &Request) {
        if let Some(part) = self.part(request.number) {
            part.lock().remove(&request.number);
        }
    }

    /// Adds a request to the next batch for a node. Returns the batch if it is full and must be sent now, or
    /// `Err` if too many requests to that node are outstanding. `ask` is the encoded request, and `lane` the connection
    /// to send it on. Nothing is added if the client's request is already over.
    pub(super) fn ask(
        &self,
        request: &Request,
        to: StoreId,
        lane: Lane,
        ask: &[u8],
    ) -> Result<Option<OutgoingRequests>, ()> {
        {
            let mut state = request.state.lock();
            if state.coordinator.is_over() {
                return Ok(None);
            }

            let mut asked = self.asked.lock();
            let count = asked.entry(to).or_default();
            if *count >= REQUESTS_PER_NODE_MAX {
                return Err(());
            }
            *count += 1;
            state.asked.push(to);
        }

        let mut builders = self.builders.lock();
        let existing = builders.iter().position(|outgoing| outgoing.to == to && outgoing.lane == lane);
        let index = match existing {
            Some(index) => index,
            None => {
                builders.push(OutgoingRequests {
                    to,
                    lane,
                    numbers: Vec::new(),
                    builder: BatchBuilder::asks(),
                });
                builders.len() - 1
            }
        };
        let Some(outgoing) = builders.get_mut(index) else { return Ok(None) };

        outgoing.numbers.push(request.number);
        outgoing.builder.put(request.number, ask);
        let is_full = outgoing.builder.bytes() >= MESSAGE_BYTES;
        Ok(if is_full { Some(builders.swap_remove(index)) } else { None })
    }

    /// Removes and returns all batches that are waiting to be sent.
    pub(super) fn outgoing(&self) -> Vec<OutgoingRequests> {
        std::mem::take(&mut *self.builders.lock())
    }

    /// Returns all requests in flight.
    pub(super) fn all(&self) -> Vec<Arc<Request>> {
        self.late(None)
    }

    /// Returns the requests whose deadline has passed at `now`, or all requests if `now` is `None`.
    pub(super) fn late(&self, now: Option<Instant>) -> Vec<Arc<Request>> {
        let is_late = |request: &&Arc<Request>| now.is_none_or(|now| request.until <= now);
        let late = |part: &Mutex<HashMap<u64, Arc<Request>>>| -> Vec<_> {
            part.lock().values().filter(is_late).cloned().collect()
        };
        self.parts.iter().flat_map(late).collect()
    }

    /// Returns the requests that are waiting for a response from `store`.
    pub(super) fn waiting_for_peer(&self, store: StoreId) -> Vec<Arc<Request>> {
        let mut requests = self.all();
        requests.retain(|request| request.state.lock().asked.contains(&store));
        requests
    }

    /// Counts one outstanding request less for each node in `answered`.
    fn uncount_outstanding(&self, answered: &[StoreId]) {
        if answered.is_empty() {
            return;
        }
        let mut asked = self.asked.lock();
        for store in answered {
            if let Some(count) = asked.get_mut(store) {
                *count -= 1;
            }
        }
    }

    fn part(&self, number: u64) -> Option<&Mutex<HashMap<u64, Arc<Request>>>> {
        self.parts.get(number as usize % PARTS)
    }
}

impl Request {
    /// Stores the outcome and wakes the waiting client.
    pub(super) fn complete(&self, outcome: Outcome) {
        let mut state = self.state.lock();
        state.outcome = Some(outcome);
        let waits = state.waits.take();
        drop(state);
        if let Some((waker, wakeups)) = waits {
            wakeups.wake(waker);
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.state.lock().coordinator.is_over()
    }

    pub(super) fn has_timed_out(&self) -> bool {
        self.state.lock().timed_out
    }

    /// Waits for the outcome of the request.
    pub(super) async fn outcome(&self) -> Outcome {
        poll_fn(|context| {
            let mut state = self.state.lock();
            if let Some(outcome) = state.outcome.take() {
                return Poll::Ready(outcome);
            }
            match &mut state.waits {
                Some((waker, _)) => waker.clone_from(context.waker()),
                // The thread that completes the request wakes this task through the queue of this thread, which wakes
                // many tasks with one system call.
                None => state.waits = Some((context.waker().clone(), Wakeups::of_thread())),
            }
            Poll::Pending
        })
        .await
    }
}

/// Converts a response to a coordinator event. A missing response counts as a failure.
pub(super) fn answered(from: StoreId, answer: Option<ReplicaResponse>) -> CoordinatorEvent {
    answer.map_or(CoordinatorEvent::Failed(from), |answer| CoordinatorEvent::Answered(from, answer))
}

#[cfg(test)]
mod tests {
    use super::super::{Entry, Operation, Placement};
    use super::*;

    const NODES: [(StoreId, &str); 3] = [(StoreId(1), "one"), (StoreId(2), "two"), (StoreId(3), "three")];

    fn read(in_flight: &InFlight) -> (Arc<Request>, Vec<CoordinatorAction>) {
        let placement = Arc::new(Placement::of(NODES));
        let operation = Operation::Read { from: 3 };
        let wanted = ClientRequest {
            namespace: 16,
            key: "k".into(),
            operation: operation.clone(),
            ack: 2,
            durability: None,
        };
        let (coordinator, steps) = Coordinator::begin("k".into(), 0, operation, 2, None, &placement);
        let context = RequestContext::for_client(16, &placement, None);
        let request = in_flight.begin(wanted, context, coordinator, Instant::now());
        (request, steps)
    }

    #[test]
    fn requests_are_batched_into_one_message_per_node() {
        let in_flight = InFlight::default();
        for _ in 0..5 {
            let (request, steps) = read(&in_flight);
            assert_eq!(steps.len(), 3);
            for store in [2, 3].map(StoreId) {
                assert!(in_flight.ask(&request, store, Lane::Data(1), b"ask").unwrap().is_none());
            }
        }
        let messages = in_flight.outgoing();
        assert_eq!(messages.len(), 2);
        assert!(messages.iter().all(|outgoing| outgoing.numbers == [1, 2, 3, 4, 5]));
        assert!(in_flight.outgoing().is_empty());
        let (request, _) = read(&in_flight);
        let large = in_flight.ask(&request, StoreId(2), Lane::Data(1), &[0; MESSAGE_BYTES]).unwrap();
        assert_eq!(large.unwrap().numbers, [6]);
    }

    #[test]
    fn a_postponed_replica_counts_if_it_answers_and_gets_one_hint_if_it_is_not_needed() {
        let in_flight = InFlight::default();
        let write = |ack| {
            let placement = Arc::new(Placement::of(NODES));
            let entry =
                Entry { version: 1, value: None, expires_at: None, from: 3, shadow: false, base: None };
            let operation = Operation::Write(entry);
            let (coordinator, _) =
                Coordinator::begin("k".into(), 0, operation.clone(), ack, None, &placement);
            let wanted = ClientRequest { namespace: 16, key: "k".into(), operation, ack, durability: None };
            let context = RequestContext::for_client(16, &placement, None);
            let request = in_flight.begin(wanted, context, coordinator, Instant::now());
            for _ in 0..3 {
                in_flight.take_postponed();
                in_flight.ask(&request, StoreId(3), Lane::Data(1), b"").unwrap();
                assert!(in_flight.postpone(&request, StoreId(3)));
            }
            request
        };
        let stored = |request: &Request, store| {
            let response = ReplicaResponse::Stored { newer: 0, wider: 0 };
            in_flight.step(request, CoordinatorEvent::Answered(StoreId(store), response))
        };
        let request = write(3);
        assert_eq!([stored(&request, 1), stored(&request, 2)], [[], []]);
        assert_eq!(in_flight.take_postponed().len(), 1);
        assert_eq!(stored(&request, 3), [CoordinatorAction::Done(Outcome::Written { newer: None })]);
        let request = write(2);
        assert_eq!(stored(&request, 1), []);
        let steps = stored(&request, 2);
        assert!(matches!(steps[..], [CoordinatorAction::Done(_), CoordinatorAction::Hint(StoreId(3), _)]));
        assert!(request.is_over() && in_flight.asked.lock().values().all(|count| *count == 0));
    }

    #[test]
    fn a_new_request_wakes_the_timeout_task() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.unwrap().block_on(async {
            let in_flight = InFlight::default();
            let within = std::time::Duration::from_secs(60);
            assert!(
                tokio::time::timeout(within, in_flight.wait_for_request()).await.is_err(),
                "there is none"
            );
            let begin = async {
                tokio::task::yield_now().await;
                read(&in_flight).0
            };
            let (woken, request) =
                tokio::join!(tokio::time::timeout(within, in_flight.wait_for_request()), begin);
            woken.unwrap();
            tokio::time::timeout(within, in_flight.wait_for_request()).await.unwrap();
            in_flight.end(&request);
            assert!(tokio::time::timeout(within, in_flight.wait_for_request()).await.is_err(), "it is over");
        });
    }

    #[test]
    fn an_unresponsive_node_holds_a_bounded_number_of_requests_until_their_deadline() {
        let in_flight = InFlight::default();
        let all: Vec<_> = (0..REQUESTS_PER_NODE_MAX).map(|_| read(&in_flight).0).collect();
        for request in &all {
            in_flight.ask(request, StoreId(2), Lane::Data(1), b"").unwrap();
        }
        let (more, _) = read(&in_flight);
        assert!(in_flight.ask(&more, StoreId(2), Lane::Data(1), b"").is_err());
        assert!(in_flight.ask(&more, StoreId(3), Lane::Data(1), b"").is_ok());
        assert_eq!(in_flight.waiting_for_peer(StoreId(2)).len(), all.len());
        in_flight.step(&all[0], CoordinatorEvent::Answered(StoreId(2), ReplicaResponse::Found(None)));
        // A duplicate response must not decrement the node's count of outstanding requests again.
        in_flight.step(&all[0], CoordinatorEvent::Answered(StoreId(2), ReplicaResponse::Found(None)));
        assert!(in_flight.ask(&more, StoreId(2), Lane::Data(1), b"").is_ok());
        assert!(in_flight.ask(&more, StoreId(2), Lane::Data(1), b"").is_err());
        for request in in_flight.late(Some(Instant::now())) {
            in_flight.step(&request, CoordinatorEvent::Deadline);
            assert!(request.is_over() && request.has_timed_out());
        }
        assert!(in_flight.late(None).is_empty());
        assert!(in_flight.asked.lock().values().all(|count| *count == 0));
    }
}
