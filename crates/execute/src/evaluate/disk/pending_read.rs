//! Lets a reader that holds no latch detect concurrent writes to its key.

use crate::local_store::LocalStore;
use crate::namespaces::pending_reads::PendingReads;
use kvorum_catalog::ShardId;
use std::sync::Arc;
use std::time::Duration;

/// How often a long read that waits for another read of the same collection checks whether that read is
/// waiting for memory.
const TURN_LOOK_EVERY: Duration = Duration::from_millis(500);

/// A callback that receives the number of bytes read so far and returns whether to continue. It may wait for
/// memory.
pub(crate) type ProgressCallback<'g> = &'g mut dyn FnMut(u64) -> bool;

/// A registration that detects writes to a key while it is read without a latch. It is removed on drop.
pub struct PendingRead {
    local: Arc<LocalStore>,
    pub(crate) shard: ShardId,
    pub(crate) key: Vec<u8>,
    pub(crate) mark: u64,
}

impl PendingRead {
    /// Starts tracking writes to `key`, so that a read without the latch can tell whether its result is
    /// outdated. The caller holds the latch of `shard`, which owns `pending_reads`.
    pub fn begin(
        local: &Arc<LocalStore>,
        shard: ShardId,
        key: &[u8],
        pending_reads: &mut PendingReads,
    ) -> PendingRead {
        PendingRead { local: Arc::clone(local), shard, key: key.to_vec(), mark: pending_reads.begin(key) }
    }

    /// Runs a long read of the key's elements once no other is in progress. Returns `None` if the key was
    /// written meanwhile, which would make the result useless. When many clients need the same elements, as
    /// when they pop from one end of a set, the first read serves them all. If the read in progress is waiting for
    /// memory, this one does not wait for it, because its caller may hold that memory.
    pub(crate) fn read_exclusively<T>(
        &self,
        should_continue: ProgressCallback<'_>,
        read: impl FnOnce(ProgressCallback<'_>) -> T,
    ) -> Option<T> {
        let Some(shard) = self.local.shard(self.shard) else { return Some(read(should_continue)) };
        let Some(turn) = shard.latch().pending_reads.turn(&self.key) else {
            return Some(read(should_continue));
        };

        let held = turn.take(TURN_LOOK_EVERY);
        let is_newest = shard.latch().pending_reads.is_newest(&self.key, self.mark);
        if !is_newest {
            return None;
        }

        // `asking` shows the reads that wait for their turn that this one may be waiting for memory.
        let result = match held {
            Some(_) => read(&mut |bytes| turn.asking(|| should_continue(bytes))),
            None => read(should_continue),
        };
        Some(result)
    }
}

impl Drop for PendingRead {
    fn drop(&mut self) {
        if let Some(shard) = self.local.shard(self.shard) {
            shard.latch().pending_reads.end(&self.key);
        }
    }
}
