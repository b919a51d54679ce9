//! Handles requests from other nodes. Requests arrive in batches, and responses are sent in batches as soon
//! as the writes that they depend on are durable.

use super::batch::{BatchBuilder, BatchParts, PeerBatch, read};
use super::durable_replies::PendingReply;
use super::host::Host;
use super::in_flight::answered;
use super::replica::Refusal;
use super::request::RequestContext;
use super::service::{ANSWER_TIME_MAX, CachedResult, LeaderlessService, RETRY_AFTER, durability_of};
use super::wire::{decode_request, encode_response};
use super::{Placement, ReplicaResponse};
use bytes::Bytes;
use kvorum_engine::Store;
use kvorum_sync::{Lane, StoreId};
use kvorum_transport::{Channel, NotSent};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tokio::time::Instant;

/// The limit on the combined number of requests that are waiting for disk I/O and response batches that are
/// waiting for room in a send queue.
const SLOW_REQUESTS_MAX: usize = 1024;

/// No more responses are added to a batch once it has reached this size.
const MESSAGE_BYTES: usize = 64 << 10;

/// Counts the requests that cannot be answered immediately.
#[derive(Default)]
pub(super) struct SlowRequests(AtomicUsize);

impl SlowRequests {
    /// Counts one more request, or returns `false` if the limit has been reached.
    fn try_enter(&self) -> bool {
        let has_room = self.0.fetch_add(1, Relaxed) < SLOW_REQUESTS_MAX;
        if !has_room {
            self.leave();
        }
        has_room
    }

