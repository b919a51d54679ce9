//! The state that the periodic checks keep between their runs.

use kvorum_sync::Moment;

/// The mean size of a shard in each namespace with large shards, and when that was measured.
#[derive(Default)]
pub(super) struct ShardSizes {
    pub(super) measured: Moment,
    /// The number of shards that were measured.
    pub(super) shards: usize,
    pub(super) bytes: Vec<(u16, u64)>,
}

/// The state of the periodic check that invalidates client-side caches when an unreachable node may have
/// written keys without notifying this one.
#[derive(Default)]
pub(super) struct UnreachedWriters {
    pub(super) was_any_unreachable: bool,
    pub(super) map_version: u64,
    pub(super) invalidated: Moment,
}

/// The commands per second of this node's clients in each busy namespace, and when that was measured.
#[derive(Default)]
pub(super) struct LoadMeter {
    pub(super) measured: Moment,
    pub(super) rates: Vec<(u16, u64)>,
}
