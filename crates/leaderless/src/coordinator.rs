//! The coordinator of one request: it asks all `from` replicas at once, answers with the fastest `ack`, and leaves the others better than it found
//! them.

use super::mutations::{Mutation, is_mutated};
use super::wire::{ReplicaRequest, ReplicaResponse, WriteReason};
use super::{Entry, Placement};
use bytes::Bytes;
use kvorum_sync::StoreId;

/// What a client wants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// This entry, with the version that the coordinator gave it.
    Write(Entry),
    /// The newest entry of `ack` of so many.
    Read {
        /// Replicas to ask.
        from: u8,
    },
}

/// What happens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CoordinatorEvent {
    /// A replica answered.
    Answered(StoreId, ReplicaResponse),
    /// A replica can't be reached, refused, or its answer was lost.
    Failed(StoreId),
    /// The time is over.
    Deadline,
}

/// What the service has to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CoordinatorAction {
    /// Send this to a replica (this node may be one), and feed the response back.
    Send(StoreId, ReplicaRequest),
    /// The client's answer; comes once.
    Done(Outcome),
    /// Store the entry as a hint for a replica that does not have it, and may be down.
    Hint(StoreId, Entry),
    /// A replica has an older entry or none: write this, and care no more.
    Repair(StoreId, Entry),
}

/// The client's answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// `ack` replicas have the entry, or a newer one, durably.
    Written {
        /// Version of the newest entry that was there already, and so wins.
        newer: Option<u64>,
    },
    /// The newest entry of `ack` replicas; it may be a tombstone, and may have expired.
    Read(Option<Entry>),
    /// Not enough replicas answered in time. Some of them may have stored a write, and it may take
    /// effect later.
    TooFew {
        /// Those that answered, or might have yet when it was known that they are too few.
        at_most: u8,
    },
}

/// A request in flight.
#[derive(Debug)]
pub(crate) struct Coordinator {
    key: Bytes,
    operation: Operation,
    ack: u8,
    /// The whole order of the slot.
    placement: Vec<StoreId>,
    /// Replies of the replicas that were asked, in order: those behind the first `from` have an
    /// older copy that must be removed.
    replies: Vec<Reply>,
    is_answered: bool,
    over: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Reply {
    Pending,
    Failed,
    Stored { newer: u64 },
    Found(Option<Entry>),
}

impl Coordinator {
    /// Begins: asks all replicas. `from` is not larger than the order, `ack` not larger than `from`: the door has checked that.
    pub(crate) fn begin(
        key: Bytes,
        slot: u16,
        operation: Operation,
        ack: u8,
        placement: &Placement,
    ) -> (Coordinator, Vec<CoordinatorAction>) {
        let placement = placement.preference_list(slot);
        let mut coordinator = Coordinator {
            key,
            operation,
            ack,
            placement,
            replies: Vec::new(),
            is_answered: false,
            over: false,
        };
        let mut steps = Vec::new();
        coordinator.ask_up_to(coordinator.from(), &mut steps);
        // An order that is shorter than it was when the door looked.
        coordinator.decide(&mut steps);
        (coordinator, steps)
    }

    /// Whether nothing is left to be done.
    pub(crate) fn is_over(&self) -> bool {
        self.over
    }

    /// Whether the client's answer is decided.
    pub(crate) fn is_answered(&self) -> bool {
        self.is_answered
    }

    /// Takes in what happened.
    pub(crate) fn step(&mut self, input: CoordinatorEvent) -> Vec<CoordinatorAction> {
        let mut steps = Vec::new();
        if self.over {
            return steps;
        }
        match input {
            CoordinatorEvent::Deadline => {
                for reply in self.replies.iter_mut().filter(|reply| **reply == Reply::Pending) {
                    *reply = Reply::Failed;
                }
            }
            CoordinatorEvent::Failed(store) => self.receive(store, Reply::Failed),
            CoordinatorEvent::Answered(store, ReplicaResponse::Stored { newer, wider }) => {
                self.receive(store, Reply::Stored { newer });
                let is_newest = newer == 0;
                if is_newest && matches!(self.operation, Operation::Write(_)) {
                    self.ask_up_to(wider, &mut steps);
                }
            }
            CoordinatorEvent::Answered(store, ReplicaResponse::Found(found)) => {
                self.receive(store, Reply::Found(found));
            }
            CoordinatorEvent::Answered(store, _) => self.receive(store, Reply::Failed),
        }
        self.decide(&mut steps);
        steps
    }

