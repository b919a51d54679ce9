//! The simulated network. Requests and responses can be lost, delayed and reordered.

use super::background::Background;
use super::world::{CLOCK_AHEAD_MS_MAX, NAMESPACE, World};
use super::*;

/// The maximum number of retries for a replica that is being rebuilt or disagrees on which nodes store the
/// keys.
const TRIES: u8 = 4;

/// The node or client that waits for an answer.
#[derive(Clone)]
pub(super) enum Waiter {
    Client(u64),
    Background(Background),
    Hint(Box<Hint>),
    /// A heartbeat, with the sender's uptime when it was sent.
    PeerHeartbeats(u64),
    Absent,
}

#[derive(Clone)]
pub(super) struct Call {
    pub(super) by: usize,
    pub(super) boot: u64,
    /// The version of the cluster map under which the request was sent.
    pub(super) map: usize,
    pub(super) to: StoreId,
    pub(super) waiter: Waiter,
    pub(super) tries: u8,
}

pub(super) enum InTransit {
    ReplicaRequest(Call, ReplicaRequest),
    ReplicaResponse(Call, ReplicaRequest, Option<ReplicaResponse>),
}

impl World {
    /// Delivers a random message in transit.
    pub(super) fn pass_on(&mut self) {
        if self.in_transit.is_empty() {
            return;
        }
        let index = self.dice.index(self.in_transit.len());
        match self.in_transit.swap_remove(index) {
            InTransit::ReplicaRequest(call, ask) => {
                let answer = self.answer(&call, &ask);
                self.in_transit.push(InTransit::ReplicaResponse(call, ask, answer));
            }
            InTransit::ReplicaResponse(call, ask, answer) => self.receive(call, ask, answer),
        }
    }

    pub(super) fn drain(&mut self) {
        while !self.in_transit.is_empty() {
            self.pass_on();
        }
    }

    /// Executes a request at its destination. Returns `None` if it does not arrive or is refused.
    fn answer(&mut self, call: &Call, ask: &ReplicaRequest) -> Option<ReplicaResponse> {
        let at = self.at(call.to)?;
        let asker = &self.nodes[call.by];
        if self.is_cut(call.by, at) || asker.boot != call.boot || asker.up.is_none() {
            return None;
        }
        if self.nodes[at].is_paused || self.nodes[at].up.is_none() {
            return None;
        }
        self.check_lease(at);
        self.record_contact(at, call.by);
        // Pass the request through the wire encoding.
        let asked = self.maps[call.map].placement.fingerprint();
        let head = RequestHeader { namespace: NAMESPACE, nodes: asked, durability: None };
        let (head, ask) = decode_request(encode_request(&head, ask)).expect("an ask");
        if head.nodes != self.map_of(at).placement.fingerprint()
            && !has_test_mutation(Mutation::PlacementsMix)
        {
            return Some(ReplicaResponse::PlacementMismatch);
        }
        if let ReplicaRequest::Heartbeat { now_ms, seen_ms } = ask {
            let answer = self.handle_heartbeat(at, self.nodes[call.by].store_id, now_ms, seen_ms);
            return decode_response(encode_response(&answer));
        }
        let answer = match self.handle(at, self.nodes[call.by].store_id, &ask) {
            Err(Refusal::PlacementMismatch) => {
                self.set_placement(at, false);
                self.handle(at, self.nodes[call.by].store_id, &ask)
            }
            answer => answer,
        };
        let answer = match answer {
            Ok(answer) => answer,
            Err(Refusal::Rebuilding) => ReplicaResponse::Rebuilding,
            Err(Refusal::PlacementMismatch) => ReplicaResponse::PlacementMismatch,
            Err(Refusal::Ahead { .. }) => ReplicaResponse::Ahead,
            Err(_) => return None,
        };
        decode_response(encode_response(&answer))
    }

    /// Executes a request on the replica of node `at`, advances its clock past a written version, and syncs the log
    /// before it responds.
    fn handle(
        &mut self,
        at: usize,
        asker: StoreId,
        ask: &ReplicaRequest,
    ) -> Result<ReplicaResponse, Refusal> {
        let (wall, map) = (self.wall_ms(at), self.nodes[at].map);
        let placement = &self.maps[map].placement;
        let up = self.nodes[at].up.as_mut().expect("it is up");
        let ceiling = up.hybrid.floor(up.hybrid.now_ms(wall) + CLOCK_AHEAD_MS_MAX);
        let (answer, sequence) = up.replica.handle(asker, ask, placement, ceiling)?;
        if let ReplicaRequest::Write { entry, .. } = ask {
            up.hybrid.observe(entry.version);
        }
        up.store.commit_at(sequence, Durability::Synced).wait().expect("a sync");
        Ok(answer)
    }

    fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut.contains(&(from, to)) || self.apart.contains(&from) != self.apart.contains(&to)
    }

    /// Records that node `at` has heard from node `other`.
    fn record_contact(&mut self, at: usize, other: usize) {
        let wall = self.wall_ms(at);
        if let Some(up) = self.nodes[at].up.as_mut().filter(|_| at != other) {
            up.contact_ms = up.hybrid.now_ms(wall);
        }
    }

    fn handle_heartbeat(&mut self, at: usize, from: StoreId, now_ms: u64, seen_ms: u64) -> ReplicaResponse {
        let (local, others) = (self.own_time(at).expect("it is up"), self.others(at));
        let heartbeats = &mut self.nodes[at].up.as_mut().expect("it is up").heartbeats;
        heartbeats.record(NAMESPACE, from, PeerHeartbeat { now_ms, seen_ms, after_ms: local.uptime_ms });
        let suspected = heartbeats.suspected(NAMESPACE, &others, local);
        ReplicaResponse::HeartbeatAck { now_ms: local.now_ms, is_unused: false, suspected }
    }

    /// Delivers a response to the calling node, unless that has crashed since. A broken link turns it into a failure. If
    /// the replica could not answer yet, the request is sent again a few times, as the real service does.
    fn receive(&mut self, mut call: Call, ask: ReplicaRequest, answer: Option<ReplicaResponse>) {
        let asker = &self.nodes[call.by];
        if asker.boot != call.boot || asker.up.is_none() {
            if let Waiter::Client(number) = call.waiter {
                // The coordinating node is down or has restarted, so its client request is lost.
                self.clients.remove(&number);
            }
            return;
        }
        self.check_lease(call.by);
        let at = self.at(call.to);
        let answer = answer.filter(|_| at.is_some_and(|at| !self.is_cut(at, call.by)));
        if let Some(at) = at.filter(|_| answer.is_some()) {
            self.record_contact(call.by, at);
        }
        let is_early = match &answer {
            Some(ReplicaResponse::PlacementMismatch) => call.map == self.nodes[call.by].map,
            Some(ReplicaResponse::Rebuilding) => matches!(call.waiter, Waiter::Client(_)),
            _ => false,
        };
        if is_early && call.tries < TRIES {
            call.tries += 1;
            return self.in_transit.push(InTransit::ReplicaRequest(call, ask));
        }
        let answer = answer.filter(|answer| {
            !matches!(answer, ReplicaResponse::PlacementMismatch | ReplicaResponse::Rebuilding)
        });
        self.pass_to_waiter(call, answer);
    }

    /// Passes a response, or `None` for a failure, to the client request, background operation, hint or heartbeat that
    /// waits for it.
    fn pass_to_waiter(&mut self, call: Call, answer: Option<ReplicaResponse>) {
        self.observe(&call, answer.as_ref());
        match (call.waiter, answer) {
            // Ignore responses to an attempt that was made under another version of the cluster map.
            (Waiter::Client(number), answer)
                if self.clients.get(&number).is_some_and(|client| client.map == call.map) =>
            {
                let failed = CoordinatorEvent::Failed(call.to);
                self.tell(
                    number,
                    answer.map_or(failed, |answer| CoordinatorEvent::Answered(call.to, answer)),
                );
            }
            (Waiter::Background(background), answer) => {
                self.continue_operation(call.by, call.boot, background, answer);
            }
            (Waiter::Hint(hint), Some(ReplicaResponse::Stored { .. })) => {
                let up = self.nodes[call.by].up.as_mut().expect("it is up");
                up.hints.remove(&hint).expect("a hint goes");
                self.delivered += 1;
            }
            (
                Waiter::PeerHeartbeats(asked_ms),
                Some(ReplicaResponse::HeartbeatAck { now_ms, suspected, .. }),
            ) => {
                if let Some(up) = &mut self.nodes[call.by].up {
                    up.lease.renew(call.to, asked_ms, now_ms);
                    up.missed.insert(call.to, (asked_ms, suspected));
                }
            }
            _ => {}
        }
    }

    /// Advances the caller's hybrid clock past the version in a response.
    fn observe(&mut self, call: &Call, answer: Option<&ReplicaResponse>) {
        let version = match answer {
            Some(ReplicaResponse::Stored { newer, .. }) => *newer,
            Some(ReplicaResponse::Found(Some(entry))) => entry.version,
            _ => return,
        };
        let wall = self.wall_ms(call.by);
        let Some(up) = &mut self.nodes[call.by].up else { return };
        if version <= up.hybrid.floor(up.hybrid.now_ms(wall) + CLOCK_AHEAD_MS_MAX) {
            up.hybrid.observe(version);
        }
    }
}
