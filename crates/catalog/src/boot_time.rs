//! The clock for leases and timeouts. It is monotonic and keeps counting while the machine is suspended.

use kvorum_sync::Moment;
use rustix::time::{ClockId, Timespec, clock_gettime};

const MICROS_PER_SECOND: u64 = 1_000_000;
const NANOS_PER_MICRO: u64 = 1000;

/// The clock that includes suspension.
#[cfg(any(target_os = "linux", target_os = "android"))]
const CLOCK: ClockId = ClockId::Boottime;

/// On these systems the monotonic clock includes suspension.
#[cfg(not(any(target_os = "linux", target_os = "android")))]
const CLOCK: ClockId = ClockId::Monotonic;

/// Returns the current time, in microseconds since boot.
pub fn now() -> Moment {
    moment(clock_gettime(CLOCK))
}

/// Returns the CPU time that the calling thread has used, in microseconds. Unlike [`now`], this makes a
/// system call.
pub fn thread_cpu_micros() -> u64 {
    moment(clock_gettime(ClockId::ThreadCPUTime)).0
}

/// Converts a clock reading to microseconds. A negative part counts as zero.
fn moment(time: Timespec) -> Moment {
    let part = |number: i64| u64::try_from(number).unwrap_or(0);
    Moment(
        part(time.tv_sec)
            .saturating_mul(MICROS_PER_SECOND)
            .saturating_add(part(time.tv_nsec) / NANOS_PER_MICRO),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_are_in_microseconds_and_never_decrease() {
        assert_eq!(moment(Timespec { tv_sec: 3, tv_nsec: 4_999 }), Moment(3_000_004));
        let first = now();
        assert!(first > Moment(0) && now() >= first);
    }
}
