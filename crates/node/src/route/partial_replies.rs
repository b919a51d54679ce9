//! Flow control for requests whose replies are large in total. The known replies are sent in order, and the
//! rest are requested after the client has read them.

use super::forward_codec::CommandOutcome;
use super::split::{Merging, Part, Parts};
use crate::limits::REPLIES_BYTES;
use crate::session::Request;
use kvorum_catalog::ShardId;
use kvorum_model::Reply;

/// Requests without a reply, some of which were executed before others that precede them.
pub(crate) struct PartialReplies {
    merging: Merging,
    /// How many of their pieces each shard has executed.
    done: Vec<(ShardId, usize)>,
    /// The number of requests to execute next.
    at_once: usize,
}

impl PartialReplies {
    /// Returns the number of requests without a reply.
    pub(super) fn len(&self) -> usize {
        self.merging.len()
    }

    /// Returns the size of the buffered replies, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.merging.bytes()
    }

    /// Returns the parts to execute next, with the replies and progress so far.
    pub(super) fn resume<'r>(
        self,
        requests: &[Request<'r>],
    ) -> (Vec<Part<'r>>, Merging, Vec<(ShardId, usize)>) {
        let mut parts = Parts::of(requests.get(..self.at_once).unwrap_or(requests)).parts;
        for part in &mut parts {
            let done = self.done.iter().find(|(shard, _)| *shard == part.shard).map_or(0, |(_, done)| *done);
            part.pieces.drain(..done.min(part.pieces.len()));
        }
        parts.retain(|part| !part.pieces.is_empty());
        (parts, self.merging, self.done)
    }

    /// Takes the leading replies that are known, and returns the remaining state if any. `mean_bytes` is the
    /// mean size of the latest replies.
    pub(super) fn tell(
        requests: &[Request<'_>],
        mut merging: Merging,
        mut done: Vec<(ShardId, usize)>,
        mean_bytes: u64,
    ) -> (Vec<Reply>, Option<PartialReplies>) {
        let replies = merging.take_ready();
        if merging.len() == 0 {
            return (replies, None);
        }
        for part in Parts::of(requests.get(..replies.len()).unwrap_or_default()).parts {
            for (_, done) in done.iter_mut().filter(|(shard, _)| *shard == part.shard) {
                *done = done.saturating_sub(part.pieces.len());
            }
        }
        let capacity = REPLIES_BYTES.saturating_sub(merging.bytes());
        let at_once = usize::try_from(capacity / mean_bytes.max(1)).unwrap_or(usize::MAX).max(1);
        (replies, Some(PartialReplies { merging, done, at_once }))
    }
}

/// Records that a shard has executed `pieces` more pieces.
pub(super) fn note(done: &mut Vec<(ShardId, usize)>, shard: ShardId, pieces: usize) {
    match done.iter_mut().find(|(other, _)| *other == shard) {
        Some((_, done)) => *done += pieces,
        None => done.push((shard, pieces)),
    }
}

/// Returns the total size of the replies in `all`, in bytes.
pub(super) fn said_bytes(all: &[CommandOutcome]) -> u64 {
    let bytes = |said: &CommandOutcome| match said {
        CommandOutcome::Reply(reply) => reply.value_bytes(),
        CommandOutcome::Again | CommandOutcome::Unknown => 0,
    };
    all.iter().map(bytes).sum()
}
