//! Reads commands, values and scripts from standard input and from files.

use kvorum_node::text_file::{self, BYTE_ORDER_MARK, read_at_most};
use rlimit::Resource;
use std::io::{self, BufRead, BufReader, Cursor, Read, stdin};
use std::sync::LazyLock;

/// The maximum size of a line, a value or a script, which is the largest value that a server accepts.
const INPUT_BYTES_MAX: u64 = 512 << 20;

/// An input is copied several times, into buffers that grow by doubling, so it may take only this part of the memory.
const MEMORY_PART: u64 = 16;

/// Returns the maximum size of an input. Under `ulimit`, a larger one could abort the program.
pub(super) fn bytes_max() -> u64 {
    static BYTES_MAX: LazyLock<u64> = LazyLock::new(|| {
        let limits =
            [Resource::DATA, Resource::AS].into_iter().filter_map(|resource| resource.get_soft().ok());
        limits.map(|bytes| bytes / MEMORY_PART).fold(INPUT_BYTES_MAX, u64::min)
    });
    *BYTES_MAX
}

/// A buffered reader of commands.
pub(super) type Commands = BufReader<Box<dyn Read>>;

/// Opens standard input, without a byte-order mark, and converted to UTF-8 if it is UTF-16.
pub(super) fn commands() -> io::Result<Commands> {
    let first = stdin().lock().fill_buf()?.first().copied();
    let input: Box<dyn Read> = match first {
        Some(0xfe | 0xff) => Box::new(Cursor::new(text(stdin())?)),
        _ => Box::new(stdin()),
    };
    let mut input = BufReader::new(input);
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