    fn from(&self) -> u8 {
        match &self.operation {
            Operation::Write(entry) => entry.from,
            Operation::Read { from } => *from,
        }
    }

    fn ask_up_to(&mut self, count: u8, steps: &mut Vec<CoordinatorAction>) {
        for store in self.placement.iter().take(usize::from(count)).skip(self.replies.len()) {
            let key = self.key.clone();
            steps.push(CoordinatorAction::Send(
                *store,
                match &self.operation {
                    Operation::Write(entry) => ReplicaRequest::Write {
                        key,
                        entry: entry.clone(),
                        reason: WriteReason::Client { ack: self.ack },
                    },
                    Operation::Read { from } => ReplicaRequest::Read { key, ack: self.ack, from: *from },
                },
            ));
            self.replies.push(Reply::Pending);
        }
    }

    fn receive(&mut self, store: StoreId, reply: Reply) {
        let index = self.placement.iter().position(|other| *other == store);
        let kind_fits = match (&reply, &self.operation) {
            (Reply::Stored { .. }, operation) => matches!(operation, Operation::Write(_)),
            (Reply::Found(_), operation) => matches!(operation, Operation::Read { .. }),
            _ => true,
        };
        if let Some(index) = index.and_then(|index| self.replies.get_mut(index))
            && *index == Reply::Pending
        {
            *index = if kind_fits { reply } else { Reply::Failed };
        }
    }

    fn decide(&mut self, steps: &mut Vec<CoordinatorAction>) {
        let counted = || self.replies.iter().take(usize::from(self.from()));
        let answered = counted()
            .filter(|reply| match reply {
                Reply::Pending => false,
                Reply::Failed => is_mutated(Mutation::HintIsAck),
                _ => true,
            })
            .count() as u8;
        let pending = counted().filter(|reply| **reply == Reply::Pending).count() as u8;
        if !self.is_answered {
            let outcome = if answered >= self.ack {
                Some(self.outcome())
            } else if answered + pending < self.ack {
                Some(Outcome::TooFew { at_most: answered + pending })
            } else {
                None
            };
            self.is_answered = outcome.is_some();
            steps.extend(outcome.map(CoordinatorAction::Done));
        }
        if self.replies.iter().all(|reply| *reply != Reply::Pending) {
            self.over = true;
            self.read_repair(steps);
        }
    }

    fn outcome(&self) -> Outcome {
        match &self.operation {
            Operation::Read { .. } => Outcome::Read(self.newest()),
            Operation::Write(_) => {
                let newer = self.replies.iter().filter_map(|reply| match reply {
                    Reply::Stored { newer } => Some(*newer),
                    _ => None,
                });
                Outcome::Written { newer: newer.max().filter(|newer| *newer > 0) }
            }
        }
    }

    /// The newest entry among the answers.
    fn newest(&self) -> Option<Entry> {
        let found = self.replies.iter().filter_map(|reply| match reply {
            Reply::Found(found) => found.as_ref(),
            _ => None,
        });
        if is_mutated(Mutation::FirstAnswerWins) {
            return found.into_iter().next().cloned();
        }
        let found = found.filter(|entry| entry.value.is_some() || !is_mutated(Mutation::DeletionIsNoAnswer));
        found.max_by_key(|entry| (entry.version, !entry.shadow)).cloned()
    }

    /// All have answered or failed: hints for those that missed a write, repair for those that a read found behind.
    fn read_repair(&self, steps: &mut Vec<CoordinatorAction>) {
        let all = || self.placement.iter().zip(&self.replies).zip(0_u8..);
        match &self.operation {
            Operation::Write(entry) => {
                let missed = all().filter(|((_, reply), _)| **reply == Reply::Failed);
                steps.extend(missed.map(|((store, _), _)| CoordinatorAction::Hint(*store, entry.clone())));
            }
            Operation::Read { .. } => {
                let Some(newest) = self.newest() else { return };
                let behind = all().filter(|((_, reply), rank)| match reply {
                    // What only remembers that a copy is gone does so as well by an older version.
                    Reply::Found(Some(entry)) if entry.version < newest.version => {
                        !entry.shadow || *rank < newest.from
                    }
                    // It should have the entry itself.
                    Reply::Found(found) if found.as_ref().is_none_or(|entry| entry.shadow) => {
                        *rank < newest.from && !newest.shadow
                    }
                    _ => false,
                });
                steps.extend(behind.map(|((store, _), _)| CoordinatorAction::Repair(*store, newest.clone())));
            }
        }
    }
}

#[cfg(test)]
#[path = "coordinator_tests.rs"]
mod tests;
