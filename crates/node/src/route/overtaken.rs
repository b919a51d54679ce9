//! Keeps a retry from changing the order of a pipeline.
//!
//! A change of leader can keep a write and yet leave an earlier command of the same connection
//! unanswered. Executing that command again would let it see the later write, so it fails instead.

use super::retry::RetryReason;
use super::split::ShardPart;
use super::wire::forward_codec::CommandOutcome;
use kvorum_model::{ErrorReply, Reply};

const OVERTAKEN: &str = "TRYAGAIN the command was interrupted, and cannot be retried after a later write of this connection: nothing was executed";

/// Fails the unfinished commands, at the indexes `left`, that precede a write which has been executed or may
/// have been. Retrying them would reorder the pipeline.
pub(super) fn fail(
    part: &ShardPart<'_>,
    retry_reason: RetryReason,
    left: &mut Vec<usize>,
    outcomes: &mut [CommandOutcome],
) {
    let is_write = |at: usize| part.pieces.get(at).is_some_and(|piece| piece.spec.is_write());
    let is_settled = |at: usize| outcomes.get(at) != Some(&CommandOutcome::Again);
    let is_lost = retry_reason == RetryReason::Lost;
    let Some(last_write) = (0..outcomes.len()).rfind(|at| is_write(*at) && (is_lost || is_settled(*at)))
    else {
        return;
    };
    left.retain(|at| {
        // A write whose reply was lost may have been executed, so it must not be reported as failed.
        let stays = *at >= last_write || is_lost && is_write(*at);
        if let Some(outcome) = outcomes.get_mut(*at).filter(|_| !stays) {
            *outcome = CommandOutcome::Reply(Reply::Error(ErrorReply::new(OVERTAKEN)));
        }
        stays
    });
}
