//! Supplies the documents of a shard to a search: from the index as far as it is up to date, and otherwise from the data.

use super::document_memory::parse_within_limit;
use super::layout::{Entries, HEAD_BYTES, Section, malformed};
use super::published::ShardIndex;
use super::stored::StoredDocuments;
use bytes::Bytes;
use kvorum_catalog::{Error, Result, has_test_mutation};
use kvorum_engine::View;
use kvorum_model::{Cause, ErrorReply};
use kvorum_search::{
    Content, Document, KEY_BYTES_MAX, Meter, Plan, Source, Totals, VisitDocument, term_length,
};
use std::collections::BTreeSet;

/// The first and the last limit on the keys that are collected for a plan. Raising it in steps finds the smallest part
/// of an intersection without reading much of the others.
const CANDIDATES_MIN: usize = 32;
const CANDIDATES_MAX: usize = 1 << 17;
const CANDIDATES_FACTOR: usize = 8;

/// A key counts once more towards those limits for this many bytes.
const KEY_BYTES_PER_CANDIDATE: usize = 128;

/// The steps of a [`Meter`] for reading an entry of an index, and for starting a range of them.
const ENTRY_STEPS: usize = 8;
const RANGE_STEPS: usize = 256;

type Keys = BTreeSet<Bytes>;

pub(super) struct ShardSource<'s> {
    stored: StoredDocuments<'s>,
    meter: &'s Meter<'s>,
    index: Option<UsedIndex<'s>>,
}

struct UsedIndex<'s> {
    state: &'s ShardIndex,
    shard: u16,
    view: View<'s>,
    /// The keys for which the index may differ from the data.
    stale_keys: Keys,
}

