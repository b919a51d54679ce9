//! Memory for the replies of a pipeline: reserved before they are read, and counted until they are sent.

use super::pipeline::Pipeline;
use super::wire::{MemoryUse, Wire};
use crate::counters;
use crate::reading;
use crate::time;
use kvorum_model::Reply;
use kvorum_node::{Fetched, Prefetch, Request};
use std::io;
use std::time::Duration;

/// Smaller output is not counted between two writes.
const COUNTED_BYTES_MIN: usize = 64 << 10;

/// For replies from this expected length on, memory is reserved before they are read.
const EXPECTED_BYTES_MIN: usize = 256 << 10;

/// Returns how many of `bytes` of output count against the memory limit.
fn counted(bytes: usize) -> usize {
    if bytes < COUNTED_BYTES_MIN { 0 } else { bytes }
}

impl Pipeline {
    /// Reserves memory for the expected replies to `requests`. If it has to wait, unsent replies go
    /// out first.
    pub(super) async fn make_room(&mut self, requests: &[Request<'_>], wire: &mut Wire) -> io::Result<()> {
        let elsewhere = self.session.shared.node.is_clustered();
        // A standalone node stops after the first long reply.
        let next = if elsewhere { requests } else { requests.get(..1).unwrap_or_default() };
        let expected = self.session.shared.expected.of(next);
        if expected >= EXPECTED_BYTES_MIN {
            self.flush(wire).await?;
            self.coming_bytes = wire.room_for_reply(expected).await?;
            return Ok(());
        }
        if wire.is_scarce() {
            self.flush(wire).await?;
            wire.admission().await;
        }
        self.coming_bytes = 0;
        wire.set_used(MemoryUse::PendingReply, 0);
        Ok(())
    }

    /// Replaces the reservation for expected replies with the actual size of the output. No more replies will
    /// come until the client sends another command, which may never happen.
    pub(super) fn expect_nothing(&mut self, wire: &mut Wire) {
        if std::mem::take(&mut self.coming_bytes) > 0 {
            wire.reserve_reply(counted(self.output.len()));
        }
    }

    /// Reads from the disk on a thread that may block. The replies before it are sent in the
    /// meantime. Returns how long the read took, too.
    pub(super) async fn fetch(
        &mut self,
        prefetch: Prefetch,
        wire: &mut Wire,
    ) -> io::Result<(Fetched, Duration)> {
        counters::add(&self.session.shared.counters.cold_reads, 1);
        let begun = time::now();
        let (memory, account) = wire.account();
        let reading = reading::read(prefetch, &memory, &account, self.coming_bytes);
        let reading = async {
            let read = reading.await?;
            Ok::<_, io::Error>((read, begun.elapsed()))
        };
        let (((fetched, read), took), ()) = tokio::try_join!(reading, self.flush(wire))?;
        self.coming_bytes =
            self.coming_bytes.max(usize::try_from(fetched.value_bytes()).unwrap_or(usize::MAX));
        wire.set_used(MemoryUse::PendingReply, self.coming_bytes);
        drop(read);
        wire.wait_below_limit().await?;
        Ok((fetched, took))
    }

    /// Counts a long reply before it is serialized. Only the last reply can be long.
    pub(super) async fn reserve_reply(&self, wire: &mut Wire) -> io::Result<()> {
        self.reserve_output(self.replies.last().map_or(0, Reply::value_bytes), wire).await
    }

    /// Counts the output and `bytes` more, and waits while the memory limit is exceeded.
    pub(super) async fn reserve_output(&self, bytes: u64, wire: &mut Wire) -> io::Result<()> {
        let bytes = self.output.len() + usize::try_from(bytes).unwrap_or(usize::MAX / 2);
        wire.reserve_reply(counted(bytes));
        if counted(bytes) > 0 { wire.wait_below_limit().await } else { Ok(()) }
    }
}
