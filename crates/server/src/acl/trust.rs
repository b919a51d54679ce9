//! The period for which a node may use its local copy of the cluster's ACL users.
//!
//! A node that has just started or resumed from a pause may have missed a new password. Its clients wait
//! until it has compared its users with those of its cluster, or has found that it cannot. They also wait until it has reconciled
//! the users with new credentials in its settings.

use crate::base::time;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;
use tokio::time::Instant;

/// How long a request waits for the node to catch up with changes to users.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The interval at which a waiting request checks whether the node has caught up with changes to users.
pub(crate) const POLL_EVERY: Duration = Duration::from_millis(10);

/// The error for a request that timed out waiting for the node to catch up with changes to users.
pub(crate) const NO_USERS: &str = "LOADING the node has not loaded its users yet";

/// The deadline until which the node may use its copy of the users. A background task extends it. Requests
/// compare it with the clock themselves, because after the process was paused they may run before that task
/// does.
pub(crate) struct Trust {
    origin: Instant,
    /// The time until which the node may use its copy of the ACL users, in milliseconds since this struct was
    /// created. `u64::MAX` on a standalone node, whose users are always current.
    until_ms: AtomicU64,
    /// Set until the users have been reconciled with the settings with which the node has started.
    is_withheld: AtomicBool,
}

impl Default for Trust {
    fn default() -> Trust {
        Trust { origin: time::now(), until_ms: AtomicU64::new(u64::MAX), is_withheld: AtomicBool::new(false) }
    }
}

impl Trust {
    /// Returns whether the node may use its copy of the users for clients now.
    pub(crate) fn holds(&self) -> bool {
        self.is_checked() && !self.is_withheld()
    }

    pub(crate) fn is_withheld(&self) -> bool {
        self.is_withheld.load(SeqCst)
    }

    pub(crate) fn set_withheld(&self, is_withheld: bool) {
        self.is_withheld.store(is_withheld, SeqCst);
    }

    /// Waits, without a time limit, until the node has checked its copy of the users.
    pub(crate) async fn checked(&self) {
        while !self.is_checked() {
            tokio::time::sleep(POLL_EVERY).await;
        }
    }

    /// Returns whether the last check of the node's copy of the users is still valid.
    pub(crate) fn is_checked(&self) -> bool {
        let until_ms = self.until_ms.load(SeqCst);
        until_ms == u64::MAX || self.ms_from_now(Duration::ZERO) < until_ms
    }

    /// Allows the node to use its copy of the users for `duration` from now, and no longer.
    pub(crate) fn set(&self, duration: Duration) {
        self.until_ms.store(self.ms_from_now(duration), SeqCst);
    }

    /// Waits, for a limited time, until the node may use its copy of the users. Returns `false` on a timeout.
    pub(crate) async fn wait(&self) -> bool {
        let deadline = time::now() + WAIT_MAX;
        while !self.holds() {
            if time::now() >= deadline {
                return false;
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
        true
    }

    fn ms_from_now(&self, duration: Duration) -> u64 {
        u64::try_from((time::now() + duration).duration_since(self.origin).as_millis()).unwrap_or(u64::MAX)
    }
}
