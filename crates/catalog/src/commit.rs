//! Waiting until writes are durable.

use crate::error::{Error, Result};
use kvorum_engine::{Durability, Sequence, Store};
use std::time::Duration;

/// How long a write waits for capacity in the write buffers before it is refused with [`Error::Busy`].
pub const CAPACITY_WAIT_MAX: Duration = Duration::from_secs(10);

/// A handle for waiting until the write-ahead log is durable up to a given position, in the node's durability
/// class (`buffered`, `written` or `synced`). Tasks use [`Commit::durable`]; threads use [`Commit::wait`].
#[must_use = "a reply that depends on this commit may be sent only after it has resolved"]
pub struct Commit {
    store: Store,
    sequence: Sequence,
    durability: Durability,
    /// How long the writer must wait afterwards, because flushes or compactions are behind.
    pause: Duration,
}

impl Commit {
    /// Creates a handle that waits until all writes up to `sequence` have reached `durability`.
    pub fn new(store: &Store, sequence: Sequence, durability: Durability) -> Commit {
        Commit { store: store.clone(), sequence, durability, pause: Duration::ZERO }
    }

    /// Makes [`durable`](Commit::durable) resolve later by this time. See [`Store::pause_after`].
    pub fn with_pause(self, pause: Duration) -> Commit {
        Commit { pause, ..self }
    }

    /// Resolves when the writes are durable. Yields first, so that the writes of other ready tasks join the
    /// group commit. This thread then writes the group, and syncs it if necessary, unless another thread is
    /// already doing so.
    ///
    /// Fails with [`Error::Unknown`], because the writes may still have taken effect.
    pub async fn durable(self) -> Result<()> {
        self.make_durable().await?;
        if !self.pause.is_zero() {
            // The timer is boxed, because this future is part of every connection.
            Box::pin(tokio::time::sleep(self.pause)).await;
        }
        Ok(())
    }

    /// Waits until the writes are durable, without the pause. Performs the group commit on this thread if one is
    /// pending.
    async fn make_durable(&self) -> Result<()> {
        if self.is_done() {
            return Ok(());
        }

        // Let the other ready tasks add their writes to the same group commit.
        tokio::task::yield_now().await;
        // Another task may have performed the group commit while this one yielded.
        if self.is_done() {
            return Ok(());
        }

        let store = &self.store;
        store.lead_to(self.durability);
        store.commit_at(self.sequence, self.durability).await.map_err(unknown)
    }

    /// Like [`durable`](Commit::durable), but blocks the thread, and does not pause.
    pub fn wait(self) -> Result<()> {
        self.store.commit_at(self.sequence, self.durability).wait().map_err(unknown)
    }

    /// Merges two commits into one that resolves only when both have resolved.
    pub fn later(self, other: Commit) -> Commit {
        let durability = self.durability.max(other.durability);
        let pause = self.pause.max(other.pause);
        let later = if self.sequence >= other.sequence { self } else { other };
        Commit { durability, pause, ..later }
    }

    /// Returns whether the writes are already durable.
    pub fn is_done(&self) -> bool {
        self.store.acknowledged(self.durability) >= self.sequence
    }
}

/// Maps any commit failure to an unknown outcome: the store accepted the write, so it may survive.
#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn unknown(error: kvorum_engine::Error) -> Error {
    Error::Unknown(error.to_string())
}
