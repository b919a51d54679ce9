//! Orders the matches of a search, and keeps the first of them.

use crate::Result;
use crate::document::Document;
use crate::request::{Order, Search, SortBy};
use crate::schema::{FieldKind, Flag};
use crate::text::lower_case;
use bytes::Bytes;
use kvorum_model::{Cause, ErrorReply, Reply};
use std::cmp::Ordering;

/// A matching document.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Hit {
    pub(crate) key: Bytes,
    /// The position of the document's shard among those of its part.
    pub(crate) shard: usize,
    pub(crate) score: f64,
    /// The distance from each probe of the query, if the document has a vector in its field.
    pub(crate) distances: Vec<Option<f64>>,
    /// The value of the field of `SORTBY`.
    pub(crate) sort_value: Option<SortValue>,
    /// The names and values that the reply has for this document. They are loaded once the hits are known.
    pub(crate) content: Vec<(Reply, Reply)>,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum SortValue {
    Number(f64),
    Text(Bytes),
}

impl SortValue {
    /// Returns the value by which a document is sorted, if the search is sorted by a field and the document has a value
    /// in it. Of several values the first is used. The text of a `SORTABLE` field is converted to lower case, unless
    /// the field has `UNF` or `CASESENSITIVE`.
    pub(crate) fn of(search: &Search<'_>, document: &Document) -> Option<SortValue> {
        let SortBy::Field(position) = search.order.by else { return None };
        let field = &search.schema.fields[position];
        if matches!(field.kind, FieldKind::Numeric) {
            return document.numbers(position).next().map(SortValue::Number);
        }

        let text = document.values(position).first()?;
        let keeps_case =
            !field.has(Flag::Sortable) || field.has(Flag::Unnormalized) || field.has(Flag::CaseSensitive);
        // The copy does not keep the whole document in memory.
        let text = if keeps_case { text.to_vec() } else { lower_case(text).into_owned() };
        Some(SortValue::Text(text.into()))
    }

    fn compare(&self, other: &SortValue) -> Ordering {
        match (self, other) {
            (SortValue::Number(one), SortValue::Number(other)) => one.total_cmp(other),
            (SortValue::Text(one), SortValue::Text(other)) => one.cmp(other),
            (SortValue::Number(_), SortValue::Text(_)) => Ordering::Less,
            (SortValue::Text(_), SortValue::Number(_)) => Ordering::Greater,
        }
    }
}

impl Hit {
    pub(crate) fn distance(&self, probe: usize) -> Option<f64> {
        self.distances.get(probe).copied().flatten()
    }

    /// Returns roughly the memory of the hit without its content.
    pub(crate) fn bytes(&self) -> usize {
        let of_text = if let Some(SortValue::Text(text)) = &self.sort_value { text.len() } else { 0 };
        size_of::<Hit>() + self.key.len() + size_of_val(self.distances.as_slice()) + of_text
    }
}

impl Order {
    /// Compares two hits by the sort criterion, and then by their keys. Hits without a sort value come last in either
    /// direction.
    pub(crate) fn compare(self, one: &Hit, other: &Hit) -> Ordering {
        let by_value = match self.by {
            SortBy::Score => self.missing_last(Some(&one.score), Some(&other.score), f64::total_cmp),
            SortBy::Field(_) => {
                self.missing_last(one.sort_value.as_ref(), other.sort_value.as_ref(), SortValue::compare)
            }
            SortBy::Distance(probe) => self.missing_last(
                one.distance(probe).as_ref(),
                other.distance(probe).as_ref(),
                f64::total_cmp,
            ),
        };
        by_value.then_with(|| one.key.cmp(&other.key))
    }

    /// Compares two optional values in this order's direction. An absent value comes last in either direction.
    fn missing_last<T>(
        self,
        one: Option<&T>,
        other: Option<&T>,
        compare: fn(&T, &T) -> Ordering,
    ) -> Ordering {
        match (one, other) {
            (Some(one), Some(other)) if self.is_descending => compare(other, one),
            (Some(one), Some(other)) => compare(one, other),
            _ => one.is_none().cmp(&other.is_none()),
        }
    }
}

impl Search<'_> {
    /// Returns how many hits of a part (the result of some shards) can appear in the reply, and the order by which they
    /// are selected. With `KNN` that is the distance, even if the reply is then sorted otherwise.
    pub(crate) fn selection(&self) -> (usize, Order) {
        let page_end = if self.options.count == 0 { 0 } else { self.options.offset + self.options.count };
        if page_end == 0 {
            return (0, self.order);
        }
        let Some(nearest) = self.query.nearest else { return (page_end, self.order) };

        let by_distance = Order { by: SortBy::Distance(nearest.probe), is_descending: false };
        // If the reply is sorted otherwise, any of the nearest neighbours may end up on the page.
        let count = if self.order == by_distance { nearest.count.min(page_end) } else { nearest.count };
        (count, by_distance)
    }

    /// Reduces the hits of all parts to the page that `LIMIT` asks for.
    pub(crate) fn page(&self, mut hits: Vec<Hit>) -> Vec<Hit> {
        let (count, selection) = self.selection();
        hits.sort_unstable_by(|one, other| selection.compare(one, other));
        hits.truncate(count);

        // With `KNN`, the hits were selected by distance, but `SORTBY` may order them otherwise.
        hits.sort_by(|one, other| self.order.compare(one, other));
        hits.into_iter().skip(self.options.offset).take(self.options.count).collect()
    }
}

/// The first hits in an order.
pub(crate) struct Best {
    order: Order,
    count: usize,
    /// Up to twice `count`, so that they need not be sorted after each addition.
    hits: Vec<Hit>,
    bytes: usize,
    bytes_max: usize,
}

impl Best {
    pub(crate) fn new(search: &Search<'_>, bytes_max: usize) -> Best {
        let (count, order) = search.selection();
        Best { order, count, hits: Vec::new(), bytes: 0, bytes_max }
    }

    /// Adds a hit, and from time to time drops those that are not among the first `count`. Fails if the hits that remain
    /// then take more than half of `bytes_max`.
    pub(crate) fn add(&mut self, hit: Hit) -> Result<()> {
        self.bytes += hit.bytes();
        self.hits.push(hit);

        if self.hits.len() > self.count.saturating_mul(2) || self.bytes > self.bytes_max {
            self.keep_best();
            // The other half is room for further hits.
            if self.bytes > self.bytes_max / 2 {
                return Err(too_large(self.bytes_max));
            }
        }
        Ok(())
    }

    /// Drops all but the first `count` hits in the order, without sorting them, and updates their total size.
    fn keep_best(&mut self) {
        if self.hits.len() > self.count {
            let order = self.order;
            self.hits.select_nth_unstable_by(self.count, |one, other| order.compare(one, other));
            self.hits.truncate(self.count);
        }
        self.bytes = self.hits.iter().map(Hit::bytes).sum();
    }

    pub(crate) fn into_sorted(mut self) -> Vec<Hit> {
        self.keep_best();
        let order = self.order;
        self.hits.sort_unstable_by(|one, other| order.compare(one, other));
        self.hits
    }
}

pub(crate) fn too_large(bytes_max: usize) -> ErrorReply {
    let text =
        format!("ERR the results need more than {bytes_max} bytes: ask for fewer with LIMIT or RETURN");
    ErrorReply::new(text).because_of(Cause::TooLarge)
}
