//! The encoding of the client requests that nodes forward on the `Forward` channel, and of their replies.
//!
//! ```text
//! request   := version 1, 6 or 8 (1) · namespace (2) · shard index (2) · timeout in ms (4)
//!              · request id (flag, bytes) · in version 6: call · in version 8: epoch (4) · kind (1) · body
//! call      := session (8) · slot (8) · number (8) · epoch (4)
//! commands  := count (4) · commands; a command is a count (4) of words, a word its length (4) and bytes
//! reply     := kind (1) · body
//! ```
//!
//! Numbers are little endian. Any other input is refused with an error that names what was expected.

use super::commit_messages::{CommitReply, CommitRequest};
use super::hindrance::Hindrance;
use crate::route::calls::Call;
use bytes::{BufMut, Bytes, BytesMut};
use kvorum_catalog::ShardId;
use kvorum_execute::codec::{
    DecodeError, Field, Reader, Result, fields, put_bytes, put_count, put_maybe, reply_bytes,
};
use kvorum_execute::history::{HistoryReply, HistoryRequest};
use kvorum_execute::keyspace::FolderQuery;
use kvorum_execute::search::SearchRequest;
use kvorum_model::{ErrorReply, Invariant, Reply};
use kvorum_sync::{Epoch, Holders, StoreId};

/// The format version of single-group forwarded requests.
const VERSION: u8 = 1;

/// The format version of such a request that is a call.
const VERSION_OF_CALL: u8 = 6;

/// The format version of such a request that carries a follower's confirmation.
const VERSION_WITH_EPOCH: u8 = 8;

/// The maximum number of commands per request. More are sent in several requests.
pub(crate) const COMMANDS_MAX: usize = 65_536;

/// A request from another node to the leader of a group.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ForwardRequest {
    pub(crate) shard: ShardId,
    /// How long the caller will wait, in milliseconds.
    pub(crate) timeout_ms: u32,
    /// The idempotency key of the transaction, or of the first command that writes.
    pub(crate) request_id: Option<Bytes>,
    pub(crate) sender: Sender,
    pub(crate) work: Work<Bytes>,
}

/// The information that the gateway node sends to the leader with one attempt at a request.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Sender {
    Plain,
    /// The attempt writes, and has this identity as a call.
    Calls(Call),
    /// The attempt reads, and the replica of the gateway node followed this epoch when it was sent.
    Follows(Epoch),
}

/// The requested operation. `B` is a byte string, borrowed by the sender and owned by the receiver.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Work<B> {
    /// Execute commands individually, in this order.
    Commands(Vec<Vec<B>>),
    /// Execute commands atomically, unless a watched key has changed. `watched` holds the state that each key
    /// had when it was watched, as the wire form of a [`Watch`](kvorum_execute::watched::Watch).
    Transaction { watched: Vec<(B, u64)>, commands: Vec<Vec<B>> },
    /// Return the current versions of these keys, for `WATCH`.
    Versions(Vec<B>),
    /// List the keys after `after` in order, examining at most `looked_at_max`. The scan covers this many `shards` of
    /// one replica group, beginning with the addressed one.
    Page { shards: u16, after: Option<B>, looked_at_max: u32, pattern: Option<B>, type_name: Option<B> },
    /// List the shard's keys as a hierarchy of folders.
    Folders(FolderQuery),
    /// Start a paged reply to this command, which reads one large collection.
    LongRead(Vec<B>),
    /// The next page of a reply that this node has begun.
    NextPage(u64),
    /// Return a random key of the shard.
    RandomKey,
    /// Wait until the `wanted` replicas have the log entry `op` durably.
    Held { op: u64, wanted: Holders },
    /// Resolve a cursor to the key after which the scan continues.
    ResolveCursor(u64),
    /// Empty this many shards of one replica group, beginning with the addressed one.
    ClearShards(u16),
    /// Count the keys of this many shards of one replica group, beginning with the addressed one.
    CountShards(u16),
    /// List the keys that match a pattern in this many shards of one replica group, beginning with the addressed one.
    KeysOfShards(u16, B),
    /// Return the idempotency records of this request id in this many shards of one replica group, beginning
    /// with the addressed one. The reply is a `Page` that has the records in place of keys.
    RecordsOfShards(u16, B),
    /// A step of a transaction across groups.
    Commit(Box<CommitRequest>),
    /// A request for `HISTORY`, `ASOF` or `CHANGES`, or to start or stop a group's history.
    History(Box<HistoryRequest>),
    /// Keep the rest of this call from running, and return what it has executed.
    CloseCall(Call),
    /// A step of a search in this many shards of one replica group, beginning with the addressed one.
    Search(u16, Box<SearchRequest>),
}

