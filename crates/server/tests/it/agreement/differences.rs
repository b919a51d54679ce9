//! The intended differences between paths. The manual lists them in `docs/reference/consistency.md`.

use super::cases::{Case, has_fast_path, is_divisible};
use super::outcomes::Outcome;
use super::places::{AVAILABLE, Path, Place};
use super::ways::Way;
use kvorum_model::{Flags, Group};

/// Returns whether a path accepts a call.
pub(super) fn is_accepted(path: Path, case: &Case) -> bool {
    let spec = case.spec;
    let keeps_siblings = false;
    let is_available = case.with_args(|args| spec.check_available(args, keeps_siblings)).is_ok()
        && case.fixtures.iter().all(|fixture| fixture.group.is_none_or(|group| group == Group::String));

    let refusals = [
        path.way.is_for_reads() && spec.is_write(),
        path.way == Way::Strings && !has_fast_path(spec),
        path.way == Way::ManyKeys && !is_divisible(spec),
        path.way.is_script() && spec.flags.has(Flags::NOSCRIPT),
        // The version of a write across groups is known only after its commit.
        path.way.is_script() && path.place == Place::Groups && spec.reports_version && spec.is_write(),
        path.settings == AVAILABLE && !is_available,
    ];
    !refusals.contains(&true)
}

/// Removes from an outcome, or from that of the reference, what is meant to differ on a path.
pub(super) fn remove_differences(path: Path, is_reference: bool, case: &Case, outcome: &mut Outcome) {
    // A key that was absent in the past causes no notification now.
    if !path.has_events() || is_reference && path.way == Way::AsOf {
        outcome.events.iter_mut().for_each(Vec::clear);
    }
    // As in Redis, a script gets the members of a set in lexical order if `SORT` is told not to sort.
    if path.way.is_script()
        && case.spec.name.starts_with("sort")
        && case.fixtures.iter().any(|fixture| fixture.group == Some(Group::Set))
        && case.call.windows(2).any(|pair| pair[0] == b"BY" && !pair[1].contains(&b'*'))
    {
        outcome.reply.clear();
    }
    // The record of a transaction across groups is written before its versions are known.
    if path.place == Place::Groups
        && case.spec.reports_version
        && outcome.retry.last().is_some_and(|version| version == "0")
    {
        outcome.retry.clear();
    }
    // The idle time of a claimed entry, which follows its value, depends on when the call runs.
    if case.spec.name == "xreadgroup" && case.call.iter().any(|word| word == b"CLAIM") {
        for reply in [&mut outcome.reply, &mut outcome.retry] {
            for index in 2..reply.len() {
                if reply[index - 2] == "field" {
                    reply[index].clear();
                }
            }
        }
    }
    if path.way == Way::StaleRead && case.spec.flags.has(Flags::LABELLED) {
        outcome.reply.retain(|label| label != "stable" && !label.starts_with("stale:"));
    }
}
