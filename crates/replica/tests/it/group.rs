//! A test group: three members on simulated machines, a network that loses, duplicates and reorders messages,
//! and a minimal control plane. A seed determines the whole run.

use super::client::Client;
use super::node::{Node, group_of};
use bytes::Bytes;
use kvorum_catalog::clock::TrustedTime;
use kvorum_engine::{Batch, Durability};
use kvorum_replica::{ControlReport, Done, Draft, Outbox, ReplicaInput, ShardReplica, wire};
use kvorum_sync::{
    Alarm, Epoch, Holders, Members, Message, Moment, OpId, Register, StoreId, Token, TransferKind,
};
use std::collections::BTreeMap;

/// Counts of the situations that a run encountered, so that a test can check that it exercised them.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Coverage {
    pub(crate) items: usize,
    pub(crate) delta: usize,
    pub(crate) files: usize,
    pub(crate) installed: usize,
    pub(crate) committed: usize,
    pub(crate) cancelled: usize,
    pub(crate) replaced: usize,
    pub(crate) restarts_while_receiving: usize,
    pub(crate) quarantined: usize,
}

pub(crate) struct Group {
    pub(crate) dice: fastrand::Rng,
    pub(crate) now: u64,
    pub(crate) nodes: Vec<Node>,
    pub(crate) client: Client,
    pub(crate) met: Coverage,
    pub(crate) healed: bool,
    /// The member whose next `Write` message gets a corrupted payload.
    pub(crate) spoils: Option<StoreId>,
    /// The messages in flight, ordered by arrival time.
    packets: BTreeMap<(u64, u64), (StoreId, StoreId, Bytes)>,
    last_piece_at: u64,
    drawn: u64,
    register: Register,
    pub(crate) target: Vec<StoreId>,
    /// The results of `watch` requests: the replicas that store each item.
    pub(crate) held: Vec<(Token, Holders)>,
    leader: Option<(Epoch, StoreId)>,
    wanted: Option<Epoch>,
    nominated_at: u64,
    told_learner: Option<(Epoch, StoreId)>,
    /// The first epoch in which the group is sealed (closed for a split or merge), or `None` if it is not
    /// sealed.
    sealed_in: Option<Epoch>,
    /// For each member, the last epoch in which it reported that it has applied the whole log of the group,
    /// after the group was closed (sealed) for a split or merge.
    pub(crate) sealed_reports: BTreeMap<StoreId, Epoch>,
}

impl Group {
    pub(crate) fn new(seed: u64) -> Group {
        let nodes = [11, 12, 13].map(|id| Node::in_group(group_of(seed), StoreId(id), seed ^ id)).into();
        Group::of(seed, nodes, 3, Client::default())
    }

    /// Creates a group whose members are the first `members` of `nodes`. The other nodes join later.
    pub(crate) fn of(seed: u64, nodes: Vec<Node>, members: usize, client: Client) -> Group {
        let ids: Vec<StoreId> = nodes.iter().map(|node| node.id).collect();
        let mut group = Group {
            dice: fastrand::Rng::with_seed(seed),
            now: 1_000_000,
            nodes,
            client,
            met: Coverage::default(),
            healed: false,
            spoils: None,
            packets: BTreeMap::new(),
            last_piece_at: 0,
            drawn: 0,
            register: Register::new(Members::of(&ids[..members])),
            target: ids,
            held: Vec::new(),
            leader: None,
            wanted: Some(Epoch::ZERO),
            nominated_at: 0,
            told_learner: None,
            sealed_in: None,
            sealed_reports: BTreeMap::new(),
        };
        (0..group.nodes.len()).for_each(|at| group.start(at));
        group
    }

    fn draw(&mut self) -> u64 {
        self.drawn += 1;
        self.drawn
    }

    pub(crate) fn start(&mut self, at: usize) {
        let nonce = self.draw();
        let mut out = Outbox::default();
        self.nodes[at].start(self.now, nonce, &mut out);
        self.carry_out(at, out);
        self.deliver_seal(at);
        let id = self.nodes[at].id;
        self.tell_reachable(id, true);
        let others: Vec<StoreId> =
            self.nodes.iter().filter(|node| node.process.is_some()).map(|node| node.id).collect();
        for store in others.into_iter().filter(|store| *store != id) {
            self.step(at, ReplicaInput::Peer { store, reachable: true });
        }
    }

    pub(crate) fn crash(&mut self, at: usize, power: bool, micros: u64) {
        if self.nodes[at].member().is_some_and(|member| member.status().receiving) {
            self.met.restarts_while_receiving += 1;
        }
        let id = self.nodes[at].id;
        self.client.lose(id);
        self.nodes[at].crash(power, self.now + micros);
        if self.leader.is_some_and(|(_, leader)| leader == id) {
            self.leader = None;
        }
        self.tell_reachable(id, false);
    }

