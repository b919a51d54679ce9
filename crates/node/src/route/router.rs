//! Routes the commands of a buffer: splits them by shard, sends each part to the shard's leader, retries
//! where that is safe, and returns the replies in order.

use super::fan_out::is_whole;
use super::forward_codec::{COMMANDS_MAX, CommandOutcome, ForwardReply, Work, decode_answer, encode_ask};
use super::leader_executor::LeaderExecutor;
use super::long_reads::next_page;
use super::partial_replies::{self, PartialReplies, said_bytes};
use super::retry::{Attempt, Kind, Next, Setback, TIMEOUT_MS};
use super::shard_scan::ShardScan;
use super::split::{Part, Parts, Piece};
use crate::cursor::Cursor;
use crate::execute::group::Command;
use crate::limits::ASK_BYTES_MAX;
use crate::limits::REPLIES_BYTES;
use crate::node::Node;
use crate::runtime::{Cluster, now, with_data};
use crate::session::{Request, Session};
use crate::waits::Waits;
use crate::watched::heard;
use bytes::Bytes;
use kvorum_catalog::Error;
use kvorum_catalog::ShardId;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_catalog::tasks::{Boxed, join};
use kvorum_catalog::words::ReadMode;
use kvorum_control::Change;
use kvorum_model::{ErrorReply, Reply};
use kvorum_sync::{Moment, OpId, StoreId};
use kvorum_transport::{CallError, Channel, FRAME_BYTES_MAX};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The maximum wait for one reply from another node. A commit there may span a leader change.
pub(super) const ANSWER_WITHIN: Duration = Duration::from_millis(TIMEOUT_MS);

/// The error with which a node refuses a request type that only later releases know.
const UNKNOWN_WORK: &str = "forwarded commands lack a kind of work";

/// Routes for one node.
#[derive(Clone, Copy)]
pub(super) struct Router<'n> {
    pub(super) node: &'n Node,
    pub(super) cluster: &'n Arc<Cluster>,
    /// Whether keyspace commands cover only the shards that this node leads. A cluster client queries the
    /// other nodes itself.
    pub(super) own_shards: bool,
    /// Set when a reply is lost and the request is retried.
    pub(super) lost_answer: &'n AtomicBool,
    /// The wait times of the connection.
    pub(super) waits: &'n Waits,
}

/// How a connection wants its commands executed.
#[derive(Clone, Copy)]
pub(super) struct ReadOptions<'w> {
    pub(super) read: ReadMode,
    /// The index of the request that has an idempotency key, and that key.
    pub(super) id: Option<(usize, &'w [u8])>,
    /// Raised to the age of stale reads, in milliseconds.
    pub(super) age_ms: &'w AtomicU64,
    /// Bytes of the replies so far.
    pub(super) replied: &'w AtomicU64,
}

impl ReadOptions<'_> {
    /// Returns whether the replies so far should be sent before more is executed. Never true with an
    /// idempotency key, which applies to the whole call.
    fn has_enough(&self) -> bool {
        self.id.is_none() && self.replied.load(Relaxed) >= REPLIES_BYTES
    }
}

/// The result of a request to a shard, after retries.
pub(super) enum Asked {
    ForwardReply(ForwardReply),
    /// Certainly not executed.
    Refused(ErrorReply),
    /// It may have been executed.
    Unknown,
}

