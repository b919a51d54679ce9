//! A simulated machine: a disk, and a process that runs a store with a replica of the group.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvorum_control::sim_harness::NodeSide;
use kvorum_engine::fs::sim::SimFs;
use kvorum_engine::{Durability, Error, Parts, Settings, Store};
use kvorum_replica::{Group, ShardRange, store_settings};
use kvorum_replica::{HardStates, Job, Outbox, ReplicaInput, ReplicaParts, ShardId, ShardReplica, wire};
use kvorum_sync::{Alarm, Epoch, StoreId, Token};

use super::{Event, TICK_MICROS, UPKEEP_MICROS, World};
use crate::client::{Reply, Request};
use crate::dice::Dice;
use crate::times::GOOD_CLOCKS_MS;

/// The first shard of the group.
pub(super) const SHARD: ShardId = ShardId { namespace: 0, index: 0 };

/// The running process of a simulated machine, with its open store and replica.
pub(super) struct RunningNode {
    pub(super) store: Store,
    rows: HardStates,
    pub(super) member: ShardReplica,
    /// Whether values are stored like large collections, whose elements are removed by range deletions (purge
    /// markers). Copied from `Plan::purges`.
    pub(super) purges: bool,
    syncing: bool,
    pub(super) side: NodeSide,
    /// The time at which the node last checked whether it must repeat a report to the control plane.
    pub(super) looked: u64,
    pub(super) requests: BTreeMap<Token, Request>,
    pub(super) tokens: u64,
}

/// A simulated machine: a disk, on which a process may be running.
pub(super) struct Node {
    pub(super) store_id: StoreId,
    pub(super) fs: SimFs,
    pub(super) boot: u64,
    pub(super) up: Option<RunningNode>,
    pub(super) paused_until: u64,
    pub(super) slow_until: u64,
    /// The time until which the node's heartbeats do not reach the control plane.
    pub(super) unheard_until: u64,
    /// The speed of the monotonic clock, in thousandths of the true speed.
    pub(super) speed: u64,
    /// How far the wall clock is ahead of the monotonic clock, in milliseconds.
    pub(super) ahead_ms: u64,
    pub(super) skewed: bool,
}

impl Node {
    pub(super) fn new(store_id: StoreId, skewed: bool, dice: &mut Dice) -> Node {
        Node {
            store_id,
            fs: SimFs::new(dice.any()),
            boot: 0,
            up: None,
            paused_until: 0,
            slow_until: 0,
            unheard_until: 0,
            speed: if skewed { dice.range(960, 1041) } else { 1000 },
            ahead_ms: 0,
            skewed,
        }
    }
}

fn settings() -> Settings {
    let mut settings = store_settings();
    settings.memory_bytes = 4 << 20;
    settings.wal_segment_bytes = 64 << 10;
    settings.disk_reserve_bytes = 1 << 12;
    settings.background_threads = false;
    settings
}

impl World {
    fn parts(&mut self, node: usize, store: &Store, rows: &HardStates) -> ReplicaParts {
        let config = self.config.clone();
        let at = &self.nodes[node];
        ReplicaParts {
            store: store.clone(),
            fs: Arc::new(at.fs.clone()),
            rows: rows.clone(),
            group: Group {
                shards: ShardRange { first: SHARD, count: self.plan.shards },
                origin: Epoch::ZERO,
            },
            me: at.store_id,
            nonce: self.dice.any(),
            config,
        }
    }

    /// Starts the process from the contents of its disk. If that fails, a restart is scheduled.
    pub(super) fn start(&mut self, node: usize) {
        if self.nodes[node].up.is_some() {
            return;
        }
        let fs = self.nodes[node].fs.clone();
        let parts = Parts::new(Arc::new(fs.clone()), fs.clock());
        let opened =
            Store::open(Path::new("/data"), settings(), parts).map_err(|error| error.to_string()).and_then(
                |store| HardStates::open(&store).map(|rows| (store, rows)).map_err(|error| error.to_string()),
            );
        match opened {
            Ok((store, rows)) => self.open_member(node, store, rows),
            Err(error) => self.not_started(node, &error),
        }
    }

    fn not_started(&mut self, node: usize, error: &str) {
        let id = self.nodes[node].store_id;
        self.trace.line(self.now, || format!("{id} does not start: {error}"));
        if self.now > self.plan.heal_at + 1_000_000 {
            self.fail(|| format!("start: {id} fails to start although no fault is active: {error}"));
        }
        self.nodes[node].fs = self.nodes[node].fs.after_kill();
        self.after(50_000, Event::Restart { node });
    }

