//! A client and its gateway, which drives a [`Coordinator`] if the request needs one.

use super::data::{Command, Data, Key, Read, Shards, used_in};
use super::history::Observation;
use super::messages::{Batch, Call, Caller, Changes, Held, Reply, Request};
use super::scenario::{Bug, Route, Scenario};
use kvorum_commit::{Answer, Coordinator, GrantId, Outcome, Rule, SERIAL_MAX, Step};
use kvorum_sync::OpId;

type Requests = Vec<(Shards, Request)>;

/// A batch whose coordinator is at work.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Running {
    coordinator: Coordinator,
    held: Vec<Held>,
    /// The data that came with each grant, until the evaluation.
    views: Vec<Option<Box<Data>>>,
    id: Option<Batch>,
    changes: Changes,
    saw_expiry: bool,
    /// Whether `DECISION_KEPT_MICROS` have passed since the decision was sent.
    is_overdue: bool,
}

impl Running {
    fn advance(&mut self, scenario: &Scenario, replies: Vec<Reply>) {
        let distrusts = self.is_overdue && !scenario.has(Bug::TrustLateAbort);
        let answer = |(&(group, step), reply): (&(usize, Step), Reply)| match reply {
            Reply::Granted(grant, data) => {
                (self.held[group].1, self.views[group]) = (grant, Some(data));
                Answer::Yes
            }
            Reply::No if step == Step::Inquire && distrusts => Answer::Unknown,
            Reply::Yes | Reply::Values(_) => Answer::Yes,
            Reply::No => Answer::No,
            Reply::Unknown => Answer::Unknown,
        };
        let answers: Vec<_> = self.coordinator.round().iter().zip(replies).map(answer).collect();
        self.coordinator.advance(&answers);
    }

    fn group_of(&self, shards: Shards) -> usize {
        self.held.iter().position(|(group, _)| group.covers(shards)).unwrap()
    }

    fn incarnation(&self, scenario: &Scenario, key: Key) -> OpId {
        let (_, grant) = self.held[self.group_of(Shards::of_key(key))];
        if scenario.has(Bug::SharedIncarnation) {
            OpId::new(grant.epoch(), grant.serial() - SERIAL_MAX)
        } else {
            grant
        }
    }

    fn evaluate(&mut self, scenario: &Scenario) -> Vec<Read> {
        let commands = &scenario.programs[self.changes.client].commands;
        let views: Vec<_> = self.views.iter_mut().map(|view| view.take().unwrap()).collect();
        let mut data = Data::default();
        views.iter().zip(&self.held).for_each(|(view, (shards, _))| data.adopt(view, *shards));
        let (reads, writes) = data.evaluate(commands, |key| self.incarnation(scenario, key));
        let is_used = |group: &usize| !used_in(commands, self.held[*group].0).is_empty();
        let used: Vec<_> = (0..self.held.len()).filter(is_used).collect();
        let mut written: Vec<_> = writes.iter().map(|write| self.group_of(write.shards())).collect();
        self.saw_expiry = reads.iter().any(|read| read.is_expired);
        // A group whose clock is behind still serves the key, so the batch in effect deletes it.
        // Confirmations would release the other groups before this one has the time.
        if written.is_empty() && self.saw_expiry && !scenario.has(Bug::ConfirmForeignExpiry) {
            written.extend(used.iter().find(|group| !views[**group].is_late));
        }
        let home = written.first().map(|group| self.held[*group]);
        self.id = home.map(|(shards, grant)| Batch { home: shards.first(), grant });
        (self.changes.writes, self.changes.is_late) = (writes, data.is_late);
        self.coordinator.evaluated(&used, &written);
        reads
    }

    fn requests(&mut self) -> Requests {
        let round = self.coordinator.round().clone();
        round.into_iter().map(|(group, step)| (self.held[group].0, self.request(group, step))).collect()
    }

