//! The event loop that simulates the replication state machine (`kvorum-sync`): virtual time, the event
//! queue, and the network between the nodes.

use kvorum_sync::{Config, Epoch, Input, Message, OpId, RecordId, StoreId};

use crate::client::{ClientContext, ClientEvent, Clients, Reply};
use crate::control::{Control, Report};
use crate::dice::Dice;
use crate::ledger::Ledger;
use crate::node::{Node, Payload};
use crate::plan::{Fault, Plan};
use crate::queue::{CutLinks, Queue};
use crate::times::{Times, wall_ms};
use crate::trace::Trace;

/// The interval between two ticks of a process.
const TICK_MICROS: u64 = 10_000;
/// The interval between two rounds of the control plane.
pub(crate) const CONTROL_MICROS: u64 = 50_000;

/// A scheduled event.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    Arrives {
        from: StoreId,
        to: StoreId,
        message: Message,
        payload: Payload,
    },
    Tick {
        node: usize,
        boot: u64,
    },
    Synced {
        node: usize,
        boot: u64,
    },
    Peer {
        node: usize,
        boot: u64,
        store: StoreId,
    },
    Input {
        node: usize,
        boot: u64,
        input: Input,
    },
    Fault(Fault, u64),
    Restart {
        node: usize,
    },
    Heal {
        cut: (usize, usize),
    },
    /// With `written` durability: a node's state changes up to `upto` have been written to its log, though
    /// not synced.
    Written {
        node: usize,
        boot: u64,
        upto: RecordId,
    },
    Control,
    Hears(Report),
    Collect,
    Client(ClientEvent),
    Answers {
        client: u32,
        attempt: u64,
        reply: Reply,
    },
}

/// The complete state of a simulation.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) now: u64,
    pub(crate) plan: Plan,
    pub(crate) config: Config,
    pub(crate) nodes: Vec<Node>,
    pub(crate) clients: Clients,
    pub(crate) control: Control,
    pub(crate) cuts: CutLinks,
    /// The time at which the latest piece of a transfer arrives, once the faults have ended.
    last_piece_at: u64,
    pub(crate) ledger: Ledger,
    pub(crate) times: Times,
    pub(crate) trace: Trace,
    pub(crate) dice: Dice,
    pub(crate) next_store: u64,
    pub(crate) events: u64,
    /// The node whose value is being corrupted in the current step, if any.
    pub(crate) flipping: Option<usize>,
    queue: Queue<Event>,
}

impl World {
    pub(crate) fn new(plan: Plan, config: Config) -> Self {
        let mut dice = Dice::new(plan.seed);
        let nodes: Vec<Node> = (0..plan.members)
            .map(|at| {
                let speed = if plan.skew { dice.range(960, 1041) } else { 1000 };
                Node::new(StoreId(at as u64 + 1), speed, dice.range(0, 5_000_000))
            })
            .collect();
        let stores: Vec<StoreId> = nodes.iter().map(|node| node.store).collect();
        let mut world = Self {
            now: 0,
            config,
            next_store: plan.members as u64 + 1,
            nodes,
            clients: Clients::new(&plan),
            control: Control::new(&stores),
            cuts: CutLinks::default(),
            last_piece_at: 0,
            ledger: Ledger::default(),
            times: Times::default(),
            trace: Trace::default(),
            dice,
            events: 0,
            flipping: None,
            queue: Queue::new(),
            plan,
        };
        for node in 0..world.nodes.len() {
            world.start(node);
        }
        for timed in world.plan.faults.clone() {
            world.at(timed.at, Event::Fault(timed.fault, timed.lasts));
        }
        for client in 0..world.plan.clients {
            world.at(0, Event::Client(ClientEvent::Turn { client }));
        }
        world.at(1000, Event::Control);
        if world.plan.collect {
            world.at(200_000, Event::Collect);
        }
        world
    }

    pub(crate) fn at(&mut self, time: u64, event: Event) {
        self.queue.add(time.max(self.now), event);
    }

