//! Hashes: parsing of `FIELDS numfields field …` and the options around it.

use super::super::expiry::{Unit, absolute, invalid};
use crate::element::FIELD_TIME_MAX;
use crate::error::ErrorReply;
use crate::number::{integer, parse_i64};

fn missing() -> ErrorReply {
    ErrorReply::new("ERR Mandatory argument FIELDS is missing or not at the right position")
}

fn wrong_number() -> ErrorReply {
    ErrorReply::new("ERR The `numfields` parameter must match the number of arguments")
}

type Words<'r> = &'r [&'r [u8]];

/// Parses a count followed by that many fields, and returns their words and the remaining words. Each field
/// has `width` words: 1, or 2 with its value. `bad_count` is the error for a count that is not positive, which
/// Redis words differently for each family of commands.
fn counted<'r>(
    words: Words<'r>,
    width: usize,
    bad_count: &'static str,
) -> Result<(Words<'r>, Words<'r>), ErrorReply> {
    let (count, words) = words.split_first().ok_or_else(missing)?;
    let count = parse_i64(count).filter(|count| *count > 0);
    let count = count.ok_or_else(|| ErrorReply::new(bad_count))?;

    let wanted = usize::try_from(count).ok().and_then(|count| count.checked_mul(width));
    wanted.and_then(|wanted| words.split_at_checked(wanted)).ok_or_else(wrong_number)
}

/// Parses `FIELDS numfields field …` for a command that has no options, and returns the fields.
pub(super) fn only_fields<'r>(words: &'r [&'r [u8]]) -> Result<&'r [&'r [u8]], ErrorReply> {
    let (keyword, words) = words.split_first().ok_or_else(missing)?;
    if !keyword.eq_ignore_ascii_case(b"FIELDS") {
        return Err(missing());
    }

    match counted(words, 1, "ERR Number of fields must be a positive integer")? {
        (fields, []) => Ok(fields),
        _ => Err(wrong_number()),
    }
}

/// Parses `FIELDS numfields field …` for a command whose options may precede or follow it, and returns the words of the
/// fields. Each field has `width` words: 1, or 2 with its value. `bad_count` is the error for a count that is not
/// positive. `option` parses one option, taking its argument from the following words, and returns `false` if the word
/// is not an option.
pub(super) fn parse_fields_and_options<'r>(
    mut words: &'r [&'r [u8]],
    width: usize,
    bad_count: &'static str,
    mut option: impl FnMut(&'r [u8], &mut std::slice::Iter<'r, &'r [u8]>) -> Result<bool, ErrorReply>,
) -> Result<&'r [&'r [u8]], ErrorReply> {
    let mut fields = None;
    while let Some((word, rest)) = words.split_first() {
        if fields.is_none() && word.eq_ignore_ascii_case(b"FIELDS") {
            let (found, rest) = counted(rest, width, bad_count)?;
            fields = Some(found);
            words = rest;
            continue;
        }

        let mut rest = rest.iter();
        if !option(word, &mut rest)? {
            // After the fields, an unknown word is taken for a surplus field. Before them, it is where `FIELDS`
            // belongs.
            return Err(if fields.is_some() { wrong_number() } else { missing() });
        }
        words = rest.as_slice();
    }
    fields.ok_or_else(missing)
}

/// Parses the expiry of a field and returns it as absolute Unix milliseconds. The time is in `unit` and
/// relative to `since_ms`, or absolute if that is `None`. `name` is the command name for error messages.
pub(super) fn parse_field_expiry(
    time: &[u8],
    unit: Unit,
    since_ms: Option<u64>,
    name: &str,
) -> Result<u64, ErrorReply> {
    let time = integer(time)?;
    if time < 0 {
        return Err(ErrorReply::new("ERR invalid expire time, must be >= 0"));
    }

    let expires_at = absolute(time, unit, since_ms).and_then(|ms| u64::try_from(ms).ok());
    expires_at.filter(|expires_at| *expires_at <= FIELD_TIME_MAX).ok_or_else(|| invalid(name))
}
