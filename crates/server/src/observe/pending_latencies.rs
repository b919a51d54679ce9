//! The durations of executed commands whose replies may still have to wait for a commit.

use super::command_stats::CommandStats;
use kvorum_model::CommandSpec;
use kvorum_node::Request;
use std::time::Duration;

/// The number of recent groups that a command can join, so that alternating commands need few groups.
const OPEN_GROUPS: usize = 4;

/// The durations of one connection's buffered replies. Their number is bounded by the input between two flushes.
#[derive(Default)]
pub(crate) struct PendingLatencies(Vec<Group>);

/// Calls of one command that have the same duration.
struct Group {
    spec: &'static CommandSpec,
    each: Duration,
    calls: usize,
}

impl PendingLatencies {
    /// Adds requests that have each taken `each` so far.
    pub(crate) fn add_all(&mut self, requests: &[Request<'_>], each: Duration) {
        for alike in requests.chunk_by(|one, next| std::ptr::eq(one.spec, next.spec)) {
            if let Some(first) = alike.first() {
                self.add(first.spec, alike.len(), each);
            }
        }
    }

    pub(crate) fn add(&mut self, spec: &'static CommandSpec, calls: usize, each: Duration) {
        let mut open = self.0.iter_mut().rev().take(OPEN_GROUPS);
        match open.find(|group| std::ptr::eq(group.spec, spec) && group.each == each) {
            Some(group) => group.calls += calls,
            None => self.0.push(Group { spec, each, calls }),
        }
    }

    /// Moves the durations to the statistics, each with the whole wait for the commit.
    pub(crate) fn record(&mut self, stats: &CommandStats, commit: Duration) {
        for Group { spec, each, calls } in self.0.drain(..) {
            stats.latency(spec, calls, each + commit);
        }
        self.0.shrink_to(OPEN_GROUPS);
    }
}
