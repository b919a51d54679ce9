//! Several lists of commands in one body on the `Forward` channel: those of several connections for one group.
//!
//! ```text
//! batch   := version 4 or 7 (1) · timeout in ms (4) · parts to the end
//! part    := namespace (2) · shard index (2) · epoch (4) · in version 7: call (flag, 28)
//!            · commands, as in a request
//! replies := one reply per part, in order, to the end
//! ```
//!
//! The epoch is the one that the sending node's replica follows, or 0 if there is none or nothing is read.
//! With this confirmation from a follower, the leader needs no quorum round for the reads.

use super::forward_codec::{COMMANDS_MAX, CommandOutcome, ForwardReply};
use super::repeated_words::Originals;
use crate::route::calls::Call;
use crate::route::calls::local::LocalRecords;
use bytes::{BufMut, Bytes, BytesMut};
use kvorum_catalog::ShardId;
use kvorum_execute::codec::{DecodeError, Field, Reader, put_bytes, put_count};
use kvorum_execute::leader::Command;
use kvorum_model::{Args, CommandSpec, ErrorReply, Invariant, resolve_forwarded, script_command_by_text};
use kvorum_sync::Epoch;
use smallvec::SmallVec;
use std::ops::Range;

/// The format version of a forwarded batch that includes the leader epoch for each replica group. Version 1 is used for
/// single requests, and version 3 for subscription lists.
const WITH_EPOCHS: u8 = 4;

/// The format version of a forwarded batch whose parts can also be calls.
const WITH_CALLS: u8 = 7;

/// Returns whether a body is a batch of commands for several groups.
pub(crate) fn is_batch(body: &[u8]) -> bool {
    matches!(body.first(), Some(&(WITH_EPOCHS | WITH_CALLS)))
}

/// The command names and arguments of a forwarded batch. Here and in [`ForwardBatch`], one short command
/// needs no heap allocation.
pub(crate) type Words<'b> = SmallVec<&'b [u8], 3>;

/// The approximate overhead per command, in bytes.
const COMMAND_BYTES: usize = 28;

/// An upper bound for the overhead per part, in bytes.
const PART_BYTES: usize = 48;

/// A batch of commands for some groups of one node. It keeps the body that it was decoded from.
#[derive(Debug)]
pub(crate) struct ForwardBatch {
    body: Bytes,
    /// How long the caller will wait, in milliseconds.
    pub(crate) timeout_ms: u32,
    pub(crate) parts: SmallVec<BatchPart, 1>,
    /// Where the call keeps its long records, if the batch was built on this node and has one part.
    pub(crate) local_records: Option<LocalRecords>,
    /// The exclusive end index in `words` of each command.
    ends: SmallVec<usize, 2>,
    /// The byte range of each word in the body.
    words: SmallVec<Range<usize>, 3>,
    /// The command table entry of each command, if this node has already resolved them. Otherwise empty.
    specs: SmallVec<&'static CommandSpec, 2>,
    /// The commands that name a script by its digest: the index of their first word, the command that takes the
    /// script's text instead, and that text.
    scripts: Vec<(usize, &'static str, Bytes)>,
}

/// The commands of a forwarded batch that go to one replica group.
#[derive(Debug)]
pub(crate) struct BatchPart {
    pub(crate) shard: ShardId,
    /// The epoch that the sending node's replica follows, if it sent one. This confirms the recipient's
    /// leadership, so that reads need no quorum round.
    pub(crate) epoch: Option<Epoch>,
    /// The key of the first write's idempotency record. Only a batch that was built on this node has one.
    pub(crate) record_key: Option<Vec<u8>>,
    pub(crate) call: Option<Call>,
    commands: Range<usize>,
}

/// Builds a batch for the local node from commands for one group. `record_key` is set if their first write has an
/// idempotency key.
pub(crate) fn for_own_group<'c>(
    timeout_ms: u32,
    shard: ShardId,
    commands: impl ExactSizeIterator<Item = Command<'c>> + Clone,
    record_key: Option<Vec<u8>>,
    call: Option<Call>,
) -> ForwardBatch {
    let part = BatchPart { shard, epoch: None, record_key, call, commands: 0..commands.len() };

    // The calls of a script share one copy of its text.
    let others = commands.clone().filter(|(spec, _)| !spec.runs_scripts());
    let bytes = others.flat_map(|(_, args)| args.words()).map(|word| word.len()).sum();
    let mut originals = Originals::new();

    let mut body = Vec::with_capacity(bytes);
    let count = commands.len();
    let mut ends = SmallVec::with_capacity(count);
    // Each word is a byte range of `body`, and `ends` has the end index in `words` of each command.
    let mut words = SmallVec::with_capacity(3 * count);
    let mut specs = SmallVec::with_capacity(count);

    for (spec, args) in commands {
        for word in args.words() {
            let place = body.len()..body.len() + word.len();
            let original =
                if spec.runs_scripts() { originals.find_or_add(word, place.clone()) } else { None };
            if original.is_none() {
                body.extend_from_slice(word);
            }
            words.push(original.unwrap_or(place));
        }
        ends.push(words.len());
        specs.push(spec);
    }

    let parts = SmallVec::inline([part]);
    ForwardBatch {
        body: body.into(),
        timeout_ms,
        parts,
        local_records: None,
        ends,
        words,
        specs,
        scripts: Vec::new(),
    }
}

