//! Reports that clients write more than flushes and compactions sustain, which is no fault of the disk.

use super::Finding;
use kvorum_catalog::problem::Severity;
use parking_lot::Mutex;
use std::ops::RangeInclusive;
use std::time::Duration;

/// An overload has ended if no writer has had to pause for this long.
const GAP_MAX: Duration = Duration::from_secs(15);

/// A shorter overload is a burst, which needs no attention.
const SPAN_MIN: Duration = Duration::from_secs(60);

/// The latest period in which writers had to pause.
#[derive(Default)]
pub(crate) struct WriteOverload(Mutex<Option<RangeInclusive<Duration>>>);

impl WriteOverload {
    /// Records whether writers are being delayed, and reports an overload once that has gone on for `SPAN_MIN` without
    /// a gap of more than `GAP_MAX`. `pause` is the time for which a large write would be delayed now.
    pub(super) fn look(&self, pause: Duration, now: Duration) -> Option<Finding> {
        let mut period = self.0.lock();
        period.take_if(|period| now > *period.end() + GAP_MAX);
        if !pause.is_zero() {
            let start = period.as_ref().map_or(now, |period| *period.start());
            *period = Some(start..=now);
        }

        let period = period.as_ref()?;
        let has_lasted = *period.end() >= *period.start() + SPAN_MIN;
        let text =
            "writes are slowed down, because they arrive faster than this node can flush and compact them";
        let remedy = "this is normal during a bulk load; otherwise raise the setting memory, which reduces compaction, or add cores, faster disks or nodes";
        has_lasted.then(|| Finding::new("write_overload", Severity::Warning, text, remedy))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_overload_is_reported() {
        let overload = WriteOverload::default();
        let is_reported = |pause_ms, second| {
            overload.look(Duration::from_millis(pause_ms), Duration::from_secs(second)).is_some()
        };

        assert!(!(0..50).chain(100..160).any(|second| is_reported(second % 2, second)));
        assert!(is_reported(5, 165));
        assert!(is_reported(0, 170));
        assert!(!is_reported(0, 190));
    }
}
