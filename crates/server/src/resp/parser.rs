//! The parser for requests: multibulk and inline, pipelined, resumable at every byte.
//!
//! Nothing is copied: a command is a sequence of [`Span`]s of the input. The spans of an incomplete
//! command are kept, so that no byte is parsed twice, however many reads it takes. What is
//! accepted, what is refused and the error texts follow `networking.c` of Redis 7.2.

use super::inline;
use kvorum_model::{Args, Invariant};
use memchr::memchr;
use std::fmt;

/// Longest line: an inline request, or the count of a multibulk or bulk. Redis'
/// `PROTO_INLINE_MAX_SIZE`.
const LINE_BYTES_MAX: usize = 64 * 1024;

/// Limit for the arguments of a command.
pub(crate) const WORDS_MAX: i64 = 1024 * 1024;

/// Limits before authentication, as in Redis, so that unauthenticated clients cannot exhaust memory.
const UNAUTHENTICATED_WORDS_MAX: i64 = 10;
const UNAUTHENTICATED_BULK_BYTES_MAX: i64 = 16 * 1024;

/// Commands that one call of [`Parser::parse`] returns at most, which bounds its memory.
const COMMANDS_MAX: usize = 4096;

/// The position of an argument in the input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) start: usize,
    pub(crate) end: usize,
}

/// Limits for the input.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// Longest bulk, bytes (`proto-max-bulk-len`).
    pub(crate) bulk_bytes_max: u64,
    /// Whether the password has been given, if there is one.
    pub(crate) authenticated: bool,
}

/// The input violates the protocol; the connection must be closed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProtocolError(String);

impl ProtocolError {
    fn new(text: impl Into<String>) -> ProtocolError {
        ProtocolError(text.into())
    }
}

impl fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ERR Protocol error: {}", self.0)
    }
}

/// The commands of an input buffer, in order.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    spans: Vec<Span>,
    /// For each command, the index after its last argument in the list of all commands' arguments.
    ends: Vec<usize>,
}

impl Batch {
    /// Removes all commands; keeps the memory.
    pub(crate) fn clear(&mut self) {
        self.spans.clear();
        self.ends.clear();
    }

    /// Number of commands.
    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    /// The arguments of all commands, one after the other.
    pub(crate) fn spans(&self) -> &[Span] {
        &self.spans
    }

    /// Returns, for each command, the index after its last argument in [`spans`](Batch::spans), the list of
    /// all commands' arguments.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn ends(&self) -> &[usize] {
        &self.ends
    }

    /// Splits `words`, the arguments of all parsed commands in order, into one argument list per command.
    pub(crate) fn commands<'w>(&self, words: &'w [&'w [u8]]) -> impl Iterator<Item = Args<'w>> + Clone {
        let starts = std::iter::once(&0).chain(&self.ends);
        starts.zip(&self.ends).map(|(start, end)| Args::new(words.get(*start..*end).expect_or_default()))
    }

    /// Releases memory that an unusually large input needed.
    pub(crate) fn shrink(&mut self) {
        self.spans.shrink_to(256);
        self.ends.shrink_to(64);
    }

    /// Returns the number of arguments that belong to complete commands. Any later span is part of the command that
    /// is being parsed.
    fn complete_words(&self) -> usize {
        self.ends.last().copied().unwrap_or(0)
    }

    fn finish_command(&mut self) {
        // An empty multibulk and an empty line are not commands.
        if self.spans.len() > self.complete_words() {
            self.ends.push(self.spans.len());
        }
    }
}

/// The state of an incomplete command. Offsets count from its first byte.
#[derive(Debug, Default)]
struct Partial {
    words: Vec<Span>,
    /// The number of arguments of the incomplete command that are still to be parsed; `None` until its `*`
    /// header has been parsed.
    missing_words: Option<usize>,
    /// The length of the bulk string that is being parsed, once it is known.
    bulk_length: Option<usize>,
    /// The offset of the first byte of the incomplete command that has not been parsed.
    position: usize,
}

