//! Reads commands, values and scripts from standard input and from files.

use kvorum_node::text_file::{self, BYTE_ORDER_MARK, read_at_most};
use std::io::{self, BufRead, BufReader, Cursor, Read, stdin};

/// The maximum size of a line, a value or a script, which is the largest value that a server accepts.
const INPUT_BYTES_MAX: usize = 512 << 20;

/// The memory that a word takes besides its text.
const WORD_OVERHEAD_BYTES: usize = 32;

pub(super) fn bytes_max() -> u64 {
    kvorum_transfer::within_memory(INPUT_BYTES_MAX) as u64
}

/// A buffered reader of commands.
pub(super) type Commands = BufReader<Box<dyn Read>>;

/// Opens standard input, without a byte-order mark, and converted to UTF-8 if it is UTF-16.
pub(super) fn commands() -> io::Result<Commands> {
    let first = stdin().lock().fill_buf()?.first().copied();
    let input: Box<dyn Read> = match first {
        // A byte-order mark of UTF-16 begins with one of these. Such input is read whole to convert it.
        Some(0xfe | 0xff) => Box::new(Cursor::new(text(stdin())?)),
        _ => Box::new(stdin()),
    };

    let mut input = BufReader::new(input);
    // If the input has already ended, a further read could wait at a terminal.
    if first.is_some() && input.fill_buf()?.starts_with(BYTE_ORDER_MARK) {
        input.consume(BYTE_ORDER_MARK.len());
    }
    Ok(input)
}

/// Reads a line; `None` at the end. Any line may start with a byte-order mark, as in concatenated files.
pub(super) fn line(input: &mut Commands) -> io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    let bytes_max = bytes_max();
    if input.take(bytes_max + 1).read_until(b'\n', &mut line)? as u64 > bytes_max {
        return Err(io::Error::other(format!("a line has more than {bytes_max} bytes")));
    }

    // Each word will get its own allocation. `within_memory` caps a size at what the process's memory limit allows.
    let overhead_bytes = line.split(u8::is_ascii_whitespace).count() * WORD_OVERHEAD_BYTES;
    if kvorum_transfer::within_memory(overhead_bytes) < overhead_bytes {
        return Err(io::Error::other(
            "a line has too many words (see the ulimit for the memory of this process)",
        ));
    }

    if line.starts_with(BYTE_ORDER_MARK) {
        line.drain(..BYTE_ORDER_MARK.len());
    }
    Ok(Some(line).filter(|line| !line.is_empty()))
}

/// Reads all of `input` as text, which may have a byte-order mark.
pub(super) fn text(input: impl Read) -> io::Result<Vec<u8>> {
    text_file::decode(&read_at_most(input, bytes_max())?).ok_or_else(|| io::Error::other("invalid UTF-16"))
}

/// Reads all of standard input without any conversion.
pub(super) fn value() -> io::Result<Vec<u8>> {
    read_at_most(stdin(), bytes_max())
}

/// Formats an error from reading standard input.
pub(super) fn unreadable(error: &io::Error) -> String {
    format!("cannot read standard input: {error}")
}
