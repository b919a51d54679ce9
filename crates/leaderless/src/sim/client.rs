//! Simulated clients: their requests, and the checks on the responses.

use super::traffic::{Call, InTransit, Waiter};
use super::world::{NAMESPACE, World};
use super::*;
use kvorum_model::slot;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The number of keys that clients write and read.
pub(super) const KEYS: u64 = 12;

/// An acknowledged write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Write {
    pub(super) key: Bytes,
    pub(super) version: u64,
    pub(super) ack: u8,
    pub(super) from: u8,
    /// The index of the coordinating node.
    pub(super) at: usize,
    pub(super) deletes: bool,
}

pub(super) struct Client {
    pub(super) node: usize,
    pub(super) boot: u64,
    coordinator: Coordinator,
    key: Bytes,
    operation: Operation,
    ack: u8,
    /// The version of the cluster map under which the request started.
    pub(super) map: usize,
    timed_out: bool,
    /// The write that must survive once the request is acknowledged.
    write: Option<Write>,
    /// For a read, the oldest write that it may return.
    least: Option<Write>,
}

impl Client {
    /// Disables the checks for this request: its write need not survive, and its read may return an older
    /// write.
    pub(super) fn skip_checks(&mut self) {
        (self.write, self.least) = (None, None);
    }
}

impl World {
    /// Writes a key, and returns the version if the write was acknowledged.
    pub(super) fn put(
        &mut self,
        at: usize,
        key: &Bytes,
        value: Option<Bytes>,
        ack: u8,
        from: u8,
    ) -> Option<u64> {
        self.now_ms += 5;
        let version = self.stamp(at)?;
        let entry = Entry { version, value, expires_at: None, from, shadow: false, base: None };
        let answered = self.request(at, key, Operation::Write(entry), ack);
        matches!(answered, Some(Outcome::Written { .. })).then_some(version)
    }

    /// Reads a key. Returns `None` if too few replicas respond, and `Some(None)` if the key has no value.
    pub(super) fn get(&mut self, at: usize, key: &Bytes, ack: u8, from: u8) -> Option<Option<Bytes>> {
        match self.request(at, key, Operation::Read { from }, ack)? {
            Outcome::Read(found) => Some(found.and_then(|entry| entry.value)),
            _ => None,
        }
    }

    /// Runs a single request to completion, including its follow-up messages.
    fn request(&mut self, at: usize, key: &Bytes, operation: Operation, ack: u8) -> Option<Outcome> {
        self.nodes[at].up.as_ref()?;
        self.check_lease(at);
        let number = self.begin(at, key.clone(), operation, ack);
        self.drain();
        self.answered.remove(&number)
    }

    /// Starts a random request at a node.
    pub(super) fn client(&mut self, at: usize) {
        self.check_lease(at);
        let copies = self.map_of(at).placement.node_count().min(3) as u64;
        let from = 1 + self.dice.below(copies) as u8;
        let ack = 1 + self.dice.below(u64::from(from)) as u8;
        let key = Bytes::from(format!("key{}", self.dice.below(KEYS)));
        let (kind, has_seen) = (self.dice.below(5), self.dice.coin());
        let Some(version) = self.stamp(at) else { return };
        // Of five requests, two read, two write a value and one deletes. With `has_seen`, the writer has read the last
        // acknowledged write.
        let operation = if kind < 2 {
            Operation::Read { from }
        } else {
            let value = (kind < 4).then(|| Bytes::from(format!("value {version}")));
            let seen = self.writes.iter().filter(|write| has_seen && write.key == key);
            let base = self.keeps_siblings.then(|| seen.map(|write| write.version).max().unwrap_or(0));
            Operation::Write(Entry { version, value, expires_at: None, from, shadow: false, base })
        };
        self.begin(at, key, operation, ack);
    }

    /// Starts a client's request on node `at`, and returns its number. Records what to check later: the write that must
    /// survive if it is acknowledged, and the newest acknowledged write that a read must see because their quorums
    /// overlap.
    fn begin(&mut self, at: usize, key: Bytes, operation: Operation, ack: u8) -> u64 {
        let (write, from) = match &operation {
            Operation::Write(entry) => {
                let (version, from) = (entry.version, entry.from);
                if entry.value.is_none() {
                    let newest = self.deletions.entry(key.clone()).or_default();
                    *newest = version.max(*newest);
                }
                if self.apart.contains(&at) {
                    self.lone.entry(key.clone()).or_insert(version);
                }
                let deletes = entry.value.is_none();
                (Some(Write { key: key.clone(), version, ack, from, at, deletes }), from)
            }
            Operation::Read { from } => (None, *from),
        };
        let must_see = |write: &&Write| write.key == key && write.from == from && write.ack + ack > from;
        let least = self.writes.iter().filter(must_see).max_by_key(|write| write.version).cloned();
        let (map, boot) = (self.nodes[at].map, self.nodes[at].boot);
        let placement = &self.maps[map].placement;
        let (coordinator, steps) =
            Coordinator::begin(key.clone(), slot(&key), operation.clone(), ack, None, placement);
        self.begun += 1;
        let (node, timed_out) = (at, false);
        let client = Client { node, boot, coordinator, key, operation, ack, map, timed_out, write, least };
        self.clients.insert(self.begun, client);
        let number = self.begun;
        self.execute(number, steps);
        number
    }