/// The outcome of a command.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum CommandOutcome {
    /// The command was executed, and this reply is final.
    Reply(Reply),
    /// The command was certainly not executed. Retry here or at the new leader.
    Again,
    /// The command may have been executed, or may yet be.
    Unknown,
    /// The command was certainly not executed, because it is a long command or must wait for one. Retry with
    /// the timeout for long commands.
    NeedsTime,
    /// The command was certainly not executed, because it uses an undeclared key of another group.
    OtherGroups,
}

/// The reply to a forwarded request.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum ForwardReply {
    /// The outcome of each command, or a single one for a transaction. `last` is the highest op id written,
    /// or zero.
    CommandOutcome {
        last: u64,
        all: Vec<CommandOutcome>,
    },
    /// A watched key has changed; nothing was executed.
    Changed,
    /// The version of each key. For an absent key, zero followed by the group's next op id.
    Versions(Vec<u64>),
    /// Keys, and the key after which the scan continues, or `None` at the end.
    Page {
        next: Option<Bytes>,
        keys: Vec<Bytes>,
    },
    Count(u64),
    /// Which replicas hold the log entry that was asked about, as far as the leader knows.
    Held(Holders),
    /// This node does not lead the group, so nothing was executed. Holds the leader, if this node knows it.
    NotHere(Option<StoreId>),
    /// Certainly not executed, and a retry will not help. Holds the error for the client.
    Refused(ErrorReply),
    /// None of the request's `commands` was executed, and a retry may help.
    Retry {
        hindrance: Hindrance,
        commands: u32,
    },
    Commit(Box<CommitReply>),
    History(Box<HistoryReply>),
    /// A call was not executed, because the leader has reached this epoch.
    LaterEpoch(Epoch),
    /// The outcomes of a closed call up to its last write, and at least the highest op id that it has written. A final
    /// `Unknown` means that a flush may have dropped the records of the remaining commands.
    Recorded {
        last: u64,
        all: Vec<CommandOutcome>,
    },
}

const COMMANDS: u8 = 1;
const TRANSACTION: u8 = 2;
const VERSIONS: u8 = 3;
const CLEAR: u8 = 4;
const PAGE: u8 = 5;
const KEYS: u8 = 6;
const COUNT: u8 = 7;
const HELD: u8 = 9;
const RANDOM_KEY: u8 = 10;
const RESOLVE_CURSOR: u8 = 11;
const FOLDERS: u8 = 12;
const LONG_READ: u8 = 13;
const NEXT_PAGE: u8 = 14;
const CLEAR_SHARDS: u8 = 15;
const COUNT_SHARDS: u8 = 16;
const KEYS_OF_SHARDS: u8 = 17;
const RECORDS_OF_SHARDS: u8 = 18;
const COMMIT: u8 = 19;
const HISTORY: u8 = 20;
const CLOSE_CALL: u8 = 21;
const PAGE_OF_SHARDS: u8 = 22;
const SEARCH: u8 = 23;

