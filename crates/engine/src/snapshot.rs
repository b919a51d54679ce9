//! Snapshots. A snapshot pins a sequence, and compaction preserves the data that is visible at it.

use crate::types::Sequence;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A consistent point-in-time view of all trees of a store. Its data stays readable until it is dropped.
#[derive(Clone)]
pub struct Snapshot {
    held: Arc<Held>,
}

struct Held {
    live: Arc<Snapshots>,
    sequence: Sequence,
    taken: Duration,
}

/// The live snapshots, counted by sequence and creation time.
#[derive(Default)]
pub(crate) struct Snapshots {
    live: Mutex<BTreeMap<(Sequence, Duration), usize>>,
}

impl Snapshots {
    /// Takes a snapshot at the sequence that `visible` returns. `visible` is called under the lock that
    /// compactions take to read the list, so no compaction misses the snapshot.
    pub(crate) fn take(self: &Arc<Self>, visible: impl FnOnce() -> Sequence, now: Duration) -> Snapshot {
        let mut live = self.live.lock();
        let sequence = visible();
        *live.entry((sequence, now)).or_default() += 1;
        Snapshot { held: Arc::new(Held { live: Arc::clone(self), sequence, taken: now }) }
    }

    /// Returns the distinct sequences of the live snapshots, in ascending order.
    pub(crate) fn sequences(&self) -> Vec<Sequence> {
        let mut sequences: Vec<_> = self.live.lock().keys().map(|(sequence, _)| *sequence).collect();
        sequences.dedup();
        sequences
    }

    /// Returns the highest sequence of a live snapshot.
    pub(crate) fn newest(&self) -> Option<Sequence> {
        self.live.lock().last_key_value().map(|((sequence, _), _)| *sequence)
    }

    /// Returns the creation time of the oldest live snapshot.
    pub(crate) fn oldest(&self) -> Option<Duration> {
        self.live.lock().keys().map(|(_, taken)| *taken).min()
    }
}

impl Snapshot {
    /// Returns the highest sequence that the snapshot sees.
    pub fn sequence(&self) -> Sequence {
        self.held.sequence
    }
}

impl Drop for Held {
    /// Unregisters the snapshot, so that compaction need no longer preserve what only it sees. Snapshots with the same
    /// sequence and creation time share one counted entry.
    fn drop(&mut self) {
        let mut live = self.live.live.lock();
        let key = (self.sequence, self.taken);
        if let Some(count) = live.get_mut(&key) {
            *count -= 1;
            if *count == 0 {
                live.remove(&key);
            }
        }
    }
}

impl std::fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Snapshot").field("sequence", &self.sequence()).finish()
    }
}
