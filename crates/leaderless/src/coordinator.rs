//! The state machine that coordinates one request. It contacts all `from` replicas in parallel, replies once
//! the fastest `ack` have responded, and then emits hints and read repairs for replicas that are out of date.

use super::mutations::{Mutation, has_test_mutation};
use super::preference_list::Quorum;
use super::wire::{ReplicaRequest, ReplicaResponse, WriteReason};
use super::{Entry, Placement};
use bytes::Bytes;
use kvorum_sync::StoreId;

/// The operation that a client requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// Writes this entry, whose version was assigned by the coordinator.
    Write(Entry),
    /// Reads the newest entry among the first `ack` responses.
    Read {
        /// The number of replicas to ask.
        from: u8,
    },
}

impl Operation {
    /// Returns the number of replicas that store the key.
    pub(crate) fn from(&self) -> u8 {
        match self {
            Operation::Write(entry) => entry.from,
            Operation::Read { from } => *from,
        }
    }
}

/// An input to the coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CoordinatorEvent {
    /// A replica answered.
    Answered(StoreId, ReplicaResponse),
    /// A replica is unreachable or refused the request, or its response was lost.
    Failed(StoreId),
    /// The request's deadline has passed.
    Deadline,
}

/// An action that the service must perform for the coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CoordinatorAction {
    /// Send this request to a replica, which may be the local one, and feed the response back.
    Send(StoreId, ReplicaRequest),
    /// Return this outcome to the client. Emitted exactly once.
    Done(Outcome),
    /// Store the entry as a hint for a replica that does not have it, and may be down.
    Hint(StoreId, Entry),
    /// Write the entry to a replica that has an older entry or none, and ignore the response.
    Repair(StoreId, Entry),
}

/// The result of a request, as returned to the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// `ack` replicas have the entry, or a newer one, durably.
    Written {
        /// The highest newer version that a replica already had, if any. That version wins over this write.
        newer: Option<u64>,
    },
    /// The result of a read: the newest entry among a quorum of replicas. It may be a tombstone, and may have
    /// expired.
    Read(Option<Entry>),
    /// Not enough replicas answered in time. Some of them may have stored a write, and it may take
    /// effect later.
    TooFew {
        /// The number of replicas that had answered, or could still answer, when the request was known to
        /// fail.
        at_most: u8,
    },
}

/// A request in flight.
#[derive(Debug)]
pub(crate) struct Coordinator {
    key: Bytes,
    operation: Operation,
    quorum: Quorum,
    /// The quorum that is needed as well while the namespace's replication factor is changing.
    former: Option<Quorum>,
    /// The full preference list of the key's slot.
    placement: Vec<StoreId>,
    /// The replies of the contacted replicas, in preference order. Replicas after the first `from` are
    /// contacted only to remove an older copy.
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
    /// Starts a request and returns the actions that contact all replicas. If `from` exceeds the number of
    /// nodes, all of them are contacted. The caller must have checked that `ack` does not exceed either.
    pub(crate) fn begin(
        key: Bytes,
        slot: u16,
        mut operation: Operation,
        ack: u8,
        former: Option<Quorum>,
        placement: &Placement,
    ) -> (Coordinator, Vec<CoordinatorAction>) {
        let quorum = Quorum { ack, from: operation.from() };
        let widest = former.map_or(quorum.from, |former| former.from.max(quorum.from));
        if let Operation::Write(entry) = &mut operation {
            entry.from = widest;
        }

        let placement = placement.preference_list(slot);
        let mut coordinator = Coordinator {
            key,
            operation,
            quorum,
            former,
            placement,
            replies: Vec::new(),
            is_answered: false,
            over: false,
        };

        let mut actions = Vec::new();
        coordinator.ask_up_to(widest, &mut actions);
        // The preference list may have shrunk since the caller checked `from`, so the request can fail
        // immediately.
        coordinator.decide(&mut actions);
        (coordinator, actions)
    }

    /// Returns whether the coordinator has nothing left to do.
    pub(crate) fn is_over(&self) -> bool {
        self.over
    }

    /// Returns whether the client's outcome has been decided.
    pub(crate) fn is_answered(&self) -> bool {
        self.is_answered
    }

    /// Processes an event and returns the resulting actions.
    pub(crate) fn step(&mut self, input: CoordinatorEvent) -> Vec<CoordinatorAction> {
        let mut actions = Vec::new();
        if self.over {
            return actions;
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
                // `newer` is 0 unless the replica has a newer entry. `wider` is the number of copies of the replaced
                // entry if it had more, and those further replicas must remove theirs.
                let is_newest = newer == 0;
                if is_newest && matches!(self.operation, Operation::Write(_)) {
                    self.ask_up_to(wider, &mut actions);
                }
            }
            CoordinatorEvent::Answered(store, ReplicaResponse::Found(found)) => {
                self.receive(store, Reply::Found(found));
            }
            CoordinatorEvent::Answered(store, _) => self.receive(store, Reply::Failed),
        }