/// The commands of one connection, and their call.
pub(crate) type EncodedList = (Option<Call>, Bytes);

/// Encodes the commands of one connection, for [`encode_lists`].
pub(crate) fn encode_commands<'c>(commands: impl ExactSizeIterator<Item = Command<'c>> + Clone) -> Bytes {
    let mut to = BytesMut::with_capacity(commands.clone().map(|(_, args)| command_bytes(args)).sum());
    put_commands(commands, &mut to);
    to.freeze()
}

/// Joins the results of [`encode_commands`] into one list. Also returns the number of its commands.
pub(crate) fn concatenate<'l>(lists: impl Iterator<Item = &'l Bytes> + Clone) -> (Bytes, usize) {
    let mut to = BytesMut::with_capacity(lists.clone().map(Bytes::len).sum());
    // Each list begins with the number of its commands, in four bytes.
    let split = lists.filter_map(|list| list.split_first_chunk());
    let count = split.clone().map(|(count, _)| u32::from_le_bytes(*count) as usize).sum();

    put_count(count, &mut to);
    for (_, commands) in split {
        to.put_slice(commands);
    }
    (to.freeze(), count)
}

/// Encodes a batch with one list of commands.
pub(crate) fn encode<'c>(
    timeout_ms: u32,
    shard: ShardId,
    epoch: Epoch,
    call: Option<Call>,
    commands: impl ExactSizeIterator<Item = Command<'c>> + Clone,
) -> Bytes {
    let bytes: usize = commands.clone().map(|(_, args)| command_bytes(args)).sum();
    let mut to = begin_batch(timeout_ms, call.is_some(), bytes + PART_BYTES);
    begin_part(shard, epoch, call, &mut to);
    put_commands(commands, &mut to);
    to.freeze()
}

/// Encodes a batch for one group, with a part for each list.
pub(crate) fn encode_lists(timeout_ms: u32, shard: ShardId, epoch: Epoch, lists: Vec<EncodedList>) -> Bytes {
    let bytes = lists.iter().map(|(_, list)| list.len() + PART_BYTES).sum();
    let mut to = begin_batch(timeout_ms, lists.iter().any(|(call, _)| call.is_some()), bytes);
    for (call, list) in lists {
        begin_part(shard, epoch, call, &mut to);
        to.put_slice(&list);
    }
    to.freeze()
}

fn begin_batch(timeout_ms: u32, has_calls: bool, bytes: usize) -> BytesMut {
    let mut to = BytesMut::with_capacity(bytes);
    to.put_u8(if has_calls { WITH_CALLS } else { WITH_EPOCHS });
    to.put_u32_le(timeout_ms);
    to
}

/// Returns the approximate size of an encoded command.
pub(crate) fn command_bytes(args: Args<'_>) -> usize {
    COMMAND_BYTES + args.words().iter().map(|word| word.len()).sum::<usize>()
}

fn begin_part(shard: ShardId, epoch: Epoch, call: Option<Call>, to: &mut BytesMut) {
    to.put_u16_le(shard.namespace);
    to.put_u16_le(shard.index);
    to.put_u32_le(epoch.into());
    if to.first() == Some(&WITH_CALLS) {
        call.put(to);
    }
}

