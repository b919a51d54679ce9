//! Measures the CPU time of scripts. Reading the thread's CPU clock is a system call, which would cost a short script
//! several percent of its time, so scripts that follow each other closely share one reading.

use kvorum_catalog::boot_time::{now, thread_cpu_micros};
use kvorum_sync::Moment;
use std::cell::Cell;
use std::time::Duration;

/// How long a reading is shared. A script's CPU time can appear shorter by this much.
const READING_MICROS_MAX: u64 = 200;

thread_local! {
    /// The time of the last reading, and the CPU time that the thread had used by then.
    static LAST_READING: Cell<Option<(Moment, u64)>> = const { Cell::new(None) };
}

/// Measures the CPU time of the thread that has started it.
pub(super) struct CpuTimer {
    begun: Moment,
    /// An upper bound for the CPU time that the thread had used at the start.
    begun_cpu_micros: u64,
}

impl CpuTimer {
    pub(super) fn start() -> CpuTimer {
        let begun = now();
        let recent =
            LAST_READING.get().filter(|(read_at, _)| begun.micros_since(*read_at) <= READING_MICROS_MAX);
        let (read_at, cpu_micros) = recent.unwrap_or_else(|| (begun, thread_cpu_micros()));
        LAST_READING.set(Some((read_at, cpu_micros)));
        CpuTimer { begun, begun_cpu_micros: cpu_micros + begun.micros_since(read_at) }
    }

    pub(super) fn used(&self) -> Duration {
        Duration::from_micros(thread_cpu_micros().saturating_sub(self.begun_cpu_micros))
    }

    pub(super) fn exceeds(&self, limit: Duration) -> bool {
        // The elapsed time is an upper bound for the CPU time, and cheaper to read.
        Duration::from_micros(now().micros_since(self.begun)) > limit && self.used() > limit
    }
}
