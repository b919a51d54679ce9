//! Tracks the changes to a replica's persistent state (records) that are not yet durable, and the outgoing
//! messages that wait for them.

use crate::outbox::Send;
use kvorum_engine::Sequence;
use kvorum_sync::{OpId, RecordId};
use std::collections::VecDeque;

/// A change to the replica's durable state (a record) that is not durable yet: it has been, or is about to
/// be, written to the store.
#[derive(Debug)]
struct InFlight {
    id: RecordId,
    /// The write-ahead log position of the batch that contains this state change, or `None` while the batch
    /// is still being filled.
    sequence: Option<Sequence>,
    /// The applied index that becomes durable with this state change, if it includes one.
    applied: Option<OpId>,
}

/// The state changes (records) that the replication state machine has issued and that are not durable yet.
/// Their number is bounded by its limit on log items in flight.
#[derive(Debug, Default)]
pub(super) struct Records {
    in_flight: VecDeque<InFlight>,
    held: VecDeque<(RecordId, Send)>,
    durable: RecordId,
}

impl Records {
    pub(super) fn add(&mut self, id: RecordId, sequence: Option<Sequence>, applied: Option<OpId>) {
        let last = self.in_flight.back().map_or(self.durable, |record| record.id);
        assert!(id > last, "records are stored in the order in which they were issued");
        self.in_flight.push_back(InFlight { id, sequence, applied });
    }

    /// Assigns the write-ahead log position `sequence` to the state changes in the batch that the store has
    /// just accepted.
    pub(super) fn stored(&mut self, sequence: Sequence) {
        for record in self.in_flight.iter_mut().rev().take_while(|record| record.sequence.is_none()) {
            record.sequence = Some(sequence);
        }
    }

    /// Returns whether the last record is in a batch that the store has not accepted yet.
    pub(super) fn is_open(&self) -> bool {
        self.in_flight.back().is_some_and(|record| record.sequence.is_none())
    }

    /// Marks the records up to sequence `synced` as durable. Returns the last of them and the highest applied
    /// index among them, or `None` if no record became durable.
    pub(super) fn advance(&mut self, synced: Sequence) -> Option<(RecordId, Option<OpId>)> {
        let mut applied = None;
        let mut upto = None;
        while let Some(first) = self.in_flight.front()
            && first.sequence.is_some_and(|sequence| sequence <= synced)
        {
            upto = Some(first.id);
            applied = applied.max(first.applied);
            self.in_flight.pop_front();
        }

        let upto = upto?;
        self.durable = upto;
        Some((upto, applied))
    }

    pub(super) fn is_durable(&self, id: RecordId) -> bool {
        id <= self.durable
    }

    /// Returns the write-ahead log sequence of the last record that is written but not yet durable.
    pub(super) fn last(&self) -> Option<Sequence> {
        self.in_flight.iter().rev().find_map(|record| record.sequence)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Holds back `send` until the record `awaited` is durable.
    pub(super) fn hold(&mut self, awaited: RecordId, send: Send) {
        self.held.push_back((awaited, send));
    }

    /// Moves the messages whose records have become durable to `out`.
    pub(super) fn release_held(&mut self, out: &mut Vec<Send>) {
        let durable = self.durable;
        let held = std::mem::take(&mut self.held);
        for (awaited, send) in held {
            if awaited <= durable {
                out.push(send);
            } else {
                self.held.push_back((awaited, send));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::ShardMessage;
    use kvorum_sync::{Epoch, Lane, Message, StoreId};

    fn send(round: u64) -> Send {
        let message = ShardMessage::of(Message::Ping { epoch: Epoch::ZERO, round });
        Send { to: StoreId(1), lane: Lane::Control, message }
    }

    #[test]
    fn a_held_message_is_released_only_when_its_record_is_durable() {
        let mut records = Records::default();
        records.add(RecordId(1), Some(10), None);
        records.add(RecordId(2), Some(12), Some(OpId::from_version(5)));
        records.add(RecordId(3), None, None);
        records.hold(RecordId(2), send(2));
        records.hold(RecordId(1), send(1));
        assert_eq!(records.advance(9), None);
        assert_eq!(records.advance(11), Some((RecordId(1), None)));
        let mut out = Vec::new();
        records.release_held(&mut out);
        assert_eq!(out, [send(1)]);
        assert_eq!(records.advance(99), Some((RecordId(2), Some(OpId::from_version(5)))));
        records.release_held(&mut out);
        assert_eq!(out, [send(1), send(2)]);
        assert!(records.is_open() && records.advance(99).is_none(), "its batch is not written yet");
        records.stored(100);
        assert_eq!(records.advance(100), Some((RecordId(3), None)));
        assert!(records.is_empty() && records.is_durable(RecordId(3)));
    }
}
