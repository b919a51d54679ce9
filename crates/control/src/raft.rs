//! The type configuration and the timeouts of openraft.

use crate::change::{Answers, Proposal};
use crate::map::NodeInfo;
use crate::pace::ELECTION_MS;
use openraft::SnapshotPolicy;
use openraft::type_config::alias;
use std::sync::Arc;

openraft::declare_raft_types!(
    /// The openraft types of the control plane. A node's id is its store id. The membership carries each
    /// node's `NodeInfo`, so that any leader can write the initial cluster map.
    pub(crate) Types:
        D = Proposal,
        R = Answers,
        NodeId = u64,
        Node = NodeInfo,
        AsyncRuntime = crate::pace::PacedRuntime,
);

pub(crate) type Metrics = openraft::RaftMetrics<Types>;
pub(crate) type Entry = alias::EntryOf<Types>;
pub(crate) type LogId = alias::LogIdOf<Types>;
pub(crate) type Vote = alias::VoteOf<Types>;
pub(crate) type Membership = openraft::Membership<u64, NodeInfo>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<Types>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<Types>;
/// A snapshot, with the state as JSON.
pub(crate) type Snapshot = alias::SnapshotOf<Types, Vec<u8>>;

/// The timeout for a heartbeat or a message with entries, before it is extended for slow disks and links.
const APPEND_MS: u64 = 100;

/// The number of entries between two snapshots.
const SNAPSHOT_EVERY_ENTRIES: u64 = 512;

/// The number of entries that are kept although a snapshot covers them. A node that lags by no more receives
/// entries instead of the snapshot.
const KEPT_ENTRIES: u64 = 128;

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
        // `send_raft_heartbeats` replaces openraft's timer, so this interval only serves as a timeout.
        enable_tick: false,
        heartbeat_interval: APPEND_MS,
        election_timeout_min: ELECTION_MS.start,
        election_timeout_max: ELECTION_MS.end,
        install_snapshot_timeout: SNAPSHOT_PIECE_MS,
        max_payload_entries: MESSAGE_ENTRIES_MAX,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(snapshot_every),
        max_in_snapshot_log_to_keep: kept,
        // Otherwise a follower whose disk was rolled back makes its leader panic or stall.
        allow_log_reversion: Some(true),
        // A former leader that stood for election as soon as it has restarted could depose its successor.
        enable_leader_restore: Some(false),
        enable_pre_vote: Some(true),
        ..openraft::Config::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_raft_config_is_valid_and_two_elections_fit_into_two_seconds() {
        let config = Arc::unwrap_or_clone(config(false)).validate().unwrap();
        let detection = config.election_timeout_max + config.election_timeout_max;
        // Allow time for a second election, because the first candidate may lack log entries and lose.
        let second_try = config.election_timeout_max;
        assert!(detection + second_try <= 2_000, "{detection} + {second_try}");
    }
}