    fn tell_reachable(&mut self, store: StoreId, reachable: bool) {
        for at in 0..self.nodes.len() {
            if self.nodes[at].id != store {
                self.step(at, ReplicaInput::Peer { store, reachable });
            }
        }
    }

    /// Simulates a lost disk. The machine returns as a new store, which replaces the old member once it has
    /// caught up.
    pub(crate) fn wipe(&mut self, at: usize) {
        let old = self.nodes[at].id;
        self.crash(at, true, 0);
        let id = StoreId(100 + self.draw());
        let fresh = Node::in_group(self.nodes[at].group, id, self.dice.u64(..));
        self.nodes[at] = Node { mutations: self.nodes[at].mutations, ..fresh };
        self.target.retain(|store| *store != old);
        self.target.push(id);
        self.met.replaced += 1;
        self.start(at);
    }

    pub(crate) fn is_changing(&self) -> bool {
        let current = self.register.current();
        current.as_slice() != Members::of(&self.target).as_slice()
    }

    fn at(&self, store: StoreId) -> Option<usize> {
        self.nodes.iter().position(|node| node.id == store && node.process.is_some())
    }

    pub(crate) fn leading(&self) -> Option<usize> {
        let leads = |node: &&Node| node.member().is_some_and(ShardReplica::leads);
        let best =
            self.nodes.iter().filter(leads).max_by_key(|node| node.member().map(ShardReplica::promised))?;
        self.at(best.id)
    }

    pub(crate) fn step(&mut self, at: usize, input: ReplicaInput) {
        let Some(process) = &mut self.nodes[at].process else { return };
        let mut out = Outbox::default();
        process.member.step(Moment(self.now), input, &mut out);
        self.carry_out(at, out);
    }

    pub(crate) fn carry_out(&mut self, at: usize, out: Outbox) {
        assert!(out.halted.is_none(), "{} is halted: {:?}", self.nodes[at].id, out.halted);
        let from = self.nodes[at].id;
        self.met.quarantined +=
            out.alarms.iter().filter(|alarm| matches!(alarm, Alarm::Quarantined(..))).count();
        for mut send in out.sends {
            self.count(&send.message.message);
            if matches!(send.message.message, Message::Write { .. })
                && self.spoils.take_if(|to| *to == send.to).is_some()
            {
                send.message.payload = Bytes::from_static(b"\x00\x01\x00\x06\x10key-0\x07spoiled");
            }
            let mut body = Vec::new();
            wire::encode(self.nodes[at].group.shards.first, &send.message, &mut body);
            let is_piece = matches!(send.message.message, Message::Piece(_));
            self.post(from, send.to, &body.into(), is_piece);
        }
        self.met.installed += usize::from(out.trees.is_some());
        for (token, done) in out.done {
            self.met.committed += usize::from(done == Done::Committed);
            self.met.cancelled += usize::from(done == Done::Cancelled);
            match done {
                Done::Held(holders) => self.held.push((token, holders)),
                done => self.client.done(token, &done),
            }
        }
        for report in out.reports {
            self.hear(from, report);
        }
        if let Some(process) = &mut self.nodes[at].process {
            process.wants_sync |= out.written.is_some();
            process.jobs.extend(out.jobs);
        }
    }

    fn count(&mut self, message: &Message) {
        if let Message::Piece(piece) = message {
            match piece.transfer_kind {
                TransferKind::Items => self.met.items += 1,
                TransferKind::Delta => self.met.delta += 1,
                TransferKind::Files => self.met.files += 1,
            }
        }
    }

    fn post(&mut self, from: StoreId, to: StoreId, body: &Bytes, is_piece: bool) {
        let copies = match self.dice.u8(..100) {
            0..6 if !self.healed => 0,
            6..9 if !self.healed => 2,
            _ => 1,
        };
        for _ in 0..copies {
            let mut at = self.now + self.dice.u64(50..2500);
            // The pieces of a transfer share one connection, so a healthy network keeps their order. A piece that
            // overtakes another is dropped, and the transfer then waits for a timeout.
            if is_piece && self.healed {
                at = at.max(self.last_piece_at + 1);
                self.last_piece_at = at;
            }

            let number = self.draw();
            self.packets.insert((at, number), (from, to, body.clone()));
        }
    }

    fn hear(&mut self, from: StoreId, report: ControlReport) {
        match report {
            ControlReport::Sealed { epoch } => _ = self.sealed_reports.insert(from, epoch),
            ControlReport::Led { epoch } => {
                if self.register.led(epoch) {
                    self.leader = Some((epoch, from));
                    self.wanted = self.wanted.filter(|above| *above > epoch);
                }
            }
            ControlReport::Wants { above, .. } | ControlReport::LeaderMissing { epoch: above, .. } => {
                if above >= self.register.epoch() {
                    self.wanted = self.wanted.max(Some(above));
                }
            }
        }
    }

