//! Reports that commands time out, whether or not another check knows why.

use super::Finding;
use kvorum_catalog::problem::Severity;
use parking_lot::Mutex;
use std::time::Duration;

/// A client that keeps trying gets an error at least this often.
const GAP_MAX: Duration = Duration::from_secs(6);

/// Errors that end within this time belong to one short interruption.
const SPAN_MIN: Duration = Duration::from_secs(4);

/// The latest series of commands that no group has accepted in time.
#[derive(Default)]
pub(crate) struct Timeouts(Mutex<Option<Series>>);

struct Series {
    first: Duration,
    last: Duration,
    group: String,
}

impl Timeouts {
    /// Records that a command for `group` has timed out at the monotonic time `now`.
    pub(crate) fn note(&self, now: Duration, group: String) {
        let mut series = self.0.lock();
        let first =
            series.as_ref().filter(|series| now <= series.last + GAP_MAX).map_or(now, |series| series.first);
        *series = Some(Series { first, last: now, group });
    }

    /// Reports that commands keep timing out: they have done so for at least `SPAN_MIN`, and last within `GAP_MAX`.
    pub(super) fn look(&self, now: Duration) -> Option<Finding> {
        let series = self.0.lock();
        let Series { group, .. } = series
            .as_ref()
            .filter(|series| now <= series.last + GAP_MAX && series.last >= series.first + SPAN_MIN)?;

        let text = format!("commands keep failing with TRYAGAIN, most recently for the group {group}");
        let remedy = "fix the other problems that are listed. If there are none, look for a long script or an overloaded leader in kvorum cluster status";
        Some(Finding::new("commands_time_out", Severity::Error, text, remedy).log_after(2 * GAP_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_and_recent_timeouts_are_reported() {
        let (timeouts, at) = (Timeouts::default(), Duration::from_secs);
        let is_reported_after = |second| {
            timeouts.note(at(second), "0/0-15".to_owned());
            timeouts.look(at(second)).is_some()
        };
        assert_eq!([10, 11, 20, 25].map(is_reported_after), [false, false, false, true]);
        assert!(timeouts.look(at(30)).is_some() && timeouts.look(at(32)).is_none());
    }
}
