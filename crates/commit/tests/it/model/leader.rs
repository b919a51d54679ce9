//! The driver of a [`Participant`]. Each method is one turn under the leader's latch.

use super::data::{Command, Data, Shard, Shards, Write, scope_of, used_in};
use super::log::{Content, Item, Log, Record, Slot, Trees};
use super::messages::{Batch, Call, Changes, Held, Reply, Request, Serials, Stage};
use super::scenario::{Bug, Route, Scenario};
use kvorum_commit::{
    Contact, Decision, GrantId, LEASE_MICROS, Outcome, Participant, PrepareRecord, Resolution, Rule, Scope,
};
use kvorum_sync::{Epoch, Moment, OpId};
use std::collections::BTreeMap;

/// The time of every step. Only timers pass a later one, so that states do not differ by their timestamps.
const NOW: Moment = Moment(0);
const YES: Stage = Stage::Answered(Reply::Yes);
const NO: Stage = Stage::Answered(Reply::No);
const UNKNOWN: Stage = Stage::Answered(Reply::Unknown);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Leader {
    pub(crate) shards: Shards,
    pub(crate) participant: Participant<Shard, Content>,
    pub(crate) log: Log,
    /// Whether the leader's clock, or the time of one of its items, is past the deadline.
    pub(crate) is_late: bool,
    pub(crate) is_paused: bool,
    pub(crate) is_deposed: bool,
}

impl Leader {
    pub(crate) fn recover(scenario: &Scenario, shards: Shards, epoch: u32, trees: Trees) -> Leader {
        let (mut prepared, mut decisions) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for (_, Slot::Prepare(slot) | Slot::Decision(slot), record) in trees.records.iter().cloned() {
            match record {
                Record::Prepare(batch, record) => prepared.entry(batch).or_default().push(record),
                Record::Decision(batch, content) => {
                    decisions.push(Decision { slot, batch, content, pending: None, since: NOW });
                }
            }
        }
        let participant =
            Participant::recover(Epoch::new(epoch).unwrap(), scenario.rules, prepared, decisions, NOW);
        let is_late = trees.data.is_late;
        Leader { shards, participant, log: Log::new(trees), is_late, is_paused: false, is_deposed: false }
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.participant.locks.epoch()
    }

    pub(crate) fn view(&self) -> Data {
        let mut data = self.log.newest();
        data.is_late = self.is_late;
        data
    }

    /// Returns whether no lock or record remains, in memory or in the trees.
    pub(crate) fn is_clean(&self) -> bool {
        let participant = &self.participant;
        participant.locks.is_empty()
            && participant.prepared().is_empty()
            && participant.decisions().is_empty()
            && participant.forgotten().is_empty()
            && self.log.applied.records.is_empty()
    }

    pub(crate) fn commit(&mut self, serial: u64) {
        self.log.commit(serial);
        self.participant.settle(|op| self.log.pending & 1 << op.serial() == 0);
    }

    /// Lets the lease of one lock run out, while the other granted locks and the `queued` ones are renewed.
    pub(crate) fn expire(&mut self, lock: GrantId, queued: Vec<GrantId>) {
        let locks = &mut self.participant.locks;
        let others: Vec<_> = locks.holders(&Scope::All).chain(queued).filter(|id| *id != lock).collect();
        others.iter().for_each(|id| _ = locks.renew(*id, Moment(LEASE_MICROS)));
        locks.expire(Moment(LEASE_MICROS));
        others.iter().for_each(|id| _ = locks.renew(*id, NOW));
    }

    pub(crate) fn delete_forgotten(&mut self, scenario: &Scenario) {
        let slots = self.participant.forgotten().iter();
        let records = slots.map(|(shard, slot)| (*shard, Slot::Decision(*slot), None)).collect();
        self.propose(scenario, Item { records, depends_on: self.log.pending, ..Item::default() });
        self.participant.delete_forgotten();
    }

    pub(crate) fn sweep(&mut self, scenario: &Scenario) {
        for (key, incarnation) in self.view().orphans() {
            if self.participant.locks.contact(Some(key.into())) == Contact::Free
                || scenario.has(Bug::SweepIgnoresLocks)
            {
                self.propose(
                    scenario,
                    Item { writes: vec![Write::Purge(key, incarnation)], ..Item::default() },
                );
            }
        }
    }

