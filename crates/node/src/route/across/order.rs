//! Divides a pipeline into steps, so that its commands take effect in order whatever their groups.

use super::queue::{BYTES_MAX, TASKS_MAX};
use super::steps::{Method, Span, Step, plan, steps_for};
use super::undeclared::Need;
use crate::route::gateway::layout::{Layout, shards_used};
use crate::route::gateway::retry::TIMEOUT_MS;
use crate::route::gateway::router::millis;
use crate::route::gateway::router::{FirstAttempt, RouteOptions, Router};
use crate::route::gateway::split::is_divisible;
use kvorum_catalog::tasks::Boxed;
use kvorum_catalog::words::ReadMode;
use kvorum_catalog::{ShardRange, has_test_mutation};
use kvorum_execute::across::request_bytes;
use kvorum_execute::limits::ATOMIC_KEYS_MAX;
use kvorum_execute::{Request, Session};
use kvorum_model::Reply;
use kvorum_model::{Code, ErrorReply};
use std::sync::atomic::Ordering::Relaxed;

impl Router<'_> {
    /// Executes requests that have keys or that need no data. If the replies are large in total, returns only the first
    /// ones. `session` then records the progress of the others, which must be passed in again. `tried` is the outcome
    /// of an attempt that has already been made at one leader, if any.
    pub(crate) async fn requests(
        &self,
        requests: &[Request<'_>],
        options: RouteOptions<'_>,
        session: &mut Session,
        tried: Option<FirstAttempt>,
    ) -> Vec<Reply> {
        let (layout, tried) = match tried {
            Some((layout, tried)) => (layout, Some(tried)),
            None => (self.layout(), None),
        };

        // The leaders execute the requests directly if an earlier attempt has begun that way, or if no request has to
        // wait for another one.
        let has_begun = tried.is_some() || session.has_partial_replies();
        if has_begun || self.concurrent_count(&layout, requests, options.read) == requests.len() {
            return self.at_leaders(layout, requests, options, session, tried).await;
        }

        let steps: Boxed<'_, _> = Box::pin(self.step_by_step(requests, options, session));
        steps.await
    }

    /// Executes a pipeline over several groups in steps, each of which waits for the one before it, so that the
    /// commands take effect in order. Returns only the first replies if they are large in total, or if a write was
    /// interrupted.
    async fn step_by_step(
        &self,
        requests: &[Request<'_>],
        mut options: RouteOptions<'_>,
        session: &mut Session,
    ) -> Vec<Reply> {
        if options.read == ReadMode::Stale && requests.iter().any(|request| request.spec.is_write()) {
            // As in one group, the reads must see the writes of their own pipeline.
            options.read = ReadMode::Leader;
        }

        let _counted = self.node.inner.across.count_pipeline();
        let mut replies = Vec::with_capacity(requests.len());
        // A failed read does not end its pipeline, whose later reads must not each wait for the same group.
        let mut timed_out: Vec<(Method, ErrorReply)> = Vec::new();
        while replies.len() < requests.len() {
            let layout = self.layout();
            let start = replies.len();
            for Step { method, end } in self.next_steps(&layout, &requests[start..], options.read) {
                while let Some(unanswered @ [_, ..]) = requests.get(replies.len()..start + end) {
                    let answered_before = replies.len();
                    let begun_ms = millis();

                    // Reads get the error of an earlier step that has timed out in the same way. After any timeout, a
                    // snapshot is skipped, and left to the steps that are its fallback.
                    if let Some((_, error)) = timed_out.iter().find(|(failed, _)| *failed == method)
                        && unanswered.iter().all(|request| !request.spec.is_write())
                    {
                        replies.resize(start + end, Reply::Error(error.clone()));
                    } else if method != Method::Snapshot || timed_out.is_empty() {
                        replies.extend(
                            self.step(method, &layout, unanswered, options.skip(answered_before), session)
                                .await,
                        );
                    }

                    // Remember a step that has used up the whole timeout, except one that went to the leaders of
                    // several groups.
                    if let Some(error) = replies[answered_before..].last().and_then(Reply::error)
                        && error.code() == Code::TryAgain
                        && method != Method::AtLeaders(None)
                        && millis() >= begun_ms + TIMEOUT_MS
                    {
                        timed_out.push((method, error.clone()));
                    }

                    let interruption =
                        self.node.refuse_after_interruption(session, requests, &mut replies, answered_before);
                    if interruption.is_some() || options.has_enough() || session.has_partial_replies() {
                        return replies;
                    }
                    // A snapshot is tried only once. If it has failed, the following steps execute its commands.
                    if method == Method::Snapshot {
                        break;
                    }
                }
            }
        }
        replies
    }

    /// Executes one step of a pipeline by `method`, and returns the replies to the leading `requests`. A read without
    /// locks (`Method::Snapshot`) that fails returns none.
    async fn step(
        &self,
        method: Method,
        layout: &Layout,
        requests: &[Request<'_>],
        options: RouteOptions<'_>,
        session: &mut Session,
    ) -> Vec<Reply> {
        // The idempotency key, with the index of its request, if that is among `requests`.
        let id = options.id.filter(|(index, _)| *index < requests.len());

        let replies = match method {
            Method::AtLeaders(_) => {
                // The short route sends the requests unsplit to one leader. If it fails, routing continues from there.
                let route = self.node.short_route(self.cluster, session, requests).filter(|_| id.is_none());
                let Some(route) = route else {
                    return Box::pin(self.at_leaders(layout.clone(), requests, options, session, None)).await;
                };

                match self.node.try_short_route(self.cluster, route, session, requests).await {
                    Ok(replies) => replies,
                    Err((layout, tried)) => {
                        return Box::pin(self.at_leaders(layout, requests, options, session, Some(tried)))
                            .await;
                    }
                }
            }
            Method::Snapshot => {
                let read = self.read_without_locks(layout, requests, session.expects_short_replies);
                Box::pin(read).await.unwrap_or_default()
            }
            Method::Locked => match id.filter(|(index, id)| self.needs_recall(&requests[*index], id)) {
                None => Box::pin(self.run_across(requests, id, &mut session.written)).await,
                Some((0, key)) => match Box::pin(self.check_was_not_divided(&requests[0], key)).await {
                    Ok(()) => Box::pin(self.run_across(requests, id, &mut session.written)).await,
                    Err(error) => vec![Reply::Error(error)],
                },
                // The next call begins with the request that has the id.
                Some((index, _)) => {
                    Box::pin(self.run_across(&requests[..index], None, &mut session.written)).await
                }
            },
        };

        options.replied.fetch_add(replies.iter().map(Reply::value_bytes).sum(), Relaxed);
        replies
    }

    /// Returns the groups that a request is expected to use. A script that declares no keys, or a request that has
    /// recently used undeclared keys of other groups, is expected to use the whole namespace. `Span::Divided` means
    /// that the request may run in each group separately, without being atomic.
    fn span(&self, layout: &Layout, request: &Request<'_>, read: ReadMode) -> Span {
        let Request { namespace, spec, args } = *request;
        // A script without declared keys must not depend on one particular group.
        let has_no_keys = || spec.runs_scripts() && !self.own_shards && spec.keys_of(args).next().is_none();
        let may_use_any_group =
            self.node.inner.across.undeclared.expects(request, Need::OtherGroups) || has_no_keys();
        let shards = if may_use_any_group {
            Some(ShardRange::all_of(namespace))
        } else {
            shards_used(namespace, spec, args)
        };
        let Some(shards) = shards else { return Span::None };

        let group = layout.group(shards.first);
        if group.covers(shards) {
            return Span::One(group.first);
        }

        let has_too_many_keys = args.len() > ATOMIC_KEYS_MAX + 1;
        let is_stale_read = read == ReadMode::Stale && !spec.is_write();
        if is_divisible(spec) && (has_too_many_keys || is_stale_read) { Span::Divided } else { Span::Several }
    }

    /// Returns the number of leading requests that their leaders can execute without waiting for each other.
    fn concurrent_count(&self, layout: &Layout, requests: &[Request<'_>], read: ReadMode) -> usize {
        let spans = requests.iter().map(|request| self.span(layout, request, read));
        if requests.len() > 1 && self.is_ordered(requests, read) {
            count_in_one_group(spans)
        } else {
            spans.take_while(|span| *span != Span::Several).count()
        }
    }

    /// Plans how at least the first of `requests` is executed. Prefers a plan for the commands that would fit into one
    /// batch across groups, if it covers more commands than their leaders could execute concurrently. Otherwise the
    /// steps cover those concurrent commands, or only the first command if there are none.
    fn next_steps(&self, layout: &Layout, requests: &[Request<'_>], read: ReadMode) -> Vec<Step> {
        // Only the leader of a key can give each write a version of its own, and knows how often the key is used.
        let needs_leader =
            |Request { spec, args, .. }: &Request<'_>| (spec.uses_version)(*args) || spec.reads_access_count;
        let is_ordered = self.is_ordered(requests, read);

        let mut bytes = 0;
        let in_batch = |request: &Request<'_>| {
            let span = self.span(layout, request, read);
            bytes += request_bytes(request);
            let may_join = if is_ordered { span != Span::Divided } else { span == Span::Several };
            let fits = may_join && bytes <= BYTES_MAX && !needs_leader(request);
            fits.then(|| (span, request.spec.is_write()))
        };
        let batch = requests.iter().take(TASKS_MAX).map_while(in_batch);
        let steps = plan(batch, self.node.inner.across.pipelines());

        let concurrent = self.concurrent_count(layout, requests, read);
        match requests.first().map(|first| self.span(layout, first, read)) {
            _ if steps.last().is_some_and(|last| last.end > concurrent) => steps,
            Some(span) if is_ordered || concurrent == 0 => steps_for(span, concurrent.max(1)).collect(),
            _ => steps_for(Span::Divided, concurrent).collect(),
        }
    }

    /// Returns whether `requests` must take effect in their order, even in different groups. That is not required for a
    /// Redis Cluster client (`own_shards`), for a pipeline of stale reads, or if all namespaces allow unordered
    /// pipelines.
    fn is_ordered(&self, requests: &[Request<'_>], read: ReadMode) -> bool {
        let is_stale = read == ReadMode::Stale && requests.iter().all(|request| !request.spec.is_write());
        let wants_order = |of_namespace: &[Request<'_>]| {
            let namespace =
                of_namespace.first().and_then(|first| self.node.inner.namespaces.get(first.namespace.id()));
            namespace.is_some_and(|namespace| !namespace.settings().unordered_pipelines)
        };

        !self.own_shards
            && !is_stale
            && !has_test_mutation!("pipeline-not-ordered")
            && requests.chunk_by(|one, next| one.namespace == next.namespace).any(wants_order)
    }
}

/// Returns the number of leading commands that one group can execute.
fn count_in_one_group(spans: impl Iterator<Item = Span>) -> usize {
    let mut first = None;
    let is_in_first = |span: &Span| match span {
        Span::None => true,
        Span::One(group) => first.get_or_insert(*group) == group,
        Span::Several | Span::Divided => false,
    };
    spans.take_while(is_in_first).count()
}
