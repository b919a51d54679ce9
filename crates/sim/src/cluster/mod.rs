//! The simulation of whole replicas. It runs the `ShardReplica` that `kvorum-node` uses on the real storage
//! engine and simulated disks, with encoded messages and delayed jobs. The network, faults and clients come
//! from the run's `Plan`. As in the simulation of the replication state machine alone, a seed determines the
//! run.

mod check;
mod driver_rules;
mod faults;
mod node;
mod plane;
mod serve;

use std::collections::BTreeMap;

use bytes::Bytes;
use kvorum_control::sim_harness::SimHeartbeat;
use kvorum_replica::{Job, ReplicaConfig, ReplicaInput};
use kvorum_sync::{Digest, Epoch, Moment, OpId, StoreId};

use crate::client::{ClientContext, ClientEvent, Clients, Reply};
use crate::control::Report;
use crate::dice::Dice;
use crate::linear::{Verdict, check};
use crate::plan::{Fault, OperationKind, Plan};
use crate::queue::{CutLinks, Queue};
use crate::run::Outcome;
use crate::times::{Times, wall_ms};
use crate::trace::Trace;
use crate::tree::{Value, WriteSet};
use node::Node;
use plane::ControlPlane;

pub use driver_rules::DriverRules;

const TICK_MICROS: u64 = 10_000;
const CONTROL_MICROS: u64 = 50_000;
const UPKEEP_MICROS: u64 = 60_000;
/// The time allowed for convergence after the faults stop.
const CONVERGENCE_MICROS: u64 = 40_000_000;

/// A scheduled event. Events for a process carry its boot number and are ignored after a restart.
#[derive(Debug)]
enum Event {
    Arrives { from: StoreId, to: StoreId, body: Bytes },
    Tick { node: usize, boot: u64 },
    Upkeep { node: usize, boot: u64 },
    Synced { node: usize, boot: u64 },
    Job { node: usize, boot: u64, job: Box<Job> },
    Peer { node: usize, boot: u64, store: StoreId },
    Input { node: usize, boot: u64, input: ReplicaInput },
    Fault(Fault, u64),
    Restart { node: usize },
    Heal { cut: (usize, usize) },
    Space { node: usize },
    Control,
    Hears(Report),
    Beat { node: usize, boot: u64 },
    SimHeartbeat { from: StoreId, to: Option<usize>, beat: Box<SimHeartbeat> },
    Client(ClientEvent),
    Answers { client: u32, attempt: u64, reply: Reply },
}

/// The digest and the value of every key that were observed at each applied index.
type Seen = BTreeMap<OpId, (Digest, Vec<(u64, Value)>)>;

/// The complete state of a simulation.
struct World {
    now: u64,
    plan: Plan,
    config: ReplicaConfig,
    driver_rules: DriverRules,
    nodes: Vec<Node>,
    clients: Clients,
    plane: ControlPlane,
    cuts: CutLinks,
    led: BTreeMap<Epoch, (StoreId, u64)>,
    seen: Seen,
    /// The writes that each proposed item must make visible together.
    proposed: BTreeMap<OpId, WriteSet>,
    times: Times,
    trace: Trace,
    dice: Dice,
    next_store: u64,
    commits: u64,
    events: u64,
    failure: Option<String>,
    queue: Queue<Event>,
}

/// Returns the plan for `seed`.
#[must_use]
pub fn plan_of(seed: u64) -> Plan {
    let mut plan = match seed % 8 {
        0 => Plan::deposed(seed),
        3 => Plan::pivot(seed),
        _ => Plan::mixed(seed),
    };
    // A clear also deletes the idempotency records, so a request from before the clear would be executed
    // again when retried. A plan therefore uses either clears or request ids.
    let clears = seed.is_multiple_of(2);
    for deed in &mut plan.deeds {
        deed.request_id &= !clears;
        if deed.deed == OperationKind::Clear && !clears {
            deed.deed = OperationKind::Delete;
        }
    }
    // Half of the seeds run with three shards. That half includes every scenario profile and both kinds of
    // control plane.
    if seed % 10 >= 5 {
        plan.shards = 3;
        // Turn every second write into a write of two keys (a pair), which are in different shards.
        let writes = plan.deeds.iter_mut().filter(|deed| deed.deed == OperationKind::Write);
        writes.step_by(2).for_each(|deed| deed.deed = OperationKind::Pair);
    }
    plan
}

/// Returns the replica settings for a plan.
#[must_use]
pub fn config_of(plan: &Plan) -> ReplicaConfig {
    ReplicaConfig {
        core: crate::run::config_of(plan),
        piece_bytes: 200,
        tombstone_micros: 500_000,
        lazy_micros: 20_000,
        ..ReplicaConfig::default()
    }
}

