//! Keeps a retry from changing the order of a pipeline.
//!
//! A change of leader can keep a write and yet leave an earlier command of the same connection
//! unanswered. Executing that command again would let it see the later write, so it fails instead.

use super::forward_codec::CommandOutcome;
use super::retry::Setback;
use super::split::Part;
use kvorum_model::{ErrorReply, Reply};

const OVERTAKEN: &str = "TRYAGAIN the command was interrupted, and cannot be retried after a later write of this connection: nothing was executed";

/// Fails the commands in `left` that precede a write which has been executed, or may have been.
pub(super) fn fail(
    part: &Part<'_>,
    setback: Setback,
    left: &mut Vec<usize>,
    outcomes: &mut [CommandOutcome],
) {
    let is_write = |at: usize| part.pieces.get(at).is_some_and(|piece| piece.spec.is_write());
    let is_settled = |at: usize| outcomes.get(at) != Some(&CommandOutcome::Again);
    let is_lost = setback == Setback::Lost;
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
