//! Flow control for requests whose replies are large in total. The known replies are sent in order, and the
//! rest are requested after the client has read them.

use super::layout::Layout;
use super::split::{ReplyMerger, ShardPart, SplitRequests};
use crate::route::wire::forward_codec::CommandOutcome;
use kvorum_catalog::ShardId;
use kvorum_execute::limits::REPLIES_BYTES;
use kvorum_execute::{HeldReplies, Request, Session};
use kvorum_model::{Invariant, Reply};
use std::any::Any;

/// The state of the requests whose replies have not been returned yet. Groups progress independently, so some
/// of these requests may have been executed before earlier ones.
pub(crate) struct PartialReplies {
    /// The groups by which the requests were split. They must be split in the same way until all are answered.
    pub(crate) layout: Layout,
    merging: ReplyMerger,
    /// The number of pieces (commands, or their per-group portions) that each group has executed.
    done: Vec<(ShardId, usize)>,
    /// The number of requests to execute next.
    at_once: usize,
}

impl HeldReplies for PartialReplies {
    fn requests(&self) -> usize {
        self.merging.len()
    }

    fn bytes(&self) -> u64 {
        self.merging.bytes()
    }

    fn has_executed(&self) -> bool {
        self.done.iter().any(|(_, pieces)| *pieces > 0)
    }
}

impl PartialReplies {
    pub(crate) fn take_from(session: &mut Session) -> Option<PartialReplies> {
        let held: Box<dyn Any> = session.partial_replies.take()?;
        held.downcast().ok().map(|replies| *replies)
    }

    /// Returns the per-group command lists to execute next, the replies so far, and the number of pieces (commands, or
    /// their per-group portions) that each group has executed. `requests` are those that have no reply yet.
    pub(crate) fn resume<'r>(
        self,
        requests: &[Request<'r>],
    ) -> (Vec<ShardPart<'r>>, ReplyMerger, Vec<(ShardId, usize)>) {
        let next_requests = requests.get(..self.at_once).unwrap_or(requests);
        let mut parts = SplitRequests::of(&self.layout, next_requests).parts;

        // Leave out the pieces that the groups have already executed.
        for part in &mut parts {
            let done = self.done.iter().find(|(shard, _)| *shard == part.shard).map_or(0, |(_, done)| *done);
            part.pieces.drain(..done.min(part.pieces.len()));
        }
        parts.retain(|part| !part.pieces.is_empty());

        (parts, self.merging, self.done)
    }

    /// Takes the leading replies that are known, and returns the remaining state if any. `mean_bytes` is the mean size
    /// of the latest replies. `done` has the number of pieces (commands, or their per-group portions) that each group
    /// has executed.
    pub(crate) fn take_ready(
        layout: Layout,
        requests: &[Request<'_>],
        mut merging: ReplyMerger,
        mut done: Vec<(ShardId, usize)>,
        mean_bytes: u64,
    ) -> (Vec<Reply>, Option<PartialReplies>) {
        let replies = merging.take_ready();
        if merging.len() == 0 {
            return (replies, None);
        }

        // The answered requests are not passed again, so their pieces no longer count as executed.
        let answered = requests.get(..replies.len()).expect_or_default();
        for part in SplitRequests::of(&layout, answered).parts {
            for (_, done) in done.iter_mut().filter(|(shard, _)| *shard == part.shard) {
                *done = done.saturating_sub(part.pieces.len());
            }
        }

        // The next call executes as many requests as are expected to fit beside the replies that are held, and at least
        // one.
        let capacity = REPLIES_BYTES.saturating_sub(merging.bytes());
        let at_once = usize::try_from(capacity / mean_bytes.max(1)).unwrap_or(usize::MAX).max(1);
        (replies, Some(PartialReplies { layout, merging, done, at_once }))
    }
}

/// Records that a group has executed `pieces` more commands, or per-group portions of commands.
pub(crate) fn note_executed(done: &mut Vec<(ShardId, usize)>, shard: ShardId, pieces: usize) {
    match done.iter_mut().find(|(other, _)| *other == shard) {
        Some((_, done)) => *done += pieces,
        None => done.push((shard, pieces)),
    }
}

/// Returns the total size of the replies in `all`, in bytes.
pub(crate) fn outcome_bytes(all: &[CommandOutcome]) -> u64 {
    let bytes = |outcome: &CommandOutcome| match outcome {
        CommandOutcome::Reply(reply) => reply.value_bytes(),
        _ => 0,
    };
    all.iter().map(bytes).sum()
}