/// Runs a plan with all rules enabled.
#[must_use]
pub fn run_plan(plan: &Plan, keep_lines: bool) -> Outcome {
    run_with(plan, config_of(plan), DriverRules::default(), keep_lines)
}

/// Runs a plan with custom replica settings and driver rules.
#[must_use]
pub fn run_with(plan: &Plan, config: ReplicaConfig, driver_rules: DriverRules, keep_lines: bool) -> Outcome {
    let mut world = World::new(plan.clone(), config, driver_rules);
    if keep_lines {
        world.trace.lines = Some(Vec::new());
    }
    world.begin();
    while world.failure.is_none() && world.turn(plan.heal_at) {}
    world.now = world.now.max(plan.heal_at);
    let end = plan.heal_at + CONVERGENCE_MICROS;
    let mut state = Some("nothing has happened".to_owned());
    while world.failure.is_none() && state.is_some() && world.now < end {
        let look = world.now + 100_000;
        while world.failure.is_none() && world.turn(look) {}
        world.now = look;
        state = world.has_converged();
    }
    if let Some(state) = state {
        world.fail(|| {
            format!("convergence: {} s after the last fault, {state}", CONVERGENCE_MICROS / 1_000_000)
        });
    }
    if world.failure.is_none() {
        world.judge();
    }
    world.outcome()
}

impl World {
    fn new(plan: Plan, config: ReplicaConfig, driver_rules: DriverRules) -> World {
        let mut dice = Dice::new(plan.seed ^ 0x636c_7573);
        let nodes: Vec<Node> =
            (0..plan.members).map(|at| Node::new(StoreId(at as u64 + 1), plan.skew, &mut dice)).collect();
        let stores: Vec<StoreId> = nodes.iter().map(|node| node.store_id).collect();
        World {
            now: 0,
            config,
            driver_rules,
            next_store: plan.members as u64 + 1,
            nodes,
            clients: Clients::new(&plan),
            plane: ControlPlane::of(&plan, &stores),
            cuts: CutLinks::default(),
            led: BTreeMap::new(),
            seen: Seen::default(),
            proposed: BTreeMap::new(),
            times: Times::default(),
            trace: Trace::default(),
            dice,
            commits: 0,
            events: 0,
            failure: None,
            queue: Queue::new(),
            plan,
        }
    }

    fn begin(&mut self) {
        for node in 0..self.nodes.len() {
            self.start(node);
        }
        for timed in self.plan.faults.clone() {
            self.at(timed.at, Event::Fault(timed.fault, timed.lasts));
        }
        for client in 0..self.plan.clients {
            self.at(0, Event::Client(ClientEvent::Turn { client }));
        }
        self.at(1000, Event::Control);
    }

    fn outcome(mut self) -> Outcome {
        Outcome {
            hash: self.trace.hash(),
            failure: self.failure.clone(),
            events: self.events,
            commits: self.commits,
            epochs: self.led.len() as u64,
            operations: self.clients.history.len(),
            micros: self.now,
            lines: self.trace.lines.take().unwrap_or_default(),
        }
    }

    fn judge(&mut self) {
        match check(&self.clients.history) {
            Verdict::Linearizable => {}
            Verdict::Violated { key, operations } => {
                let lines: Vec<String> =
                    operations.iter().map(|operation| format!("  {operation:?}")).collect();
                self.fail(|| format!("linearizability: no order explains key {key}:\n{}", lines.join("\n")));
            }
            Verdict::TooLarge { key } => {
                self.fail(|| format!("the history of key {key} is too large to check"));
            }
        }
    }

    fn fail(&mut self, text: impl FnOnce() -> String) {
        if self.failure.is_none() {
            self.failure = Some(text());
        }
    }

    fn at(&mut self, time: u64, event: Event) {
        self.queue.add(time.max(self.now), event);
    }

    fn after(&mut self, micros: u64, event: Event) {
        self.at(self.now + micros, event);
    }

    /// Returns the reading of a node's monotonic clock.
    fn moment(&self, node: usize) -> Moment {
        Moment(1_000_000 + self.now * self.nodes[node].speed / 1000)
    }

    /// Returns the reading of a node's wall clock in milliseconds. With clock skew, its offset changes at
    /// every start.
    fn wall_ms(&self, node: usize) -> u64 {
        let Node { store_id, ahead_ms, skewed, .. } = self.nodes[node];
        wall_ms(self.plan.seed, store_id, self.now, self.moment(node).0 / 1000 + ahead_ms, skewed)
    }

    fn turn(&mut self, until: u64) -> bool {
        let Some((time, event)) = self.queue.next(until) else { return false };
        self.now = time;
        self.events += 1;
        self.happen(event);
        true
    }

