//! Routes the commands of a buffer: splits them by group, sends each part to the group's leader, retries
//! where that is safe, and returns the replies in order.

use super::layout::Layout;
use super::partial_replies::{self, PartialReplies, outcome_bytes};
use super::retry::{Attempt, RetryDecision, RetryReason, RetrySafety, TIMEOUT_MS};
use super::split::{ShardPart, SplitRequests};
use crate::node::Node;
use crate::route::leader::batcher::execute_list;
use crate::route::leader::leader_executor::LeaderExecutor;
use crate::route::leader::work::execute;
use crate::route::wire::forward_codec::{COMMANDS_MAX, CommandOutcome, ForwardReply, Work};
use crate::runtime::{Cluster, now};
use bytes::Bytes;
use kvorum_catalog::tasks::{Boxed, join};
use kvorum_catalog::words::ReadMode;
use kvorum_catalog::{Error, NamespaceId, ShardId, ShardRange};
use kvorum_control::Change;
use kvorum_execute::counters::Waits;
use kvorum_execute::leader::Command;
use kvorum_execute::limits::{FORWARD_BYTES_MAX, REPLIES_BYTES};
use kvorum_execute::{HeldReplies, Interruption, Request, Session};
use kvorum_model::{ErrorReply, Reply};
use kvorum_sync::{Moment, StoreId};
use smallvec::SmallVec;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The maximum wait for one reply from another node. A commit there may span a leader change.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_millis(TIMEOUT_MS);

/// Routes requests from this node to the leaders of their groups.
#[derive(Clone, Copy)]
pub(crate) struct Router<'n> {
    pub(crate) node: &'n Node,
    pub(crate) cluster: &'n Arc<Cluster>,
    /// Whether keyspace commands cover only the shards that this node leads. A cluster client queries the
    /// other nodes itself.
    pub(crate) own_shards: bool,
    /// Set when a reply is lost and the request is retried.
    pub(crate) lost_answer: &'n AtomicBool,
    /// The wait times of the connection.
    pub(crate) waits: &'n Waits,
}

/// How a connection wants its commands executed.
#[derive(Clone, Copy)]
pub(crate) struct RouteOptions<'w> {
    pub(crate) read: ReadMode,
    /// The index of the request that has an idempotency key, and that key.
    pub(crate) id: Option<(usize, &'w [u8])>,
    /// An output: the maximum age of the stale reads that were served, in milliseconds.
    pub(crate) age_ms: &'w AtomicU64,
    /// The total size in bytes of the replies received so far.
    pub(crate) replied: &'w AtomicU64,
}

impl RouteOptions<'_> {
    /// Returns the options for the requests that follow the first `count`.
    pub(crate) fn skip(self, count: usize) -> Self {
        // A key that has been passed belongs to no request, but still keeps the call from stopping halfway.
        let id = self.id.map(|(index, id)| (index.checked_sub(count).unwrap_or(usize::MAX), id));
        RouteOptions { id, ..self }
    }

    /// Returns whether the replies so far should be sent before more is executed. Never true with an
    /// idempotency key, which applies to the whole call.
    pub(crate) fn has_enough(&self) -> bool {
        self.id.is_none() && self.replied.load(Relaxed) >= REPLIES_BYTES
    }
}

/// The result of a request to a group, after retries.
pub(crate) enum ShardResponse {
    Reply(ForwardReply),
    /// The request failed with this error and was certainly not executed.
    Refused(ErrorReply),
    /// The request may or may not have been executed.
    Unknown,
    /// The request needs several replica groups. With an idempotency key, an earlier attempt may have been executed
    /// before a split.
    SeveralGroups {
        may_be_done: bool,
    },
}

/// The outcomes of the commands that were routed to one replica group, and the highest log position that they
/// wrote in each group. There are several groups if that group was split meanwhile.
pub(crate) type PartResult = (Vec<CommandOutcome>, SmallVec<(ShardId, u64), 1>);

/// The outcome of sending all requests to their one group, and the layout by which they were routed.
pub(crate) type FirstAttempt = (Layout, Result<ForwardReply, RetryReason>);

