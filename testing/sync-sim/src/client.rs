//! Simulated clients. Each performs its operations in sequence, finds the leader by trial and error, and
//! records the results in the history.

use std::collections::{BTreeMap, VecDeque};

use kvorum_sync::{Confirmation, OpId, StoreId};

use crate::dice::Dice;
use crate::fifo::{QueueResult, Step};
use crate::history::{ClientRequest, ClientResult, Operation};
use crate::plan::{KEYS, Mode, OperationKind, Plan, PlannedOperation, Profile};
use crate::trace::Trace;
use crate::tree::{Key, REQUESTS, Value, WriteSet};

/// How long a client waits for a reply before it abandons an attempt.
const TIMEOUT_MICROS: u64 = 1_000_000;
/// How long a client keeps retrying one operation.
const DEADLINE_MICROS: u64 = 6_000_000;

/// How long a client waits for an element of the list.
const WAIT_MICROS: u64 = 1_000_000;

/// A client's request to a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Request {
    pub(crate) client: u32,
    pub(crate) attempt: u64,
    pub(crate) key: Key,
    pub(crate) asks: Asks,
    /// The key of the request's idempotency record, if the request has an id.
    pub(crate) id: Option<Key>,
    /// For a read that a follower forwarded to the leader, that follower's statement that it still follows
    /// the leader's epoch.
    pub(crate) confirmation: Option<Confirmation>,
    /// The reply computed when the request was evaluated, held until it may be sent.
    pub(crate) answer: Option<Reply>,
}

impl Request {
    /// Returns whether this is a read that a follower may forward to the leader.
    pub(crate) fn may_be_forwarded(&self) -> bool {
        self.asks == Asks::Read(Mode::Leader) && self.confirmation.is_none()
    }

    /// Returns a random forwarding delay in microseconds, which is occasionally long enough for the leader to
    /// change.
    pub(crate) fn delay(dice: &mut Dice) -> u64 {
        if dice.chance(0.2) { dice.range(1_000, 300_000) } else { dice.range(50, 1_000) }
    }
}

/// The command in a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Asks {
    Read(Mode),
    Write {
        writes: WriteSet,
        expected: Option<u64>,
    },
    /// Appends an element to the list.
    Push(u64),
    /// Removes the first element of the list.
    Pop,
}

/// A node's reply to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Reply {
    Saw {
        value: Value,
        version: u64,
    },
    /// The result of a stale read, with its age in microseconds.
    Stale {
        value: Value,
        version: u64,
        age: u64,
    },
    /// The result of a labelled read (`GETV`) that found a write of the key in flight.
    Labelled,
    Done {
        version: u64,
    },
    Conflict {
        version: u64,
    },
    /// The request was definitely not executed. Contains the leader, if known.
    Refused {
        leader: Option<StoreId>,
    },
    Unknown,
}

/// Returns the version that clients see, which is 0 for an absent key.
pub(crate) fn shown(version: u64, value: Value) -> u64 {
    if value.is_some() { version } else { 0 }
}

/// Returns `writes` with the idempotency record for `id` added.
pub(crate) fn with_record(writes: &WriteSet, id: Option<Key>) -> WriteSet {
    let mut all = writes.clone();
    if let Some(id) = id {
        debug_assert!(id >= REQUESTS);
        if all.puts.iter().all(|(key, _)| *key != id) {
            all.puts.push((id, Some(u64::from(id))));
        }
    }
    all
}

/// An event that a client schedules.
#[derive(Clone, Debug)]
pub(crate) enum ClientEvent {
    /// The client checks whether its next operation is due.
    Turn { client: u32 },
    /// The client retries its current operation.
    Retry { client: u32 },
    /// An attempt times out.
    Timeout { client: u32, attempt: u64 },
    /// A request arrives at a node.
    Asks { node: usize, request: Request },
}

/// The clients' view of the simulation, which also collects the events that they schedule.
pub(crate) struct ClientContext<'w> {
    pub(crate) now: u64,
    pub(crate) dice: &'w mut Dice,
    pub(crate) trace: &'w mut Trace,
    /// The store id of each node, by node index.
    pub(crate) stores: Vec<StoreId>,
    /// The scheduled events, each with its time.
    pub(crate) later: Vec<(u64, ClientEvent)>,
    /// Returns whether an item at or above the given op id may have deleted the key, leaving it
    /// indistinguishable from a key that was never written.
    pub(crate) may_be_absent: &'w dyn Fn(Key, OpId) -> bool,
    /// The first violated guarantee, if any.
    pub(crate) failure: Option<String>,
}

