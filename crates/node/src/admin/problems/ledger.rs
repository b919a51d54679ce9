//! Tracks when each problem began, and logs one line at its start and one at its end.

use super::Finding;
use kvorum_catalog::problem::{Problem, Severity};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// The identity of a problem: its code and the node that it concerns.
type Key = (&'static str, Option<String>);

/// The problems that were found by the last check.
#[derive(Default)]
pub(crate) struct ProblemTracker(Mutex<BTreeMap<Key, TrackedProblem>>);

#[derive(Debug, Clone)]
struct TrackedProblem {
    /// The start of the problem on the monotonic clock.
    began: Duration,
    since_unix_ms: u64,
    is_logged: bool,
    stage: usize,
    text: String,
}

/// A line for the log.
#[derive(Debug, PartialEq, Eq)]
struct Line {
    /// The problem's code.
    event: String,
    /// The node that the problem concerns.
    peer: Option<String>,
    /// `None` if the problem has ended.
    severity: Option<Severity>,
    text: String,
}

impl ProblemTracker {
    /// Records all findings of the latest health check, logs the problems that began or ended, and returns
    /// the current problems. `now` is the monotonic time and `unix_ms` the wall clock time.
    pub(super) fn note(&self, found: Vec<Finding>, now: Duration, unix_ms: u64) -> Vec<Problem> {
        let mut lines = Vec::new();
        let problems = update_problems(&mut self.0.lock(), found, now, unix_ms, &mut lines);
        for line in lines {
            line.log();
        }
        problems
    }
}

impl Line {
    fn log(self) {
        let Line { event, peer, severity, text } = self;
        match severity {
            Some(Severity::Warning) => tracing::warn!(event, peer, "{text}"),
            Some(Severity::Error | Severity::Critical) => tracing::error!(event, peer, "{text}"),
            None => tracing::info!(event, peer, "{text}"),
        }
    }
}

/// Replaces `known` with the problems that were `found`, and adds the log lines that are due to `lines`. Returns the
/// current problems. One is logged once it has lasted for its `timeout`, and again when its stage (the degree to which
/// it has worsened) rises. Its end is logged only if its start was.
fn update_problems(
    known: &mut BTreeMap<Key, TrackedProblem>,
    found: Vec<Finding>,
    now: Duration,
    unix_ms: u64,
    lines: &mut Vec<Line>,
) -> Vec<Problem> {
    let mut before = std::mem::take(known);
    let mut problems = Vec::with_capacity(found.len());
    for Finding { code, severity, node, text, remedy, timeout, stage, is_expected_to_pass } in found {
        let key = (code, node.clone());
        let new = || TrackedProblem {
            began: now,
            since_unix_ms: unix_ms,
            is_logged: false,
            stage,
            text: String::new(),
        };

        let mut entry = before.remove(&key).unwrap_or_else(new);
        let has_lasted = now.saturating_sub(entry.began) >= timeout;
        // A problem that is expected to pass, such as a failover, is not critical until it has lasted for its timeout.
        let severity =
            if is_expected_to_pass && !has_lasted { severity.min(Severity::Error) } else { severity };
        let has_unlogged_stage = !entry.is_logged || stage > entry.stage;
        if has_unlogged_stage && has_lasted {
            entry.is_logged = true;
            entry.stage = stage;
            lines.push(Line {
                event: code.to_owned(),
                peer: node.clone(),
                severity: Some(severity),
                text: format!("{text}: {remedy}"),
            });
        }

        entry.text.clone_from(&text);
        let since = entry.since_unix_ms;
        known.insert(key, entry);
        problems.push(Problem { code: code.into(), severity, node, text, remedy, since });
    }

    // What remains in `before` has not been found again, and has therefore ended.
    for ((code, peer), ended) in before.into_iter().filter(|(_, ended)| ended.is_logged) {
        let seconds = now.saturating_sub(ended.began).as_secs();
        let text = format!("resolved after {seconds} s: {}", ended.text);
        lines.push(Line { event: format!("{code}_over"), peer, severity: None, text });
    }

    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn silent(node: &str) -> Finding {
        let finding =
            Finding::new("node_unreachable", Severity::Warning, format!("{node} is silent"), "start it");
        finding.about(node).log_after(5 * SECOND)
    }

    #[test]
    fn a_problem_is_listed_at_once_and_logged_once_when_it_lasts() {
        let (mut known, mut lines) = (BTreeMap::new(), Vec::new());
        for second in 0..20 {
            let found = vec![silent("n2")];
            let problems =
                update_problems(&mut known, found, second * SECOND, 1000 + u64::from(second), &mut lines);
            assert_eq!(problems.iter().map(|problem| problem.since).collect::<Vec<_>>(), [1000]);
            assert_eq!(lines.len(), usize::from(second >= 5), "after {second} s");
        }
        assert_eq!(update_problems(&mut known, Vec::new(), 20 * SECOND, 0, &mut lines), []);
        let line = |event: &str, severity, text: &str| Line {
            event: event.into(),
            peer: Some("n2".into()),
            severity,
            text: text.into(),
        };
        let begins = line("node_unreachable", Some(Severity::Warning), "n2 is silent: start it");
        assert_eq!(lines, [begins, line("node_unreachable_over", None, "resolved after 20 s: n2 is silent")]);
    }

    #[test]
    fn a_problem_that_gets_worse_is_logged_again() {
        let (mut known, mut lines) = (BTreeMap::new(), Vec::new());
        for stage in [1, 1, 2, 2, 3] {
            update_problems(&mut known, vec![silent("n2").at_stage(stage)], 9 * SECOND, 1, &mut lines);
        }
        // The problem has only just been found, so it is not logged yet.
        assert_eq!(lines, []);
        for stage in [3, 4, 4] {
            update_problems(&mut known, vec![silent("n2").at_stage(stage)], 20 * SECOND, 1, &mut lines);
        }
        assert_eq!(lines.len(), 2);
    }

    #[test]
    fn transient_problems_are_not_logged_and_are_tracked_per_node() {
        let (mut known, mut lines) = (BTreeMap::new(), Vec::new());
        update_problems(&mut known, vec![silent("n2"), silent("n3")], SECOND, 1, &mut lines);
        let problems = update_problems(&mut known, vec![silent("n3")], 2 * SECOND, 2, &mut lines);
        assert_eq!((problems.len(), problems[0].since), (1, 1));
        let problems =
            update_problems(&mut known, vec![silent("n2"), silent("n3")], 3 * SECOND, 3, &mut lines);
        assert_eq!(problems.iter().map(|problem| problem.since).collect::<Vec<_>>(), [3, 1], "it began anew");
        assert_eq!(lines, []);
    }
}
