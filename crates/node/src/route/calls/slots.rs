//! Gives the calls of a gateway node their identities.

use super::Call;
use super::local::KeptBytes;
use kvorum_catalog::ShardId;
use kvorum_sync::Epoch;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};

/// The slots for calls. There are as many free ones as calls were in flight at the same time.
pub(crate) struct CallSlots {
    session: u64,
    state: Mutex<State>,
    /// The memory of the records that the calls keep on this node.
    pub(crate) kept_bytes: KeptBytes,
}

#[derive(Default)]
struct State {
    /// Slots with the number of their last call.
    free: Vec<(u64, u64)>,
    next_slot: u64,
    /// The epochs that leaders have reported because this node's cluster map was behind.
    reported: BTreeMap<ShardId, Epoch>,
}

impl Default for CallSlots {
    fn default() -> CallSlots {
        // The session must differ after each restart. The standard library seeds `RandomState` from the system.
        CallSlots {
            session: RandomState::new().hash_one(0),
            state: Mutex::default(),
            kept_bytes: KeptBytes::default(),
        }
    }
}

impl CallSlots {
    /// Returns a new call for `shard`, whose leader has the epoch `nominated` according to the cluster map. A call is
    /// one attempt at forwarded writes. It reuses a free slot if there is one, so that its records replace those of
    /// that slot's earlier calls.
    pub(crate) fn begin(&self, shard: ShardId, nominated: Epoch) -> Call {
        let state = &mut *self.state.lock();
        let (slot, last_number) = state.free.pop().unwrap_or_else(|| {
            state.next_slot += 1;
            (state.next_slot, 0)
        });

        // A leader may have reported a later epoch than this node's cluster map has.
        let epoch = state.reported.get(&shard).map_or(nominated, |reported| nominated.max(*reported));
        Call { session: self.session, slot, number: last_number + 1, epoch }
    }

    /// Frees the slot of a call that has ended. The slot of a call that may still run must never be used again,
    /// because that call could overwrite the records of its successor.
    pub(crate) fn finish(&self, call: Call) {
        self.state.lock().free.push((call.slot, call.number));
    }

    /// Notes that the leader of `shard` has reached `epoch`.
    pub(crate) fn note_epoch(&self, shard: ShardId, epoch: Epoch) {
        let mut state = self.state.lock();
        let reported = state.reported.entry(shard).or_default();
        *reported = epoch.max(*reported);
    }
}
