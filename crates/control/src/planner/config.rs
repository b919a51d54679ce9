//! The settings of the planner that tests can change.

use super::policy::Limits;

/// The timeouts of the planner.
#[derive(Debug, Clone)]
pub(crate) struct PlannerConfig {
    /// A node is marked as down after this much silence.
    pub down_after_micros: u64,
    /// The replicas of a node are replaced after this much silence.
    pub replace_after_micros: u64,
    pub limits: Limits,
}

impl PlannerConfig {
    /// Returns the default timeouts, or shorter ones for tests: `stress` replaces silent nodes sooner, and `is_eager`
    /// lets light load cause splits, merges and moves.
    pub(crate) fn new(stress: bool, is_eager: bool) -> PlannerConfig {
        let usual = PlannerConfig { limits: Limits::new(is_eager), ..PlannerConfig::default() };
        if stress { PlannerConfig { replace_after_micros: 15_000_000, ..usual } } else { usual }
    }
}

impl Default for PlannerConfig {
    fn default() -> PlannerConfig {
        PlannerConfig {
            down_after_micros: 5_000_000,
            replace_after_micros: 600_000_000,
            limits: Limits::new(false),
        }
    }
}
