//! Health problems of a node or cluster, as reported to other nodes and to operators.

use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// A health problem and its remedy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// A stable, machine-readable code, such as `read_only` or `node_unreachable`.
    pub code: Cow<'static, str>,
    /// The severity of the problem.
    pub severity: Severity,
    /// The affected node. `None` means the reporting node or the whole cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// A human-readable description.
    pub text: String,
    /// The action that an operator can take.
    pub remedy: String,
    /// The earliest time at which the problem is known to have existed, by the clock of the node that lists
    /// it.
    pub since: u64,
}

/// The severity of a problem, ordered from least to most severe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", from = "String")]
pub enum Severity {
    /// All requests are served, but another fault or the passage of time may change that.
    Warning,
    /// Some keys cannot be read or written, or a guarantee does not hold.
    Error,
    /// The node cannot serve reads or cannot serve writes, and so is not ready.
    Critical,
}

impl From<String> for Severity {
    /// Treats an unknown severity, as from a later release, as an error.
    fn from(word: String) -> Severity {
        match word.as_str() {
            "warning" => Severity::Warning,
            "critical" => Severity::Critical,
            _ => Severity::Error,
        }
    }
}

impl Severity {
    /// Returns the name of the severity.
    pub fn word(self) -> &'static str {
        match self {
            Severity::Warning => "warning",
            Severity::Error => "error",
            Severity::Critical => "critical",
        }
    }
}

impl Problem {
    /// Returns whether this problem prevents the node that lists it from serving reads or writes.
    pub fn is_unready(&self) -> bool {
        self.severity == Severity::Critical && self.node.is_none()
    }

    /// A problem for tests.
    #[cfg(any(test, feature = "testing"))]
    pub fn example() -> Problem {
        let (text, remedy) = ("the disk is full".to_owned(), "free some space".to_owned());
        Problem { code: "read_only".into(), severity: Severity::Critical, node: None, text, remedy, since: 7 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_of_another_node_does_not_affect_readiness() {
        let own = Problem::example();
        assert!(own.is_unready() && !Problem { node: Some("n2".into()), ..own }.is_unready());
    }

    #[test]
    fn a_severity_of_a_later_release_is_read_as_an_error() {
        for severity in [Severity::Warning, Severity::Error, Severity::Critical] {
            let word = serde_json::to_string(&severity).unwrap();
            assert_eq!(word, format!("\"{}\"", severity.word()));
            assert_eq!(serde_json::from_str::<Severity>(&word).unwrap(), severity);
        }
        assert_eq!(serde_json::from_str::<Severity>("\"dreadful\"").unwrap(), Severity::Error);
    }
}