    /// Executes a request, and returns its next stage.
    pub(crate) fn handle(&mut self, scenario: &Scenario, call: &Call) -> Stage {
        match &call.request {
            Request::Lock { .. } | Request::Pause | Request::Mark(_) if call.shards != self.shards => NO,
            Request::Execute(_) | Request::FollowerRead(_) if !self.shards.covers(call.shards) => NO,
            Request::Lock { client, may_wait } => self.lock(scenario, *client, *may_wait),
            Request::Release(grant) => {
                self.participant.locks.release(*grant);
                YES
            }
            Request::Confirm { grant, saw_expiry } => self.confirm(scenario, *grant, *saw_expiry),
            Request::Prepare(batch, grant, changes) => self.prepare(scenario, *batch, *grant, changes),
            Request::Decide(batch, groups, changes) => self.decide(scenario, *batch, groups, changes),
            Request::Inquire { batch, gives_up } => self.inquire(*batch, *gives_up),
            Request::Resolve { batch, grant, is_committed } => {
                self.resolve(scenario, *batch, *grant, *is_committed)
            }
            Request::Forget(batch) => {
                self.participant.forget(*batch);
                YES
            }
            Request::FollowerRead(commands) if call.stage == Stage::Sent => self
                .follower_read(scenario, commands)
                .unwrap_or_else(|| self.execute(scenario, commands, &call.stage)),
            Request::Execute(commands) | Request::FollowerRead(commands) => {
                self.execute(scenario, commands, &call.stage)
            }
            Request::Pause => {
                self.is_paused = true;
                YES
            }
            Request::Mark(commands) => self.mark(scenario, commands),
        }
    }

    fn next_op(&self) -> OpId {
        OpId::new(self.epoch(), self.log.next_serial)
    }

    fn propose(&mut self, scenario: &Scenario, mut item: Item) -> Serials {
        self.is_late |= item.is_late;
        item.is_late = self.is_late;
        for Decision { slot, batch, content, .. } in self.participant.decisions() {
            let clears = |write: &Write| matches!(write, Write::Clear(shard, _) if *shard == batch.home);
            if item.writes.iter().any(clears) && scenario.rules.holds(Rule::ClearKeepsDecisions) {
                item.records.push((
                    batch.home,
                    Slot::Decision(*slot),
                    Some(Record::Decision(*batch, content.clone())),
                ));
            }
        }
        self.log.append(item)
    }

    fn batch_dependencies(&self, scenario: &Scenario) -> Serials {
        if scenario.rules.holds(Rule::DependOnPending) { self.log.pending } else { 0 }
    }

    fn batch_item(&self, scenario: &Scenario, changes: &Changes) -> Item {
        let is_late = changes.is_late && !scenario.has(Bug::ItemsOmitTime);
        Item { depends_on: self.batch_dependencies(scenario), is_late, ..Item::default() }
    }

    fn lock(&mut self, scenario: &Scenario, client: usize, may_wait: bool) -> Stage {
        let (program, locks) = (&scenario.programs[client], &mut self.participant.locks);
        let scope =
            if program.route == Route::Script { Scope::All } else { used_in(&program.commands, self.shards) };
        let grant = locks.request(scope, NOW).unwrap();
        if locks.is_granted(grant) {
            Stage::Answered(Reply::Granted(grant, Box::new(self.view())))
        } else if may_wait && !self.is_deposed {
            Stage::Queued(grant)
        } else {
            locks.release(grant);
            NO
        }
    }

    fn confirm(&mut self, scenario: &Scenario, grant: GrantId, saw_expiry: bool) -> Stage {
        if !self.participant.locks.is_granted(grant) {
            return NO;
        }
        self.participant.locks.release(grant);
        let mut awaited = self.batch_dependencies(scenario);
        let has_time =
            if scenario.has(Bug::ConfirmTrustsClock) { self.is_late } else { self.log.applied.data.is_late };
        if saw_expiry && !has_time {
            awaited |= self.propose(scenario, Item { is_late: true, ..Item::default() });
        }
        Stage::Waiting(awaited, Reply::Yes)
    }

    fn prepare(&mut self, scenario: &Scenario, batch: Batch, grant: GrantId, changes: &Changes) -> Stage {
        if !self.participant.may_prepare(grant) {
            return NO;
        }
        let (mut item, mut records) = (self.batch_item(scenario, changes), Vec::new());
        for shard in self.shards.iter() {
            let used = used_in(&scenario.programs[changes.client].commands, Shards::only(shard));
            if used.is_empty() {
                continue;
            }
            let writes: Vec<_> =
                changes.writes.iter().copied().filter(|write| write.shards().has(shard)).collect();
            let (slot, written) =
                (self.participant.prepare_slot(shard), scope_of(writes.iter().map(Write::key)));
            let content = Content { writes, ..Content::default() };
            let record = PrepareRecord { shard, slot, used, written, content };
            item.records.push((shard, Slot::Prepare(slot), Some(Record::Prepare(batch, record.clone()))));
            records.push(record);
        }
        let proposed = self.propose(scenario, item);
        self.participant.prepare(grant, batch, records, NOW);
        Stage::Waiting(proposed, Reply::Yes)
    }

