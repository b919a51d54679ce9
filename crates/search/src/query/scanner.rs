//! The position of the parser in the text of a query.

use crate::Result;
use crate::arguments::{invalid, quoted};
use crate::text::{is_word_byte, word_length};
use kvorum_model::ErrorReply;

/// The punctuation that has a meaning in a query. All other punctuation separates words, as it does in a document.
const OPERATORS: &[u8] = b"()[]{}|-~*%@$\":;\\";

pub(super) struct Scanner<'q> {
    text: &'q [u8],
    offset: usize,
    pub(super) is_first_dialect: bool,
}

impl<'q> Scanner<'q> {
    pub(super) fn new(text: &'q [u8], dialect: usize) -> Scanner<'q> {
        Scanner { text, offset: 0, is_first_dialect: dialect == 1 }
    }

    pub(super) fn rest(&self) -> &'q [u8] {
        &self.text[self.offset..]
    }

    pub(super) fn peek(&self) -> Option<u8> {
        self.rest().first().copied()
    }

    pub(super) fn take(&mut self, length: usize) -> &'q [u8] {
        let taken = &self.rest()[..length];
        self.offset += length;
        taken
    }

    pub(super) fn take_while(&mut self, is_wanted: impl Fn(u8) -> bool) -> &'q [u8] {
        self.take(self.rest().iter().take_while(|byte| is_wanted(**byte)).count())
    }

    pub(super) fn skip_spaces(&mut self) {
        self.take_while(|byte| byte.is_ascii_whitespace());
    }

    /// Skips spaces and the punctuation that has no meaning in a query. Returns the first byte of the next word,
    /// operator or phrase without consuming it, or `None` at the end. For a number it returns the first digit, because its
    /// sign is not an operator.
    pub(super) fn next_token(&mut self) -> Option<u8> {
        loop {
            let byte = self.peek()?;
            if self.number_length() > 0 {
                return self.rest().iter().copied().find(u8::is_ascii_digit);
            }

            let is_operator = OPERATORS.contains(&byte) || self.rest().starts_with(b"=>");
            if is_operator || is_word_byte(byte) || self.is_at_phrase() {
                return Some(byte);
            }
            self.offset += 1;
        }
    }

    /// Returns the length of the number that begins here, with its sign, fraction and exponent, or 0. Dialect 1 has no
    /// `+`, and needs digits on both sides of a point.
    fn number_length(&self) -> usize {
        let text = self.rest();
        let signs: &[u8] = if self.is_first_dialect { b"-" } else { b"+-" };
        let sign_at = |offset: usize| usize::from(text.get(offset).is_some_and(|byte| signs.contains(byte)));
        let digits_at =
            |offset: usize| text[offset..].iter().take_while(|byte| byte.is_ascii_digit()).count();

        let whole = digits_at(sign_at(0));
        let mut length = sign_at(0) + whole;
        let has_point = text.get(length) == Some(&b'.');
        let fraction = if has_point { digits_at(length + 1) } else { 0 };
        if whole == 0 && (fraction == 0 || self.is_first_dialect) {
            return 0;
        }
        if has_point && (fraction > 0 || !self.is_first_dialect) {
            length += 1 + fraction;
        }

        if matches!(text.get(length), Some(b'e' | b'E')) {
            let exponent = length + 1 + sign_at(length + 1);
            if digits_at(exponent) > 0 {
                length = exponent + digits_at(exponent);
            }
        }
        length
    }

    /// Returns the length of the word or number that begins here, whichever is longer, or 0.
    pub(super) fn term_length(&self) -> usize {
        word_length(self.rest()).max(self.number_length())
    }

    /// Returns whether a phrase begins here. In dialect 1, an apostrophe only separates words.
    pub(super) fn is_at_phrase(&self) -> bool {
        self.peek() == Some(b'"') || !self.is_first_dialect && self.is_at_single_quotes()
    }

    /// Returns whether a quoted text begins here. An apostrophe within a word does not begin one.
    pub(super) fn is_at_single_quotes(&self) -> bool {
        let follows_word = self.text[..self.offset].last().is_some_and(|byte| is_word_byte(*byte));
        self.peek() == Some(b'\'') && !follows_word && self.quoted_length().is_some()
    }

    /// Consumes `token` if the rest begins with it.
    pub(super) fn accept_here(&mut self, token: &str) -> bool {
        let is_next = self.rest().starts_with(token.as_bytes());
        if is_next {
            self.offset += token.len();
        }
        is_next
    }

    /// Skips spaces, and consumes `token` if it follows.
    pub(super) fn accept(&mut self, token: &str) -> bool {
        self.skip_spaces();
        self.accept_here(token)
    }

    pub(super) fn expect(&mut self, token: &str) -> Result<()> {
        if self.accept(token) { Ok(()) } else { Err(self.expected(&format!("'{token}'"))) }
    }

    /// Consumes this keyword, in any case, if it is the next word.
    pub(super) fn accept_keyword(&mut self, keyword: &str) -> bool {
        self.skip_spaces();
        let length = word_length(self.rest());
        let is_next = self.rest()[..length].eq_ignore_ascii_case(keyword.as_bytes());
        if is_next {
            self.offset += length;
        }
        is_next
    }

    /// Returns the word that begins here, with its escapes.
    pub(super) fn word(&mut self, what: &str) -> Result<&'q [u8]> {
        match word_length(self.rest()) {
            0 => Err(self.expected(what)),
            length => Ok(self.take(length)),
        }
    }

    /// Returns the text between the quote that is the next byte and its counterpart, with its escapes.
    pub(super) fn between_quotes(&mut self) -> Result<&'q [u8]> {
        let length = self.quoted_length().ok_or_else(|| self.expected("a closing quote"))?;
        Ok(&self.take(length + 2)[1..=length])
    }

    fn quoted_length(&self) -> Option<usize> {
        let (quote, text) = self.rest().split_first()?;
        length_until(text, &[*quote])
    }

    /// Returns a syntax error at the current offset, which says that `what` was expected.
    pub(super) fn expected(&self, what: &str) -> ErrorReply {
        let offset = self.offset;
        invalid(format!("Syntax error at offset {offset} near '{}': expected {what}", quoted(self.rest())))
    }
}

/// Returns `text` without the spaces at its end, except for one that is escaped.
pub(super) fn without_trailing_spaces(text: &[u8]) -> &[u8] {
    let trimmed = text.trim_ascii_end();
    let backslashes = trimmed.iter().rev().take_while(|byte| **byte == b'\\').count();
    text.get(..trimmed.len() + backslashes % 2).unwrap_or(text)
}

/// Returns the position of the first of the bytes `ends` that has no backslash before it.
pub(super) fn length_until(text: &[u8], ends: &[u8]) -> Option<usize> {
    let mut length = 0;
    loop {
        match text.get(length)? {
            b'\\' => length += 2,
            byte if ends.contains(byte) => return Some(length),
            _ => length += 1,
        }
    }
}
