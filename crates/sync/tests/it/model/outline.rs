//! Shows that the published outline of the algorithm loses an acknowledged write.

use super::properties::{CANCELLED, COMMITTED};
use super::rules::{Bounds, Rules};
use super::search::violation;
use super::state::Message;
use super::step::Action;

/// Checks that the published outline of the algorithm loses an acknowledged write. Item X is acknowledged in
/// one epoch. A second epoch leaves it *interrupted* (not yet replicated again) on a member that stops before
/// X reaches the others. The quorum of a third epoch includes a member of the second epoch that lacks X.
#[test]
fn outline_loses_interrupted() {
    let actions = violation(
        "the outline",
        Rules::OUTLINE,
        Bounds { items: 1, in_turn: true, ..Bounds::new(3, 1) },
        &[COMMITTED, CANCELLED],
    );
    let acknowledged =
        actions.iter().any(|action| matches!(action, Action::Deliver(Message::Acknowledge { .. }, _)));
    assert!(acknowledged, "the lost write was acknowledged by a follower");
}

/// Checks that the published outline loses an acknowledged write even with early promises, a fixed initial
/// log and unique op ids. The cause is therefore its handling of *interrupted* items, which only part of a
/// new leader's quorum has.
#[test]
fn interrupted_items_are_the_cause() {
    let rules = Rules { adopt_interrupted: false, ..Rules::FULL };
    violation("interrupted items after adoption", rules, Bounds::new(3, 1), &[COMMITTED]);
}
