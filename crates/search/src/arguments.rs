//! Reads the arguments of `FT.CREATE` and `FT.SEARCH` one after another.

use crate::Result;
use kvorum_model::{ErrorReply, parse_u64};

/// The number of bytes of a client's text that an error repeats.
const QUOTED_BYTES_MAX: usize = 64;

pub(crate) struct Arguments<'a> {
    rest: &'a [&'a [u8]],
}

impl<'a> Arguments<'a> {
    pub(crate) fn new(words: &'a [&'a [u8]]) -> Arguments<'a> {
        Arguments { rest: words }
    }

    pub(crate) fn next(&mut self) -> Option<&'a [u8]> {
        self.rest.split_off_first().copied()
    }

    /// Consumes the next argument and returns it in upper case, shortened and escaped so that an error can repeat it.
    pub(crate) fn keyword(&mut self) -> Option<String> {
        self.next().map(|word| quoted(word).to_ascii_uppercase())
    }

    /// Consumes the next argument if it is this keyword.
    pub(crate) fn accept(&mut self, keyword: &str) -> bool {
        let is_next = self.rest.first().is_some_and(|word| word.eq_ignore_ascii_case(keyword.as_bytes()));
        if is_next {
            self.next();
        }
        is_next
    }

    /// Returns the value of an option.
    pub(crate) fn value(&mut self, option: &str) -> Result<&'a [u8]> {
        self.next().ok_or_else(|| invalid(format!("{option} needs a value")))
    }

    pub(crate) fn count(&mut self, option: &str) -> Result<usize> {
        let count = parse_u64(self.value(option)?).and_then(|count| usize::try_from(count).ok());
        count.ok_or_else(|| invalid(format!("{option} needs an integer that is not negative")))
    }

    pub(crate) fn weight(&mut self, option: &str) -> Result<f64> {
        weight(self.value(option)?)
            .ok_or_else(|| invalid(format!("{option} needs a number that is not negative")))
    }

    /// Reads a count, and returns that many arguments.
    pub(crate) fn list(&mut self, option: &str) -> Result<&'a [&'a [u8]]> {
        let count = self.count(option)?;
        self.rest
            .split_off(..count)
            .ok_or_else(|| invalid(format!("{option} has fewer than {count} arguments")))
    }

    /// Reads the value of `LANGUAGE`, and fails unless it is English, the only supported one.
    pub(crate) fn expect_english(&mut self) -> Result<()> {
        let language = self.value("LANGUAGE")?;
        if language.eq_ignore_ascii_case(b"english") {
            return Ok(());
        }
        Err(unsupported(&format!("the language {}", quoted(language))))
    }
}

/// Parses a decimal number or an infinity. Both zeros become the same value.
pub(crate) fn number(text: &[u8]) -> Option<f64> {
    let number: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    (!number.is_nan()).then_some(number + 0.0)
}

/// Parses a finite number that is not negative.
pub(crate) fn weight(text: &[u8]) -> Option<f64> {
    number(text).filter(|weight| weight.is_finite() && *weight >= 0.0)
}

/// Returns the start of a client's text, in a form that is safe in an error message.
pub(crate) fn quoted(text: &[u8]) -> String {
    text[..text.len().min(QUOTED_BYTES_MAX)].escape_ascii().to_string()
}

pub(crate) fn invalid(message: impl AsRef<str>) -> ErrorReply {
    ErrorReply::new(format!("ERR {}", message.as_ref()))
}

pub(crate) fn unsupported(what: &str) -> ErrorReply {
    invalid(format!("{what} is not supported"))
}
