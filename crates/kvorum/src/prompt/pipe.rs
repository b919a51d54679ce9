//! `kvorum cli --pipe`: sends the commands on standard input in batches, and counts the replies.

use super::connection::{Connection, Target, encode};
use super::input::{self, Commands, INPUT_BYTES_MAX};
use super::show::{OutputFormat, show};
use crate::output::print_line;
use kvorum_transfer::reply::Reply;
use kvorum_transfer::words;
use std::io::{self, BufRead as _, Read as _, Write as _, stderr};

/// The size at which a batch is sent.
const BATCH_BYTES: usize = 256 << 10;

struct Pipe {
    connection: Connection,
    /// The encoded commands that have not been sent.
    batch: Vec<u8>,
    commands: u64,
    replies: u64,
    errors: u64,
}

/// Executes all commands up to the first malformed one. Returns whether no reply was an error.
pub(super) fn run(target: &Target) -> Result<bool, String> {
    let connection = Connection::open(target, None)?;
    let mut pipe = Pipe { connection, batch: Vec::new(), commands: 0, replies: 0, errors: 0 };
    let outcome = pipe.send_all(&mut input::commands().map_err(|error| input::unreadable(&error))?);
    print_line!("errors: {}, replies: {}", pipe.errors, pipe.replies);
    outcome.map(|()| pipe.errors == 0)
}

impl Pipe {
    fn send_all(&mut self, input: &mut Commands) -> Result<(), String> {
        loop {
            match self.append_next(input) {
                // With an empty buffer, the next read may wait for a slow producer.
                Ok(true) if self.batch.len() >= BATCH_BYTES || input.buffer().is_empty() => self.flush()?,
                Ok(true) => {}
                Ok(false) => return self.flush(),
                Err(error) => {
                    self.flush()?;
                    return Err(format!(
                        "command {} and those after it were not sent: {error}",
                        self.commands + 1
                    ));
                }
            }
        }
    }

    /// Appends the next line or RESP array to the batch. Returns false at the end of the input.
    fn append_next(&mut self, input: &mut Commands) -> io::Result<bool> {
        if input.fill_buf()?.starts_with(b"*") {
            let malformed = || {
                io::Error::other("expected a complete RESP array of strings, with lengths in bytes and CRLF")
            };
            self.append(&read_array(input).ok_or_else(malformed)?)?;
            return Ok(true);
        }
        let Some(line) = input::line(input)? else { return Ok(false) };
        for command in words::commands(&line) {
            self.append(&words::split(command).ok_or_else(|| io::Error::other("unbalanced quotes"))?)?;
        }
        Ok(true)
    }

    fn append(&mut self, words: &[Vec<u8>]) -> io::Result<()> {
        let Some(name) = words.first().map(|name| name.to_ascii_lowercase()) else { return Ok(()) };
        let sets_reply_mode =
            name == b"client" && words.get(1).is_some_and(|word| word.eq_ignore_ascii_case(b"reply"));
        if sets_reply_mode || name == b"monitor" || name.ends_with(b"subscribe") {
            return Err(io::Error::other("--pipe needs exactly one reply for each command"));
        }
        encode(words, &mut self.batch);
        self.commands += 1;
        Ok(())
    }

    /// Sends the batch and reads its replies.
    fn flush(&mut self) -> Result<(), String> {
        let last = self.commands;
        let lost = |error| {
            format!("the connection was lost ({error}): commands up to number {last} may have been executed")
        };
        self.connection.send(&std::mem::take(&mut self.batch)).map_err(lost)?;
        while self.replies < self.commands {
            let reply = self.connection.read().map_err(lost)?;
            self.replies += u64::from(!matches!(reply, Reply::Push(_)));
            if matches!(reply, Reply::Error(_)) {
                self.errors += 1;
                let text = show(&reply, &[], OutputFormat::Typed);
                // Standard error may be closed.
                let _ = write!(stderr(), "command {}: {}", self.replies, String::from_utf8_lossy(&text));
            }
        }
        Ok(())
    }
}

fn read_array(input: &mut Commands) -> Option<Vec<Vec<u8>>> {
    // The limit leaves room for other arguments beside a value of the maximum size.
    let items = Reply::read(&mut input.take(2 * INPUT_BYTES_MAX)).ok()?.into_items();
    items.into_iter().map(|item| if let Reply::Bulk(word) = item { Some(word) } else { None }).collect()
}
