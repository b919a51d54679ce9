//! The state that the periodic checks keep between their runs.

use kvorum_sync::Moment;

/// The state of the periodic check that invalidates client-side caches when an unreachable node may have
/// written keys without notifying this one.
#[derive(Default)]
pub(super) struct UnreachedWriters {
    pub(super) was_any_unreachable: bool,
    pub(super) map_version: u64,
    pub(super) invalidated: Moment,
}

/// The state of the last measurement of this node's load.
#[derive(Default)]
pub(super) struct LoadMeter {
    pub(super) measured: Moment,
    /// The total time for which each network thread had been busy, in microseconds.
    pub(super) busy_micros: Vec<u64>,
    /// The share of the last interval in which the network threads were busy, in thousandths.
    pub(super) busy_permille: u64,
}