/// The result of one step of the parser.
enum Step {
    /// A command is complete, and ends before this position of the input.
    Complete(usize),
    Incomplete,
}

/// The parser of one connection.
#[derive(Debug, Default)]
pub(crate) struct Parser {
    partial: Partial,
}

/// The result of [`Parser::parse`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Parsed {
    /// Bytes of complete commands, which may be dropped after the execution. The next input must
    /// start right after them.
    pub(crate) consumed: usize,
    /// Whether this input may contain more complete commands.
    pub(crate) more: bool,
    /// Set if the connection must be closed after the preceding commands.
    pub(crate) error: Option<ProtocolError>,
}

impl Parser {
    /// Minimum length of the incomplete command, from its first byte; 0 if unknown.
    pub(crate) fn announced_bytes(&self) -> usize {
        self.partial.bulk_length.map_or(0, |length| self.partial.position + length + 2)
    }

    /// Memory for the arguments of an incomplete command, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.partial.missing_words.map_or(0, |_| self.partial.words.capacity() * size_of::<Span>())
    }

    /// Returns the number of words that have been received of an incomplete command.
    pub(crate) fn incomplete_words(&self) -> usize {
        self.partial.missing_words.map_or(0, |_| self.partial.words.len())
    }

    /// Releases memory that an unusually large input needed.
    pub(crate) fn shrink(&mut self) {
        if self.partial.missing_words.is_none() {
            self.partial.words.shrink_to(256);
        }
    }

    /// Adds the complete commands of `input` to `batch`. `input` must begin where the last call's
    /// `consumed` ended. It is mutable because escapes in quoted inline arguments are resolved in
    /// place.
    pub(crate) fn parse(&mut self, input: &mut [u8], limits: Limits, batch: &mut Batch) -> Parsed {
        let mut consumed = 0;

        while consumed < input.len() {
            if batch.len() >= COMMANDS_MAX {
                return Parsed { consumed, more: true, error: None };
            }

            let step = if self.partial.missing_words.is_some() || input.get(consumed) == Some(&b'*') {
                self.multibulk(input, consumed, limits, batch)
            } else {
                inline_command(input, consumed, batch)
            };
            match step {
                Ok(Step::Complete(end)) => consumed = end,
                Ok(Step::Incomplete) => break,
                Err(error) => {
                    // Drop the arguments of the invalid command. The commands before it are still executed.
                    let complete_words = batch.complete_words();
                    batch.spans.truncate(complete_words);
                    return Parsed { consumed, more: false, error: Some(error) };
                }
            }
        }

        Parsed { consumed, more: false, error: None }
    }

    /// Parses or resumes the multibulk command (`*N`, then N times `$length` and a value) that begins at `base`, and
    /// adds it to `batch`. If the input ends within it, the progress is saved, so that no byte is parsed twice.
    fn multibulk(
        &mut self,
        input: &[u8],
        base: usize,
        limits: Limits,
        batch: &mut Batch,
    ) -> Result<Step, ProtocolError> {
        let mut position = base + self.partial.position;
        let mut missing_words = match self.partial.missing_words {
            Some(missing_words) => missing_words,
            None => match parse_count(input, base, LineKind::Multibulk)? {
                None => return Ok(Step::Incomplete),
                Some((words, next)) => {
                    position = next;
                    words_allowed(words, limits)?
                }
            },
        };

        // Restore the progress that `suspend` saved.
        let mut known_length = self.partial.bulk_length.take();
        let to_absolute = |word: Span| Span { start: word.start + base, end: word.end + base };
        batch.spans.extend(self.partial.words.drain(..).map(to_absolute));

        while missing_words > 0 {
            let length = match known_length.take() {
                Some(length) => length,
                None => match bulk_count(input, position, limits)? {
                    Some((length, next)) => {
                        position = next;
                        length
                    }
                    None => return Ok(self.suspend(batch, base, position, missing_words, None)),
                },
            };
            // The value is followed by `\r\n`.
            if input.len() - position < length + 2 {
                return Ok(self.suspend(batch, base, position, missing_words, Some(length)));
            }

            batch.spans.push(Span { start: position, end: position + length });
            position += length + 2;
            missing_words -= 1;
        }

        // Reset the state, but keep the allocation of the empty list.
        self.partial = Partial { words: std::mem::take(&mut self.partial.words), ..Partial::default() };
        batch.finish_command();
        Ok(Step::Complete(position))
    }

    /// Saves the parser's progress within an incomplete command, so that parsing resumes there when more
    /// input arrives. The command's arguments so far move out of `batch`. Positions are saved relative to its start,
    /// `base`, because the input before it will have been consumed. Always returns `Step::Incomplete`.
    fn suspend(
        &mut self,
        batch: &mut Batch,
        base: usize,
        position: usize,
        missing_words: usize,
        bulk_length: Option<usize>,
    ) -> Step {
        let complete_words = batch.complete_words();
        let to_relative = |word: Span| Span { start: word.start - base, end: word.end - base };
        self.partial.words.extend(batch.spans.drain(complete_words..).map(to_relative));

        self.partial.position = position - base;
        self.partial.missing_words = Some(missing_words);
        self.partial.bulk_length = bulk_length;
        Step::Incomplete
    }
}

