//! Makes the writers of a key wait while a long command, a long script or a scan of all keys depends on it.
//!
//! A request gets a *turn*, an increasing number, when it first holds or waits. It waits only for holds with
//! an earlier turn, so requests can neither deadlock nor starve.

use kvorum_catalog::boot_time::now;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::{NamespaceId, ShardRange};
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

/// Keys of one namespace.
#[derive(Debug)]
pub(crate) enum KeySet {
    Named(NamespaceId, HashSet<Vec<u8>>),
    /// All keys of these shards, including those that do not exist yet.
    All(ShardRange),
}

impl KeySet {
    pub(crate) fn named<'k>(namespace: NamespaceId, keys: impl Iterator<Item = &'k [u8]>) -> KeySet {
        KeySet::Named(namespace, keys.map(<[u8]>::to_vec).collect())
    }

    fn contains(&self, namespace: NamespaceId, key: &[u8]) -> bool {
        match self {
            KeySet::Named(own, keys) => *own == namespace && keys.contains(key),
            KeySet::All(shards) => shards.contains(shard_of(namespace, key)),
        }
    }

    fn overlaps(&self, other: &KeySet) -> bool {
        match (self, other) {
            (KeySet::All(own), KeySet::All(shards)) => own.overlaps(*shards),
            (KeySet::Named(namespace, keys), other) | (other, KeySet::Named(namespace, keys)) => {
                keys.iter().any(|key| other.contains(*namespace, key))
            }
        }
    }

    /// Returns whether a hold on these keys makes one on `other` unnecessary. A hold on all keys does not replace
    /// one on named keys, because only a name protects the staged elements of a long command.
    fn covers(&self, other: &KeySet) -> bool {
        match (self, other) {
            (KeySet::All(own), KeySet::All(shards)) => own.covers(*shards),
            (KeySet::Named(own, all), KeySet::Named(namespace, keys)) => {
                own == namespace && keys.is_subset(all)
            }
            _ => false,
        }
    }
}

/// The keys that requests hold. Their number is bounded by that of the requests in progress.
#[derive(Debug, Default)]
pub struct KeyHolds {
    all: Mutex<Vec<Arc<HeldKeys>>>,
    /// The length of `all`, which every write checks.
    count: AtomicUsize,
    next_turn: AtomicU64,
    released: Notify,
}

#[derive(Debug)]
struct HeldKeys {
    turn: u64,
    keys: Arc<KeySet>,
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
pub struct TurnWait {
    pub(crate) turn: u64,
    pub(crate) keys: Arc<KeySet>,
    /// The request's own new hold on the keys, if it needs one.
    pub(crate) hold: Option<Hold>,
}

impl KeyHolds {
    pub(crate) fn is_empty(&self) -> bool {
        self.count.load(Relaxed) == 0
    }

    pub(crate) fn next_turn(&self) -> u64 {
        self.next_turn.fetch_add(1, Relaxed)
    }

    pub(crate) fn hold(self: &Arc<Self>, turn: u64, keys: &Arc<KeySet>) -> Hold {
        let lapses_at = AtomicU64::new(now().0 + IDLE_MICROS_MAX);
        let held = Arc::new(HeldKeys { turn, keys: Arc::clone(keys), lapses_at });
        self.all.lock().push(Arc::clone(&held));
        self.count.fetch_add(1, Relaxed);
        Hold { holds: Arc::clone(self), held }
    }

    /// Returns whether `is_wanted` accepts an active hold before `turn`. A request without a turn comes last.
    fn any_before(&self, turn: Option<u64>, is_wanted: impl Fn(&KeySet) -> bool) -> bool {
        let blocks = |held: &Arc<HeldKeys>| {
            turn.is_none_or(|turn| held.turn < turn)
                && is_wanted(&held.keys)
                && now().0 < held.lapses_at.load(Relaxed)
        };
        !self.is_empty() && self.all.lock().iter().any(blocks)
    }