    fn open_member(&mut self, node: usize, store: Store, rows: HardStates) {
        // The replica treats everything that an earlier run wrote as durable, so sync the write-ahead log
        // before opening the replica.
        let synced = store.commit_at(store.visible(), Durability::Synced).wait();
        let parts = self.parts(node, &store, &rows);
        let (now, mut out) = (self.moment(node), Outbox::default());
        let opened = synced
            .map_err(|error| error.to_string())
            .and_then(|()| ShardReplica::open(parts, now, &mut out).map_err(|error| error.to_string()));
        let member = match opened {
            Ok(member) => member,
            Err(error) => {
                drop(store);
                self.not_started(node, &error);
                return;
            }
        };
        let at = &mut self.nodes[node];
        at.boot += 1;
        at.ahead_ms = if at.skewed { self.dice.range(0, GOOD_CLOCKS_MS) } else { 0 };
        let side = self.enter(node);
        let (requests, syncing, purges) = (BTreeMap::new(), false, self.plan.purges);
        let up =
            RunningNode { store, rows, member, purges, syncing, side, looked: self.now, requests, tokens: 0 };
        let at = &mut self.nodes[node];
        at.up = Some(up);
        let (boot, id) = (at.boot, at.store_id);
        self.trace.line(self.now, || format!("{id} starts (run {boot})"));
        self.execute(node, out);
        self.after(TICK_MICROS, Event::Tick { node, boot });
        self.after(UPKEEP_MICROS, Event::Upkeep { node, boot });
        for other in 0..self.nodes.len() {
            self.notify_peers(node, other);
        }
    }

    /// Kills the process, with a power failure if `power` is true, and schedules a restart at `until`.
    pub(super) fn crash(&mut self, node: usize, power: bool, until: u64) {
        let at = &mut self.nodes[node];
        let Some(up) = at.up.take() else { return };
        at.fs = if power { at.fs.after_power_loss() } else { at.fs.after_kill() };
        at.paused_until = 0;
        let requests = up.requests;
        drop((up.member, up.store, up.rows));
        for request in requests.into_values() {
            self.answer(&request, Reply::Unknown);
        }
        for other in 0..self.nodes.len() {
            self.notify_peers(node, other);
        }
        self.at(until, Event::Restart { node });
    }

    pub(super) fn input(&mut self, node: usize, boot: u64, input: ReplicaInput) {
        if self.nodes[node].boot == boot {
            self.step(node, input);
        }
    }

    pub(super) fn step(&mut self, node: usize, input: ReplicaInput) {
        let (now, id) = (self.moment(node), self.nodes[node].store_id);
        let Some(up) = &mut self.nodes[node].up else { return };
        if !matches!(input, ReplicaInput::Tick) {
            self.trace.line(self.now, || format!("{id} ← {input:?}"));
        }
        let mut out = Outbox::default();
        up.member.step(now, input, &mut out);
        self.execute(node, out);
    }

    pub(super) fn arrives(&mut self, from: StoreId, to: StoreId, body: &Bytes) {
        let Some(node) = self.index_of(to) else { return };
        match wire::decode(body) {
            Ok((SHARD, message)) => self.step(node, ReplicaInput::Message { from, message }),
            Ok((shard, _)) => self.fail(|| format!("wire: a message for {shard:?}")),
            Err(expected) => self.fail(|| format!("wire: a message lacks {expected}")),
        }
    }

    pub(super) fn tick(&mut self, node: usize, boot: u64) {
        if self.nodes[node].boot != boot || self.nodes[node].up.is_none() {
            return;
        }
        self.after(TICK_MICROS, Event::Tick { node, boot });
        // The simulated disk's clock otherwise advances only with I/O, but retry delays are measured by it.
        self.nodes[node].fs.pass(Duration::from_micros(TICK_MICROS));
        self.repeat_lead(node);
        let idle = self.nodes[node].up.as_ref().is_some_and(|up| up.member.is_idle());
        if !idle {
            self.step(node, ReplicaInput::Tick);
        }
    }