/// The kind of RESP header line: the argument count of a command (`*`) or the length of a bulk string (`$`).
#[derive(Clone, Copy)]
enum LineKind {
    Multibulk,
    Bulk,
}

/// Parses the count after the type byte at `position`; returns it with the position after its line, or
/// `None` while the line is incomplete.
#[inline]
fn parse_count(input: &[u8], position: usize, kind: LineKind) -> Result<Option<(i64, usize)>, ProtocolError> {
    match short_count(input.get(position + 1..).unwrap_or_default()) {
        Some((number, length)) => Ok(Some((number, position + 1 + length + 2))),
        None => any_count(input, position, kind),
    }
}

/// The slow path of [`parse_count`], for the lines that [`short_count`] does not accept. Parses the count after the
/// type byte at `position`, and returns it with the position after its line, or `None` while the line is incomplete.
#[cold]
fn any_count(input: &[u8], position: usize, kind: LineKind) -> Result<Option<(i64, usize)>, ProtocolError> {
    let rest = input.get(position + 1..).unwrap_or_default();
    let Some(length) = memchr(b'\r', rest.get(..LINE_BYTES_MAX).unwrap_or(rest)) else {
        if rest.len() >= LINE_BYTES_MAX {
            return Err(ProtocolError::new(match kind {
                LineKind::Multibulk => "too big mbulk count string",
                LineKind::Bulk => "too big bulk count string",
            }));
        }
        return Ok(None);
    };

    // Wait until the byte after `\r` has arrived too. It is assumed to be a line feed, and is not checked.
    if rest.len() < length + 2 {
        return Ok(None);
    }

    let number = rest.get(..length).and_then(integer).ok_or_else(|| {
        ProtocolError::new(match kind {
            LineKind::Multibulk => "invalid multibulk length",
            LineKind::Bulk => "invalid bulk length",
        })
    })?;
    Ok(Some((number, position + 1 + length + 2)))
}

/// Fast path for a count of up to four digits on a complete line. Returns the count and its number of digits.
/// Nearly all counts qualify, and searching for the end of the line would be slower.
#[inline]
fn short_count(rest: &[u8]) -> Option<(i64, usize)> {
    let mut number = 0;
    for (length, byte) in rest.first_chunk::<6>()?.iter().enumerate() {
        match byte {
            b'\r' if (1..=4).contains(&length) => return Some((number, length)),
            // Accept no digit after a leading zero, because such a count is a protocol error.
            b'0'..=b'9' if length == 0 || number > 0 => number = number * 10 + i64::from(byte - b'0'),
            _ => return None,
        }
    }
    None
}

