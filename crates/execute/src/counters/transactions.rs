//! The counters of transactions across replica groups.

use kvorum_catalog::ShardId;
use parking_lot::Mutex;
use std::sync::atomic::AtomicU64;

/// This node's part in transactions across replica groups.
#[derive(Debug, Default)]
pub struct TransactionCounters {
    /// The number of transactions across groups that this node has committed.
    pub committed: AtomicU64,
    /// The number of batches of such transactions that this node has coordinated.
    pub batches: AtomicU64,
    /// The number of those batches that were aborted.
    pub aborted_batches: AtomicU64,
    /// The number of locks that are currently held.
    pub locks: AtomicU64,
    /// The number of prepare records that are currently stored.
    pub prepare_records: AtomicU64,
    /// The number of decision records that are currently stored.
    pub decision_records: AtomicU64,
    /// The waiting group and the home group of each prepared transaction whose outcome has been unknown for
    /// five seconds.
    pub unresolved: Mutex<Vec<(ShardId, ShardId)>>,
}
