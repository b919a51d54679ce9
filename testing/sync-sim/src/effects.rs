//! The driver of a simulated process, which executes the effects that the replication state machine
//! (`kvorum-sync`) outputs.

use std::collections::BTreeMap;

use kvorum_sync::{
    After, Alarm, Applied, Effect, Effects, Input, Message, OpId, Outcome, Record, RecordId, ReplicaState,
};

use crate::client::{Asks, ClientEvent, Reply, Request};
use crate::control::Report;
use crate::disk::Work;
use crate::node::{Held, Payload};
use crate::plan::{Mode, Profile};
use crate::server::Verdict;
use crate::times::Evaluated;
use crate::tree::WriteSet;
use crate::world::{Event, World};

impl World {
    /// Passes one input to a node's replication state machine and executes the resulting effects.
    pub(crate) fn step(&mut self, node: usize, input: Input, payload: &Payload) {
        let moment = self.nodes[node].clock(self.now);
        self.trace.note(self.now, &(node, &input));
        let store = self.nodes[node].store;
        if !matches!(input, Input::Tick) {
            self.trace.line(self.now, || format!("{store} ← {input:?}"));
        }
        let Some(process) = &mut self.nodes[node].process else { return };
        let mut out = std::mem::take(&mut process.out);
        process.replica.step(moment, input, &mut out);
        if let Err(error) = process.replica.check() {
            self.ledger.fail(|| format!("invariant of a replica: {error}"));
        }
        self.execute(node, out, payload);
    }

    pub(crate) fn execute(&mut self, node: usize, mut out: Effects, payload: &Payload) {
        let mut shown: Option<Applied> = None;
        let mut again: Vec<Input> = Vec::new();
        let effects: Vec<Effect> = out.drain().collect();
        if let Some(process) = &mut self.nodes[node].process {
            process.out = out;
        }
        for effect in effects {
            self.trace.note(self.now, &format!("{effect:?}"));
            let store = self.nodes[node].store;
            self.trace.line(self.now, || format!("{store} →   {effect:?}"));
            if let Effect::Visible { applied } = effect {
                shown = Some(applied);
            }
            self.effect(node, effect, payload, &mut again);
        }
        if let Some(applied) = shown {
            self.show(node, applied);
        }
        self.begin_sync(node);
        for input in again {
            self.step(node, input, &Payload::None);
        }
    }

    fn effect(&mut self, node: usize, effect: Effect, payload: &Payload, again: &mut Vec<Input>) {
        match effect {
            Effect::Persist { id, record, .. } => self.persist(node, id, record, payload),
            Effect::Send { to, message, after, .. } => {
                let payload = self.payload_of(node, &message);
                match after {
                    After::Durable(behind) if !self.is_durable(node, behind) => {
                        let held = Held { behind, to, message, payload };
                        if let Some(process) = &mut self.nodes[node].process {
                            process.held.push(held);
                        }
                    }
                    _ => self.send(node, to, &message, &payload),
                }
            }
            Effect::Accepted { token, op } => self.accepted(node, token, op, payload),
            Effect::Committed { first, last } => {
                for version in first.version()..=last.version() {
                    self.settle(node, OpId::from_version(version), Outcome::Kept);
                }
            }
            Effect::Settled { op, outcome } => self.settle(node, op, outcome),
            Effect::Lead { epoch } => {
                self.ledger.lead(epoch, &self.nodes[node]);
                let (store, boot) = (self.nodes[node].store.0, self.nodes[node].boot);
                self.report(Report::Leads { epoch: epoch.get(), store, boot });
            }
            Effect::LeaderMissing { epoch } => self.report(Report::Wants { above: epoch.get() }),
            Effect::Ask { above, .. } => self.report(Report::Wants { above: above.get() }),
            Effect::ReadPiece { .. }
            | Effect::EndServing { .. }
            | Effect::Ingest { .. }
            | Effect::DropTransfer { .. } => {
                self.transfer(node, effect, payload, again);
            }
            Effect::Refused { .. }
            | Effect::ReadReady { .. }
            | Effect::ReadAgain { .. }
            | Effect::ReadHere { .. }
            | Effect::ReadAtLeader { .. } => self.reply_of(node, effect),
            Effect::Alarm(alarm) => self.alarm(alarm),
            Effect::Deposed | Effect::Visible { .. } | Effect::Capacity => {}
        }
    }

    /// Checks that a data corruption alarm is justified. Only a replica with corrupt data may be quarantined
    /// (excluded from majorities), and as long as a majority is correct, comparing the replicas' digests must
    /// identify it.
    fn alarm(&mut self, alarm: Alarm) {
        match alarm {
            Alarm::Quarantined(store, op) => {
                let right = self.nodes.iter().filter(|node| node.store == store).all(|node| {
                    // Both the leader and the quarantined replica raise this alarm. The second one arrives
                    // when the replica is already rebuilding.
                    let replica_state = node.process.as_ref().map(|process| process.replica.replica_state());
                    !node.bad && replica_state == Some(ReplicaState::Complete)
                });
                if right {
                    self.ledger.fail(|| {
                        format!("digests: {store} is quarantined at {op} although its data is correct")
                    });
                }
            }
            Alarm::Digests(op) => self.ledger.fail(|| format!("digests: no majority agrees at {op}")),
            Alarm::NoSource => {}
        }
    }

