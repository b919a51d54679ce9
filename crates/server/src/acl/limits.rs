//! The limits of a user's connections and requests, which each node enforces by itself.

use bytes::Bytes;
use kvorum_model::{ErrorReply, parse_u64};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

pub(crate) const RULES: [&str; 2] = ["max-connections", "max-requests"];

/// The limits of a user.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Limits {
    pub(crate) connections: Option<NonZeroU32>,
    /// The requests per second. As many may arrive at once.
    pub(crate) requests: Option<NonZeroU32>,
}

impl Limits {
    /// Returns the limits after a rule such as `max-requests=100`, or `None` for any other rule. 0 removes a limit.
    pub(super) fn with(mut self, rule: &[u8]) -> Option<Limits> {
        let (name, value) = str::from_utf8(rule).ok()?.split_once('=')?;
        let index = RULES.iter().position(|known| known.eq_ignore_ascii_case(name))?;
        let limit = NonZeroU32::new(parse_u64(value.as_bytes())?.try_into().ok()?);

        // The fields are in the order of `RULES`.
        let field = [&mut self.connections, &mut self.requests].into_iter().nth(index)?;
        *field = limit;
        Some(self)
    }

    /// Returns the name and the value of each limit that is set.
    pub(super) fn named(self) -> impl Iterator<Item = (&'static str, NonZeroU32)> {
        RULES
            .into_iter()
            .zip([self.connections, self.requests])
            .filter_map(|(name, limit)| Some((name, limit?)))
    }

    pub(crate) fn is_set(self) -> bool {
        self != Limits::default()
    }
}

/// Puts `!` before the limits among a user's rules. Earlier releases then skip them, whereas an unknown rule would
/// take all rights from the user.
pub(super) fn stored_form(rules: &[u8]) -> Vec<u8> {
    let stored = |rule: &[u8]| {
        let is_limit = Limits::default().with(rule).is_some();
        let marker: &[u8] = if is_limit { b"!" } else { b"" };
        [marker, rule].concat()
    };
    rules.split(|byte| *byte == b' ').map(stored).collect::<Vec<_>>().join(&b' ')
}

/// What the users with limits are using on this node.
#[derive(Default)]
pub(crate) struct Usages(Mutex<BTreeMap<Bytes, Arc<Mutex<Usage>>>>);

#[derive(Default)]
struct Usage {
    connections: u32,
    /// The time at which the requests so far would have ended at the allowed rate.
    paid_until: Option<Instant>,
    /// The numbers of refusals, in the order of [`RULES`].
    refusals: [u64; 2],
}

/// A connection or an HTTP request that counts towards the limit of its user until this is dropped.
pub(crate) struct Seat(Arc<Mutex<Usage>>);

impl Drop for Seat {
    fn drop(&mut self) {
        self.0.lock().connections -= 1;
    }
}

impl Usages {
    fn of(&self, user: &Bytes) -> Arc<Mutex<Usage>> {
        Arc::clone(self.0.lock().entry(user.clone()).or_default())
    }

    /// Counts a connection until the returned seat is dropped, or refuses it if the user has reached `max-connections`.
    /// Returns no seat for a user without this limit.
    pub(crate) fn connect(&self, user: &Bytes, limits: Limits) -> Result<Option<Seat>, ErrorReply> {
        let Some(limit) = limits.connections else { return Ok(None) };

        let shared = self.of(user);
        let mut usage = shared.lock();
        if usage.connections >= limit.get() {
            // The refusals are counted in the order of `RULES`.
            usage.refusals[0] += 1;
            return Err(ErrorReply::new(format!(
                "LIMIT this user may have only {limit} connections to a node (max-connections)"
            )));
        }

        usage.connections += 1;
        Ok(Some(Seat(Arc::clone(&shared))))
    }

    /// Counts a request that arrives at the time `now`, or refuses it if the user has exceeded `max-requests`. The
    /// requests of one second may arrive at once.
    pub(crate) fn request(&self, user: &Bytes, limits: Limits, now: Instant) -> Result<(), ErrorReply> {
        let Some(limit) = limits.requests else { return Ok(()) };
        let second = Duration::from_secs(1);

        let usage = self.of(user);
        let mut usage = usage.lock();
        // Each request costs `1 / limit` seconds. It is refused if the requests so far would run more than a second
        // ahead.
        let paid_until = usage.paid_until.unwrap_or(now).max(now) + second / limit.get();
        if paid_until > now + second {
            drop(usage);
            return self.refuse_request(user, limits);
        }

        usage.paid_until = Some(paid_until);
        Ok(())
    }

    /// Counts a refusal by `max-requests` and returns its error, whatever the current rate is. Succeeds only for a user
    /// without that limit.
    pub(crate) fn refuse_request(&self, user: &Bytes, limits: Limits) -> Result<(), ErrorReply> {
        let Some(limit) = limits.requests else { return Ok(()) };
        self.of(user).lock().refusals[1] += 1;
        Err(ErrorReply::new(format!(
            "LIMIT this user may send only {limit} requests a second to a node (max-requests): nothing was executed"
        )))
    }

    /// Returns the refusals of each user, in the order of [`RULES`].
    pub(crate) fn refusals(&self) -> Vec<(Bytes, [u64; 2])> {
        self.0.lock().iter().map(|(user, usage)| (user.clone(), usage.lock().refusals)).collect()
    }

    /// Forgets the users that no longer exist.
    pub(crate) fn retain(&self, exists: impl Fn(&[u8]) -> bool) {
        self.0.lock().retain(|user, _| exists(user));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_gets_the_requests_of_one_second_at_once_and_further_ones_at_the_rate() {
        let (usages, limits) = (Usages::default(), Limits::default().with(b"max-requests=10").unwrap());
        let start = crate::base::time::now();
        let admitted_after = |ms| {
            let now = start + Duration::from_millis(ms);
            (0..100).filter(|_| usages.request(&"shop".into(), limits, now).is_ok()).count()
        };
        assert_eq!([0, 50, 300, 60_000].map(admitted_after), [10, 0, 3, 10]);
    }
}