/// Encodes a request.
pub(crate) fn encode_request<B: AsRef<[u8]>>(
    shard: ShardId,
    timeout_ms: u32,
    request_id: Option<&[u8]>,
    sender: Sender,
    work: &Work<B>,
) -> Bytes {
    let mut to = BytesMut::new();
    to.put_u8(match sender {
        Sender::Plain => VERSION,
        Sender::Calls(_) => VERSION_OF_CALL,
        Sender::Follows(_) => VERSION_WITH_EPOCH,
    });
    to.put_u16_le(shard.namespace);
    to.put_u16_le(shard.index);
    to.put_u32_le(timeout_ms);
    put_maybe(request_id, &mut to, put_bytes);

    match sender {
        Sender::Plain => {}
        Sender::Calls(call) => call.put(&mut to),
        Sender::Follows(epoch) => epoch.put(&mut to),
    }

    work.put(&mut to);
    to.freeze()
}

impl<B: AsRef<[u8]>> Work<B> {
    /// Encodes the work of a forwarded request: a byte for its kind, and then its fields.
    fn put(&self, to: &mut BytesMut) {
        match self {
            Work::Commands(commands) => {
                to.put_u8(COMMANDS);
                put_commands(commands, to);
            }
            Work::Transaction { watched, commands } => {
                to.put_u8(TRANSACTION);
                put_count(watched.len(), to);
                for (key, version) in watched {
                    put_bytes(key.as_ref(), to);
                    to.put_u64_le(*version);
                }
                put_commands(commands, to);
            }
            Work::Versions(keys) => {
                to.put_u8(VERSIONS);
                put_words(keys, to);
            }
            Work::Page { shards, after, looked_at_max, pattern, type_name } => {
                // A page of one shard has its own kind, without the number of shards.
                if *shards == 1 {
                    to.put_u8(PAGE);
                } else {
                    put_field(PAGE_OF_SHARDS, shards, to);
                }
                put_optional(after.as_ref(), to);
                to.put_u32_le(*looked_at_max);
                put_optional(pattern.as_ref(), to);
                put_optional(type_name.as_ref(), to);
            }
            Work::Folders(query) => {
                to.put_u8(FOLDERS);
                put_folder_query(query, to);
            }
            Work::LongRead(words) => {
                to.put_u8(LONG_READ);
                put_words(words, to);
            }
            Work::NextPage(id) => put_field(NEXT_PAGE, id, to),
            Work::ClearShards(shards) => put_field(CLEAR_SHARDS, shards, to),
            Work::CountShards(shards) => put_field(COUNT_SHARDS, shards, to),
            Work::KeysOfShards(shards, pattern) => {
                put_field(KEYS_OF_SHARDS, shards, to);
                put_bytes(pattern.as_ref(), to);
            }
            Work::RecordsOfShards(shards, id) => {
                put_field(RECORDS_OF_SHARDS, shards, to);
                put_bytes(id.as_ref(), to);
            }
            Work::Commit(request) => put_field(COMMIT, request, to),
            Work::History(request) => put_field(HISTORY, request, to),
            Work::CloseCall(call) => put_field(CLOSE_CALL, call, to),
            Work::Search(shards, request) => {
                put_field(SEARCH, shards, to);
                request.put(to);
            }
            Work::RandomKey => to.put_u8(RANDOM_KEY),
            Work::ResolveCursor(cursor) => put_field(RESOLVE_CURSOR, cursor, to),
            Work::Held { op, wanted } => put_field(HELD, &(*op, *wanted), to),
        }
    }
}

fn put_optional<B: AsRef<[u8]>>(bytes: Option<&B>, to: &mut BytesMut) {
    put_maybe(bytes, to, |bytes, to| put_bytes(bytes.as_ref(), to));
}

fn put_folder_query(query: &FolderQuery, to: &mut BytesMut) {
    put_bytes(&query.prefix, to);
    put_bytes(&query.delimiter, to);
    put_bytes(&query.from, to);
    to.put_u32_le(query.entries_max);
}

/// Encodes the kind of a message and its first field.
fn put_field(kind: u8, field: &impl Field, to: &mut BytesMut) {
    to.put_u8(kind);
    field.put(to);
}

