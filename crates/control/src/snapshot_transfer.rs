//! Splits a snapshot into chunks for sending, and joins the chunks that arrive.

use crate::raft::{Snapshot, Vote};
use crate::raft_message::{SnapshotChunk, SnapshotHeader, SnapshotReply};
use crate::state_machine::Raft;
use parking_lot::Mutex;

/// The size of the chunks in which a snapshot is sent.
const CHUNK_BYTES: usize = 512 << 10;

/// The size of the largest snapshot that a node accepts, which is far above that of any map.
const SNAPSHOT_BYTES_MAX: usize = 256 << 20;

/// Returns the chunks in which the leader with `vote` sends a snapshot. There is at least one.
pub(crate) fn chunks(vote: Vote, snapshot: Snapshot) -> impl Iterator<Item = SnapshotChunk> {
    let header = SnapshotHeader::new(snapshot.meta);
    let state = snapshot.snapshot;

    (0..state.len().max(1)).step_by(CHUNK_BYTES).map(move |start| {
        let end = state.len().min(start + CHUNK_BYTES);
        SnapshotChunk {
            vote,
            meta: header.clone(),
            offset: start as u64,
            data: state[start..end].to_vec(),
            done: end == state.len(),
        }
    })
}

/// The beginning of the snapshot that is arriving, if there is one: its first chunk, extended by the later ones.
#[derive(Default)]
pub(crate) struct IncomingSnapshot(Option<SnapshotChunk>);

impl IncomingSnapshot {
    /// Adds a chunk, and returns the snapshot if that was its last. A first chunk ends any other transfer. Fails if
    /// the preceding chunks are missing, after which the leader begins again.
    fn add(&mut self, chunk: SnapshotChunk) -> Result<Option<Snapshot>, String> {
        let is_last = chunk.done;
        if chunk.offset == 0 {
            self.0 = Some(chunk);
        } else {
            self.extend(&chunk)?;
        }

        let whole = self.0.take_if(|_| is_last);
        Ok(whole.map(|whole| Snapshot { meta: whole.meta.into_meta(), snapshot: whole.data }))
    }

    fn extend(&mut self, chunk: &SnapshotChunk) -> Result<(), String> {
        let start = usize::try_from(chunk.offset).unwrap_or(usize::MAX);
        // Two leaders can encode the same state differently, so their chunks are never mixed.
        let is_continued = |begun: &&mut SnapshotChunk| {
            begun.vote == chunk.vote && begun.meta == chunk.meta && start <= begun.data.len()
        };
        let begun =
            self.0.as_mut().filter(is_continued).ok_or("earlier chunks of the snapshot are missing")?;

        if start + chunk.data.len() > SNAPSHOT_BYTES_MAX {
            self.0 = None;
            return Err(format!("the snapshot is larger than {SNAPSHOT_BYTES_MAX} bytes"));
        }

        // A leader may repeat a chunk whose reply was lost.
        begun.data.truncate(start);
        begun.data.extend_from_slice(&chunk.data);
        Ok(())
    }
}

/// Handles a chunk from the leader. The reply to the last one waits until the snapshot is durable.
pub(crate) async fn receive(
    raft: &Raft,
    incoming: &Mutex<IncomingSnapshot>,
    chunk: SnapshotChunk,
) -> Result<SnapshotReply, String> {
    let own_vote = raft.with_raft_state(|state| *state.vote_ref()).await;
    let own_vote = own_vote.map_err(|error| error.to_string())?;
    let leader_vote = chunk.vote;
    // A deposed leader must not interrupt the transfer of its successor.
    if leader_vote < own_vote {
        return Ok(SnapshotReply { vote: own_vote });
    }

    let added = incoming.lock().add(chunk)?;
    let Some(snapshot) = added else { return Ok(SnapshotReply { vote: own_vote }) };

    let installed = raft.install_full_snapshot(leader_vote, snapshot).await;
    Ok(SnapshotReply { vote: installed.map_err(|error| error.to_string())?.vote })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::SnapshotMeta;

    fn state(bytes: usize) -> Vec<u8> {
        (0..bytes).map(|at| (at % 251) as u8).collect()
    }

    fn chunks_of(term: u64, bytes: usize) -> Vec<SnapshotChunk> {
        let snapshot = Snapshot { meta: SnapshotMeta::default(), snapshot: state(bytes) };
        chunks(Vote::new_committed(term, 1), snapshot).collect()
    }

    /// Adds the chunks in this order, and returns the outcome of the last.
    fn join<'c>(chunks: impl IntoIterator<Item = &'c SnapshotChunk>) -> Result<Option<Vec<u8>>, String> {
        let mut incoming = IncomingSnapshot::default();
        let mut outcome = Ok(None);
        for chunk in chunks {
            outcome = incoming.add(chunk.clone());
        }
        outcome.map(|whole| whole.map(|whole| whole.snapshot))
    }

    #[test]
    fn a_snapshot_of_any_size_arrives_whole() {
        for (bytes, count) in [(0, 1), (1, 1), (CHUNK_BYTES, 1), (CHUNK_BYTES + 1, 2), (3 * CHUNK_BYTES, 3)] {
            let chunks = chunks_of(1, bytes);
            assert_eq!(chunks.len(), count);
            assert!(join(&chunks) == Ok(Some(state(bytes))), "{bytes} bytes");
            assert!(join(&chunks[..count - 1]) == Ok(None), "{bytes} bytes");
        }
    }

    #[test]
    fn repeated_chunks_and_abandoned_transfers_leave_nothing_behind() {
        let bytes = 2 * CHUNK_BYTES + 7;
        let ours = chunks_of(2, bytes);
        let longer = chunks_of(1, 5 * CHUNK_BYTES);
        assert!(join([&ours[0], &ours[1], &ours[1], &ours[2]]) == Ok(Some(state(bytes))));
        assert!(join(longer[..4].iter().chain(&ours)) == Ok(Some(state(bytes))));
    }

    #[test]
    fn a_snapshot_with_a_gap_or_with_chunks_of_two_leaders_is_refused() {
        let ours = chunks_of(2, 3 * CHUNK_BYTES);
        let theirs = chunks_of(1, 3 * CHUNK_BYTES);
        assert!(join([&ours[2]]).is_err());
        assert!(join([&ours[0], &ours[2]]).is_err());
        assert!(join([&theirs[0], &theirs[1], &ours[2]]).is_err());
    }
}
