//! Keeps a retry from changing the order of a pipeline.
//!
//! A change of leader can keep a write and yet leave an earlier command of the same connection
//! unanswered. Executing that command again would let it see the later write, so it fails instead.
//! Conversely, a command is not executed after an earlier write that was interrupted.

use super::retry::RetryReason;
use super::router::set;
use super::split::{ShardPart, unknown};
use crate::route::wire::forward_codec::CommandOutcome;
use kvorum_execute::Interruption;
use kvorum_model::{Cause, ErrorReply, Reply};

const OVERTAKEN: &str = "TRYAGAIN the command was interrupted, and cannot be retried after a later write of this connection: nothing was executed";

/// Fails the unfinished commands, at the indexes `left`, that precede a write which has been executed or may have been.
/// Retrying them would reorder the pipeline. A write stays in `left` if `retry_reason` says that the reply was lost. A
/// write that was refused because of the namespace's role, as on a standby, does not count as executed.
pub(crate) fn fail_overtaken(
    part: &ShardPart<'_>,
    retry_reason: RetryReason,
    left: &mut Vec<usize>,
    outcomes: &mut [CommandOutcome],
) {
    let is_write = |index: usize| part.pieces.get(index).is_some_and(|piece| piece.spec.is_write());
    let is_settled = |index: usize| outcomes.get(index) != Some(&CommandOutcome::Again);
    let is_refused = |index: usize| match outcomes.get(index) {
        Some(CommandOutcome::Reply(Reply::Error(error))) => error.cause() == Cause::Role,
        _ => false,
    };
    let is_lost = retry_reason == RetryReason::Lost;

    let may_have_written =
        |index: &usize| is_write(*index) && !is_refused(*index) && (is_lost || is_settled(*index));
    let Some(last_write) = (0..outcomes.len()).rfind(may_have_written) else { return };

    left.retain(|index| {
        // A write whose reply was lost may have been executed, so it must not be reported as failed.
        let stays = *index >= last_write || is_lost && is_write(*index);
        if !stays && let Some(outcome) = outcomes.get_mut(*index) {
            *outcome = CommandOutcome::Reply(Reply::Error(ErrorReply::new(OVERTAKEN)));
        }
        stays
    });
}

/// Fails the unfinished commands, at the indexes `left`, that follow a write which has failed for a temporary reason or
/// has an unknown outcome, unless they may run despite that. They get an error in `outcomes`, and are removed from
/// `left`.
pub(crate) fn fail_after_interruption(
    part: &ShardPart<'_>,
    left: &mut Vec<usize>,
    outcomes: &mut [CommandOutcome],
) {
    let Some((first, interruption)) = first_interruption(part, outcomes) else { return };

    left.retain(|index| {
        let is_refused =
            *index > first && part.pieces.get(*index).is_some_and(|piece| interruption.refuses(piece.spec));
        if is_refused {
            set(outcomes, *index, CommandOutcome::Reply(Reply::Error(interruption.error())));
        }
        !is_refused
    });
}

/// Returns the index of the first write that was interrupted, and its interruption.
fn first_interruption(part: &ShardPart<'_>, outcomes: &[CommandOutcome]) -> Option<(usize, Interruption)> {
    part.pieces.iter().zip(outcomes).enumerate().find_map(|(index, (piece, outcome))| {
        let interruption = match outcome {
            CommandOutcome::Reply(reply) => Interruption::by_reply(piece.spec, reply)?,
            CommandOutcome::Unknown if piece.spec.is_write() => Interruption::by_error(&unknown(piece.spec))?,
            _ => return None,
        };
        Some((index, interruption))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::gateway::layout::Layout;
    use crate::route::gateway::split::SplitRequests;
    use kvorum_catalog::namespace::NamespaceId;
    use kvorum_execute::Request;

    /// Regression test: a write that the leader had not begun was sent again after one whose commit had timed out.
    #[test]
    fn nothing_is_retried_after_a_write_whose_outcome_is_unknown() {
        let requests = [Request::resolve(NamespaceId::ZERO, &[b"INCR", b"k"]).unwrap(); 3];
        let split = SplitRequests::of(&Layout::default(), &requests);
        let mut outcomes =
            [CommandOutcome::Reply(Reply::Integer(1)), CommandOutcome::Unknown, CommandOutcome::Again];
        let mut left = vec![2];
        fail_after_interruption(&split.parts[0], &mut left, &mut outcomes);
        assert!(left.is_empty());
        assert!(
            matches!(&outcomes[2], CommandOutcome::Reply(Reply::Error(error)) if error.first_word() == "UNAVAILABLE")
        );
    }
}
