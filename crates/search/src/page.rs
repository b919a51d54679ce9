//! Reads a later page of a search from several groups in two rounds, so that they do not load the documents before it.

use crate::part::Part;
use crate::ranking::Hit;
use crate::request::Search;
use bytes::Bytes;
use std::collections::BTreeMap;

/// The hits of a page, without their contents.
#[derive(Debug)]
pub struct Outline {
    page: Part,
}

impl Search<'_> {
    /// Returns the options for a first round that finds the keys of the page without their contents, so that no group
    /// loads documents that the offset skips. Returns `None` if a single round loads nothing in vain for that reason.
    pub fn outline_options(&self) -> Option<Vec<Bytes>> {
        let skips_contents = self.options.offset > 0 && self.options.count > 0 && !self.options.no_content;
        skips_contents.then(|| vec![Bytes::from_static(b"NOCONTENT")])
    }

    /// Merges the results of the first round.
    pub fn outline(&self, parts: Vec<Part>) -> Outline {
        let (matches, hits) = self.merge(parts);
        Outline { page: Part { matches, hits, is_whole: true } }
    }
}

impl Outline {
    /// Returns the options for the second round, which repeats the search for only the keys of this page to load their
    /// contents: `LIMIT 0 n INKEYS n key…`. Returns `None` if the page is empty.
    pub fn content_options(&self) -> Option<Vec<Bytes>> {
        if self.page.hits.is_empty() {
            return None;
        }

        let count = Bytes::from(self.page.hits.len().to_string());
        let mut options = vec!["LIMIT".into(), "0".into(), count.clone(), "INKEYS".into(), count];
        options.extend(self.page.hits.iter().map(|hit| hit.key.clone()));
        Some(options)
    }

    /// Completes the page, whose hits a first round has found without contents, with the contents in `parts`, the
    /// results of the second round. Returns `None` if a write in between has removed a hit or changed what it is ranked
    /// by.
    pub fn fill(self, parts: Vec<Part>) -> Option<Part> {
        let loaded = parts.into_iter().flat_map(|part| part.hits);
        let mut loaded: BTreeMap<Bytes, Hit> = loaded.map(|hit| (hit.key.clone(), hit)).collect();

        let mut page = self.page;
        for hit in &mut page.hits {
            let later = loaded.remove(&hit.key)?;
            if later.score != hit.score
                || later.sort_value != hit.sort_value
                || later.distances != hit.distances
            {
                return None;
            }
            hit.content = later.content;
        }
        Some(page)
    }
}