    pub(crate) fn after(&mut self, micros: u64, event: Event) {
        self.at(self.now + micros, event);
    }

    /// Processes the next event. Returns false if there is none at or before `until`.
    pub(crate) fn turn(&mut self, until: u64) -> bool {
        let Some((time, event)) = self.queue.next(until) else { return false };
        self.now = time;
        self.events += 1;
        self.happen(event);
        true
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Arrives { from, to, message, payload } => self.arrives(from, to, message, &payload),
            Event::Tick { node, boot } => self.tick(node, boot),
            Event::Synced { node, boot } => self.synced(node, boot),
            Event::Written { node, boot, upto } => self.written(node, boot, upto),
            Event::Peer { node, boot, store } => {
                // Report the link's current state, so that the last of several notifications is always
                // correct.
                let reachable = self.index_of(store).is_some_and(|peer| self.are_linked(node, peer));
                let input = Input::Peer { store, reachable };
                self.deliver(node, boot, Event::Peer { node, boot, store }, input);
            }
            Event::Input { node, boot, input } => {
                self.deliver(node, boot, Event::Input { node, boot, input: input.clone() }, input);
            }
            Event::Fault(fault, lasts) => self.fault(fault, lasts),
            Event::Restart { node } => self.start(node),
            Event::Heal { cut } => self.heal(cut),
            Event::Control => self.control_turn(),
            Event::Hears(report) => self.control.receive(report),
            Event::Collect => self.collect(),
            Event::Client(ClientEvent::Asks { node, request }) => self.asks(node, request),
            Event::Client(later) => self.with_clients(|all, scene| all.handle_event(&later, scene)),
            Event::Answers { client, attempt, reply } => {
                self.with_clients(|all, scene| all.answers(client, attempt, reply, scene));
            }
        }
    }

    fn with_clients(&mut self, act: impl FnOnce(&mut Clients, &mut ClientContext<'_>)) {
        let ledger = &self.ledger;
        let may_be_absent = |key, since| ledger.may_be_absent(key, since, OpId::MAX);
        let mut scene = ClientContext {
            now: self.now,
            dice: &mut self.dice,
            trace: &mut self.trace,
            stores: self.nodes.iter().map(|node| node.store).collect(),
            later: Vec::new(),
            may_be_absent: &may_be_absent,
            failure: None,
        };
        act(&mut self.clients, &mut scene);
        let ClientContext { later, failure, .. } = scene;
        for (time, later) in later {
            self.at(time, Event::Client(later));
        }
        if let Some(failure) = failure {
            self.ledger.fail(|| failure);
        }
    }

    /// Returns whether the node is paused, in which case `event` is rescheduled for the end of the pause.
    pub(crate) fn is_paused(&mut self, node: usize, event: impl FnOnce() -> Event) -> bool {
        let until = self.nodes[node].paused_until;
        let paused = until > self.now;
        if paused {
            self.at(until, event());
        }
        paused
    }

    fn deliver(&mut self, node: usize, boot: u64, event: Event, input: Input) {
        if self.nodes[node].boot == boot && !self.is_paused(node, || event) {
            self.step(node, input, &Payload::None);
        }
    }

    /// Returns the reading of a node's wall clock in milliseconds.
    pub(crate) fn wall_ms(&self, node: usize) -> u64 {
        let Node { store, clock_offset, .. } = self.nodes[node];
        wall_ms(self.plan.seed, store, self.now, (self.now + clock_offset) / 1000, self.plan.skew)
    }

    pub(crate) fn index_of(&self, store: StoreId) -> Option<usize> {
        self.nodes.iter().position(|node| node.store == store)
    }

    /// Puts a message on the network.
    pub(crate) fn send(&mut self, from: usize, to: StoreId, message: &Message, payload: &Payload) {
        let Some(at) = self.index_of(to) else { return };
        let store = self.nodes[from].store;
        for mut delay in self.cuts.flights((from, at), self.now, &self.plan, &mut self.dice) {
            // The pieces of a transfer share one connection, so a healthy network keeps their order. A piece that
            // overtakes another is dropped, and the transfer then waits for a timeout.
            if matches!(message, Message::Piece(_)) && self.now >= self.plan.heal_at {
                self.last_piece_at = (self.now + delay).max(self.last_piece_at + 1);
                delay = self.last_piece_at - self.now;
            }

            let event =
                Event::Arrives { from: store, to, message: message.clone(), payload: payload.clone() };
            self.after(delay, event);
        }
    }

    fn arrives(&mut self, from: StoreId, to: StoreId, message: Message, payload: &Payload) {
        let Some(node) = self.index_of(to) else { return };
        if self.nodes[node].process.is_none() {
            return;
        }
        let again = || Event::Arrives { from, to, message: message.clone(), payload: payload.clone() };
        if self.is_paused(node, again) {
            return;
        }
        let message = self.as_stored(node, message, payload);
        self.step(node, Input::Message { from, message }, payload);
        self.flipping = None;
    }

    /// Recomputes the digest of a write from the values that the follower is about to store, instead of
    /// trusting the leader's digest.
    fn as_stored(&mut self, node: usize, mut message: Message, payload: &Payload) -> Message {
        if let (Message::Write { item, .. }, Payload::Values(writes)) = (&mut message, payload) {
            self.ledger.item(item.op, writes);
            item.digest = if self.nodes[node].flips && !writes.puts.is_empty() {
                self.flipping = Some(node);
                writes.flipped().digest(item.op)
            } else {
                writes.digest(item.op)
            };
        }
        message
    }

    fn tick(&mut self, node: usize, boot: u64) {
        if self.nodes[node].boot != boot || self.nodes[node].process.is_none() {
            return;
        }
        if self.is_paused(node, || Event::Tick { node, boot }) {
            return;
        }
        self.after(TICK_MICROS, Event::Tick { node, boot });
        self.repeat_lead(node);
        let moment = self.nodes[node].clock(self.now);
        let asks_age = self
            .plan
            .deeds
            .iter()
            .any(|deed| deed.deed == crate::plan::OperationKind::Read(crate::plan::Mode::Stale));
        let Some(process) = &mut self.nodes[node].process else { return };
        if asks_age && (self.now / TICK_MICROS).is_multiple_of(8) {
            let mut out = std::mem::take(&mut process.out);
            process.replica.refresh_age(moment, &mut out);
            self.execute(node, out, &Payload::None);
        }
        let idle = self.nodes[node].process.as_ref().is_some_and(|process| process.replica.is_idle());
        if !idle {
            self.step(node, Input::Tick, &Payload::None);
        }
    }

    /// Repeats a node's report that it has become leader until the control plane has received it, because a
    /// report may be lost.
    fn repeat_lead(&mut self, node: usize) {
        let Some(epoch) = self.nodes[node].leads() else { return };
        let (store, boot) = (self.nodes[node].store, self.nodes[node].boot);
        let known = self.control.leader.is_some_and(|(led, _)| led >= epoch);
        if !known && (self.now / TICK_MICROS).is_multiple_of(32) {
            self.report(Report::Leads { epoch: epoch.get(), store: store.0, boot });
        }
    }

    fn synced(&mut self, node: usize, boot: u64) {
        if self.nodes[node].boot != boot {
            return;
        }
        let full = self.nodes[node].full_until;
        if full > self.now {
            self.at(full, Event::Synced { node, boot });
            return;
        }
        if self.is_paused(node, || Event::Synced { node, boot }) {
            return;
        }
        self.persisted(node);
    }

    fn are_linked(&self, node: usize, peer: usize) -> bool {
        self.nodes[peer].process.is_some() && !self.cuts.part(node, peer)
    }

    /// Notifies two nodes, after a detection delay, whether they can reach each other.
    pub(crate) fn notify_peers(&mut self, one: usize, other: usize) {
        for (node, peer) in [(one, other), (other, one)] {
            let reachable = self.are_linked(node, peer);
            if node != peer && self.nodes[node].process.is_some() && (reachable || self.dice.chance(0.7)) {
                let (boot, store) = (self.nodes[node].boot, self.nodes[peer].store);
                let delay = self.dice.range(1_000, 60_000);
                self.after(delay, Event::Peer { node, boot, store });
            }
        }
    }

    /// Starts a node's process from the contents of its disk.
    pub(crate) fn start(&mut self, node: usize) {
        if self.nodes[node].process.is_some() {
            return;
        }
        let nonce = self.dice.any();
        self.nodes[node].start(nonce, self.config.clone());
        let (boot, store) = (self.nodes[node].boot, self.nodes[node].store);
        self.trace.line(self.now, || format!("{store} starts (run {boot})"));
        let out = self.nodes[node].process.as_mut().map(|process| std::mem::take(&mut process.out));
        self.execute(node, out.unwrap_or_default(), &Payload::None);
        // Report a GC watermark of at least the applied index: the last transfer may have brought only some
        // of the writes of older items, so they must not be served item by item.
        let image = &self.nodes[node].disk.live;
        let floor = image.floor.max(image.durable.applied.op);
        self.step(node, Input::GcWatermarks { floor, gc_floor: image.gc_floor }, &Payload::None);
        self.after(TICK_MICROS, Event::Tick { node, boot });
        for other in 0..self.nodes.len() {
            self.notify_peers(node, other);
        }
    }

    fn collect(&mut self) {
        self.after(150_000, Event::Collect);
        for node in 0..self.nodes.len() {
            if !self.dice.chance(0.5) {
                continue;
            }
            let Some(process) = &self.nodes[node].process else { continue };
            let floor = process.replica.floor_limit();
            self.nodes[node].disk.collect(floor);
            let floors = self.nodes[node].floors();
            self.step(node, floors, &Payload::None);
        }
    }

    /// Returns the store id and boot number of each node whose process is running and not paused.
    pub(crate) fn alive(&self) -> Vec<(StoreId, u64)> {
        let up = self.nodes.iter().filter(|node| node.process.is_some() && node.paused_until <= self.now);
        up.map(|node| (node.store, node.boot)).collect()
    }

    /// Returns a description of what has not converged yet, or `None` once there is a leader, every member
    /// has applied its commit index, the member list is as desired, and all clients have finished.
    pub(crate) fn has_converged(&self) -> Option<String> {
        let leaders: Vec<&Node> = self.nodes.iter().filter(|node| node.leads().is_some()).collect();
        let highest: Option<&Node> =
            leaders.into_iter().max_by_key(|node| node.leads().unwrap_or(Epoch::ZERO));
        let Some(leader) = highest.and_then(|node| node.process.as_ref()) else {
            return Some("there is no leader".into());
        };
        let end = leader.replica.commit_index();
        if !leader.replica.pending().is_empty() {
            return Some("the leader has pending items".into());
        }
        for node in &self.nodes {
            let Some(process) = &node.process else { return Some(format!("{} is not running", node.store)) };
            let at = process.replica.applied().op;
            if at != end {
                return Some(format!("{} has applied {at} of {end}", node.store));
            }
            if node.bad {
                return Some(format!("digests: {} holds corrupt data that was not detected", node.store));
            }
            if process.replica.replica_state() != kvorum_sync::ReplicaState::Complete {
                return Some(format!("{} is being rebuilt", node.store));
            }
        }
        if self.control.next_step().is_some() {
            return Some("a membership change is pending".into());
        }
        self.clients.busy().map(|client| format!("client {client} is waiting"))
    }

    pub(crate) fn is_durable(&self, node: usize, record: RecordId) -> bool {
        self.nodes[node].process.as_ref().is_some_and(|process| process.durable >= record)
    }
}
