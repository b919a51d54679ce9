//! The steps that are possible in a state, and their effects.

use super::data::Shards;
use super::messages::{Batch, Call, Caller, Held, Reply, Request, Serials, Stage};
use super::scenario::{Fault, Scenario};
use super::state::State;
use kvorum_commit::{DECISION_KEPT_MICROS, GrantId, Outcome, Scope};
use kvorum_sync::Moment;

/// A time at which every repair is due.
const MUCH_LATER: Moment = Moment(DECISION_KEPT_MICROS);

/// A step. Clients, calls and leaders are identified by their index in the state.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Event {
    Start { client: usize },
    Deliver { call: usize, leader: usize },
    Commit { leader: usize, serial: u64 },
    EndLease { leader: usize, lock: GrantId },
    AskHome { batch: Batch, shards: Shards },
    Complete { batch: Batch, groups: Vec<Held> },
    DeleteForgotten { leader: usize },
    PassDeadline { leader: usize },
    Sweep { leader: usize },
    Timeout { call: usize },
    Lose { call: usize },
    Die { client: usize },
    NewEpoch { leader: usize, cancelled: Serials, reports_loss: bool },
    Regroup { old: Vec<(usize, Serials)> },
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Cause {
    /// The step happens eventually.
    Due,
    /// The step may happen, but progress must not depend on it.
    Chance,
    /// The step may happen while the scenario's budget lasts.
    Fault(Fault),
}

pub(crate) type Action = (Cause, Event);

fn timer(is_early: bool) -> Cause {
    if is_early { Cause::Fault(Fault::EarlyTimer) } else { Cause::Due }
}

impl State {
    pub(crate) fn actions(&self, scenario: &Scenario, actions: &mut Vec<Action>) {
        for client in 0..self.clients.len() {
            if self.may_start(scenario, client) {
                actions.push((Cause::Due, Event::Start { client }));
            } else if self.clients[client].is_coordinator() {
                actions.push((Cause::Fault(Fault::Death), Event::Die { client }));
            }
        }
        for leader in 0..self.current_leaders().count() {
            self.log_actions(scenario, leader, actions);
            self.repair_actions(leader, actions);
        }
        (0..self.calls.len()).for_each(|call| self.call_actions(call, actions));
        self.lease_actions(actions);
        self.regroup_actions(scenario, actions);
        actions.retain(|(cause, _)| match cause {
            Cause::Fault(kind) => self.faults_left > 0 && scenario.fault_kinds.contains(kind),
            Cause::Due | Cause::Chance => true,
        });
    }

    fn call_actions(&self, call: usize, actions: &mut Vec<Action>) {
        let Call { caller, shards, request, stage } = &self.calls[call];
        for (leader, target) in self.leaders.iter().enumerate() {
            let is_reached =
                target.shards.has(shards.first()) && (!target.is_deposed || request.is_protocol_step());
            if is_reached && matches!(stage, Stage::Sent | Stage::Reserved(_)) {
                let cause = if target.is_deposed { Cause::Chance } else { Cause::Due };
                actions.push((cause, Event::Deliver { call, leader }));
            }
        }
        match caller {
            Caller::Client(..) if request.is_protocol_step() => {
                actions.push((Cause::Fault(Fault::Timeout), Event::Timeout { call }));
            }
            Caller::Gone if *stage == Stage::Sent => actions.push((Cause::Chance, Event::Lose { call })),
            _ => {}
        }
    }

    fn log_actions(&self, scenario: &Scenario, leader: usize, actions: &mut Vec<Action>) {
        let log = &self.leaders[leader].log;
        actions.extend(log.committable().map(|serial| (Cause::Due, Event::Commit { leader, serial })));
        if self.leaders[leader].is_late {
            actions.push((Cause::Chance, Event::Sweep { leader }));
        } else if !scenario.volatile.is_empty() {
            actions.push((Cause::Chance, Event::PassDeadline { leader }));
        }
        if self.faults_left == 0 {
            return;
        }
        for cancelled in log.cancellable() {
            for cause in [Fault::Failover, Fault::Deposition].map(Cause::Fault) {
                actions.push((cause, Event::NewEpoch { leader, cancelled, reports_loss: false }));
                if cancelled != 0 {
                    actions.push((cause, Event::NewEpoch { leader, cancelled, reports_loss: true }));
                }
            }
        }
    }

    fn repair_actions(&self, leader: usize, actions: &mut Vec<Action>) {
        let (shards, participant) = (self.leaders[leader].shards, &self.leaders[leader].participant);
        let cause = |batch| timer(self.clients.iter().any(|client| client.coordinates(batch)));
        for (batch, _) in participant.unresolved(MUCH_LATER) {
            if !self.calls.iter().any(|call| call.caller == Caller::Unresolved(batch, shards)) {
                actions.push((cause(batch), Event::AskHome { batch, shards }));
            }
        }
        for decision in participant.abandoned(MUCH_LATER) {
            let batch = decision.batch;
            if !self
                .calls
                .iter()
                .any(|call| matches!(call.caller, Caller::Abandoned(other, _) if other == batch))
            {
                actions
                    .push((cause(batch), Event::Complete { batch, groups: decision.content.groups.clone() }));
            }
        }
        if !participant.forgotten().is_empty() {
            let is_early = self.clients.iter().any(|client| client.is_coordinator());
            actions.push((timer(is_early), Event::DeleteForgotten { leader }));
        }
    }

