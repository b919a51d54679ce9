//! The properties, and the searches that check them.

use super::history::History;
use super::leader::Leader;
use super::scenario::Scenario;
use super::state::State;
use super::step::{Action, Event};
use stateright::{Checker, HasDiscoveries, Model, Path, Property, UniformChooser};

const CORRECT: &str = "every run ends without a violation";
/// Guards against a scenario that is correct only because its requests always fail.
const SUCCESS: &str = "all clients can succeed";

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Violation {
    /// A client or its coordinator waits forever.
    Hang,
    /// A lock, a record or a repair remains.
    Leftover,
    /// The history is not strictly serializable.
    Anomaly,
}

/// Judges only the ends of runs. Replies stay in the state, so an earlier anomaly is still visible there.
fn violation(scenario: &Scenario, state: &State) -> Option<Violation> {
    if !state.is_quiescent(scenario) {
        return None;
    }
    if !state.clients.iter().all(|client| client.has_ended()) {
        return Some(Violation::Hang);
    }
    if !state.calls.is_empty() || !state.current_leaders().all(Leader::is_clean) {
        return Some(Violation::Leftover);
    }
    let stored =
        state.current_leaders().flat_map(|leader| leader.shards.keys().map(|key| leader.view().read(key)));
    let clients = state.clients.iter().map(|client| &client.observation).collect();
    let history = History { scenario, clients, succeeded: state.succeeded(), last_reads: stored.collect() };
    (!history.is_strictly_serializable()).then_some(Violation::Anomaly)
}

impl Model for Scenario {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(self)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        state.actions(self, actions);
        // The simulation cannot reconstruct a run in which it has tried an action that has no next state.
        if self.is_sampled {
            actions.retain(|action| state.after(self, action.clone()).is_some());
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        state.after(self, action)
    }

    fn properties(&self) -> Vec<Property<Scenario>> {
        vec![
            Property::always(CORRECT, |scenario, state| violation(scenario, state).is_none()),
            Property::sometimes(SUCCESS, |_, state: &State| {
                state.succeeded().count_ones() as usize == state.clients.len()
            }),
        ]
    }
}

/// Searches all runs of a scenario, and panics with a trace if one has a violation.
pub(crate) fn exhaust(scenario: Scenario) {
    let checker = scenario.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    assert_correct(&checker);
    assert!(checker.discovery(SUCCESS).is_some(), "there is no run in which all clients succeed");
    println!("{} states, no violation", checker.unique_state_count());
}

/// Checks random runs of a scenario that is too large for [`exhaust`].
pub(crate) fn sample(mut scenario: Scenario, steps: usize) {
    scenario.is_sampled = true;
    let builder = scenario.checker().finish_when(HasDiscoveries::AnyFailures).target_state_count(steps);
    assert_correct(&builder.spawn_simulation(0, UniformChooser).join());
}

/// Panics unless the search finds a violation of the expected kind.
pub(crate) fn find(scenario: Scenario, expected: Violation) {
    let checker = scenario.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    let path = checker.discovery(CORRECT).expect("the search has found no violation");
    let found = violation(checker.model(), path.last_state());
    println!("{found:?} in this run:\n{}", trace(path));
    assert_eq!(found, Some(expected));
}

fn assert_correct(checker: &impl Checker<Scenario>) {
    if let Some(path) = checker.discovery(CORRECT) {
        let found = violation(checker.model(), path.last_state());
        panic!("{found:?} in this run:\n{}", trace(path));
    }
}

fn trace(path: Path<State, Action>) -> String {
    let line = |(state, action): (State, Option<Action>)| match action.map(|(_, event)| event) {
        Some(Event::Deliver { call, leader }) => {
            let (call, leader) = (&state.calls[call], &state.leaders[leader]);
            format!(
                "  {:?} to {:?} in {:?}: {:?}\n",
                call.caller,
                leader.shards,
                leader.epoch(),
                call.request
            )
        }
        Some(event @ (Event::Timeout { call } | Event::Lose { call })) => {
            format!("  {event:?}: {:?}\n", state.calls[call].request)
        }
        Some(event) => format!("  {event:?}\n"),
        None => state.clients.iter().map(|client| format!("  {:?}\n", client.observation)).collect(),
    };
    path.into_vec().into_iter().map(line).collect()
}
