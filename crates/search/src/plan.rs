//! Derives from a query the terms that every matching document must have.

use crate::query::{Expression, Pattern, Query, TextTerm};
use crate::request::Search;
use crate::schema::{Flag, Schema};
use crate::terms::{TermKind, head, number_term, text_prefix, text_term};
use kvorum_model::literal_prefix;
use std::ops::Bound;

/// A set of documents that includes all matches of a query. It may include others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Plan {
    /// All documents.
    All,
    /// The documents with these keys, which are sorted.
    Keys(Vec<Vec<u8>>),
    /// The documents that have a term in this range.
    Terms(TermRange),
    /// The documents that are in each of these sets.
    Intersection(Vec<Plan>),
    /// The documents that are in any of these sets.
    Union(Vec<Plan>),
}

/// The terms from `first` up to the last one that begins with `last`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the type describes both")]
pub struct TermRange {
    pub first: Vec<u8>,
    pub last: Vec<u8>,
}

impl Plan {
    /// Returns keys that include all documents of the plan, if it names them.
    pub fn keys(&self) -> Option<&[Vec<u8>]> {
        match self {
            Plan::Keys(keys) => Some(keys),
            Plan::Intersection(parts) => parts.iter().find_map(Plan::keys),
            Plan::All | Plan::Terms(_) | Plan::Union(_) => None,
        }
    }

    /// Returns the index lookups for a search's filter, restricted to the keys of `INKEYS` if it has that option.
    pub(crate) fn of_search(search: &Search<'_>) -> Plan {
        let plan = Plan::of(&search.query.filter, &search.query, search.schema);
        match &search.options.keys {
            Some(keys) => intersection(vec![Plan::Keys(keys.iter().cloned().collect()), plan]),
            None => plan,
        }
    }

    /// Returns the index lookups that find every document which can match `expression`, and possibly others. It is
    /// `Plan::All` for a condition that the index cannot narrow down.
    fn of(expression: &Expression, query: &Query, schema: &Schema) -> Plan {
        let of_parts =
            |parts: &[Expression]| parts.iter().map(|part| Plan::of(part, query, schema)).collect();
        let of_term = |term: &usize| Plan::of_term(&query.terms[*term], schema);

        match expression {
            Expression::All
            | Expression::Not(_)
            | Expression::Optional(_)
            | Expression::EmptyText(_)
            | Expression::Within { .. } => Plan::All,
            Expression::And(parts) => intersection(of_parts(parts)),
            Expression::Or(parts) => union(of_parts(parts)),
            Expression::Weighted(_, inner) => Plan::of(inner, query, schema),
            Expression::Term(term) => of_term(term),
            Expression::Phrase(terms) => intersection(terms.iter().map(of_term).collect()),
            Expression::Missing(field) => beginning_with(head(*field, TermKind::Missing)),
            Expression::Tags { field, exact, patterns } => {
                let of_exact = exact.iter().map(|tag| beginning_with(text_term(*field, TermKind::Tag, tag)));
                let of_patterns = patterns.iter().map(|pattern| of_pattern(*field, TermKind::Tag, pattern));
                union(of_exact.chain(of_patterns).collect())
            }
            // A field with `NOINDEX` has no terms. A query cannot name it, but the option `FILTER` can.
            Expression::Numbers { field, .. } if schema.fields[*field].has(Flag::NoIndex) => Plan::All,
            Expression::Numbers { field, low, high } => {
                let low = included_end(*low, f64::next_up).unwrap_or(f64::NEG_INFINITY);
                let high = included_end(*high, f64::next_down).unwrap_or(f64::INFINITY);
                if low > high {
                    // An empty union has no documents.
                    return Plan::Union(Vec::new());
                }
                Plan::Terms(TermRange { first: number_term(*field, low), last: number_term(*field, high) })
            }
        }
    }

    /// Returns the index lookups for a text term in any of its fields. In a field with stemming, a stemmed word also
    /// finds the words with its stem, and the stem itself.
    fn of_term(term: &TextTerm, schema: &Schema) -> Plan {
        let mut parts = Vec::new();
        for field in &term.fields {
            parts.push(of_pattern(*field, TermKind::Word, &term.pattern));

            if let Pattern::Stemmed { word, stem } = &term.pattern
                && !schema.fields[*field].has(Flag::NoStem)
            {
                parts.push(beginning_with(text_term(*field, TermKind::Stem, stem)));
                // A word that is its own stem is indexed only as a word.
                if stem != word {
                    parts.push(beginning_with(text_term(*field, TermKind::Word, stem)));
                }
            }
        }
        union(parts)
    }
}

/// Returns the range of index terms that can match a pattern in `field`, or `Plan::All` if the pattern has no fixed
/// prefix.
fn of_pattern(field: usize, kind: TermKind, pattern: &Pattern) -> Plan {
    match pattern {
        Pattern::Exact(word) | Pattern::Stemmed { word, .. } => beginning_with(text_term(field, kind, word)),
        Pattern::Prefix(prefix) => beginning_with(text_prefix(field, kind, prefix)),
        Pattern::Glob(glob) => match literal_prefix(glob) {
            prefix if prefix.is_empty() => Plan::All,
            prefix => beginning_with(text_prefix(field, kind, &prefix)),
        },
        Pattern::Suffix(_) | Pattern::Infix(_) | Pattern::Fuzzy(..) => Plan::All,
    }
}

fn beginning_with(prefix: Vec<u8>) -> Plan {
    Plan::Terms(TermRange { first: prefix.clone(), last: prefix })
}

/// Returns the last number that an end of a range includes, or `None` if it is unbounded. `step_inward` returns the
/// neighbour of an excluded number. Reading the excluded number too could be costly, because most documents may have it,
/// as in `@n>0`.
fn included_end(bound: Bound<f64>, step_inward: fn(f64) -> f64) -> Option<f64> {
    match bound {
        Bound::Included(number) => Some(number),
        Bound::Excluded(number) => Some(step_inward(number)),
        Bound::Unbounded => None,
    }
}

fn intersection(mut parts: Vec<Plan>) -> Plan {
    parts.retain(|part| *part != Plan::All);
    if parts.len() > 1 { Plan::Intersection(parts) } else { parts.pop().unwrap_or(Plan::All) }
}

fn union(parts: Vec<Plan>) -> Plan {
    if parts.contains(&Plan::All) { Plan::All } else { Plan::Union(parts) }
}
