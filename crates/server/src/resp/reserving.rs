//! Memory for the replies of a pipeline: reserved before they are read, and counted until they are sent.

use super::pipeline::Pipeline;
use super::wire::{ClientSocket, MemoryUse};
use crate::base::counters;
use crate::base::time;
use crate::memory::reading;
use kvorum_model::Reply;
use kvorum_node::{Fetched, Prefetch, Request, RunInterest};
use std::io;
use std::time::Duration;

/// The minimum size of buffered output that counts against the memory limit.
const COUNTED_BYTES_MIN: usize = 64 << 10;

/// The minimum expected size of replies for which memory is reserved before their data is fetched.
const EXPECTED_BYTES_MIN: usize = 256 << 10;

/// A client that has only closed its sending side looks like one that has left, and gets any reply that is ready in
/// this time.
const DEPARTURE_CHECK_EVERY: Duration = Duration::from_secs(5);

/// Returns how many of `bytes` of output count against the memory limit.
fn counted(bytes: usize) -> usize {
    if bytes < COUNTED_BYTES_MIN { 0 } else { bytes }
}

/// Resolves when a run on the slow path should be stopped, because its client has left.
async fn until_unwanted(interest: &RunInterest, wire: &mut ClientSocket) {
    loop {
        tokio::time::sleep(DEPARTURE_CHECK_EVERY).await;
        if !interest.may_write && wire.has_ended().await {
            return;
        }
    }
}

impl Pipeline {
    /// Reserves memory for the expected replies to `requests`. If it has to wait, unsent replies go
    /// out first. Short replies get no reservation, and wait only while memory is scarce.
    pub(super) async fn make_room(
        &mut self,
        requests: &[Request<'_>],
        wire: &mut ClientSocket,
    ) -> io::Result<()> {
        let is_clustered = self.session.shared.node.is_clustered();
        // A standalone node stops executing after the first long reply, so only one reply needs a
        // reservation.
        let next = if is_clustered { requests } else { requests.get(..1).unwrap_or_default() };
        let expected = self.session.shared.expected.of(next);

        if expected >= EXPECTED_BYTES_MIN {
            self.flush(wire).await?;
            self.pending_reply_bytes = wire.room_for_reply(expected).await?;
            return Ok(());
        }

        if wire.is_memory_scarce() {
            self.flush(wire).await?;
            wire.admission().await;
        }

        self.pending_reply_bytes = 0;
        wire.set_used(MemoryUse::PendingReply, 0);
        Ok(())
    }

    /// Replaces the reservation for expected replies with the actual size of the output. No more replies will
    /// come until the client sends another command, which may never happen.
    pub(super) fn release_reply_estimate(&mut self, wire: &mut ClientSocket) {
        if std::mem::take(&mut self.pending_reply_bytes) > 0 {
            wire.reserve_reply(counted(self.output.len()));
        }
    }

    /// Reads from the disk on a thread that may block, and sends earlier replies in the meantime. Returns the data and
    /// the duration of the read. It reserves memory for the data. A long command that only reads is abandoned with an
    /// error if its client has left.
    pub(super) async fn fetch(
        &mut self,
        prefetch: Prefetch,
        wire: &mut ClientSocket,
    ) -> io::Result<(Fetched, Duration)> {
        counters::add(&self.session.shared.counters.cold_reads, 1);
        let begun = time::now();
        let (memory, account) = wire.account();
        // This is set only for a long command, which is stopped when it is dropped.
        let interest = prefetch.interest();

        let reading = reading::read(prefetch, &memory, &account, self.pending_reply_bytes);
        let reading = async {
            let read = reading.await?;
            Ok::<_, io::Error>((read, begun.elapsed()))
        };

        let ((fetched, read_reservation), took) = match &interest {
            None => {
                let (read, ()) = tokio::try_join!(reading, self.flush(wire))?;
                read
            }
            Some(interest) => {
                // Flush first, because a long command must not hold its keys while its client is slow to read.
                self.flush(wire).await?;
                tokio::select! {
                    biased;
                    read = reading => read?,
                    () = Box::pin(until_unwanted(interest, wire)) => return Err(io::ErrorKind::ConnectionAborted.into()),
                }
            }
        };

        // Charge the data to the connection before the read's own reservation is released, so that it is always
        // counted.
        let fetched_bytes = usize::try_from(fetched.value_bytes()).unwrap_or(usize::MAX);
        self.pending_reply_bytes = self.pending_reply_bytes.max(fetched_bytes);
        wire.set_used(MemoryUse::PendingReply, self.pending_reply_bytes);
        drop(read_reservation);

        wire.wait_below_limit().await?;
        Ok((fetched, took))
    }

    /// Charges the buffered output and the newest reply to the connection's memory before that reply is
    /// serialized; only the newest can be long. Waits while the memory limit is exceeded.
    pub(super) async fn reserve_reply(&self, wire: &mut ClientSocket) -> io::Result<()> {
        let newest_bytes = self.replies.last().map_or(0, Reply::value_bytes);
        let bytes = self.output.len() + usize::try_from(newest_bytes).unwrap_or(usize::MAX / 2);
        wire.reserve_reply(counted(bytes));
        if counted(bytes) > 0 { wire.wait_below_limit().await } else { Ok(()) }
    }
}