    fn decide(&mut self, scenario: &Scenario, batch: Batch, groups: &[Held], changes: &Changes) -> Stage {
        let Some(slot) = self.participant.decision_slot(batch) else { return NO };
        let content = Content { groups: groups.to_vec(), ..Content::default() };
        let mut item = self.batch_item(scenario, changes);
        item.writes.extend(changes.writes.iter().filter(|write| self.shards.covers(write.shards())));
        item.records.push((batch.home, Slot::Decision(slot), Some(Record::Decision(batch, content.clone()))));
        let decision = Decision { slot, batch, content, pending: Some(self.next_op()), since: NOW };
        let proposed = self.propose(scenario, item);
        self.participant.decide(decision, used_in(&scenario.programs[changes.client].commands, self.shards));
        Stage::Waiting(proposed, Reply::Yes)
    }

    fn inquire(&mut self, batch: Batch, gives_up: bool) -> Stage {
        if gives_up {
            self.participant.locks.release(batch.grant);
        }
        match self.participant.outcome(batch) {
            Outcome::Committed => YES,
            Outcome::Aborted => NO,
            Outcome::Unknown => UNKNOWN,
        }
    }

    fn resolve(&mut self, scenario: &Scenario, batch: Batch, grant: GrantId, is_committed: bool) -> Stage {
        self.participant.locks.release(grant);
        let records = match self.participant.resolution(batch, grant.epoch()) {
            Resolution::Done => return YES,
            Resolution::Later => return UNKNOWN,
            Resolution::Propose(records) => records,
        };
        // An abort can arrive while the prepare is still pending.
        let mut item = Item { depends_on: self.log.pending, ..Item::default() };
        for record in records {
            item.records.push((record.shard, Slot::Prepare(record.slot), None));
            item.writes.extend(record.content.writes.iter().filter(|_| is_committed));
        }
        let op = self.next_op();
        let proposed = self.propose(scenario, item);
        self.participant.resolve(batch, op);
        Stage::Waiting(proposed, Reply::Yes)
    }

    fn execute(&mut self, scenario: &Scenario, commands: &[Command], stage: &Stage) -> Stage {
        let (reads, writes) = self.view().evaluate(commands, |_| self.next_op());
        let saw_expiry = reads.iter().any(|read| read.is_expired);
        let locks = &mut self.participant.locks;
        let contact = commands.iter().map(|(op, _)| locks.contact(op.key().map(u64::from))).max().unwrap();
        match (locks.must_wait(contact, commands.iter().any(|(op, _)| op.is_write()), saw_expiry), stage) {
            (true, Stage::Reserved(_)) => return stage.clone(),
            (true, _) => return Stage::Reserved(locks.reserve(used_in(commands, self.shards)).unwrap()),
            (false, Stage::Reserved(reservation)) => locks.release(*reservation),
            (false, _) => {}
        }
        let mut awaited = reads.iter().fold(0, |all, read| all | self.log.pending_writer(read.key));
        // The next leader's clock may be behind, so an expiry counts only once an item has carried the time.
        if !writes.is_empty() || saw_expiry && !self.log.applied.data.is_late {
            awaited = self.propose(scenario, Item { depends_on: awaited, writes, ..Item::default() });
        }
        Stage::Waiting(awaited, Reply::Values(reads))
    }

    /// Serves a read without the lock table, at the time of the log. Returns `None` if the leader must serve
    /// it.
    fn follower_read(&self, scenario: &Scenario, commands: &[Command]) -> Option<Stage> {
        let data = self.log.newest();
        let (reads, _) = data.evaluate(commands, |_| OpId::ZERO);
        let is_open =
            self.participant.settled_prepares().is_none() && !scenario.has(Bug::FollowerIgnoresPrepares);
        // A live key may have expired by the leader's clock, and an expired one may be locked.
        let needs_leader = reads.iter().any(|read| {
            data.is_volatile(read.key) && !(read.is_expired && scenario.has(Bug::FollowerReportsExpiry))
        });
        let awaited = reads.iter().fold(0, |all, read| all | self.log.pending_writer(read.key));
        (!is_open && !needs_leader).then_some(Stage::Waiting(awaited, Reply::Values(reads)))
    }

    fn mark(&mut self, scenario: &Scenario, commands: &[Command]) -> Stage {
        let is_open =
            !self.participant.prepared().is_empty() && scenario.rules.holds(Rule::BackupAfterResolve);
        if !std::mem::take(&mut self.is_paused) || is_open {
            return NO;
        }
        self.propose(scenario, Item::default());
        // The backup is read from the trees once everything up to the mark is applied.
        Stage::Waiting(self.log.pending, Reply::Values(self.view().evaluate(commands, |_| OpId::ZERO).0))
    }
}
