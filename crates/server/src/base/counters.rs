//! Counters of the server since its start.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Totals of the whole server.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Accepted connections of all protocols.
    pub(crate) connections: AtomicU64,
    /// Accepted HTTP connections, a subset of `connections`.
    pub(crate) http_connections: AtomicU64,
    /// Connections refused because of `maxclients`.
    pub(crate) refused: AtomicU64,
    /// Connections refused because they did not use TLS although it is required.
    pub(crate) plain_refused: AtomicU64,
    /// Connections that ended before their TLS handshake was complete.
    pub(crate) handshakes_failed: AtomicU64,
    /// Connections closed because they exceeded the per-client or the shared memory limit.
    pub(crate) closed_over_limit: AtomicU64,
    /// Subscribers closed because they did not read their messages, a subset of `closed_over_limit`.
    pub(crate) closed_subscribers: AtomicU64,
    /// Connections closed because a command was too long.
    pub(crate) closed_long_command: AtomicU64,
    /// Commands of the Redis protocol.
    pub(crate) commands: AtomicU64,
    /// HTTP requests.
    pub(crate) requests: AtomicU64,
    /// Bytes read from clients of the Redis protocol.
    pub(crate) input_bytes: AtomicU64,
    /// Bytes sent to clients of the Redis protocol.
    pub(crate) output_bytes: AtomicU64,
    /// Commands whose data was not in memory.
    pub(crate) cold_reads: AtomicU64,
    /// The number of times that a blocked client found elements on a retry without having been notified of a
    /// write.
    pub(crate) late_wakeups: AtomicU64,
}

impl Counters {
    /// Resets what `CONFIG RESETSTAT` resets.
    pub(crate) fn reset(&self) {
        for counter in [
            &self.connections,
            &self.http_connections,
            &self.refused,
            &self.plain_refused,
            &self.handshakes_failed,
            &self.closed_over_limit,
            &self.closed_subscribers,
            &self.closed_long_command,
            &self.commands,
            &self.requests,
            &self.input_bytes,
            &self.output_bytes,
            &self.cold_reads,
            &self.late_wakeups,
        ] {
            counter.store(0, Relaxed);
        }
    }
}

/// Commands per second.
#[derive(Debug, Default)]
pub(crate) struct Rate {
    last: AtomicU64,
    per_second: AtomicU64,
}

impl Rate {
    /// Updates the rate from the cumulative `total`. Must be called once per second.
    pub(crate) fn tick(&self, total: u64) {
        let last = self.last.swap(total, Relaxed);
        self.per_second.store(total.saturating_sub(last), Relaxed);
    }

    pub(crate) fn per_second(&self) -> u64 {
        read(&self.per_second)
    }
}

/// Adds to a counter.
pub(crate) fn add(counter: &AtomicU64, count: usize) {
    counter.fetch_add(count as u64, Relaxed);
}

/// The current value of a counter.
pub(crate) fn read(counter: &AtomicU64) -> u64 {
    counter.load(Relaxed)
}
