//! What a reader without latches holds to learn whether its key is written meanwhile.

use crate::fetching::Fetching;
use crate::local_store::LocalStore;
use kvorum_catalog::ShardId;
use std::sync::Arc;
use std::time::Duration;

/// A long read that waits for another one of the same collection looks so often whether that is waiting for memory.
const TURN_LOOK_EVERY: Duration = Duration::from_millis(500);

/// Is told the bytes that were read so far, and says whether to continue. It may wait for memory.
pub(crate) type GoesOn<'g> = &'g mut dyn FnMut(u64) -> bool;

/// An interest in the writes of a key, ended when dropped.
pub(crate) struct Interest {
    local: Arc<LocalStore>,
    pub(crate) shard: ShardId,
    pub(crate) key: Vec<u8>,
    pub(crate) mark: u64,
}

impl Interest {
    /// An interest in a key of a shard, whose latch is held.
    pub(crate) fn begin(
        local: &Arc<LocalStore>,
        shard: ShardId,
        key: &[u8],
        fetching: &mut Fetching,
    ) -> Interest {
        Interest { local: Arc::clone(local), shard, key: key.to_vec(), mark: fetching.begin(key) }
    }

    /// Does a long read of the key's elements when no other one goes on; `None` if the key was written until then, so that nothing would come of it. Where
    /// many clients need the same elements to change them, as at the end of a set that they pop, the first one does it for all.
    pub(crate) fn in_turn<T>(&self, goes_on: GoesOn<'_>, read: impl FnOnce(GoesOn<'_>) -> T) -> Option<T> {
        let Some(shard) = self.local.shard(self.shard) else { return Some(read(goes_on)) };
        let Some(turn) = shard.latch().fetching.turn(&self.key) else { return Some(read(goes_on)) };
        let held = turn.take(TURN_LOOK_EVERY);
        let is_newest = shard.latch().fetching.is_newest(&self.key, self.mark);
        is_newest.then(|| match held {
            Some(_) => read(&mut |bytes| turn.asking(|| goes_on(bytes))),
            None => read(goes_on),
        })
    }
}

impl Drop for Interest {
    fn drop(&mut self) {
        if let Some(shard) = self.local.shard(self.shard) {
            shard.latch().fetching.end(&self.key);
        }
    }
}
