//! Lets a reader that holds no latch detect concurrent writes to its key.

use crate::fetching::Fetching;
use crate::local_store::LocalStore;
use kvorum_catalog::ShardId;
use std::sync::Arc;
use std::time::Duration;

/// How often a long read that waits for another read of the same collection checks whether that read is
/// waiting for memory.
const TURN_LOOK_EVERY: Duration = Duration::from_millis(500);

/// A callback that receives the number of bytes read so far and returns whether to continue. It may wait for
/// memory.
pub(crate) type GoesOn<'g> = &'g mut dyn FnMut(u64) -> bool;

/// A registration for writes to a key, removed on drop.
pub(crate) struct Interest {
    local: Arc<LocalStore>,
    pub(crate) shard: ShardId,
    pub(crate) key: Vec<u8>,
    pub(crate) mark: u64,
}

impl Interest {
    /// Registers for writes to `key`. The caller holds the shard's latch.
    pub(crate) fn begin(
        local: &Arc<LocalStore>,
        shard: ShardId,
        key: &[u8],
        fetching: &mut Fetching,
    ) -> Interest {
        Interest { local: Arc::clone(local), shard, key: key.to_vec(), mark: fetching.begin(key) }
    }

    /// Runs a long read of the key's elements once no other is in progress. Returns `None` if the key was
    /// written meanwhile, which would make the result useless. When many clients need the same elements, as
    /// when they pop from one end of a set, the first read serves them all.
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