    fn leave(&self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

/// Whether a request is answered immediately or later.
enum Reply {
    Now(Bytes),
    Later,
}

/// The response that means that a request was not executed.
const REFUSED: Bytes = Bytes::new();

impl LeaderlessService {
    /// Processes a batch from another node. Its writes are made durable by the next
    /// [`LeaderlessService::flush`].
    pub fn receive(self: &Arc<Self>, from: StoreId, lane: Lane, body: Bytes) {
        match read(body) {
            Some(PeerBatch::Requests(asks)) => self.receive_requests(from, lane, asks),
            Some(PeerBatch::Responses(answers)) => self.receive_responses(from, answers),
            None => {
                let from = self.control.name(from);
                tracing::warn!(from, "dropped a malformed message for an available namespace");
            }
        }
    }

    /// Executes a batch of requests from another node's coordinators, and sends the responses that are ready at once. The
    /// others follow after their disk I/O, or once their data is durable.
    fn receive_requests(self: &Arc<Self>, from: StoreId, lane: Lane, asks: BatchParts) {
        let Some(host) = self.host() else { return };
        let placement = self.placement();
        let mut builder = BatchBuilder::answers();

        for (number, bytes) in asks {
            if let Reply::Now(answer) = self.reply(&host, &placement, from, lane, number, bytes) {
                builder.put(number, &answer);
            }
            if builder.bytes() >= MESSAGE_BYTES {
                let full_batch = std::mem::replace(&mut builder, BatchBuilder::answers());
                self.send_responses(from, lane, full_batch.finish());
            }
        }

        if !builder.is_empty() {
            self.send_responses(from, lane, builder.finish());
        }
    }

    /// Executes one encoded request from node `from` on the local replica. Returns the encoded response, or `Later` if it
    /// will be sent after disk I/O or once its data is durable. `REFUSED` answers a malformed or refused request, or one
    /// that finds the queues full.
    fn reply(
        self: &Arc<Self>,
        host: &Arc<dyn Host>,
        placement: &Arc<Placement>,
        from: StoreId,
        lane: Lane,
        number: u64,
        ask: Bytes,
    ) -> Reply {
        let Some((head, ask)) = decode_request(ask) else { return Reply::Now(REFUSED) };
        let mut context = RequestContext::internal(head.namespace, placement);
        context.durability = head.durability;
        // The headers can differ only in the fingerprint of the set of nodes.
        if head != context.head() {
            return Reply::Now(encode_response(&ReplicaResponse::PlacementMismatch));
        }

        match self.answer_cached(host, &context, &ask) {
            CachedResult::Answered(answer, depends_on) => {
                let durability = durability_of(host, &context);
                if host.store().acknowledged(durability) >= depends_on {
                    return Reply::Now(encode_response(&answer));
                }

                let reply =
                    PendingReply { sequence: depends_on, durability, number, to: Some((from, lane)), answer };
                match self.durable_replies.put(reply) {
                    Ok(()) => Reply::Later,
                    Err(_) => Reply::Now(REFUSED),
                }
            }
            CachedResult::Refused(Refusal::Rebuilding) => {
                Reply::Now(encode_response(&ReplicaResponse::Rebuilding))
            }
            CachedResult::Refused(refusal @ Refusal::Ahead { .. }) => {
                Reply::Now(encode_response(&self.refuse_ahead(from, &refusal)))
            }
            CachedResult::Refused(refusal) => {
                tracing::debug!(store = from.0, %refusal, "refused a request from another node");
                Reply::Now(REFUSED)
            }
            // The request needs disk I/O, and gets a task if the number of such requests is below its limit.
            CachedResult::Slow if self.slow_requests.try_enter() => {
                let service = Arc::clone(self);
                tokio::spawn(async move {
                    let answer = service
                        .answer_locally(from, &context, ask)
                        .await
                        .map(|answer| encode_response(&answer));

                    let mut builder = BatchBuilder::answers();
                    builder.put(number, &answer.unwrap_or(REFUSED));
                    service.slow_requests.leave();
                    service.send_responses(from, lane, builder.finish());
                });
                Reply::Later
            }
            CachedResult::Slow => Reply::Now(REFUSED),
        }
    }

    /// Sends responses, retrying while the send queue is full. If too many batches are already waiting, the
    /// responses are dropped, as if the connection had been lost.
    fn send_responses(self: &Arc<Self>, to: StoreId, lane: Lane, body: Bytes) {
        let sent = self.transport.send(to, lane, Channel::Entity, body.clone());
        if sent != Err(NotSent::Full) || !self.slow_requests.try_enter() {
            return;
        }

        let service = Arc::clone(self);
        tokio::spawn(async move {
            // Retry only until the coordinator's request has timed out.
            let until = Instant::now() + ANSWER_TIME_MAX;
            while Instant::now() < until {
                tokio::time::sleep(RETRY_AFTER).await;
                if service.transport.send(to, lane, Channel::Entity, body.clone()) != Err(NotSent::Full) {
                    break;
                }
            }
            service.slow_requests.leave();
        });
    }

    /// Commits the writes that pending replies depend on and sends those replies, until the node shuts down.
    pub fn run_durable_replies(self: &Arc<Self>, store: &Store) {
        self.durable_replies.run(store, &mut |replies, is_durable| self.send_durable(replies, is_durable));
    }

    /// Delivers replies that have waited for the log: in batches to other nodes, and directly to this node's
    /// coordinators. If the log has failed (`is_durable` is false), delivers failures instead.
    fn send_durable(self: &Arc<Self>, replies: Vec<PendingReply>, is_durable: bool) {
        let mut builders: Vec<(StoreId, Lane, BatchBuilder)> = Vec::new();
        for PendingReply { number, to, answer, .. } in replies {
            let Some((to, lane)) = to else {
                // This node is the coordinator. An answer of `None` is reported to it as a failure.
                if let Some(request) = self.in_flight.get(number) {
                    self.handle_event(&request, answered(self.me, is_durable.then_some(answer)));
                }
                continue;
            };

            let bytes = if is_durable { encode_response(&answer) } else { REFUSED };
            let has_room = |(batch_to, batch_lane, builder): &(StoreId, Lane, BatchBuilder)| {
                (*batch_to, *batch_lane) == (to, lane) && builder.bytes() < MESSAGE_BYTES
            };
            match builders.iter_mut().find(|builder| has_room(builder)) {
                Some((_, _, builder)) => builder.put(number, &bytes),
                None => {
                    let mut builder = BatchBuilder::answers();
                    builder.put(number, &bytes);
                    builders.push((to, lane, builder));
                }
            }
        }

        for (to, lane, builder) in builders {
            self.send_responses(to, lane, builder.finish());
        }

        // Flush the work that the replies triggered in requests coordinated by this node.
        self.flush();
    }
}
