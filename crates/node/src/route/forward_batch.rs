//! Commands for several shards in one body on the `Forward` channel: what one connection wants of one node.
//!
//! ```text
//! asks    := version 2 or 4 (1) · timeout in ms (4) · parts to the end
//! part    := namespace (2) · place (2) · in version 4: epoch (4) · commands, as in an ask
//! answers := answers of the parts, in their order, to the end
//! ```
//!
//! The epoch is the one that the asking node's own replica follows; 0: none, or nothing is read. With this word of a follower the leader needs no quorum round
//! for what it reads.

use super::forward_codec::{COMMANDS_MAX, CommandOutcome, ForwardReply};
use super::partial_replies::said_bytes;
use super::split::Part;
use crate::codec::{Bad, Reader, put_count};
use crate::execute::group::Command;
use bytes::{BufMut, Bytes, BytesMut};
use kvorum_catalog::ShardId;
use kvorum_model::{Args, CommandSpec, ErrorReply, resolve_forwarded};
use kvorum_sync::Epoch;
use smallvec::SmallVec;
use std::ops::Range;

/// The version of these bodies without epochs; version 1 are asks of one shard, version 3 lists of subscriptions.
const WITHOUT_EPOCHS: u8 = 2;

/// The version with epochs.
const WITH_EPOCHS: u8 = 4;

/// The version of the protocol between nodes that knows epochs in these bodies.
pub(super) const EPOCHS_SINCE: u16 = 3;

/// Whether a body asks for commands of several shards.
pub(super) fn is_batch(body: &[u8]) -> bool {
    matches!(body.first(), Some(&(WITHOUT_EPOCHS | WITH_EPOCHS)))
}

/// The words of a batch. Here and in [`ForwardBatch`], one short command needs no memory of its own.
pub(super) type Words<'b> = SmallVec<[&'b [u8]; 3]>;

/// What a command takes beside its words, about.
const COMMAND_BYTES: usize = 28;

/// What is asked of some shards of one node. It keeps the bytes in which it came.
#[derive(Debug)]
pub(crate) struct ForwardBatch {
    body: Bytes,
    /// How long the caller will wait, in milliseconds.
    pub(super) timeout_ms: u32,
    pub(super) parts: SmallVec<[Asked; 1]>,
    /// For each command, behind which word it ends.
    ends: SmallVec<[usize; 2]>,
    /// Where words lie in the body.
    words: SmallVec<[Range<usize>; 3]>,
    /// For each command its entry in the command table, if this node has found it already; else empty.
    specs: SmallVec<[&'static CommandSpec; 2]>,
}

/// Commands of one shard.
#[derive(Debug)]
pub(crate) struct Asked {
    pub(super) shard: ShardId,
    /// The epoch that the asking node's replica follows, if it gives its word for reads.
    pub(super) epoch: Option<Epoch>,
    commands: Range<usize>,
}

/// What these parts of a buffer ask of their own node: without a message that would have to be read again.
pub(super) fn for_own_node<'p, 'r: 'p>(
    timeout_ms: u32,
    parts: &(impl Iterator<Item = &'p Part<'r>> + Clone),
) -> ForwardBatch {
    let pieces = || parts.clone().flat_map(|part| &part.pieces);
    let bytes = pieces().flat_map(|piece| &piece.words).map(|word| word.len()).sum();
    let mut body = BytesMut::with_capacity(bytes);
    let count = pieces().count();
    let (mut ends, mut words) = (SmallVec::with_capacity(count), SmallVec::with_capacity(3 * count));
    for piece in pieces() {
        for word in &piece.words {
            let start = body.len();
            body.put_slice(word);
            words.push(start..body.len());
        }
        ends.push(words.len());
    }
    let mut first = 0;
    let asked = parts.clone().map(|part| {
        let commands = first..first + part.pieces.len();
        first = commands.end;
        Asked { shard: part.shard, epoch: None, commands }
    });
    let asked = asked.collect();
    let specs = pieces().map(|piece| piece.spec).collect();
    ForwardBatch { body: body.freeze(), timeout_ms, parts: asked, ends, words, specs }
}

