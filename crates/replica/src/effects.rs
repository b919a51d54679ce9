//! Executes the effects that the replication core produces.

use crate::attachment::Attachment;
use crate::outbox::{ControlReport, Done, NO_TOKEN, Outbox, Send};
use crate::replica::ShardReplica;
use crate::wire::ShardMessage;
use bytes::Bytes;
use kvorum_catalog::has_test_mutation;
use kvorum_sync::{After, Effect, Epoch, Input, Lane, Message, Moment, OpId, Outcome, StoreId, Token};

impl ShardReplica {
    /// Carries out one effect of the replication state machine, or adds it to `out` for the caller. `attached` has
    /// the values that came with the input that caused the effect.
    pub(super) fn execute_effect(
        &mut self,
        now: Moment,
        effect: Effect,
        attached: &Attachment,
        out: &mut Outbox,
    ) {
        match effect {
            Effect::Persist { id, record, durability } => {
                self.persist(now, id, record, durability, attached, out);
            }
            Effect::Send { to, lane, message, after } => {
                self.send(now, (to, lane, message, after), attached, out);
            }
            Effect::Accepted { token, op } => self.track_accepted(token, op, attached),
            // `propose` is still running, and returns this refusal to its caller directly.
            Effect::Refused { token, why } if self.proposing == Some(token) => self.refused = Some(why),
            Effect::Refused { token, why } => out.done.push((token, Done::Refused(why))),
            Effect::Capacity => out.capacity = true,
            Effect::Committed { first, last } => self.report_committed(first, last, out),
            Effect::Settled { op, outcome } => self.report_settled(op, outcome, out),
            Effect::Deposed => self.stop_leading(out),
            Effect::Visible { applied } => self.publish_applied(applied.op, out),
            Effect::ReadReady { token } => out.done.push((token, Done::ReadReady)),
            Effect::ReadAgain { token } => out.done.push((token, Done::Again)),
            Effect::ReadHere { token, applied, keys } => {
                out.done.push((token, Done::ReadHere { applied, keys }));
            }
            Effect::ReadAtLeader { token, leader } => out.done.push((token, Done::AtLeader(leader))),
            Effect::ReadPiece { transfer, to, number, transfer_kind, want, cursor } => {
                self.read_piece(now, (transfer, to), number, transfer_kind, want, &cursor);
            }
            Effect::EndServing { transfer } => self.sources.end(transfer),
            Effect::Ingest { transfer, number, transfer_kind, ceiling } => {
                self.ingest(transfer, number, transfer_kind, ceiling, attached, out);
            }
            Effect::DropTransfer { transfer } => self.receiver.drop_transfer(transfer),
            Effect::Lead { epoch } => self.begin_leading(now, epoch, out),
            Effect::LeaderMissing { epoch } => {
                let applied = self.replica.applied().op;
                out.reports.push(ControlReport::LeaderMissing { epoch, at: applied });
            }
            Effect::Ask { why, above } => out.reports.push(ControlReport::Wants { above, why }),
            Effect::Alarm(alarm) => out.alarms.push(alarm),
        }
    }

    /// Sets up the state that only a leader has, and reports the leadership of `epoch`. Learners that the control plane
    /// named during the election are passed to the replication state machine again.
    fn begin_leading(&mut self, now: Moment, epoch: Epoch, out: &mut Outbox) {
        self.reset_history();
        self.reset_transactions(epoch, now);
        if let Some(learners) = self.awaited_learners.take() {
            self.queued_inputs.push_back((Input::Learners(learners), Attachment::Nothing));
        }

        out.led = true;
        out.reports.push(ControlReport::Led { epoch });
    }

    /// Drops the state that only a leader has. Callers that wait for its items keep waiting, until a later epoch
    /// decides the outcomes.
    fn stop_leading(&mut self, out: &mut Outbox) {
        self.recent.clear();
        self.transactions = None;
        self.history = None;
        out.deposed = true;

        if has_test_mutation!("deposed-leader-answers-early") {
            let waiting = std::mem::take(&mut self.clients);
            out.done.extend(waiting.into_values().map(|token| (token, Done::Cancelled)));
        }
    }

    /// Registers the caller that waits for the new item `op`, and caches the item's values for resending.
    fn track_accepted(&mut self, token: Token, op: OpId, attached: &Attachment) {
        if token != NO_TOKEN {
            let earlier = self.clients.insert(op, token);
            assert!(earlier.is_none(), "an op id belongs to one request");
        }

        if let Some(payload) = attached.writes() {
            // Until it is committed, a read that misses a key depends on an item that clears a shard.
            if payload.clears() {
                self.clears.insert(op);
            }
            self.recent.add(op, payload.clone());
        }
    }

    /// Tells the callers that wait for the items from `first` to `last` that these are committed, and releases the locks
    /// whose last item is among them.
    fn report_committed(&mut self, first: OpId, last: OpId, out: &mut Outbox) {
        while let Some((&op, &token)) = self.clients.range(first..=last).next() {
            self.clients.remove(&op);
            out.done.push((token, Done::Committed));
        }

        self.clears.retain(|op| *op < first || *op > last);
        self.settle_transactions(out);
    }

    /// Reports the outcome of an item that was pending when this leader was deposed to the caller that waits for
    /// it, if any.
    fn report_settled(&mut self, op: OpId, outcome: Outcome, out: &mut Outbox) {
        self.clears.remove(&op);
        let Some(token) = self.clients.remove(&op) else { return };

        let done = match outcome {
            Outcome::Kept => Done::Committed,
            Outcome::Cancelled => Done::Cancelled,
            Outcome::Unknown => Done::Unknown,
        };
        out.done.push((token, done));
    }

    /// Adds the payload to `message`, and sends it now or once the record that `after` names is durable. A `Write`
    /// whose values are not in memory is queued for a disk job that reads them, and a large one is skipped while an
    /// earlier copy may still be in flight.
    fn send(
        &mut self,
        now: Moment,
        (to, lane, mut message, after): (StoreId, Lane, Message, After),
        attached: &Attachment,
        out: &mut Outbox,
    ) {
        if let Message::ReadAnswer(answer) = &mut message
            && !self.has_resolved_all()
        {
            // A follower cannot see prepared writes. Without the states of its keys, it forwards the read here.
            answer.keys = kvorum_sync::ShortList::default();
        }

        let payload = match &message {
            Message::Write { item, .. } => {
                // If the cache lacks the values of an item that is being proposed now, take them from the
                // proposal.
                let proposed = if self.proposing.is_some() { attached.writes() } else { None };
                let Some(payload) = self.recent.get(item.op).or(proposed) else {
                    self.repeats.push((to, lane, message));
                    return;
                };

                let bytes = payload.bytes().clone();
                if !self.large_items.is_due(now, to, item.op, bytes.len()) {
                    return;
                }
                bytes
            }
            Message::Piece(piece) => self.sources.piece(piece.transfer, piece.number),
            _ => Bytes::new(),
        };

        let send = Send { to, lane, message: ShardMessage { message, payload, origin: self.group.origin } };
        match after {
            After::Durable(record) if !self.records.is_durable(record) => self.records.hold(record, send),
            _ => out.sends.push(send),
        }
    }
}
