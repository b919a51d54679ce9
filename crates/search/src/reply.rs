//! Merges the parts of a search into the reply of `FT.SEARCH`.

use crate::part::Part;
use crate::ranking::{Hit, SortValue};
use crate::request::{Search, SortBy};
use bytes::Bytes;
use kvorum_model::Reply;

impl Search<'_> {
    /// Merges the results of the replica groups. Returns the number of matches, which `KNN` limits to its count, and the
    /// hits of the page that `LIMIT` asks for.
    pub(crate) fn merge(&self, parts: Vec<Part>) -> (u64, Vec<Hit>) {
        let matches: u64 = parts.iter().fold(0, |sum, part| part.matches.saturating_add(sum));
        let total = self.query.nearest.map_or(matches, |nearest| matches.min(nearest.count as u64));

        // A part that is the only one has been reduced to the page already.
        let is_paged = parts.iter().any(|part| part.is_whole);
        let hits = parts.into_iter().flat_map(|part| part.hits).collect();
        (total, if is_paged { hits } else { self.page(hits) })
    }

    /// Returns the keys of the page.
    pub fn keys(&self, parts: Vec<Part>) -> Vec<Bytes> {
        let (_, hits) = self.merge(parts);
        hits.into_iter().map(|hit| hit.key).collect()
    }

    /// Merges the results of the replica groups into the reply of `FT.SEARCH`. It is built in both forms, a map for
    /// RESP3 and a flat array for RESP2. The RESP3 entries that are always empty are there to match the format of
    /// Redis.
    pub fn reply(&self, parts: Vec<Part>) -> Reply {
        let (total, hits) = self.merge(parts);
        let total = Reply::Integer(i64::try_from(total).unwrap_or(i64::MAX));

        let mut flat = vec![total.clone()];
        let mut results = Vec::with_capacity(hits.len());
        for hit in hits {
            let mut entries = self.entries(hit);
            flat.extend(entries.iter().map(|(_, value)| value.clone()));

            entries.push(("values", Reply::Array(Vec::new())));
            results.push(map(entries));
        }

        let resp3 = map([
            ("attributes", Reply::Array(Vec::new())),
            ("format", Reply::text("STRING")),
            ("results", Reply::Array(results)),
            ("total_results", total),
            ("warning", Reply::Array(Vec::new())),
        ]);
        Reply::by_protocol(Reply::Array(flat), resp3)
    }

    /// Returns the named parts of one result of `FT.SEARCH`: its key and, as the options ask, its score, its sort key and
    /// its content.
    fn entries(&self, hit: Hit) -> Vec<(&'static str, Reply)> {
        let mut entries = vec![("id", Reply::Bulk(hit.key.clone()))];
        if self.options.with_scores {
            entries.push(("score", Reply::Double(hit.score)));
        }
        if self.options.with_sort_keys {
            entries.push(("sortkey", self.sort_key(&hit)));
        }
        if !self.options.no_content {
            entries.push(("extra_attributes", Reply::Map(hit.content)));
        }
        entries
    }

    /// Returns the value by which a hit is sorted, after `#` for a number or `$` for a text.
    fn sort_key(&self, hit: &Hit) -> Reply {
        let value = match self.order.by {
            SortBy::Distance(probe) => hit.distance(probe).map(SortValue::Number),
            SortBy::Score | SortBy::Field(_) => hit.sort_value.clone(),
        };
        let Some(value) = value else { return Reply::Nil };

        let mark = if matches!(value, SortValue::Number(_)) { b"#" } else { b"$" };
        Reply::bulk([mark, &value.text()[..]].concat())
    }
}

pub(crate) fn map(entries: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    Reply::Map(entries.into_iter().map(|(name, value)| (Reply::text(name), value)).collect())
}
