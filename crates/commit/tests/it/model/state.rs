//! The state of the whole cluster, the delivery of requests and replies, and changes of epoch.

use super::client::Client;
use super::data::{Data, Shards};
use super::leader::Leader;
use super::log::Trees;
use super::messages::{Batch, Call, Caller, Held, Reply, Request, Serials, Stage};
use super::scenario::{Bug, Fault, Route, Scenario};
use kvorum_commit::Outcome;
use kvorum_sync::OpId;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock};

/// A part of the state that is copied and hashed again only when it changes. Most steps change few parts.
#[derive(Clone, Debug)]
pub(crate) struct Shared<T>(Arc<(T, OnceLock<u64>)>);

impl<T> From<T> for Shared<T> {
    fn from(value: T) -> Shared<T> {
        Shared(Arc::new((value, OnceLock::new())))
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0.0
    }
}

impl<T: Clone> DerefMut for Shared<T> {
    fn deref_mut(&mut self) -> &mut T {
        let (value, hash) = Arc::make_mut(&mut self.0);
        hash.take();
        value
    }
}

impl<T: PartialEq> PartialEq for Shared<T> {
    fn eq(&self, other: &Shared<T>) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || **self == **other
    }
}

impl<T: Hash> Hash for Shared<T> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let (value, hash) = &*self.0;
        hasher.write_u64(*hash.get_or_init(|| {
            let mut own = DefaultHasher::new();
            value.hash(&mut own);
            own.finish()
        }));
    }
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub(crate) struct State {
    pub(crate) faults_left: u8,
    /// The index of the current layout in the scenario.
    pub(crate) layout: usize,
    pub(crate) calls: Vec<Call>,
    /// The current leaders in the order of their shards, and then the deposed ones.
    pub(crate) leaders: Vec<Shared<Leader>>,
    pub(crate) clients: Vec<Shared<Client>>,
}

impl State {
    pub(crate) fn new(scenario: &Scenario) -> State {
        let leader = |shards: &Shards| {
            let mut trees = Trees::default();
            trees.data.adopt(&Data::initial(scenario.volatile), *shards);
            // All groups start in the same epoch, so that their grant ids collide.
            Leader::recover(scenario, *shards, 1, trees).into()
        };
        let mut state = State {
            faults_left: scenario.faults_max,
            layout: 0,
            calls: Vec::new(),
            leaders: scenario.layouts[0].iter().map(leader).collect(),
            clients: (0..scenario.programs.len()).map(|index| Client::new(index).into()).collect(),
        };
        state.settle(scenario);
        state
    }

    pub(crate) fn current_leaders(&self) -> impl Iterator<Item = &Leader> {
        self.leaders.iter().map(Deref::deref).filter(|leader| !leader.is_deposed)
    }

    fn leader_of(&self, shards: Shards) -> &Leader {
        self.current_leaders().find(|leader| leader.shards.has(shards.first())).unwrap()
    }

    /// Returns one bit for each client that was told of its success.
    pub(crate) fn succeeded(&self) -> u8 {
        let bit = |client: &Client| u8::from(client.observation.outcome == Some(Outcome::Committed));
        self.clients.iter().rev().fold(0, |all, client| all << 1 | bit(client))
    }

    pub(crate) fn may_start(&self, scenario: &Scenario, client: usize) -> bool {
        let has_reply = |other: usize| self.clients[other].observation.outcome.is_some();
        self.clients[client].is_idle() && scenario.programs[client].follows.is_none_or(has_reply)
    }

    pub(crate) fn start(&mut self, scenario: &Scenario, client: usize) {
        self.calls.extend(self.clients[client].start(scenario, scenario.layouts[self.layout]));
    }

    pub(crate) fn deliver(&mut self, scenario: &Scenario, call: usize, leader: usize) {
        let mut call = self.calls.remove(call);
        call.stage = self.leaders[leader].handle(scenario, &call);
        if let Caller::Client(client, _) = call.caller {
            // The latest possible start puts the strongest demands on the serial order.
            if self.clients[client].observation.after.is_none() && !matches!(call.stage, Stage::Reserved(_)) {
                self.clients[client].observation.after = Some(self.succeeded());
            }
            // A command can take effect even if its reply never arrives.
            if let (Route::Leader, Stage::Waiting(_, Reply::Values(reads))) =
                (scenario.programs[client].route, &call.stage)
            {
                self.clients[client].observe(reads);
            }
        }
        let Leader { shards, is_deposed, .. } = *self.leaders[leader];
        match call.stage.clone() {
            Stage::Answered(reply) => self.answer(scenario, call, shards, reply),
            _ if is_deposed => self.answer(scenario, call, shards, Reply::Unknown),
            _ => self.calls.push(call),
        }
    }

