//! Runs one step of a search on some shards of this node.

use super::permits::SearchPermit;
use super::published::Shards;
use super::source::ShardSource;
use super::stored::StoredDocuments;
use crate::base::codec::{DecodeError, Field, Reader, fields};
use crate::local_store::LocalStore;
use bytes::{Bytes, BytesMut};
use kvorum_catalog::NamespaceId;
use kvorum_catalog::indexes::IndexDefinition;
use kvorum_catalog::keys::keys_estimate;
use kvorum_engine::{Snapshot, Tree};
use kvorum_model::{ErrorReply, Reply};
use kvorum_search::{Meter, Schema, Search, Statistics, Totals, timed_out};
use std::cell::Cell;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The time of a first attempt. A search that needs more is repeated as a long one, so that it cannot delay others.
const SHORT_MS: u64 = 1_000;

/// The number of keys that a search may read from the data beside an index. With more, it scans.
const UNINDEXED_KEYS_MAX: usize = 1 << 18;

/// In a build with debug assertions, a search over at most this many keys is compared with a scan.
const CHECKED_KEYS_MAX: u64 = 4_096;

/// What a gateway node asks of a replica group.
#[derive(Debug, Clone, PartialEq)]
pub struct SearchRequest {
    /// The words of the definition. They travel with the request, because the nodes may have different maps.
    pub definition: Vec<String>,
    /// The query and its options.
    pub words: Vec<Bytes>,
    pub step: SearchStep,
    /// The time for the wait and the work together.
    pub timeout_ms: u64,
    /// The limit on the results.
    pub bytes_max: u64,
}

#[derive(Debug, Clone, PartialEq)]
pub enum SearchStep {
    /// Count the documents. The result is [`Statistics`], whose only number of matches is that of the shards that are
    /// not indexed yet.
    Count,
    /// Return the [`Statistics`] of the query.
    Statistics,
    /// Return the [`Part`](kvorum_search::Part). If there are several, the request has their [`Statistics`].
    Find(Option<Reply>),
}

fields!(struct SearchRequest { definition, words, step, timeout_ms, bytes_max });
fields!(enum SearchStep {
    0 => Count,
    1 => Statistics,
    2 => Find(shared),
});

/// A request whose turn has come.
pub struct SearchJob {
    namespace: NamespaceId,
    request: SearchRequest,
    is_long: bool,
    /// The monotonic time at which the search fails.
    deadline: Duration,
    interest: Weak<()>,
    _permit: SearchPermit,
}

/// Held by the caller that waits for the result of a job.
pub struct SearchInterest {
    _alive: Arc<()>,
}

/// The shards that a search reads, at one moment.
pub struct SearchedShards<'s> {
    /// The index and the tree of each.
    pub trees: &'s [(u16, &'s Tree)],
    pub snapshot: &'s Snapshot,
    /// The time against which expiry is checked.
    pub now_ms: u64,
}

pub struct SearchResult {
    /// `None` if the search must be repeated as a long one.
    pub reply: Option<Reply>,
    /// A time by which everything that was left out as expired had expired.
    pub expired: Option<u64>,
}

impl SearchJob {
    /// Waits for a permit to run a search, and returns the job that holds it. Long searches have their own permits. The
    /// search ends early if the returned `SearchInterest` is dropped.
    ///
    /// # Errors
    /// Fails if its turn does not come within its timeout.
    pub async fn admit(
        local: &LocalStore,
        namespace: NamespaceId,
        request: SearchRequest,
        is_long: bool,
    ) -> Result<(SearchJob, SearchInterest), ErrorReply> {
        let timeout = Duration::from_millis(request.timeout_ms);
        let deadline = local.clock.monotonic() + timeout;
        let turn = tokio::time::timeout(timeout, local.search_permits.acquire(namespace, is_long)).await;
        let permit = turn.map_err(|_| timed_out())?;

        let interest = Arc::new(());
        let job = SearchJob {
            namespace,
            request,
            is_long,
            deadline,
            interest: Arc::downgrade(&interest),
            _permit: permit,
        };
        Ok((job, SearchInterest { _alive: interest }))
    }
}

/// One execution of a job.
struct Run<'r> {
    job: &'r SearchJob,
    local: &'r LocalStore,
    shards: &'r SearchedShards<'r>,
    schema: &'r Schema,
    /// `None` for [`SearchStep::Count`].
    search: Option<&'r Search<'r>>,
    meter: &'r Meter<'r>,
    expired: &'r Cell<Option<u64>>,
}

impl SearchJob {
    /// Runs the search. Blocks.
    pub fn run(&self, local: &LocalStore, shards: &SearchedShards<'_>) -> SearchResult {
        let expired = Cell::new(None);
        let reply = self.try_run(local, shards, &expired).unwrap_or_else(|error| Some(Reply::Error(error)));
        SearchResult { reply, expired: expired.get() }
    }

