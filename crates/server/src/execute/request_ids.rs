//! Idempotency keys that the server generates for requests automatically.

use crate::base::time;
use bytes::Bytes;
use kvorum_node::OWN_KEYS;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::time::Instant;

/// The number of writes per second that get an optional ("spare") idempotency key although a lost reply would
/// lose no data. An idempotency key costs an extra entry in the shard and a lookup, which at this rate add
/// no noticeable load.
const SPARE_PER_SECOND: u64 = 1_000;

/// The maximum burst of optional idempotency keys after an idle period.
const SPARE_AT_ONCE: u64 = 100;

/// The length of the time windows in which plain writes (neither pops nor scripts) are counted to measure
/// their rate.
const WINDOW_MICROS: u64 = 250_000;

/// The number of plain writes (neither pops nor scripts) per time window above which they get no automatic
/// idempotency keys. The rate limit would cover at most a random quarter of the writes, which is not worth
/// their cost.
const FLOOD_WRITES: u64 = 4 * SPARE_PER_SECOND * WINDOW_MICROS / 1_000_000;

/// Generates idempotency keys that are unique across servers and across restarts.
pub(crate) struct RequestIds {
    prefix: [u64; 2],
    given: AtomicU64,
    begun: Instant,
    /// When the rate limit allows the next optional idempotency key, in microseconds since `begun`.
    spare_due: AtomicU64,
    /// The index of the current time window of `WINDOW_MICROS`, and the number of plain writes counted in it.
    window: AtomicU64,
    plain_writes: AtomicU64,
    /// The index of the time window from which plain writes get automatic idempotency keys again, after more
    /// than `FLOOD_WRITES` of them in one window have suspended that.
    flooded_until: AtomicU64,
}

impl Default for RequestIds {
    fn default() -> RequestIds {
        // The standard library seeds `RandomState` from the system's random numbers.
        let random = || RandomState::new().hash_one(0);
        RequestIds {
            prefix: [random(), random()],
            given: AtomicU64::new(0),
            begun: time::now(),
            spare_due: AtomicU64::new(0),
            window: AtomicU64::new(0),
            plain_writes: AtomicU64::new(0),
            flooded_until: AtomicU64::new(0),
        }
    }
}

impl RequestIds {
    /// Returns a new idempotency key.
    pub(crate) fn make(&self) -> Bytes {
        let [first, second] = self.prefix.map(u64::to_le_bytes);
        let number = self.given.fetch_add(1, Relaxed).to_le_bytes();
        Bytes::from([OWN_KEYS, &first, &second, &number].concat())
    }

    /// Takes one optional ("spare") idempotency key from the rate limit, and returns whether one was
    /// available at `now`.
    pub(crate) fn take_spare(&self, now: Instant) -> bool {
        const INTERVAL_MICROS: u64 = 1_000_000 / SPARE_PER_SECOND;

        let now = self.micros(now);
        let due = self.spare_due.load(Relaxed);
        if due > now {
            return false;
        }

        // Allowances that are older than a full burst are forfeited.
        let oldest_allowance = now.saturating_sub(SPARE_AT_ONCE * INTERVAL_MICROS);
        // Two threads may take the same allowance, which is harmless: the rate limit need not be exact.
        self.spare_due.store(due.max(oldest_allowance) + INTERVAL_MICROS, Relaxed);
        true
    }

    /// Like `take_spare`, but for a plain write (neither a pop nor a script). While plain writes exceed
    /// `FLOOD_WRITES` per time window they get no idempotency keys, which leaves the rate limit to pipelines
    /// of pops and scripts.
    pub(crate) fn take_spare_for_plain(&self, now: Instant) -> bool {
        let window = self.micros(now) / WINDOW_MICROS;
        if self.window.fetch_max(window, Relaxed) < window {
            self.plain_writes.store(0, Relaxed);
        }

        if self.plain_writes.fetch_add(1, Relaxed) == FLOOD_WRITES {
            // Suspend them for the rest of this window and all of the next.
            self.flooded_until.store(window + 2, Relaxed);
        }

        window >= self.flooded_until.load(Relaxed) && self.take_spare(now)
    }

    fn micros(&self, now: Instant) -> u64 {
        u64::try_from(now.saturating_duration_since(self.begun).as_micros()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_flood_of_plain_writes_leaves_the_spare_keys_to_others() {
        let ids = RequestIds::default();
        let at = |ms| ids.begun + Duration::from_millis(ms);
        let given = |second: u64, each_ms: usize| {
            let times = (second * 1000..(second + 1) * 1000).flat_map(|ms| std::iter::repeat_n(ms, each_ms));
            times.filter(|ms| ids.take_spare_for_plain(at(*ms))).count()
        };
        assert_eq!(given(1, 1), 1000);
        assert!(given(2, 10) < 250);
        assert_eq!(given(3, 10), 0);
        assert!(ids.take_spare(at(3_999)));
        assert_eq!((given(4, 1), given(5, 1)), (750, 1000), "a window after the flood");
    }

    #[test]
    fn spare_keys_are_rate_limited() {
        let ids = RequestIds::default();
        let given = |ms: u64| {
            let now = ids.begun + Duration::from_millis(ms);
            std::iter::repeat_with(|| ids.take_spare(now)).take_while(|has| *has).count() as u64
        };
        assert_eq!(given(10_000), SPARE_AT_ONCE + 1, "after a pause");
        assert_eq!((given(10_000), given(10_001)), (0, 1));
        assert_eq!((given(10_011), given(10_011)), (10, 0));
        assert!((10_012..11_012).map(given).sum::<u64>() == SPARE_PER_SECOND, "whatever is asked for");
    }
}
