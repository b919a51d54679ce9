//! The rules that a node must follow when it drives a replica.

/// The driver rules that the node under test follows. Each can be disabled, to show that the tests detect its
/// absence.
#[derive(Clone, Copy, Debug)]
pub struct DriverRules {
    /// A change to the replica's persistent state is reported as durable only after the write-ahead log is
    /// synced.
    pub syncs_before_durable: bool,
    /// A leader's replies wait until the replica has confirmed that it is still the leader.
    pub waits_for_reads: bool,
    /// A follower reads at the version that the leader specified.
    pub reads_named_view: bool,
    /// A leader notifies the replica when the store rejects the batch of an item.
    pub reports_lost_batch: bool,
    /// An item contains the writes of its command to all shards.
    pub writes_all_shards: bool,
}

impl Default for DriverRules {
    fn default() -> DriverRules {
        DriverRules {
            syncs_before_durable: true,
            waits_for_reads: true,
            reads_named_view: true,
            reports_lost_batch: true,
            writes_all_shards: true,
        }
    }
}