fn put_words<B: AsRef<[u8]>>(words: &[B], to: &mut BytesMut) {
    put_count(words.len(), to);
    for word in words {
        put_bytes(word.as_ref(), to);
    }
}

fn put_commands<B: AsRef<[u8]>>(commands: &[Vec<B>], to: &mut BytesMut) {
    let words = commands.iter().flatten().map(|word| size_of::<u32>() + word.as_ref().len());
    to.reserve(words.sum::<usize>() + (1 + commands.len()) * size_of::<u32>());

    put_count(commands.len(), to);
    for words in commands {
        put_words(words, to);
    }
}

/// Decodes a request from another node.
pub(crate) fn decode_request(body: Bytes) -> Result<ForwardRequest> {
    let mut from = Reader::new(body);
    let head = get_head(&mut from)?;
    let work = get_work(&mut from)?;
    from.end()?;
    Ok(ForwardRequest { work, ..head })
}

/// The words of some commands, borrowed from the message that contains them.
pub(crate) type BorrowedCommands<'b> = Vec<Vec<&'b [u8]>>;

/// Like [`decode_request`] for [`Work::Commands`], but returns the commands separately. A command can have a
/// million words, and a borrowed one takes a third of the memory. Returns `None` for other work.
pub(crate) fn decode_commands(body: &Bytes) -> Result<Option<(ForwardRequest, BorrowedCommands<'_>)>> {
    let mut from = Reader::new(body.clone());
    let head = get_head(&mut from)?;
    if from.byte()? != COMMANDS {
        return Ok(None);
    }

    let commands = get_commands(&mut from, |from| {
        // Borrow each word from `body` instead of reading it. `count(1)` reads its length in bytes.
        let length = from.count(1)?;
        let start = body.len() - from.left();
        from.skip(length)?;
        Ok(body.get(start..start + length).expect_or_default())
    })?;
    from.end()?;
    Ok(Some((head, commands)))
}

/// Reads a request up to its work, which is left empty.
fn get_head(from: &mut Reader) -> Result<ForwardRequest> {
    // The version comes first, and decides what is read after the request id.
    let get_sender: fn(&mut Reader) -> Result<Sender> = match from.byte()? {
        VERSION => |_| Ok(Sender::Plain),
        VERSION_OF_CALL => |from| Field::get(from).map(Sender::Calls),
        VERSION_WITH_EPOCH => |from| Field::get(from).map(Sender::Follows),
        _ => return Err(DecodeError("version 1, 6 or 8 of forwarded commands")),
    };

    let shard = ShardId { namespace: from.short()?, index: from.short()? };
    let timeout_ms = from.word()?;
    let request_id = from.maybe(Reader::bytes)?;
    let sender = get_sender(from)?;
    Ok(ForwardRequest { shard, timeout_ms, request_id, sender, work: Work::Commands(Vec::new()) })
}