/// Checks the announced number of arguments against the limits. A negative number counts as 0.
fn words_allowed(words: i64, limits: Limits) -> Result<usize, ProtocolError> {
    if words > WORDS_MAX {
        return Err(ProtocolError::new(format!(
            "invalid multibulk length: a command has at most {WORDS_MAX} words"
        )));
    }
    if words > UNAUTHENTICATED_WORDS_MAX && !limits.authenticated {
        return Err(ProtocolError::new("unauthenticated multibulk length"));
    }
    Ok(usize::try_from(words).unwrap_or(0))
}

/// Parses and checks the `$` header at `position`. Returns the length of the bulk string and the position after the
/// header, or `None` while the header is incomplete.
fn bulk_count(
    input: &[u8],
    position: usize,
    limits: Limits,
) -> Result<Option<(usize, usize)>, ProtocolError> {
    match input.get(position) {
        None => return Ok(None),
        Some(b'$') => {}
        Some(other) => {
            let shown = char::from(if other.is_ascii_graphic() { *other } else { b'?' });
            return Err(ProtocolError::new(format!("expected '$', got '{shown}'")));
        }
    }

    let Some((length, next)) = parse_count(input, position, LineKind::Bulk)? else { return Ok(None) };
    let bytes = usize::try_from(length).map_err(|_| ProtocolError::new("invalid bulk length"))?;

    if length > UNAUTHENTICATED_BULK_BYTES_MAX && !limits.authenticated {
        return Err(ProtocolError::new("unauthenticated bulk length"));
    }
    if length.unsigned_abs() > limits.bulk_bytes_max {
        let limit = limits.bulk_bytes_max;
        return Err(ProtocolError::new(format!(
            "invalid bulk length: a value of {length} bytes is over the limit of {limit} (max_value, proto-max-bulk-len)"
        )));
    }

    Ok(Some((bytes, next)))
}

/// A decimal integer as Redis' `string2ll` takes it: no sign but `-`, no leading zeros, no spaces, within 64 bits.
fn integer(text: &[u8]) -> Option<i64> {
    let (is_negative, digits) = match text {
        [b'-', rest @ ..] => (true, rest),
        _ => (false, text),
    };
    match digits {
        [] => return None,
        [b'0'] if !is_negative => return Some(0),
        [b'0', ..] => return None,
        _ => {}
    }

    // A negative number is accumulated downwards, because `i64::MIN` has no positive counterpart.
    let mut value: i64 = 0;
    for digit in digits {
        let digit = i64::from(digit.checked_sub(b'0').filter(|digit| *digit <= 9)?);
        value = value.checked_mul(10)?;
        value = if is_negative { value.checked_sub(digit)? } else { value.checked_add(digit)? };
    }
    Some(value)
}

/// Parses the inline command (a line of words, as typed in telnet) that begins at `base`, and adds it to `batch` if its
/// line is complete. `input` is mutable because escapes in quoted words are resolved in place.
fn inline_command(input: &mut [u8], base: usize, batch: &mut Batch) -> Result<Step, ProtocolError> {
    let rest = input.get(base..).expect_or_default();
    let Some(length) = memchr(b'\n', rest.get(..=LINE_BYTES_MAX).unwrap_or(rest)) else {
        if rest.len() > LINE_BYTES_MAX {
            return Err(ProtocolError::new("too big inline request"));
        }
        return Ok(Step::Incomplete);
    };

    let mut line_end = base + length;
    if length > 0 && input.get(line_end - 1) == Some(&b'\r') {
        line_end -= 1;
    }

    let line = input.get_mut(base..line_end).expect_or_default();
    inline::split(line, |start, end| batch.spans.push(Span { start: base + start, end: base + end }))
        .map_err(|_| ProtocolError::new("unbalanced quotes in request"))?;
    batch.finish_command();
    Ok(Step::Complete(base + length + 1))
}

#[cfg(test)]
#[path = "parser_tests.rs"]
mod tests;
