//! Compares the replies of two stores, apart from what Redis leaves open.

use super::super::grammar::Words;
use super::super::values::{Values, is_error};
use super::clock::{HOUR_MS, START_MS};
use super::data::COUNTER;
use super::programs::Program;
use kvorum_model::{Args, CommandSpec, resolve};

pub(super) fn spec_of(call: &Words) -> Option<&'static CommandSpec> {
    resolve(Args::new(&Vec::from_iter(call.iter().map(Vec::as_slice)))).ok()
}

/// Returns whether a reply depends on chance, the time, the age, the encoding, or the writer beside the program.
fn is_open(call: &Words) -> bool {
    let spec = spec_of(call).unwrap();
    let names = [
        "memory|usage",
        "object|idletime",
        "reap",
        "dump",
        "xinfo|stream",
        "xinfo|consumers",
        "httl",
        "hpttl",
    ];
    let is_count = spec.is_write() && call[1] == COUNTER.as_bytes();
    is_count
        || names.contains(&spec.name)
        || spec.tips.contains(&"nondeterministic_output") && !spec.is_write()
}

fn is_unordered(call: &Words) -> bool {
    spec_of(call).unwrap().tips.contains(&"nondeterministic_output_order")
}

pub(super) fn is_repeatable(call: &Words) -> bool {
    !is_open(call) && !is_unordered(call)
}

fn normalized(call: &Words, reply: &Values) -> Values {
    if is_open(call) && !is_error(reply) {
        return Vec::new();
    }

    let mut values = Vec::from_iter(reply.iter().map(|value| shortened(value)));
    if is_unordered(call) {
        values.sort();
    }
    values
}

/// Rounds a time of the test down to its hour, and abbreviates padding.
fn shortened(value: &str) -> String {
    let number = value.parse::<u64>().unwrap_or(0);
    let period = START_MS..START_MS + 1_000 * HOUR_MS;
    match [number, number.saturating_mul(1000)].into_iter().find(|time_ms| period.contains(time_ms)) {
        Some(time_ms) => format!("hour {}", (time_ms - START_MS) / HOUR_MS),
        None => value.replace(&"x".repeat(128), "…"),
    }
}

pub(super) fn assert_same(program: &Program, expected: &[Values], found: &[Values]) {
    // Both stores may have the same fault, so no program may fail as a whole.
    for replies in [expected, found] {
        assert_eq!(replies.len(), program.calls.len(), "{program}: {replies:?}");
    }

    for (index, call) in program.calls.iter().enumerate() {
        let text = call.join(&b' ').escape_ascii().to_string();
        assert_eq!(
            normalized(call, &found[index]),
            normalized(call, &expected[index]),
            "`{text:.100}` in {program}"
        );
    }
}
