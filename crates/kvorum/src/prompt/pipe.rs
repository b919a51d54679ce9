//! `kvorum cli --pipe`: sends the commands on standard input in batches, and counts the replies.

use super::command::is;
use super::connection::{Connection, Target, encode};
use super::context::Changes;
use super::input::{self, Commands, bytes_max};
use super::show::{OutputFormat, show};
use crate::output::print_line;
use kvorum_transfer::reply::Reply;
use kvorum_transfer::words;
use std::io::{self, BufRead as _, Read as _, Write as _, stderr};

/// The size at which a batch is sent.
const BATCH_BYTES: usize = 256 << 10;

const WRONG_CONTEXT: &str = "they would run in the wrong context";

struct Pipe {
    connection: Connection,
    /// The encoded commands that have not been sent.
    batch: Vec<u8>,
    changes: Changes,
    /// Whether the last change of the context was a plain `MULTI`. The next one does not end its batch, which saves
    /// a round trip and a commit for each transaction.
    accepts_multi: bool,
    /// The numbers of those `MULTI` commands in the batch. If one fails, the server refuses the rest of its transaction
    /// only within the same pipeline, so no further batch may follow.
    unconfirmed_multis: Vec<u64>,
    commands: u64,
    replies: u64,
    errors: u64,
}

/// Executes the commands on standard input in batches, and prints the numbers of errors and replies. Fails at the first
/// malformed command, or at a failed one on which later ones rely, such as `SELECT`. Returns whether no reply was an error.
pub(super) fn run(target: &Target) -> Result<bool, String> {
    let connection = Connection::open(target, None)?;
    let mut pipe = Pipe {
        connection,
        batch: Vec::new(),
        changes: Changes::default(),
        accepts_multi: false,
        unconfirmed_multis: Vec::new(),
        commands: 0,
        replies: 0,
        errors: 0,
    };

    let outcome = pipe.send_all(&mut input::commands().map_err(|error| input::unreadable(&error))?);
    print_line!("errors: {}, replies: {}", pipe.errors, pipe.replies);
    outcome.map(|()| pipe.errors == 0)
}

impl Pipe {
    /// Sends the commands of `input` in batches and reads their replies. At the first malformed one, it completes the
    /// earlier ones and fails.
    fn send_all(&mut self, input: &mut Commands) -> Result<(), String> {
        loop {
            match next_commands(input) {
                Ok(Some(commands)) => {
                    for words in &commands {
                        self.append(words.as_deref())?;
                    }
                }
                Ok(None) => return self.flush().map(drop),
                Err(error) => return self.stop(&error.to_string()),
            }

            // With an empty buffer, the next read may wait for a slow producer.
            if self.batch.len() >= BATCH_BYTES || input.buffer().is_empty() {
                self.flush()?;
            }
        }
    }

    /// Sends the commands so far, and fails with the reason why the others are not sent.
    fn stop(&mut self, reason: &str) -> Result<(), String> {
        self.flush()?;
        Err(self.not_sent(reason))
    }

    fn not_sent(&self, reason: &str) -> String {
        format!("command {} and those after it were not sent: {reason}", self.commands + 1)
    }

    /// Appends a command to the batch; `None` stands for one with unbalanced quotes, and ends the input. A command on
    /// which later ones rely, such as `SELECT`, ends the batch and must succeed.
    fn append(&mut self, words: Option<&[Vec<u8>]>) -> Result<(), String> {
        let Some(words) = words else { return self.stop("unbalanced quotes") };
        let Some(name) = words.first().map(|name| name.to_ascii_lowercase()) else { return Ok(()) };
        let sets_reply_mode = name == b"client" && is(words, 1, "REPLY");
        if sets_reply_mode || name == b"monitor" || name.ends_with(b"subscribe") {
            return self.stop("--pipe needs exactly one reply for each command");
        }

        encode(words, &mut self.batch);
        self.commands += 1;

        let is_nested = self.changes.is_queueing();
        let Some(change) = self.changes.note(words) else { return Ok(()) };
        let is_multi = name == b"multi" && words.len() == 1;
        // If the previous such command was a `MULTI` too, this one is not awaited, which saves a round trip for each
        // transaction. `flush` checks its reply later.
        let is_expected_to_succeed = is_multi && self.accepts_multi && !is_nested;
        self.accepts_multi = is_multi;

        if is_expected_to_succeed {
            self.unconfirmed_multis.push(self.commands);
        } else if self.flush()?.is_some_and(|reply| change.has_failed(&reply)) {
            return self.stop(WRONG_CONTEXT);
        }
        Ok(())
    }

    /// Sends the batch and reads its replies, of which it counts and prints the errors. Returns the last one. Fails if a
    /// `MULTI` that was not awaited has been refused, because a further batch would run outside its transaction.
    fn flush(&mut self) -> Result<Option<Reply>, String> {
        let last = self.commands;
        let lost = |error| {
            format!("the connection was lost ({error}): commands up to number {last} may have been executed")
        };
        self.connection.send(&std::mem::take(&mut self.batch)).map_err(lost)?;

        let multis = std::mem::take(&mut self.unconfirmed_multis);
        let mut has_refused_multi = false;
        let mut last_reply = None;
        while self.replies < self.commands {
            let reply = self.connection.read().map_err(lost)?;
            // A push message is not the reply to a command.
            if !matches!(reply, Reply::Push(_)) {
                self.replies += 1;
            }
            if matches!(reply, Reply::Error(_)) {
                self.errors += 1;
                has_refused_multi |= multis.binary_search(&self.replies).is_ok();
                let text = show(&reply, &[], OutputFormat::Typed);
                // Standard error may be closed.
                let _ = write!(stderr(), "command {}: {}", self.replies, String::from_utf8_lossy(&text));
            }
            last_reply = Some(reply);
        }

        if has_refused_multi {
            return Err(self.not_sent(WRONG_CONTEXT));
        }
        Ok(last_reply)
    }
}

/// The words of a command, or `None` if its quotes are unbalanced.
type Parsed = Option<Vec<Vec<u8>>>;

/// Reads the next RESP array, which is one command, or the next line, which may hold several. Returns their words, with
/// `None` for a command whose quotes are unbalanced. The result itself is `None` at the end of the input.
fn next_commands(input: &mut Commands) -> io::Result<Option<Vec<Parsed>>> {
    if input.fill_buf()?.starts_with(b"*") {
        let malformed = || {
            io::Error::other(format!(
                "expected a complete RESP array of strings, with lengths in bytes and CRLF, of at most {} bytes",
                2 * bytes_max()
            ))
        };
        let words = read_array(input).ok_or_else(malformed)?;
        return Ok(Some(vec![Some(words)]));
    }

    let Some(line) = input::line(input)? else { return Ok(None) };
    Ok(Some(words::commands(&line).into_iter().map(words::split).collect()))
}

fn read_array(input: &mut Commands) -> Option<Vec<Vec<u8>>> {
    // The limit leaves room for other arguments beside a value of the maximum size.
    let items = Reply::read(&mut input.take(2 * bytes_max())).ok()?.into_items();
    items.into_iter().map(|item| if let Reply::Bulk(word) = item { Some(word) } else { None }).collect()
}
