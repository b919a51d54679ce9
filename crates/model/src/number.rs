//! Integer parsing compatible with Redis: canonical decimal only, with no surrounding characters.

use crate::error::ErrorReply;
use std::ops::Range;

/// Parses a signed 64-bit integer in canonical form: no plus sign, no spaces, no leading zeros, no `-0`.
pub fn parse_i64(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    let magnitude = parse_u64(digits)?;
    match (negative, magnitude) {
        (true, 0) => None,
        (true, _) => 0i64.checked_sub_unsigned(magnitude),
        (false, _) => i64::try_from(magnitude).ok(),
    }
}

/// Parses an unsigned 64-bit integer in canonical form, such as a version.
pub fn parse_u64(text: &[u8]) -> Option<u64> {
    let canonical = matches!(text, [b'0'] | [b'1'..=b'9', ..]);
    if !canonical {
        return None;
    }

    text.iter().try_fold(0u64, |sum, byte| {
        let digit = byte.is_ascii_digit().then(|| u64::from(byte - b'0'))?;
        sum.checked_mul(10)?.checked_add(digit)
    })
}

/// Like [`parse_i64`], but returns the error for the client.
pub(crate) fn integer(text: &[u8]) -> Result<i64, ErrorReply> {
    parse_i64(text).ok_or_else(ErrorReply::not_an_integer)
}

/// Parses a count that must be at least `least`. Anything else results in the error `text`.
pub(crate) fn at_least(least: i64, word: &[u8], text: &'static str) -> Result<usize, ErrorReply> {
    let number = parse_i64(word).filter(|number| *number >= least);
    number.and_then(|number| usize::try_from(number).ok()).ok_or_else(|| ErrorReply::new(text))
}

/// Parses the `[COUNT count]` at the end of `LMPOP` and `ZMPOP`.
pub(crate) fn count_option(options: &[&[u8]]) -> Result<usize, ErrorReply> {
    match options {
        [] => Ok(1),
        [word, count, rest @ ..] if word.eq_ignore_ascii_case(b"COUNT") => {
            let count = at_least(1, count, "ERR count should be greater than 0")?;
            if rest.is_empty() { Ok(count) } else { Err(ErrorReply::syntax()) }
        }
        _ => Err(ErrorReply::syntax()),
    }
}

/// Converts the inclusive indexes `start` and `stop` to a range, clamped to a collection of `length`
/// elements. Negative indexes count from the end.
pub(crate) fn places(start: i64, stop: i64, length: usize) -> Range<usize> {
    let length = i64::try_from(length).unwrap_or(i64::MAX);
    let from_begin = |index: i64| if index < 0 { index + length } else { index };
    let first = from_begin(start).max(0);
    let last = from_begin(stop).min(length - 1);
    match (usize::try_from(first), usize::try_from(last)) {
        (Ok(first), Ok(last)) if first <= last => first..last + 1,
        _ => 0..0,
    }
}

#[cfg(test)]
mod tests {
    use super::{parse_i64, parse_u64};
    use proptest::prelude::*;

    #[test]
    fn only_canonical_integers_are_read() {
        assert_eq!(parse_i64(b"-9223372036854775808"), Some(i64::MIN));
        assert_eq!(parse_i64(b"9223372036854775807"), Some(i64::MAX));
        assert_eq!(parse_i64(b"0"), Some(0));
        assert_eq!(parse_u64(b"18446744073709551615"), Some(u64::MAX));
        for not in
            ["", "-", "+1", " 1", "1 ", "01", "-0", "-01", "00", "1.0", "1e3", "0x1", "9223372036854775808"]
        {
            assert_eq!(parse_i64(not.as_bytes()), None, "{not:?}");
        }
        assert_eq!(parse_i64(b"-9223372036854775809"), None);
        assert_eq!(parse_u64(b"18446744073709551616"), None);
        assert_eq!(parse_u64(b"-1"), None);
    }

    proptest! {
        #[test]
        fn every_integer_is_read_back(number: i64, version: u64) {
            prop_assert_eq!(parse_i64(number.to_string().as_bytes()), Some(number));
            prop_assert_eq!(parse_u64(version.to_string().as_bytes()), Some(version));
        }

        #[test]
        fn a_parsed_integer_formats_to_the_same_text(text in "[-+ 0-9]{0,22}") {
            if let Some(number) = parse_i64(text.as_bytes()) {
                prop_assert_eq!(number.to_string(), text);
            }
        }
    }
}
