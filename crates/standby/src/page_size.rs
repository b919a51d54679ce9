//! Chooses the size of the next page of changes.
//!
//! One request is in flight, so the size of a page limits the rate that a standby can follow. Pages grow while the standby
//! is behind. They shrink when they take long, because a request to a slow disk or over a narrow link must not time out.

use crate::messages::PAGE_BYTES;
use std::time::Duration;

const BYTES_MAX: u32 = 16 << 20;
/// A page takes at most this fraction of a node's memory, unless it has the initial size.
const MEMORY_DIVISOR: u64 = 64;
/// The time that a page should take at most.
const DURATION_MAX: Duration = Duration::from_secs(1);

/// Returns the size nearest to `bytes` that a node with this much memory allows.
pub(crate) fn allowed(bytes: u32, memory_bytes: u64) -> u32 {
    let affordable = u32::try_from(memory_bytes / MEMORY_DIVISOR).unwrap_or(u32::MAX);
    bytes.min(affordable).clamp(PAGE_BYTES, BYTES_MAX)
}

/// Returns the size to ask for after a request for `bytes`. It halves after a slow request, and doubles after a fast one
/// while the standby is behind.
pub(crate) fn next(bytes: u32, is_behind: bool, elapsed: Duration, memory_bytes: u64) -> u32 {
    let wanted = if elapsed > DURATION_MAX {
        bytes / 2
    } else if is_behind && elapsed < DURATION_MAX / 2 {
        bytes * 2
    } else {
        bytes
    };
    allowed(wanted, memory_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the size in MiB at which the pages of a standby that is behind settle.
    fn settled(first_mib: u32, mib_per_second: u32, memory_bytes: u64) -> u32 {
        let elapsed = |bytes: u32| Duration::from_secs((bytes >> 20).into()) / mib_per_second;
        (0..10).fold(first_mib << 20, |bytes, _| next(bytes, true, elapsed(bytes), memory_bytes)) >> 20
    }

    #[test]
    fn pages_grow_as_far_as_the_link_and_the_memory_allow() {
        assert_eq!(settled(4, 100, u64::MAX), 16);
        assert_eq!(settled(4, 100, 512 << 20), 8);
        assert_eq!(settled(4, 100, 64 << 20), 4);
        assert_eq!(settled(4, 10, u64::MAX), 8);
        assert_eq!(settled(16, 1, u64::MAX), 4);
        assert_eq!(next(PAGE_BYTES, false, Duration::ZERO, u64::MAX), PAGE_BYTES);
    }

    #[test]
    fn a_source_bounds_the_size_that_a_standby_asks_for() {
        assert_eq!(allowed(0, u64::MAX), PAGE_BYTES);
        assert_eq!(allowed(u32::MAX, u64::MAX), BYTES_MAX);
    }
}