    /// Parses and runs the search. Returns `None` if it has exceeded the time of a first attempt, and must be repeated as
    /// a long one.
    fn try_run(
        &self,
        local: &LocalStore,
        shards: &SearchedShards<'_>,
        expired: &Cell<Option<u64>>,
    ) -> Result<Option<Reply>, ErrorReply> {
        let schema = Schema::parse(&self.request.definition)?;
        let has_query = self.request.step != SearchStep::Count;
        let search = if has_query { Some(Search::parse(&schema, &self.request.words)?) } else { None };

        let short_deadline = local.clock.monotonic() + Duration::from_millis(SHORT_MS);
        let deadline = if self.is_long { self.deadline } else { self.deadline.min(short_deadline) };
        // The search also stops once its caller has dropped its interest in the result.
        let is_late = || local.clock.monotonic() > deadline || self.interest.strong_count() == 0;

        let meter = Meter::new(&is_late);
        let run = Run {
            job: self,
            local,
            shards,
            schema: &schema,
            search: search.as_ref(),
            meter: &meter,
            expired,
        };
        let definition = IndexDefinition::new(self.request.definition.clone());
        match run.execute_with_fallback(&local.published_indexes.get(&(self.namespace.id(), definition))) {
            Err(error) if error == timed_out() && deadline < self.deadline => Ok(None),
            result => result.map(Some),
        }
    }
}

impl Run<'_> {
    /// Runs the search with `indexes`, and again as a scan if the tree of one of them turns out to be dropped or damaged.
    /// With debug assertions, a search over few keys is also compared with a scan.
    fn execute_with_fallback(&self, indexes: &Shards) -> Result<Reply, ErrorReply> {
        let result = self.execute(indexes);
        let is_usable = |tree: &Tree| tree.check_not_dropped().is_ok() && tree.damage().is_none();
        if !indexes.values().all(|index| is_usable(&index.tree)) {
            return self.execute(&Shards::default());
        }

        let keys = || self.shards.trees.iter().map(|(_, tree)| keys_estimate(tree)).sum::<u64>();
        if cfg!(debug_assertions)
            && !indexes.is_empty()
            && self.search.is_some()
            && keys() <= CHECKED_KEYS_MAX
            && let (Ok(indexed), Ok(scanned)) = (&result, self.execute(&Shards::default()))
            && self.shards.trees.iter().all(|(_, tree)| is_usable(tree))
        {
            kvorum_catalog::reach!("search/index-compared-with-scan");
            assert_eq!(*indexed, scanned, "the index of a search differs from a scan");
        }
        result
    }

    /// Runs the requested step of the search: a count, the statistics or the results. Shards without an entry in
    /// `indexes` are scanned.
    fn execute(&self, indexes: &Shards) -> Result<Reply, ErrorReply> {
        let sources = self.sources(indexes)?;
        let Some(search) = self.search else { return self.count(&sources) };

        let SearchStep::Find(shared) = &self.job.request.step else {
            return Ok(kvorum_search::statistics(search, &sources, self.meter)?.to_reply());
        };

        // If the search has several parts, the request carries the statistics of all of them together.
        let malformed = || ErrorReply::new("ERR the statistics of a forwarded search are malformed");
        let shared =
            shared.as_ref().map(|shared| Statistics::from_reply(shared).ok_or_else(malformed)).transpose()?;

        let bytes_max = self.job.request.bytes_max.min(self.local.limits.reply_bytes_max) as usize;
        Ok(kvorum_search::find(search, &sources, shared.as_ref(), self.meter, bytes_max)?.into_reply())
    }

    /// Returns the source of documents for each shard. It uses the shard's index if there is one, as long as the keys
    /// that must be read from the data instead stay within `UNINDEXED_KEYS_MAX` for all shards together.
    fn sources<'s>(&'s self, indexes: &'s Shards) -> Result<Vec<ShardSource<'s>>, ErrorReply> {
        let mut sources = Vec::with_capacity(self.shards.trees.len());
        let mut keys_left = UNINDEXED_KEYS_MAX;

        for (shard, tree) in self.shards.trees {
            let stored = StoredDocuments {
                local: self.local,
                namespace: self.job.namespace,
                schema: self.schema,
                tree,
                snapshot: self.shards.snapshot,
                now_ms: self.shards.now_ms,
                expired: self.expired,
            };

            let mut source = ShardSource::new(stored, self.meter);
            if let Some(index) = indexes.get(shard) {
                source.use_index(index, *shard, &mut keys_left)?;
            }
            sources.push(source);
        }
        Ok(sources)
    }

    /// Counts the documents of all shards, or fails. Also reports how many shards have documents but no index yet.
    fn count(&self, sources: &[ShardSource<'_>]) -> Result<Reply, ErrorReply> {
        let mut totals = Totals::default();
        let mut unindexed = 0;

        for source in sources {
            let of_shard = kvorum_search::totals(self.schema, source)?;
            totals += of_shard;
            unindexed += u64::from(!source.has_index() && of_shard != Totals::default());
        }
        // A count has no query, so `matches` carries the number of shards that are not indexed yet.
        Ok(Statistics { totals, matches: vec![unindexed] }.to_reply())
    }
}
