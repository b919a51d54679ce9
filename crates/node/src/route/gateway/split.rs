//! Splits the commands of a buffer into one part per group, and merges the parts' replies.

use super::layout::{Layout, without_keys};
use crate::route::wire::forward_codec::CommandOutcome;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::{ShardId, ShardRange};
use kvorum_execute::Request;
use kvorum_execute::limits::ATOMIC_KEYS_MAX;
use kvorum_model::{
    Args, CommandSpec, Effects, ErrorReply, Publication, Reply, Run, Stop, StringView, evaluate,
};
use smallvec::SmallVec;

/// A command, or the portion of it that concerns one group.
#[derive(Debug, Clone)]
pub(crate) struct Piece<'r> {
    /// The index of the client request that this command, or portion of a command, comes from.
    pub(crate) at: usize,
    pub(crate) spec: &'static CommandSpec,
    pub(crate) words: SmallVec<&'r [u8], 4>,
    /// The indexes of this portion's keys among the keys of the client's request. Empty if the request was
    /// not split.
    keys: SmallVec<usize, 4>,
}

impl Piece<'_> {
    pub(crate) fn args(&self) -> Args<'_> {
        Args::new(&self.words)
    }
}

/// The commands, or portions of commands, for one group, in the order in which the client sent them.
#[derive(Debug)]
pub(crate) struct ShardPart<'r> {
    /// The first shard of the replica group.
    pub(crate) shard: ShardId,
    /// The number of shards in the group.
    pub(crate) shards: u16,
    pub(crate) pieces: SmallVec<Piece<'r>, 2>,
}

/// The commands of a pipeline, split by replica group.
#[derive(Debug)]
pub(crate) struct SplitRequests<'r> {
    pub(crate) parts: Vec<ShardPart<'r>>,
    pub(crate) merging: ReplyMerger,
}

/// Collects the replies to a pipeline of requests, and merges the partial replies of requests that were split
/// over several replica groups.
#[derive(Debug)]
pub(crate) struct ReplyMerger {
    slots: Vec<Slot>,
    /// The limit on the total size of the values in one reply.
    pub(crate) reply_bytes_max: u64,
}

#[derive(Debug)]
enum Slot {
    /// A request that was not split over groups, with its reply once that is known.
    Whole(Option<Reply>),
    /// A request that was split into several commands. `missing` is the number of those without an outcome,
    /// and `done` says whether something was written.
    Cut { missing: usize, merged: Merged, failed: Option<Failure>, done: bool, messages: Vec<Publication> },
}

#[derive(Debug)]
enum Merged {
    Sum(i64),
    /// The replies per key, and their size so far in bytes.
    List(Vec<Reply>, u64),
}

/// Why a split request failed.
#[derive(Debug)]
enum Failure {
    Error(ErrorReply),
    /// The portion of the request for one of its groups was certainly not executed.
    NotDone(ErrorReply),
    Unknown(ErrorReply),
}

/// How the replies of a split command are merged.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cut {
    Never,
    Sum,
    List,
}

/// Returns how a command is split, following the command tips that cluster clients use. Commands that must be
/// atomic are never split.
fn cut_of(spec: &CommandSpec) -> Cut {
    let says = |tip: &str| spec.tips.contains(&tip);
    match (says("request_policy:multi_shard"), says("response_policy:agg_sum")) {
        (true, true) => Cut::Sum,
        (true, false) if !spec.is_write() => Cut::List,
        _ => Cut::Never,
    }
}

/// Returns whether a command is divided into one command per replica group if its keys are in several.
pub(crate) fn is_divisible(spec: &CommandSpec) -> bool {
    cut_of(spec) != Cut::Never
}

