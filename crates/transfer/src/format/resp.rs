//! Commands in the Redis protocol, as in append-only files, replication streams and `redis-cli --pipe`.

use crate::data::batch::Batch;
use crate::data::rebuild::{push_set, rebuild};
use crate::data::record::{Namespace, Record, Sink, Words};
use crate::data::translate::interpret;
use crate::data::value::STRING_BYTES_MAX;
use crate::error::{Result, fail};
use crate::input_limit::within_memory;
use kvorum_model::parse_u64;
use std::io::{self, BufRead, ErrorKind, Read as _, Write};

const WORDS_MAX: u64 = 1 << 23;
const LINE_BYTES_MAX: u64 = 16 << 20;

/// The size up to which an argument is allocated before its bytes have been read.
const EAGER_BYTES_MAX: u64 = 64 << 10;

pub(crate) struct CommandReader<R> {
    input: R,
    /// The number of bytes that have been read.
    pub(crate) offset: u64,
    accepts_inline: bool,
    line: Vec<u8>,
}

impl<R: BufRead> CommandReader<R> {
    pub(crate) fn new(input: R, accepts_inline: bool) -> CommandReader<R> {
        CommandReader { input, offset: 0, accepts_inline, line: Vec::new() }
    }

    /// Returns the next command, which is empty for a comment, or `None` at the end of the input. An incomplete one is
    /// `UnexpectedEof`.
    pub(crate) fn next(&mut self) -> io::Result<Option<Words>> {
        self.read_line()?;
        match self.line.trim_ascii_start() {
            _ if self.line.is_empty() => Ok(None),
            [b'*', ..] => self.read_array().map(Some),
            // An append-only file has no inline commands or comments, but may have these timestamps.
            line if line.starts_with(b"#TS:") => Ok(Some(Vec::new())),
            _ if !self.accepts_inline => Err(io::Error::other("expected a command: the file is damaged")),
            [b'#', ..] => Ok(Some(Vec::new())),
            line if line.trim_ascii_end().contains(&b'\r') => {
                Err(io::Error::other("lines must end with LF or CRLF"))
            }
            line => crate::words::split(line).map(Some).ok_or_else(|| io::Error::other("unbalanced quotes")),
        }
    }

    fn read_line(&mut self) -> io::Result<()> {
        self.line.clear();
        let length = (&mut self.input).take(LINE_BYTES_MAX).read_until(b'\n', &mut self.line)? as u64;
        self.offset += length;
        if length == LINE_BYTES_MAX {
            Err(io::Error::other("the line is longer than 16 MiB"))
        } else {
            Ok(())
        }
    }

    /// Parses the line that was just read as the type byte `kind` and a length of at most `max`, and returns the length.
    fn header(&self, kind: u8, max: u64) -> io::Result<u64> {
        let number = match self.line.as_slice() {
            [first, digits @ .., b'\r', b'\n'] => parse_u64(digits).filter(|_| *first == kind),
            [.., b'\n'] => return Err(io::Error::other("a line of the Redis protocol must end with CRLF")),
            _ => return Err(ErrorKind::UnexpectedEof.into()),
        };
        number.filter(|number| *number <= max).ok_or_else(|| {
            io::Error::other(format!("expected {} and a length of at most {max}", char::from(kind)))
        })
    }

    /// Reads the words of the command whose array header is the current line. Memory for a long word is allocated as its
    /// bytes arrive, because the stated length is untrusted.
    fn read_array(&mut self) -> io::Result<Words> {
        let mut words = Vec::new();
        let mut bytes_left = STRING_BYTES_MAX as u64 + EAGER_BYTES_MAX;
        let mut memory_left = within_memory(usize::MAX) as u64;
        for _ in 0..self.header(b'*', WORDS_MAX)? {
            self.read_line()?;
            let length = self.header(b'$', bytes_left)?;
            memory_left = memory_left.checked_sub(length).ok_or_else(|| {
                io::Error::other("the command is too large (see the ulimit for the memory of this process)")
            })?;

            let mut word = vec![0; length.min(EAGER_BYTES_MAX) as usize];
            let mut end = [0; 2];
            self.input.read_exact(&mut word)?;
            if length > EAGER_BYTES_MAX {
                (&mut self.input).take(length - EAGER_BYTES_MAX).read_to_end(&mut word)?;
            }
            self.input.read_exact(&mut end)?;
            if end != *b"\r\n" {
                return Err(io::Error::other("an argument does not have its stated length"));
            }

            bytes_left -= length;
            self.offset += length + 2;
            words.push(word);
        }
        Ok(words)
    }
}

/// Passes the commands of a file to `sink`, except those that carry no data. An append-only file (`is_log`) has no inline
/// commands. Fails if the file ends within a command or a transaction.
pub(crate) fn read(input: impl BufRead, is_log: bool, sink: Sink<'_>) -> Result<()> {
    let mut reader = CommandReader::new(input, !is_log);
    let mut namespace = Namespace::from("0");
    let mut is_in_transaction = false;
    let advice = if is_log { "; `redis-check-aof --fix` removes the incomplete end" } else { "" };

    for number in 1u64.. {
        let words = match reader.next() {
            Ok(Some(words)) => words,
            Ok(None) => break,
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                fail!("the file is truncated in command {number}{advice}")
            }
            Err(error) => fail!("command {number}: {error}"),
        };

        let is = |name: &[u8]| words.first().is_some_and(|word| word.eq_ignore_ascii_case(name));
        // The commands of a transaction are passed on as they are read, so they cannot be taken back.
        if is(b"DISCARD") {
            fail!("command {number}: DISCARD is not supported; remove the discarded transaction");
        }
        is_in_transaction = is(b"MULTI") || is_in_transaction && !is(b"EXEC");
        if let Some(item) = interpret(&mut namespace, words) {
            sink(item)?;
        }
    }

    if is_in_transaction {
        fail!("the file is truncated between MULTI and EXEC{advice}");
    }
    Ok(())
}

pub(crate) fn write_command(words: &[&[u8]], to: &mut dyn Write) -> Result<()> {
    Ok(to.write_all(&Batch::of(words).bytes)?)
}

/// Writes the commands that replace a key with this value and expiry time.
pub(crate) fn write_record(Record { key, expires_at, value, .. }: &Record, to: &mut dyn Write) -> Result<()> {
    if let Some(string) = value.as_string() {
        let mut batch = Batch::default();
        push_set(&mut batch, key, string, *expires_at);
        return Ok(to.write_all(&batch.bytes)?);
    }

    rebuild(key, value, &mut |batch| Ok(to.write_all(&batch.bytes)?))?;
    expires_at.map_or(Ok(()), |at| write_command(&[b"PEXPIREAT", key, at.to_string().as_bytes()], to))
}
