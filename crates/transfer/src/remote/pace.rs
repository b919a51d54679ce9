//! Keeps the connections of a transfer together below the user's `max-requests`, once the server has named that limit.

use crate::clock;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The share of the limit that a transfer uses at most.
const SHARE: f64 = 0.9;

/// Further refusals show that others use the same account. Each multiplies the rate by this.
const BACK_OFF: f64 = 0.6;

/// The time without a refusal after which one such step is undone.
const RECOVER_AFTER: Duration = Duration::from_secs(10);

/// The time in which the server's allowance is refilled. Refusals within it stem from the same burst.
const REFILL: Duration = Duration::from_secs(1);

/// The number of slices into which the requests of a second are divided.
const SLICES_PER_SECOND: f64 = 10.0;

/// The rate of requests that the connections to one endpoint share. There is none until a request has been refused.
#[derive(Clone, Default)]
pub struct Pace(Arc<Mutex<Option<Rate>>>);

struct Rate {
    limit: u32,
    steps_down: i32,
    changed_at: Instant,
    /// The time from which the next slice may be sent.
    due: Instant,
}

/// Returns the requests a second that an error reply names, if it is a refusal because of their rate.
pub(super) fn limit_in(error: &str) -> Option<u32> {
    let (start, _) = error.strip_prefix("LIMIT ")?.split_once(" requests a second")?;
    start.rsplit(' ').next()?.parse().ok()
}

impl Pace {
    fn rate(&self) -> MutexGuard<'_, Option<Rate>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Slows down after the server has refused a request for exceeding `limit` requests a second. Each further refusal
    /// with the same limit lowers the rate by a step, unless it stems from the same burst.
    pub(super) fn note_refusal(&self, limit: u32, now: Instant) {
        let mut rate = self.rate();
        let steps_down = match &*rate {
            Some(rate) if now < rate.changed_at + REFILL => return,
            Some(rate) if rate.limit == limit => rate.steps_down + 1,
            _ => 0,
        };
        *rate = Some(Rate { limit, steps_down, changed_at: now, due: now + REFILL });
    }

    /// Waits until some of `wanted` requests may be sent, and returns their number.
    pub(super) fn admit(&self, wanted: usize) -> usize {
        let now = clock::now();
        let Some((count, due)) = self.reserve(wanted, now) else { return wanted };
        clock::pause(due.saturating_duration_since(now));
        count
    }

    /// Reserves the next slice of at most `wanted` requests, and returns their number and the time at which to send them.
    /// Returns `None` if the server has never refused a request, so that there is no limit.
    fn reserve(&self, wanted: usize, now: Instant) -> Option<(usize, Instant)> {
        let mut rate = self.rate();
        let rate = rate.as_mut()?;
        // Each period without a refusal undoes one of the steps by which the rate was lowered.
        if rate.steps_down > 0 && now >= rate.changed_at + RECOVER_AFTER {
            rate.steps_down -= 1;
            rate.changed_at = now;
        }

        let per_second = (f64::from(rate.limit) * SHARE * BACK_OFF.powi(rate.steps_down)).max(SHARE);
        let count = wanted.min((per_second / SLICES_PER_SECOND).ceil() as usize);
        let due = rate.due.max(now);
        rate.due = due + Duration::from_secs_f64(count as f64 / per_second);
        Some((count, due))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_follows_the_refusals() {
        let pace = Pace::default();
        let start = clock::now();
        let slice_at =
            |seconds| pace.reserve(5000, start + Duration::from_secs(seconds)).map(|(count, _)| count);
        assert_eq!(slice_at(0), None);

        let limit = limit_in("LIMIT this user may send only 1000 requests a second to a node").unwrap();
        pace.note_refusal(limit, start);
        pace.note_refusal(limit, start);
        assert_eq!(pace.reserve(5000, start), Some((90, start + REFILL)));

        pace.note_refusal(limit, start + 2 * REFILL);
        assert_eq!(slice_at(3), Some(54));
        assert_eq!(slice_at(20), Some(90));
        assert_eq!(limit_in("LIMIT this user may have only 3 connections to a node"), None);
    }
}