impl<'r> SplitRequests<'r> {
    /// Splits requests by group. Those that need no data get their replies immediately.
    pub(crate) fn of(layout: &Layout, requests: &[Request<'r>]) -> SplitRequests<'r> {
        SplitRequests::with_id(layout, requests, None)
    }

    /// Like [`SplitRequests::of`]. The request at `id_index` has an idempotency key, and gets only one portion in
    /// each group however many keys it has, because a leader stores a record for only one command.
    pub(crate) fn with_id(
        layout: &Layout,
        requests: &[Request<'r>],
        id_index: Option<usize>,
    ) -> SplitRequests<'r> {
        let merging = ReplyMerger { slots: Vec::with_capacity(requests.len()), reply_bytes_max: u64::MAX };
        let mut split = SplitRequests { parts: Vec::new(), merging };

        for (at, request) in requests.iter().enumerate() {
            let keys_max = if id_index == Some(at) { usize::MAX } else { ATOMIC_KEYS_MAX };
            let slot = split.add(layout, at, request, keys_max);
            split.merging.slots.push(slot);
        }
        split
    }

    /// Gives the request at index `at` its reply, so that no group executes it.
    pub(crate) fn answer(&mut self, at: usize, reply: Reply) {
        for part in &mut self.parts {
            part.pieces.retain(|piece| piece.at != at);
        }
        self.parts.retain(|part| !part.pieces.is_empty());

        if let Some(slot) = self.merging.slots.get_mut(at) {
            *slot = Slot::Whole(Some(reply));
        }
    }

    /// Adds the request at index `at` to the parts of its groups, and returns the slot for its reply. A portion
    /// of a divisible request takes at most `keys_max` keys.
    fn add(&mut self, layout: &Layout, at: usize, request: &Request<'r>, keys_max: usize) -> Slot {
        if let Run::Answer(answer) = request.spec.run {
            return Slot::Whole(Some(answer(request.args).unwrap_or_else(Reply::Error)));
        }

        // The replica group of each key, in the order of the keys.
        let mut groups: SmallVec<ShardRange, 4> = SmallVec::new();
        for key in request.spec.keys_of(request.args) {
            groups.push(layout.group(shard_of(request.namespace, key)));
        }
        if groups.is_empty() && request.spec.runs_scripts() {
            groups.push(layout.group(without_keys(request.namespace)));
        }
        let Some(first) = groups.first().copied() else {
            // No group is needed: the command is evaluated here, which usually gives an argument error.
            return Slot::Whole(Some(without_key(request)));
        };

        let has_too_many_keys = groups.len() > keys_max && is_divisible(request.spec);
        if !has_too_many_keys && groups.iter().all(|group| *group == first) {
            let words = SmallVec::from(request.args.words());
            self.push(first, Piece { at, spec: request.spec, words, keys: SmallVec::new() });
            return Slot::Whole(None);
        }

        // The request has keys in several groups, or too many keys for one command.
        let merged = match cut_of(request.spec) {
            Cut::Never => return Slot::Whole(Some(Reply::Error(cross_group()))),
            Cut::Sum => Merged::Sum(0),
            Cut::List => Merged::List(vec![Reply::Nil; groups.len()], 0),
        };
        let mut missing = 0;
        for (number, key) in request.spec.keys_of(request.args).enumerate() {
            let Some(group) = groups.get(number).copied() else { break };
            let is_new_piece = self.add_key(at, request, group, number, key, keys_max);
            missing += usize::from(is_new_piece);
        }
        Slot::Cut { missing, merged, failed: None, done: false, messages: Vec::new() }
    }

    /// Adds a key to the portion of its request that goes to the key's group, and returns whether that portion had to
    /// be created. `at` is the request's index in the pipeline, `shard` the key's group, and `number` the key's index
    /// among the request's keys. A portion takes at most `keys_max` keys, and another one then follows.
    fn add_key(
        &mut self,
        at: usize,
        request: &Request<'r>,
        shard: ShardRange,
        number: usize,
        key: &'r [u8],
        keys_max: usize,
    ) -> bool {
        let part = self.parts.iter_mut().find(|part| part.shard == shard.first);
        let last = part.and_then(|part| part.pieces.last_mut());
        if let Some(piece) = last
            && piece.at == at
            && piece.keys.len() < keys_max
        {
            piece.words.push(key);
            piece.keys.push(number);
            return false;
        }

        let words = SmallVec::from([request.args.name(), key]);
        self.push(shard, Piece { at, spec: request.spec, words, keys: SmallVec::from([number]) });
        true
    }

    fn push(&mut self, ShardRange { first: shard, count }: ShardRange, piece: Piece<'r>) {
        match self.parts.iter_mut().find(|part| part.shard == shard) {
            Some(part) => part.pieces.push(piece),
            None => self.parts.push(ShardPart { shard, shards: count, pieces: SmallVec::from([piece]) }),
        }
    }
}

impl ReplyMerger {
    /// Records the outcome of `piece`, a command or its portion for one replica group. An outcome that asks
    /// for a retry (`Again`) is final here: `refusal` supplies the error that says it was not executed.
    pub(crate) fn add(
        &mut self,
        piece: &Piece<'_>,
        mut outcome: CommandOutcome,
        refusal: impl FnOnce() -> ErrorReply,
    ) {
        let unknown = || unknown(piece.spec);
        let Some(slot) = self.slots.get_mut(piece.at) else { return };

        let (missing, merged, failed, done) = match slot {
            Slot::Whole(reply) => {
                *reply = Some(match outcome {
                    CommandOutcome::Reply(outcome) => outcome,
                    CommandOutcome::Again | CommandOutcome::NeedsTime | CommandOutcome::OtherGroups => {
                        Reply::Error(refusal())
                    }
                    CommandOutcome::Unknown => Reply::Error(unknown()),
                });
                return;
            }
            Slot::Cut { missing, merged, failed, done, messages } => {
                if let CommandOutcome::Reply(reply) = &mut outcome {
                    reply.take_messages(messages);
                }
                (missing, merged, failed, done)
            }
        };
        *missing = missing.saturating_sub(1);

        let failure = match (outcome, merged) {
            (CommandOutcome::Reply(Reply::Integer(number)), Merged::Sum(sum)) => {
                *sum += number;
                // `done` records that some portion has written, so that a failure of another is reported as unknown.
                *done |= piece.spec.is_write();
                return;
            }
            (CommandOutcome::Reply(Reply::Array(replies)), Merged::List(list, bytes))
                if replies.len() == piece.keys.len() =>
            {
                *bytes += replies.iter().map(Reply::value_bytes).sum::<u64>();
                if *bytes > self.reply_bytes_max {
                    list.clear();
                    *failed = Some(Failure::Error(ErrorReply::long_reply(self.reply_bytes_max)));
                    return;
                }

                for (number, reply) in piece.keys.iter().zip(replies) {
                    if let Some(entry) = list.get_mut(*number) {
                        *entry = reply;
                    }
                }
                return;
            }
            (CommandOutcome::Reply(Reply::Error(error)), _) => Failure::Error(error),
            (CommandOutcome::Reply(_), _) => Failure::Error(ErrorReply::new(format!(
                "ERR the nodes of this cluster do not agree on the reply type of {}",
                piece.spec.name
            ))),
            (CommandOutcome::Again | CommandOutcome::NeedsTime | CommandOutcome::OtherGroups, _) => {
                Failure::NotDone(refusal())
            }
            (CommandOutcome::Unknown, _) => Failure::Unknown(unknown()),
        };

        // Of several failures, the client gets the most severe.
        let severity = |failure: &Failure| match failure {
            Failure::NotDone(_) => 1,
            Failure::Error(_) => 2,
            Failure::Unknown(_) => 3,
        };
        if failed.as_ref().map_or(0, severity) < severity(&failure) {
            *failed = Some(failure);
        }
    }

    /// How many requests have no reply yet.
    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Returns the size of the known replies, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        let bytes = |slot: &Slot| match slot {
            Slot::Whole(reply) => reply.as_ref().map_or(0, Reply::value_bytes),
            Slot::Cut { merged: Merged::List(_, bytes), .. } => *bytes,
            Slot::Cut { .. } => 0,
        };
        self.slots.iter().map(bytes).sum()
    }

    /// Takes out the replies up to the first that is not known.
    pub(crate) fn take_ready(&mut self) -> Vec<Reply> {
        let is_known = |slot: &&Slot| matches!(slot, Slot::Whole(Some(_)) | Slot::Cut { missing: 0, .. });
        let known = self.slots.iter().take_while(is_known).count();
        self.slots.drain(..known).map(Slot::into_reply).collect()
    }

    /// The replies, in the order of the requests.
    pub(crate) fn into_replies(self) -> Vec<Reply> {
        self.slots.into_iter().map(Slot::into_reply).collect()
    }
}

impl Slot {
    fn into_reply(mut self) -> Reply {
        let messages = match &mut self {
            Slot::Cut { messages, .. } => std::mem::take(messages),
            Slot::Whole(_) => Vec::new(),
        };
        self.merged().publishing(messages)
    }

