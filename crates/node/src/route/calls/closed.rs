//! Keeps a leader from executing a call that its gateway node has closed.
//!
//! All methods must be called under the latch of the group, so that a command either runs before its call is closed,
//! and is then in the log, or does not run at all.

use super::Call;
use kvorum_catalog::{ShardId, ShardRange, reach};
use kvorum_sync::Epoch;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The maximum number of slots with a closed call.
const SLOTS_MAX: usize = 65_536;

/// The last closed call of each slot, by shard and session. A call is needed only while its epoch lasts, so there is
/// none unless a reply was lost without a change of leader.
#[derive(Default)]
pub(crate) struct ClosedCalls {
    all: Mutex<BTreeMap<(ShardId, u64, u64), Call>>,
    has_any: AtomicBool,
}

/// Why a leader does not execute a call.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CallRefusal {
    /// The leader's epoch is later than that of the call, so an earlier leader may have closed it.
    LaterEpoch,
    Closed,
}

impl ClosedCalls {
    /// Checks that the leader of `shard`, in `epoch`, may execute commands of `call`.
    pub(crate) fn check(&self, shard: ShardId, epoch: Epoch, call: &Call) -> Result<(), CallRefusal> {
        if epoch > call.epoch {
            return Err(CallRefusal::LaterEpoch);
        }

        let key = (shard, call.session, call.slot);
        let is_closed = self.has_any.load(Relaxed)
            && self.all.lock().get(&key).is_some_and(|last| call.number <= last.number);
        if is_closed { Err(CallRefusal::Closed) } else { Ok(()) }
    }

    /// Closes a call (one attempt at forwarded writes), so that it can no longer run. It was addressed to `shard`, and
    /// this node leads that shard's `group` in `epoch`. Returns `false` if this leader cannot promise that the call
    /// will not run, because its epoch is earlier than the call's or its table is full.
    pub(crate) fn close(&self, group: ShardRange, shard: ShardId, epoch: Epoch, call: &Call) -> bool {
        reach!("call/closed-by-leader");
        let mut all = self.all.lock();
        // Calls of earlier epochs need no entry, because `check` refuses them anyway.
        all.retain(|(shard, ..), closed| !group.contains(*shard) || closed.epoch >= epoch);

        let is_stored = epoch == call.epoch && all.len() < SLOTS_MAX;
        if is_stored {
            let last = all.entry((shard, call.session, call.slot)).or_insert(*call);
            last.number = last.number.max(call.number);
        }

        self.has_any.store(!all.is_empty(), Relaxed);
        is_stored || epoch > call.epoch
    }
}
