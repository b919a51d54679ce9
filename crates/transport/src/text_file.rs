//! Reads the text files that operators write: settings, users, secrets and certificates. Windows editors and
//! shells add a byte-order mark to such files, or save them as UTF-16.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The maximum file size. It allows for a users file with the maximum number of users, each with the longest
/// rules in the most verbose notation.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The byte-order mark in UTF-8.
pub const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Reads and [decodes](decode) a file, and converts its line endings to `\n`. Fails if the file is larger
/// than 4 MiB or contains a zero byte.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut text = decode(&read_bytes(path)?).filter(|text| !text.contains(&0)).ok_or_else(not_text)?;

    // Every CR becomes LF, and the LF of a CRLF is dropped.
    let mut previous = 0;
    text.retain_mut(|byte| {
        let ends_crlf = previous == b'\r' && *byte == b'\n';
        previous = *byte;
        if *byte == b'\r' {
            *byte = b'\n';
        }
        !ends_crlf
    });
    Ok(text)
}

/// Like [`read`], but also fails if the result is not UTF-8.
pub fn read_to_string(path: &Path) -> io::Result<String> {
    String::from_utf8(read(path)?).map_err(|_| not_text())
}

/// Reads a file of at most 4 MiB without any conversion.
pub fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    read_at_most(File::open(path)?, FILE_BYTES_MAX)
}

/// Reads `input` to its end. Fails if it has more than `bytes_max` bytes.
pub fn read_at_most(input: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let length = input.take(bytes_max + 1).read_to_end(&mut bytes)?;
    if length as u64 > bytes_max {
        return Err(io::Error::other(format!("it has more than {bytes_max} bytes")));
    }
    Ok(bytes)
}

/// Removes a byte-order mark, and converts the text to UTF-8 if the mark is that of UTF-16. Returns `None`
/// for invalid UTF-16.
pub fn decode(bytes: &[u8]) -> Option<Vec<u8>> {
    let (unit, rest): (fn([u8; 2]) -> u16, _) = match bytes {
        [0xff, 0xfe, rest @ ..] => (u16::from_le_bytes, rest),
        [0xfe, 0xff, rest @ ..] => (u16::from_be_bytes, rest),
        _ => return Some(bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(bytes).to_vec()),
    };

    let (pairs, []) = rest.as_chunks::<2>() else { return None };
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    text.ok().map(String::into_bytes)
}

fn not_text() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "it is not text in a known encoding: save it as UTF-8")
}
