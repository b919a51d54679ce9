//! Runs a search on the shards of one replica group.

use crate::Result;
use crate::document::{Content, Document};
use crate::matching::Evaluation;
use crate::meter::Meter;
use crate::part::{Part, Statistics, Totals};
use crate::plan::Plan;
use crate::ranking::{Best, Hit, SortValue, too_large};
use crate::request::Search;
use crate::returned::Room;
use crate::schema::Schema;
use bytes::Bytes;
use kvorum_model::Cause;

/// Receives a key and its document, or `None` if the key's values do not fit the schema.
pub type VisitDocument<'v> = &'v mut dyn FnMut(&[u8], Option<&Document>) -> Result<()>;

/// The documents of a shard at one moment. Each is either in the index, which is then up to date for it, or *unindexed*.
pub trait Source {
    /// Visits at least those unindexed documents that are in `plan`.
    fn visit_unindexed(&self, plan: &Plan, each: VisitDocument<'_>) -> Result<()>;

    /// Visits at least those indexed documents that are in `plan`. It may reorder the parts of an intersection, so
    /// that the next shard begins with the most selective one.
    fn visit_indexed(&self, plan: &mut Plan, each: VisitDocument<'_>) -> Result<()>;

    /// Returns the number of indexed documents that have each of these stems among their [`Document::stems`].
    fn count_indexed(&self, stems: &[Vec<u8>]) -> Result<Vec<u64>>;

    /// Returns the totals of the indexed documents.
    fn indexed_totals(&self) -> Result<Totals>;

    /// Returns the value of a key that was visited. Of a hash, only `fields` are needed if they are given.
    ///
    /// # Errors
    /// May fail with [`Cause::TooLarge`] if the value has more than `bytes_max`.
    fn content(&self, key: &[u8], fields: Option<&[&[u8]]>, bytes_max: u64) -> Result<Option<Content>>;

    /// Calls `parse` with the memory that one parsed document may take. If it fails with [`Cause::TooLarge`], it may be
    /// called again with more.
    fn with_parse_memory(&self, parse: &mut dyn FnMut(u64) -> Result<()>) -> Result<()>;
}

/// Returns the totals of all documents of a shard: those in its index, and those whose index entries are missing or
/// stale.
pub fn totals(schema: &Schema, source: &impl Source) -> Result<Totals> {
    let mut totals = source.indexed_totals()?;
    source.visit_unindexed(&Plan::All, &mut |_, document| {
        totals += Totals::of(schema, document);
        Ok(())
    })?;
    Ok(totals)
}

/// Returns the statistics that BM25 scores need: the number of documents, of their words, and of the documents with the
/// stem of each term of the query. Each shard's index has these counts, except for the documents whose index entries
/// are missing or stale (*unindexed*), which are read and counted here.
pub fn statistics(search: &Search<'_>, sources: &[impl Source], meter: &Meter<'_>) -> Result<Statistics> {
    // A pattern without a stem keeps its position in the list with the empty stem, which no document has.
    let stems: Vec<Vec<u8>> =
        search.query.terms.iter().map(|term| term.pattern.stem().unwrap_or_default()).collect();
    let mut statistics = Statistics::default();

    for source in sources {
        statistics
            .add(&Statistics { totals: source.indexed_totals()?, matches: source.count_indexed(&stems)? });
        source.visit_unindexed(&Plan::All, &mut |_, document| {
            let has_stems = match document {
                Some(document) => document.has_stems(search.schema, &stems, meter)?,
                // The key does not fit the schema.
                None => Vec::new(),
            };
            let matches = has_stems.into_iter().map(u64::from).collect();
            statistics.add(&Statistics { totals: Totals::of(search.schema, document), matches });
            Ok(())
        })?;
    }
    Ok(statistics)
}

/// Finds the matches that can appear in the reply, with at most `bytes_max` of memory. If the search has several parts,
/// `shared` has the sum of their statistics, which is empty unless the search needs them.
///
/// A part is the result of one replica group, and `sources` are its shards. Without `shared`, this is the only part,
/// and the hits are already reduced to the page that `LIMIT` asks for.
pub fn find(
    search: &Search<'_>,
    sources: &[impl Source],
    shared: Option<&Statistics>,
    meter: &Meter<'_>,
    bytes_max: usize,
) -> Result<Part> {
    let own_statistics;
    let statistics = if !search.needs_statistics() {
        None
    } else if shared.is_some() {
        shared
    } else {
        own_statistics = statistics(search, sources, meter)?;
        Some(&own_statistics)
    };

    let mut plan = Plan::of_search(search);
    let mut best = Best::new(search, bytes_max);
    let mut matches = 0;
    for (shard, source) in sources.iter().enumerate() {
        let mut consider = |key: &[u8], document: Option<&Document>| {
            let Some(document) = document else { return Ok(()) };
            let Some(hit) = search.hit(key, document, meter, statistics)? else { return Ok(()) };
            matches += 1;
            best.add(Hit { shard, ..hit })
        };
        source.visit_indexed(&mut plan, &mut consider)?;
        // These are the documents whose index entries are missing or stale.
        source.visit_unindexed(&plan, &mut consider)?;
    }

    let mut hits = best.into_sorted();
    let is_whole = shared.is_none();
    if is_whole {
        hits = search.page(hits);
    }
    search.load_contents(&mut hits, sources, bytes_max)?;
    Ok(Part { matches, hits, is_whole })
}

impl Search<'_> {
    /// Evaluates the search on one document, and returns its hit without content. Returns `None` if it does not match, is
    /// excluded by `INKEYS`, or lacks the vector that `KNN` needs.
    fn hit(
        &self,
        key: &[u8],
        document: &Document,
        meter: &Meter<'_>,
        statistics: Option<&Statistics>,
    ) -> Result<Option<Hit>> {
        if self.options.keys.as_ref().is_some_and(|keys| !keys.contains(key)) {
            return Ok(None);
        }

        let evaluation = Evaluation::new(self.schema, &self.query, document, meter, statistics);
        let Some(score) = evaluation.score(&self.query.filter)? else { return Ok(None) };
        if self.query.nearest.is_some_and(|nearest| evaluation.distance(nearest.probe).is_none()) {
            return Ok(None);
        }

        let score = score * self.schema.score;
        Ok(Some(Hit {
            key: Bytes::copy_from_slice(key),
            // The caller sets the shard.
            shard: 0,
            // Extreme weights can overflow, and an infinity can then turn into NaN.
            score: if score.is_nan() { f64::INFINITY } else { score },
            distances: (0..self.query.probes.len()).map(|probe| evaluation.distance(probe)).collect(),
            sort_value: SortValue::of(self, document),
            content: Vec::new(),
        }))
    }

    /// Fills in the fields that the reply returns for each hit, from the source of its shard. Fails if the hits and their
    /// contents need more than `bytes_max`.
    fn load_contents(&self, hits: &mut [Hit], sources: &[impl Source], bytes_max: usize) -> Result<()> {
        let mut room = Room { left: bytes_max, bytes_max };
        let fields = self.needed_fields();

        for hit in hits {
            room.take(hit.bytes())?;
            if self.options.no_content {
                continue;
            }

            let source = &sources[hit.shard];
            let content = match source.content(&hit.key, fields.as_deref(), room.left as u64) {
                Ok(Some(content)) => content,
                // Compaction can remove a key that has expired since the search began.
                Ok(None) => continue,
                Err(error) if error.cause() == Cause::TooLarge => return Err(too_large(bytes_max)),
                Err(error) => return Err(error),
            };

            let room_before = room.left;
            source.with_parse_memory(&mut |parse_bytes_max| {
                // The closure may run again with more memory, and must not count the fields twice.
                room.left = room_before;
                hit.content = self.returned_fields(hit, &content, parse_bytes_max, &mut room)?;
                Ok(())
            })?;
        }
        Ok(())
    }
}