    /// Returns the client's reply to a request, which is merged from those of its portions if it was split. A missing
    /// reply, or a write that only some groups have executed, results in an `UNKNOWN` error.
    fn merged(self) -> Reply {
        let no_reply = || Reply::Error(ErrorReply::new("UNKNOWN no reply was received for this command"));
        match self {
            Slot::Whole(reply) => reply.unwrap_or_else(no_reply),
            Slot::Cut { missing: 1.., failed: None, .. } => no_reply(),
            Slot::Cut { failed: Some(Failure::Unknown(error)), .. } => Reply::Error(error),
            // A write that was executed in part must not be taken for one that was not executed.
            Slot::Cut {
                failed: Some(Failure::NotDone(error) | Failure::Error(error)), done: true, ..
            } => {
                let text =
                    format!("UNKNOWN executed for only some of the keys; the others failed with: {error}");
                Reply::Error(ErrorReply::new(text))
            }
            Slot::Cut { failed: Some(Failure::NotDone(error) | Failure::Error(error)), .. } => {
                Reply::Error(error)
            }
            Slot::Cut { merged: Merged::Sum(sum), .. } => Reply::Integer(sum),
            Slot::Cut { merged: Merged::List(list, _), .. } => Reply::Array(list),
        }
    }
}

/// Returns the reply to a command that names no key, which is usually an argument error. The command is evaluated
/// without any data, and fails if it would read or write some.
pub(crate) fn without_key(request: &Request<'_>) -> Reply {
    let mut effects = Effects::new();
    let now_ms = 0;
    let reply = match request.spec.run {
        Run::Data(run) => evaluate(run, request.args, &StringView::UNREADABLE, now_ms, &mut effects),
        Run::Answer(answer) => answer(request.args).map_err(Stop::Error),
        _ => Err(Stop::WouldRead),
    };

    match reply {
        Ok(reply) if effects.is_empty() => reply,
        Err(Stop::Error(error)) => Reply::Error(error),
        _ => {
            let text = format!("ERR {} names no key, so no shard can execute it", request.spec.name);
            Reply::Error(ErrorReply::new(text))
        }
    }
}

/// Returns the error for an atomic command whose keys are in several replica groups. The router runs such a command
/// under locks, and never passes it to the leaders.
fn cross_group() -> ErrorReply {
    ErrorReply::new("TRYAGAIN the keys are in different replica groups: nothing was executed")
}

pub(crate) fn unknown_transaction() -> ErrorReply {
    ErrorReply::new(
        "UNKNOWN the outcome of the transaction is not known: it may have been executed, or may still be",
    )
}

/// The error of a command whose outcome is unknown.
pub(crate) fn unknown(spec: &CommandSpec) -> ErrorReply {
    if spec.is_block() {
        return unknown_transaction();
    }
    ErrorReply::new(format!(
        "UNKNOWN the outcome of {} is not known: it may have been executed, or may still be",
        spec.name
    ))
}

#[cfg(test)]
#[path = "split_tests.rs"]
mod tests;
