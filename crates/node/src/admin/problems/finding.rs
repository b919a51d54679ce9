//! One problem, as a check reports it.

use kvorum_catalog::problem::Severity;
use std::time::Duration;

/// How long a problem that a failover can cause must last before it is logged. A cluster fails over within
/// three seconds of losing a node.
pub(super) const FAILOVER_WITHIN: Duration = Duration::from_secs(5);

/// A problem as a check finds it, without its start time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(super) code: &'static str,
    pub(super) severity: Severity,
    pub(super) node: Option<String>,
    pub(super) text: String,
    pub(super) remedy: String,
    /// How long the problem must last before it is logged. It is listed immediately.
    pub(super) timeout: Duration,
    /// The problem is logged again whenever this increases.
    pub(super) stage: usize,
    /// Whether the problem is only an error until it has lasted for `timeout`.
    pub(super) is_expected_to_pass: bool,
}

impl Finding {
    /// Creates a finding that concerns this node and is logged immediately.
    pub(crate) fn new(
        code: &'static str,
        severity: Severity,
        text: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Finding {
        let text = text.into();
        let remedy = remedy.into();
        Finding {
            code,
            severity,
            node: None,
            text,
            remedy,
            timeout: Duration::ZERO,
            stage: 0,
            is_expected_to_pass: false,
        }
    }

    /// Attributes the finding to another node. Each code has at most one problem per node.
    pub(crate) fn about(self, node: &str) -> Finding {
        Finding { node: Some(node.to_owned()), ..self }
    }

    /// Sets the stage of a problem that worsens over time. Each stage is logged.
    pub(crate) fn at_stage(self, stage: usize) -> Finding {
        Finding { stage, ..self }
    }

    /// Marks the problem as usually transient, so that it is logged only if it lasts for `timeout`.
    pub(crate) fn log_after(self, timeout: Duration) -> Finding {
        Finding { timeout, ..self }
    }
}
