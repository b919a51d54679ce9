//! Parses the words, phrases and patterns that are searched in text fields.

use super::parser::{Operand, Parser};
use super::{Expression, Pattern, TextTerm};
use crate::Result;
use crate::arguments::invalid;
use crate::schema::Flag;
use crate::text::{lower_case, normalized, stem, words};

const TERMS_MAX: usize = 1_024;
const FUZZY_DISTANCE_MAX: usize = 3;
const FUZZY_BYTES_MAX: usize = 128;
const PATTERN_BYTES_MAX: usize = 1_024;

impl Parser<'_> {
    /// Parses a phrase, a wildcard or fuzzy pattern, or a word with an optional `*` at either end, to be searched in
    /// `fields`. A lone `*` matches all documents. Returns `None` for a stopword.
    pub(super) fn text_operand(&mut self, fields: &[usize]) -> Result<Operand> {
        if self.scanner.is_at_phrase() {
            return self.phrase(fields);
        }

        let pattern = if let Some(glob) = self.wildcard()? {
            glob_pattern(&lower_case(&glob))?
        } else if self.scanner.peek() == Some(b'%') {
            self.fuzzy()?
        } else {
            let has_leading_star = self.scanner.accept_here("*");
            if has_leading_star && !self.is_at_word() {
                return Ok(Some(Expression::All));
            }

            let word = self.word()?;
            let has_trailing_star = self.scanner.accept_here("*");
            match affix_pattern(word, has_leading_star, has_trailing_star)? {
                Pattern::Exact(word) if self.schema.stopwords.contains(&word) => return Ok(None),
                Pattern::Exact(word) if !self.settings.is_verbatim => {
                    Pattern::Stemmed { stem: stem(&word).into_owned(), word }
                }
                pattern => pattern,
            }
        };
        Ok(Some(Expression::Term(self.add_term(fields, pattern)?)))
    }

    fn is_at_word(&self) -> bool {
        self.scanner.peek() == Some(b'$') || self.scanner.term_length() > 0
    }

    /// Parses a word, a number or a parameter, and normalizes it.
    fn word(&mut self) -> Result<Vec<u8>> {
        if self.scanner.accept_here("$") {
            return Ok(normalized(self.parameter()?).into_owned());
        }

        match self.scanner.term_length() {
            0 => Err(self.scanner.expected("a word")),
            length => Ok(normalized(self.scanner.take(length)).into_owned()),
        }
    }

    /// Parses a quoted phrase to be searched in `fields`. Empty quotes search for an empty string, which needs
    /// `INDEXEMPTY`. Returns `None` if the phrase has no words other than stopwords.
    fn phrase(&mut self, fields: &[usize]) -> Result<Operand> {
        let text = self.scanner.between_quotes()?;
        if text.is_empty() {
            let mut fields = fields.to_vec();
            fields.retain(|field| self.schema.fields[*field].has(Flag::IndexEmpty));
            if fields.is_empty() {
                return Err(invalid(
                    "Use `INDEXEMPTY` in field creation in order to index and query for empty strings",
                ));
            }
            return Ok(Some(Expression::EmptyText(fields)));
        }

        let mut terms = Vec::new();
        for word in words(text, &self.schema.stopwords) {
            self.count_operand()?;
            terms.push(self.add_term(fields, Pattern::Exact(word.into_owned()))?);
        }
        Ok((!terms.is_empty()).then_some(Expression::Phrase(terms)))
    }

    /// Parses a fuzzy word such as `%%word%%`. The number of percent signs on each side, one to three, is the
    /// Levenshtein distance within which words match.
    fn fuzzy(&mut self) -> Result<Pattern> {
        let distance = self.scanner.take_while(|byte| byte == b'%').len();
        if distance > FUZZY_DISTANCE_MAX {
            return Err(invalid(format!("a fuzzy word has a distance of at most {FUZZY_DISTANCE_MAX}")));
        }

        let word = self.word()?;
        if word.len() > FUZZY_BYTES_MAX {
            return Err(invalid(format!("a fuzzy word has at most {FUZZY_BYTES_MAX} bytes")));
        }
        self.scanner.expect(&"%".repeat(distance))?;
        Ok(Pattern::Fuzzy(String::from_utf8_lossy(&word).into_owned(), distance))
    }

    /// Parses `w'pattern'` if it follows, and returns the pattern in the syntax of `KEYS`.
    pub(super) fn wildcard(&mut self) -> Result<Option<Vec<u8>>> {
        if self.is_first_dialect() || !self.scanner.rest().starts_with(b"w'") {
            return Ok(None);
        }

        self.scanner.take(1);
        let pattern = if self.scanner.accept_here("'$") {
            let value = self.parameter()?;
            self.scanner.expect("'")?;
            value
        } else {
            self.scanner.between_quotes()?
        };

        // In `w'…'` a bracket is an ordinary character, but for `KEYS` it begins a set, so it must be escaped.
        let mut glob = Vec::with_capacity(pattern.len());
        let mut is_escaped = false;
        for byte in pattern {
            if *byte == b'[' && !is_escaped {
                glob.push(b'\\');
            }
            glob.push(*byte);
            is_escaped = *byte == b'\\' && !is_escaped;
        }
        Ok(Some(glob))
    }

    /// Returns the index of the query term with these fields and this pattern, adding it if it is new.
    fn add_term(&mut self, fields: &[usize], pattern: Pattern) -> Result<usize> {
        let term = TextTerm { fields: fields.to_vec(), pattern };
        if let Some(known) = self.terms.iter().position(|known| *known == term) {
            return Ok(known);
        }
        if self.terms.len() == TERMS_MAX {
            return Err(invalid(format!("a query has at most {TERMS_MAX} different words")));
        }

        self.terms.push(term);
        Ok(self.terms.len() - 1)
    }
}

/// Returns the pattern for a text that may have a `*` before or after it.
pub(super) fn affix_pattern(
    text: Vec<u8>,
    has_leading_star: bool,
    has_trailing_star: bool,
) -> Result<Pattern> {
    Ok(match (has_leading_star, has_trailing_star) {
        (false, false) => Pattern::Exact(text),
        (false, true) => Pattern::Prefix(text),
        (true, false) => Pattern::Suffix(text),
        (true, true) => Pattern::Infix(check_pattern_length(text)?),
    })
}

pub(super) fn glob_pattern(glob: &[u8]) -> Result<Pattern> {
    check_pattern_length(glob.to_vec()).map(Pattern::Glob)
}

/// Returns `pattern` unchanged, or fails if it is too long to be compared at every position of a text.
fn check_pattern_length(pattern: Vec<u8>) -> Result<Vec<u8>> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(invalid(format!("a pattern has at most {PATTERN_BYTES_MAX} bytes")));
    }
    Ok(pattern)
}