    fn request(&mut self, group: usize, step: Step) -> Request {
        let (_, grant) = self.held[group];
        match step {
            Step::TryLock | Step::Lock => {
                Request::Lock { client: self.changes.client, may_wait: step == Step::Lock }
            }
            Step::Release => {
                (self.held[group].1, self.views[group]) = (OpId::ZERO, None);
                Request::Release(grant)
            }
            Step::Confirm => Request::Confirm { grant, saw_expiry: self.saw_expiry },
            Step::Prepare => Request::Prepare(self.id.unwrap(), grant, self.changes.clone()),
            Step::Decide => {
                let groups = self.coordinator.prepared().iter().map(|group| self.held[*group]).collect();
                Request::Decide(self.id.unwrap(), groups, std::mem::take(&mut self.changes))
            }
            Step::Inquire => Request::Inquire { batch: self.id.unwrap(), gives_up: true },
            Step::Resolve(is_committed) => Request::Resolve { batch: self.id.unwrap(), grant, is_committed },
            Step::Forget => Request::Forget(self.id.unwrap()),
            Step::Evaluate => unreachable!("the gateway evaluates the batch itself"),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    Idle,
    Coordinating(Box<Running>),
    Executing,
    ReadingVersions,
    ReadingValues(Vec<Read>),
    Pausing(Vec<Shards>),
    Marking,
    Ended,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Client {
    index: usize,
    phase: Phase,
    /// The replies to the current round.
    replies: Vec<Option<Reply>>,
    pub(crate) observation: Observation,
}

impl Client {
    pub(crate) fn new(index: usize) -> Client {
        Client { index, ..Client::default() }
    }

    pub(crate) fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Idle)
    }

    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.phase, Phase::Ended)
    }

    pub(crate) fn is_coordinator(&self) -> bool {
        matches!(self.phase, Phase::Coordinating(_))
    }

    pub(crate) fn coordinates(&self, batch: Batch) -> bool {
        matches!(&self.phase, Phase::Coordinating(running) if running.id == Some(batch))
    }

    /// Returns whether the client keeps the lease of a lock alive.
    pub(crate) fn renews(&self, shards: Shards, grant: GrantId) -> bool {
        let Phase::Coordinating(running) = &self.phase else { return false };
        let mut round = running.coordinator.round().iter().zip(&self.replies);
        running.held.contains(&(shards, grant))
            || round.any(|((group, _), reply)| {
                running.held[*group].0 == shards
                    && matches!(reply, Some(Reply::Granted(id, _)) if *id == grant)
            })
    }

    pub(crate) fn set_overdue(&mut self) {
        if let Phase::Coordinating(running) = &mut self.phase {
            running.is_overdue = true;
        }
    }

    pub(crate) fn observe(&mut self, reads: &[Read]) {
        self.observation.values = Some(reads.iter().map(|read| read.value).collect());
    }

    /// Ends the request. A client that already has a reply keeps it.
    pub(crate) fn end(&mut self, outcome: Outcome) {
        (self.phase, self.replies) = (Phase::Ended, Vec::new());
        if *self.observation.outcome.get_or_insert(outcome) == Outcome::Aborted {
            // The reads of an aborted request do not matter, and would keep equivalent states apart.
            (self.observation.after, self.observation.values) = (None, None);
        }
    }

    pub(crate) fn start(&mut self, scenario: &Scenario, layout: &[Shards]) -> Vec<Call> {
        let program = &scenario.programs[self.index];
        let shards = Shards(program.commands.iter().fold(0, |all, (op, _)| all | op.shards().0));
        let (phase, requests) = match program.route {
            Route::Batch | Route::Script => return self.start_batch(scenario, layout),
            Route::Leader => (Phase::Executing, vec![(shards, Request::Execute(program.commands.clone()))]),
            Route::Follower => {
                (Phase::Executing, vec![(shards, Request::FollowerRead(program.commands.clone()))])
            }
            Route::LockFree => (Phase::ReadingVersions, divide(&program.commands, layout, Request::Execute)),
            Route::Backup => {
                (Phase::Pausing(layout.to_vec()), divide(&program.commands, layout, |_| Request::Pause))
            }
        };
        self.send(phase, requests)
    }

    /// Takes one reply, and returns the next round if the current one is complete.
    pub(crate) fn receive(
        &mut self,
        scenario: &Scenario,
        layout: &[Shards],
        index: usize,
        reply: Reply,
    ) -> Vec<Call> {
        self.replies[index] = Some(reply);
        if self.replies.contains(&None) {
            return Vec::new();
        }
        let replies: Vec<_> = self.replies.drain(..).flatten().collect();
        let commands = &scenario.programs[self.index].commands;
        match (std::mem::take(&mut self.phase), all_reads(&replies)) {
            (Phase::Coordinating(running), _) => return self.coordinate(scenario, running, replies),
            (Phase::Pausing(paused), _) => {
                return self.send(Phase::Marking, divide(commands, &paused, Request::Mark));
            }
            (Phase::ReadingVersions, Some(reads)) if scenario.rules.holds(Rule::ReadTwice) => {
                return self.send(Phase::ReadingValues(reads), divide(commands, layout, Request::Execute));
            }
            (Phase::ReadingValues(first), Some(reads)) if first != reads => {
                return self.start_batch(scenario, layout);
            }
            (_, Some(reads)) => {
                self.observe(&reads);
                self.end(Outcome::Committed);
            }
            (Phase::Marking, None) => self.end(Outcome::Aborted),
            (Phase::Executing, None) if replies == [Reply::Unknown] => self.end(Outcome::Unknown),
            (_, None) => return self.start_batch(scenario, layout),
        }
        Vec::new()
    }

    fn start_batch(&mut self, scenario: &Scenario, layout: &[Shards]) -> Vec<Call> {
        let program = &scenario.programs[self.index];
        let is_needed = |shards: &Shards| {
            program.route == Route::Script || !used_in(&program.commands, *shards).is_empty()
        };
        let held: Vec<_> =
            layout.iter().copied().filter(is_needed).map(|shards| (shards, OpId::ZERO)).collect();
        let mut running = Running {
            coordinator: Coordinator::new(held.len(), scenario.rules),
            views: vec![None; held.len()],
            held,
            id: None,
            changes: Changes { client: self.index, ..Changes::default() },
            saw_expiry: false,
            is_overdue: false,
        };
        let requests = running.requests();
        self.send(Phase::Coordinating(Box::new(running)), requests)
    }

    fn coordinate(
        &mut self,
        scenario: &Scenario,
        mut running: Box<Running>,
        replies: Vec<Reply>,
    ) -> Vec<Call> {
        running.advance(scenario, replies);
        if matches!(running.coordinator.round()[..], [(_, Step::Evaluate)]) {
            self.observe(&running.evaluate(scenario));
        }
        self.observation.outcome = self.observation.outcome.or(running.coordinator.outcome());
        let requests = running.requests();
        if let Some(outcome) = self.observation.outcome.filter(|_| requests.is_empty()) {
            self.end(outcome);
            return Vec::new();
        }
        self.send(Phase::Coordinating(running), requests)
    }

    fn send(&mut self, phase: Phase, requests: Requests) -> Vec<Call> {
        (self.phase, self.replies) = (phase, vec![None; requests.len()]);
        let call = |(index, (shards, request))| Call::new(Caller::Client(self.index, index), shards, request);
        requests.into_iter().enumerate().map(call).collect()
    }
}

/// Returns one request for each group that `commands` use.
fn divide(commands: &[Command], layout: &[Shards], request: fn(Vec<Command>) -> Request) -> Requests {
    let part = |shards: &Shards| {
        let own: Vec<_> = commands.iter().copied().filter(|(op, _)| shards.covers(op.shards())).collect();
        (!own.is_empty()).then(|| (*shards, request(own)))
    };
    layout.iter().filter_map(part).collect()
}

/// Returns the values of all replies, or `None` if one of them has none.
fn all_reads(replies: &[Reply]) -> Option<Vec<Read>> {
    let mut all = Vec::new();
    for reply in replies {
        let Reply::Values(reads) = reply else { return None };
        all.extend(reads);
    }
    Some(all)
}
