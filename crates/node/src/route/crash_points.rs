//! Lets the torture tool kill a node at a chosen step of a transaction across groups.

use crate::node::Node;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The exit status by which the tool recognizes such a crash.
const STATUS: i32 = 86;

/// The step and the count from `TORTURE_CRASH_AT=step:count`.
static CRASH_AT: LazyLock<Option<(String, AtomicU64)>> = LazyLock::new(|| {
    let text = std::env::var("TORTURE_CRASH_AT").ok()?;
    let (step, count) = text.split_once(':')?;
    Some((step.to_owned(), AtomicU64::new(count.parse().ok()?)))
});

/// Ends the process if the node has the setting `stress` and has reached the chosen step often enough.
pub(super) fn reach(node: &Node, step: &str) {
    let is_due = |(chosen, left): &(String, AtomicU64)| chosen == step && left.fetch_sub(1, Relaxed) == 1;
    if node.inner.settings.stress && CRASH_AT.as_ref().is_some_and(is_due) {
        std::process::exit(STATUS);
    }
}
