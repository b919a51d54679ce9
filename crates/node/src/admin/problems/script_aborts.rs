//! Reports scripts that keep exceeding a limit. Their programs usually retry for ever, and log nothing.

use super::Finding;
use kvorum_catalog::problem::Severity;
use kvorum_execute::settings::NodeSettings;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// The number of aborts from which a series is a problem.
const ABORTS_MIN: u64 = 3;

/// A series ends after this many times `stalled_after_ms` without an abort, which is five minutes.
const GAP_FACTOR: u32 = 10;

/// A limit that aborts scripts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ScriptLimit {
    /// The setting `max_script_time`.
    Time,
    /// A limit on sizes, most of which follow from the setting `memory`.
    Memory,
}

/// The latest series of aborts by each limit.
#[derive(Default)]
pub(crate) struct ScriptAborts(Mutex<BTreeMap<ScriptLimit, Series>>);

struct Series {
    count: u64,
    ends_at: Duration,
    /// The command and the client of the last abort.
    request: String,
}

impl ScriptAborts {
    pub(super) fn note(&self, limit: ScriptLimit, request: String, now: Duration, settings: &NodeSettings) {
        let ends_at = now + Duration::from_millis(settings.stalled_after_ms) * GAP_FACTOR;

        let mut all = self.0.lock();
        let earlier = all.get(&limit).filter(|series| now < series.ends_at).map_or(0, |series| series.count);
        all.insert(limit, Series { count: earlier + 1, ends_at, request });
    }

    /// Reports the limits that have aborted at least `ABORTS_MIN` scripts in a series that has not ended yet, if there
    /// are any.
    pub(super) fn look(&self, now: Duration) -> Option<Finding> {
        let mut parts = Vec::new();
        let mut settings = Vec::new();
        for (limit, Series { count, ends_at, request }) in self.0.lock().iter() {
            let (cause, setting) = match limit {
                ScriptLimit::Time => ("the setting max_script_time", "max_script_time"),
                ScriptLimit::Memory => ("a size limit", "the size limit (usually memory or max_value)"),
            };
            if *count >= ABORTS_MIN && now < *ends_at {
                parts.push(format!("{cause} has aborted {count} scripts, most recently {request}"));
                settings.push(setting);
            }
        }
        if parts.is_empty() {
            return None;
        }

        let remedy = format!(
            "let the script do less in one call, or raise {} on all nodes and restart them; the client's error names the exact limit",
            settings.join(" and ")
        );
        Some(Finding::new("scripts_aborted", Severity::Warning, parts.join("; "), remedy))
    }
}
