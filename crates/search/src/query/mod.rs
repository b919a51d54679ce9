//! The query language of `FT.SEARCH`.

mod conditions;
mod parser;
mod scanner;
mod vectors;
mod words;

pub(crate) use conditions::number_bound;
pub(crate) use parser::{Settings, parse};

use crate::text::{has_stem, stem};
use kvorum_model::glob_match_characters;
use std::ops::Bound;

/// A parsed query. Fields are identified by their positions in the schema.
#[derive(Debug)]
pub(crate) struct Query {
    pub(crate) filter: Expression,
    /// The words and patterns that contribute to the score.
    pub(crate) terms: Vec<TextTerm>,
    /// The vectors whose distances from a document are needed.
    pub(crate) probes: Vec<Probe>,
    pub(crate) nearest: Option<Nearest>,
}

#[derive(Debug)]
pub(crate) enum Expression {
    All,
    And(Vec<Expression>),
    /// Without alternatives, it matches nothing.
    Or(Vec<Expression>),
    Not(Box<Expression>),
    /// Matches everything, and adds the score of the expression if that matches too.
    Optional(Box<Expression>),
    Weighted(f64, Box<Expression>),
    /// A position in [`Query::terms`].
    Term(usize),
    /// Positions in [`Query::terms`], which must follow each other in one text.
    Phrase(Vec<usize>),
    /// One of these text fields is an empty string.
    EmptyText(Vec<usize>),
    /// The field has one of the `exact` tags, which are sorted, or one that matches a pattern.
    Tags {
        field: usize,
        exact: Vec<Vec<u8>>,
        patterns: Vec<Pattern>,
    },
    Numbers {
        field: usize,
        low: Bound<f64>,
        high: Bound<f64>,
    },
    Missing(usize),
    /// The distance from a position in [`Query::probes`] is at most `radius`.
    Within {
        probe: usize,
        radius: f64,
    },
}

#[derive(Debug, PartialEq)]
pub(crate) struct TextTerm {
    pub(crate) fields: Vec<usize>,
    pub(crate) pattern: Pattern,
}

/// A condition on a normalized word or tag.
#[derive(Debug, PartialEq)]
pub(crate) enum Pattern {
    Exact(Vec<u8>),
    /// The word itself, and in a field with stemming all that have its stem.
    Stemmed {
        word: Vec<u8>,
        stem: Vec<u8>,
    },
    Prefix(Vec<u8>),
    Suffix(Vec<u8>),
    Infix(Vec<u8>),
    /// A pattern in the syntax of `KEYS`, except that `?` matches a character instead of a byte.
    Glob(Vec<u8>),
    /// The words within this Levenshtein distance.
    Fuzzy(String, usize),
}

#[derive(Debug)]
pub(crate) struct Probe {
    pub(crate) field: usize,
    pub(crate) vector: Vec<f64>,
    /// The name under which the distance is returned.
    pub(crate) name: Option<Vec<u8>>,
}

/// The clause `KNN`, which keeps only the matches that are nearest to a probe.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Nearest {
    pub(crate) probe: usize,
    pub(crate) count: usize,
}

impl Pattern {
    /// Returns the stem whose rarity weighs a match, or `None` if the pattern can match unrelated words.
    pub(crate) fn stem(&self) -> Option<Vec<u8>> {
        match self {
            Pattern::Exact(word) | Pattern::Stemmed { word, .. } => Some(stem(word).into_owned()),
            _ => None,
        }
    }

    /// Returns whether a normalized word or tag matches the pattern. `is_stemmed` says whether its field uses stemming,
    /// so that other words with the same stem match too.
    pub(crate) fn matches(&self, text: &[u8], is_stemmed: bool) -> bool {
        match self {
            Pattern::Exact(word) => text == word,
            Pattern::Stemmed { word, stem } => {
                text == word || is_stemmed && (text == stem || has_stem(text, stem))
            }
            Pattern::Prefix(prefix) => text.starts_with(prefix),
            Pattern::Suffix(suffix) => text.ends_with(suffix),
            Pattern::Infix(infix) => infix.is_empty() || text.windows(infix.len()).any(|part| part == infix),
            Pattern::Glob(glob) => glob_match_characters(glob, text),
            Pattern::Fuzzy(word, distance) => {
                // A cheap test first: each edit changes the length by at most one character of four bytes.
                text.len().abs_diff(word.len()) <= 4 * distance
                    && strsim::levenshtein(word, &String::from_utf8_lossy(text)) <= *distance
            }
        }
    }

    /// Returns roughly how many steps it takes to compare a text of this length.
    pub(crate) fn steps(&self, bytes: usize) -> usize {
        match self {
            Pattern::Infix(pattern) | Pattern::Glob(pattern) => 1 + bytes * pattern.len() / 16,
            Pattern::Fuzzy(word, _) => word.len() * word.len(),
            _ => 1,
        }
    }
}