        self.decide(&mut actions);
        actions
    }

    /// Adds a `Send` action and a pending reply for each of the first `count` nodes of the key's preference list that has
    /// not been contacted yet.
    fn ask_up_to(&mut self, count: u8, actions: &mut Vec<CoordinatorAction>) {
        // An incomplete replica decides by these numbers whether it may count. It must not miss what the former quorum has.
        let Quorum { ack, from } = self.former.unwrap_or(self.quorum);
        for store in self.placement.iter().take(usize::from(count)).skip(self.replies.len()) {
            let key = self.key.clone();
            let request = match &self.operation {
                Operation::Write(entry) => ReplicaRequest::Write {
                    key,
                    entry: entry.clone(),
                    reason: WriteReason::Client { ack: ack.max(self.quorum.ack) },
                },
                Operation::Read { .. } => ReplicaRequest::Read { key, ack, from },
            };
            actions.push(CoordinatorAction::Send(*store, request));
            self.replies.push(Reply::Pending);
        }
    }

    /// Records the first reply of a replica. A reply of the wrong kind counts as a failure.
    fn receive(&mut self, store: StoreId, reply: Reply) {
        let index = self.placement.iter().position(|other| *other == store);
        let kind_fits = match (&reply, &self.operation) {
            (Reply::Stored { .. }, operation) => matches!(operation, Operation::Write(_)),
            (Reply::Found(_), operation) => matches!(operation, Operation::Read { .. }),
            _ => true,
        };

        if let Some(index) = index
            && let Some(recorded) = self.replies.get_mut(index)
            && *recorded == Reply::Pending
        {
            *recorded = if kind_fits { reply } else { Reply::Failed };
        }
    }

    /// Returns how many of the first `from` replicas have answered, and how many may still do so.
    fn count(&self, from: u8) -> (u8, u8) {
        let counted = || self.replies.iter().take(usize::from(from));
        let answered = counted()
            .filter(|reply| match reply {
                Reply::Pending => false,
                // A failure never counts, unless a test has injected this bug.
                Reply::Failed => has_test_mutation(Mutation::HintIsAck),
                _ => true,
            })
            .count() as u8;
        let pending = counted().filter(|reply| **reply == Reply::Pending).count() as u8;
        (answered, pending)
    }

    /// Returns the outcome, if it is known. The request succeeds once each of its quorums has answered, and fails as soon
    /// as that has become impossible.
    fn known_outcome(&self) -> Option<Outcome> {
        let mut is_reached = true;
        for Quorum { ack, from } in [self.quorum].into_iter().chain(self.former) {
            let (answered, pending) = self.count(from);
            if answered + pending < ack {
                return Some(Outcome::TooFew { at_most: answered + pending });
            }
            is_reached &= answered >= ack;
        }
        is_reached.then(|| self.outcome())
    }

    /// Emits the outcome as soon as it is known, and ends the request once no reply is pending.
    fn decide(&mut self, actions: &mut Vec<CoordinatorAction>) {
        if !self.is_answered
            && let Some(outcome) = self.known_outcome()
        {
            self.is_answered = true;
            actions.push(CoordinatorAction::Done(outcome));
        }

        if self.replies.iter().all(|reply| *reply != Reply::Pending) {
            assert!(self.is_answered, "a request has its outcome before it ends");
            self.over = true;
            self.emit_hints_or_repairs(actions);
        }
    }

    /// Returns the outcome of a request that has reached its quorum: the newest entry for a read, and for a write the
    /// highest newer version that a replica already had. A replica without a newer version reports 0.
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

    /// Returns the newest entry among the responses.
    fn newest(&self) -> Option<Entry> {
        let found = self.replies.iter().filter_map(|reply| match reply {
            Reply::Found(found) => found.as_ref(),
            _ => None,
        });
        if has_test_mutation(Mutation::FirstAnswerWins) {
            return found.into_iter().next().cloned();
        }

        let found = found
            .filter(|entry| entry.value.is_some() || !has_test_mutation(Mutation::ReadIgnoresTombstones));
        // At the same version, the real entry wins over a shadow (the marker of a removed copy).
        found.max_by_key(|entry| (entry.version, !entry.shadow)).cloned()
    }

    /// Runs after all replicas have responded or failed. Emits hints for replicas that missed a write, or
    /// repairs for replicas that returned outdated data to a read.
    ///
    /// A hint is a write that is kept for later delivery. A replica should store an entry if its rank in the preference
    /// list is below the entry's `from`, its number of copies.
    fn emit_hints_or_repairs(&self, actions: &mut Vec<CoordinatorAction>) {
        let ranked_replies = || self.placement.iter().zip(&self.replies).zip(0_u8..);
        match &self.operation {
            Operation::Write(entry) => {
                let missed = ranked_replies().filter(|((_, reply), _)| **reply == Reply::Failed);
                actions.extend(missed.map(|((store, _), _)| CoordinatorAction::Hint(*store, entry.clone())));
            }
            Operation::Read { .. } => {
                let Some(newest) = self.newest() else { return };
                let outdated = ranked_replies().filter(|((_, reply), rank)| match reply {
                    // An outdated shadow (the marker of a removed copy) needs no repair, unless the replica
                    // should store the entry.
                    Reply::Found(Some(entry)) if entry.version < newest.version => {
                        !entry.shadow || *rank < newest.from
                    }
                    // The replica has no entry, or only a shadow (the marker of a removed copy). Repair it if
                    // it should store the entry.
                    Reply::Found(found) if found.as_ref().is_none_or(|entry| entry.shadow) => {
                        *rank < newest.from && !newest.shadow
                    }
                    _ => false,
                });
                actions.extend(
                    outdated.map(|((store, _), _)| CoordinatorAction::Repair(*store, newest.clone())),
                );
            }
        }
    }
}

#[cfg(test)]
#[path = "coordinator_tests.rs"]
mod tests;