    /// Advances the simulation by one short time step.
    pub(crate) fn turn(&mut self) {
        self.now += self.dice.u64(50..400);
        while let Some(entry) = self.packets.first_entry().filter(|entry| entry.key().0 <= self.now) {
            let (from, to, body) = entry.remove();
            if let Some(at) = self.at(to) {
                let (shard, message) = wire::decode(&body).unwrap();
                assert_eq!(shard, self.nodes[at].group.shards.first);
                self.step(at, ReplicaInput::Message { from, message });
            }
        }
        for at in 0..self.nodes.len() {
            self.turn_of(at);
        }
        self.control();
    }

    fn turn_of(&mut self, at: usize) {
        let now = self.now;
        let hurry = if self.healed { 2 } else { 6 };
        let (syncs, works, keeps) =
            (self.dice.u32(..hurry) == 0, self.dice.u32(..hurry) == 0, self.dice.u32(..20) == 0);
        let node = &mut self.nodes[at];
        let Some(process) = &mut node.process else {
            if node.down_until <= now {
                self.start(at);
            }
            return;
        };
        let ticks = process.next_tick <= now;
        if ticks {
            process.next_tick = now + 2_000;
        }
        if keeps {
            process.store.run_background().unwrap();
        }
        let mut inputs = Vec::new();
        if syncs && process.wants_sync {
            inputs.push(ReplicaInput::Durable(process.sync()));
        }
        if works && let Some(job) = process.jobs.pop_front() {
            // A job may wait for room in the write buffers. Do the work that the store's background threads
            // would do to free it.
            while self.client.large > 0 && process.store.run_background().unwrap() {}
            inputs.push(ReplicaInput::JobDone(Box::new(job.run(&process.store))));
        }
        if ticks {
            inputs.push(ReplicaInput::Tick);
        }
        if process.next_upkeep <= now {
            process.next_upkeep = now + 20_000;
            let mut out = Outbox::default();
            process.member.upkeep(Moment(now), 40_000, TrustedTime::MAX, &mut out).unwrap();
            process.member.trim_history(Moment(now), 2_000, &mut out).unwrap();
            self.carry_out(at, out);
        }
        inputs.into_iter().for_each(|input| self.step(at, input));
    }

    fn control(&mut self) {
        let is_led = self.leader.is_some_and(|(epoch, _)| epoch == self.register.epoch());
        let learner = self.target.iter().copied().find(|store| !self.register.current().contains(*store));
        let leading = self.leading();
        let mut new = self.register.current().as_slice().to_vec();
        let mut changes = false;
        if is_led && let Some(leading) = leading {
            if let Some(learner) = learner {
                let member = self.nodes[leading].member();
                if member.is_some_and(|member| member.is_caught_up(learner)) {
                    new.push(learner);
                    changes = true;
                } else {
                    self.tell_learner(leading, learner);
                }
            } else if let Some(gone) = new.iter().copied().find(|store| !self.target.contains(store)) {
                new.retain(|store| *store != gone);
                changes = true;
            }
        }
        let time_limit = if is_led { u64::MAX } else { 500_000 };
        let waited = self.now - self.nominated_at;
        // Like the planner, wait for a transfer, which a new epoch would restart.
        let is_receiving = || self.nodes.iter().filter_map(Node::member).any(ShardReplica::is_behind);
        let pause = if self.healed && !is_led && is_receiving() { 3_000_000 } else { 120_000 };
        if waited < pause || !(changes || self.wanted.is_some() || waited >= time_limit) {
            return;
        }
        let able: Vec<StoreId> = self
            .register
            .current()
            .as_slice()
            .iter()
            .copied()
            .filter(|s| self.at(*s).is_some() && new.contains(s))
            .collect();
        let Some(manager) = self.dice.choice(&able).copied() else { return };
        let manager =
            leading.map(|at| self.nodes[at].id).filter(|id| changes && able.contains(id)).unwrap_or(manager);
        let above = self.wanted.take().unwrap_or(Epoch::ZERO);
        let (epoch, membership) = self.register.nominate(above, Members::of(&new)).unwrap();
        self.nominated_at = self.now;
        if let Some(at) = self.at(manager) {
            self.step(at, ReplicaInput::Nominate { epoch, membership });
            // Regression: a list that arrived during the election was lost, and its learner never caught up.
            learner.inspect(|&learner| self.tell_learner(at, learner));
        }
    }

