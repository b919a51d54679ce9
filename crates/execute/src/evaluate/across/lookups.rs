//! Reads ahead for the element lookups of a command. Commands that combine collections look up many members in key
//! order, and a round trip for each would take minutes.

use super::groups::{Groups, unexpected};
use super::query::{Query, QueryResult};
use bytes::Bytes;
use kvorum_catalog::ShardId;
use kvorum_catalog::keys::end_of_prefix;
use kvorum_model::{Stop, rest_of};
use std::collections::BTreeMap;

/// The number of lookups after which a command reads pages.
const SINGLE_LOOKUPS: usize = 16;
/// The number of elements in a page, beyond four for each lookup that the previous page has answered.
const PAGE_MIN: u64 = 16;
const PAGES_MAX: usize = 16;

/// The last page of each collection, by its shard and the common prefix of its tree keys.
#[derive(Default)]
pub(super) struct Lookups {
    count: usize,
    pages: BTreeMap<(ShardId, Vec<u8>), Page>,
}

/// All elements from `low` to `last`, inclusive.
#[derive(Default)]
struct Page {
    low: Bytes,
    last: Bytes,
    entries: Vec<(Bytes, Bytes)>,
    hits: u64,
}

impl Lookups {
    /// Returns the value of the element with this tree key. After the first few lookups, it fetches a page of the
    /// following elements from the leader, which answers later lookups too.
    pub(super) fn get(
        &mut self,
        groups: &Groups<'_>,
        shard: ShardId,
        key: &[u8],
    ) -> Result<Option<Bytes>, Stop> {
        self.count += 1;
        if self.count <= SINGLE_LOOKUPS {
            let with_value = true;
            return Ok(groups.entry((shard, Bytes::copy_from_slice(key)), with_value)?.value);
        }

        if self.pages.len() > PAGES_MAX {
            self.pages.clear();
        }
        // All tree keys of a collection share this prefix. Only the collection's latest page is kept.
        let prefix = &key[..key.len() - rest_of(key).len()];
        let page = self.pages.entry((shard, prefix.to_vec())).or_default();
        if !(&page.low[..]..=&page.last[..]).contains(&key) {
            let low = Bytes::copy_from_slice(key);
            let high = Bytes::from(end_of_prefix(prefix).ok_or_else(unexpected)?);
            let query = Query::Elements {
                low: low.clone(),
                high: high.clone(),
                is_backward: false,
                // The more lookups the previous page has answered, the more a large page is likely to pay.
                limit: PAGE_MIN + 4 * page.hits,
            };
            let QueryResult::Elements { entries, is_complete } = groups.query(shard, query)? else {
                return Err(unexpected());
            };

            // A complete page also shows that no element exists between its last one and the end of the collection.
            let last = match entries.last() {
                Some((last, _)) if !is_complete => last.clone(),
                _ => high,
            };
            *page = Page { low, last, entries, hits: 0 };
        }

        page.hits += 1;
        let index = page.entries.binary_search_by(|(other, _)| other[..].cmp(key)).ok();
        Ok(index.map(|index| page.entries[index].1.clone()))
    }

    /// Drops the pages of a shard in which elements have been staged.
    pub(super) fn forget(&mut self, shard: ShardId) {
        self.pages.retain(|(page_shard, _), _| *page_shard != shard);
    }
}