impl<'s> ShardSource<'s> {
    pub(super) fn new(stored: StoredDocuments<'s>, meter: &'s Meter<'s>) -> ShardSource<'s> {
        ShardSource { stored, meter, index: None }
    }

    /// Makes the search use an index, and deducts from `keys_left` the keys that it must still read from the data,
    /// because they have changed, have expired or are not indexed. The index stays unused if those are too many or
    /// unknown, or if it lacks keys that have not expired at the search's time.
    pub(super) fn use_index(
        &mut self,
        state: &'s ShardIndex,
        shard: u16,
        keys_left: &mut usize,
    ) -> Result<()> {
        let now_ms = self.stored.now_ms;
        let lacks_live_keys = state.expired.is_some_and(|since| now_ms < since);
        if lacks_live_keys {
            return Ok(());
        }
        let Some(mut stale_keys) = self.stored.changed_keys(&state.baseline, *keys_left)? else {
            return Ok(());
        };
        if has_test_mutation!("search-ignores-changed-keys") {
            stale_keys.clear();
        }

        let view = View::newest().of(&state.snapshot);
        let entries = Entries { tree: &state.tree, shard, view: &view };
        // Some indexed keys have expired by now, or are marked as ones that searches must read from the data.
        if state.first_due <= now_ms {
            let expired = entries.due(Section::Expiry, state.swept_before, now_ms)?;
            // The range always includes the time 0, which marks the keys that the index cannot hold.
            let marked = entries.due(Section::Unindexed, 0, now_ms.max(1))?;
            for entry in expired.chain(marked) {
                let (_, key) = entry?;
                stale_keys.insert(key);
                if stale_keys.len() > *keys_left {
                    return Ok(());
                }
            }
        }

        *keys_left -= stale_keys.len();
        self.stored.note_expired(state.expired);
        self.index = Some(UsedIndex { state, shard, view, stale_keys });
        Ok(())
    }

    pub(super) fn has_index(&self) -> bool {
        self.index.is_some()
    }

    /// Reads the document of a key from the data and passes it to `each`, as `None` if its values do not fit the schema.
    /// A key that is no live document is skipped.
    fn visit_stored(&self, key: &[u8], each: VisitDocument<'_>) -> Result<(), ErrorReply> {
        let Some(found) = self.stored.entry(key)? else { return Ok(()) };
        self.meter.check()?;

        // `TooLarge` would suggest that more room for the results helps. It does not here, so the error becomes `Invalid`.
        let parsed = self.stored.document(key, &found).map_err(|error| match error {
            Error::TooLarge(text) => Error::Invalid(text),
            other => other,
        })?;
        match &parsed.value {
            Some(document) => each(key, document.as_ref()),
            None => Ok(()),
        }
    }

    fn visit_encoded(&self, key: &[u8], encoded: Bytes, each: VisitDocument<'_>) -> Result<(), ErrorReply> {
        self.meter.spend(ENTRY_STEPS + encoded.len() / 16)?;
        let document = Document::decode(self.stored.schema, encoded).ok_or_else(malformed)?;
        each(key, Some(&document))
    }

    /// Returns the keys that may match a plan and whose index entries are up to date, or `None` if they are too many. For
    /// an intersection the limit rises in steps, which finds its smallest part without reading much of the others.
    fn candidates(&self, index: &UsedIndex<'_>, plan: &mut Plan) -> Result<Option<Keys>, ErrorReply> {
        let mut limit = if has_intersection(plan) { CANDIDATES_MIN } else { CANDIDATES_MAX };
        loop {
            if let Some(mut keys) = self.collect(index.entries(), plan, limit)? {
                keys.retain(|key| !index.stale_keys.contains(key));
                return Ok(Some(keys));
            }
            if limit >= CANDIDATES_MAX {
                return Ok(None);
            }
            limit *= CANDIDATES_FACTOR;
        }
    }

    /// Returns the keys of a plan and perhaps others, or `None` if that exceeds the limit. The parts of an intersection
    /// that exceed it are ignored. A part that narrows it to at most one key is moved to the front of the plan, so that
    /// it is tried first next time.
    fn collect(
        &self,
        entries: Entries<'_>,
        plan: &mut Plan,
        limit: usize,
    ) -> Result<Option<Keys>, ErrorReply> {
        if let Plan::Intersection(parts) = plan {
            let mut common: Option<Keys> = None;
            for position in 0..parts.len() {
                let Some(mut keys) = self.collect(entries, &mut parts[position], limit)? else { continue };
                keys.retain(|key| common.as_ref().is_none_or(|common| common.contains(key)));
                if keys.len() <= 1 {
                    parts[..=position].rotate_right(1);
                    return Ok(Some(keys));
                }
                common = Some(keys);
            }
            return Ok(common);
        }

        let mut keys = Keys::new();
        let mut left = limit;
        let is_within_limit = self.add_keys(entries, plan, &mut keys, &mut left)?;
        Ok(is_within_limit.then_some(keys))
    }

    /// Adds the indexed keys of a plan to `keys`, and deducts them from `left`. Returns `false` if they use that up, or
    /// if the plan matches all keys. A long key counts several times, because it takes more memory.
    fn add_keys(
        &self,
        entries: Entries<'_>,
        plan: &mut Plan,
        keys: &mut Keys,
        left: &mut usize,
    ) -> Result<bool, ErrorReply> {
        let limit = *left;
        let mut add = |key: &[u8]| {
            *left = left.saturating_sub(1 + key.len() / KEY_BYTES_PER_CANDIDATE);
            keys.insert(Bytes::copy_from_slice(key));
            *left > 0
        };

        match plan {
            Plan::All => Ok(false),
            Plan::Keys(all) => Ok(all.iter().filter(|key| key.len() <= KEY_BYTES_MAX).all(|key| add(key))),
            Plan::Intersection(_) => {
                Ok(self.collect(entries, plan, limit)?.is_some_and(|all| all.iter().all(|key| add(key))))
            }
            Plan::Union(parts) => {
                for part in parts {
                    if !self.add_keys(entries, part, keys, left)? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
            Plan::Terms(terms) => {
                self.meter.spend(RANGE_STEPS)?;
                for entry in entries.range(Section::Term, &terms.first, &terms.last)? {
                    self.meter.spend(ENTRY_STEPS)?;
                    let (tree_key, _) = entry.map_err(Error::from)?;
                    let term_and_key = &tree_key[HEAD_BYTES..];
                    let key = &term_and_key[term_length(term_and_key).ok_or_else(malformed)?..];
                    if !add(key) {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
        }
    }
}

fn has_intersection(plan: &Plan) -> bool {
    match plan {
        Plan::Intersection(_) => true,
        Plan::Union(parts) => parts.iter().any(has_intersection),
        Plan::All | Plan::Keys(_) | Plan::Terms(_) => false,
    }
}

impl UsedIndex<'_> {
    fn entries(&self) -> Entries<'_> {
        Entries { tree: &self.state.tree, shard: self.shard, view: &self.view }
    }
}

impl Source for ShardSource<'_> {
    /// Visits the documents that must be read from the data: those for which the index is out of date or, without an
    /// index, the keys that the plan names, or else all.
    fn visit_unindexed(&self, plan: &Plan, each: VisitDocument<'_>) -> Result<(), ErrorReply> {
        if let Some(index) = &self.index {
            return index.stale_keys.iter().try_for_each(|key| self.visit_stored(key, each));
        }

        if let Some(keys) = plan.keys() {
            let prefixes = self.stored.schema.disjoint_prefixes();
            let is_covered = |key: &&Vec<u8>| {
                key.len() <= KEY_BYTES_MAX && prefixes.iter().any(|prefix| key.starts_with(prefix))
            };
            return keys.iter().filter(is_covered).try_for_each(|key| self.visit_stored(key, each));
        }

        for entry in self.stored.entries(None) {
            let (key, found) = entry?;
            self.meter.spend(ENTRY_STEPS)?;
            if self.stored.is_document(&key, &found) {
                self.visit_stored(&key, each)?;
            }
        }
        Ok(())
    }

    /// Visits the up-to-date documents of the index that may match the plan, or all of them if the candidates are too
    /// many.
    fn visit_indexed(&self, plan: &mut Plan, each: VisitDocument<'_>) -> Result<(), ErrorReply> {
        let Some(index) = &self.index else { return Ok(()) };
        if let Some(keys) = self.candidates(index, plan)? {
            for key in keys {
                if let Some(encoded) = index.entries().get(Section::Document, &key)? {
                    self.visit_encoded(&key, encoded, each)?;
                }
            }
            return Ok(());
        }

        for entry in index.entries().range(Section::Document, b"", b"")? {
            let (key, found) = entry.map_err(Error::from)?;
            let key = &key[HEAD_BYTES..];
            if !index.stale_keys.contains(key) {
                self.visit_encoded(key, found.value, each)?;
            }
        }
        Ok(())
    }

    /// Returns how many documents of the index have each stem, without those for which the index is out of date.
    fn count_indexed(&self, stems: &[Vec<u8>]) -> Result<Vec<u64>, ErrorReply> {
        let Some(index) = &self.index else { return Ok(vec![0; stems.len()]) };
        self.meter.spend(stems.len() * ENTRY_STEPS)?;
        let mut counts: Vec<u64> =
            stems.iter().map(|stem| index.entries().documents_with(stem)).collect::<Result<_>>()?;

        for key in &index.stale_keys {
            let Some(encoded) = index.entries().get(Section::Document, key)? else { continue };
            let document = Document::decode(self.stored.schema, encoded).ok_or_else(malformed)?;
            for (count, has_stem) in
                counts.iter_mut().zip(document.has_stems(self.stored.schema, stems, self.meter)?)
            {
                *count -= u64::from(has_stem);
            }
        }
        Ok(counts)
    }

    /// Returns the totals of the documents in the index, without those for which the index is out of date.
    fn indexed_totals(&self) -> Result<Totals, ErrorReply> {
        let Some(index) = &self.index else { return Ok(Totals::default()) };

        let mut totals = index.state.totals;
        for key in &index.stale_keys {
            self.meter.spend(ENTRY_STEPS)?;
            totals -= index.entries().header(key)?.map_or_else(Totals::default, |header| header.totals);
        }
        Ok(totals)
    }

    /// Reads the value of a key from the data, or returns `None` if it is no live document. Of a hash, only `fields` are
    /// read if they are given. Fails if the search has run out of time, or if the fields of a hash exceed `bytes_max`.
    fn content(
        &self,
        key: &[u8],
        fields: Option<&[&[u8]]>,
        bytes_max: u64,
    ) -> Result<Option<Content>, ErrorReply> {
        self.meter.check()?;
        let Some(found) = self.stored.entry(key)? else { return Ok(None) };
        Ok(self.stored.content(key, &found, fields, bytes_max)?)
    }

    fn with_parse_memory(
        &self,
        parse: &mut dyn FnMut(u64) -> Result<(), ErrorReply>,
    ) -> Result<(), ErrorReply> {
        parse_within_limit(self.stored.local, parse, |error| error.cause() == Cause::TooLarge).map(drop)
    }
}