    /// Names the learner once in each epoch, as a node does.
    fn tell_learner(&mut self, at: usize, learner: StoreId) {
        let news = (self.register.epoch(), learner);
        if self.told_learner.replace(news) != Some(news) {
            self.step(at, ReplicaInput::Learners(Members::of(&[learner])));
        }
    }

    /// Asks for a change of leader.
    pub(crate) fn unsettle(&mut self) {
        self.wanted = self.wanted.max(Some(self.register.epoch()));
    }

    /// Makes the next epoch higher than `epoch`.
    pub(crate) fn nominate_above(&mut self, epoch: Epoch) {
        self.wanted = self.wanted.max(Some(epoch));
    }

    /// Returns the epoch of the last nomination.
    pub(crate) fn epoch(&self) -> Epoch {
        self.register.epoch()
    }

    /// Closes (seals) the group, as before a split or merge, and asks for a new epoch. Returns the first
    /// epoch in which the group is sealed.
    pub(crate) fn seal(&mut self) -> Epoch {
        let sealed_in = Epoch::new(self.epoch().get() + 1).unwrap();
        self.sealed_in = Some(sealed_in);
        (0..self.nodes.len()).for_each(|at| self.deliver_seal(at));
        self.unsettle();
        sealed_in
    }

    fn deliver_seal(&mut self, at: usize) {
        let Some(process) = &mut self.nodes[at].process else { return };
        let mut out = Outbox::default();
        process.member.set_sealed(self.sealed_in.is_some(), &mut out);
        self.carry_out(at, out);
    }

    /// Returns whether `store` has reported that it has applied the whole log in the latest epoch. Also
    /// requires that this epoch has a leader and that the group is sealed (closed for a split or merge) in
    /// it.
    pub(crate) fn is_final(&self, store: StoreId) -> bool {
        self.sealed_in.is_some_and(|sealed_in| sealed_in <= self.epoch())
            && self.leader.is_some_and(|(epoch, _)| epoch == self.epoch())
            && self.sealed_reports.get(&store) == Some(&self.epoch())
    }

    /// Returns what the clock of a machine shows.
    pub(crate) fn wall_ms(&self, at: usize) -> u64 {
        self.now / 1000 + self.nodes[at].skew_ms
    }

    /// Proposes a few items at the leader, in one batch.
    pub(crate) fn write(&mut self) {
        let Some(at) = self.leading() else { return };
        let (leader, wall_ms) = (self.nodes[at].id, self.wall_ms(at));
        let Some(process) = &mut self.nodes[at].process else { return };
        let mut batch = Batch::new();
        let mut out = Outbox::default();
        let items = self.dice.usize(1..4);
        for _ in 0..items {
            if process.member.capacity().is_err() || process.store.admission().is_err() {
                break;
            }
            let (token, written, writes) =
                self.client.draw(&mut self.dice, leader, process.member.group().shards);
            let draft = Draft { token: Some(token), wall_ms, writes, ..Draft::default() };
            let Ok(op) = process.member.propose(Moment(self.now), draft, &mut batch, &mut out) else { break };
            self.client.proposed(op, token, written);
        }
        if !batch.is_empty() {
            let commit = process.store.write_admitted(&batch, Durability::Synced).unwrap();
            process.member.stored(commit.sequence(), &mut out);
        }
        self.carry_out(at, out);
    }

    /// Asks the leader to report the replicas that store `op`, once the leader and `others` other members do,
    /// or at `until`.
    pub(crate) fn watch(&mut self, token: Token, op: OpId, others: usize, until: u64) {
        let at = self.leading().unwrap();
        let mut out = Outbox::default();
        let wanted = Holders { leader: true, others };
        let member = &mut self.nodes[at].process.as_mut().unwrap().member;
        member.watch(Moment(self.now), token, op, wanted, Moment(until), &mut out);
        self.carry_out(at, out);
    }

    /// Returns whether all members have applied the leader's commit index and nothing is in flight.
    pub(crate) fn is_settled(&self) -> bool {
        let Some(leading) = self.leading().and_then(|at| self.nodes[at].member()) else { return false };
        let commit_index = leading.commit_index();
        self.client.is_quiet()
            && !self.is_changing()
            && self.nodes.iter().all(|node| {
                node.member().is_some_and(|member| {
                    let status = member.status();
                    member.applied().op == commit_index
                        && status.tail_items == 0
                        && !status.receiving
                        && status.readable
                })
            })
    }

    pub(crate) fn describe(&self) -> String {
        let of = |node: &Node| format!("{}: {:#?}", node.id, node.member().map(ShardReplica::status));
        let nodes: Vec<String> = self.nodes.iter().map(of).collect();
        format!(
            "target {:?}, current {:?}\n{}\n{:?}",
            self.target,
            self.register.current(),
            nodes.join("\n"),
            self.met
        )
    }
}
