//! The type configuration and the timeouts of openraft.

use crate::change::{Answers, Proposal};
use crate::map::NodeInfo;
use openraft::SnapshotPolicy;
use std::io::Cursor;
use std::sync::Arc;

openraft::declare_raft_types!(
    /// The openraft types of the control plane. A node's id is its store id. The membership carries each
    /// node's `NodeInfo`, so that any leader can write the initial cluster map.
    pub(crate) Types:
        D = Proposal,
        R = Answers,
        NodeId = u64,
        Node = NodeInfo,
        Entry = openraft::Entry<Types>,
        SnapshotData = Cursor<Vec<u8>>,
        AsyncRuntime = crate::pace::PacedRuntime,
);

pub(crate) type Raft = openraft::Raft<Types>;
pub(crate) type Entry = openraft::Entry<Types>;
pub(crate) type LogId = openraft::LogId<u64>;
pub(crate) type Vote = openraft::Vote<u64>;
pub(crate) type StorageError = openraft::StorageError<u64>;
pub(crate) type StoredMembership = openraft::StoredMembership<u64, NodeInfo>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<u64, NodeInfo>;

/// The minimum time between two heartbeats of the Raft leader. openraft ticks at 1.5 times this interval.
const HEARTBEAT_MS: u64 = 100;

/// A follower waits for the leader lease (the end of this range), and then for a random time in this range,
/// before it becomes a candidate.
pub(crate) const ELECTION_MS: std::ops::Range<u64> = 300..450;

/// The number of entries between two snapshots.
const SNAPSHOT_EVERY_ENTRIES: u64 = 512;

/// The number of entries that are kept although a snapshot covers them. A node that lags by no more receives
/// entries instead of the snapshot.
const KEPT_ENTRIES: u64 = 128;

/// The size of the chunks in which a snapshot is sent.
const SNAPSHOT_PIECE_BYTES: u64 = 512 << 10;

/// The timeout for one snapshot chunk to arrive and become durable.
const SNAPSHOT_PIECE_MS: u64 = 10_000;

/// The maximum number of entries in one message.
const MESSAGE_ENTRIES_MAX: u64 = 64;

/// Returns openraft's settings. `docs/internals/control-plane.md` explains how the timeouts add up. `stress` is for
/// tests: snapshots are then taken, and the log is purged, after a few entries.
pub(crate) fn config(stress: bool) -> Arc<openraft::Config> {
    let (snapshot_every, kept) = if stress { (8, 2) } else { (SNAPSHOT_EVERY_ENTRIES, KEPT_ENTRIES) };
    Arc::new(openraft::Config {
        cluster_name: "kvorum".to_owned(),
        heartbeat_interval: HEARTBEAT_MS,
        election_timeout_min: ELECTION_MS.start,
        election_timeout_max: ELECTION_MS.end,
        install_snapshot_timeout: SNAPSHOT_PIECE_MS,
        max_payload_entries: MESSAGE_ENTRIES_MAX,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(snapshot_every),
        replication_lag_threshold: 2 * SNAPSHOT_EVERY_ENTRIES,
        snapshot_max_chunk_size: SNAPSHOT_PIECE_BYTES,
        max_in_snapshot_log_to_keep: kept,
        ..openraft::Config::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_raft_config_is_valid_and_two_elections_fit_into_two_seconds() {
        let config = Arc::unwrap_or_clone(config(false)).validate().unwrap();
        let look = config.heartbeat_interval * 3 / 2;
        let detection = config.election_timeout_max + config.election_timeout_max + look;
        // Allow time for a second election, because the first candidate may lack log entries and lose.
        let second_try = config.election_timeout_max + look;
        assert!(detection + second_try <= 2_000, "{detection} + {second_try}");
    }
}