    /// Handles a reply from a leader of the shards `from`.
    fn answer(&mut self, scenario: &Scenario, call: Call, from: Shards, reply: Reply) {
        let is_partial = matches!(call.request, Request::Resolve { .. })
            && !from.covers(call.shards)
            && !scenario.has(Bug::PartialResolve);
        match (&call.caller, &call.request) {
            (Caller::Gone, _) => {}
            (_, request) if reply == Reply::Unknown && request.is_retried() => {
                self.calls.push(Call { stage: Stage::Sent, ..call });
            }
            _ if is_partial => {
                self.calls.push(Call::new(call.caller, Shards(call.shards.0 & !from.0), call.request));
            }
            (&Caller::Client(client, index), _) => self.reply_to(scenario, client, index, reply),
            (&Caller::Unresolved(batch, shards), Request::Inquire { .. }) => {
                let request =
                    Request::Resolve { batch, grant: OpId::ZERO, is_committed: reply == Reply::Yes };
                self.calls.push(Call::new(call.caller, shards, request));
            }
            (Caller::Abandoned(batch, groups), Request::Resolve { .. }) => {
                self.complete(*batch, groups.clone());
            }
            (Caller::Unresolved(..) | Caller::Abandoned(..), _) => {}
        }
    }

    pub(crate) fn reply_to(&mut self, scenario: &Scenario, client: usize, index: usize, reply: Reply) {
        self.calls.extend(self.clients[client].receive(
            scenario,
            scenario.layouts[self.layout],
            index,
            reply,
        ));
    }

    /// Sends the next request for an abandoned decision that has yet to be resolved in `groups`.
    pub(crate) fn complete(&mut self, batch: Batch, mut groups: Vec<Held>) {
        let (shards, request) = match groups.pop() {
            Some((shards, grant)) => (shards, Request::Resolve { batch, grant, is_committed: true }),
            None => (Shards::only(batch.home), Request::Forget(batch)),
        };
        self.calls.push(Call::new(Caller::Abandoned(batch, groups), shards, request));
    }

    fn due_reply(&self, call: &Call) -> Option<Reply> {
        let leader = self.leader_of(call.shards);
        match &call.stage {
            Stage::Queued(grant) if leader.participant.locks.is_granted(*grant) => {
                Some(Reply::Granted(*grant, Box::new(leader.view())))
            }
            Stage::Waiting(items, reply)
                if items & leader.log.pending == 0 || call.caller == Caller::Gone =>
            {
                Some(reply.clone())
            }
            Stage::Answered(reply) => Some(reply.clone()),
            _ => None,
        }
    }

    /// Delivers the replies that are due, and brings the state into a canonical form.
    pub(crate) fn settle(&mut self, scenario: &Scenario) {
        while let Some((index, reply)) =
            (0..self.calls.len()).find_map(|index| Some((index, self.due_reply(&self.calls[index])?)))
        {
            let call = self.calls.remove(index);
            let from = self.leader_of(call.shards).shards;
            self.answer(scenario, call, from, reply);
        }
        // A start only reads the layout, so it need not be a separate step once that is final.
        for client in 0..self.clients.len() {
            if self.layout + 1 == scenario.layouts.len() && self.may_start(scenario, client) {
                self.start(scenario, client);
            }
        }
        // Deposed leaders no longer matter when no caller can ask them anything.
        if self.calls.is_empty()
            && self.clients.iter().all(|client| client.has_ended())
            && self.current_leaders().all(Leader::is_clean)
        {
            self.leaders.retain(|leader| !leader.is_deposed);
        }
        self.calls.sort();
    }

    /// Replaces the `old` leaders, each with the items that it loses, by leaders of the groups `new`. With
    /// `reports_loss`, coordinators learn that their items were cancelled.
    pub(crate) fn new_epoch(
        &mut self,
        scenario: &Scenario,
        old: &[(usize, Serials)],
        new: &[Shards],
        reports_loss: bool,
    ) {
        let mut epochs = old.iter().map(|(leader, _)| self.leaders[*leader].epoch().get());
        let epoch = 1 + if scenario.has(Bug::LowEpoch) { epochs.next() } else { epochs.max() }.unwrap();
        let mut basis = Trees::default();
        for &(leader, cancelled) in old {
            let leader = &mut *self.leaders[leader];
            basis.adopt(&leader.log.basis(cancelled), leader.shards);
            (leader.is_deposed, leader.is_paused) = (true, false);
            for call in self.calls.iter_mut().filter(|call| leader.shards.has(call.shards.first())) {
                let is_told =
                    reports_loss && matches!(call.request, Request::Prepare(..) | Request::Decide(..));
                call.stage = match call.stage {
                    Stage::Sent | Stage::Reserved(_) => Stage::Sent,
                    Stage::Waiting(items, _) if is_told && items & cancelled != 0 => {
                        Stage::Answered(Reply::No)
                    }
                    _ => Stage::Answered(Reply::Unknown),
                };
            }
        }
        for shards in new {
            let mut trees = Trees::default();
            trees.adopt(&basis, *shards);
            self.leaders.push(Leader::recover(scenario, *shards, epoch, trees).into());
        }
        self.leaders.retain(|leader| !leader.is_deposed || scenario.fault_kinds.contains(&Fault::Deposition));
        self.leaders.sort_by_key(|leader| (leader.is_deposed, leader.shards, leader.epoch()));
    }
}