impl ClientContext<'_> {
    fn after(&mut self, micros: u64, later: ClientEvent) {
        self.later.push((self.now + micros, later));
    }
}

/// An operation in flight.
#[derive(Clone, Debug)]
struct PendingOperation {
    deeds: PlannedOperation,
    call: u64,
    attempt: u64,
    asks: Asks,
    id: Option<Key>,
    /// Whether the outcome of an earlier attempt is unknown, so that the operation may have taken effect.
    doubtful: bool,
}

/// A client.
#[derive(Clone, Debug)]
struct Client {
    id: u32,
    todo: VecDeque<PlannedOperation>,
    doing: Option<PendingOperation>,
    attempts: u64,
    operations: u32,
    /// The store that the client believes to be the leader.
    leader: Option<StoreId>,
    /// The last version that the client saw of each key.
    versions: BTreeMap<Key, u64>,
}

impl Client {
    fn new(id: u32, plan: &Plan) -> Self {
        let todo = plan.deeds.iter().copied().filter(|deed| deed.client == id).collect();
        Self { id, todo, doing: None, attempts: 0, operations: 0, leader: None, versions: BTreeMap::new() }
    }

    /// Returns the command for a planned operation.
    fn asks(&self, deeds: PlannedOperation, values: &mut u64) -> Asks {
        let mut fresh = || {
            *values += 1;
            Some(*values)
        };
        let put = |value: Value| WriteSet { clear: false, puts: vec![(deeds.key, value)] };
        match deeds.deed {
            OperationKind::Read(mode) => Asks::Read(mode),
            OperationKind::Write => Asks::Write { writes: put(fresh()), expected: None },
            OperationKind::Delete => Asks::Write { writes: put(None), expected: None },
            OperationKind::Conditional => {
                let expected = self.versions.get(&deeds.key).copied().unwrap_or(0);
                Asks::Write { writes: put(fresh()), expected: Some(expected) }
            }
            OperationKind::Pair => {
                let (low, high) = (deeds.key & !1, deeds.key | 1);
                let puts = vec![(low, fresh()), (high, fresh())];
                Asks::Write { writes: WriteSet { clear: false, puts }, expected: None }
            }
            OperationKind::Clear => {
                Asks::Write { writes: WriteSet { clear: true, puts: vec![] }, expected: None }
            }
            OperationKind::Push => Asks::Push(fresh().unwrap_or(0)),
            OperationKind::Pop => Asks::Pop,
        }
    }
}

/// All clients, and the history of their operations.
#[derive(Clone, Debug)]
pub(crate) struct Clients {
    clients: Vec<Client>,
    values: u64,
    pub(crate) history: Vec<Operation>,
    /// The history of the operations on the list.
    pub(crate) list: Vec<Step>,
    /// Whether requests carry their ids. Without them, a retried request may be executed twice.
    sends_ids: bool,
    /// The number of attempts whose outcome was unknown.
    pub(crate) unknowns: u64,
}

impl Clients {
    pub(crate) fn new(plan: &Plan) -> Self {
        let clients = (0..plan.clients).map(|id| Client::new(id, plan)).collect();
        let sends_ids = plan.profile != Profile::Queues { sends_ids: false };
        Self { clients, values: 0, history: Vec::new(), list: Vec::new(), sends_ids, unknowns: 0 }
    }

    /// Returns a client that has not finished all its operations, if there is one.
    pub(crate) fn busy(&self) -> Option<u32> {
        let is_done = |client: &Client| client.todo.is_empty() && client.doing.is_none();
        self.clients.iter().find(|client| !is_done(client)).map(|client| client.id)
    }

    /// Handles a scheduled client event. Arriving requests are handled by the nodes instead.
    pub(crate) fn handle_event(&mut self, later: &ClientEvent, scene: &mut ClientContext<'_>) {
        match *later {
            ClientEvent::Turn { client } => self.turn(client, scene),
            ClientEvent::Retry { client } => self.again(client, scene),
            ClientEvent::Timeout { client, attempt } => self.answers(client, attempt, Reply::Unknown, scene),
            ClientEvent::Asks { .. } => {}
        }
    }

