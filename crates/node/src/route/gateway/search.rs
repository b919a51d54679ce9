//! Runs a search in all replica groups of a namespace, and collects their results.

use super::detached::DetachedRouting;
use super::execution_site::ExecutionSite;
use super::retry::RetrySafety;
use super::router::{Router, ShardResponse};
use super::scan::unexpected_reply;
use crate::node::Node;
use crate::route::wire::forward_codec::{CommandOutcome, ForwardReply, Work};
use bytes::Bytes;
use kvorum_catalog::indexes::IndexDefinition;
use kvorum_catalog::tasks::{Boxed, blocking};
use kvorum_catalog::{NamespaceId, Result, ShardRange};
use kvorum_control::Map;
use kvorum_engine::Sequence;
use kvorum_execute::search::{SearchJob, SearchRequest, SearchStep, SearchedShards};
use kvorum_execute::standalone::commit;
use kvorum_model::{ErrorReply, Reply};
use kvorum_search::{Part, Search, Statistics, Totals, timed_out};

/// How long `FT.INFO` may take to count the documents that are not indexed yet. It has no option to allow more time, so
/// it gets the most that a search can have.
const COUNT_TIMEOUT_MS: u64 = kvorum_search::TIMEOUT_MAX_MS;

const PAGE_ATTEMPTS_MAX: usize = 3;

/// The results of a search in one group take at most one part in this many of the memory.
const MEMORY_PER_RESULT: u64 = 8;

impl Node {
    /// Returns the limit on the results of a search in one group, in bytes.
    pub fn search_bytes_max(&self) -> u64 {
        (self.inner.settings.memory_bytes / MEMORY_PER_RESULT).min(self.inner.limits.reply_bytes_max)
    }

