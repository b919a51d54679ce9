//! The follower role: storing items, accepting commit indexes, and reporting the log tail to a leader-elect.

use crate::core::Core;
use crate::durable::Record;
use crate::effect::{Durability, Effects};
use crate::item::Item;
use crate::log::DURABLE;
use crate::message::{Gather, Hello, Message, Promised};
use crate::mutations::Rule;
use crate::records::Pending;
use crate::types::{Epoch, OpId, Promise, RecordId, ReplicaState, StoreId};

/// The approximate maximum number of missing items that a follower requests at a time.
const MISSING_ITEMS_MAX: u64 = 1024;

/// A member's decision when a leader-elect asks it to promise a new epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum PromiseVerdict {
    /// The leader-elect's epoch is higher than the one that this member has promised to follow, so the member
    /// promises the new one.
    New,
    /// The member has already promised to follow this leader-elect in this epoch, so it only repeats its
    /// reply.
    Again,
    /// The member has promised to follow a higher epoch, or another leader-elect of the same epoch.
    Refuse,
}

impl Core {
    /// Decides whether this member may promise to follow a leader-elect, by comparing the requested promise
    /// with its current one.
    pub(crate) fn asked_promise(&self, promise: Promise) -> PromiseVerdict {
        if promise.epoch > self.promise.epoch {
            return PromiseVerdict::New;
        }

        // `holds` is false only in tests that disable a rule of the protocol.
        let is_repeated = promise == self.promise
            || (promise.epoch == self.promise.epoch && !self.config.holds(Rule::PromiseTriple));
        if is_repeated { PromiseVerdict::Again } else { PromiseVerdict::Refuse }
    }

    pub(crate) fn refuse(&self, to: StoreId, epoch: Epoch, out: &mut Effects) {
        out.send(to, Message::Refused { epoch, promised: self.promise.epoch });
    }

    /// Builds the reply that reports this member's promise and log tail to a leader-elect. It may be sent
    /// only when the promise and all earlier records are durable.
    pub(crate) fn promised(&self, promise: Promise) -> Promised {
        Promised {
            promise,
            epoch: self.log.epoch,
            applied: self.log.applied,
            tail: self.log.tail(),
            replica_state: self.replica_state,
        }
    }

    /// Sends this member's promise and log tail to the leader-elect `from`, once the promise is durable.
    pub(crate) fn answer_gather(&self, from: StoreId, gather: &Gather, out: &mut Effects) {
        let mut answer = self.promised(gather.promise);
        if !self.config.holds(Rule::PromiseAfterWrites) {
            // With `Rule::PromiseAfterWrites` disabled, the reply overtakes the writes that are still queued,
            // and omits them from the reported log tail.
            answer.tail.retain(|item| {
                item.op.epoch() != self.log.epoch
                    || self.log.slot(item.op.serial()).is_some_and(|slot| slot.is(DURABLE))
            });
            out.send(from, Message::Promised(Box::new(answer)));
            return;
        }

        self.send_when_durable(from, Message::Promised(Box::new(answer)), self.promise_record, out);
    }