    /// Returns the node whose process handles `event`, so that the event can be delayed while the node is
    /// paused.
    fn node_of(&self, event: &Event) -> Option<usize> {
        match event {
            Event::Arrives { to, .. } => self.index_of(*to),
            Event::SimHeartbeat { to, .. } => *to,
            Event::Tick { node, .. }
            | Event::Beat { node, .. }
            | Event::Upkeep { node, .. }
            | Event::Synced { node, .. }
            | Event::Job { node, .. }
            | Event::Peer { node, .. }
            | Event::Input { node, .. }
            | Event::Client(ClientEvent::Asks { node, .. }) => Some(*node),
            _ => None,
        }
    }

    fn happen(&mut self, event: Event) {
        if let Some(node) = self.node_of(&event)
            && self.nodes[node].paused_until > self.now
        {
            self.at(self.nodes[node].paused_until, event);
            return;
        }
        match event {
            Event::Arrives { from, to, body } => self.arrives(from, to, &body),
            Event::Tick { node, boot } => self.tick(node, boot),
            Event::Upkeep { node, boot } => self.upkeep(node, boot),
            Event::Synced { node, boot } => self.synced(node, boot),
            Event::Job { node, boot, job } => self.job(node, boot, *job),
            Event::Peer { node, boot, store } => {
                let reachable = self.index_of(store).is_some_and(|peer| self.are_linked(node, peer));
                self.input(node, boot, ReplicaInput::Peer { store, reachable });
            }
            Event::Input { node, boot, input } => self.input(node, boot, input),
            Event::Fault(fault, lasts) => self.fault(fault, lasts),
            Event::Restart { node } => self.start(node),
            Event::Heal { cut } => self.heal(cut),
            Event::Space { node } => self.nodes[node].fs.set_capacity(u64::MAX / 2),
            Event::Control => self.control_turn(),
            Event::Hears(report) => {
                if let ControlPlane::Script(script) = &mut self.plane {
                    script.receive(report);
                }
            }
            Event::Beat { node, boot } => self.beat(node, boot),
            Event::SimHeartbeat { from, to, beat } => self.heartbeat(from, to, *beat),
            Event::Client(ClientEvent::Asks { node, request }) => self.asks(node, request),
            Event::Client(later) => self.with_clients(|all, scene| all.handle_event(&later, scene)),
            Event::Answers { client, attempt, reply } => {
                self.with_clients(|all, scene| all.answers(client, attempt, reply, scene));
            }
        }
    }

    fn with_clients(&mut self, act: impl FnOnce(&mut Clients, &mut ClientContext<'_>)) {
        let mut scene = ClientContext {
            now: self.now,
            dice: &mut self.dice,
            trace: &mut self.trace,
            stores: self.nodes.iter().map(|node| node.store_id).collect(),
            later: Vec::new(),
            may_be_absent: &|_, _| true,
            failure: None,
        };
        act(&mut self.clients, &mut scene);
        let ClientContext { later, failure, .. } = scene;
        for (time, later) in later {
            self.at(time, Event::Client(later));
        }
        if let Some(failure) = failure {
            self.fail(|| failure);
        }
    }

    fn index_of(&self, store: StoreId) -> Option<usize> {
        self.nodes.iter().position(|node| node.store_id == store)
    }

    fn are_linked(&self, node: usize, peer: usize) -> bool {
        self.nodes[peer].up.is_some() && !self.cuts.part(node, peer)
    }

    fn notify_peers(&mut self, one: usize, other: usize) {
        for (node, peer) in [(one, other), (other, one)] {
            let reachable = self.are_linked(node, peer);
            if node != peer && self.nodes[node].up.is_some() && (reachable || self.dice.chance(0.7)) {
                let (boot, store) = (self.nodes[node].boot, self.nodes[peer].store_id);
                let delay = self.dice.range(1_000, 60_000);
                self.after(delay, Event::Peer { node, boot, store });
            }
        }
    }

    /// Puts a message on the network.
    fn send(&mut self, from: usize, to: StoreId, body: &Bytes) {
        let Some(at) = self.index_of(to) else { return };
        let from_store = self.nodes[from].store_id;
        self.trace.note(self.now, &(from, to, body.as_ref()));
        for delay in self.cuts.flights((from, at), self.now, &self.plan, &mut self.dice) {
            self.after(delay, Event::Arrives { from: from_store, to, body: body.clone() });
        }
    }

    fn report(&mut self, report: Report) {
        let lost = self.now < self.plan.heal_at && self.dice.chance(0.05);
        if !lost {
            let delay = self.dice.range(500, 15_000);
            self.after(delay, Event::Hears(report));
        }
    }
}