    pub(super) fn tell(&mut self, number: u64, input: CoordinatorEvent) {
        let Some(client) = self.clients.get_mut(&number) else { return };
        client.timed_out |= input == CoordinatorEvent::Deadline;
        let steps = client.coordinator.step(input);
        self.execute(number, steps);
    }

    /// Times out a random request.
    pub(super) fn deadline(&mut self) {
        let index = self.dice.index(self.clients.len().max(1));
        if let Some(number) = self.clients.keys().nth(index).copied() {
            self.tell(number, CoordinatorEvent::Deadline);
        }
    }

    /// Executes the actions of a request's coordinator, and forgets the request once it is over. The actions are dropped
    /// if the request is restarted under a new placement.
    fn execute(&mut self, number: u64, steps: Vec<CoordinatorAction>) {
        let Some(client) = self.clients.get(&number) else { return };
        let (by, boot, map, key) = (client.node, client.boot, client.map, client.key.clone());
        if self.restarts_request(number, &steps) {
            return;
        }
        for step in steps {
            match step {
                CoordinatorAction::Send(to, ask) => {
                    let call = Call { by, boot, map, to, waiter: Waiter::Client(number), tries: 0 };
                    self.in_transit.push(InTransit::ReplicaRequest(call, ask));
                }
                CoordinatorAction::Repair(to, entry) => {
                    let call = Call { by, boot, map, to, waiter: Waiter::Absent, tries: 0 };
                    let ask = ReplicaRequest::Write { key: key.clone(), entry, reason: WriteReason::Repair };
                    self.in_transit.push(InTransit::ReplicaRequest(call, ask));
                }
                CoordinatorAction::Hint(to, entry) => {
                    let hint = Hint { to, namespace: NAMESPACE, key: key.clone(), entry };
                    if let Some(up) = &mut self.nodes[by].up {
                        up.hints.add(&hint).expect("a hint is written");
                    }
                }
                CoordinatorAction::Done(outcome) => self.judge(number, &outcome),
            }
        }
        if self.clients[&number].coordinator.is_over() {
            self.clients.remove(&number);
        }
    }

    /// Restarts a request with the same version if too few replicas responded and the placement has changed.
    /// Returns whether it did.
    fn restarts_request(&mut self, number: u64, steps: &[CoordinatorAction]) -> bool {
        let client = &self.clients[&number];
        let too_few =
            steps.iter().any(|step| matches!(step, CoordinatorAction::Done(Outcome::TooFew { .. })));
        let (map, known) = (client.map, self.nodes[client.node].map);
        if !too_few
            || client.timed_out
            || self.maps[map].placement.fingerprint() == self.maps[known].placement.fingerprint()
        {
            return false;
        }
        let mut client = self.clients.remove(&number).expect("a client");
        let placement = &self.maps[known].placement;
        let (key, operation) = (client.key.clone(), client.operation.clone());
        let (coordinator, steps) =
            Coordinator::begin(key.clone(), slot(&key), operation, client.ack, None, placement);
        (client.coordinator, client.map) = (coordinator, known);
        self.clients.insert(number, client);
        self.execute(number, steps);
        true
    }

    /// Returns whether `found` reflects `write` or a later write.
    pub(super) fn holds(&self, write: &Write, found: Option<&Entry>) -> bool {
        let is_nothing = found.is_none_or(|entry| entry.value.is_none());
        let is_deleted = self.deletions.get(&write.key).is_some_and(|version| *version >= write.version);
        found.is_some_and(|entry| entry.version >= write.version) || (is_nothing && is_deleted)
    }

    /// Records the outcome of a request, also in the hash of the run's trace. An acknowledged write must survive from now
    /// on, and a read must reflect the write that it was bound to see (`least`).
    fn judge(&mut self, number: u64, outcome: &Outcome) {
        let client = &self.clients[&number];
        self.trace = xxh3_64_with_seed(format!("{number} {outcome:?}").as_bytes(), self.trace);
        self.answered = BTreeMap::from([(number, outcome.clone())]);
        match outcome {
            Outcome::Written { .. } => {
                self.acknowledged += 1;
                self.writes.extend(client.write.clone());
            }
            Outcome::Read(found) => {
                let Some(least) = &client.least else { return };
                let (seed, key) = (self.seed, &client.key);
                assert!(
                    self.holds(least, found.as_ref()),
                    "seed {seed}: {key:?} is read as {found:?} through {}, acknowledged was {least:?}",
                    client.node
                );
            }
            Outcome::TooFew { .. } => {}
        }
    }
}
