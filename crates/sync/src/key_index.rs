//! An index from key hash to the last item that wrote the key, covering the items in the leader's memory.
//!
//! Only follower reads need it, so it is built from the log when one arrives, and dropped when they cease.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hash, Hasher};

use crate::item::Keys;
use crate::log::{COMMITTED, Log};
use crate::message::KeyState;
use crate::types::{KeyHash, OpId};

/// The index is dropped after this many keys were written without a follower read. Maintaining it for so long
/// costs several times as much as building it again.
const UNUSED_WRITES_MAX: usize = 65_536;

/// A minimal hasher, which suffices because the map's keys are already hashes.
#[derive(Clone, Debug, Default)]
struct PassThroughHasher(u64);

impl Hasher for PassThroughHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = self.0.rotate_left(8) ^ u64::from(*byte);
        }
    }

    fn write_u64(&mut self, value: u64) {
        // Tests may use small numbers as key hashes, so spread them over all bits.
        self.0 = value.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Writers {
    committed: OpId,
    pending: OpId,
}

impl Writers {
    fn merged(self, other: Writers) -> Writers {
        Writers { committed: self.committed.max(other.committed), pending: self.pending.max(other.pending) }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyIndex {
    keys: HashMap<KeyHash, Writers, BuildHasherDefault<PassThroughHasher>>,
    all: Writers,
    /// The number of keys in the indexed items, counting a key once for each item that writes it.
    writes: usize,
    /// The number of further writes for which `keys` is maintained. While this is zero, `keys` is empty.
    writes_until_drop: usize,
}

impl Hash for KeyIndex {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // The other fields follow from the log, and whether `keys` is maintained changes no answer.
        self.all.hash(state);
    }
}

impl KeyIndex {
    pub(crate) fn writes(&self) -> usize {
        self.writes
    }

    /// Frees the space that a very large item has left, except for that of `keys` keys.
    pub(crate) fn shrink(&mut self, keys: usize) {
        if self.keys.capacity() / 8 > keys.max(self.keys.len()) {
            self.keys.shrink_to(keys);
        }
    }

    /// Records the new item `op` as the pending writer of `keys`. The index of single keys is dropped instead once
    /// `UNUSED_WRITES_MAX` keys have been written without a follower read.
    pub(crate) fn wrote(&mut self, keys: &Keys, op: OpId) {
        match keys {
            Keys::All => self.all.pending = op,
            Keys::Of(keys) => {
                self.writes += keys.as_slice().len();
                self.writes_until_drop = self.writes_until_drop.saturating_sub(keys.as_slice().len());
                match self.writes_until_drop {
                    0 => self.keys = HashMap::default(),
                    _ => self.add_pending(keys.as_slice(), op),
                }
            }
        }
    }

    fn add_pending(&mut self, keys: &[KeyHash], op: OpId) {
        for key in keys {
            self.keys.entry(*key).or_default().pending = op;
        }
    }

    /// Makes the index complete for the items of `log`, by rebuilding it if it was dropped for lack of follower reads,
    /// and keeps it for another `UNUSED_WRITES_MAX` written keys. Call this before [`KeyIndex::state`].
    pub(crate) fn prepare(&mut self, log: &Log) {
        let is_maintained = self.writes_until_drop > 0;
        self.writes_until_drop = UNUSED_WRITES_MAX;
        if is_maintained {
            return;
        }

        for slot in (log.base() + 1..).map_while(|serial| log.slot(serial)) {
            // The items that write all keys are tracked separately, and never dropped.
            let Keys::Of(keys) = &slot.item.keys else { continue };
            self.add_pending(keys.as_slice(), slot.item.op);
            if slot.is(COMMITTED) {
                self.committed(&slot.item.keys, slot.item.op);
            }
        }
    }

    /// Records that the item `op`, which writes `keys`, is committed. A key keeps its pending writer if that is a
    /// later item.
    pub(crate) fn committed(&mut self, keys: &Keys, op: OpId) {
        let commit = |writers: &mut Writers| {
            writers.committed = writers.committed.max(op);
            if writers.pending == op {
                writers.pending = OpId::ZERO;
            }
        };

        match keys {
            Keys::All => commit(&mut self.all),
            Keys::Of(keys) => {
                for key in keys.as_slice() {
                    if let Some(writers) = self.keys.get_mut(key) {
                        commit(writers);
                    }
                }
            }
        }
    }

    /// Removes the entries of a committed item that is evicted from memory, except for keys that a later item
    /// wrote.
    pub(crate) fn forget(&mut self, keys: &Keys, op: OpId) {
        let Keys::Of(keys) = keys else { return };
        self.writes = self.writes.saturating_sub(keys.as_slice().len());

        for key in keys.as_slice() {
            if let Some(writers) = self.keys.get(key)
                && writers.committed <= op
                && writers.pending == OpId::ZERO
            {
                self.keys.remove(key);
            }
        }
    }

    /// Returns the last committed and pending writes of `key` above a follower's applied index.
    pub(crate) fn state(&self, key: KeyHash, applied: OpId) -> KeyState {
        let writers = self.keys.get(&key).copied().unwrap_or_default().merged(self.all);
        let above = |op: OpId| if op > applied { op } else { OpId::ZERO };
        KeyState { committed: above(writers.committed), pending: above(writers.pending), wait: OpId::ZERO }
    }
}