    pub(crate) fn report(&mut self, report: Report) {
        // Reports reach the control plane with a delay, and may be lost while faults are active.
        let lost = self.now < self.plan.heal_at && self.dice.chance(0.05);
        if !lost {
            let delay = self.dice.range(500, 15_000);
            self.after(delay, Event::Hears(report));
        }
    }

    fn payload_of(&self, node: usize, message: &Message) -> Payload {
        match message {
            Message::Write { item, .. } => Payload::Values(self.nodes[node].values_of(item.op)),
            Message::Piece(piece) => self.piece_of(node, piece.transfer, piece.number, piece.end.is_some()),
            _ => Payload::None,
        }
    }

    fn persist(&mut self, node: usize, id: RecordId, record: Record, payload: &Payload) {
        let at = &mut self.nodes[node];
        let mut values: BTreeMap<OpId, WriteSet> = BTreeMap::new();
        match &record {
            Record::Item(item) => {
                let mut writes = match payload {
                    Payload::Values(writes) => writes.clone(),
                    _ => at.values_of(item.op),
                };
                if !at.bad {
                    self.ledger.item(item.op, &writes);
                }
                let live = &at.disk.live;
                if item.op <= live.floor.min(live.durable.applied.op) {
                    self.ledger.fail(|| {
                        format!("final once: {} is handed to a store whose floor has passed it", item.op)
                    });
                }
                if let Some(process) = &mut at.process {
                    process.recent.insert(item.op, writes.clone());
                }
                if self.flipping == Some(node) {
                    writes = writes.flipped();
                    (at.flips, at.bad) = (false, true);
                }
                values.insert(item.op, writes);
            }
            Record::Adopt(adoption) => {
                for item in &adoption.put {
                    let staged =
                        at.process.as_ref().and_then(|process| process.staged.get(&item.op)).cloned();
                    values.insert(item.op, staged.unwrap_or_else(|| at.values_of(item.op)));
                }
                if let Some(process) = &mut at.process {
                    process.staged.clear();
                }
            }
            Record::Rebuild => at.bad = false,
            _ => {}
        }
        at.disk.push(Work::Record { id, record, values });
    }

    fn begin_sync(&mut self, node: usize) {
        let boot = self.nodes[node].boot;
        if self.plan.profile == Profile::Written
            && let Some(upto) = self.nodes[node].disk.write()
        {
            let delay = self.dice.range(20, 200);
            self.after(delay, Event::Written { node, boot, upto });
        }
        if !self.nodes[node].disk.begin_sync() {
            return;
        }
        let slow = self.nodes[node].slow_until > self.now;
        let micros = if slow { self.dice.range(20_000, 300_000) } else { self.dice.range(100, 2_000) };
        self.after(micros, Event::Synced { node, boot });
    }

    /// Reports the replica's state changes up to `upto` as stored once they are written, without an fsync, as
    /// the `written` durability class does.
    pub(crate) fn written(&mut self, node: usize, boot: u64, upto: RecordId) {
        if self.nodes[node].boot != boot || self.is_paused(node, || Event::Written { node, boot, upto }) {
            return;
        }
        self.stored(node, upto);
        self.step(node, Input::Persisted { upto }, &Payload::None);
    }

    /// Sends the messages that were held until the replica's state changes up to `upto` were stored.
    fn stored(&mut self, node: usize, upto: RecordId) {
        let held = match &mut self.nodes[node].process {
            Some(process) => {
                process.durable = process.durable.max(upto);
                let (ready, held) = process.held.drain(..).partition(|held| held.behind <= upto);
                process.held = held;
                ready
            }
            None => Vec::<Held>::new(),
        };
        for Held { to, message, payload, .. } in held {
            self.send(node, to, &message, &payload);
        }
    }

    /// Completes the running fsync: sends the messages that were waiting for it, and notifies the node's
    /// replication state machine.
    pub(crate) fn persisted(&mut self, node: usize) {
        let done = self.nodes[node].disk.end_sync();
        let mut upto = None;
        let mut inputs = Vec::new();
        for work in done {
            match work {
                Work::Record { id, .. } => upto = Some(id),
                Work::Data { transfer, number, .. } => inputs.push(Input::Ingested { transfer, number }),
            }
        }
        if let Some(upto) = upto {
            self.stored(node, upto);
            inputs.insert(0, Input::Persisted { upto });
        }
        for input in inputs {
            self.step(node, input, &Payload::None);
        }
        self.begin_sync(node);
    }

    fn show(&mut self, node: usize, applied: Applied) {
        let bad = self.nodes[node].bad;
        if let Some(process) = &mut self.nodes[node].process {
            process.visible = process.visible.max(applied.op);
            // A node with corrupt data on disk keeps the correct values in memory, so that it does not send
            // corrupt values to other members.
            if !bad {
                process.recent = process.recent.split_off(&applied.op);
            }
        }
        self.ledger.visible(applied, &self.nodes[node]);
    }

