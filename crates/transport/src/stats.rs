//! Traffic statistics for each peer.

use crate::congestion::DelayMeter;
use kvorum_sync::StoreId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// The counters for one peer. They persist across its sessions.
#[derive(Debug, Default)]
pub(super) struct PeerCounters {
    pub(super) frames_in: AtomicU64,
    pub(super) bytes_in: AtomicU64,
    pub(super) frames_out: AtomicU64,
    pub(super) bytes_out: AtomicU64,
    pub(super) writes: AtomicU64,
    pub(super) refused_full: AtomicU64,
    pub(super) calls: AtomicU64,
    pub(super) calls_lost: AtomicU64,
    pub(super) sessions: AtomicU64,
    /// The round-trip time of the last ping.
    pub(super) round_trip_micros: AtomicU64,
    /// Whether the bulk connection has delivered a part of a frame, and the rest is still to come.
    pub(super) is_bulk_frame_arriving: AtomicBool,
    /// The delay on each data lane.
    pub(super) delays: Mutex<BTreeMap<u8, DelayMeter>>,
}

pub(super) fn add(to: &AtomicU64, number: usize) {
    to.fetch_add(number as u64, Relaxed);
}

/// A snapshot of the transport's statistics.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TransportStats {
    /// One entry for each node that has or had a session.
    pub peers: Vec<PeerStats>,
}

/// The traffic with one node since this node started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerStats {
    /// The id of the peer node that these statistics describe.
    pub store: StoreId,
    /// Whether the control connection and all data connections to the peer are up.
    pub up: bool,
    /// The number of sessions started.
    pub sessions: u64,
    /// The number of frames received.
    pub frames_in: u64,
    /// The number of bytes received.
    pub bytes_in: u64,
    /// The number of frames sent.
    pub frames_out: u64,
    /// The number of bytes sent.
    pub bytes_out: u64,
    /// The number of writes in which the frames were sent.
    pub writes: u64,
    /// The number of bytes waiting to be sent.
    pub queued_bytes: u64,
    /// The number of messages rejected because the send queue was full.
    pub refused_full: u64,
    /// The number of calls made.
    pub calls: u64,
    /// The number of calls that were sent but got no reply.
    pub calls_lost: u64,
}

impl PeerStats {
    pub(super) fn of(store: StoreId, up: bool, queued_bytes: usize, counts: &PeerCounters) -> PeerStats {
        let count = |counter: &AtomicU64| counter.load(Relaxed);
        PeerStats {
            store,
            up,
            sessions: count(&counts.sessions),
            frames_in: count(&counts.frames_in),
            bytes_in: count(&counts.bytes_in),
            frames_out: count(&counts.frames_out),
            bytes_out: count(&counts.bytes_out),
            writes: count(&counts.writes),
            queued_bytes: queued_bytes as u64,
            refused_full: count(&counts.refused_full),
            calls: count(&counts.calls),
            calls_lost: count(&counts.calls_lost),
        }
    }
}
