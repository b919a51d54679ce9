//! Tests of the command line and of the preloaded library. Those that run nodes are in the crate `kvorum`, which
//! builds that program.
#![cfg(all(target_os = "linux", target_env = "gnu"))]

mod memory;

use std::process::Command;

/// Returns the exit status and the output. The program under test is never started.
fn trial(arguments: &str) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kvorum-trial"));
    let output = command.arg("--program").arg("/bin/sh").args(arguments.split(' ')).output();
    let output = output.expect("the program starts");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[test]
fn the_list_names_the_workloads_and_the_faults() {
    let (status, text) = trial("--list");
    assert_eq!(status, Some(0), "{text}");
    assert!(text.contains("  bank ") && text.contains("  power-loss "), "{text}");
}

/// A mistyped name must not give a search that passes because it tests nothing.
#[test]
fn unknown_names_and_empty_ranges_are_refused() {
    for (arguments, reason) in [
        ("--seed 1 --workloads bnak", "bnak is unknown"),
        ("--seeds 0..2 --faults kil", "kil is unknown"),
        ("--mutations absent", "this build has no bug absent"),
        ("--seed 1 --keep 99", "seed 1 has no fault 99"),
        ("--seed 1 --workloads bank,bank", "named twice"),
        ("--seed 1 --faults crash-at-step", "needs an operation"),
        ("--seed 1 --standalone --faults partition", "partition needs a cluster"),
        ("--failures 0", "zero"),
        ("--seeds 5..5", "the range is empty"),
    ] {
        let (status, text) = trial(arguments);
        assert_eq!(status, Some(2), "{arguments}: {text}");
        assert!(text.contains(reason), "{arguments}: {text}");
    }
}
