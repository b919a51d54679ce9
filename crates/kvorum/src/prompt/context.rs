//! Finds the commands on whose success the rest of the input relies, such as `SELECT` and `MULTI`.

use super::command::is;
use super::state::Part;
use kvorum_transfer::reply::Reply;

/// A command that changes the context of those after it.
pub(super) enum Change {
    Direct,
    /// An `EXEC`, with the positions of such commands in its transaction.
    Queued(Vec<usize>),
}

impl Change {
    /// Returns whether `reply` shows that a command such as `SELECT` has not taken effect. For `EXEC`, that is so if the
    /// transaction was aborted or one of these commands in it has failed.
    pub(super) fn has_failed(&self, reply: &Reply) -> bool {
        let is_error = |reply: &Reply| matches!(reply, Reply::Error(_));
        match (self, reply) {
            (Change::Direct, _) => is_error(reply),
            (Change::Queued(positions), Reply::Array(replies)) => {
                positions.iter().any(|index| replies.get(*index).is_none_or(is_error))
            }
            (Change::Queued(_), _) => true,
        }
    }
}

/// Returns whether a command changes what later commands do or return.
pub(super) fn changes_context(words: &[Vec<u8>]) -> bool {
    match Part::changed_by(words) {
        Some(Part::Client(name)) => name == "TRACKING",
        Some(_) => true,
        None => is(words, 0, "MULTI") || is(words, 0, "WATCH"),
    }
}

/// Follows the commands of the input. It needs no replies, because the input ends at the first change that fails.
#[derive(Default)]
pub(super) struct Changes {
    /// The number of commands since `MULTI`.
    queued: Option<usize>,
    /// The positions of the changes among them.
    positions: Vec<usize>,
}

impl Changes {
    /// Returns whether the input is inside a transaction.
    pub(super) fn is_queueing(&self) -> bool {
        self.queued.is_some()
    }

    /// Records the next command of the input. Returns how to check its reply if later commands rely on its success: it is
    /// a command such as `SELECT` or `MULTI`, or an `EXEC` whose transaction contains one.
    pub(super) fn note(&mut self, words: &[Vec<u8>]) -> Option<Change> {
        let is_change = changes_context(words);
        if ["EXEC", "DISCARD", "RESET"].into_iter().any(|name| is(words, 0, name)) {
            // These commands end the transaction, so the whole state is reset.
            let positions = std::mem::take(self).positions;
            if is(words, 0, "EXEC") && !positions.is_empty() {
                return Some(Change::Queued(positions));
            }
        } else if let Some(queued) = &mut self.queued {
            if is_change {
                self.positions.push(*queued);
            }
            *queued += 1;
        } else if is(words, 0, "MULTI") {
            self.queued = Some(0);
        }
        is_change.then_some(Change::Direct)
    }
}
