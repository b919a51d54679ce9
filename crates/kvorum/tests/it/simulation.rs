//! Runs a few seeds of the simulation of whole nodes. `scripts/simulate` runs many more with an optimized build.
#![cfg(all(target_os = "linux", target_env = "gnu"))]

use kvorum_testkit::sized;
use kvorum_trial::{Choices, Extent, Programs, Summary, search};
use std::io::ErrorKind;
use std::ops::Range;
use std::path::Path;

fn names(text: &str) -> Vec<String> {
    text.split(' ').map(str::to_owned).collect()
}

/// Runs seeds until one fails. Returns `None` if they are to be repeated, but this machine cannot replay them.
fn simulate(seeds: Range<u64>, choices: &Choices, repeats: bool) -> Option<Summary> {
    let programs = Programs::find(Some(Path::new(env!("CARGO_BIN_EXE_kvorum")))).expect("the built programs");
    let extent = Extent { seeds, time_max: None, failures_max: 1, jobs: 1, repeats };
    match search(&programs, choices, &extent, |_, _| {}) {
        Err(error) if error.kind() == ErrorKind::Unsupported => None,
        summary => Some(summary.expect("a search")),
    }
}

fn failures(summary: &Summary) -> Vec<String> {
    summary.failures.iter().map(|(plan, violation)| format!("{}: {violation}", plan.arguments())).collect()
}

#[test]
fn the_same_seed_gives_the_same_trace_and_no_violation() {
    let choices = Choices {
        workloads: Some(names("bank available")),
        faults: Some(names("kill power-loss partition regroup backup crash-at-step")),
        keep: Some(sized(vec![1], vec![1, 2, 3, 4])),
        ..Choices::default()
    };
    let Some(summary) = simulate(2..3, &choices, true) else {
        return eprintln!("NOT RUN: this machine does not allow fixed addresses");
    };
    assert_eq!(failures(&summary), [""; 0]);
    assert!(summary.reached.contains_key("event leader_changed"), "{:?}", summary.reached);
}

#[test]
#[cfg(debug_assertions)]
fn a_mutation_is_found() {
    let choices = Choices {
        workloads: Some(names("queues")),
        faults: Some(names("wipe-founder")),
        keep: Some(vec![1]),
        mutations: names("second-cluster"),
        ..Choices::default()
    };
    assert_eq!(failures(&simulate(0..8, &choices, false).unwrap()).len(), 1);
}

/// Runs one seed with one fault, and requires that an assertion has failed without a violation.
#[cfg(debug_assertions)]
fn survive(fault: &str, workloads: &str, standalone: bool) -> Summary {
    let choices = Choices {
        standalone,
        workloads: Some(names(workloads)),
        faults: Some(names(fault)),
        keep: Some(vec![1]),
        ..Choices::default()
    };
    let summary = simulate(5..6, &choices, false).expect("a search");
    assert_eq!(failures(&summary), [""; 0]);
    assert!(summary.reached.contains_key("event assertion_failed"), "{:?}", summary.reached);
    summary
}

/// Regression: every panic ended its process, so a request could end one node after the other.
#[test]
#[cfg(debug_assertions)]
fn a_panic_in_an_evaluation_fails_only_its_request_and_stores_nothing() {
    assert!(survive("failed-evaluation", "none", true).paths.contains_key("standalone"));
    assert!(survive("failed-evaluation", "none", false).paths.contains_key("across-groups"));
}

#[test]
#[cfg(debug_assertions)]
fn a_replica_that_panics_is_reported_and_reopened_while_its_node_serves() {
    assert!(survive("failed-replica", "increments", false).reached.contains_key("event replica_failed"));
}