/// Decodes the work of a forwarded request: a byte for its kind, and then its fields.
fn get_work(from: &mut Reader) -> Result<Work<Bytes>> {
    Ok(match from.byte()? {
        COMMANDS => Work::Commands(get_commands(from, Reader::bytes)?),
        TRANSACTION => {
            Work::Transaction { watched: Field::get(from)?, commands: get_commands(from, Reader::bytes)? }
        }
        VERSIONS => Work::Versions(Field::get(from)?),
        kind @ (PAGE | PAGE_OF_SHARDS) => Work::Page {
            shards: if kind == PAGE {
                1
            } else {
                Some(from.short()?).filter(|shards| *shards > 1).ok_or(DecodeError("several shards"))?
            },
            after: from.maybe(Reader::bytes)?,
            looked_at_max: from.word()?,
            pattern: from.maybe(Reader::bytes)?,
            type_name: from.maybe(Reader::bytes)?,
        },
        FOLDERS => Work::Folders(FolderQuery {
            prefix: from.bytes()?,
            delimiter: from.bytes()?,
            from: from.bytes()?,
            entries_max: from.word()?,
        }),
        LONG_READ => Work::LongRead(Field::get(from)?),
        NEXT_PAGE => Work::NextPage(from.number()?),
        CLEAR_SHARDS => Work::ClearShards(from.short()?),
        COUNT_SHARDS => Work::CountShards(from.short()?),
        KEYS_OF_SHARDS => Work::KeysOfShards(from.short()?, from.bytes()?),
        RECORDS_OF_SHARDS => Work::RecordsOfShards(from.short()?, from.bytes()?),
        COMMIT => Work::Commit(Field::get(from)?),
        HISTORY => Work::History(Field::get(from)?),
        CLOSE_CALL => Work::CloseCall(Field::get(from)?),
        SEARCH => Work::Search(from.short()?, Field::get(from)?),
        RANDOM_KEY => Work::RandomKey,
        RESOLVE_CURSOR => Work::ResolveCursor(from.number()?),
        HELD => Work::Held { op: from.number()?, wanted: Field::get(from)? },
        // Release 0.5.0 sends these for a group of one shard.
        CLEAR => Work::ClearShards(1),
        COUNT => Work::CountShards(1),
        KEYS => Work::KeysOfShards(1, from.bytes()?),
        _ => return Err(DecodeError("a kind of work")),
    })
}

/// Decodes a list of commands, each a list of words that are read with `word`.
fn get_commands<W>(from: &mut Reader, word: impl Fn(&mut Reader) -> Result<W>) -> Result<Vec<Vec<W>>> {
    // The argument of `count` is the least size of one counted item in bytes.
    let count = from.count(4)?;
    if count > COMMANDS_MAX {
        return Err(DecodeError("at most 65536 commands"));
    }

    let get_command = |from: &mut Reader| -> Result<Vec<W>> {
        let words = from.count(4)?;
        (0..words).map(|_| word(from)).collect()
    };
    (0..count).map(|_| get_command(from)).collect()
}

fields!(enum ForwardReply {
    1 => CommandOutcome { last, all },
    2 => Changed,
    3 => Versions(versions),
    4 => Page { next, keys },
    5 => Count(count),
    6 => NotHere(leader),
    7 => Refused(error),
    8 => Held(holders),
    9 => Commit(reply),
    10 => History(reply),
    11 => LaterEpoch(epoch),
    12 => Recorded { last, all },
    13 => Retry { hindrance, commands },
});

fields!(enum CommandOutcome {
    0 => Reply(reply),
    1 => Again,
    2 => Unknown,
    3 => NeedsTime,
    4 => OtherGroups,
});

impl ForwardReply {
    /// The outcome of one command, or of a transaction, and the highest op id that it wrote.
    pub(crate) fn one(last: u64, outcome: CommandOutcome) -> ForwardReply {
        ForwardReply::CommandOutcome { last, all: vec![outcome] }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut to = BytesMut::with_capacity(self.outcomes_bytes());
        self.put(&mut to);
        to.freeze()
    }

    /// Returns the encoded size of a reply that consists of command outcomes, and 0 for other replies.
    pub(crate) fn outcomes_bytes(&self) -> usize {
        let ForwardReply::CommandOutcome { all, .. } = self else { return 0 };
        let bytes_of = |outcome: &CommandOutcome| match outcome {
            CommandOutcome::Reply(reply) => 1 + reply_bytes(reply) as usize,
            _ => 1,
        };
        size_of::<u8>() + size_of::<u64>() + size_of::<u32>() + all.iter().map(bytes_of).sum::<usize>()
    }
}

/// Decodes a reply from another node.
pub(crate) fn decode_reply(body: Bytes) -> Result<ForwardReply> {
    ForwardReply::decode(body)
}

#[cfg(test)]
#[path = "forward_codec_tests.rs"]
pub(crate) mod tests;