impl Router<'_> {
    /// Executes requests that have keys or that need no data. If the replies are large in total, returns only
    /// the first ones. `session` then records the progress of the others, which must be passed in again. Some
    /// of those may already be executed.
    pub(super) async fn requests(
        &self,
        requests: &[Request<'_>],
        options: ReadOptions<'_>,
        session: &mut Session,
    ) -> Vec<Reply> {
        let former = session.partial_replies.take();
        let is_new = former.is_none();
        let (parts, mut merging, mut done) = match former {
            Some(partial_replies) => partial_replies.resume(requests),
            None => {
                let Parts { parts, merging } = Parts::of(requests);
                (parts, merging, Vec::new())
            }
        };
        merging.reply_bytes_max = self.node.inner.limits.reply_bytes_max;
        let all = self.run(&parts, requests, options).await;
        let is_whole =
            |(part, (said, _)): (&Part<'_>, &(Vec<CommandOutcome>, u64))| said.len() == part.pieces.len();
        let is_done = is_new && parts.iter().zip(&all).all(is_whole);
        let mut pieces = 0;
        for (part, (said, last)) in parts.iter().zip(all) {
            session.written.note(part.shard, last);
            if !is_done {
                partial_replies::note(&mut done, part.shard, said.len());
                pieces += said.len() as u64;
            }
            for (piece, said) in part.pieces.iter().zip(said) {
                merging.add(piece, said, || self.refusal(part.shard));
            }
        }
        if is_done {
            return merging.into_replies();
        }
        let mean_bytes = options.replied.load(Relaxed) / pieces.max(1);
        let (replies, rest) = PartialReplies::tell(requests, merging, done, mean_bytes);
        session.partial_replies = rest;
        replies
    }

    /// Executes all parts concurrently, each to completion or until the replies are large in total.
    async fn run(
        &self,
        parts: &[Part<'_>],
        requests: &[Request<'_>],
        options: ReadOptions<'_>,
    ) -> Vec<(Vec<CommandOutcome>, u64)> {
        let mut first = self.first_answers(parts, options).await.into_iter();
        let mut outcomes = Vec::with_capacity(parts.len());
        // The first attempt nearly always completes every part.
        let mut retries: Vec<Boxed<'_, _>> = Vec::new();
        for (at, part) in parts.iter().enumerate() {
            match first.next().flatten() {
                Some(Ok(ForwardReply::CommandOutcome { all, last })) if is_whole(part, &all) => {
                    options.replied.fetch_add(said_bytes(&all), Relaxed);
                    outcomes.push((all, last));
                }
                first => {
                    outcomes.push((Vec::new(), 0));
                    let Some(namespace) = namespace_of(part, requests) else { continue };
                    retries.push(Box::pin(
                        async move { (at, self.part(part, namespace, options, first).await) },
                    ));
                }
            }
        }
        for (at, outcome) in join(retries).await {
            set(&mut outcomes, at, outcome);
        }
        outcomes
    }

    /// Executes a part, continuing from the first attempt if there was one. Returns the outcomes of its
    /// pieces and the highest op id written, or zero. Trailing outcomes are omitted if the replies are large
    /// in total.
    async fn part(
        &self,
        part: &Part<'_>,
        namespace: NamespaceId,
        options: ReadOptions<'_>,
        mut first: Option<Result<ForwardReply, Setback>>,
    ) -> (Vec<CommandOutcome>, u64) {
        let mut said = vec![CommandOutcome::Again; part.pieces.len()];
        let mut left: Vec<usize> = (0..part.pieces.len()).collect();
        let is_write = |at: &usize| part.pieces.get(*at).is_some_and(|piece| piece.spec.is_write());
        let id_at = options.id.map(|(at, _)| at);
        let has_id = |at: &usize| id_at.is_some() && part.pieces.get(*at).map(|piece| piece.at) == id_at;
        let kind_of = |left: &[usize]| match left.iter().filter(|at| is_write(at)).count() {
            0 => Kind::Read,
            1 if left.iter().any(has_id) => Kind::IdempotencyKey,
            _ => Kind::Write,
        };
        let mut attempt = Attempt::new(millis(), TIMEOUT_MS, kind_of(&left));
        let (mut hint, mut wrote) = (None, 0);
        while !left.is_empty() {
            let now_left = at_once(part, &left);
            let pieces: Vec<&Piece<'_>> = now_left.iter().filter_map(|at| part.pieces.get(*at)).collect();
            let list: Vec<Command<'_>> = pieces.iter().map(|piece| (piece.spec, piece.args())).collect();
            let id = options.id.filter(|_| now_left.iter().any(has_id)).map(|(_, id)| id);
            let until = now().after_micros(attempt.timeout_ms(millis()).saturating_mul(1000));
            let tried = match first.take() {
                Some(tried) => tried,
                None => {
                    self.try_commands(part.shard, namespace, &list, (options, id), hint.take(), until).await
                }
            };
            let setback = match tried {
                Ok(ForwardReply::CommandOutcome { mut all, last }) if all.len() == list.len() => {
                    let setback = ask_again(&mut all, attempt.is_remembered());
                    wrote = wrote.max(last);
                    options.replied.fetch_add(said_bytes(&all), Relaxed);
                    now_left.iter().zip(all).for_each(|(at, one)| set(&mut said, *at, one));
                    let before = left.len();
                    left.retain(|at| said.get(*at) == Some(&CommandOutcome::Again));
                    if left.len() < before {
                        attempt.advanced();
                    }
                    let from = part.pieces.len() - left.len();
                    if options.has_enough() && left.first().is_some_and(|first| *first == from) {
                        said.truncate(from);
                        break;
                    }
                    setback
                }
                Ok(ForwardReply::NotHere(leader)) => Setback::NotHere(leader),
                Ok(ForwardReply::Refused(text)) => {
                    let refused = CommandOutcome::Reply(Reply::Error(ErrorReply::new(text)));
                    left.drain(..).for_each(|at| set(&mut said, at, refused.clone()));
                    break;
                }
                Ok(_) => Setback::Lost,
                Err(setback) => setback,
            };
            super::overtaken::fail(part, setback, &mut left, &mut said);
            if left.is_empty() {
                break;
            }
            match attempt.next(millis(), self.noted(setback)) {
                Next::Send(leader) => hint = Some(leader),
                Next::Pause(pause_ms) => self.pause(pause_ms).await,
                Next::Refuse => break,
                Next::Unknown => {
                    let writes = left.iter().filter(|at| is_write(at));
                    writes.for_each(|at| set(&mut said, *at, CommandOutcome::Unknown));
                    left.retain(|at| !is_write(at));
                    attempt.only_reads();
                }
            }
        }
        (said, wrote)
    }

    /// Makes one attempt, locally or on another node.
    async fn try_commands(
        &self,
        shard: ShardId,
        namespace: NamespaceId,
        list: &[Command<'_>],
        (options, id): (ReadOptions<'_>, Option<&[u8]>),
        hint: Option<StoreId>,
        until: Moment,
    ) -> Result<ForwardReply, Setback> {
        let (node, cluster, waits) = (self.node, self.cluster, Some(self.waits));
        let here = LeaderExecutor { node, cluster, shard, namespace, until, waits, confirmation: None };
        // A follower cannot know in advance which keys a script reads.
        let only_reads = list.iter().all(|(spec, _)| !spec.is_write() && !spec.runs_scripts());
        if only_reads
            && options.read != ReadMode::Leader
            && hint.is_none()
            && let Some(answer) = here.read_here(list, options.read == ReadMode::Stale, options.age_ms).await
            && !here.is_damaged()
        {
            return Ok(answer);
        }
        let to = self.leader(shard, hint).await?;
        if to == self.cluster.me {
            return Ok(here.commands(list, id).await);
        }
        let commands = list.iter().map(|(_, args)| args.words().to_vec()).collect();
        self.forward(to, shard, Work::Commands(commands), id, until).await
    }

    /// Sends a request to the leader of a shard, retrying until it has a result.
    pub(super) async fn ask(
        &self,
        shard: ShardId,
        namespace: NamespaceId,
        kind: Kind,
        work: &Work<Bytes>,
        id: Option<&[u8]>,
    ) -> Asked {
        self.ask_within(TIMEOUT_MS, shard, namespace, kind, work, id).await
    }

    /// As [`Router::ask`], with another timeout in milliseconds, which is the time limit of the
    /// work, too.
    pub(super) async fn ask_within(
        &self,
        timeout_ms: u64,
        shard: ShardId,
        namespace: NamespaceId,
        kind: Kind,
        work: &Work<Bytes>,
        id: Option<&[u8]>,
    ) -> Asked {
        let mut attempt = Attempt::new(millis(), timeout_ms, kind);
        let mut hint = None;
        loop {
            let until = now().after_micros(attempt.timeout_ms(millis()).saturating_mul(1000));
            let tried = async {
                let to = self.leader(shard, hint.take()).await?;
                if to == self.cluster.me {
                    let (node, cluster, waits) = (self.node, self.cluster, Some(self.waits));
                    let here =
                        LeaderExecutor { node, cluster, shard, namespace, until, waits, confirmation: None };
                    return Ok(execute(&here, work, id).await);
                }
                self.forward(to, shard, work.clone(), id, until).await
            };
            let setback = match tried.await {
                Ok(ForwardReply::NotHere(leader)) => Setback::NotHere(leader),
                Ok(ForwardReply::Refused(text)) => return Asked::Refused(ErrorReply::new(text)),
                Ok(ForwardReply::CommandOutcome { last, all }) => match all.into_iter().next() {
                    Some(CommandOutcome::Unknown) => Setback::Lost,
                    Some(CommandOutcome::Again) | None => Setback::Again,
                    Some(reply) => {
                        return Asked::ForwardReply(ForwardReply::CommandOutcome { last, all: vec![reply] });
                    }
                },
                Ok(answer) => return Asked::ForwardReply(answer),
                Err(setback) => setback,
            };
            match attempt.next(millis(), self.noted(setback)) {
                Next::Send(leader) => hint = Some(leader),
                Next::Pause(pause_ms) => self.pause(pause_ms).await,
                Next::Refuse => return Asked::Refused(self.refusal(shard)),
                Next::Unknown => return Asked::Unknown,
            }
        }
    }

    fn noted(&self, setback: Setback) -> Setback {
        if setback == Setback::Lost {
            self.lost_answer.store(true, Relaxed);
        }
        setback
    }

    pub(super) async fn forward<B: AsRef<[u8]>>(
        &self,
        to: StoreId,
        shard: ShardId,
        work: Work<B>,
        id: Option<&[u8]>,
        until: Moment,
    ) -> Result<ForwardReply, Setback> {
        let left = Duration::from_micros(until.micros_since(now())).min(ANSWER_WITHIN);
        let timeout_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX);
        let body = encode_ask(shard, timeout_ms, id, &work);
        if body.len() > FRAME_BYTES_MAX {
            let text = format!(
                "{} bytes are asked of another node at once, and {FRAME_BYTES_MAX} are the most",
                body.len()
            );
            return Ok(ForwardReply::Refused(Error::TooLarge(text).resp()));
        }
        // Allow extra time for the reply to a request that times out on the other node.
        let within = left + Duration::from_millis(250);
        let begun = now();
        let called = self.cluster.transport.call(to, with_data(shard), Channel::Forward, body, within).await;
        self.waits.forwarded(begun);
        match called {
            Ok(body) => decode_answer(body).map_err(|expected| {
                let from = self.cluster.control.name(to);
                tracing::warn!(from, ?expected, "an answer for forwarded commands makes no sense");
                Setback::Lost
            }),
            Err(CallError::NotSent(_)) => Err(Setback::NotSent),
            Err(CallError::Lost(_)) => Err(Setback::Lost),
            Err(CallError::Refused(why)) if why == UNKNOWN_WORK => {
                let name = self.cluster.control.name(to);
                let text =
                    format!("ERR the node {name} runs an earlier release, which can't do this: update it");
                Ok(ForwardReply::Refused(text))
            }
            // A refusal means the command was not executed.
            Err(CallError::Refused(_)) => Err(Setback::NotHere(None)),
        }
    }

    /// The shard's leader in the cluster map; if there is none, requests one.
    pub(super) async fn leader(&self, shard: ShardId, hint: Option<StoreId>) -> Result<StoreId, Setback> {
        if let Some(leader) = hint {
            return Ok(leader);
        }
        let map = self.cluster.control.map();
        if let Some(row) = map.shards.get(&shard) {
            return row.manager().map(|(_, manager)| manager).ok_or(Setback::NoLeader);
        }
        let unused = map.namespaces.get(&shard.namespace).is_some_and(|row| !row.active && !row.dropped);
        if unused {
            // First use of the namespace. A timeout here is treated like a missing leader.
            let change = Change::Activate { id: shard.namespace };
            let told = tokio::time::timeout(ANSWER_WITHIN, self.cluster.control.change(change)).await;
            if let Ok(Err(error)) = told {
                tracing::debug!(%error, "a namespace could not be brought into use yet");
            }
        }
        Err(Setback::NoLeader)
    }

    /// Waits for `pause_ms`, or until leadership may have changed or capacity is available.
    pub(super) async fn pause(&self, pause_ms: u64) {
        let begun = now();
        let mut maps = self.cluster.control.changes();
        maps.mark_unchanged();
        tokio::select! {
            _ = maps.changed() => {}
            () = self.cluster.moved.notified() => {}
            () = tokio::time::sleep(Duration::from_millis(pause_ms)) => {}
        }
        self.waits.forwarded(begun);
    }

    /// Returns the error for a request that timed out and was certainly not executed.
    pub(super) fn refusal(&self, shard: ShardId) -> ErrorReply {
        let namespace = self.cluster.control.map().namespace_name(shard.namespace);
        ErrorReply::new(format!(
            "TRYAGAIN shard {} of namespace {namespace} took no command within {TIMEOUT_MS} ms: nothing was executed",
            shard.index
        ))
    }
}

/// Executes a shard request on this node's replica.
pub(super) async fn execute(
    here: &LeaderExecutor<'_>,
    work: &Work<Bytes>,
    id: Option<&[u8]>,
) -> ForwardReply {
    let bad = |error: ErrorReply| ForwardReply::Refused(error.text().to_owned());
    match work {
        Work::Commands(commands) => {
            let words: Vec<Vec<&[u8]>> =
                commands.iter().map(|words| words.iter().map(Bytes::as_ref).collect()).collect();
            match resolved(&words) {
                Ok(list) => here.commands(&list, id).await,
                Err(error) => bad(error),
            }
        }
        Work::Transaction { watched, commands } => {
            let words: Vec<Vec<&[u8]>> =
                commands.iter().map(|words| words.iter().map(Bytes::as_ref).collect()).collect();
            match resolved(&words) {
                Ok(list) => here.transaction(&list, &heard(watched), id).await,
                Err(error) => bad(error),
            }
        }
        Work::Versions(keys) => here.watch(&keys.iter().map(Bytes::as_ref).collect::<Vec<_>>()).await,
        Work::Clear => here.clear().await,
        Work::Page { after, looked_at_max, pattern, type_name } => {
            let (after, pattern, type_name) = (after.clone(), pattern.clone(), type_name.clone());
            here.scan(ShardScan::Page { after, looked_at_max: *looked_at_max, pattern, type_name }).await
        }
        Work::Keys(pattern) => here.scan(ShardScan::Keys(pattern.clone())).await,
        Work::Folders(query) => here.scan(ShardScan::Folders(query.clone())).await,
        Work::LongRead(words) => here.begin_long(words).await,
        Work::NextPage(id) => next_page(here.node, *id).await,
        Work::Count => here.scan(ShardScan::Count).await,
        Work::RandomKey => {
            let seed = here.node.inner.cursors.lock().draw();
            here.scan(ShardScan::RandomKey { seed }).await
        }
        Work::Held { op, wanted } => here.held(OpId::from_version(*op), *wanted).await,
        Work::Behind(cursor) => match Cursor::of(*cursor) {
            Ok(cursor) => here.scan(ShardScan::Behind(cursor)).await,
            Err(error) => bad(error),
        },
        Work::Scan(_) => ForwardReply::Refused("ERR invalid cursor".to_owned()),
    }
}

pub(super) fn resolved<'w>(words: &'w [Vec<&'w [u8]>]) -> Result<Vec<Command<'w>>, ErrorReply> {
    let one = |words: &'w Vec<&'w [u8]>| {
        let args = kvorum_model::Args::new(words);
        Ok((kvorum_model::resolve_forwarded(args)?, args))
    };
    words.iter().map(one).collect()
}

/// Returns as many of the pieces in `left` as fit in one message, and at least one.
fn at_once(part: &Part<'_>, left: &[usize]) -> Vec<usize> {
    let mut bytes = 0;
    let fits = |at: &&usize| {
        let is_first = bytes == 0;
        bytes += part.pieces.get(**at).map_or(0, |piece| piece.words.iter().map(|word| word.len()).sum()) + 1;
        is_first || bytes <= ASK_BYTES_MAX
    };
    left.iter().take(COMMANDS_MAX).take_while(fits).copied().collect()
}

/// Returns the retry reason for these outcomes. With an idempotency key, unknown outcomes are marked for a
/// retry.
fn ask_again(all: &mut [CommandOutcome], is_remembered: bool) -> Setback {
    let unknown = all.iter_mut().filter(|one| is_remembered && **one == CommandOutcome::Unknown);
    match unknown.map(|one| *one = CommandOutcome::Again).count() {
        0 => Setback::Again,
        _ => Setback::Lost,
    }
}

fn set<T>(said: &mut [T], at: usize, one: T) {
    if let Some(index) = said.get_mut(at) {
        *index = one;
    }
}

fn namespace_of(part: &Part<'_>, requests: &[Request<'_>]) -> Option<NamespaceId> {
    requests.get(part.pieces.first()?.at).map(|request| request.namespace)
}

pub(super) fn millis() -> u64 {
    now().0 / 1000
}
