//! The transaction of a session. It ends with its connection, and cannot be restored.

use super::command::{is, word};
use super::state::{Part, State};
use kvorum_transfer::reply::Reply;

const DISCARDED: &str = "the connection was lost: the transaction was discarded and none of its commands ran";

/// What `WATCH` and `MULTI` have begun.
#[derive(Default)]
pub(super) struct Transaction {
    is_watching: bool,
    /// The number of commands queued since `MULTI`.
    queued: Option<usize>,
    /// The queued commands that change the connection's state, with their positions in the reply to `EXEC`.
    changes: Vec<(usize, Vec<Vec<u8>>)>,
    /// Whether the connection has ended. The remaining commands of the transaction are then refused, because
    /// they would run one by one, or without the condition of `WATCH`.
    is_lost: bool,
}

impl Transaction {
    /// Returns whether keys are watched or commands are being queued.
    pub(super) fn is_open(&self) -> bool {
        self.is_watching || self.is_queueing()
    }

    pub(super) fn is_queueing(&self) -> bool {
        self.queued.is_some()
    }

    /// Returns the namespace that the last queued `SELECT` chooses.
    pub(super) fn queued_namespace(&self) -> Option<String> {
        self.changes.iter().rev().find(|(_, words)| is(words, 0, "SELECT")).map(|(_, words)| word(words, 1))
    }

    /// Records that the connection has ended.
    pub(super) fn lose(&mut self) {
        self.is_lost = self.is_open();
    }

    /// Records that the connection has ended during a command. If that was `MULTI` or `WATCH`, the commands
    /// that follow expect a transaction all the same.
    pub(super) fn lose_with(&mut self, words: &[Vec<u8>]) {
        self.is_watching |= is(words, 0, "WATCH");
        if self.queued.is_none() && is(words, 0, "MULTI") {
            self.queued = Some(0);
        }
        self.lose();
    }

    fn is_ended_by(&self, words: &[Vec<u8>]) -> bool {
        let is_unwatch = is(words, 0, "UNWATCH") && !self.is_queueing();
        is_unwatch || ["EXEC", "DISCARD", "RESET"].into_iter().any(|name| is(words, 0, name))
    }

    /// Answers a command in place of the server if the connection was lost during a transaction. Every command is refused
    /// until one ends the transaction: `EXEC` then fails, `DISCARD` and `UNWATCH` succeed, and `RESET` goes to the server.
    /// Returns `None` if the command may be sent.
    pub(super) fn answer_if_lost(&mut self, words: &[Vec<u8>]) -> Option<Result<Reply, String>> {
        if !self.is_lost {
            return None;
        }
        if !self.is_ended_by(words) {
            // A refused `MULTI` or `WATCH` is still recorded, because it decides which command ends the transaction.
            self.lose_with(words);
            return Some(Err(format!("{DISCARDED}. Nothing is sent until you end it with DISCARD")));
        }

        *self = Transaction::default();
        match word(words, 0).to_ascii_uppercase().as_str() {
            "RESET" => None,
            "EXEC" => Some(Err(DISCARDED.to_owned())),
            _ => Some(Ok(Reply::Status(b"OK".to_vec()))),
        }
    }

    /// Updates the transaction from a command and its reply. A command that changes the connection's state is applied to
    /// `state` once it has succeeded, which for a queued one is at `EXEC`.
    pub(super) fn note(&mut self, words: &[Vec<u8>], reply: &Reply, state: &mut State) {
        match (&mut self.queued, reply) {
            (Some(queued), Reply::Status(status)) if status == b"QUEUED" => {
                if Part::changed_by(words).is_some() {
                    self.changes.push((*queued, words.to_vec()));
                }
                *queued += 1;
            }
            // `EXEC` ends the transaction even if it fails, and may have used the idempotency key.
            (Some(_), _)
                if is(words, 0, "EXEC") && (words.len() == 1 || reply.text().starts_with("EXECABORT")) =>
            {
                state.request_id = None;
                let replies = if let Reply::Array(replies) = reply { replies.as_slice() } else { &[] };
                for (index, words) in std::mem::take(self).changes {
                    if replies.get(index).is_some_and(|reply| !matches!(reply, Reply::Error(_))) {
                        state.note(&words);
                    }
                }
            }
            (_, Reply::Error(_)) => {}
            _ if is(words, 0, "MULTI") => self.queued = Some(0),
            _ if is(words, 0, "WATCH") => self.is_watching = true,
            _ => {
                if self.is_ended_by(words) {
                    *self = Transaction::default();
                }
                state.note(words);
            }
        }
    }

    /// Describes the transaction for the prompt, such as ` watch tx 2`.
    pub(super) fn describe(&self) -> String {
        if self.is_lost {
            return " tx lost".to_owned();
        }
        let queued = self.queued.map(|queued| format!(" tx {queued}")).unwrap_or_default();
        format!("{}{queued}", if self.is_watching { " watch" } else { "" })
    }
}