    /// Raises the GC watermarks, and flushes or compacts tables.
    pub(super) fn upkeep(&mut self, node: usize, boot: u64) {
        let now = self.moment(node);
        if self.nodes[node].boot != boot {
            return;
        }
        self.after(UPKEEP_MICROS, Event::Upkeep { node, boot });
        let (flushes, collects) = (self.dice.chance(0.3), self.plan.collect && self.dice.chance(0.7));
        let history_micros = self.dice.range(0, 60_000);
        let Some(up) = &mut self.nodes[node].up else { return };
        let mut out = Outbox::default();
        let kept = if collects {
            up.member
                .upkeep(now, history_micros, u64::MAX, &mut out)
                .and_then(|()| up.member.trim_history(now, history_micros / 20, &mut out))
        } else {
            Ok(())
        };
        // Flushes and compactions fail on a full disk. Writers learn of the full disk from the write-ahead
        // log instead.
        let flushed = if flushes { up.store.flush() } else { up.store.run_background().map(|_| ()) };
        let id = self.nodes[node].store_id;
        let errors: Vec<Error> = [kept.err(), flushed.err()].into_iter().flatten().collect();
        self.execute(node, out);
        for error in errors {
            self.trace.line(self.now, || format!("{id} upkeep: {error}"));
            if matches!(error, Error::Poisoned { .. }) {
                // A poisoned store accepts no writes until it is reopened, so restart the process.
                let again = self.now + 50_000;
                self.crash(node, false, again);
            }
        }
    }

    pub(super) fn job(&mut self, node: usize, boot: u64, job: Job) {
        if self.nodes[node].boot != boot {
            return;
        }
        let refused = self.dice.chance(0.02);
        let Some(up) = &mut self.nodes[node].up else { return };
        let done = if refused { job.refuse() } else { job.run(&up.store) };
        self.step(node, ReplicaInput::JobDone(Box::new(done)));
    }

    /// Syncs the log and reports the durable sequence to the replica.
    pub(super) fn synced(&mut self, node: usize, boot: u64) {
        if self.nodes[node].boot != boot {
            return;
        }
        let syncs = self.driver_rules.syncs_before_durable;
        let Some(up) = &mut self.nodes[node].up else { return };
        up.syncing = false;
        if !syncs {
            let written = up.store.visible();
            self.step(node, ReplicaInput::Durable(written));
            return;
        }
        match up.store.commit_at(up.store.visible(), Durability::Synced).wait() {
            Ok(()) => {
                let sequence = up.store.synced();
                self.step(node, ReplicaInput::Durable(sequence));
            }
            Err(error) => {
                let id = self.nodes[node].store_id;
                self.trace.line(self.now, || format!("{id} can't sync: {error}"));
                // Model a failed sync as a power failure: the process exits, and the writes that it could not
                // sync are lost.
                let again = self.now + 50_000;
                self.crash(node, true, again);
            }
        }
    }

    pub(super) fn execute(&mut self, node: usize, out: Outbox) {
        let boot = self.nodes[node].boot;
        let id = self.nodes[node].store_id;
        if !out.is_empty() {
            self.trace.line(self.now, || format!("{id} →   {out:?}"));
        }
        for send in out.sends {
            let mut body = Vec::new();
            wire::encode(SHARD, &send.message, &mut body);
            self.send(node, send.to, &body.into());
        }
        for (token, done) in out.done {
            self.done(node, token, done);
        }
        for job in out.jobs {
            let slow = self.dice.chance(0.1);
            let micros = if slow { self.dice.range(3_000, 80_000) } else { self.dice.range(50, 3_000) };
            self.after(micros, Event::Job { node, boot, job: Box::new(job) });
        }
        for report in out.reports {
            self.noticed(node, report);
        }
        for alarm in out.alarms {
            if !matches!(alarm, Alarm::NoSource) {
                self.fail(|| format!("digests: {id} reports {alarm:?} although nothing was damaged"));
            }
        }
        if out.written.is_some() {
            self.begin_sync(node);
        }
        if let Some(op) = out.visible {
            self.see(node, op);
        }
        if let Some(error) = out.halted {
            // A halted replica does nothing until it is reopened, so model it as a crash and restart.
            self.trace.line(self.now, || format!("{id} is halted: {error}"));
            let again = self.now + 50_000;
            self.crash(node, false, again);
        }
    }

    fn begin_sync(&mut self, node: usize) {
        let slow = self.nodes[node].slow_until > self.now;
        let micros = if slow { self.dice.range(20_000, 300_000) } else { self.dice.range(100, 2_000) };
        let boot = self.nodes[node].boot;
        let Some(up) = &mut self.nodes[node].up else { return };
        if !up.syncing {
            up.syncing = true;
            self.after(micros, Event::Synced { node, boot });
        }
    }
}
