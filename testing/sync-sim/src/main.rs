//! `kvorum-sim`: runs one seed, or a range of them.
#![forbid(unsafe_code)]

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use kvorum_sim::plan::Plan;
use kvorum_sim::run::{Outcome, run};
use kvorum_sim::shrink::{kind, shrink};

/// Simulates replica groups from a seed; exits with 1 if a run violates a guarantee.
#[derive(Debug, Parser)]
#[command(version, about)]
struct Arguments {
    /// Run this seed and print the result.
    #[arg(long, conflicts_with = "swarm")]
    seed: Option<u64>,
    /// Stop the search after this many seconds [default: 10, or no limit with --upto].
    #[arg(long, value_name = "SECONDS")]
    swarm: Option<u64>,
    /// The first seed of the search.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// The last seed of the search.
    #[arg(long, conflicts_with = "seed")]
    upto: Option<u64>,
    /// Run clients that use a list as a queue.
    #[arg(long)]
    queues: bool,
    /// With --seed: print everything that happened.
    #[arg(long)]
    trace: bool,
    /// The maximum number of runs used to shrink a failure.
    #[arg(long, default_value_t = 400)]
    shrink: usize,
}

impl Arguments {
    fn plan(&self, seed: u64) -> Plan {
        if self.queues { Plan::queues(seed) } else { Plan::of(seed) }
    }

    fn run(&self, seed: u64, keep_lines: bool) -> Outcome {
        run(&self.plan(seed), keep_lines)
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let default_seconds = if arguments.upto.is_some() { u64::MAX } else { 10 };
    match arguments.seed {
        Some(seed) => one(seed, &arguments),
        None => swarm(Duration::from_secs(arguments.swarm.unwrap_or(default_seconds)), &arguments),
    }
}

fn summary(seed: u64, outcome: &Outcome) -> String {
    format!(
        "seed {seed}: hash {:016x}, {} events, {} operations, {} commits, {} epochs, {:.1} s of virtual time: {}",
        outcome.hash,
        outcome.events,
        outcome.operations,
        outcome.commits,
        outcome.epochs,
        outcome.micros as f64 / 1e6,
        outcome.failure.as_deref().unwrap_or("all guarantees held"),
    )
}

fn one(seed: u64, arguments: &Arguments) -> ExitCode {
    let outcome = arguments.run(seed, arguments.trace);
    for line in &outcome.lines {
        println!("{line}");
    }
    println!("{}", summary(seed, &outcome));
    if outcome.failure.is_none() {
        return ExitCode::SUCCESS;
    }
    if !arguments.trace {
        explain(seed, arguments);
    }
    ExitCode::FAILURE
}

/// Shrinks the plan of a failing seed, and prints the reduced plan with the end of its trace.
fn explain(seed: u64, arguments: &Arguments) {
    eprintln!("shrinking seed {seed} …");
    let small = shrink(&arguments.plan(seed), arguments.shrink, |plan| {
        run(plan, false).failure.map(|failure| kind(&failure).to_string())
    });
    let outcome = run(&small, true);
    let tail = outcome.lines.len().saturating_sub(400);
    for line in outcome.lines.iter().skip(tail) {
        println!("{line}");
    }
    for fault in &small.faults {
        println!("reduced plan: {fault:?}");
    }
    for deed in &small.deeds {
        println!("reduced plan: {deed:?}");
    }
    println!("reduced plan: {:?}", Plan { faults: Vec::new(), deeds: Vec::new(), ..small });
    println!("shrunk from {}", summary(seed, &outcome));
    let queues = if arguments.queues { "--queues " } else { "" };
    println!("replay: cargo run --profile sim -p kvorum-sim -- {queues}--seed {seed}");
}

#[expect(clippy::disallowed_methods, reason = "the search is limited by real time, which no run can observe")]
fn swarm(limit: Duration, arguments: &Arguments) -> ExitCode {
    let begun = std::time::Instant::now();
    let (mut runs, mut commits, mut operations, mut told) = (0_u64, 0, 0, 0);
    let mut seed = arguments.from;
    while arguments.upto.is_none_or(|upto| seed <= upto) && begun.elapsed() < limit {
        let outcome = arguments.run(seed, false);
        runs += 1;
        commits += outcome.commits;
        operations += outcome.operations;
        if outcome.failure.is_some() {
            println!("{}", summary(seed, &outcome));
            explain(seed, arguments);
            return ExitCode::FAILURE;
        }
        if begun.elapsed().as_secs() / 5 > told {
            told = begun.elapsed().as_secs() / 5;
            eprintln!(
                "{:>4} s: {runs} runs, {operations} operations, {commits} commits, next seed {}",
                told * 5,
                seed + 1
            );
        }
        seed += 1;
    }
    println!(
        "{runs} runs, {operations} operations, {commits} commits in {:.0} s: all guarantees held",
        begun.elapsed().as_secs_f64()
    );
    ExitCode::SUCCESS
}
