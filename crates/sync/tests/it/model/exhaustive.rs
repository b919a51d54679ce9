//! Exhaustive searches with all rules enabled. The state counts are listed in `docs/internals/strong.md`; if a count
//! changes, the model has changed.

use super::rules::{Bounds, Rules};
use super::search::exhaust;

#[test]
#[ignore = "a large search: .ci/run has a stage for it"]
fn three_epochs_one_write_each() {
    exhaust("three epochs", Rules::FULL, Bounds::new(3, 1));
}

#[test]
fn two_epochs_two_writes_each() {
    exhaust("two writes an epoch", Rules::FULL, Bounds::new(2, 2));
}

/// Checks all properties in a model where records are queued before they are durable, a crash loses the
/// queue, and a disk can be lost.
#[test]
fn queue_crash_and_wipe() {
    let bounds = Bounds { queue: true, crashes: 1, wipes: 1, ..Bounds::new(2, 1) };
    exhaust("queue, crash and wipe", Rules::FULL, bounds);
}

#[test]
fn reads_are_linearizable() {
    exhaust("reads", Rules::FULL, Bounds { reads: 2, ..Bounds::new(2, 1) });
}

/// Every run ends with the last nominated member as the leader, even if another member failed permanently
/// before the nomination.
#[test]
#[ignore = "a large search: .ci/run has a stage for it"]
fn a_nominated_manager_with_a_live_majority_leads() {
    exhaust("liveness", Rules::FULL, Bounds { deaths: 1, items: 1, ..Bounds::new(3, 1) });
}

/// A search with the bounds set by environment variables (`MODEL_EPOCHS`, `MODEL_WRITES`, `MODEL_ITEMS`,
/// `MODEL_CRASHES`, `MODEL_WIPES`, `MODEL_READS`, `MODEL_DEATHS`, `MODEL_QUEUE`). The defaults give a small
/// search.
#[test]
fn bounds_of_the_environment() {
    let number = |name: &str, default: u8| {
        std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
    };
    let bounds = Bounds {
        items: usize::from(number("MODEL_ITEMS", 8)),
        crashes: number("MODEL_CRASHES", 1),
        wipes: number("MODEL_WIPES", 0),
        reads: number("MODEL_READS", 0),
        deaths: number("MODEL_DEATHS", 0),
        queue: number("MODEL_QUEUE", 0) > 0,
        ..Bounds::new(number("MODEL_EPOCHS", 2), number("MODEL_WRITES", 1))
    };
    exhaust("bounds of the environment", Rules::FULL, bounds);
}
