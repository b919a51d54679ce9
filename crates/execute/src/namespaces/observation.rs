//! Since when this node has seen the uses of keys, which limits their [idle times](super::idle_times).

use kvorum_catalog::ShardRange;
use kvorum_sync::Epoch;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The period in which this node has seen the uses of a namespace's keys. Times are those of the boot clock.
pub(super) struct Observation {
    pub(super) since_ms: u64,
    /// The latest leadership of this node, by the index of the shard.
    pub(super) leaderships: Mutex<BTreeMap<u16, Leadership>>,
}

#[derive(Clone, Copy)]
pub(super) struct Leadership {
    pub(super) shards: ShardRange,
    pub(super) epoch: Epoch,
    pub(super) since_ms: u64,
}