    fn lease_actions(&self, actions: &mut Vec<Action>) {
        for (leader, holder) in self.leaders.iter().enumerate() {
            for lock in holder.participant.locks.holders(&Scope::All) {
                let is_renewed = self.clients.iter().any(|client| client.renews(holder.shards, lock));
                let cause = if holder.is_deposed && !is_renewed { Cause::Chance } else { timer(is_renewed) };
                actions.push((cause, Event::EndLease { leader, lock }));
            }
        }
    }

    fn regroup_actions(&self, scenario: &Scenario, actions: &mut Vec<Action>) {
        let Some(next) = scenario.layouts.get(self.layout + 1) else { return };
        let mut choices = vec![Vec::new()];
        for (index, leader) in
            self.current_leaders().enumerate().filter(|(_, leader)| !next.contains(&leader.shards))
        {
            let extend =
                |cancelled| choices.iter().map(move |old| [&old[..], &[(index, cancelled)]].concat());
            choices = leader.log.cancellable().into_iter().flat_map(extend).collect();
        }
        actions.extend(choices.into_iter().map(|old| (Cause::Chance, Event::Regroup { old })));
    }

    /// Returns the state after a step, or `None` if the step has to wait or changes nothing.
    pub(crate) fn after(&self, scenario: &Scenario, (cause, event): Action) -> Option<State> {
        let proposer = match event {
            Event::Deliver { leader, .. } | Event::DeleteForgotten { leader } | Event::Sweep { leader } => {
                Some(leader)
            }
            _ => None,
        };
        let mut next = self.clone();
        next.apply(scenario, event);
        if proposer.is_some_and(|index| {
            next.leaders[index].is_paused && next.leaders[index].log != self.leaders[index].log
        }) {
            return None;
        }
        next.settle(scenario);
        if next == *self {
            return None;
        }
        next.faults_left -= u8::from(matches!(cause, Cause::Fault(_)));
        Some(next)
    }

    /// Returns whether the run may end here, because no step is due.
    pub(crate) fn is_quiescent(&self, scenario: &Scenario) -> bool {
        if self.current_leaders().any(|leader| leader.log.pending != 0) {
            return false;
        }
        let mut actions = Vec::new();
        self.actions(scenario, &mut actions);
        actions.into_iter().all(|action| action.0 != Cause::Due || self.after(scenario, action).is_none())
    }

    fn apply(&mut self, scenario: &Scenario, event: Event) {
        match event {
            Event::Start { client } => self.start(scenario, client),
            Event::Deliver { call, leader } => self.deliver(scenario, call, leader),
            Event::Commit { leader, serial } => self.leaders[leader].commit(serial),
            Event::EndLease { leader, lock } => {
                let queued = |call: &Call| if let Stage::Queued(id) = call.stage { Some(id) } else { None };
                self.leaders[leader].expire(lock, self.calls.iter().filter_map(queued).collect());
            }
            Event::AskHome { batch, shards } => {
                let request = Request::Inquire { batch, gives_up: false };
                self.calls.push(Call::new(
                    Caller::Unresolved(batch, shards),
                    Shards::only(batch.home),
                    request,
                ));
            }
            Event::Complete { batch, groups } => {
                self.clients
                    .iter_mut()
                    .filter(|client| client.coordinates(batch))
                    .for_each(|client| client.set_overdue());
                self.complete(batch, groups);
            }
            Event::DeleteForgotten { leader } => self.leaders[leader].delete_forgotten(scenario),
            Event::PassDeadline { leader } => self.leaders[leader].is_late = true,
            Event::Sweep { leader } => self.leaders[leader].sweep(scenario),
            Event::Timeout { call } => {
                if let Caller::Client(client, index) =
                    std::mem::replace(&mut self.calls[call].caller, Caller::Gone)
                {
                    self.reply_to(scenario, client, index, Reply::Unknown);
                }
            }
            Event::Lose { call } => _ = self.calls.remove(call),
            Event::Die { client } => {
                self.clients[client].end(Outcome::Unknown);
                let is_own =
                    |call: &&mut Call| matches!(call.caller, Caller::Client(other, _) if other == client);
                self.calls.iter_mut().filter(is_own).for_each(|call| call.caller = Caller::Gone);
            }
            Event::NewEpoch { leader, cancelled, reports_loss } => {
                self.new_epoch(
                    scenario,
                    &[(leader, cancelled)],
                    &[self.leaders[leader].shards],
                    reports_loss,
                );
            }
            Event::Regroup { old } => {
                let mut new = scenario.layouts[self.layout + 1].to_vec();
                new.retain(|shards| !scenario.layouts[self.layout].contains(shards));
                self.layout += 1;
                self.new_epoch(scenario, &old, &new, false);
            }
        }
    }
}