    /// Stores an item received from the leader of the adopted epoch, and accepts the commit index that came with
    /// it. The item is acknowledged later, when it is durable, or at once if it already is. An item that is too far
    /// ahead is dropped, which bounds the log's memory.
    pub(crate) fn write(
        &mut self,
        from: StoreId,
        epoch: Epoch,
        item: Item,
        commit_index: OpId,
        out: &mut Effects,
    ) {
        let may_store = self.in_epoch(epoch)
            || (!self.config.holds(Rule::StoreNeedsAdoption) && self.promise.epoch == epoch);
        if !may_store {
            // Only an outdated leader is told. An item of an epoch that is not adopted yet is simply dropped.
            if self.promise.epoch > epoch {
                self.refuse(from, epoch, out);
            }
            return;
        }

        let op = item.op;
        let serial = op.serial();
        if op.epoch() != epoch {
            return;
        }

        let is_applied = op <= self.log.applied.op && self.config.holds(Rule::NotStoredBelowApplied);
        let slot = self.log.slot(serial).filter(|slot| slot.item.op == op);
        let is_durable = slot.is_some_and(|slot| slot.is(DURABLE));
        let is_held = slot.is_some() || self.log.has_in_tail(op);
        if is_applied || is_durable {
            self.ack(from, epoch, serial, serial, out);
        } else if !is_held {
            let ahead = serial.saturating_sub(self.log.base());
            if ahead > self.config.window_items as u64 * 2 {
                return;
            }

            if self.log.epoch == epoch {
                self.log.hold(item.clone());
            } else {
                // Reachable only in tests that disable `Rule::StoreNeedsAdoption`.
                self.log.hold_foreign(item.clone());
            }
            self.persist(Record::Item(item), Durability::Synced, Pending::Item(op), out);
            if !self.config.holds(Rule::AckAfterDurable) {
                self.ack(from, epoch, serial, serial, out);
            }
        }

        self.commit_index(epoch, commit_index, out);
    }

    /// Acknowledges the serials `first..=last` as durable, unless this member is rebuilding and so counts in no majority.
    pub(crate) fn ack(&self, to: StoreId, epoch: Epoch, first: u64, last: u64, out: &mut Effects) {
        if self.counts() {
            out.send(to, Message::Ack { epoch, first, last, applied: self.log.applied.op });
        }
    }

    /// Accepts an announced commit index if it belongs to the epoch that this replica has adopted.
    pub(crate) fn commit_index(&mut self, epoch: Epoch, commit_index: OpId, out: &mut Effects) {
        if self.in_epoch(epoch) || !self.config.holds(Rule::CommitIndexNeedsEpoch) {
            self.receive_commit_index(commit_index, None);
            self.advance_applied(out);
        }
    }

    /// Builds the `Hello` message that reports what this member stores.
    pub(crate) fn hello(&self) -> Message {
        Message::Hello(Box::new(Hello {
            promised: self.promise.epoch,
            epoch: self.log.epoch,
            applied: self.log.applied.op,
            held: self.log.durable_ranges(),
            replica_state: self.replica_state,
        }))
    }

    /// Sends a `Hello` once all records so far are durable.
    pub(crate) fn say_hello(&self, to: StoreId, out: &mut Effects) {
        self.send_when_durable(to, self.hello(), self.records.last(), out);
    }

    /// Returns the serials up to `target` whose items this member has not received, as inclusive ranges. The search
    /// starts after the serials that are known to be durable or have been evicted from memory.
    pub(crate) fn holes(&self, target: u64) -> impl Iterator<Item = (u64, u64)> {
        let held = |serial: u64| self.log.slot(serial).is_some_and(|slot| slot.is(crate::log::HELD));
        let mut serials = (self.log.durable_serial().max(self.log.base()) + 1..=target).peekable();

        std::iter::from_fn(move || {
            let first = serials.find(|serial| !held(*serial))?;
            let mut last = first;
            while let Some(next) = serials.next_if(|serial| !held(*serial)) {
                last = next;
            }
            Some((first, last))
        })
    }

    /// Asks the leader for the missing items up to serial `upto`, requesting the gaps together. A store that
    /// stalled for a second has a gap every few items, and filling one gap at a time would be slower than new
    /// gaps appear.
    pub(crate) fn report_missing(&self, upto: u64, out: &mut Effects) {
        let epoch = self.log.epoch;
        let mut items = 0;
        for (first, last) in self.holes(upto) {
            out.send(self.promise.manager, Message::Missing { epoch, first, last });
            items += last - first + 1;
            if items >= MISSING_ITEMS_MAX {
                break;
            }
        }
    }

    /// Returns whether all records are durable and the member is not rebuilding.
    pub(crate) fn is_durable_and_complete(&self) -> bool {
        self.records.all_durable() && self.replica_state == ReplicaState::Complete
    }

    /// Returns whether `record` is durable.
    pub(crate) fn is_durable(&self, record: RecordId) -> bool {
        self.records.is_durable(record)
    }
}
