//! The results of one replica group, and the form in which they travel between nodes. Numbers travel as their bits, so
//! that the order of hits is the same on every node.

use crate::document::Document;
use crate::ranking::{Hit, SortValue};
use crate::schema::Schema;
use kvorum_model::Reply;
use std::ops::{AddAssign, SubAssign};

/// Sums over documents.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of documents.
    pub documents: u64,
    /// The number of words in their text fields.
    pub words: u64,
    /// The number of keys whose values do not fit the schema.
    pub failures: u64,
}

/// What the score of a document depends on besides its own words.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Statistics {
    /// The sums over all documents.
    pub totals: Totals,
    /// The number of documents that have the stem of each term of the query.
    pub matches: Vec<u64>,
}

/// The result of a search in some shards.
#[derive(Debug, Clone, PartialEq)]
pub struct Part {
    /// The number of matching documents.
    pub(crate) matches: u64,
    pub(crate) hits: Vec<Hit>,
    /// Whether there is no other part, so that the hits are already the page of the reply.
    pub(crate) is_whole: bool,
}

impl Totals {
    /// Returns what one key adds to the totals. A key without a document does not fit the schema, and counts as a
    /// failure.
    pub fn of(schema: &Schema, document: Option<&Document>) -> Totals {
        match document {
            Some(document) => Totals { documents: 1, words: document.length(schema), failures: 0 },
            None => Totals { documents: 0, words: 0, failures: 1 },
        }
    }
}

impl AddAssign for Totals {
    fn add_assign(&mut self, other: Totals) {
        self.documents = self.documents.saturating_add(other.documents);
        self.words = self.words.saturating_add(other.words);
        self.failures = self.failures.saturating_add(other.failures);
    }
}

impl SubAssign for Totals {
    fn sub_assign(&mut self, part: Totals) {
        self.documents -= part.documents;
        self.words -= part.words;
        self.failures -= part.failures;
    }
}

impl Statistics {
    /// Adds the statistics of other shards.
    pub fn add(&mut self, other: &Statistics) {
        self.totals += other.totals;
        self.matches.resize(self.matches.len().max(other.matches.len()), 0);
        for (sum, matches) in self.matches.iter_mut().zip(&other.matches) {
            *sum = sum.saturating_add(*matches);
        }
    }

    /// Returns the form for another node.
    pub fn to_reply(&self) -> Reply {
        let totals = [self.totals.documents, self.totals.words, self.totals.failures];
        Reply::Array(totals.iter().chain(&self.matches).map(|count| integer(*count)).collect())
    }

    /// Reads the result of [`Statistics::to_reply`].
    pub fn from_reply(reply: &Reply) -> Option<Statistics> {
        let Reply::Array(items) = reply else { return None };
        let counts: Vec<u64> = items.iter().map(unsigned).collect::<Option<_>>()?;
        let [documents, words, failures, ref matches @ ..] = counts[..] else { return None };
        Some(Statistics { totals: Totals { documents, words, failures }, matches: matches.to_vec() })
    }
}

impl Part {
    /// Returns the form for another node.
    pub fn into_reply(self) -> Reply {
        let head = [integer(self.matches), integer(self.is_whole.into())];
        Reply::Array(head.into_iter().chain(self.hits.into_iter().map(Hit::into_reply)).collect())
    }

    /// Reads the result of [`Part::into_reply`].
    pub fn from_reply(reply: Reply) -> Option<Part> {
        let Reply::Array(items) = reply else { return None };
        let mut items = items.into_iter();

        let matches = unsigned(&items.next()?)?;
        let is_whole = unsigned(&items.next()?)? == 1;
        let hits = items.map(Hit::from_reply).collect::<Option<_>>()?;
        Some(Part { matches, hits, is_whole })
    }
}

impl Hit {
    /// Encodes the hit for another node as `[key, score, sort value, content, distances…]`. Floats are sent as their
    /// bits, so that hits have the same order on every node.
    fn into_reply(self) -> Reply {
        let sort_value = match self.sort_value {
            Some(SortValue::Number(number)) => bits(number),
            Some(SortValue::Text(text)) => Reply::Bulk(text),
            None => Reply::Nil,
        };

        let head = [Reply::Bulk(self.key), bits(self.score), sort_value, Reply::Map(self.content)];
        let distances = self.distances.into_iter().map(|distance| distance.map_or(Reply::Nil, bits));
        Reply::Array(head.into_iter().chain(distances).collect())
    }

    /// Reads the result of [`Hit::into_reply`]. Returns `None` if it is malformed.
    fn from_reply(reply: Reply) -> Option<Hit> {
        let Reply::Array(items) = reply else { return None };
        let mut items = items.into_iter();

        let Reply::Bulk(key) = items.next()? else { return None };
        let score = float(&items.next()?)?;
        let sort_value = match items.next()? {
            Reply::Bulk(text) => Some(SortValue::Text(text)),
            other => float(&other).map(SortValue::Number),
        };
        let Reply::Map(content) = items.next()? else { return None };

        let distances = items.map(|distance| float(&distance)).collect();
        // The shard is needed only to load the content, which the sender has done.
        Some(Hit { key, shard: 0, score, distances, sort_value, content })
    }
}

fn integer(number: u64) -> Reply {
    Reply::Integer(number.cast_signed())
}

fn unsigned(reply: &Reply) -> Option<u64> {
    if let Reply::Integer(number) = reply { Some(number.cast_unsigned()) } else { None }
}

fn bits(number: f64) -> Reply {
    integer(number.to_bits())
}

fn float(reply: &Reply) -> Option<f64> {
    unsigned(reply).map(f64::from_bits)
}
