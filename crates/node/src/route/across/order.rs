//! Divides a pipeline into steps, so that its commands take effect in order whatever their groups.

use super::queue::{BYTES_MAX, TASKS_MAX};
use crate::route::gateway::layout::{Layout, shards_used};
use crate::route::gateway::router::{FirstAttempt, ReadOptions, Router};
use crate::route::gateway::split::is_divisible;
use kvorum_catalog::tasks::Boxed;
use kvorum_catalog::words::ReadMode;
use kvorum_catalog::{ShardId, ShardRange};
use kvorum_execute::{ATOMIC_KEYS_MAX, Request, Session, request_bytes};
use kvorum_model::Reply;
use std::sync::atomic::Ordering::Relaxed;

/// The groups that a command uses.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Span {
    None,
    /// The group that begins with this shard.
    One(ShardId),
    Several,
    /// Several groups, but the command need not be atomic: it is a stale read, or has very many keys.
    Divided,
}

/// How the next commands of a pipeline are executed, and their number.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    /// The leaders of their groups execute them concurrently.
    AtLeaders(usize),
    /// This node coordinates them.
    Across(usize),
}

impl Router<'_> {
    /// Executes requests that have keys or that need no data. If the replies are large in total, returns only the
    /// first ones. `session` then records the progress of the others, which must be passed in again.
    pub(crate) async fn requests(
        &self,
        requests: &[Request<'_>],
        options: ReadOptions<'_>,
        session: &mut Session,
        tried: Option<FirstAttempt>,
    ) -> Vec<Reply> {
        let (layout, tried) =
            tried.map_or_else(|| (self.layout(), None), |(layout, tried)| (layout, Some(tried)));
        let has_begun = tried.is_some() || session.has_partial_replies();
        if has_begun
            || !layout.can_cross_groups()
            || self.next_step(&layout, requests, options.read) == Next::AtLeaders(requests.len())
        {
            return self.at_leaders(layout, requests, options, session, tried).await;
        }
        let steps: Boxed<'_, _> = Box::pin(self.step_by_step(requests, options, session));
        steps.await
    }

    async fn step_by_step(
        &self,
        requests: &[Request<'_>],
        options: ReadOptions<'_>,
        session: &mut Session,
    ) -> Vec<Reply> {
        let mut replies = Vec::with_capacity(requests.len());
        loop {
            let (layout, rest) = (self.layout(), &requests[replies.len()..]);
            let next @ (Next::AtLeaders(count) | Next::Across(count)) =
                self.next_step(&layout, rest, options.read);
            let id = options
                .id
                .and_then(|(at, id)| Some((at.checked_sub(replies.len()).filter(|at| *at < count)?, id)));
            // The step with the idempotency key must be reached in this call, so no earlier one may stop halfway.
            let own = ReadOptions { id: id.or(options.id.map(|(_, id)| (usize::MAX, id))), ..options };
            let before = replies.len();
            replies.extend(match next {
                Next::AtLeaders(_) => self.at_leaders(layout, &rest[..count], own, session, None).await,
                Next::Across(_) => {
                    let replies = match self
                        .read_without_locks(&layout, &rest[..count], session.expects_short_replies)
                        .await
                    {
                        Some(replies) => replies,
                        None => self.run_across(&rest[..count], id, &mut session.written).await,
                    };
                    options.replied.fetch_add(replies.iter().map(Reply::value_bytes).sum(), Relaxed);
                    replies
                }
            });
            self.node.refuse_after_interruption(session, requests, &mut replies, before);
            if replies.len() >= requests.len() || options.has_enough() || session.has_partial_replies() {
                return replies;
            }
        }
    }

    fn span(&self, layout: &Layout, request: &Request<'_>, read: ReadMode) -> Span {
        let Request { namespace, spec, args } = *request;
        let is_wide = self.node.inner.across.expects_undeclared(request);
        let shards =
            if is_wide { Some(ShardRange::all_of(namespace)) } else { shards_used(namespace, spec, args) };
        match shards.map(|shards| (shards, layout.group(shards.first))) {
            None => Span::None,
            Some((shards, group)) if group.covers(shards) => Span::One(group.first),
            _ if is_divisible(spec)
                && (args.len() > ATOMIC_KEYS_MAX + 1 || read == ReadMode::Stale && !spec.is_write()) =>
            {
                Span::Divided
            }
            _ => Span::Several,
        }
    }

    fn next_step(&self, layout: &Layout, requests: &[Request<'_>], read: ReadMode) -> Next {
        let spans = || requests.iter().map(|request| self.span(layout, request, read));
        let in_first_group = count_in_one_group(spans());
        if in_first_group == requests.len() {
            return Next::AtLeaders(in_first_group);
        }
        // Only the leader of a key can give each write a version of its own, and knows how often the key is used.
        let needs_leader =
            |Request { spec, args, .. }: &Request<'_>| (spec.uses_version)(*args) || spec.reads_access_count;
        let mut bytes = 0;
        let fits = |(request, span): &(&Request<'_>, Span)| {
            bytes += request_bytes(request);
            bytes <= BYTES_MAX && *span != Span::Divided && !needs_leader(request)
        };
        let batch: Vec<Span> =
            requests.iter().zip(spans()).take(TASKS_MAX).take_while(fits).map(|(_, span)| span).collect();
        if !self.is_ordered(requests, read) {
            return match spans().take_while(|span| *span != Span::Several).count() {
                0 => Next::Across(batch.iter().take_while(|span| **span == Span::Several).count().max(1)),
                count => Next::AtLeaders(count),
            };
        }
        // Two groups in turn take two commits, as a transaction across them does, and need no locks.
        let in_two_groups = in_first_group + count_in_one_group(batch.iter().copied().skip(in_first_group));
        match spans().next() {
            Some(Span::Divided) => Next::AtLeaders(1),
            _ if in_first_group > 0 && in_two_groups >= batch.len() => Next::AtLeaders(in_first_group),
            _ => Next::Across(batch.len().max(1)),
        }
    }

    fn is_ordered(&self, requests: &[Request<'_>], read: ReadMode) -> bool {
        let is_stale = read == ReadMode::Stale && requests.iter().all(|request| !request.spec.is_write());
        let wants_order = |of: &[Request<'_>]| {
            let namespace = of.first().and_then(|first| self.node.inner.namespaces.get(first.namespace.id()));
            namespace.is_some_and(|namespace| !namespace.settings().unordered_pipelines)
        };
        !self.own_shards
            && !is_stale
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
