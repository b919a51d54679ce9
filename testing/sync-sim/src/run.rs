//! One run: faults and clients, then a time without faults, then all replicas must have converged.

use kvorum_sync::Config;

use crate::fifo;
use crate::linear::{Verdict, check};
use crate::plan::{Plan, Profile};
use crate::times::GOOD_CLOCKS_MS;
use crate::world::World;

/// The time allowed for convergence after the faults stop, in microseconds.
const CONVERGENCE_MICROS: u64 = 40_000_000;
/// The interval between two convergence checks.
const LOOK_MICROS: u64 = 100_000;

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The hash of the run's trace, which is always the same for the same plan.
    pub hash: u64,
    /// The violation found, if any.
    pub failure: Option<String>,
    /// The number of events processed.
    pub events: u64,
    /// A count of the reported commits.
    pub commits: u64,
    /// The number of epochs that had a leader.
    pub epochs: u64,
    /// The number of operations in the history.
    pub operations: usize,
    /// The duration of the run in microseconds of virtual time.
    pub micros: u64,
    /// The lines of the trace, if they were requested.
    pub lines: Vec<String>,
}

/// Returns the replication protocol's settings for a plan.
#[must_use]
pub fn config_of(plan: &Plan) -> Config {
    let mut config = Config { time_lead_ms: GOOD_CLOCKS_MS, ..Config::default() };
    if plan.tight {
        config.window_items = 4;
        config.retain_items = 4;
        config.small_gap_items = 3;
        config.piece_credit = 2;
    }
    config
}

/// Runs a plan with all protocol rules enabled.
#[must_use]
pub fn run(plan: &Plan, keep_lines: bool) -> Outcome {
    run_with(plan, config_of(plan), keep_lines)
}

/// Runs a plan with custom settings for the replication protocol.
#[must_use]
pub fn run_with(plan: &Plan, config: Config, keep_lines: bool) -> Outcome {
    let mut world = World::new(plan.clone(), config);
    if keep_lines {
        world.trace.lines = Some(Vec::new());
    }
    while world.ledger.failure.is_none() && world.turn(plan.heal_at) {}
    world.now = world.now.max(plan.heal_at);
    let end = plan.heal_at + CONVERGENCE_MICROS;
    let mut state = Some("nothing has happened".to_string());
    while world.ledger.failure.is_none() && state.is_some() && world.now < end {
        let look = world.now + LOOK_MICROS;
        while world.ledger.failure.is_none() && world.turn(look) {}
        world.now = look;
        state = world.has_converged();
    }
    if let Some(state) = state {
        world.ledger.fail(|| {
            format!("convergence: {} s after the last fault, {state}", CONVERGENCE_MICROS / 1_000_000)
        });
    }
    if plan.profile == Profile::Drains && world.clients.unknowns > 0 {
        let unknowns = world.clients.unknowns;
        world.ledger.fail(|| format!("draining: {unknowns} outcomes are unknown although no fault occurred"));
    }
    if world.ledger.failure.is_none() {
        judge(&mut world);
    }
    Outcome {
        hash: world.trace.hash(),
        failure: world.ledger.failure.clone(),
        events: world.events,
        commits: world.ledger.commits,
        epochs: world.ledger.led.len() as u64,
        operations: world.clients.history.len() + world.clients.list.len(),
        micros: world.now,
        lines: world.trace.lines.take().unwrap_or_default(),
    }
}

fn judge(world: &mut World) {
    if matches!(world.plan.profile, Profile::Queues { .. })
        && let Err(why) = fifo::check(&world.list_history())
    {
        world.ledger.fail(|| format!("queue: {why}"));
    }
    match check(&world.clients.history) {
        Verdict::Linearizable => {}
        Verdict::Violated { key, operations } => {
            let lines: Vec<String> = operations.iter().map(|operation| format!("  {operation:?}")).collect();
            world
                .ledger
                .fail(|| format!("linearizability: no order explains key {key}:\n{}", lines.join("\n")));
        }
        Verdict::TooLarge { key } => {
            world.ledger.fail(|| format!("the history of key {key} is too large to check"));
        }
    }
}
