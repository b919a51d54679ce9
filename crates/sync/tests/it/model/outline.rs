//! Shows that the published outline of the algorithm loses an acknowledged write.

use super::properties::{CANCELLED, COMMITTED};
use super::rules::{Bounds, Rules};
use super::search::violation;
use super::state::Message;
use super::step::Action;

/// Item X is acknowledged in one epoch. A second epoch leaves it *interrupted* on a member that stops before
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

/// The same write is lost even with early promises, a frozen basis and unique op ids, so the handling of
/// interrupted items is the cause.
#[test]
fn interrupted_items_are_the_cause() {
    let rules = Rules { adopt_interrupted: false, ..Rules::FULL };
    violation("interrupted items after adoption", rules, Bounds::new(3, 1), &[COMMITTED]);
}
