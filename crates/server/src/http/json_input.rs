//! Prepares the text of a JSON request body for the parser.

use kvorum_model::Invariant;
use serde::de::IgnoredAny;

/// Estimated overhead of parsed JSON in bytes: for a list item, and for a field of an object with
/// its name.
const ITEM_BYTES: usize = 32;
const FIELD_BYTES: usize = 96;

/// A JSON text without its byte-order mark.
pub(super) enum Encoded<'b> {
    Utf8(&'b [u8]),
    Utf16(Utf16<'b>),
}

/// A text in UTF-16, as Windows PowerShell saves files.
pub(super) struct Utf16<'b> {
    bytes: &'b [u8],
    /// Reads a code unit in the byte order of the text.
    read_unit: fn([u8; 2]) -> u16,
}

/// Detects the encoding of a body. JSON starts with an ASCII character, so the zero bytes next to it identify
/// a wider encoding even without a byte-order mark.
pub(super) fn detect_encoding(body: &[u8]) -> Result<Encoded<'_>, String> {
    let utf16 = |mark: &[u8], read_unit: fn([u8; 2]) -> u16| {
        Ok(Encoded::Utf16(Utf16 { bytes: body.strip_prefix(mark).unwrap_or(body), read_unit }))
    };
    // The byte-order mark is `ff fe` for little-endian text, and `fe ff` for big-endian text.
    match body {
        [0xff, 0xfe, 0, 0, ..] | [_, 0, 0, 0, ..] | [0, 0, ..] => {
            Err("the body is UTF-32: send JSON as UTF-8".into())
        }
        [0xff, 0xfe, _, 0, ..] | [_, 0, ..] => utf16(b"\xff\xfe", u16::from_le_bytes),
        [0xfe, 0xff, 0, ..] | [0, _, ..] => utf16(b"\xfe\xff", u16::from_be_bytes),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => {
            Err("the body is UTF-16 without its zero bytes: with curl, use --data-binary, not -d".into())
        }
        _ => match std::str::from_utf8(body) {
            Ok(text) => Ok(Encoded::Utf8(text.trim_start_matches('\u{feff}').as_bytes())),
            Err(error) => {
                Err(format!("the body is not UTF-8 at byte {}: save it as UTF-8", error.valid_up_to()))
            }
        },
    }
}

impl Utf16<'_> {
    /// Returns the characters, with `None` for an unpaired surrogate.
    fn chars(&self) -> impl Iterator<Item = Option<char>> {
        let units = self.bytes.as_chunks::<2>().0.iter().copied().map(self.read_unit);
        char::decode_utf16(units).map(Result::ok)
    }

    /// Returns the length of the text in UTF-8, or `None` if it is not valid UTF-16.
    pub(super) fn utf8_bytes(&self) -> Option<usize> {
        let length: Option<usize> = self.chars().map(|char| char.map(char::len_utf8)).sum();
        if self.bytes.len().is_multiple_of(2) { length } else { None }
    }

    /// Converts a valid text, given the result of [`Utf16::utf8_bytes`].
    pub(super) fn to_utf8(&self, utf8_bytes: usize) -> String {
        let mut text = String::with_capacity(utf8_bytes);
        text.extend(self.chars().flatten());
        text
    }
}

/// Returns the bytes of a JSON text that are outside of its strings, with their offsets. The quotes are left out too.
fn outside_strings(json: &[u8]) -> impl Iterator<Item = (usize, u8)> {
    let mut is_in_string = false;
    let mut is_escaped = false;
    json.iter().copied().enumerate().filter(move |(_, byte)| {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = is_in_string,
            b'"' => is_in_string = !is_in_string,
            _ => return !is_in_string,
        }
        false
    })
}

/// Upper bound for the overhead of the parsed values in bytes.
pub(super) fn parsed_bytes(json: &[u8]) -> usize {
    let overhead = |(_, byte)| match byte {
        b':' => FIELD_BYTES,
        b',' | b'[' | b'{' => ITEM_BYTES,
        _ => 0,
    };
    outside_strings(json).map(overhead).sum()
}

/// Turns the numbers in lists into strings, because the parser would round them to 64 bits and drop trailing
/// zeros. Returns `None` if there are no such numbers.
pub(super) fn quote_numbers(json: &[u8]) -> serde_json::Result<Option<Vec<u8>>> {
    let quotes = number_bounds(json).count();
    if quotes == 0 {
        return Ok(None);
    }
    // Validate the original, so that malformed numbers are refused and errors have the client's positions.
    serde_json::from_slice::<IgnoredAny>(json)?;

    // The bounds are the start and the end of each number, so a quote is inserted at every one.
    let mut quoted = Vec::with_capacity(json.len() + quotes);
    let mut copied = 0;
    for offset in number_bounds(json) {
        quoted.extend_from_slice(json.get(copied..offset).expect_or_default());
        quoted.push(b'"');
        copied = offset;
    }
    quoted.extend_from_slice(json.get(copied..).expect_or_default());
    Ok(Some(quoted))
}

/// Returns the offsets of each number that is an item of a list: alternately its start and its exclusive end. Such a
/// number follows `[` or `,`, whereas one in an object follows `:`.
fn number_bounds(json: &[u8]) -> impl Iterator<Item = usize> {
    let mut previous = b' ';
    let mut is_number = false;
    outside_strings(json).filter_map(move |(offset, byte)| {
        let was_number = is_number;
        is_number = match byte {
            b'0'..=b'9' | b'-' => was_number || matches!(previous, b'[' | b','),
            b'.' | b'e' | b'E' | b'+' => was_number,
            _ => false,
        };
        if !byte.is_ascii_whitespace() {
            previous = byte;
        }
        (is_number != was_number).then_some(offset)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_estimate_counts_each_json_value() {
        assert_eq!(parsed_bytes(br#"{"a":"[,\"[,:"}"#), ITEM_BYTES + FIELD_BYTES);
        assert_eq!(parsed_bytes(&b"[],".repeat(1000)), 2000 * ITEM_BYTES);
    }
}