    /// Runs `search`, which was parsed from `definition` and `words`. Each group is read at its own moment, and has
    /// every write that was acknowledged before. Returns partial results for the caller to merge, usually one for each
    /// replica group. `bytes_max` limits the size of one group's result.
    ///
    /// # Errors
    /// Fails like a read command, and at the limits of a search.
    pub fn search<'f>(
        &'f self,
        namespace: NamespaceId,
        definition: &'f IndexDefinition,
        words: &'f [&'f [u8]],
        search: &'f Search<'f>,
        bytes_max: u64,
    ) -> Boxed<'f, Result<Vec<Part>, ErrorReply>> {
        Box::pin(async move {
            let words: Vec<Bytes> = words.iter().copied().map(Bytes::copy_from_slice).collect();
            let request = |step| SearchRequest {
                definition: definition.words().to_vec(),
                words: words.clone(),
                step,
                timeout_ms: search.timeout_ms(),
                bytes_max,
            };

            // A namespace with one group needs only this request. With several, nothing is asked and `whole` is empty.
            let whole = self.find_parts(namespace, request(SearchStep::Find(None)), Groups::OnlyOne).await?;
            if !whole.is_empty() {
                return Ok(whole);
            }

            // All groups score with the statistics of the whole namespace. With those of each group by itself, a split
            // would change the scores.
            let mut shared = Statistics::default();
            if search.needs_statistics() {
                shared = self.sum_statistics(namespace, request(SearchStep::Statistics)).await?;
            }

            let request = request(SearchStep::Find(Some(shared.to_reply())));
            // A page with an offset is found in two rounds, so that the contents of the skipped hits are not
            // transferred.
            if let Some(page) = self.find_later_page(namespace, search, &request).await? {
                return Ok(vec![page]);
            }
            self.find_parts(namespace, request, Groups::Any).await
        })
    }

    /// Finds a page of results that has an offset in two rounds: first only the keys and their order in all groups (the
    /// outline), and then the contents of the keys on that page. Returns `None` if that saves nothing, or if
    /// writes keep changing the page in between.
    async fn find_later_page(
        &self,
        namespace: NamespaceId,
        search: &Search<'_>,
        request: &SearchRequest,
    ) -> Result<Option<Part>, ErrorReply> {
        let Some(outline_options) = search.outline_options() else { return Ok(None) };
        let find_with = |options: &[Bytes]| {
            let mut request = request.clone();
            request.words.extend_from_slice(options);
            self.find_parts(namespace, request, Groups::Any)
        };

        for _ in 0..PAGE_ATTEMPTS_MAX {
            let outline = search.outline(find_with(&outline_options).await?);
            let contents = match outline.content_options() {
                Some(options) => find_with(&options).await?,
                None => Vec::new(),
            };
            if let Some(page) = outline.fill(contents) {
                return Ok(Some(page));
            }
        }
        Ok(None)
    }

    /// Runs a step of a search that finds documents, and returns the result of each replica group.
    async fn find_parts(
        &self,
        namespace: NamespaceId,
        request: SearchRequest,
        groups: Groups,
    ) -> Result<Vec<Part>, ErrorReply> {
        let replies = self.search_groups(namespace, request, groups).await?;
        replies.into_iter().map(|reply| Part::from_reply(reply).ok_or_else(malformed)).collect()
    }

    /// Returns the totals of an index, and the fraction of its shards that need no scan.
    ///
    /// # Errors
    /// Fails like a read command, and if not all documents can be counted in time.
    pub fn count_documents<'f>(
        &'f self,
        namespace: NamespaceId,
        definition: &'f IndexDefinition,
    ) -> Boxed<'f, Result<(Totals, f64), ErrorReply>> {
        Box::pin(async move {
            let definition = definition.words().to_vec();
            let request = SearchRequest {
                definition,
                words: Vec::new(),
                step: SearchStep::Count,
                timeout_ms: COUNT_TIMEOUT_MS,
                bytes_max: 0,
            };
            let counted = match self.sum_statistics(namespace, request).await {
                Err(error) if error == timed_out() => return Err(count_timed_out()),
                counted => counted?,
            };

            // For this step, the first counter is the number of shards that still need a scan.
            let incomplete = counted.matches.first().copied().unwrap_or(0);
            Ok((counted.totals, 1.0 - incomplete as f64 / f64::from(self.current(namespace).shards())))
        })
    }

    /// Runs a step of a search that counts, and adds up the statistics of all replica groups.
    async fn sum_statistics(
        &self,
        namespace: NamespaceId,
        request: SearchRequest,
    ) -> Result<Statistics, ErrorReply> {
        let mut sum = Statistics::default();
        for reply in self.search_groups(namespace, request, Groups::Any).await? {
            sum.add(&Statistics::from_reply(&reply).ok_or_else(malformed)?);
        }
        Ok(sum)
    }

    /// Runs one step of a search in the namespace's replica groups, and returns the reply of each. A standalone node
    /// has a single reply. There is none if the namespace was never used, or if it has several groups and `groups` is
    /// `OnlyOne`. If a copy replaces the namespace meanwhile, the step is repeated there.
    async fn search_groups(
        &self,
        namespace: NamespaceId,
        request: SearchRequest,
        groups: Groups,
    ) -> Result<Vec<Reply>, ErrorReply> {
        let mut namespace = self.current(namespace);
        loop {
            let replies = self.try_search_groups(namespace, &request, groups).await;
            let Err(error) = &replies else { return replies };
            let Some(copy) = self.copy_after(namespace, error).await else { return replies };
            namespace = copy;
        }
    }

    /// Runs one step of a search in the namespace's replica groups, or on this node if it is standalone, and returns
    /// the reply of each. Unlike [`Node::search_groups`], it does not follow a copy that has replaced the namespace.
    async fn try_search_groups(
        &self,
        namespace: NamespaceId,
        request: &SearchRequest,
        groups: Groups,
    ) -> Result<Vec<Reply>, ErrorReply> {
        // The namespace's role, as on a standby, must allow what it would allow for `FT.SEARCH`.
        let search = kvorum_model::find(b"ft.search").expect("the table has the command");
        self.inner.namespaces.check_access(namespace, search)?;

        loop {
            if let Some(cluster) = self.inner.cluster.get() {
                // A search should not create the shards of a namespace. This node's map may be outdated, so the control
                // plane is asked too.
                let is_unused = |map: &Map| {
                    map.namespaces.get(&namespace.id()).is_some_and(|row| !row.active && !row.dropped)
                };
                if is_unused(&cluster.control.map()) && is_unused(&*cluster.current_map().await?) {
                    return Ok(Vec::new());
                }

                let detached = DetachedRouting::default();
                let router = detached.router(self, cluster);
                match router.execution_site(namespace).await {
                    ExecutionSite::None(error) => return Err(error),
                    ExecutionSite::Members => return router.search(namespace, request, groups).await,
                    ExecutionSite::Standalone => {}
                }
            }

            // If standalone mode has ended meanwhile, the next pass finds the new site.
            if let Some(reply) = self.search_standalone(namespace, request).await? {
                return Ok(vec![reply]);
            }
        }
    }

    /// Runs a step of a search on a standalone node: first as a short job and, if that needs more time, as a long one.
    /// Returns the reply once what it has read is durable, or `None` if the node is no longer standalone.
    async fn search_standalone(
        &self,
        namespace: NamespaceId,
        request: &SearchRequest,
    ) -> Result<Option<Reply>, ErrorReply> {
        for is_long in [false, true] {
            // If this future is dropped, `_interest` ends the search early.
            let (job, _interest) =
                SearchJob::admit(&self.inner.local, namespace, request.clone(), is_long).await?;
            let node = self.clone();
            let Some((reply, depends_on)) = blocking(move || node.run_search(namespace, &job)).await? else {
                return Ok(None);
            };
            let Some(reply) = reply else { continue };

            if let Some(commit) = commit(&self.inner.local, depends_on, self.durability()) {
                commit.durable().await?;
            }
            return reply_or_error(reply).map(Some);
        }
        Err(timed_out())
    }

    /// Runs a search job on a snapshot of all shards. Returns the reply, which is `None` if the job needs more time,
    /// and the sequence that must be durable before it is sent. The outer `None` means that the node is no longer
    /// standalone. Blocks.
    fn run_search(
        &self,
        namespace: NamespaceId,
        job: &SearchJob,
    ) -> Result<Option<(Option<Reply>, Sequence)>> {
        let local = &self.inner.local;
        let Some((snapshot, now_ms)) = local.standalone().map(|_guard| local.snapshot_for_scan(namespace))
        else {
            return Ok(None);
        };

        let trees: Vec<_> = local.trees(namespace).map(|(shard, tree)| (shard.index, tree)).collect();
        let expiry_ms = local.namespaces.expiry_time(namespace.id(), now_ms);
        let result =
            job.run(local, &SearchedShards { trees: &trees, snapshot: &snapshot, now_ms: expiry_ms });
        // The result is not valid if the namespace was dropped during the search.
        for (_, tree) in &trees {
            tree.check_not_dropped()?;
        }

        // Persist the time, so that the keys that were left out as expired stay expired.
        let noted = match result.expired {
            Some(expires_at) => local.note_expiry(expires_at, now_ms, local.durability())?,
            None => 0,
        };
        Ok(Some((result.reply, noted.max(snapshot.sequence()))))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Groups {
    /// Nothing is asked if the namespace has several groups.
    OnlyOne,
    Any,
}

impl Router<'_> {
    /// Sends a step of a search to the leaders of the namespace's groups, and returns their replies. With
    /// `Groups::OnlyOne`, asks none and returns nothing if there are several groups.
    async fn search(
        &self,
        namespace: NamespaceId,
        request: &SearchRequest,
        groups: Groups,
    ) -> Result<Vec<Reply>, ErrorReply> {
        let work = |shards| Work::Search(shards, Box::new(request.clone()));
        let responses = if groups == Groups::Any {
            self.ask_each_group(&[namespace], RetrySafety::Read, work).await
        } else {
            let all = ShardRange::all_of(namespace);
            match self.ask(all, namespace, RetrySafety::Read, &work(all.count), None).await {
                ShardResponse::SeveralGroups { .. } => Vec::new(),
                response => vec![(all, response)],
            }
        };

        let mut replies = Vec::with_capacity(responses.len());
        for (group, response) in responses {
            match self.read(group.first, response)? {
                ForwardReply::CommandOutcome { mut all, .. } => match all.pop() {
                    Some(CommandOutcome::Reply(reply)) => replies.push(reply_or_error(reply)?),
                    _ => return Err(malformed()),
                },
                other => return Err(unexpected_reply(&other)),
            }
        }
        Ok(replies)
    }
}

fn reply_or_error(reply: Reply) -> Result<Reply, ErrorReply> {
    if let Reply::Error(error) = reply { Err(error) } else { Ok(reply) }
}

fn count_timed_out() -> ErrorReply {
    ErrorReply::new(
        "ERR Timeout limit was reached: too many documents are not indexed yet, so try again later",
    )
}

fn malformed() -> ErrorReply {
    ErrorReply::new("ERR the result of a search on another node is malformed")
}
