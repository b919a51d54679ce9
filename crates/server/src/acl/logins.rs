//! Failed logins: counted, and logged with the client's address. The input itself is never logged:
//! users sometimes type the password in place of the user name.

use crate::base::counters::read;
use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// Rate limit, so that password guessing does not fill the log.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct FailedLogins {
    failed: AtomicU64,
    /// The time at which a failed login was last logged, and the number of failed logins up to then.
    last_logged: Mutex<Option<(Instant, u64)>>,
}

impl FailedLogins {
    /// Counts a login with a wrong password or an unknown user. Logs at most one warning per `LOG_INTERVAL`, with the
    /// number of failures since the previous one.
    pub(crate) fn fail(&self, client: IpAddr, now: Instant) {
        let failed = self.failed.fetch_add(1, Relaxed) + 1;
        let mut last_logged = self.last_logged.lock();
        if last_logged.is_some_and(|(last, _)| now.duration_since(last) < LOG_INTERVAL) {
            return;
        }

        let since = failed - last_logged.map_or(0, |(_, before)| before);
        *last_logged = Some((now, failed));
        drop(last_logged);

        tracing::warn!(event = "login_failed", %client, failed = since, "a login failed");
    }

    pub(crate) fn failed(&self) -> u64 {
        read(&self.failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_failure_is_counted_and_logging_is_rate_limited() {
        let logins = FailedLogins::default();
        let (client, begun) = (IpAddr::from([127, 0, 0, 1]), crate::base::time::now());
        (0..1000).for_each(|_| logins.fail(client, begun));
        assert_eq!((logins.failed(), *logins.last_logged.lock()), (1000, Some((begun, 1))));
        logins.fail(client, begun + LOG_INTERVAL);
        assert_eq!(*logins.last_logged.lock(), Some((begun + LOG_INTERVAL, 1001)));
    }
}