    /// Returns whether a request must wait before it writes `key`.
    pub(crate) fn blocks(&self, turn: Option<u64>, namespace: NamespaceId, key: &[u8]) -> bool {
        self.any_before(turn, |held| held.contains(namespace, key))
    }

    /// Returns whether a request must wait before it writes some of `keys`.
    pub(crate) fn blocks_set(&self, turn: u64, keys: &KeySet) -> bool {
        self.any_before(Some(turn), |held| keys.overlaps(held))
    }

    /// Returns whether a request must wait before it writes any key at all in `shards`.
    pub fn blocks_shards(&self, turn: Option<u64>, shards: ShardRange) -> bool {
        self.any_before(turn, |held| matches!(held, KeySet::All(held) if held.overlaps(shards)))
    }

    /// Returns whether an active hold names `key`.
    pub fn names(&self, namespace: NamespaceId, key: &[u8]) -> bool {
        self.any_before(None, |held| matches!(held, KeySet::Named(..)) && held.contains(namespace, key))
    }

    /// Returns whether an active hold names a key of the namespace that `is_wanted` accepts.
    pub fn names_any(&self, namespace: NamespaceId, is_wanted: impl Fn(&[u8]) -> bool) -> bool {
        self.any_before(None, |held| {
            matches!(held, KeySet::Named(of, keys) if *of == namespace && keys.iter().any(|key| is_wanted(key)))
        })
    }

    /// Returns whether a long command may still publish a collection under `key`. Lapsed holds count too.
    pub fn may_publish(&self, namespace: u16, key: &[u8]) -> bool {
        let names = |held: &Arc<HeldKeys>| matches!(&*held.keys, KeySet::Named(of, keys) if of.id() == namespace && keys.contains(key));
        self.all.lock().iter().any(names)
    }

    /// Resolves when no earlier turn holds any of the keys.
    pub(crate) async fn wait(&self, wait: &TurnWait) {
        loop {
            let released = self.released.notified();
            if !self.blocks_set(wait.turn, &wait.keys) {
                return;
            }
            _ = tokio::time::timeout(CHECK_EVERY, released).await;
        }
    }
}

impl Hold {
    pub(crate) fn turn(&self) -> u64 {
        self.held.turn
    }

    pub(crate) fn keys(&self) -> Arc<KeySet> {
        Arc::clone(&self.held.keys)
    }

    pub(crate) fn covers(&self, keys: &KeySet) -> bool {
        self.held.keys.covers(keys)
    }

    pub(crate) fn is_on_all_keys(&self) -> bool {
        matches!(*self.held.keys, KeySet::All(..))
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

    fn named() -> Arc<KeySet> {
        Arc::new(KeySet::named(NamespaceId::ZERO, std::iter::once(&b"key"[..])))
    }

    #[test]
    fn only_active_holds_of_earlier_turns_block_a_writer() {
        let holds = Arc::new(KeyHolds::default());
        let [earlier, own, later] = [(); 3].map(|()| holds.next_turn());
        let hold = holds.hold(own, &named());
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

    #[test]
    fn a_hold_on_all_keys_blocks_its_namespace_but_does_not_replace_a_named_one() {
        let holds = Arc::new(KeyHolds::default());
        let [own, later] = [(); 2].map(|()| holds.next_turn());
        let shards = ShardRange::all_of(NamespaceId::ZERO);
        let hold = holds.hold(own, &Arc::new(KeySet::All(shards)));
        hold.set_busy(true);
        assert!(holds.blocks_set(later, &named()) && holds.blocks_shards(Some(later), shards));
        assert!(!holds.blocks_set(own, &named()) && !holds.blocks(None, NamespaceId::ENTITY, b"key"));
        assert!(!hold.covers(&named()) && !holds.may_publish(NamespaceId::ZERO.id(), b"key"));
    }
}