/// The body that asks for these parts of a buffer. `epoch_of`: for each part the epoch that this node gives its word for; `None` for a node that does not know
/// epochs.
pub(super) fn encode<'p, 'r: 'p>(
    timeout_ms: u32,
    parts: impl Iterator<Item = &'p Part<'r>> + Clone,
    epoch_of: Option<&dyn Fn(&Part<'_>) -> Epoch>,
) -> Bytes {
    let pieces = parts.clone().flat_map(|part| &part.pieces);
    let bytes: usize =
        pieces.map(|piece| COMMAND_BYTES + piece.words.iter().map(|word| word.len()).sum::<usize>()).sum();
    let mut to = BytesMut::with_capacity(bytes + COMMAND_BYTES);
    to.put_u8(if epoch_of.is_some() { WITH_EPOCHS } else { WITHOUT_EPOCHS });
    to.put_u32_le(timeout_ms);
    for part in parts {
        to.put_u16_le(part.shard.namespace);
        to.put_u16_le(part.shard.index);
        if let Some(epoch_of) = epoch_of {
            to.put_u32_le(epoch_of(part).into());
        }
        put_count(part.pieces.len(), &mut to);
        for piece in &part.pieces {
            put_count(piece.words.len(), &mut to);
            for word in &piece.words {
                put_count(word.len(), &mut to);
                to.put_slice(word);
            }
        }
    }
    to.freeze()
}

/// Reads what is asked.
pub(crate) fn decode(body: Bytes) -> Result<ForwardBatch, Bad> {
    let mut from = Reader::new(body.clone());
    let has_epochs = match from.byte()? {
        WITHOUT_EPOCHS => false,
        WITH_EPOCHS => true,
        _ => return Err(Bad("version 2 or 4 of forwarded commands")),
    };
    let timeout_ms = from.word()?;
    let (mut parts, mut ends, mut words) = (SmallVec::new(), SmallVec::new(), SmallVec::new());
    while !from.is_done() {
        let shard = ShardId { namespace: from.short()?, index: from.short()? };
        let epoch = if has_epochs { Epoch::new(from.word()?).ok_or(Bad("an epoch"))? } else { Epoch::ZERO };
        let count = from.count(4)?;
        let first = ends.len();
        if count > COMMANDS_MAX {
            return Err(Bad("at most 65536 commands"));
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
        parts.push(Asked { shard, epoch, commands: first..ends.len() });
    }
    Ok(ForwardBatch { body, timeout_ms, parts, ends, words, specs: SmallVec::new() })
}

impl ForwardBatch {
    /// All words, one command's behind the other's.
    pub(super) fn words(&self) -> Words<'_> {
        self.words.iter().map(|word| self.body.get(word.clone()).unwrap_or_default()).collect()
    }

    /// Of each part whether it has a command that writes.
    pub(super) fn writes(&self) -> Vec<bool> {
        let writes = |words: &[&[u8]]| resolve_forwarded(Args::new(words)).is_ok_and(CommandSpec::is_write);
        let words = self.words();
        self.parts.iter().map(|part| self.commands(part, &words).any(writes)).collect()
    }

    /// The commands of a part, of what [`ForwardBatch::words`] answered.
    pub(super) fn resolved<'w>(
        &self,
        part: &Asked,
        words: &'w [&'w [u8]],
    ) -> Result<SmallVec<[Command<'w>; 4]>, ErrorReply> {
        let known = self.specs.get(part.commands.clone()).unwrap_or_default();
        let mut known = known.iter().copied();
        let resolved = |words: &'w [&'w [u8]]| {
            let args = Args::new(words);
            Ok((known.next().map_or_else(|| resolve_forwarded(args), Ok)?, args))
        };
        self.commands(part, words).map(resolved).collect()
    }

    /// The answers of a node that can't know the outcome of the commands any more.
    pub(super) fn lost(&self) -> Vec<ForwardReply> {
        let lost = |(part, writes): (&Asked, bool)| {
            let said = if writes { CommandOutcome::Unknown } else { CommandOutcome::Again };
            ForwardReply::CommandOutcome { last: 0, all: vec![said; part.commands.len()] }
        };
        self.parts.iter().zip(self.writes()).map(lost).collect()
    }

    /// The words of each command of a part, of what [`ForwardBatch::words`] answered.
    pub(super) fn commands<'w>(
        &self,
        part: &Asked,
        words: &'w [&'w [u8]],
    ) -> impl Iterator<Item = &'w [&'w [u8]]> {
        part.commands.clone().map(|command| {
            let end = |command: Option<usize>| command.and_then(|command| self.ends.get(command)).copied();
            let start = end(command.checked_sub(1)).unwrap_or(0);
            words.get(start..end(Some(command)).unwrap_or(start)).unwrap_or_default()
        })
    }
}

/// The body that answers.
pub(super) fn encode_answers(answers: &[ForwardReply]) -> Bytes {
    let bytes_of = |answer: &ForwardReply| match answer {
        ForwardReply::CommandOutcome { all, .. } => COMMAND_BYTES * all.len() + said_bytes(all) as usize,
        _ => COMMAND_BYTES,
    };
    let mut to = BytesMut::with_capacity(answers.iter().map(bytes_of).sum());
    answers.iter().for_each(|answer| answer.put(&mut to));
    to.freeze()
}

