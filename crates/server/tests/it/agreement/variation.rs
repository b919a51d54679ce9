//! Removes from an outcome what varies even between two runs on the same path: times, versions and random choices.

use super::cases::Case;
use super::outcomes::Outcome;
use super::values::is_error;
use kvorum_model::{Group, Run};

const RANDOM: [&str; 5] = ["spop", "srandmember", "hrandfield", "zrandmember", "randomkey"];
const DAY_MS: u64 = 86_400_000;

pub(super) fn remove_variation(case: &Case, outcome: &mut Outcome, begun_ms: u64) {
    let spec = case.spec;
    // A retry must repeat even the random parts of a reply.
    if outcome.retry == outcome.reply {
        outcome.retry.clear();
    }
    let is_random = RANDOM.contains(&spec.name);
    let dumps_times = spec.name == "dump" && case.fixtures[0].group == Some(Group::Stream);
    if is_error(&outcome.reply) && outcome.reply[0].contains("CONFLICT") {
        outcome.reply[0].retain(|letter| !letter.is_ascii_digit());
    }
    if !is_error(&outcome.reply) {
        for value in outcome.reply.iter_mut().filter(|value| *value != "nil") {
            let has_varying_numbers =
                spec.reports_version || spec.tips.contains(&"nondeterministic_output") && !spec.is_write();
            if is_random || dumps_times || has_varying_numbers && value.parse::<u64>().is_ok() {
                *value = "any".to_owned();
            }
        }
    }
    if matches!(spec.run, Run::Keyspace(_)) {
        outcome.reply.sort();
    }
    if is_random && spec.is_write() {
        outcome.stored.iter_mut().flatten().for_each(String::clear);
    }
    for value in outcome.reply.iter_mut().chain(outcome.stored.iter_mut().flatten()) {
        // The ids of stream entries begin with a time too.
        let time_ms = value.split('-').next().and_then(|digits| digits.parse::<u64>().ok());
        if let Some(days @ ..100) = time_ms.map(|time_ms| (time_ms.abs_diff(begun_ms) + DAY_MS / 2) / DAY_MS)
        {
            *value = format!("in {days} days");
        }
    }
}