    /// Starts the client's next operation if it is due.
    fn turn(&mut self, client: u32, scene: &mut ClientContext<'_>) {
        let me = &mut self.clients[client as usize];
        if me.doing.is_some() {
            return;
        }
        let Some(next) = me.todo.front().copied() else { return };
        if next.at > scene.now {
            scene.later.push((next.at, ClientEvent::Turn { client }));
            return;
        }
        me.todo.pop_front();
        me.operations += 1;
        let asks = me.asks(next, &mut self.values);
        let id = next
            .request_id
            .then(|| REQUESTS + (client << 12) + me.operations)
            .filter(|_| !matches!(asks, Asks::Read(_)));
        me.doing =
            Some(PendingOperation { deeds: next, call: scene.now, attempt: 0, asks, id, doubtful: false });
        self.attempt(client, scene);
    }

    /// Sends the current operation to the presumed leader or to a random node.
    fn attempt(&mut self, client: u32, scene: &mut ClientContext<'_>) {
        let me = &mut self.clients[client as usize];
        let guess = me.leader.and_then(|leader| scene.stores.iter().position(|store| *store == leader));
        let any = scene.dice.index(scene.stores.len());
        let guess = guess.filter(|_| scene.dice.chance(0.8));
        me.attempts += 1;
        let attempt = me.attempts;
        let Some(doing) = &mut me.doing else { return };
        doing.attempt = attempt;
        let anywhere = matches!(doing.asks, Asks::Read(Mode::Follower | Mode::Labelled | Mode::Stale));
        let node = guess.filter(|_| !anywhere).unwrap_or(any);
        let id = doing.id.filter(|_| self.sends_ids);
        let (key, asks) = (doing.deeds.key, doing.asks.clone());
        let request = Request { client, attempt, key, asks, id, confirmation: None, answer: None };
        let delay = scene.dice.range(50, 1_000);
        scene.after(delay, ClientEvent::Asks { node, request });
        scene.after(TIMEOUT_MICROS, ClientEvent::Timeout { client, attempt });
    }

    /// Handles a reply, or a timeout, which is passed as `Reply::Unknown`.
    pub(crate) fn answers(&mut self, client: u32, attempt: u64, reply: Reply, scene: &mut ClientContext<'_>) {
        let me = &mut self.clients[client as usize];
        let Some(doing) = me.doing.as_mut().filter(|doing| doing.attempt == attempt) else { return };
        scene.trace.note(scene.now, &(client, reply));
        let deeds = doing.deeds;
        scene.trace.line(scene.now, || {
            format!("client {client}: {:?} of key {} → {reply:?}", deeds.deed, deeds.key)
        });
        let over = scene.now >= doing.call + DEADLINE_MICROS;
        let is_read = matches!(doing.asks, Asks::Read(_));
        match reply {
            Reply::Refused { leader } => {
                me.leader = leader;
                if doing.doubtful && doing.id.is_none() {
                    self.finish(client, ClientResult::Unknown, scene);
                } else if over {
                    self.give_up(client, scene);
                } else {
                    self.retry(client, scene);
                }
            }
            Reply::Unknown => {
                self.unknowns += 1;
                doing.doubtful = true;
                me.leader = None;
                if (is_read || doing.id.is_some()) && !over {
                    self.retry(client, scene);
                } else {
                    self.finish(client, ClientResult::Unknown, scene);
                }
            }
            // Simulate a blocking pop: if the list was empty, retry under the same request id until there is
            // an element.
            Reply::Saw { value: None, .. }
                if doing.asks == Asks::Pop && doing.id.is_some() && scene.now < doing.call + WAIT_MICROS =>
            {
                self.retry(client, scene);
            }
            Reply::Saw { value, version } => self.finish(client, ClientResult::Saw { value, version }, scene),
            Reply::Done { version } => self.finish(client, ClientResult::Done { version }, scene),
            Reply::Conflict { version } => self.finish(client, ClientResult::Conflict { version }, scene),
            Reply::Stale { value, version, age } => {
                self.check_age(deeds.key, version, value, age, scene);
                self.next_operation(client, scene);
            }
            Reply::Labelled => self.next_operation(client, scene),
        }
    }

    fn retry(&mut self, client: u32, scene: &mut ClientContext<'_>) {
        if let Some(doing) = &mut self.clients[client as usize].doing {
            // Retry a refused follower read at the leader. Resetting `attempt` makes the client ignore late
            // replies to earlier attempts.
            if let Asks::Read(mode @ (Mode::Follower | Mode::Labelled)) = &mut doing.asks {
                *mode = Mode::Leader;
            }
            doing.attempt = 0;
        }
        let delay = scene.dice.range(5_000, 60_000);
        scene.after(delay, ClientEvent::Retry { client });
    }