/// Reads the answers of so many parts.
pub(super) fn decode_answers(body: Bytes, parts: usize) -> Result<Vec<ForwardReply>, Bad> {
    let mut from = Reader::new(body);
    let answers = (0..parts).map(|_| ForwardReply::get(&mut from)).collect::<Result<_, Bad>>()?;
    from.end()?;
    Ok(answers)
}

#[cfg(test)]
mod tests {
    use super::super::split::Parts;
    use super::*;
    use crate::session::Request;
    use kvorum_catalog::namespace::NamespaceId;
    use kvorum_model::{Args, resolve};
    use proptest::prelude::*;

    /// What a body asks: of each shard its commands.
    fn shown(asks: &ForwardBatch) -> Vec<(ShardId, Vec<Vec<Vec<u8>>>)> {
        let words = asks.words();
        let commands = |part: &Asked| {
            let commands = asks.commands(part, &words);
            commands.map(|words| words.iter().map(|word| word.to_vec()).collect()).collect()
        };
        asks.parts.iter().map(|part| (part.shard, commands(part))).collect()
    }

    #[test]
    fn parts_come_back_with_their_commands_and_a_cut_body_says_no_more_than_whole_parts() {
        let commands: [&[&[u8]]; 5] = [
            &[b"SET", b"{a}1", b"x"],
            &[b"SET", b"{b}1", b""],
            &[b"GET", b"{a}1"],
            &[b"MSET", b"{c}1", b"1", b"{c}2", b"2"],
            &[b"GET", b"{b}1"],
        ];
        let requests: Vec<Request<'_>> = commands
            .iter()
            .map(|words| {
                let args = Args::new(words);
                Request { namespace: NamespaceId::ZERO, spec: resolve(args).unwrap(), args }
            })
            .collect();
        let parts = Parts::of(&requests).parts;
        let expected: Vec<_> = parts
            .iter()
            .map(|part| {
                let words = |at: usize| commands[at].iter().map(|word| word.to_vec()).collect();
                (part.shard, part.pieces.iter().map(|piece| words(piece.at)).collect())
            })
            .collect();
        let own = for_own_node(77, &parts.iter());
        assert_eq!((own.timeout_ms, shown(&own)), (77, expected.clone()));
        let words = own.words();
        for (part, asked) in parts.iter().zip(&own.parts) {
            let resolved = own.resolved(asked, &words).unwrap();
            let specs = part.pieces.iter().zip(resolved);
            specs.for_each(|(piece, (spec, args))| {
                assert_eq!((piece.spec.name, piece.args().words()), (spec.name, args.words()));
            });
        }
        let epoch_of = |part: &Part<'_>| Epoch::new(u32::from(part.shard.index % 3)).unwrap();
        for has_epochs in [false, true] {
            let epochs = parts
                .iter()
                .map(|part| Some(epoch_of(part)).filter(|epoch| has_epochs && *epoch != Epoch::ZERO));
            let epochs: Vec<_> = epochs.collect();
            let body = encode(77, parts.iter(), if has_epochs { Some(&epoch_of) } else { None });
            let asks = decode(body.clone()).unwrap();
            assert_eq!((asks.timeout_ms, shown(&asks)), (77, expected.clone()));
            assert_eq!(asks.parts.iter().map(|part| part.epoch).collect::<Vec<_>>(), epochs);
            for cut in 0..body.len() {
                if let Ok(asks) = decode(body.slice(..cut)) {
                    let found = shown(&asks);
                    assert!(found.len() < expected.len() && expected.starts_with(&found), "cut at {cut}");
                }
            }
        }
    }

    #[test]
    fn answers_come_back_and_one_too_many_or_too_few_is_refused() {
        let answers = [
            ForwardReply::NotHere(None),
            ForwardReply::CommandOutcome { last: 7, all: Vec::new() },
            ForwardReply::Count(3),
        ];
        let body = encode_answers(&answers);
        assert_eq!(decode_answers(body.clone(), 3).as_deref(), Ok(&answers[..]));
        assert!(decode_answers(body.clone(), 2).is_err() && decode_answers(body, 4).is_err());
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_without_panic(mut bytes in proptest::collection::vec(0..9_u8, 0..120), has_epochs: bool) {
            bytes.insert(0, if has_epochs { WITH_EPOCHS } else { WITHOUT_EPOCHS });
            if let Ok(asks) = decode(bytes.clone().into()) {
                _ = shown(&asks);
            }
            _ = decode_answers(bytes.into(), 3);
        }
    }
}