fn put_commands<'c>(commands: impl ExactSizeIterator<Item = Command<'c>>, to: &mut BytesMut) {
    put_count(commands.len(), to);
    for (_, args) in commands {
        put_count(args.len(), to);
        for word in args.words() {
            put_bytes(word, to);
        }
    }
}

/// Decodes a batch of forwarded commands without copying them: each word becomes a byte range of `body`, and `ends` gets
/// the end index in `words` of each command. Each part has the commands for one group.
pub(crate) fn decode(body: Bytes) -> Result<ForwardBatch, DecodeError> {
    let mut from = Reader::new(body.clone());
    let has_calls = match from.byte()? {
        WITH_EPOCHS => false,
        WITH_CALLS => true,
        _ => return Err(DecodeError("version 4 or 7 of forwarded commands")),
    };
    let timeout_ms = from.word()?;

    let mut parts = SmallVec::new();
    let mut ends = SmallVec::new();
    let mut words = SmallVec::new();
    while !from.is_done() {
        let shard = ShardId { namespace: from.short()?, index: from.short()? };
        let epoch = Field::get(&mut from)?;
        let call = if has_calls { Field::get(&mut from)? } else { None };

        // The argument of `count` is the least size of one counted item in bytes.
        let count = from.count(4)?;
        let first = ends.len();
        if count > COMMANDS_MAX {
            return Err(DecodeError("at most 65536 commands"));
        }

        for _ in 0..count {
            for _ in 0..from.count(4)? {
                let length = from.count(1)?;
                let start = body.len() - from.left();
                from.skip(length)?;
                words.push(start..start + length);
            }
            ends.push(words.len());
        }

        let epoch = Some(epoch).filter(|epoch| *epoch != Epoch::ZERO);
        parts.push(BatchPart { shard, epoch, record_key: None, call, commands: first..ends.len() });
    }

    Ok(ForwardBatch {
        body,
        timeout_ms,
        parts,
        local_records: None,
        ends,
        words,
        specs: SmallVec::new(),
        scripts: Vec::new(),
    })
}

impl ForwardBatch {
    /// Returns the words of all commands, concatenated.
    pub(crate) fn words(&self) -> Words<'_> {
        let mut words: Words<'_> = self.words.iter().map(|word| self.word(word)).collect();
        for (first, command, text) in &self.scripts {
            words[*first] = command.as_bytes();
            words[first + 1] = text;
        }
        words
    }

    fn word(&self, range: &Range<usize>) -> &[u8] {
        self.body.get(range.clone()).unwrap_or_default()
    }

    /// Replaces the digests of scripts with the texts that `find` returns, so that none can leave the cache before it runs.
    /// Returns `false` if one is unknown.
    #[must_use]
    pub(crate) fn resolve_scripts(&mut self, find: impl Fn(&[u8]) -> Option<Bytes>) -> bool {
        let starts = std::iter::once(0).chain(self.ends.iter().copied());
        for (first, end) in starts.zip(self.ends.iter().copied()) {
            let [name, digest, ..] = &self.words[first..end] else { continue };
            let Some(by_text) = script_command_by_text(self.word(name)) else { continue };

            let Some(text) = find(self.word(digest)) else { return false };
            self.scripts.push((first, by_text, text));
        }
        true
    }

    /// Returns, for each group of the batch, whether its commands include a write.
    pub(crate) fn writes(&self) -> Vec<bool> {
        let writes = |words: &[&[u8]]| resolve_forwarded(Args::new(words)).is_ok_and(CommandSpec::is_write);
        let words = self.words();
        self.parts.iter().map(|part| self.commands(part, &words).any(writes)).collect()
    }

    /// Returns one group's commands with their command table entries. `words` is the result of
    /// [`ForwardBatch::words`].
    pub(crate) fn resolved<'w>(
        &self,
        part: &BatchPart,
        words: &'w [&'w [u8]],
    ) -> Result<SmallVec<Command<'w>, 4>, ErrorReply> {
        // Only a batch that was built on this node has its entries already. Those of any other are looked up.
        let known = self.specs.get(part.commands.clone()).unwrap_or_default();
        let mut known = known.iter().copied();
        let resolved = |words: &'w [&'w [u8]]| {
            let args = Args::new(words);
            let spec = match known.next() {
                Some(spec) => spec,
                None => resolve_forwarded(args)?,
            };
            Ok((spec, args))
        };
        self.commands(part, words).map(resolved).collect()
    }

    /// Returns the replies for a node that can no longer learn the outcome of the commands.
    pub(crate) fn lost(&self) -> Vec<ForwardReply> {
        let lost = |(part, writes): (&BatchPart, bool)| {
            let outcome = if writes { CommandOutcome::Unknown } else { CommandOutcome::Again };
            ForwardReply::CommandOutcome { last: 0, all: vec![outcome; part.commands.len()] }
        };
        self.parts.iter().zip(self.writes()).map(lost).collect()
    }

    /// Returns the words of each of one group's commands. `words` is the result of [`ForwardBatch::words`].
    pub(crate) fn commands<'w>(
        &self,
        part: &BatchPart,
        words: &'w [&'w [u8]],
    ) -> impl Iterator<Item = &'w [&'w [u8]]> {
        part.commands.clone().map(|command| {
            let start =
                command.checked_sub(1).and_then(|previous| self.ends.get(previous)).copied().unwrap_or(0);
            let end = self.ends.get(command).copied().unwrap_or(start);
            words.get(start..end).expect_or_default()
        })
    }
}

