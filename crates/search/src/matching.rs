//! Decides whether a document matches a query, and computes its score.

use crate::Result;
use crate::document::Document;
use crate::meter::Meter;
use crate::part::Statistics;
use crate::query::{Expression, Pattern, Query};
use crate::schema::{FieldKind, Flag, Schema};
use crate::text::{WordList, words};
use std::cell::OnceCell;
use std::ops::RangeBounds;

/// The parameters of BM25: how quickly further occurrences of a word stop counting, and how much the length matters.
const K1: f64 = 1.2;
const B: f64 = 0.75;

/// The words of one value of a text field.
struct Text {
    field: usize,
    words: WordList,
}

/// The evaluation of a query on one document.
pub(crate) struct Evaluation<'d> {
    schema: &'d Schema,
    query: &'d Query,
    document: &'d Document,
    meter: &'d Meter<'d>,
    /// Without them, every score is zero.
    statistics: Option<&'d Statistics>,
    texts: OnceCell<Vec<Text>>,
    distances: Vec<OnceCell<Option<f64>>>,
}

impl<'d> Evaluation<'d> {
    pub(crate) fn new(
        schema: &'d Schema,
        query: &'d Query,
        document: &'d Document,
        meter: &'d Meter<'d>,
        statistics: Option<&'d Statistics>,
    ) -> Evaluation<'d> {
        let distances = vec![OnceCell::new(); query.probes.len()];
        Evaluation { schema, query, document, meter, statistics, texts: OnceCell::new(), distances }
    }

    /// Returns the document's score for a query expression, or `None` if the document does not match. Only words and
    /// phrases add to the score; other conditions match with 0.
    pub(crate) fn score(&self, expression: &Expression) -> Result<Option<f64>> {
        self.meter.spend(1)?;
        let is_match = match expression {
            Expression::And(parts) => return self.score_of_all(parts),
            Expression::Or(parts) => return self.score_of_any(parts),
            Expression::Optional(inner) => return Ok(self.score(inner)?.or(Some(0.0))),
            Expression::Weighted(factor, inner) => return Ok(self.score(inner)?.map(|score| score * factor)),
            Expression::Term(term) => return self.score_of_term(*term),
            Expression::Phrase(terms) => return self.score_of_phrase(terms),
            Expression::All => true,
            Expression::Not(inner) => self.score(inner)?.is_none(),
            Expression::Missing(field) => self.document.is_missing(*field),
            Expression::Tags { field, exact, patterns } => self.has_tag(*field, exact, patterns)?,
            Expression::Within { probe, radius } => {
                self.distance(*probe).is_some_and(|distance| distance <= *radius)
            }
            Expression::EmptyText(fields) => {
                self.meter.spend(fields.len())?;
                fields.iter().flat_map(|field| self.document.values(*field)).any(|text| text.is_empty())
            }
            Expression::Numbers { field, low, high } => {
                self.meter.spend(self.document.values(*field).len())?;
                self.document.numbers(*field).any(|number| (*low, *high).contains(&number))
            }
        };
        Ok(is_match.then_some(0.0))
    }

    /// Returns the sum of the scores of `parts`, or `None` unless all of them match.
    fn score_of_all(&self, parts: &[Expression]) -> Result<Option<f64>> {
        let mut sum = 0.0;
        for part in parts {
            let Some(score) = self.score(part)? else { return Ok(None) };
            sum += score;
        }
        Ok(Some(sum))
    }

    /// Returns the sum of the scores of those `parts` that match, or `None` if none does.
    fn score_of_any(&self, parts: &[Expression]) -> Result<Option<f64>> {
        let mut sum = None;
        for part in parts {
            if let Some(score) = self.score(part)? {
                *sum.get_or_insert(0.0) += score;
            }
        }
        Ok(sum)
    }

    /// Returns whether the document has a tag in `field` that is among the sorted `exact` tags or matches one of
    /// `patterns`.
    fn has_tag(&self, field: usize, exact: &[Vec<u8>], patterns: &[Pattern]) -> Result<bool> {
        for tag in self.document.tags(self.schema, field) {
            self.meter.spend(1 + tag.len() / 16)?;
            if exact.binary_search_by(|known| known.as_slice().cmp(&tag)).is_ok() {
                return Ok(true);
            }

            for pattern in patterns {
                self.meter.spend(pattern.steps(tag.len()))?;
                let is_stemmed = false;
                if pattern.matches(&tag, is_stemmed) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Returns the words of each value of the document's text fields, without stopwords. They are split on the first call
    /// and then cached.
    fn texts(&self) -> Result<&[Text]> {
        if let Some(texts) = self.texts.get() {
            // Charge for the caller's pass over the cached texts.
            self.meter.spend(texts.len())?;
            return Ok(texts);
        }

        let mut texts = Vec::new();
        for field in self.schema.text_fields() {
            for value in self.document.values(field) {
                let mut list = WordList::default();
                for word in words(value, &self.schema.stopwords) {
                    self.meter.spend(1)?;
                    list.push(&word);
                }
                texts.push(Text { field, words: list });
            }
        }
        Ok(self.texts.get_or_init(|| texts))
    }

    /// Returns the number of the document's words that match the query term with this index, each multiplied by the
    /// weight of its field, or `None` if no word matches. Only the term's own fields are searched.
    fn frequency(&self, term: usize) -> Result<Option<f64>> {
        let term = &self.query.terms[term];
        let mut frequency = None;

        for text in self.texts()?.iter().filter(|text| term.fields.binary_search(&text.field).is_ok()) {
            let field = &self.schema.fields[text.field];
            let FieldKind::Text { weight } = field.kind else { continue };
            let is_stemmed = !field.has(Flag::NoStem);

            for word in text.words.iter() {
                self.meter.spend(term.pattern.steps(word.len()))?;
                if term.pattern.matches(word, is_stemmed) {
                    *frequency.get_or_insert(0.0) += weight;
                }
            }
        }
        Ok(frequency)
    }

    /// Returns the document's BM25 score for the query term with this index, or `None` if no word matches it. Without
    /// statistics, a match scores 0.
    fn score_of_term(&self, term: usize) -> Result<Option<f64>> {
        let Some(frequency) = self.frequency(term)? else { return Ok(None) };
        let Some(statistics) = self.statistics else { return Ok(Some(0.0)) };

        // The statistics of other groups are from an earlier moment, so they may lack this document.
        let documents_with_term = statistics.matches.get(term).map_or(1, |count| (*count).max(1)) as f64;
        let documents = (statistics.totals.documents as f64).max(documents_with_term);
        let rarity = match self.query.terms[term].pattern {
            Pattern::Exact(_) | Pattern::Stemmed { .. } => {
                (1.0 + (documents - documents_with_term + 0.5) / (documents_with_term + 0.5)).ln()
            }
            // Counting the documents that match a pattern would need a pass over all of them.
            _ => 1.0,
        };

        let length = self.texts()?.iter().map(|text| text.words.len()).sum::<usize>() as f64;
        let average_length = statistics.totals.words.max(1) as f64 / documents;
        let saturation = frequency + K1 * (1.0 - B + B * length / average_length);
        Ok(Some(rarity * frequency * (K1 + 1.0) / saturation))
    }

    /// Returns the sum of the scores of the query terms with these indexes, or `None` unless they occur as a phrase.
    fn score_of_phrase(&self, terms: &[usize]) -> Result<Option<f64>> {
        if !self.has_phrase(terms)? {
            return Ok(None);
        }

        let mut sum = 0.0;
        for term in terms {
            sum += self.score_of_term(*term)?.unwrap_or(0.0);
        }
        Ok(Some(sum))
    }

    /// Returns whether one value of a text field has words that match the query's `terms` consecutively, without
    /// stemming.
    fn has_phrase(&self, terms: &[usize]) -> Result<bool> {
        let query_terms = &self.query.terms;
        // All terms of a phrase have the same fields.
        let fields = &query_terms[terms[0]].fields;
        let is_stemmed = false;

        for text in self.texts()?.iter().filter(|text| fields.binary_search(&text.field).is_ok()) {
            let mut rest = text.words.iter();
            // Try each word at which a phrase of this length can start.
            for _ in terms.len()..=text.words.len() {
                self.meter.spend(terms.len())?;
                let mut pairs = rest.clone().zip(terms);
                if pairs.all(|(word, term)| query_terms[*term].pattern.matches(word, is_stemmed)) {
                    return Ok(true);
                }
                rest.next();
            }
        }
        Ok(false)
    }

    /// Returns the distance between a probe and the nearest vector in its field, if there is one.
    ///
    /// A probe is a vector of the query, and `probe` is its index. The result is cached.
    pub(crate) fn distance(&self, probe: usize) -> Option<f64> {
        *self.distances[probe].get_or_init(|| {
            let probe = &self.query.probes[probe];
            let FieldKind::Vector(kind) = &self.schema.fields[probe.field].kind else { return None };
            let blobs = self.document.values(probe.field).iter();
            blobs.map(|blob| kind.distance(&probe.vector, blob)).reduce(f64::min)
        })
    }
}
