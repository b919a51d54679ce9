//! Makes the writers of a key wait while a long command depends on it.
//!
//! A request gets a *turn*, an increasing number, when it first holds or waits. It waits only for holds with
//! an earlier turn, so requests can neither deadlock nor starve.

use kvorum_catalog::boot_time::now;
use kvorum_catalog::namespace::NamespaceId;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Notify;

/// The time after which a hold is ignored if its request makes no progress, for example because its client
/// does not read earlier replies.
const IDLE_MICROS_MAX: u64 = 2_000_000;

/// How often a waiting request checks whether a hold has lapsed.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// The keys that long commands hold. Their number is bounded by that of the requests in progress.
#[derive(Debug, Default)]
pub(crate) struct KeyHolds {
    all: Mutex<Vec<Arc<HeldKeys>>>,
    /// The length of `all`, which every write checks.
    count: AtomicUsize,
    next_turn: AtomicU64,
    released: Notify,
}

#[derive(Debug)]
struct HeldKeys {
    turn: u64,
    namespace: NamespaceId,
    keys: HashSet<Vec<u8>>,
    /// The moment, in microseconds, from which the hold is ignored.
    lapses_at: AtomicU64,
}

/// Holds keys until it is dropped.
#[derive(Debug)]
pub(crate) struct Hold {
    holds: Arc<KeyHolds>,
    held: Arc<HeldKeys>,
}

/// A request's wait for the holds on its keys that have an earlier turn.
#[derive(Debug)]
pub(crate) struct TurnWait {
    pub(crate) turn: u64,
    pub(crate) namespace: NamespaceId,
    pub(crate) keys: Vec<Vec<u8>>,
    /// The request's own hold on the keys, if it is a long command.
    pub(crate) hold: Option<Hold>,
}

impl KeyHolds {
    pub(crate) fn is_empty(&self) -> bool {
        self.count.load(Relaxed) == 0
    }

    pub(crate) fn next_turn(&self) -> u64 {
        self.next_turn.fetch_add(1, Relaxed)
    }

    pub(crate) fn hold(self: &Arc<Self>, turn: u64, namespace: NamespaceId, keys: &[Vec<u8>]) -> Hold {
        let lapses_at = AtomicU64::new(now().0 + IDLE_MICROS_MAX);
        let held = Arc::new(HeldKeys { turn, namespace, keys: keys.iter().cloned().collect(), lapses_at });
        self.all.lock().push(Arc::clone(&held));
        self.count.fetch_add(1, Relaxed);
        Hold { holds: Arc::clone(self), held }
    }

    /// Returns whether a request must wait before it writes `key`. A request without a turn comes last.
    pub(crate) fn blocks(&self, turn: Option<u64>, namespace: NamespaceId, key: &[u8]) -> bool {
        let is_earlier = |held: &HeldKeys| turn.is_none_or(|turn| held.turn < turn);
        let all = self.all.lock();
        all.iter().any(|held| {
            is_earlier(held) && held.has(namespace, key) && now().0 < held.lapses_at.load(Relaxed)
        })
    }

    /// Returns whether a running long command holds a key of the namespace that `is_wanted` accepts.
    pub(crate) fn blocks_any(&self, namespace: NamespaceId, is_wanted: impl Fn(&[u8]) -> bool) -> bool {
        let blocks = |held: &Arc<HeldKeys>| {
            held.namespace == namespace
                && now().0 < held.lapses_at.load(Relaxed)
                && held.keys.iter().any(|key| is_wanted(key))
        };
        !self.is_empty() && self.all.lock().iter().any(blocks)
    }

    /// Returns whether a long command may still publish a collection under `key`. Lapsed holds count too.
    pub(crate) fn may_publish(&self, namespace: u16, key: &[u8]) -> bool {
        self.all.lock().iter().any(|held| held.namespace.id() == namespace && held.keys.contains(key))
    }

    /// Resolves when no earlier turn holds any of the keys.
    pub(crate) async fn wait(&self, wait: &TurnWait) {
        loop {
            let released = self.released.notified();
            if !wait.keys.iter().any(|key| self.blocks(Some(wait.turn), wait.namespace, key)) {
                return;
            }
            _ = tokio::time::timeout(CHECK_EVERY, released).await;
        }
    }
}

impl HeldKeys {
    fn has(&self, namespace: NamespaceId, key: &[u8]) -> bool {
        self.namespace == namespace && self.keys.contains(key)
    }
}

impl Hold {
    pub(crate) fn turn(&self) -> u64 {
        self.held.turn
    }

    pub(crate) fn covers(&self, namespace: NamespaceId, keys: &[Vec<u8>]) -> bool {
        keys.iter().all(|key| self.held.has(namespace, key))
    }

    /// Records whether the request is working or waiting for its turn. Otherwise the hold lapses soon.
    pub(crate) fn set_busy(&self, is_busy: bool) {
        self.held.lapses_at.store(if is_busy { u64::MAX } else { now().0 + IDLE_MICROS_MAX }, Relaxed);
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.holds.all.lock().retain(|held| !Arc::ptr_eq(held, &self.held));
        self.holds.count.fetch_sub(1, Relaxed);
        self.holds.released.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_active_holds_of_earlier_turns_block_a_writer() {
        let holds = Arc::new(KeyHolds::default());
        let [earlier, own, later] = [(); 3].map(|()| holds.next_turn());
        let hold = holds.hold(own, NamespaceId::ZERO, &[b"key".to_vec()]);
        hold.set_busy(true);
        let blocks = |turn| holds.blocks(turn, NamespaceId::ZERO, b"key");
        assert_eq!([Some(earlier), Some(own), Some(later), None].map(blocks), [false, false, true, true]);
        assert!(
            !holds.blocks(None, NamespaceId::ZERO, b"other")
                && !holds.blocks(None, NamespaceId::ENTITY, b"key")
        );
        hold.held.lapses_at.store(0, Relaxed);
        assert!(!blocks(None) && holds.may_publish(NamespaceId::ZERO.id(), b"key"));
        drop(hold);
        assert!(holds.is_empty() && !holds.may_publish(NamespaceId::ZERO.id(), b"key"));
    }
}