/// Looks up forwarded commands in the command table.
pub(crate) fn resolved<'w>(words: &'w [Vec<&'w [u8]>]) -> Result<Vec<Command<'w>>, ErrorReply> {
    let resolve = |words: &'w Vec<&'w [u8]>| {
        let args = Args::new(words);
        Ok((resolve_forwarded(args)?, args))
    };
    words.iter().map(resolve).collect()
}

/// Encodes the replies to a batch.
pub(crate) fn encode_replies(answers: &[ForwardReply]) -> Bytes {
    // A buffer that has to grow is copied, so a long reply would be in memory once more.
    let bytes_of = |answer: &ForwardReply| answer.outcomes_bytes().max(COMMAND_BYTES);
    let mut to = BytesMut::with_capacity(answers.iter().map(bytes_of).sum());
    for answer in answers {
        answer.put(&mut to);
    }
    to.freeze()
}

/// Decodes the replies to a batch with commands for `parts` groups.
pub(crate) fn decode_replies(body: Bytes, parts: usize) -> Result<Vec<ForwardReply>, DecodeError> {
    let mut from = Reader::new(body);
    let answers = (0..parts).map(|_| ForwardReply::get(&mut from)).collect::<Result<_, DecodeError>>()?;
    from.end()?;
    Ok(answers)
}

#[cfg(test)]
mod tests {
    use super::*;

    use kvorum_catalog::namespace::NamespaceId;
    use kvorum_execute::Request;

    use proptest::prelude::*;

    /// Returns the commands of a batch by shard.
    fn shown(asks: &ForwardBatch) -> Vec<(ShardId, Vec<Vec<Vec<u8>>>)> {
        let words = asks.words();
        let commands = |part: &BatchPart| {
            let commands = asks.commands(part, &words);
            commands.map(|words| words.iter().map(|word| word.to_vec()).collect()).collect()
        };
        asks.parts.iter().map(|part| (part.shard, commands(part))).collect()
    }

    #[test]
    fn a_batch_round_trips_and_a_truncated_one_yields_only_complete_parts() {
        let words: [&[&[u8]]; 3] =
            [&[b"SET", b"a", b""], &[b"GET", b"a"], &[b"MSET", b"b", b"1", b"c", b"2"]];
        let commands = words.map(|words| Request::resolve(NamespaceId::ZERO, words).unwrap().command());
        let (shard, epoch) = (ShardId { namespace: 3, index: 4 }, Epoch::new(5).unwrap());
        let list: Vec<Vec<_>> =
            words.iter().map(|words| words.iter().map(|word| word.to_vec()).collect()).collect();
        let expected = [(shard, list.clone()), (shard, list[..1].to_vec())];
        let pieces = commands.map(|command| encode_commands([command].into_iter()));
        let (joined, count) = concatenate(pieces.iter());
        assert_eq!(count, 3);
        for call in [None, Some(Call { session: 9, slot: 2, number: 3, epoch })] {
            let own = for_own_group(77, shard, commands.into_iter(), None, call);
            assert_eq!((own.timeout_ms, &shown(&own)[..]), (77, &expected[..1]));
            let body =
                encode_lists(77, shard, epoch, vec![(call, joined.clone()), (None, pieces[0].clone())]);
            assert!(body.starts_with(&encode(77, shard, epoch, call, commands.into_iter())));
            let asks = decode(body.clone()).unwrap();
            assert_eq!((asks.timeout_ms, &shown(&asks)[..]), (77, &expected[..]));
            let senders: Vec<_> = asks.parts.iter().map(|part| (part.epoch, part.call)).collect();
            assert_eq!(senders, [(Some(epoch), call), (Some(epoch), None)]);
            for cut in 0..body.len() {
                if let Ok(asks) = decode(body.slice(..cut)) {
                    let found = shown(&asks);
                    assert!(found.len() < expected.len() && expected.starts_with(&found), "cut at {cut}");
                }
            }
        }
    }

    #[test]
    fn digests_are_replaced_with_the_texts_of_their_scripts() {
        let words: [&[&[u8]]; 3] =
            [&[b"GET", b"a"], &[b"EVALSHA", b"known", b"0"], &[b"evalsha_ro", b"other", b"0"]];
        let commands = words.map(|words| Request::resolve(NamespaceId::ZERO, words).unwrap().command());
        let body = encode(77, ShardId { namespace: 0, index: 0 }, Epoch::ZERO, None, commands.into_iter());

        let mut batch = decode(body.clone()).unwrap();
        assert!(batch.resolve_scripts(|digest| Some(digest.to_ascii_uppercase().into())));
        assert_eq!(batch.words().join(&b' '), b"GET a eval KNOWN 0 eval_ro OTHER 0");
        assert!(!decode(body).unwrap().resolve_scripts(|digest| (digest == b"known").then(Bytes::new)));
    }

    /// Regression test: each call copied the text, so pipelines of `EVALSHA` took a leader far beyond its memory setting.
    #[test]
    fn a_local_batch_has_one_copy_of_a_script() {
        let text = vec![b'-'; 10_000];
        let words: [&[u8]; 3] = [b"EVAL", &text, b"0"];
        let command = Request::resolve(NamespaceId::ZERO, &words).unwrap().command();

        let batch =
            for_own_group(77, ShardId { namespace: 0, index: 0 }, [command; 50].into_iter(), None, None);
        assert_eq!(batch.words()[..], words.repeat(50));
        assert!(batch.body.len() < 2 * text.len());
    }

    #[test]
    fn replies_round_trip_and_a_wrong_count_is_rejected() {
        let answers = [
            ForwardReply::NotHere(None),
            ForwardReply::CommandOutcome { last: 7, all: Vec::new() },
            ForwardReply::Count(3),
        ];
        let body = encode_replies(&answers);
        assert_eq!(decode_replies(body.clone(), 3).as_deref(), Ok(&answers[..]));
        assert!(decode_replies(body.clone(), 2).is_err() && decode_replies(body, 4).is_err());
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_without_panic(mut bytes in proptest::collection::vec(0..9_u8, 0..120), version in 0..2_usize) {
            bytes.insert(0, [WITH_EPOCHS, WITH_CALLS][version]);
            if let Ok(asks) = decode(bytes.clone().into()) {
                _ = shown(&asks);
            }
            _ = decode_replies(bytes.into(), 3);
        }
    }

    /// Regression test: the size of the buffer left out the lengths of an array's elements. It was doubled for
    /// the last value of a long `MGET`, which took the leader over its memory setting.
    #[test]
    fn the_buffer_for_a_long_reply_does_not_grow() {
        let values = vec![kvorum_model::Reply::bulk([0; 1000]); 30];
        let reply = ForwardReply::one(0, CommandOutcome::Reply(kvorum_model::Reply::Array(values)));
        for encoded in [reply.encode(), encode_replies(&[reply])] {
            let buffer = encoded.try_into_mut().unwrap();
            assert_eq!(buffer.capacity(), buffer.len());
        }
    }
}