    /// Starts the next attempt after the retry delay.
    fn again(&mut self, client: u32, scene: &mut ClientContext<'_>) {
        if self.clients[client as usize].doing.as_ref().is_some_and(|doing| doing.attempt == 0) {
            self.attempt(client, scene);
        }
    }

    /// Abandons the current operation. It is recorded as unknown if an attempt may have taken effect, and is
    /// otherwise omitted from the history.
    fn give_up(&mut self, client: u32, scene: &mut ClientContext<'_>) {
        let doubtful = self.clients[client as usize].doing.as_ref().is_some_and(|doing| doing.doubtful);
        if doubtful {
            self.finish(client, ClientResult::Unknown, scene);
        } else {
            self.next_operation(client, scene);
        }
    }

    /// Records the operation in the history, once for every key that it touched.
    fn finish(&mut self, client: u32, told: ClientResult, scene: &mut ClientContext<'_>) {
        let end = scene.now;
        let me = &mut self.clients[client as usize];
        let Some(doing) = me.doing.clone() else { return };
        let operation = |key, asked, told| Operation { client, key, call: doing.call, end, asked, told };
        match &doing.asks {
            Asks::Push(element) => {
                let is_known = matches!(told, ClientResult::Done { .. });
                let taken =
                    if is_known { QueueResult::Pushed(*element) } else { QueueResult::MaybePushed(*element) };
                self.list.push(Step { call: doing.call, end, taken });
            }
            Asks::Pop => {
                let taken = match told {
                    // Record the empty result as a possible pop: an earlier, unanswered attempt may still be
                    // in flight, and may pop an element that is pushed later.
                    ClientResult::Saw { value: None, .. } if doing.doubtful => QueueResult::MaybePopped,
                    ClientResult::Saw { value, .. } => QueueResult::Popped(value),
                    _ => QueueResult::MaybePopped,
                };
                self.list.push(Step { call: doing.call, end, taken });
            }
            Asks::Read(_) => {
                if let ClientResult::Saw { version, .. } = told {
                    me.versions.insert(doing.deeds.key, version);
                }
                self.history.push(operation(doing.deeds.key, ClientRequest::Read, told));
            }
            Asks::Write { writes, expected } => {
                if let ClientResult::Done { version } | ClientResult::Conflict { version } = told {
                    let absent = matches!(doing.deeds.deed, OperationKind::Delete)
                        && matches!(told, ClientResult::Done { .. });
                    me.versions.insert(doing.deeds.key, if absent { 0 } else { version });
                }
                let puts: Vec<(Key, Value)> = if writes.clear {
                    (0..KEYS as Key).map(|key| (key, None)).collect()
                } else {
                    writes.puts.clone()
                };
                for (key, value) in puts {
                    self.history.push(operation(
                        key,
                        ClientRequest::Write { value, expected: *expected },
                        told,
                    ));
                }
            }
        }
        self.next_operation(client, scene);
    }

    fn next_operation(&mut self, client: u32, scene: &mut ClientContext<'_>) {
        self.clients[client as usize].doing = None;
        scene.after(1, ClientEvent::Turn { client });
    }

    /// Checks that a stale read reflects every write that was acknowledged more than its age ago.
    fn check_age(&self, key: Key, version: u64, value: Value, age: u64, scene: &mut ClientContext<'_>) {
        // Extend the reported age of the stale read, to allow for clock drift and for the reply's travel
        // time.
        let before = scene.now.saturating_sub(age + age / 10 + 2_000);
        let earlier = self.history.iter().filter(|operation| operation.key == key && operation.end < before);
        let last = earlier.filter_map(|operation| match (operation.asked, operation.told) {
            (ClientRequest::Write { .. }, ClientResult::Done { version }) => Some(version),
            _ => None,
        });
        // A read that found the key absent has not missed a write if a later delete, whose tombstone may
        // since have been purged, explains the absence.
        let absent_since =
            |since: u64| value.is_none() && (scene.may_be_absent)(key, OpId::from_version(since));
        let missed = last.max().filter(|last| *last > version && !absent_since(*last));
        if let Some(missed) = missed {
            let text = format!(
                "stale read age: key {key} was read at {version} with an age of {age} µs, but lacks {missed}"
            );
            scene.failure.get_or_insert(text);
        }
    }
}