impl Router<'_> {
    /// Splits requests by replica group, has the groups' leaders execute their parts concurrently, and merges the
    /// replies. Like [`Router::requests`], it returns only the first replies if they are large in total. Some of the
    /// requests that get no reply yet may already be executed. `tried` is the outcome of a first attempt in a single
    /// group.
    pub(crate) async fn at_leaders(
        &self,
        layout: Layout,
        requests: &[Request<'_>],
        options: RouteOptions<'_>,
        session: &mut Session,
        tried: Option<Result<ForwardReply, RetryReason>>,
    ) -> Vec<Reply> {
        // A command that is divided among groups may have run under its idempotency key when the groups were different,
        // so its records are looked up first.
        let mut recalled = None;
        if let Some((index, id)) = options.id
            && let Some(request) = requests.get(index)
            && self.needs_recall(request, id)
        {
            let recall: Boxed<'_, _> = Box::pin(self.recall_command(request, id));
            recalled = recall.await.map(|reply| (index, reply));
        }

        // An error may interrupt the pipeline, so the caller decides on the requests behind it.
        let requests = match &recalled {
            Some((index, Reply::Error(_))) if !session.has_partial_replies() => {
                requests.get(..=*index).unwrap_or(requests)
            }
            _ => requests,
        };

        // Requests that an earlier call has begun must be split by the same groups as then.
        let resumed = PartialReplies::take_from(session);
        let is_new = resumed.is_none();
        let layout = resumed.as_ref().map_or(layout, |resumed| resumed.layout.clone());
        let (parts, mut merging, mut done) = match resumed {
            Some(partial_replies) => partial_replies.resume(requests),
            None => {
                let id_index = options.id.map(|(index, _)| index);
                let mut split = SplitRequests::with_id(&layout, requests, id_index);
                if let Some((index, reply)) = recalled {
                    split.answer(index, reply);
                }
                (split.parts, split.merging, Vec::new())
            }
        };
        merging.reply_bytes_max = self.node.inner.limits.reply_bytes_max;

        let first_attempts = match tried {
            Some(tried) => vec![Some(tried)],
            None => self.first_attempt(&parts, options, session.expects_short_replies).await,
        };
        let results = self.complete_parts(&parts, requests, options, first_attempts).await;
        let is_answered =
            |(part, (outcomes, _)): (&ShardPart<'_>, &PartResult)| outcomes.len() == part.pieces.len();
        let is_done = is_new && parts.iter().zip(&results).all(is_answered);

        let mut executed_pieces = 0;
        for (part, (outcomes, written)) in parts.iter().zip(results) {
            for (shard, last_op) in written {
                session.written.note(shard, last_op);
            }
            if !is_done {
                partial_replies::note_executed(&mut done, part.shard, outcomes.len());
                executed_pieces += outcomes.len() as u64;
            }
            for (piece, outcomes) in part.pieces.iter().zip(outcomes) {
                merging.add(piece, outcomes, || self.refusal(part.shard));
            }
        }

        if is_done {
            return merging.into_replies();
        }

        // The session holds the replies that cannot be sent yet, and the next call continues from there.
        let mean_bytes = options.replied.load(Relaxed) / executed_pieces.max(1);
        let (replies, rest) = PartialReplies::take_ready(layout, requests, merging, done, mean_bytes);

        // After a failed write, the caller must be free to refuse the requests that no group has begun.
        let is_interrupted = requests
            .iter()
            .zip(&replies)
            .any(|(request, reply)| Interruption::by_reply(request.spec, reply).is_some());
        let rest = rest.filter(|rest| !is_interrupted || rest.has_executed());
        session.partial_replies = rest.map(|rest| Box::new(rest) as _);
        replies
    }

    /// Executes the commands of all groups concurrently, each group's to completion or until the replies are large in
    /// total. `first` has the outcome of each part's first attempt, and is empty if none has been made. Returns one
    /// result for each part.
    async fn complete_parts(
        &self,
        parts: &[ShardPart<'_>],
        requests: &[Request<'_>],
        options: RouteOptions<'_>,
        first: Vec<Option<Result<ForwardReply, RetryReason>>>,
    ) -> Vec<PartResult> {
        let mut first = first.into_iter();
        let mut outcomes = Vec::with_capacity(parts.len());

        // The first attempt nearly always completes the commands of every group.
        let mut retries: Vec<Boxed<'_, _>> = Vec::new();
        for (index, part) in parts.iter().enumerate() {
            match first.next().flatten() {
                Some(Ok(ForwardReply::CommandOutcome { all, last })) if is_whole(part, &all) => {
                    options.replied.fetch_add(outcome_bytes(&all), Relaxed);
                    outcomes.push((all, SmallVec::from([(part.shard, last)])));
                }
                first => {
                    // This placeholder is replaced below.
                    outcomes.push(PartResult::default());
                    let Some(namespace) = namespace_of(part, requests) else { continue };
                    retries.push(Box::pin(async move {
                        (index, self.complete_part(part, namespace, options, first).await)
                    }));
                }
            }
        }

        for (index, outcome) in join(retries).await {
            set(&mut outcomes, index, outcome);
        }
        outcomes
    }

    /// Executes one group's commands, continuing from the first attempt if there was one. Returns their outcomes and
    /// the highest op id written, or zero. Trailing outcomes are omitted if the replies are large in total. Retries the
    /// unfinished commands, and routes them again if the group has been split. `options.id` names the request that has
    /// an idempotency key.
    async fn complete_part(
        &self,
        part: &ShardPart<'_>,
        namespace: NamespaceId,
        options: RouteOptions<'_>,
        mut first: Option<Result<ForwardReply, RetryReason>>,
    ) -> PartResult {
        let mut outcomes = vec![CommandOutcome::Again; part.pieces.len()];
        // The indexes in `part.pieces` of the commands that have no final outcome yet.
        let mut left: Vec<usize> = (0..part.pieces.len()).collect();
        let id_index = options.id.map(|(index, _)| index);
        let mut hint = None;
        let mut last_op = 0;
        let has_id =
            |index: &usize| id_index.is_some() && part.pieces.get(*index).map(|piece| piece.at) == id_index;
        let mut attempt = Attempt::new(millis(), TIMEOUT_MS, retry_safety(part, id_index));

        while !left.is_empty() {
            if first.is_none() && self.must_reroute(part, namespace, &left) {
                let rest = (namespace, &left[..], attempt.may_be_done());
                return Box::pin(self.finish_in_new_groups(part, rest, options, (outcomes, last_op))).await;
            }

            // The first attempt has carried all commands, even if their scripts do not fit into a message as text.
            let sent = if first.is_some() { left.clone() } else { next_message(part, &left) };
            let list = commands_at(part, &sent);
            let id = options.id.filter(|_| sent.iter().any(has_id)).map(|(_, id)| id);
            let until = now().after_micros(attempt.timeout_ms(millis()).saturating_mul(1000));
            let tried = if let Some(tried) = first.take() {
                tried
            } else {
                self.try_commands(part.shard, namespace, &list, (options, id), hint.take(), until).await
            };

            let retry_reason = match tried {
                Ok(ForwardReply::CommandOutcome { mut all, last }) if all.len() == list.len() => {
                    self.note_undeclared(namespace, &list, &all);
                    let retry_reason = mark_for_retry(&mut all, attempt.is_remembered());
                    last_op = last_op.max(last);
                    options.replied.fetch_add(outcome_bytes(&all), Relaxed);

                    set_all(&mut outcomes, &sent, all);
                    if remove_finished(part, &mut left, &mut outcomes) {
                        attempt.advanced(millis());
                    }

                    let finished = part.pieces.len() - left.len();
                    // Stop early only if the finished commands are exactly the leading ones.
                    if options.has_enough() && left.first().is_some_and(|first| *first == finished) {
                        outcomes.truncate(finished);
                        break;
                    }
                    retry_reason
                }
                Ok(ForwardReply::NotHere(leader)) => RetryReason::NotHere(leader),
                Ok(ForwardReply::Retry { hindrance, .. }) => RetryReason::Hindered(hindrance),
                Ok(ForwardReply::Refused(error)) => {
                    // A refusal of this attempt says nothing about an earlier one whose reply was lost.
                    if attempt.may_be_done() {
                        give_up_writes(part, &mut left, &mut outcomes);
                    }
                    refuse(&mut left, &mut outcomes, &error);
                    break;
                }
                // A reply of an unexpected form leaves the outcome unknown.
                Ok(_) => RetryReason::Lost,
                Err(retry_reason) => retry_reason,
            };

            // Commands that a later write may have overtaken fail, because a retry would reorder them.
            super::overtaken::fail_overtaken(part, retry_reason, &mut left, &mut outcomes);
            if left.is_empty() {
                break;
            }

            match self.decide(&mut attempt, namespace, retry_reason) {
                RetryDecision::Send(leader) => hint = Some(leader),
                RetryDecision::Pause(pause_ms) => self.pause(pause_ms).await,
                RetryDecision::Refuse => {
                    refuse(&mut left, &mut outcomes, &self.refusal_after(part.shard, retry_reason));
                }
                RetryDecision::Unknown => {
                    give_up_writes(part, &mut left, &mut outcomes);
                    attempt.only_reads();
                }
            }
        }

        (outcomes, SmallVec::from([(part.shard, last_op)]))
    }

    fn executor(&self, namespace: NamespaceId, shard: ShardId, until: Moment) -> LeaderExecutor<'_> {
        let executor = LeaderExecutor::new(self.node, self.cluster, namespace, shard, until);
        LeaderExecutor { waits: Some(self.waits), ..executor }
    }

    /// Makes one attempt at commands for the group of `shard`. Plain reads are served by this node's replica if the
    /// read mode allows that and it can. Everything else goes to the leader, which is `hint` if that is set. If the
    /// reply to writes is lost, their outcome is looked up at the leader.
    async fn try_commands(
        &self,
        shard: ShardId,
        namespace: NamespaceId,
        list: &[Command<'_>],
        (options, id): (RouteOptions<'_>, Option<&[u8]>),
        hint: Option<StoreId>,
        until: Moment,
    ) -> Result<ForwardReply, RetryReason> {
        let executor = self.executor(namespace, shard, until);

        // A follower cannot know in advance which keys a script reads, and transactions are never stale.
        let only_reads =
            list.iter().all(|(spec, _)| !spec.is_write() && !spec.runs_scripts() && !spec.is_block());
        if only_reads
            && options.read != ReadMode::Leader
            && hint.is_none()
            && let Some(answer) =
                executor.read_here(list, options.read == ReadMode::Stale, options.age_ms).await
            && !executor.is_damaged()
        {
            return Ok(answer);
        }

        let leader = self.leader(shard, hint).await?;
        let writes = list.iter().any(|(spec, _)| spec.is_write());
        let open_call = if writes { self.begin_call(shard, list.len(), id, until) } else { None };
        let call = open_call.as_ref().map(|open_call| &open_call.call);

        let tried = if leader == self.cluster.me {
            Ok(execute_list(&LeaderExecutor { call, ..executor }, list, id).await)
        } else {
            let commands = list.iter().map(|(_, args)| args.words().to_vec()).collect();
            self.forward_call(leader, shard, Work::Commands(commands), id, call, until).await
        };

        self.end_call(open_call, tried).await
    }

    /// Makes one attempt at any request on the group's leader, which may be this node. If the request `writes`, it is
    /// sent as a `Call`, so that its outcome can be looked up after a lost reply.
    async fn try_work(
        &self,
        executor: LeaderExecutor<'_>,
        work: &Work<Bytes>,
        id: Option<&[u8]>,
        writes: bool,
        leader_hint: Option<StoreId>,
    ) -> Result<ForwardReply, RetryReason> {
        let leader = self.leader(executor.shard, leader_hint).await?;
        let open_call = if writes { self.begin_call(executor.shard, 1, id, executor.until) } else { None };
        let call = open_call.as_ref().map(|open_call| &open_call.call);

        let tried = if leader == self.cluster.me {
            Ok(execute(&LeaderExecutor { call, ..executor }, work, id).await)
        } else {
            self.forward_call(leader, executor.shard, work.clone(), id, call, executor.until).await
        };

        self.end_call(open_call, tried).await
    }

    /// Sends a request to the leader of a group, retrying until it has a result.
    pub(crate) async fn ask(
        &self,
        shards: ShardRange,
        namespace: NamespaceId,
        safety: RetrySafety,
        work: &Work<Bytes>,
        id: Option<&[u8]>,
    ) -> ShardResponse {
        self.ask_within(TIMEOUT_MS, shards, namespace, safety, work, id).await
    }

    /// Sends a request to the leader of the group of `shards`, and retries as far as `safety` allows, until it has a
    /// result or `timeout_ms` has passed. The timeout also limits the work on the leader. `id` is the request's
    /// idempotency key. Returns `SeveralGroups` if the group has been split, or the request needs keys of other groups.
    pub(crate) async fn ask_within(
        &self,
        timeout_ms: u64,
        shards: ShardRange,
        namespace: NamespaceId,
        safety: RetrySafety,
        work: &Work<Bytes>,
        id: Option<&[u8]>,
    ) -> ShardResponse {
        let mut attempt = Attempt::new(millis(), timeout_ms, safety);
        let shard = shards.first;
        let mut leader_hint = None;

        loop {
            if !self.layout().is_one_group(shards) {
                return ShardResponse::SeveralGroups { may_be_done: attempt.may_be_done() };
            }

            let until = now().after_micros(attempt.timeout_ms(millis()).saturating_mul(1000));
            let executor = self.executor(namespace, shard, until);
            let writes = safety != RetrySafety::Read;
            let tried = self.try_work(executor, work, id, writes, leader_hint.take()).await;

            let retry_reason = match tried {
                Ok(ForwardReply::NotHere(leader)) => RetryReason::NotHere(leader),
                Ok(ForwardReply::Retry { hindrance, .. }) => RetryReason::Hindered(hindrance),
                // A refusal of this attempt says nothing about an earlier one whose reply was lost.
                Ok(ForwardReply::Refused(_)) if attempt.may_be_done() => return ShardResponse::Unknown,
                Ok(ForwardReply::Refused(error)) => return ShardResponse::Refused(error),
                Ok(ForwardReply::CommandOutcome { last, all }) => match all.into_iter().next() {
                    Some(CommandOutcome::Unknown) => RetryReason::Lost,
                    Some(CommandOutcome::Again) | None => RetryReason::Again,
                    Some(CommandOutcome::NeedsTime) => RetryReason::NeedsTime,
                    Some(CommandOutcome::OtherGroups) => {
                        return ShardResponse::SeveralGroups { may_be_done: attempt.may_be_done() };
                    }
                    Some(reply) => {
                        return ShardResponse::Reply(ForwardReply::CommandOutcome { last, all: vec![reply] });
                    }
                },
                Ok(answer) => return ShardResponse::Reply(answer),
                Err(retry_reason) => retry_reason,
            };

            match self.decide(&mut attempt, namespace, retry_reason) {
                RetryDecision::Send(leader) => leader_hint = Some(leader),
                RetryDecision::Pause(pause_ms) => self.pause(pause_ms).await,
                RetryDecision::Refuse => {
                    return ShardResponse::Refused(self.refusal_after(shard, retry_reason));
                }
                RetryDecision::Unknown => return ShardResponse::Unknown,
            }
        }
    }

    /// Decides what to do after a failed attempt. Also records a lost reply for the connection, and ends the retries if
    /// the namespace no longer exists.
    fn decide(
        &self,
        attempt: &mut Attempt,
        namespace: NamespaceId,
        retry_reason: RetryReason,
    ) -> RetryDecision {
        if retry_reason == RetryReason::Lost {
            self.lost_answer.store(true, Relaxed);
        }
        if !self.node.has(namespace) {
            // Its groups will never have a leader again.
            attempt.expire();
        }

        attempt.next(millis(), retry_reason)
    }

    /// Returns `leader_hint` if it is set, and otherwise the node that the cluster map has nominated to lead the group
    /// of `shard`. Fails with `NoLeader` if there is none. If the namespace has never been used, first asks the control
    /// plane to create its groups.
    pub(crate) async fn leader(
        &self,
        shard: ShardId,
        leader_hint: Option<StoreId>,
    ) -> Result<StoreId, RetryReason> {
        if let Some(leader) = leader_hint {
            return Ok(leader);
        }

        let map = self.cluster.control.map();
        if let Some((_, row)) = map.group_of(shard) {
            return row.manager().map(|(_, manager)| manager).ok_or(RetryReason::NoLeader);
        }

        let is_unused = map.namespaces.get(&shard.namespace).is_some_and(|row| !row.active && !row.dropped);
        if is_unused {
            // A namespace gets its replicas on first use, so ask the control plane to assign them. The caller
            // retries as for a missing leader, also if this request times out.
            let change = Change::Activate { id: shard.namespace };
            let outcome = tokio::time::timeout(ANSWER_WITHIN, self.cluster.control.change(change)).await;
            if let Ok(Err(error)) = outcome {
                tracing::debug!(%error, "could not activate a namespace yet");
            }
        }
        Err(RetryReason::NoLeader)
    }

    /// Waits for `pause_ms` before a retry, or until a group's leader may have changed or a leader can accept
    /// more writes.
    pub(crate) async fn pause(&self, pause_ms: u64) {
        if pause_ms == 0 {
            return;
        }

        let begun = now();
        let mut maps = self.cluster.control.changes();
        maps.mark_unchanged();

        tokio::select! {
            _ = maps.changed() => {}
            () = self.cluster.signals.moved.notified() => {}
            () = tokio::time::sleep(Duration::from_millis(pause_ms)) => {}
        }
        self.waits.forwarded(begun);
    }

    /// Returns the error for a request that timed out and was certainly not executed.
    pub(crate) fn refusal(&self, shard: ShardId) -> ErrorReply {
        self.refusal_after(shard, RetryReason::Again)
    }

    /// Returns the error for a request that was certainly not executed, because its namespace is gone or it has timed
    /// out. Names the reason for which the last attempt has failed, if the leader gave one. A timeout is also recorded
    /// for this node's report of problems.
    fn refusal_after(&self, shard: ShardId, retry_reason: RetryReason) -> ErrorReply {
        if let Some(gone) = self.node.inner.namespaces.get(shard.namespace)
            && gone.is_dropped()
        {
            let why = format!("namespace {} was replaced or dropped: nothing was executed", gone.name());
            return Error::TryAgain(why).error_reply();
        }

        let map = self.cluster.control.map();
        let namespace = map.namespace_name(shard.namespace);
        let shards = self.layout().group(shard);
        self.node.inner.timeouts.note(self.node.inner.clock.monotonic(), format!("{namespace}/{shards}"));

        let reason = match retry_reason {
            RetryReason::Hindered(hindrance) => format!(" ({hindrance})"),
            _ => String::new(),
        };
        let noun = if shards.count == 1 { "shard" } else { "shards" };
        ErrorReply::new(format!(
            "TRYAGAIN {noun} {shards} of namespace {namespace} accepted no command within {TIMEOUT_MS} ms{reason}: nothing was executed"
        ))
    }
}

/// Returns whether the commands of `part` may be sent again. `id_index` is the index of the request that has an
/// idempotency key.
fn retry_safety(part: &ShardPart<'_>, id_index: Option<usize>) -> RetrySafety {
    let writes = part.pieces.iter().filter(|piece| piece.spec.is_write()).count();
    match writes {
        0 => RetrySafety::Read,
        1 if part.pieces.iter().any(|piece| Some(piece.at) == id_index) => RetrySafety::IdempotencyKey,
        _ => RetrySafety::Write,
    }
}

/// Returns as many of the command indexes in `left` as fit in one message, and at least one.
fn next_message(part: &ShardPart<'_>, left: &[usize]) -> Vec<usize> {
    let mut bytes = 0;
    let fits = |index: &&usize| {
        let is_first = bytes == 0;
        let command_bytes: usize =
            part.pieces.get(**index).map_or(0, |piece| piece.words.iter().map(|word| word.len()).sum());
        // The extra byte makes `bytes` nonzero after the first command, even if that is empty.
        bytes += command_bytes + 1;
        is_first || bytes <= FORWARD_BYTES_MAX
    };

    left.iter().take(COMMANDS_MAX).take_while(fits).copied().collect()
}

/// Returns the retry reason for these outcomes, and marks those that are retried as `Again`. With an
/// idempotency key, that includes unknown outcomes. `Lost` takes precedence over `NeedsTime`, and that over `Again`.
fn mark_for_retry(outcomes: &mut [CommandOutcome], has_idempotency_key: bool) -> RetryReason {
    let mut reason = RetryReason::Again;
    for outcome in outcomes {
        match outcome {
            CommandOutcome::Unknown if has_idempotency_key => reason = RetryReason::Lost,
            CommandOutcome::NeedsTime if reason == RetryReason::Again => reason = RetryReason::NeedsTime,
            CommandOutcome::NeedsTime | CommandOutcome::OtherGroups => {}
            _ => continue,
        }
        *outcome = CommandOutcome::Again;
    }
    reason
}

fn commands_at<'p>(part: &'p ShardPart<'_>, indexes: &[usize]) -> Vec<Command<'p>> {
    let pieces = indexes.iter().filter_map(|index| part.pieces.get(*index));
    pieces.map(|piece| (piece.spec, piece.args())).collect()
}

/// Removes from `left` the commands that have an outcome or must no longer run. Returns whether there were any.
fn remove_finished(part: &ShardPart<'_>, left: &mut Vec<usize>, outcomes: &mut [CommandOutcome]) -> bool {
    let before = left.len();
    left.retain(|index| outcomes.get(*index) == Some(&CommandOutcome::Again));
    super::overtaken::fail_after_interruption(part, left, outcomes);
    left.len() < before
}

/// Answers the unfinished commands, at the indexes `left`, with `error`.
fn refuse(left: &mut Vec<usize>, outcomes: &mut [CommandOutcome], error: &ErrorReply) {
    for index in left.drain(..) {
        set(outcomes, index, CommandOutcome::Reply(Reply::Error(error.clone())));
    }
}

/// Marks the outcomes of the unfinished writes as unknown, so that only reads are `left`.
fn give_up_writes(part: &ShardPart<'_>, left: &mut Vec<usize>, outcomes: &mut [CommandOutcome]) {
    let is_write = |index: &mut usize| part.pieces.get(*index).is_some_and(|piece| piece.spec.is_write());
    for index in left.extract_if(.., is_write) {
        set(outcomes, index, CommandOutcome::Unknown);
    }
}

/// Stores each of the `received` outcomes at the corresponding one of the `indexes`.
pub(super) fn set_all(outcomes: &mut [CommandOutcome], indexes: &[usize], received: Vec<CommandOutcome>) {
    for (index, outcome) in indexes.iter().zip(received) {
        set(outcomes, *index, outcome);
    }
}

/// Replaces the outcome at `index`, if there is one.
pub(crate) fn set<T>(outcomes: &mut [T], index: usize, outcome: T) {
    if let Some(slot) = outcomes.get_mut(index) {
        *slot = outcome;
    }
}

fn namespace_of(part: &ShardPart<'_>, requests: &[Request<'_>]) -> Option<NamespaceId> {
    requests.get(part.pieces.first()?.at).map(|request| request.namespace)
}

/// Returns the current time of the runtime's clock, in milliseconds.
pub(crate) fn millis() -> u64 {
    now().0 / 1000
}

/// Returns whether every command for one group has a final outcome.
fn is_whole(part: &ShardPart<'_>, all: &[CommandOutcome]) -> bool {
    let is_open = |outcome: &CommandOutcome| {
        matches!(outcome, CommandOutcome::Again | CommandOutcome::NeedsTime | CommandOutcome::OtherGroups)
    };
    all.len() == part.pieces.len() && !all.iter().any(is_open)
}