    fn accepted(&mut self, node: usize, token: kvorum_sync::Token, op: OpId, payload: &Payload) {
        let Payload::Values(writes) = payload else { return };
        self.ledger.item(op, writes);
        let wall = self.wall_ms(node);
        let Some(process) = &mut self.nodes[node].process else { return };
        let at = Evaluated { time: process.replica.shard_time(), wall };
        if let Some(wrong) = self.times.proposed(op, at) {
            self.ledger.fail(|| wrong);
        }
        process.recent.insert(op, writes.clone());
        process.by_op.insert(op, token);
    }

    fn settle(&mut self, node: usize, op: OpId, outcome: Outcome) {
        if outcome == Outcome::Kept {
            self.ledger.commit(op);
            if let Some(wrong) = self.times.committed(op) {
                self.ledger.fail(|| wrong);
            }
        }
        if let Some((request, reply)) = self.nodes[node].settled(op, outcome) {
            self.answer(&request, reply);
        }
    }

    /// Sends a reply to its client.
    pub(crate) fn answer(&mut self, request: &Request, reply: Reply) {
        let delay = self.dice.range(50, 1_000);
        self.after(delay, Event::Answers { client: request.client, attempt: request.attempt, reply });
    }

    /// Forwards a read from a follower to the leader, with the follower's confirmation. Returns whether it
    /// was forwarded.
    fn forward_to_leader(&mut self, node: usize, request: &Request) -> bool {
        let replica = self.nodes[node].process.as_ref().map(|process| &process.replica);
        let Some(replica) = replica.filter(|_| request.may_be_forwarded()) else { return false };
        let leader = replica.leader().filter(|leader| *leader != replica.id());
        let confirmation = replica.confirmation();
        let Some(to) = leader.and_then(|leader| self.index_of(leader)).filter(|_| confirmation.is_some())
        else {
            return false;
        };
        let request = Request { confirmation, ..request.clone() };
        let delay = Request::delay(&mut self.dice);
        self.after(delay, Event::Client(ClientEvent::Asks { node: to, request }));
        true
    }

    /// Handles a client's request.
    pub(crate) fn asks(&mut self, node: usize, request: Request) {
        if self.nodes[node].process.is_none() {
            self.answer(&request, Reply::Refused { leader: None });
            return;
        }
        let again = request.clone();
        if self.is_paused(node, || Event::Client(ClientEvent::Asks { node, request: again })) {
            return;
        }
        let asked = request.clone();
        if self.nodes[node].bad && matches!(asked.asks, Asks::Read(_)) {
            // The protocol guarantees nothing about reads from a node with corrupt data, so refuse them.
            self.answer(&asked, Reply::Refused { leader: None });
            return;
        }
        if self.forward_to_leader(node, &request) {
            return;
        }
        let wall_ms = self.wall_ms(node);
        match self.nodes[node].serve(self.now, wall_ms, request) {
            Verdict::Answer(reply) => self.answer(&asked, reply),
            Verdict::Feed(mut input, payload) => {
                self.flip_proposal(node, &mut input, &payload);
                self.step(node, input, &payload);
                self.flipping = None;
            }
        }
    }

    /// Corrupts the leader's copy of a proposal on its way to the disk. The digest is computed from the
    /// corrupted values.
    fn flip_proposal(&mut self, node: usize, input: &mut Input, payload: &Payload) {
        let next = self.nodes[node].process.as_ref().and_then(|process| process.replica.next_op());
        if let (Input::Propose(proposal), Payload::Values(writes), Some(op)) = (input, payload, next)
            && self.nodes[node].flips
            && !writes.puts.is_empty()
        {
            self.flipping = Some(node);
            proposal.digest = writes.flipped().digest(op);
        }
    }

    /// Replies to the client of a read or proposal for which the replication state machine has produced a
    /// result.
    fn reply_of(&mut self, node: usize, effect: Effect) {
        let token = match &effect {
            Effect::Refused { token, .. }
            | Effect::ReadReady { token }
            | Effect::ReadAgain { token }
            | Effect::ReadHere { token, .. }
            | Effect::ReadAtLeader { token, .. } => *token,
            _ => return,
        };
        let Some(process) = &mut self.nodes[node].process else { return };
        let leader = process.replica.leader();
        let Some(request) = process.requests.remove(&token) else { return };
        let reply = match effect {
            _ if self.nodes[node].bad => Reply::Refused { leader: None },
            Effect::ReadReady { .. } => request.answer.unwrap_or(Reply::Refused { leader }),
            Effect::ReadAtLeader { leader, .. } => Reply::Refused { leader },
            Effect::ReadHere { applied, keys, .. } => {
                let mode = if let Asks::Read(mode) = &request.asks { *mode } else { Mode::Leader };
                let state = keys.as_slice().first().copied().unwrap_or_default();
                let read = self.nodes[node].read_here(request.key, mode, applied, state);
                read.unwrap_or(Reply::Refused { leader })
            }
            _ => Reply::Refused { leader },
        };
        self.answer(&request, reply);
    }
}
